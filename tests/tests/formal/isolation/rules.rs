//! Asks the real code about a state of the model, and makes the deliberate mistakes.

use std::sync::LazyLock;

use ha_manager::isolation::{self, Expiry, Isolated, Stage, Step, Storage};
use ha_manager::replication::{self, Copies, Disk, Link, View};
use ha_manager::{NodeLease, Timing};
use proto::record::{Phase, Placement};
use proto::{Generation, NodeId, VmId};

use super::model::{Process, State, Write};

const NODE: NodeId = NodeId(1);
const PEER: NodeId = NodeId(2);
static VM: LazyLock<VmId> =
    LazyLock::new(|| serde_json::from_str("\"00000000-0000-4000-8000-000000000007\"").unwrap());

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mistake {
    /// A fresh lease alone wakes the guest.
    RenewalResumes,
    /// A resume checks the owner, but not the generation.
    IgnoresGeneration,
    /// A resume does not check the copy's standing.
    IgnoresCopy,
    /// A process is quiet with a pending write.
    IgnoresWrites,
    /// A process is quiet while vhost-net runs.
    IgnoresVhost,
    /// A process resumes with any deadline in the future.
    NoResumeMargin,
    /// The lock is released at the deadline.
    UnlocksBeforeDraining,
    /// One request both locks the disk and resumes the guest.
    ReadsOnlyBeforeLocking,
    /// A resume is accepted although the lock was released and retaken since the agent asked.
    IgnoresUnlocking,
    /// A fenced owner reconnects with its suspended writes.
    ReconnectsAsPrimary,
    /// A VM is isolated whatever its storage and devices.
    AlwaysIsolates,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Rules {
    pub(super) storage: Storage,
    pub(super) has_dma: bool,
    pub(super) is_virtual: bool,
    /// One step of the node's clock, with the default lease.
    pub(super) tick_ms: u64,
    pub(super) mistake: Option<Mistake>,
}

/// The node's lease, and the time on its clock. That is just before the tick, so that limits are used to the full.
fn lease(state: &State) -> (NodeLease, u64) {
    let mut lease = NodeLease::new(Timing::default());
    let sequence = lease.begin_heartbeat(0);
    lease.acknowledged(sequence, 1);
    (lease, state.lease_age_ms.saturating_sub(1))
}

/// The time until the deadline that the agent may send now.
pub(super) fn deadline_ms(state: &State) -> Option<u64> {
    let (lease, now_ms) = lease(state);
    isolation::deadline_ms(&lease, now_ms).map(|at_ms| at_ms - state.lease_age_ms)
}

fn copies(state: &State) -> Copies {
    let (current, stale) = if state.is_replaced { (PEER, NODE) } else { (NODE, PEER) };
    Copies::new(current, stale).unwrap()
}

fn view(is_primary: bool) -> View {
    let (disk, link) = (Disk::UpToDate, Link::StandAlone);
    View { node: NODE, generation: Generation(1), is_primary, disk, link }
}

impl Rules {
    pub(super) fn errs(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    pub(super) fn isolates(&self) -> bool {
        isolation::at_expiry(true, self.has_dma, [self.storage]) == Expiry::Isolate
            || self.errs(Mistake::AlwaysIsolates)
    }

    pub(super) fn is_quiet(&self, state: &State) -> bool {
        let is_pending = state.write == Write::Pending && !self.errs(Mistake::IgnoresWrites);
        let has_stopped = !state.sends || self.errs(Mistake::IgnoresVhost);
        isolation::is_quiet(has_stopped, is_pending.then_some(self.storage))
    }

    pub(super) fn may_pet(&self, state: &State) -> bool {
        let counts = match state.process {
            // The agent counts an ended process until its storage answers.
            Process::Gone => state.write != Write::None,
            Process::Isolated(stage) => stage == Stage::Draining,
            Process::Runs | Process::Exiting => true,
        };
        let (lease, now_ms) = lease(state);
        lease.may_pet(now_ms, usize::from(counts))
    }

    pub(super) fn is_in_time(&self, left_ms: u64) -> bool {
        let needs_margin = !self.errs(Mistake::NoResumeMargin);
        left_ms >= if needs_margin { Timing::default().start_margin_ms() } else { 1 }
    }

    pub(super) fn may_reconnect(&self, state: &State) -> bool {
        let is_primary = state.process != Process::Gone && !self.errs(Mistake::ReconnectsAsPrimary);
        replication::connect(&copies(state), view(is_primary)).is_ok()
    }

    /// After a fencing only the generation differs, as when the VM has run elsewhere and is given back.
    pub(super) fn decide(&self, state: &State, stage: Stage, deadline_ms: Option<u64>) -> Step {
        let is_newer = state.is_fenced && !self.errs(Mistake::IgnoresGeneration);
        let generation = Generation(1 + u64::from(is_newer));
        let placement =
            Placement { generation, phase: Phase::Started, ..Placement::new(*VM, NODE) };
        let copies_are_usable = self.storage != Storage::Fences
            || self.errs(Mistake::IgnoresCopy)
            || isolation::copy_is_usable(&copies(state), view(true));
        let process = Isolated { vm_id: *VM, generation: Generation(1), stage, copies_are_usable };
        isolation::decide(NODE, Some(&placement), &process, deadline_ms)
    }
}
