//! Starts, watches, adopts and stops the VM processes of this node.
//!
//! Owns the run folder's `vms/` (one folder per VM: launch description, sockets, logs, state file)
//! and the processes' lives. Decides nothing: which VM runs here, at which generation, is the
//! caller's to know from the placement. Never touches a disk or the replicated configuration.
//!
//! ```text
//!  start ──► holdfast-vm ──ready──► running ⇄ paused ──► gone ──► VmExited
//!              │ failed               ▲  └► awaiting-commit ──► migrated
//!              ▼                      │
//!            StartError     incoming ─┘ (run_incoming)
//! ```
//!
//! Invariants: one process per VM name; a process is identified by pid *and* start time, and is
//! signalled through its pidfd only; a process that ends is reported exactly once. The second
//! process of a [`Refresh`] never runs the guest, and is not listed or reported.

mod adopt;
mod backup;
mod binding;
mod cgroup;
mod client;
mod commands;
mod container;
mod deadline;
mod devices;
mod discs;
mod disk_moves;
mod disks;
mod display;
mod fenced_storage;
mod guest_stream;
mod ha;
#[cfg(test)]
mod ha_tests;
mod health;
mod heartbeat;
mod helper;
mod in_flight;
mod isolation;
mod launch;
mod left;
mod memory;
mod passthrough;
mod process;
mod program;
mod rebuild;
mod refresh;
mod roms;
mod sockets;
mod space;
mod spare;
mod start;
#[cfg(test)]
mod start_tests;
mod state;
mod taps;
// Not `cfg(test)`: the tests of the lease, in another crate, use it too.
#[doc(hidden)]
pub mod test_strangers;
mod usage;
mod writes;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ha_manager::owner;
use proto::v1::FailingDisk;
use proto::v1::vm_process_client::VmProcessClient;
use proto::v1::{GuestAgent, GuestMemory, Heartbeat, NetworkCard};
use proto::{Generation, Level, LifeSign, Name, VmId};
use tokio::sync::mpsc;
use tonic::transport::Channel;

pub use backup::BackupReader;
pub use container::guest_line;
pub use disks::VmDisks;
pub use guest_stream::{GuestSender, GuestStream, GuestStreamError};
pub use helper::{HelperAnswer, HelperAnswers, HelperDisk, HelperVm};
pub use isolation::{Exempt, ISOLATED, IsolationHandle};
pub use launch::{NodeFirmware, Purpose, ResolveError, mac_of, resolve, resolve_nics};
pub use left::LeftRunning;
pub use program::NoProgram;
pub use refresh::Refresh;
pub use space::WrittenDisks;
pub use start::{StartError, Started};
pub use state::Files;
pub(crate) use state::StateFile;
pub use vm_process::{BootFiles, CpuidLeaf, DiskFile, IncomingLaunch, Launch, Nic};
pub use writes::Writes;

use process::ProcessHandle;
use program::Program;

/// How often it is looked whether what was killed is gone.
const GONE_EVERY: Duration = Duration::from_millis(50);

/// How a supervisor works; from the agent's configuration.
#[derive(Debug, Clone)]
pub struct SupervisorConfig {
    /// Folder for sockets, logs and state files. Root only.
    pub run_dir: PathBuf,
    /// The program that VM processes run.
    pub binary: PathBuf,
    /// What VMs start with that boot from their disks.
    pub firmware: NodeFirmware,
    /// First user id of the range that VM processes get one each of; `None`: all stay with this
    /// process's user (also where the agent is not root).
    pub uid_base: Option<u32>,
    /// Make a cgroup v2 for each VM where the host has one.
    pub cgroups: bool,
    /// Memory that is left to the host when a VM is checked for fitting, bytes.
    pub reserve_memory_bytes: u64,
    /// How long a VM process may take to be ready. One with pinned memory gets more.
    pub start_timeout: Duration,
    /// What must be left of the node's lease when an HA VM's process is counted (0.2 L). Until then the
    /// watchdog may be petted as if there were none: one that came later could be reset too late.
    pub start_margin: Duration,
    /// How often each process is asked for a sign of life, and the longest that it may take to
    /// answer then.
    pub probe_every: Duration,
    /// A process, or a vCPU, that gives no sign of life for this long hangs: that of an HA VM is
    /// ended.
    pub hang_limit: Duration,
}

