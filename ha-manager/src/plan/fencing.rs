//! Nodes that are dead, or that something outside can switch off at once.

use std::collections::BTreeMap;

use proto_types::NodeId;
use proto_types::record::{Phase, Placement, Requested};

use super::{Action, FencedVm, Planner, because, vm_ref};
use crate::detector::{NodeState, Verdict};
use crate::load::Unsettled;
use crate::locks;
use crate::state::{NodeView, PowerFencing, VmView};

impl<'a> Planner<'a> {
    pub(super) fn plan_fencing(&mut self) {
        self.forgive();
        let mut owned: BTreeMap<NodeId, Vec<(&'a proto_types::Name, &'a VmView)>> = BTreeMap::new();
        let suspects: Vec<(&NodeId, &NodeView)> = self
            .state()
            .nodes
            .iter()
            .filter(|(node, _)| {
                let state = self.node_state(**node);
                !matches!(state, NodeState::Online | NodeState::Maintenance | NodeState::Gone)
            })
            .collect();
        if suspects.is_empty() {
            return;
        }
        for Unsettled { name, vm, .. } in self.unsettled.iter().filter(|it| it.vm.placement.ha) {
            owned.entry(vm.placement.owner).or_default().push((name, vm));
        }
        for (node, view) in suspects {
            let vms = owned.remove(node).unwrap_or_default();
            self.plan_suspect(*node, view, &vms);
        }
    }

    /// Fences a dead node, and takes VMs from a fenced one that came to it as it was fenced.
    fn plan_suspect(
        &mut self,
        node: NodeId,
        view: &NodeView,
        owned: &[(&'a proto_types::Name, &'a VmView)],
    ) {
        let name = &view.record.name;
        let state = self.node_state(node);
        let verdict = self.placer.observations.verdicts.get(&node).copied();
        let age_ms = match verdict {
            Some(Verdict::Dead { age_ms } | Verdict::Unknown { age_ms }) => age_ms,
            Some(Verdict::Alive { .. } | Verdict::NotLeading) | None => 0,
        };
        let mut reason = match state {
            NodeState::Fenced => format!("{name} has not rejoined cleanly since it was fenced"),
            NodeState::Unknown => {
                // While nothing follows from its silence, nothing is waited for.
                self.plan.waits += usize::from(!view.unarmed);
                if !self.switched_off(node, view, owned, age_ms) {
                    // It never becomes more than unknown: a person must know how to go on.
                    if view.unarmed && age_ms >= self.policy.power_fence_after_ms {
                        self.may_hang_with_vms(view, owned);
                    }
                    return;
                }
                format!("{name} is confirmed powered off")
            }
            NodeState::Fencing => {
                let off = self.switched_off(node, view, owned, age_ms);
                if !off && self.may_hang_with_vms(view, owned) {
                    return;
                }
                format!("{name} sent no heartbeat for {age_ms} ms")
            }
            NodeState::Online | NodeState::Maintenance | NodeState::Gone => return,
        };
        let mut vms = Vec::new();
        for (name, vm) in owned.iter().filter(|(_, vm)| vm.managed()) {
            if let Some(phase) = phase_after_fencing(state, &vm.placement) {
                vms.push(FencedVm { vm: vm_ref(name, vm), phase });
                self.busy.insert(name);
                let why = format!("{reason}: fencing it first, then {}", phase.word());
                self.plan.report.insert((*name).clone(), because(why));
            }
        }
        if state == NodeState::Fenced && vms.is_empty() {
            if !self.is_confirmed_late(node) {
                return;
            }
            reason = format!("{name} is confirmed powered off");
        }
        let fenced = view.fenced.unwrap_or_default();
        let mut failures = view.failures.clone();
        if state != NodeState::Fenced {
            failures.push(self.now.unix_ms);
            let excess = failures.len().saturating_sub(self.policy.quarantine_after);
            failures.drain(..excess);
        }
        self.plan.actions.push(Action::Fence { node, fenced, vms, failures, reason });
    }
}

