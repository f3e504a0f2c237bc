//! What the judge knows by itself, from the world alone: it counts votes with nothing that those use who decide, and
//! remembers which VMs ended with their machines, and where disks are.

use proto::Name;
use proto::record::{Placement, Requested};

use super::agent::State;
use super::store::{Proposal, What};
use super::{Index, World};

/// So many members have a vote, the first ones.
const VOTES: usize = 7;

impl World {
    /// Whether more than half of those with a vote are awake and in touch with `node`, which is awake, too.
    pub(super) fn is_heard_by_most(&self, node: Index) -> bool {
        let is_member = |at: &Index| !self.machines[*at].removed;
        let voters: Vec<Index> = (0..self.machines.len()).filter(is_member).take(VOTES).collect();
        let votes = voters.iter().filter(|at| self.is_awake(**at) && self.in_touch(**at, node));
        self.is_awake(node) && votes.count() * 2 > voters.len()
    }

    fn is_awake(&self, node: Index) -> bool {
        let machine = &self.machines[node];
        let hangs = machine.hangs_until_ms > self.now_ms;
        machine.power && machine.agent && !hangs && !machine.removed
    }

    fn in_touch(&self, a: Index, b: Index) -> bool {
        let cuts = &self.network.cuts;
        let plugged_in = self.machines[a].network && self.machines[b].network;
        a == b || plugged_in && !cuts.contains(&(a, b)) && !cuts.contains(&(b, a))
    }

    /// Whether what a majority knows reaches the node, now.
    pub(super) fn hears_most(&self, node: Index) -> bool {
        let hears = |leader| self.is_heard_by_most(leader) && self.in_touch(leader, node);
        self.is_awake(node) && self.raft.leader.is_some_and(hears)
    }

    /// All that runs on this machine ends now, and nobody else can know it.
    pub(super) fn note_power_loss(&mut self, node: Index) {
        let machine = &self.machines[node];
        for (name, process) in &machine.processes {
            let is_idle = matches!(process.state, State::Receives { .. } | State::Migrated);
            let vm = self.store.vms.get(name);
            let mine = vm.is_some_and(|vm| vm.placement.owner == machine.id) && !is_idle;
            if let Some(body) = self.bodies.get_mut(name).filter(|_| mine) {
                body.ended_with = Some(node);
            }
        }
    }

    /// Who may say that such a VM runs no more: its node, once that is back; and HA, of those that it looks after.
    pub(super) fn note_written(&mut self, proposal: &Proposal) {
        match &proposal.what {
            What::Owner { edit, .. } => {
                let body = self.bodies.get_mut(&edit.vm);
                if let Some(body) = body.filter(|body| body.ended_with == proposal.by) {
                    body.ended_with = None;
                }
            }
            What::Ha { edits, .. } => {
                for edit in edits.iter().filter(|edit| !is_left_alone(&edit.placement)) {
                    if let Some(body) = self.bodies.get_mut(&edit.vm) {
                        body.ended_with = None;
                    }
                }
            }
            _ => {}
        }
    }

    /// A VM's disks have moved with it, if they were on one node alone.
    pub(super) fn note_disks_moved(&mut self, name: &Name, to: Index) {
        if let Some(body) = self.bodies.get_mut(name) {
            body.disks_on = body.disks_on.map(|_| to);
        }
    }

    /// I5 for a VM that HA does not look after, which begins to run on `node`: it has waited for the node that it
    /// ended with.
    pub(super) fn judge_wait(&mut self, node: Index, name: &Name) {
        let Some(body) = self.bodies.get_mut(name) else { return };
        let Some(there) = body.ended_with.take().filter(|there| *there != node) else { return };
        let vm = self.store.vms.get(name);
        if vm.is_some_and(|vm| is_left_alone(&vm.placement)) {
            let id = self.id_of(name);
            let [here, there] = [node, there].map(|at| self.machines[at].name.clone());
            self.violated(format!(
                "I5: {id}, which HA ignores, starts on {here}: it stopped with {there} and must \
                 wait for that node"
            ));
        }
    }

    /// I4: a VM runs where its disks are.
    pub(super) fn judge_disks(&mut self, node: Index, name: &Name) {
        let there = self.bodies.get(name).and_then(|body| body.disks_on);
        if let Some(there) = there.filter(|there| *there != node) {
            let id = self.id_of(name);
            let [here, there] = [node, there].map(|at| self.machines[at].name.clone());
            self.violated(format!("I4: {id} starts on {here}, and its disks are on {there} alone"));
        }
    }
}

fn is_left_alone(placement: &Placement) -> bool {
    !placement.ha || placement.requested == Requested::Ignored
}