impl SupervisorConfig {
    /// The defaults for a run folder: `holdfast-vm` beside this program, own users from 100000 on, cgroups.
    #[must_use]
    pub fn new(run_dir: impl Into<PathBuf>) -> Self {
        Self {
            run_dir: run_dir.into(),
            binary: program::beside_this_one(),
            firmware: NodeFirmware::default(),
            uid_base: Some(100_000),
            cgroups: true,
            reserve_memory_bytes: 0,
            start_timeout: Duration::from_secs(120),
            start_margin: Duration::ZERO,
            probe_every: Duration::from_secs(5),
            hang_limit: Duration::from_secs(30),
        }
    }
}

/// What a VM process is doing, as it said last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VmState {
    /// Made, not yet run.
    Created,
    /// vCPUs run.
    Running,
    /// vCPUs stand still, at a person's wish, for lack of storage space, or in isolation.
    Paused,
    /// Receives a migration; the source still runs the VM.
    Incoming,
    /// Has received all of it and waits for the commit to be read.
    IncomingComplete,
    /// Source side: paused, all sent, and only the placement says who runs it.
    AwaitingCommit,
    /// Source side: committed elsewhere; the process is ending.
    Migrated,
    /// Source side: the VM runs elsewhere, and fetches memory from here. For good without its disks and without a vCPU that
    /// runs, so no lease binds the process any more.
    Serving,
    /// Ending.
    Stopped,
    /// Answers nothing: hung, or stopped by a signal.
    Unknown,
}

impl VmState {
    /// The word in `VmProcessStatus.state`.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Incoming => "incoming",
            Self::IncomingComplete => "incoming-complete",
            Self::AwaitingCommit => "awaiting-commit",
            Self::Migrated => "migrated",
            Self::Serving => "serving",
            Self::Stopped => "stopped",
            Self::Unknown => "unknown",
        }
    }

    /// Reads the word; anything else is [`VmState::Unknown`].
    #[must_use]
    pub fn from_word(word: &str) -> Self {
        let all = [
            Self::Created,
            Self::Running,
            Self::Paused,
            Self::Incoming,
            Self::IncomingComplete,
            Self::AwaitingCommit,
            Self::Migrated,
            Self::Serving,
            Self::Stopped,
        ];
        all.into_iter().find(|state| state.word() == word).unwrap_or(Self::Unknown)
    }
}

/// A VM process of this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunningVm {
    /// The VM's name.
    pub name: Name,
    /// Its id for life.
    pub vm_id: VmId,
    /// The generation the process acts for.
    pub generation: Generation,
    /// Bound by the node lease.
    pub ha: bool,
    /// What it did when it was last asked or changed; see [`Supervisor::status`] for now.
    pub state: VmState,
    /// Set while (and only while) the process receives a migration.
    pub migration_id: Option<String>,
    /// The process.
    pub pid: u32,
    /// What its guest is to have, bytes.
    pub memory_bytes: u64,
    /// Its guest may have less than that: it is to be told anew.
    pub memory_due: bool,
}

impl RunningVm {
    /// As the decision about it sees it.
    #[must_use]
    pub fn seen(&self) -> owner::Process {
        let state = match self.state {
            VmState::Unknown => owner::ProcessState::Silent,
            VmState::IncomingComplete => owner::ProcessState::Complete,
            VmState::AwaitingCommit => owner::ProcessState::AwaitingCommit,
            VmState::Migrated => owner::ProcessState::Migrated,
            VmState::Serving => owner::ProcessState::Serves,
            VmState::Created
            | VmState::Running
            | VmState::Paused
            | VmState::Incoming
            | VmState::Stopped => owner::ProcessState::Answers,
        };
        // The decision expects a receiver to know the generation before the one at which it will run.
        let behind = u64::from(self.migration_id.as_deref().is_some_and(refresh::is_refresh));
        owner::Process {
            vm_id: self.vm_id,
            generation: Generation(self.generation.0.saturating_sub(behind)),
            receives: self.migration_id.is_some(),
            state,
        }
    }
}

