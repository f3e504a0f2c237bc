//! Storage that keeps a dead node's disk locks for a while, as an NFS server does, and the starts that wait for them.

use ha_manager::locks::pass_after_ms;
use proto::record::{EndProof, Placement};
use proto::{Generation, Name};

use super::agent::State;
use super::isolation::{PREPARED, QUIET};
use super::{Index, Mistake, World};

/// A lock whose process is gone without having released it.
#[derive(Debug, Clone)]
pub(super) struct StaleLock {
    vm: Name,
    generation: Generation,
    until_ms: u64,
}

/// What the locks on a VM's disks mean for a start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Locked {
    /// None is in the way.
    No,
    /// Those in the way may be passed after so many milliseconds.
    For(u64),
    /// One may not be passed.
    Yes,
}

impl World {
    /// The node's process of this VM ends, and the storage is not told.
    pub(super) fn leave_lock(&mut self, node: Index, vm: &Name) {
        let process = self.machines[node].processes.get(vm);
        let holder = process
            .filter(|it| !matches!(it.state, State::Receives { .. } | State::Migrated | QUIET));
        if let (Some(holder), Some(lease_ms)) = (holder, self.lock_lease_ms) {
            let (generation, until_ms) = (holder.generation, self.now_ms + lease_ms);
            self.stale_locks.push(StaleLock { vm: vm.clone(), generation, until_ms });
        }
    }

    /// The generations that hold a lock on the VM's disks, other than on this node.
    pub(super) fn lock_holders(&self, node: Index, vm: &Name) -> Vec<Generation> {
        if self.lock_lease_ms.is_none() {
            return Vec::new();
        }
        let others = (0..self.machines.len()).filter(|other| *other != node);
        let alive = others.filter_map(|other| self.machines[other].processes.get(vm));
        let alive = alive.filter(|process| matches!(process.state, State::Runs | PREPARED));
        let stale = self.stale_locks.iter().filter(|it| it.vm == *vm && it.until_ms > self.now_ms);
        alive.map(|process| process.generation).chain(stale.map(|lock| lock.generation)).collect()
    }

    /// Some start waits for a lock that the storage is going to drop.
    pub(super) fn lock_is_running_out(&self) -> bool {
        self.stale_locks.iter().any(|lock| {
            let vm = self.store.vms.get(&lock.vm);
            lock.until_ms + 2_000 > self.now_ms
                && vm.is_some_and(|vm| vm.placement.waits_for().is_some())
        })
    }

    /// Whether an isolated process gets its locks back. The storage may never have learned of their release.
    pub(super) fn lock_again(&mut self, node: Index, vm: &Name, placement: &Placement) -> bool {
        self.stale_locks.retain(|it| it.vm != *vm || it.generation != placement.generation);
        self.locked(node, vm, placement) == Locked::No
    }

    pub(super) fn locked(&mut self, node: Index, vm: &Name, placement: &Placement) -> Locked {
        let holders = self.lock_holders(node, vm);
        let machine = &mut self.machines[node];
        let clock_ms = machine.clock(self.now_ms);
        let mut pass_at_ms = clock_ms;
        for holder in holders {
            let fenced = placement.fenced_writers.iter().find(|it| it.generation == holder);
            let proof = match (fenced.map(|writer| writer.proof), self.mistake) {
                (None, _) => return Locked::Yes,
                (Some(EndProof::Watchdog), Some(Mistake::PassesLockAtFencing)) => EndProof::Ended,
                (Some(EndProof::Unproven), Some(Mistake::PassesUnprovenLock)) => EndProof::Watchdog,
                (Some(proof), _) => proof,
            };
            let Some(after_ms) = pass_after_ms(self.timing, proof) else { return Locked::Yes };
            let read_ms = *machine.fenced_read_ms.entry((vm.clone(), holder)).or_insert(clock_ms);
            pass_at_ms = pass_at_ms.max(read_ms + after_ms);
        }
        match machine.until(self.now_ms, pass_at_ms) {
            0 => Locked::No,
            wait_ms => Locked::For(wait_ms),
        }
    }
}
