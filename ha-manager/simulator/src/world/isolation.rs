//! VM processes that keep their memory when the lease ends. [`ha_manager::isolation`] decides.
//!
//! Writes drain at once or never, and an agent's request takes no time. The formal model covers the other orders.

use ha_manager::Verdict;
use ha_manager::isolation::{self, Expiry, Isolated, Stage, Step, Storage};
use proto::record::{Phase, Placement};
use proto::{Name, NodeId};

use super::agent::{Process, State};
use super::{Index, World};
use crate::isolation::{Mistake, Setup};

pub(super) const QUIET: State = State::Isolated(Stage::Quiet);
pub(super) const PREPARED: State = State::Isolated(Stage::Prepared);

impl World {
    pub(crate) fn with_isolation(self, setup: Setup) -> Self {
        Self { isolation: Some(setup), ..self }
    }

    fn breaks(&self, mistake: Mistake) -> bool {
        self.isolation.as_ref().is_some_and(|setup| setup.mistake == Some(mistake))
    }

    /// The VM's storage, if the VM is isolated at its deadline.
    fn isolates_on(&self, name: &Name) -> Option<Storage> {
        let setup = self.isolation.as_ref()?;
        let storage = if self.is_replicated(name) { Storage::Fences } else { setup.storage };
        (isolation::at_expiry(true, false, [storage]) == Expiry::Isolate).then_some(storage)
    }

    pub(super) fn young_deadline_ms(&self, node: Index) -> Option<u64> {
        let machine = &self.machines[node];
        isolation::deadline_ms(&machine.lease, machine.clock(self.now_ms))
    }

    /// The processes whose deadlines a renewal leaves as they are.
    pub(super) fn unrenewed(&self, node: Index) -> Vec<Name> {
        let machine = &self.machines[node];
        let is_late = machine.enforces
            && self.young_deadline_ms(node).is_none()
            && !self.breaks(Mistake::RenewsLate);
        let kept = machine.processes.iter().filter(|(name, process)| {
            process.state == QUIET
                || is_late && process.deadline_ms.is_some() && self.isolates_on(name).is_some()
        });
        kept.map(|(name, _)| name.clone()).collect()
    }

    /// Isolates the processes whose deadlines have passed. One that cannot drain still counts as running.
    pub(super) fn isolate_expired(&mut self, node: Index) {
        let machine = &self.machines[node];
        let clock_ms = machine.clock(self.now_ms);
        let quiet = machine.processes.iter().filter(|(name, process)| {
            let is_pending = process.state == State::Runs && (process.stuck || !machine.storage);
            matches!(process.state, State::Runs | PREPARED)
                && process.deadline_ms.is_some_and(|deadline_ms| deadline_ms <= clock_ms)
                && self.isolates_on(name).is_some_and(|storage| {
                    isolation::is_quiet(!process.signs.silent, is_pending.then_some(storage))
                })
        });
        let names: Vec<Name> = quiet.map(|(name, _)| name.clone()).collect();
        for name in names {
            self.judge_self_stop(node, &name);
            if !self.machines[node].network {
                self.leave_lock(node, &name);
            }
            let (id, here) = (self.id_of(&name), self.machines[node].name.clone());
            self.tell(format!("{id}: isolated on {here}, whose lease has expired"));
            self.enter(node, &name, QUIET, None);
        }
    }

    fn enter(&mut self, node: Index, name: &Name, state: State, deadline_ms: Option<u64>) {
        let machine = &mut self.machines[node];
        let Some(process) = machine.processes.get_mut(name) else { return };
        process.state = state;
        process.deadline_ms = deadline_ms.filter(|_| machine.enforces && process.ha);
        // A suspended write completes when the process resumes, or fails when it ends.
        process.stuck = false;
        self.watch_deadlines(node);
        self.note_running(name);
        self.changed();
    }

    /// One round of the agent for an isolated process. `false`: the owner's ordinary step applies.
    pub(super) fn reconcile_isolated(&mut self, node: Index, name: &Name) -> bool {
        let machine = &self.machines[node];
        let Some(&Process { state: State::Isolated(stage), vm_id, generation, .. }) =
            machine.processes.get(name)
        else {
            return false;
        };
        let placement: Option<Placement> = self.store.vms.get(name).map(|vm| vm.placement.clone());
        let copies_are_usable = self.copy_allows_resume(name, node);
        let process = Isolated { vm_id, generation, stage, copies_are_usable };
        let step = if self.breaks(Mistake::ResumesUnconfirmed) {
            Step::Resume { deadline_ms: machine.clock(self.now_ms) + self.timing.self_stop_ms() }
        } else {
            isolation::decide(
                machine.id,
                placement.as_ref(),
                &process,
                self.young_deadline_ms(node),
            )
        };
        match step {
            Step::Wait => {
                return !placement.is_some_and(|it| matches!(it.phase, Phase::Migrating { .. }));
            }
            Step::Prepare { deadline_ms } => {
                if placement.is_some_and(|it| self.lock_again(node, name, &it)) {
                    self.enter(node, name, PREPARED, Some(deadline_ms));
                }
            }
            Step::Resume { deadline_ms } => self.resume(node, name, deadline_ms),
            Step::End => self.end_process(node, name, None),
        }
        true
    }

    fn resume(&mut self, node: Index, name: &Name, deadline_ms: u64) {
        let (id, here) = (self.id_of(name), self.machines[node].name.clone());
        if self.last_ran_on.get(name) != Some(&node) {
            self.violated(format!("I9: {id} resumes on {here}, and has run elsewhere since"));
        }
        self.judge_start(node, name);
        self.tell(format!("{id}: resumed on {here}"));
        self.enter(node, name, State::Runs, Some(deadline_ms));
    }

    /// Some isolated process is about to resume or end.
    pub(super) fn isolation_is_ending(&self) -> bool {
        self.machines.iter().enumerate().any(|(node, machine)| {
            machine.processes.values().any(|process| matches!(process.state, State::Isolated(_)))
                && self.store.up
                && self.reads(node)
        })
    }

    /// The leader's verdict, with its wait after an outage.
    pub(super) fn verdict_on(&self, leader: Index, node: NodeId) -> Verdict {
        let machine = &self.machines[leader];
        let clock_ms = machine.clock(self.now_ms);
        if self.isolation.is_some() && !self.breaks(Mistake::NoGrace) {
            machine.grace.verdict(&machine.detector, node, clock_ms)
        } else {
            machine.detector.verdict(node, clock_ms)
        }
    }
}