/// Why a VM process ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExitReason {
    /// The guest powered itself off.
    GuestShutdown,
    /// Stopped on request, after its disks were flushed.
    Stopped,
    /// Killed on request.
    Killed,
    /// It gave no sign of life any more, and was killed.
    Hung(String),
    /// Its guest hung: by what that was seen.
    GuestHung(String),
    /// Its deadline passed without a renewal.
    Lease,
    /// Handed over to another node.
    Migrated,
    /// An incoming migration that was given up before its commit.
    IncomingAborted(String),
    /// Its own error, or a signal that nobody here sent.
    Failed(String),
}

impl std::fmt::Display for ExitReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::GuestShutdown => f.write_str("the guest powered off"),
            Self::Stopped => f.write_str("stopped"),
            Self::Killed => f.write_str("killed"),
            Self::Hung(reason) => write!(f, "hung and was killed: {reason}"),
            Self::GuestHung(how) => write!(f, "the guest hung: {how}"),
            Self::Lease => f.write_str("the node lease ended"),
            Self::Migrated => f.write_str("moved to another node"),
            Self::IncomingAborted(reason) => write!(f, "incoming migration given up: {reason}"),
            Self::Failed(reason) => write!(f, "failed: {reason}"),
        }
    }
}

/// A VM process ended. Sent once for each process that was running or adopted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VmExited {
    /// The VM's name.
    pub name: Name,
    /// Its id for life.
    pub vm_id: VmId,
    /// The generation the process acted for.
    pub generation: Generation,
    /// Why.
    pub reason: ExitReason,
}

/// How to stop a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// SIGKILL: what was not flushed is lost, as by pulling the plug.
    Kill,
    /// Pause, flush the disks, end; SIGKILL after ten seconds.
    Graceful,
    /// Press the power button and wait for the guest.
    PowerButton {
        /// How long the guest has.
        timeout: Duration,
        /// Stop it all the same when the time is over.
        force: bool,
    },
}

/// Why a VM process did not do what it was asked.
#[derive(Debug, thiserror::Error)]
pub enum VmError {
    /// No process of that name here.
    #[error("VM `{0}` has no running process on this node")]
    NotRunning(Name),
    /// The guest did not react to its power button.
    #[error(
        "VM `{name}` did not shut down within {seconds} s: its guest ignores the power button; use `vm stop`, or `vm shutdown --force`"
    )]
    ShutdownTimeout {
        /// The VM.
        name: Name,
        /// The limit.
        seconds: u64,
    },
    /// The process refused or could not be asked.
    #[error("VM `{name}`: {action} failed: {}", status.message())]
    Process {
        /// The VM.
        name: Name,
        /// What was asked.
        action: &'static str,
        /// Its answer.
        status: tonic::Status,
    },
    /// The process cannot be signalled.
    #[error("VM `{name}`: cannot signal process {pid}: {errno}")]
    Signal {
        /// The VM.
        name: Name,
        /// Its process.
        pid: u32,
        /// The system's reason.
        errno: nix_released::errno::Errno,
    },
    /// A file of the VM's run folder.
    #[error("{action} {} failed: {source}", path.display())]
    Io {
        /// What was being done.
        action: &'static str,
        /// To what.
        path: PathBuf,
        /// The system's reason.
        source: std::io::Error,
    },
}

/// The VM processes of this node. Cheap to clone; all clones are the same supervisor.
#[derive(Clone)]
pub struct Supervisor {
    shared: Arc<Shared>,
}

impl std::fmt::Debug for Supervisor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Supervisor").field("vms", &self.running()).finish_non_exhaustive()
    }
}

