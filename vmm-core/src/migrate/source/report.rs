//! What the caller of a migration hears of it, and decides.

use std::time::Duration;

/// Where a migration is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Copying the disks that move while the VM runs.
    Disks,
    /// Copying memory while the VM runs.
    Precopy,
    /// The VM is paused; the rest is copied.
    StopAndCopy,
    /// The target has everything, or what it needs to run the VM; the commit is under way.
    Commit,
    /// The VM runs at the target, which fetches the rest of its memory.
    PostCopy,
}

impl Phase {
    /// The phase's name in progress reports.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Disks => "disks",
            Self::Precopy => "precopy",
            Self::StopAndCopy => "stop-and-copy",
            Self::Commit => "commit",
            Self::PostCopy => "post-copy",
        }
    }
}

/// How far a migration is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// Where it is.
    pub phase: Phase,
    /// The round under way; the first is 1.
    pub round: u32,
    /// Bytes sent so far.
    pub bytes: u64,
    /// Bytes of guest memory and disks that this round still has to cover, or that the target still has to fetch.
    pub remaining_bytes: u64,
    /// Bytes a second sent in this round.
    pub bandwidth_bytes_s: u64,
    /// Bytes a second that the guest dirtied in the last round; `None` in the first.
    pub dirty_bytes_s: Option<u64>,
    /// The downtime if the VM were paused after this round, without what the commit takes; `None` until the bandwidth is
    /// measured.
    pub expected_downtime: Option<Duration>,
    /// By how many percent the vCPUs are slowed down.
    pub throttle_percent: u8,
    /// Pages that the target has asked for, since somebody there waited for them.
    pub faults: u64,
}

/// What the commit decided.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Commit {
    /// The target owns the VM. The source never resumes it.
    Committed,
    /// It was refused, for certain; the VM resumes here.
    Refused(String),
}

/// The target has what it needs to run the VM, and waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommitWanted {
    /// Since the migration began.
    pub elapsed: Duration,
    /// Since the VM was paused.
    pub paused: Duration,
    /// Bytes sent.
    pub bytes: u64,
    /// Rounds made, stop-and-copy too.
    pub rounds: u32,
    /// Bytes of guest memory that the target fetches once it runs the VM: the VM needs this process until then.
    pub missing_bytes: u64,
}

/// How long the first steps of the pause took, in order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PauseSteps {
    /// Stopping vCPUs and devices, and flushing the disks.
    pub stop: Duration,
    /// Saving the state.
    pub save: Duration,
    /// Collecting and sending the last pages.
    pub copy: Duration,
}

/// What the caller of [`migrate`](super::migrate) does along the way.
pub trait SourceHooks {
    /// Hears how far it is, a few times a second and at each change of phase. Returns quickly.
    fn progress(&mut self, progress: &Progress);

    /// The expected part of the pause that does not depend on the pages left, such as the commit. The guest is not
    /// throttled to save less than that. It is not counted in [`Progress::expected_downtime`] or against the limits.
    fn overhead(&self) -> Duration {
        Duration::ZERO
    }

    /// Called after the disks are flushed, while the VM still runs; perhaps more than once. If it takes long, another
    /// round comes before the pause.
    fn before_pause(&mut self) {}

    /// Whether [`Self::commit`] has given the VM away without a transaction. The target is then told to run it at once.
    /// This is ignored if the target still has to fetch memory.
    fn hands_over(&self) -> bool {
        false
    }

    /// Called after such a handover, when the target runs the VM or has not said so within a second. `downtime`: the
    /// pause, in the first case.
    fn handed_over(&mut self, _downtime: Option<Duration>) {}

    /// Called in the pause, when the last pages have been sent. Returns quickly.
    fn copied(&mut self, _steps: PauseSteps) {}

    /// Commits: makes the target the VM's owner. Called once, with the VM paused and the target ready; it
    /// returns only when the outcome is known for certain, however long that takes.
    fn commit(&mut self, wanted: &CommitWanted) -> Commit;
}

/// A migration that was committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Migrated {
    /// From the begin to the target's word that it runs and has all memory, or to the commit if that never came.
    pub total: Duration,
    /// From the pause to the target's word that it runs; `None` if that never came.
    pub downtime: Option<Duration>,
    /// From the pause to the request for the commit: the part that copying took.
    pub paused_before_commit: Duration,
    /// Bytes sent.
    pub bytes: u64,
    /// Rounds made, stop-and-copy too.
    pub rounds: u32,
    /// Bytes of guest memory that the target had not fetched, as far as is known here, when it was given up: the VM
    /// has lost its memory. 0: it has everything.
    pub unfetched_bytes: u64,
}
