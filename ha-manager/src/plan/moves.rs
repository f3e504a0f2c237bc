//! VMs that run where they should not: away from nodes that are drained, go down or cannot run them
//! well; back to where they left; to where rules want them.
//!
//! Those of one bundle each get a move of their own, to the node that the first of them chose: a
//! move that has begun is what the others must follow.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use proto_types::record::{Absence, AbsenceKind, Phase};
use proto_types::{Name, NodeId};

use super::{Action, Cause, Planner, VmReport, because, vm_ref};
use crate::detector::NodeState;
use crate::load::Unsettled;
use crate::placement::{Choice, Denied, NoPlace, Wanted};
use crate::policy::Shutdown;
use crate::state::{Mobility, NodeView, VmView};

/// After so many failed migrations, a VM whose node goes down, or does not serve its disks, is stopped and
/// moved.
const MIGRATIONS_MAX: u32 = 3;

/// A move that is wanted.
pub(super) struct Move<'a> {
    pub(super) name: &'a Name,
    pub(super) vm: &'a VmView,
    pub(super) cause: Cause,
    pub(super) why: String,
    /// Where to; else the best node.
    pub(super) to: Option<NodeId>,
}

impl<'a> Planner<'a> {
    pub(super) fn plan_moves(&mut self) {
        let (mut moves, mut at_rest) = (Vec::new(), Vec::new());
        for Unsettled { name, vm, ruled } in self.unsettled.clone().iter().copied() {
            if self.busy.contains(name) {
                continue;
            }
            if !may_be_touched(vm) {
                self.tell_who_drains(name, vm);
                continue;
            }
            if self.placer.observations.unkillable.contains_key(name) {
                let owner = self.name_of(vm.placement.owner);
                let why =
                    format!("not moved: its process on {owner} was killed but has not exited");
                self.note(name, why, BTreeMap::new());
                continue;
            }
            if let Some(to) = self.placer.observations.about_to_move(name, vm) {
                let why = format!("asked to move to {}", self.name_of(to));
                self.wait(name, why);
                continue;
            }
            match vm.placement.phase {
                Phase::Started => moves.extend(self.wanted_move(name, vm, ruled)),
                Phase::Stopped | Phase::Error => at_rest.push((name, vm)),
                Phase::Starting => self.plan_waiting(name, vm),
                Phase::Stopping
                | Phase::Migrating { .. }
                | Phase::Relocating { .. }
                | Phase::Recovering
                | Phase::Unplaceable
                | Phase::Frozen => {}
            }
        }
        let urgency = |wanted: &Move<'_>| match wanted.cause {
            Cause::Evacuation => 0,
            Cause::Heat | Cause::Rule => 1,
            Cause::Failback | Cause::Rebalance => 2,
        };
        moves.sort_by_key(|wanted| (urgency(wanted), Reverse(wanted.vm.wishes.priority)));
        for wanted in moves {
            self.plan_move(wanted);
        }
        for (name, vm) in at_rest {
            self.plan_reassign(name, vm);
        }
    }

    /// That HA leaves a VM alone is why its node does not become empty.
    fn tell_who_drains(&mut self, name: &'a Name, vm: &VmView) {
        let view = self.state().nodes.get(&vm.placement.owner);
        if let Some(view) = view.filter(|view| view.record.maintenance) {
            let why = format!(
                "stays on {}, which is drained, because HA ignores it. Move it manually, or run \
                 `clusterctl ha manage {name}`",
                view.record.name
            );
            self.note(name, why, BTreeMap::new());
        }
    }

    /// Why a running VM is to move, if it is. `ruled`: some rule names it.
    fn wanted_move(&mut self, name: &'a Name, vm: &'a VmView, ruled: bool) -> Option<Move<'a>> {
        let owner = vm.placement.owner;
        let view = self.state().nodes.get(&owner)?;
        let reachable =
            matches!(self.node_state(owner), NodeState::Online | NodeState::Maintenance);
        if !reachable {
            return None;
        }
        let make = |cause, why, to| Some(Move { name, vm, cause, why, to });
        if let Some(absence) = view.record.absence {
            return self.leave_for_absence(name, vm, view, absence);
        }
        if let Some(what) = self.young_outage(vm, owner) {
            let why =
                format!("{what} on {}: the VM will be moved if this persists", view.record.name);
            self.wait(name, why);
            return None;
        }
        if let Some(why) = self.reason_to_leave(vm, owner, view) {
            if let Some(needed) = self.lost.pool_of(vm).or_else(|| self.lost.network_of(vm)) {
                let why = format!("{why}, but no node that could take it has {needed}");
                self.note(name, why, BTreeMap::new());
                return None;
            }
            if view.record.maintenance && self.remembers_home(name, vm)
                || self.remembers_failing_disks(name, vm, view)
            {
                return None;
            }
            return make(Cause::Evacuation, why, None);
        }
        let unwell = self.leaves_failing_disks(name, vm, view);
        if unwell.is_some() || self.busy.contains(name) {
            return unwell;
        }
        if let Some(wanted) = self.leaves_heat(name, vm, view) {
            return Some(wanted);
        }
        if ruled && let Some((why, to)) = self.broken_rule(name, vm, view) {
            return make(Cause::Rule, why, to);
        }
        match vm.placement.home {
            Some(home) if !self.state().nodes.contains_key(&home) => {
                let reason = "its original node has been removed".to_owned();
                let action = Action::Remember { vm: vm_ref(name, vm), home: None, reason };
                self.act(name, because(format!("runs on {}", view.record.name)), action);
                return None;
            }
            Some(home) if home == owner => {
                let reason = format!("{} is back on {}", name, view.record.name);
                let action = Action::Remember { vm: vm_ref(name, vm), home: None, reason };
                self.act(name, because(format!("runs on {}", view.record.name)), action);
                return None;
            }
            Some(home) if self.node_state(home) == NodeState::Online && !self.avoids(vm, home) => {
                let why = format!("{}, its original node, is back", self.name_of(home));
                return make(Cause::Failback, why, Some(home));
            }
            Some(_) | None => {}
        }
        if ruled { self.failback(name, vm, view) } else { None }
    }

    /// What the owner has lost only just. It may be back in a moment, or lost everywhere.
    fn young_outage(&self, vm: &VmView, owner: NodeId) -> Option<String> {
        let observations = self.placer.observations;
        let pool = observations.pool_lost(owner, vm);
        // Longer for a pool: after a short server outage only the client with the longest retry
        // backoff reports it. Without a node that has the pool there is nothing to wait for.
        let pool_hold_ms = match self.lost.pool_of(vm) {
            Some(_) => self.policy.outage_hold_ms,
            None => self.policy.outage_hold_ms.max(self.policy.disk_hold_ms),
        };
        let young = |since_ms, hold_ms| self.now.boottime_ms.saturating_sub(since_ms) < hold_ms;
        if let Some((pool, _)) = pool.filter(|(_, since_ms)| young(*since_ms, pool_hold_ms)) {
            return Some(format!("storage pool {pool} is unavailable"));
        }
        let network = observations.cut_off(owner, vm).filter(|_| vm.managed());
        let network = network.filter(|(_, since_ms)| young(*since_ms, self.policy.outage_hold_ms));
        network.map(|(name, _)| format!("the uplink of {name} is down"))
    }

    fn reason_to_leave(&self, vm: &VmView, owner: NodeId, view: &NodeView) -> Option<String> {
        let name = &view.record.name;
        if view.record.maintenance {
            return Some(format!("{name} is drained"));
        }
        if view.record.witness {
            return Some(format!("{name} is a witness"));
        }
        if let Some((pool, _)) = self.placer.observations.pool_lost(owner, vm) {
            return Some(format!("storage pool {pool} is unavailable on {name}"));
        }
        if vm.managed()
            && let Some((network, _)) = self.placer.observations.cut_off(owner, vm)
        {
            return Some(format!("the uplink of network {network} is down on {name}"));
        }
        (vm.placement.ha && !view.runs_ha())
            .then(|| format!("{name} has neither a watchdog nor power fencing"))
    }

    /// Notes where a VM of HA leaves from, so that it returns; true if that is this plan's work.
    fn remembers_home(&mut self, name: &'a Name, vm: &VmView) -> bool {
        if !vm.managed() || vm.placement.home.is_some() || vm.mobility == Mobility::Bound {
            return false;
        }
        let home = vm.placement.owner;
        let why = format!("leaves {} and will return later", self.name_of(home));
        let action =
            Action::Remember { vm: vm_ref(name, vm), home: Some(home), reason: why.clone() };
        self.act(name, because(why), action);
        true
    }

    /// The owner goes down as planned: what the policy says. VMs without HA are the node's own matter.
    fn leave_for_absence(
        &mut self,
        name: &'a Name,
        vm: &'a VmView,
        view: &NodeView,
        absence: Absence,
    ) -> Option<Move<'a>> {
        if !vm.managed() {
            return None;
        }
        if let Some(lock) = &vm.placement.lock {
            self.wait(name, format!("not moved while locked by {lock}"));
            return None;
        }
        let node = &view.record.name;
        let doing = match absence.kind {
            AbsenceKind::Shutdown => "is shut down",
            AbsenceKind::Reboot => "reboots",
        };
        if absence.clear {
            self.has_ended_with_its_node(name, vm, view, doing);
            return None;
        }
        let stop = |planner: &mut Self| {
            let reason = format!("{node} {doing}: stopping it, to start it elsewhere");
            let action = Action::Stop { vm: vm_ref(name, vm), reason: reason.clone() };
            planner.act(name, because(reason), action);
        };
        let movable = match self.placer.choose(Wanted::fleeing(name, vm)) {
            Ok(_) => true,
            // A leader that was just elected has not heard all of them yet.
            Err(NoPlace(denied)) if denied.values().any(|denied| *denied == Denied::Unknown) => {
                self.wait(name, format!("{node} {doing}: waiting for a node that can take it"));
                return None;
            }
            Err(NoPlace(_)) => false,
        };
        match (self.policy.shutdown, absence.kind) {
            (Shutdown::Migrate, _) if movable => {
                if self.remembers_home(name, vm) {
                    return None;
                }
                let why = format!("{node} {doing}");
                return Some(Move { name, vm, cause: Cause::Evacuation, why, to: None });
            }
            (Shutdown::Failover, _) | (Shutdown::Conditional, AbsenceKind::Shutdown) if movable => {
                stop(self);
            }
            // Where nobody else can take it, it waits for its node.
            (Shutdown::Migrate | Shutdown::Failover | Shutdown::Conditional, _)
            | (Shutdown::Freeze, _) => self.freeze(name, vm, &format!("{node} {doing}")),
        }
        None
    }

    fn freeze(&mut self, name: &'a Name, vm: &VmView, why: &str) {
        let reason = format!("{why}: frozen until it is back");
        let action = Action::Freeze { vm: vm_ref(name, vm), reason: reason.clone() };
        self.act(name, because(reason), action);
    }

    /// No VM of HA's was left on a node that went down as planned. HA has begun to look after this one since, and
    /// nobody is there to move or stop it.
    fn has_ended_with_its_node(
        &mut self,
        name: &'a Name,
        vm: &VmView,
        view: &NodeView,
        doing: &str,
    ) {
        let node = &view.record.name;
        if !view.unarmed {
            return self.freeze(name, vm, &format!("{node} {doing}"));
        }
        let why = format!(
            "{node} {doing}, and its lease was not enforced at the time: starts when the node is \
             back, or elsewhere after `clusterctl node fence {node} --yes-it-is-off`"
        );
        self.note(name, why, BTreeMap::new());
    }

    /// A strict rule that does not hold where the VM runs, if moving this VM mends it.
    fn broken_rule(
        &self,
        name: &'a Name,
        vm: &'a VmView,
        view: &NodeView,
    ) -> Option<(String, Option<NodeId>)> {
        let (rules, owner) = (&self.state().rules, vm.placement.owner);
        if let Some(rule) = rules.node_affinity(name)
            && rule.strict
            && !rule.nodes.contains_key(&view.record.name)
        {
            return Some((format!("a strict rule keeps it off {}", view.record.name), None));
        }
        // Of two that must be apart, the one that can leave does, then the less important one.
        let rank =
            |name, vm: &VmView| (!self.can_leave(name, vm), vm.wishes.priority, Reverse(name));
        let mut strict = rules.apart(name).filter(|rule| rule.strict).peekable();
        let mine = strict.peek().map(|_| rank(name, vm));
        let outranks = |other: &&'a Name| {
            let Some(other_vm) = self.state().vms.get(*other) else { return false };
            let there = self.placer.load.places(other);
            *other != name
                && there.at == Some(owner)
                && there.to.is_none()
                && mine.as_ref().is_some_and(|mine| rank(*other, other_vm) > *mine)
        };
        if let Some(other) = strict.flat_map(|rule| &rule.resources).find(outranks) {
            return Some((format!("a strict rule keeps it apart from {other}"), None));
        }
        let gather = self.placer.gathering(rules.bundle(name))?;
        (gather != owner).then(|| {
            let why = "a strict rule keeps it with VMs on another node".to_owned();
            (why, Some(gather))
        })
    }

    /// Whether it can leave its node, with those there that it must be with.
    fn can_leave(&self, name: &Name, vm: &VmView) -> bool {
        let here = |name: &&Name| self.placer.load.places(name).at == Some(vm.placement.owner);
        let mut moved = self.state().rules.moved_with(name).iter().filter(here);
        let has_target = |name: &Name, vm: &VmView| {
            let mut others = self.state().nodes.keys().filter(|node| **node != vm.placement.owner);
            others.any(|node| self.placer.can_reach(name, vm, *node))
        };
        moved.all(|name| self.state().vms.get(name).is_none_or(|vm| has_target(name, vm)))
    }

    /// Back to a node that the VM prefers, with those that it must be with.
    fn failback(&mut self, name: &'a Name, vm: &'a VmView, view: &NodeView) -> Option<Move<'a>> {
        if !(vm.managed() && vm.wishes.failback) {
            return None;
        }
        let rules = &self.state().rules;
        let rule = rules.node_affinity(name)?;
        // Most VMs are on the best node there is: that is seen without looking at all of them.
        let best = rule.nodes.values().max().map_or(0, |weight| weight.saturating_add(1));
        if self.placer.weight(name, view) >= best {
            return None;
        }
        let moved = rules.moved_with(name);
        let here = self.placer.summed_weight(moved, view);
        // Nor is a better one looked for where all of these are down.
        let is_better = |(node, view): (&NodeId, &NodeView)| {
            self.placer.summed_weight(moved, view) > here
                && self.node_state(*node) == NodeState::Online
                && !self.avoids(vm, *node)
        };
        if !self.state().nodes.iter().any(is_better) {
            return None;
        }
        let choice = self.placer.choose(Wanted::moving(name, vm)).ok()?;
        let better = self.state().nodes.get(&choice.node)?;
        if self.placer.summed_weight(moved, better) <= here || self.avoids(vm, choice.node) {
            return None;
        }
        let why = format!("it prefers {}", better.record.name);
        Some(Move { name, vm, cause: Cause::Failback, why, to: Some(choice.node) })
    }

    /// Nothing goes there that need not.
    pub(super) fn avoids(&self, vm: &VmView, node: NodeId) -> bool {
        let view = self.state().nodes.get(&node);
        view.is_some_and(|view| view.is_quarantined(self.policy))
            || self.placer.observations.hot.contains_key(&node)
            || vm.disks_failed_on(node)
    }

    fn plan_move(&mut self, wanted: Move<'a>) {
        let Move { name, vm, cause, why, to } = wanted;
        let from = vm.placement.owner;
        if let Some(lock) = &vm.placement.lock {
            return self.wait(name, format!("{why}: moves when {lock} releases its lock"));
        }
        if vm.mobility == Mobility::Cold && !vm.managed() {
            // Nobody has asked for it to be stopped.
            let why = format!("{why}, but it cannot migrate live: stop it, or move it manually");
            return self.note(name, why, BTreeMap::new());
        }
        let moving = match cause {
            Cause::Evacuation => Wanted::fleeing(name, vm),
            Cause::Rule => Wanted { misplaced: true, ..Wanted::moving(name, vm) },
            Cause::Heat | Cause::Failback | Cause::Rebalance => Wanted::moving(name, vm),
        };
        let choice = match to {
            None => self.placer.choose(moving),
            Some(node) => match self.placer.check(moving, node) {
                Ok(()) => Ok(Choice { node, not_elsewhere: BTreeMap::new() }),
                Err(denied) => {
                    let view = self.state().nodes.get(&node);
                    let name = view.map(|view| view.record.name.clone());
                    Err(NoPlace(name.map(|name| (name, denied)).into_iter().collect()))
                }
            },
        };
        let Choice { node: to, not_elsewhere } = match choice {
            Ok(choice) if cause == Cause::Heat && self.avoids(vm, choice.node) => {
                let why = format!("{why}, but no node that could take it is in better condition");
                return self.note(name, why, choice.not_elsewhere);
            }
            Ok(choice) => choice,
            Err(NoPlace(denied)) => {
                let from = self.name_of(from);
                return self.note(name, format!("{why}, but it cannot leave {from}"), denied);
            }
        };
        if let Some(wait_ms) = self.backoff_ms(name) {
            let wait_s = wait_ms.div_ceil(1000);
            return self
                .wait(name, format!("{why}: the last attempt failed, retrying in {wait_s} s"));
        }
        if !self.placer.load.may_move(self.policy, from, to) {
            return self.wait(name, format!("{why}: queued, too many migrations are in progress"));
        }
        self.begin_move(name, vm, cause, &why, to, not_elsewhere);
    }

    pub(super) fn begin_move(
        &mut self,
        name: &'a Name,
        vm: &'a VmView,
        cause: Cause,
        why: &str,
        to: NodeId,
        not_elsewhere: BTreeMap<Name, crate::placement::Denied>,
    ) {
        let from = vm.placement.owner;
        self.placer.load.begin_move(from, to);
        self.placer.load.take(to, self.placer.takes(name, vm));
        self.placer.load.place(name, |places| places.to = Some(to));
        let to_name = self.name_of(to);
        let target = self.state().nodes.get(&to);
        let other_cpu = target
            .is_some_and(|view| self.placer.changes_cpu(Wanted::moving(name, vm), (to, view)));
        let live = vm.mobility == Mobility::Live
            && !other_cpu
            && !self.migrations_are_hopeless(name, vm, cause);
        let vm = vm_ref(name, vm);
        let (report, action);
        if live {
            report = format!("{why}: moving to {to_name}");
            action = Action::Migrate { vm, from, to, cause, reason: why.to_owned() };
        } else {
            report = format!("{why}: stopping it, to start it on {to_name}");
            action = Action::Relocate { vm, from, to, cause, reason: report.clone() };
        }
        self.act(name, VmReport { why: report, not_elsewhere }, action);
    }

    /// Its node cannot wait, and it has not moved while it runs.
    fn migrations_are_hopeless(&self, name: &Name, vm: &VmView, cause: Cause) -> bool {
        let owner = vm.placement.owner;
        let view = self.state().nodes.get(&owner);
        // Only the target finds out whether it can give such a guest its TSC rate.
        let has_host_cpu = self.state().rules.host_cpus.vms.contains(name);
        let urgent = view.is_some_and(|view| view.record.absence.is_some())
            || has_host_cpu && matches!(cause, Cause::Evacuation | Cause::Rule)
            || self.placer.observations.pool_lost(owner, vm).is_some()
            || self.placer.observations.disk_faults.contains_key(name) && vm.disks_failed_on(owner);
        let failed = self.placer.observations.failed_migrations.get(name);
        urgent && vm.managed() && failed.is_some_and(|failed| failed.failures >= MIGRATIONS_MAX)
    }

    /// How long a VM whose migration failed still waits.
    fn backoff_ms(&self, name: &Name) -> Option<u64> {
        let attempts = self.placer.observations.failed_migrations.get(name)?;
        let backoff_ms = self.policy.migration_backoff_ms(attempts.failures);
        let until_ms = attempts.last_ms.saturating_add(backoff_ms);
        until_ms.checked_sub(self.now.boottime_ms).filter(|wait_ms| *wait_ms > 0)
    }

    /// What runs nowhere leaves a drained node also when that does not answer: it is drained to be
    /// removed, most likely.
    fn plan_reassign(&mut self, name: &'a Name, vm: &'a VmView) {
        let from = vm.placement.owner;
        let Some(view) = self.state().nodes.get(&from) else { return };
        let why = match (view.record.maintenance, view.record.witness) {
            (true, _) => "drained",
            (false, true) => "a witness",
            (false, false) => return,
        };
        if let Some(lock) = vm.placement.lock.as_ref().filter(|_| view.fenced.is_none()) {
            return self.wait(name, format!("not moved while locked by {lock}"));
        }
        let from_name = view.record.name.clone();
        match self.placer.choose(Wanted::moving(name, vm)) {
            Ok(Choice { node: to, not_elsewhere }) => {
                let to_name = self.name_of(to);
                let reason = format!("{from_name} is {why}: moving to {to_name}");
                let report = VmReport { why: reason.clone(), not_elsewhere };
                self.act(name, report, Action::Reassign { vm: vm_ref(name, vm), to, reason });
            }
            Err(NoPlace(denied)) => self.note(name, format!("cannot leave {from_name}"), denied),
        }
    }
}

/// People asked HA to leave it alone, or it is not asked to run by HA but may be moved all the same.
fn may_be_touched(vm: &VmView) -> bool {
    vm.placement.requested != proto_types::record::Requested::Ignored
}