struct Shared {
    config: SupervisorConfig,
    program: Program,
    vms: Mutex<BTreeMap<Name, Entry>>,
    exits: mpsc::UnboundedSender<VmExited>,
    deadlines: deadline::Renewer,
    /// For the new processes of refreshes, until their commits.
    spare_deadlines: deadline::Renewer,
    /// Held during a refresh: each needs its VM's memory twice.
    refreshing: tokio::sync::Mutex<()>,
    helpers: helper::Helpers,
    in_flight: in_flight::InFlight,
    networks: crate::network::Networks,
    /// The latest deadline of the node's lease, `CLOCK_BOOTTIME` in nanoseconds.
    renewed_ns: AtomicU64,
    /// See [`Supervisor::set_level`].
    level: AtomicU32,
    /// The cluster's `memory.overcommit`, percent.
    overcommit: AtomicU32,
    /// See [`Supervisor::pause_overhead_us`].
    pause_overhead_us: AtomicU64,
}

/// A VM name in use: its process is being started, or runs.
#[derive(Clone)]
enum Entry {
    Starting {
        memory_bytes: u64,
        uid: Option<u32>,
        ha: bool,
        process: StartingProcess,
        killed_at: Option<Instant>,
    },
    Live(Arc<Live>),
}

/// How far a start has come: see [`Supervisor::kill_starting_ha`].
#[derive(Clone)]
enum StartingProcess {
    NotYet,
    /// The lease ended before there was a process. This start will not open a disk.
    Cancelled,
    Spawned(Arc<ProcessHandle>),
    /// An earlier agent's process may be running.
    Unadopted,
}

/// A running VM process.
struct Live {
    files: Files,
    state: StateFile,
    process: ProcessHandle,
    client: VmProcessClient<Channel>,
    last: Mutex<LastSeen>,
    /// The node lease binds it, or soon does: see [`Supervisor::begin_ha`].
    ha: AtomicBool,
    memory: memory::ToldMemory,
    usage: Arc<usage::Gauge>,
    /// The length of the console log when the process was started or adopted.
    console_start: u64,
    /// A refresh has given the VM and `files` to another process. Set under the lock of `vms`.
    replaced: AtomicBool,
    /// The process was asked to allow KSM.
    merges: AtomicBool,
    /// HA leaves the VM alone at present: see [`Supervisor::leave_alone`].
    left_alone: AtomicBool,
    /// The last word about its deadline that it took: see [`Supervisor::bind_deadlines`].
    binding: AtomicU64,
    /// Held while it is told whether the lease binds it: one word at a time.
    telling: tokio::sync::Mutex<()>,
    /// Orders a user's pauses and those for lack of space.
    pausing: tokio::sync::Mutex<()>,
    gone: tokio::sync::watch::Sender<Option<ExitReason>>,
}

struct LastSeen {
    state: VmState,
    generation: Generation,
    incoming: Option<String>,
    guest_agent: Option<GuestAgent>,
    guest_crash: Option<proto::v1::GuestCrash>,
    guest_memory: Option<GuestMemory>,
    network_cards: Vec<NetworkCard>,
    /// The sign of life that its guest is to give, once it has.
    heard: Option<LifeSign>,
    /// What its process was told last to look for.
    heartbeat: Option<Heartbeat>,
    /// Set before this agent kills it, so that the exit is told as what it is.
    killed: Option<ExitReason>,
    killed_at: Option<Instant>,
    failing_disks: Vec<FailingDisk>,
    /// It is paused until it is told the outcome of a disk move.
    awaits_disk_move: bool,
    space: space::SpacePause,
    is_isolated: bool,
}

