//! What people ask for and may not get: by the functions that `vm start` and `ha ignore` ask.

use ha_manager::requested::{leave_alone, look_after};
use ha_manager::transition::{self, NotStartable};
use ha_manager::{Admitted, Verdict, admit};
use proto::Name;
use proto::record::{Ignored, Phase, Placement};

use super::store::Wish;
use super::{Index, World, index};
use crate::outcome::Kind;
use crate::scenario::Request;

impl World {
    pub(super) fn refuse(&mut self, id: &str, why: String) {
        self.outcome.refused(self.now_ms, id, why);
    }

    /// Whether the leader can say yes or no. One that was only just elected has not heard all who are well,
    /// and is asked to start something a moment later.
    pub(super) fn can_answer(&self, wish: &Wish) -> bool {
        if !matches!(wish, Wish::Request(_, Request::Started) | Wish::Add(_, _, Request::Started)) {
            return true;
        }
        let Some(leader) = self.raft.leader.filter(|_| self.leader_acts()) else { return false };
        let verdicts = self.observations(leader).verdicts;
        self.store.nodes.keys().all(|id| {
            let node = index(*id);
            let is_well = self.machines[node].runs(self.now_ms) && self.connected(leader, node);
            !is_well || matches!(verdicts.get(id), Some(Verdict::Alive { .. }))
        })
    }

    /// HA is to leave a VM alone.
    pub(super) fn ignore(&mut self, name: &Name) {
        let Some(vm) = self.store.vms.get(name) else { return };
        let mut placement = vm.placement.clone();
        let asked = Ignored { by: "an operator".to_owned(), ..Ignored::default() };
        match leave_alone(&mut placement, asked) {
            Ok(()) => self.change_vm(name, |present| *present = placement),
            Err(denied) => {
                let id = self.id_of(name);
                self.refuse(&id, denied.to_string());
            }
        }
    }

    /// Does what `ha manage` and then `vm start` do. A refusal changes nothing.
    pub(super) fn request_start(&mut self, name: &Name) {
        let state = self.cluster_state();
        let Some(vm) = state.vms.get(name) else { return };
        let id = self.id_of(name);
        match transition::check_startable(vm.placement.phase) {
            Ok(()) => {}
            Err(NotStartable::Running | NotStartable::Starting) => {
                return self.change_vm(name, look_after);
            }
            Err(denied @ (NotStartable::Stopping | NotStartable::Frozen)) => {
                return self.refuse(&id, denied.to_string());
            }
        }
        let leader = self.raft.leader.unwrap_or_default();
        let observations = self.observations(leader);
        match admit(&state, &observations, &self.policy, name, vm) {
            Ok(Admitted { to, warning }) => {
                if let Some(warning) = warning {
                    self.tell(format!("{id}: is started; warning: {warning}"));
                }
                self.change_vm(name, |placement| {
                    look_after(placement);
                    transition::start(placement, to);
                });
                self.note_start(name, &vm.placement, index(to));
            }
            Err(denied) => self.refuse(&id, denied.to_string()),
        }
    }

    /// Records a requested start, and a move if the VM last ran on another node.
    fn note_start(&mut self, name: &Name, before: &Placement, to: Index) {
        let (id, node) = (self.id_of(name), self.machines[to].name.clone());
        self.tell(format!("{id}: starting on {node} on request"));
        let owner = index(before.owner);
        let last_ran_on = self.bodies.get(name).and_then(|body| body.was_on).unwrap_or(owner);
        let (from, kind) = match (before.ha, before.phase) {
            (false, _) => (owner, Kind::Relocate),
            (true, Phase::Recovering) => (last_ran_on, Kind::Recover),
            (true, _) => (last_ran_on, Kind::Rebalance),
        };
        if from != to {
            self.moved(name, from, to, kind);
        }
    }
}