impl Planner<'_> {
    /// The node's power fencing answered after its silence had fenced it, and VMs wait for that answer.
    fn is_confirmed_late(&self, node: NodeId) -> bool {
        self.placer.observations.power.get(&node) == Some(&PowerFencing::Confirmed)
            && self.unsettled.iter().any(|it| locks::needs_confirmation(&it.vm.placement, node))
    }

    /// Forgets failures after a while, by a clock that may be wrong: one that says they are yet to come
    /// forgets them, too.
    fn forgive(&mut self) {
        let (now_ms, quarantine_ms) = (self.now.unix_ms, self.policy.quarantine_ms);
        for (node, view) in &self.state().nodes {
            let Some(last_ms) = view.failures.last() else { continue };
            if now_ms.abs_diff(*last_ms) >= quarantine_ms {
                let name = &view.record.name;
                let reason = format!("{name} has not failed for {} min", quarantine_ms / 60_000);
                self.plan.actions.push(Action::Forgive { node: *node, reason });
            }
        }
    }

    /// Whether a silent node is off, by the word of what can switch it off; asks for it, if it is
    /// time to and VMs wait for it. (Without any, perhaps only its agent was stopped.)
    fn switched_off(
        &mut self,
        node: NodeId,
        view: &NodeView,
        owned: &[(&proto_types::Name, &VmView)],
        age_ms: u64,
    ) -> bool {
        match self.placer.observations.power.get(&node) {
            Some(PowerFencing::Confirmed) => true,
            Some(PowerFencing::Asked | PowerFencing::Failed) => false,
            // It may be well, and heard in a moment.
            None if !view.power_fencing || age_ms < self.policy.power_fence_after_ms => false,
            None if !self.may_run_vms(node, owned) => false,
            None => {
                let name = &view.record.name;
                let reason = format!("{name} sent no heartbeat for {age_ms} ms: powering it off");
                self.plan.actions.push(Action::PowerOff { node, reason });
                false
            }
        }
    }

    /// An unreadable placement counts: once it is repaired, its VM is taken from a fenced node at once. So does a VM
    /// that is being handed over to the node.
    fn may_run_vms(&self, node: NodeId, owned: &[(&proto_types::Name, &VmView)]) -> bool {
        let is_handed = |it: &Placement| it.ha && it.handed_to() == Some(node);
        may_run_any(owned)
            || self.state().rules.unreadable.may_run_any(node)
            || self.unsettled.iter().any(|it| is_handed(&it.vm.placement))
    }

    /// Whether the silence of a dead node leaves open that it hangs, with VMs in it, and wakes again:
    /// nothing has reset it.
    fn may_hang_with_vms(
        &mut self,
        view: &NodeView,
        owned: &[(&proto_types::Name, &VmView)],
    ) -> bool {
        let may_run = self.may_run_vms(view.record.node_id, owned);
        if !(may_run && (!view.silence_is_enough() || view.unarmed)) {
            return false;
        }
        let name = &view.record.name;
        let why = match (view.unarmed, view.power_fencing) {
            (true, _) => "has not answered since HA was disarmed",
            (false, true) => "has no watchdog and is not confirmed powered off",
            (false, false) => "has neither a watchdog nor power fencing",
        };
        self.plan.degraded.insert(format!(
            "{name} is not responding and {why}: its VMs may still be running, so they are not \
             started elsewhere. Make sure that it is off, then run `clusterctl node fence {name} \
             --yes-it-is-off`"
        ));
        true
    }
}

/// Whether a process of one of these VMs may be at its owner.
fn may_run_any(owned: &[(&proto_types::Name, &VmView)]) -> bool {
    let at_rest = |phase| {
        matches!(phase, Phase::Stopped | Phase::Error | Phase::Recovering | Phase::Unplaceable)
    };
    owned.iter().any(|(_, vm)| !at_rest(vm.placement.phase))
}

/// The phase of a dead node's HA VM after fencing; `None`: it is left as it is.
pub(crate) fn phase_after_fencing(state: NodeState, placement: &Placement) -> Option<Phase> {
    let wanted = placement.requested == Requested::Started;
    match placement.phase {
        // On the target, which may already run it.
        Phase::Migrating { .. } if placement.handed_to().is_some() => Some(Phase::Starting),
        Phase::Starting
        | Phase::Started
        | Phase::Stopping
        | Phase::Migrating { .. }
        | Phase::Relocating { .. }
        | Phase::Frozen => Some(if wanted { Phase::Recovering } else { Phase::Stopped }),
        // They run nowhere, but the node may not know yet: at its death their generation rises
        // too. Once is enough.
        phase @ (Phase::Stopped | Phase::Error | Phase::Recovering | Phase::Unplaceable) => {
            (state != NodeState::Fenced).then_some(phase)
        }
    }
}