impl Supervisor {
    /// A supervisor over a run folder, which is made where missing. The receiver gets every exit.
    /// Call [`Supervisor::adopt_all`] next, before anything is started.
    ///
    /// # Errors
    /// [`VmError::Io`] if the folder cannot be made.
    pub fn new(
        config: SupervisorConfig,
    ) -> Result<(Self, mpsc::UnboundedReceiver<VmExited>), VmError> {
        Files::make_root(&config.run_dir)?;
        let (exits, receiver) = mpsc::unbounded_channel();
        let shared = Shared {
            program: Program::hold(config.binary.clone()),
            config,
            vms: Mutex::default(),
            exits,
            deadlines: deadline::Renewer::new(),
            spare_deadlines: deadline::Renewer::new(),
            refreshing: tokio::sync::Mutex::new(()),
            helpers: helper::Helpers::default(),
            in_flight: in_flight::InFlight::default(),
            networks: crate::network::Networks::default(),
            renewed_ns: AtomicU64::new(0),
            level: AtomicU32::new(Level::MAX.0),
            overcommit: AtomicU32::new(100),
            pause_overhead_us: AtomicU64::new(0),
        };
        Ok((Self { shared: Arc::new(shared) }, receiver))
    }

    /// Whether the program is there that VM processes run.
    ///
    /// # Errors
    /// [`NoProgram`]: what to do about it.
    pub fn check_program(&self) -> Result<(), NoProgram> {
        self.shared.program.check()
    }

    /// Whether the VM's process runs another program than this agent would start now.
    pub fn runs_old_vmm(&self, name: &Name) -> bool {
        self.live(name).is_ok_and(|live| live.state.program != self.shared.program.build())
    }

    /// Sets the cluster's feature level. From now on, guests get only devices that every release of
    /// that level can restore.
    pub fn set_level(&self, level: Level) {
        self.shared.level.store(level.0, Ordering::Release);
    }

    /// The MTU to announce to a guest, given that of its tap. Release 0.1.0 cannot restore a NIC with one.
    fn guest_mtu(&self, of_tap: Option<u16>) -> Option<u16> {
        let level = Level(self.shared.level.load(Ordering::Acquire));
        of_tap.filter(|_| !level.is_first_release())
    }

    /// What VMs start with here that boot from their disks.
    #[must_use]
    pub fn firmware(&self) -> &NodeFirmware {
        &self.shared.config.firmware
    }

    /// The VM processes that are ready here, by name, as last seen. Never blocks on a process.
    #[must_use]
    pub fn running(&self) -> Vec<RunningVm> {
        let vms = self.vms();
        let live = vms.values().filter_map(|entry| match entry {
            Entry::Live(live) => Some(live.summary()),
            Entry::Starting { .. } => None,
        });
        live.collect()
    }

    /// One of [`Supervisor::running`].
    #[must_use]
    pub fn get(&self, name: &Name) -> Option<RunningVm> {
        self.live(name).ok().map(|live| live.summary())
    }

    /// Whether a process of this VM runs or is being started.
    #[must_use]
    pub fn is_busy(&self, name: &Name) -> bool {
        self.vms().contains_key(name)
    }

    /// HA VMs that have a process here, those that are being started among them.
    #[must_use]
    pub fn ha_count(&self) -> usize {
        let vms = self.vms();
        let ha = vms.values().filter(|entry| match entry {
            Entry::Live(live) => live.is_ha(),
            Entry::Starting { ha, .. } => *ha,
        });
        ha.count()
    }

    /// VMs whose processes were killed and do not end, and for how long: see [`Self::unkillable_for`].
    #[must_use]
    pub fn unkillable(&self) -> BTreeMap<Name, Duration> {
        let vms = self.vms();
        let unkillable = vms.iter().filter_map(|(name, entry)| {
            let since = self.outlived_kill_for(entry)?;
            Some((name.clone(), since))
        });
        unkillable.collect()
    }

    /// For how long the VM's process has not ended since it was killed, if for longer than it may hang:
    /// it is in the kernel, in a disk write as a rule, where no signal reaches it.
    #[must_use]
    pub fn unkillable_for(&self, name: &Name) -> Option<Duration> {
        self.outlived_kill_for(self.vms().get(name)?)
    }

