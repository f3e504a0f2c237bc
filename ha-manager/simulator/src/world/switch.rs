//! HA begins to look after a VM while it runs, or ends to: the VM's node, the store and whoever changed the document,
//! in the order in which the agent does it.
//!
//! ```text
//!  on   the lease binds the process ─► the placement says it, if nobody has written it meanwhile
//!  off  the placement says it no more ─► the owner writes it once more ─► the lease lets go of the process
//! ```

use ha_manager::requested::end_ha;
use ha_manager::{Edit, owner};
use proto::Name;
use proto::record::Phase;

use super::agent::{Process, State};
use super::store::{Proposal, Then, Vm, What};
use super::{Event, Index, Mistake, World, index};

/// How soon a person tries again what could not be done.
const AGAIN_MS: u64 = 500;

impl World {
    pub(super) fn switch_ha(&mut self, name: &Name, on: bool) {
        let Some(vm) = self.store.vms.get(name).cloned().filter(|vm| vm.placement.ha != on) else {
            return;
        };
        let runs = vm.placement.phase == Phase::Started;
        let careless = self.mistake == Some(Mistake::HaBeforeBinding);
        let ready = match vm.placement.phase {
            Phase::Started => !on || careless || self.bind(index(vm.placement.owner), name),
            Phase::Stopped | Phase::Error | Phase::Unplaceable => true,
            Phase::Starting
            | Phase::Stopping
            | Phase::Migrating { .. }
            | Phase::Relocating { .. }
            | Phase::Recovering
            | Phase::Frozen => false,
        };
        if !ready {
            return self.push(AGAIN_MS, Event::SwitchHa(name.clone(), on));
        }
        let gives_to = (on && runs).then_some(vm.placement.owner);
        let mut placement = vm.placement;
        match on {
            true => placement.ha = true,
            false => end_ha(&mut placement),
        }
        let note = if on { "managed by HA" } else { "no longer managed by HA" }.to_owned();
        let edit = Edit { vm: name.clone(), at: vm.revision, placement, gives_to, note };
        self.propose(Proposal { by: None, what: What::SwitchHa(edit) }, false);
    }

    pub(super) fn ha_switched(&mut self, edit: &Edit, done: bool) {
        let (name, on) = (&edit.vm, edit.placement.ha);
        if !done {
            return self.push(AGAIN_MS, Event::SwitchHa(name.clone(), on));
        }
        let id = self.id_of(name);
        self.tell(format!("{id}: {}", edit.note));
        if on && self.mistake == Some(Mistake::HaBeforeBinding) {
            self.bind(index(edit.placement.owner), name);
        }
    }

    /// Has a node's lease bind the process of a VM. False: it does not run there, the node is no place for an HA VM,
    /// or cannot be asked.
    fn bind(&mut self, node: Index, name: &Name) -> bool {
        let machine = &self.machines[node];
        let record = self.store.nodes.get(&machine.id);
        let unguarded = record.is_some_and(|record| record.ha_without_watchdog);
        let guarded = machine.watchdog || machine.power_fencing || unguarded;
        let asked = self.reads(node)
            && guarded
            && machine.leaving.is_none()
            && machine.lease.may_start(machine.clock(self.now_ms))
            && !machine.jobs.contains_key(name);
        let process = self.machines[node].processes.get_mut(name);
        let runs = |process: &&mut Process| process.state == State::Runs && !process.stuck;
        let Some(process) = process.filter(|_| asked).filter(runs) else { return false };
        process.ha = true;
        self.set_deadlines(node);
        true
    }

    /// Lets go of a process that the lease binds for nothing: first whatever counts on it comes to nothing.
    pub(super) fn let_go(&mut self, node: Index, name: &Name, vm: &Vm) {
        let machine = &self.machines[node];
        let bound = machine.processes.get(name).is_some_and(|process| process.ha);
        if !owner::is_bound_for_nothing(machine.id, &vm.placement, bound) {
            return;
        }
        let (placement, note) =
            (vm.placement.clone(), "no longer stopped when the lease expires".to_owned());
        let edit = Edit { vm: name.clone(), at: vm.revision, placement, gives_to: None, note };
        self.put_edit(node, name, edit, Then::LetGo);
    }

    pub(super) fn has_let_go(&mut self, node: Index, name: &Name) {
        if let Some(process) = self.machines[node].processes.get_mut(name) {
            (process.ha, process.deadline_ms) = (false, None);
        }
    }
}