    fn outlived_kill_for(&self, entry: &Entry) -> Option<Duration> {
        let killed_at = match entry {
            Entry::Starting { killed_at, .. } => *killed_at,
            Entry::Live(live) => live.last().killed_at,
        };
        let since = killed_at?.elapsed();
        (since >= self.shared.config.hang_limit).then_some(since)
    }

    /// Asks the process what it is doing now; [`VmState::Unknown`] if it does not answer in time.
    ///
    /// # Errors
    /// [`VmError::NotRunning`].
    pub async fn status(&self, name: &Name) -> Result<RunningVm, VmError> {
        let live = self.live(name)?;
        live.refresh().await;
        Ok(live.summary())
    }

    /// Stops the vCPUs and keeps all else.
    ///
    /// # Errors
    /// [`VmError`].
    pub async fn pause(&self, name: &Name) -> Result<(), VmError> {
        self.live(name)?.pause_for_user().await
    }

    /// Lets the vCPUs run again.
    ///
    /// # Errors
    /// [`VmError`].
    pub async fn resume(&self, name: &Name) -> Result<(), VmError> {
        self.live(name)?.resume_for_user().await
    }

    /// Presses the reset button: the same process begins anew from its boot files.
    ///
    /// # Errors
    /// [`VmError`].
    pub async fn reset(&self, name: &Name) -> Result<(), VmError> {
        self.live(name)?.reset().await
    }

    /// Stops a VM and waits for its process to be gone. A VM that is not running is stopped; one that
    /// is being started, or whose start was given up and whose process is not gone yet, is not.
    ///
    /// # Errors
    /// [`VmError::ShutdownTimeout`] if the guest ignored its power button and `force` is unset.
    pub async fn stop(&self, name: &Name, how: Stop) -> Result<(), VmError> {
        loop {
            let entry = self.vms().get(name).cloned();
            match entry {
                Some(Entry::Live(live)) => {
                    let stopped = live.stop(how).await;
                    if !self.is_replaced(&live) {
                        return stopped;
                    }
                }
                Some(Entry::Starting { .. }) => tokio::time::sleep(GONE_EVERY).await,
                None => return Ok(()),
            }
        }
    }

    /// Tells every HA VM's process its new deadline (`CLOCK_BOOTTIME`, nanoseconds). Never blocks
    /// and needs no runtime: safe to call from any thread.
    pub fn renew_deadlines(&self, deadline_ns: u64) {
        self.shared.renewed_ns.fetch_max(deadline_ns, Ordering::AcqRel);
        self.shared.spare_deadlines.renew(deadline_ns);
        self.shared.deadlines.renew(deadline_ns);
    }

    /// Kills every HA VM's process at once and says which. They are gone when their exits come.
    pub fn kill_all_ha(&self) -> Vec<Name> {
        let mut killed = self.kill_starting_ha();
        let vms = self.vms();
        let ha = vms.values().filter_map(|entry| match entry {
            Entry::Live(live) if live.is_ha() => Some(live),
            _ => None,
        });
        killed.extend(ha.filter_map(|live| live.kill().ok().map(|()| live.state.name.clone())));
        killed
    }

    /// Kills every HA VM's process, those that are being started too, and
    /// returns when none is left.
    pub async fn end_all_ha(&self) {
        loop {
            self.kill_all_ha();
            if self.ha_count() == 0 {
                return;
            }
            tokio::time::sleep(GONE_EVERY).await;
        }
    }

    /// Connects to the VM's serial console: what is sent goes to the guest, what the guest writes
    /// comes out, beginning with the newest of what it wrote before.
    ///
    /// # Errors
    /// [`VmError`].
    pub async fn console(
        &self,
        name: &Name,
        input: impl futures::Stream<Item = Vec<u8>> + Send + 'static,
    ) -> Result<tonic::Streaming<proto::v1::ConsoleOutput>, VmError> {
        self.live(name)?.console(input).await
    }

    /// The console log's file of a VM; it stays after the VM ended, until it is deleted.
    #[must_use]
    pub fn console_log(&self, name: &Name) -> PathBuf {
        self.files(name).console_log()
    }

    /// Whether the console log under this name is that of an earlier VM.
    pub fn has_log_of_another(&self, name: &Name, vm_id: proto::VmId) -> bool {
        self.files(name).is_of_another(vm_id)
    }

    /// The log of the VM process itself.
    #[must_use]
    pub fn process_log(&self, name: &Name) -> PathBuf {
        self.files(name).process_log()
    }

    /// The VMs that have a run directory here, with or without a process.
    pub fn run_directories(&self) -> Vec<Name> {
        let all = Files::all(&self.shared.config.run_dir).unwrap_or_default();
        all.into_iter().map(|(name, _)| name).collect()
    }

    /// Removes what a VM that is gone for good leaves in the run folder.
    ///
    /// # Errors
    /// [`VmError::Io`].
    pub fn forget(&self, name: &Name) -> Result<(), VmError> {
        if self.is_busy(name) {
            return Ok(());
        }
        self.files(name).remove_all()
    }

    /// Source side: the commit's outcome is known. `committed` ends the process, else it resumes.
    ///
    /// # Errors
    /// [`VmError`]; asking again is safe.
    pub async fn resolve_commit(
        &self,
        name: &Name,
        migration_id: &str,
        committed: bool,
    ) -> Result<(), VmError> {
        self.live(name)?.resolve_commit(migration_id, committed).await
    }

    /// Source side: the handover record is committed, so the process may give the VM away.
    pub(crate) async fn allow_handover(
        &self,
        name: &Name,
        migration_id: &str,
    ) -> Result<(), VmError> {
        self.live(name)?.set_handover(migration_id, true).await
    }

    /// Source side: cancels the migration. Success proves that the process has not given the VM away, and never will.
    pub async fn forbid_handover(&self, name: &Name) -> Result<(), VmError> {
        self.live(name)?.set_handover("", false).await
    }

    /// The pause of the last migration from this node, without its copying; 0 before the first.
    pub(crate) fn pause_overhead_us(&self) -> &AtomicU64 {
        &self.shared.pause_overhead_us
    }

    /// Target side: the commit was read; run the VM that was received.
    ///
    /// # Errors
    /// [`VmError`].
    pub async fn run_incoming(
        &self,
        name: &Name,
        migration_id: &str,
        generation: Generation,
        deadline_ns: Option<u64>,
    ) -> Result<(), VmError> {
        self.live(name)?.run_incoming(migration_id, generation, deadline_ns).await
    }

    /// A client of the VM's process, for what this type has no word for.
    pub fn client(&self, name: &Name) -> Result<VmProcessClient<Channel>, VmError> {
        Ok(self.live(name)?.client.clone())
    }

    /// The same with a connection of its own, for streams that go at somebody else's pace.
    pub fn own_client(&self, name: &Name) -> Result<VmProcessClient<Channel>, VmError> {
        Ok(self.live(name)?.own_client())
    }

    pub async fn wait_gone(&self, name: &Name) -> Option<ExitReason> {
        loop {
            let live = self.live(name).ok()?;
            let reason = live.wait_gone().await;
            if !self.is_replaced(&live) {
                return Some(reason);
            }
        }
    }

    fn vms(&self) -> MutexGuard<'_, BTreeMap<Name, Entry>> {
        self.shared.vms.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn live(&self, name: &Name) -> Result<Arc<Live>, VmError> {
        match self.vms().get(name) {
            Some(Entry::Live(live)) => Ok(Arc::clone(live)),
            _ => Err(VmError::NotRunning(name.clone())),
        }
    }

    fn files(&self, name: &Name) -> Files {
        Files::new(&self.shared.config.run_dir, name)
    }
}

impl VmError {
    /// Whether the process is too old to know the request.
    pub fn is_unimplemented(&self) -> bool {
        matches!(self, Self::Process { status, .. } if status.code() == tonic::Code::Unimplemented)
    }

    fn io(action: &'static str, path: impl AsRef<Path>) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.as_ref().to_owned();
        move |source| Self::Io { action, path, source }
    }
}
