//! Starting a VM process: check that it fits, make what it needs, spawn it, wait until it is ready.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use nix::sys::wait::WaitStatus;
use proto::{ByteSize, Name, VmOverhead, VmSpec};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::oneshot;
use vm_process::{ExitRecord, Folder, ProcessLaunch, Startup, TapFiles, send_go};

use super::process::ProcessHandle;
use super::program::NoProgram;
use super::{
    Entry, Files, Launch, Live, StartingProcess, StateFile, Supervisor, VmError, cgroup, client,
};
use crate::host::clock;
use crate::host::hardware::overcommitted;
use crate::host::zfs_cache::ZfsCache;
use crate::network::NetworkError;

/// User ids are spread over this many from `uid_base` on.
const UID_RANGE: u32 = 50_000;

/// Why a VM did not start. Nothing of it is left running: its process, if there was one, is gone.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// It runs already, or is being started.
    #[error("VM `{0}` already has a process on this node")]
    AlreadyRunning(Name),
    /// An HA VM without a fresh lease.
    #[error("HA VM `{0}` is not started: this node holds no fresh lease from the cluster's leader")]
    NoLease(Name),
    /// Too big for this node at present.
    #[error("VM `{name}` needs {} of memory, this node has {} left: stop or move another VM, or make it smaller", mib(*needed_bytes), mib(*available_bytes))]
    Memory {
        /// The VM.
        name: Name,
        /// Guest memory and overhead.
        needed_bytes: u64,
        /// What may be used.
        available_bytes: u64,
    },
    /// Its network.
    #[error("VM `{name}`: {source}")]
    Network {
        /// The VM.
        name: Name,
        /// Why.
        source: NetworkError,
    },
    /// What its process runs.
    #[error("VM `{name}` did not start: {source}")]
    Program {
        /// The VM.
        name: Name,
        /// Why.
        source: NoProgram,
    },
    /// The process said why it cannot run the VM.
    #[error("VM `{name}` did not start: {reason}")]
    Refused {
        /// The VM.
        name: Name,
        /// Its words.
        reason: String,
    },
    /// The process ended or hung before it was ready.
    #[error("VM `{name}`: its process {how} before it was ready: {tail}")]
    Lost {
        /// The VM.
        name: Name,
        /// What happened.
        how: String,
        /// Its reason, if it gave one, and where its log is.
        tail: String,
    },
    /// The run folder, or the process could not be made.
    #[error(transparent)]
    Io(#[from] VmError),
}

/// Begins the reason of [`StartError::Refused`] for a locked disk; the released enum cannot gain a variant.
const DISK_IN_USE: &str = "a disk is in use: ";

impl StartError {
    /// Whether another process holds the lock of one of the VM's disks.
    pub fn is_disk_in_use(&self) -> bool {
        matches!(self, Self::Refused { reason, .. } if reason.starts_with(DISK_IN_USE))
    }
}

/// The extra time for a VM whose memory is allocated and cleared at its start, by one thread: 2 s for each GiB.
pub(super) fn allocation_time(spec: &VmSpec) -> Duration {
    Duration::from_secs(if spec.has_fixed_memory() { 2 * (spec.memory.0 >> 30) } else { 0 })
}

fn mib(bytes: u64) -> ByteSize {
    ByteSize(bytes >> 20 << 20)
}

/// A VM process that is ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Started {
    /// Receiving processes only: where they listen.
    pub listen: Option<SocketAddr>,
    /// Receiving processes only: SHA-256 of their one-off certificate, hexadecimal.
    pub fingerprint: Option<String>,
}

impl Supervisor {
    /// Starts a VM, or the receiving end of its migration, and returns when it runs (or listens).
    ///
    /// # Errors
    /// [`StartError`]; then no process of it is left.
    pub async fn start(&self, launch: Launch) -> Result<Started, StartError> {
        let uid = self.reserve(&launch)?;
        let mut attempt = Attempt::new(self, &launch.name);
        match self.start_reserved(launch, uid, &mut attempt).await {
            Ok(started) => Ok(started),
            Err(error) => {
                // What it waited for has probably failed with the lease, which is not the VM's fault.
                let error = self.check_not_cancelled(&attempt.name).err().unwrap_or(error);
                attempt.end().await;
                Err(error)
            }
        }
    }

    async fn start_reserved(
        &self,
        mut launch: Launch,
        uid: Option<u32>,
        attempt: &mut Attempt,
    ) -> Result<Started, StartError> {
        let name = launch.name.clone();
        // After the name is taken: a node that was fenced waits for the HA VMs that are being
        // started before it calls itself clean, so either it waits for this one, or this deadline,
        // from before the placement was read, has passed.
        if launch.ha && launch.deadline_ns.is_none_or(|at| at <= clock::boottime_ns()) {
            return Err(StartError::NoLease(name));
        }
        // And now that the process is counted: with less left, the watchdog may just have been petted
        // for the last time as if no HA VM were here, and would reset a machine that hangs too late.
        if launch.ha && !self.has_start_margin(launch.deadline_ns) {
            return Err(StartError::NoLease(name));
        }
        let mut taps = self.create_taps(&launch).await?;
        self.check_not_cancelled(&name)?;
        for tap in &mut taps {
            tap.guest_mtu = self.guest_mtu(tap.guest_mtu);
        }
        let files = self.files(&name);
        files.prepare()?;
        files.clear_log_of_another(launch.vm_id)?;
        self.claim_devices(&mut launch).await?;
        let cgroup = self
            .shared
            .config
            .cgroups
            .then(|| cgroup::make(&self.shared.config.run_dir, name.as_str(), &launch.spec));
        attempt.cgroup = cgroup.flatten();
        let process_launch = ProcessLaunch {
            launch,
            folder: Folder::clone(&files),
            uid,
            cgroup: attempt.cgroup.clone(),
        };
        files.write_launch(&process_launch)?;
        if process_launch.launch.ha {
            self.shared.deadlines.add(&name, files.deadline_socket());
        }
        let (process, state, started) =
            self.spawn(&files, &process_launch, taps, &mut attempt.process).await?;
        let client = client::connect(files.control_socket());
        let live = Arc::new(Live::new(files, state, process, client));
        // In the books before anything is waited for: whoever drops this start leaves no VM that
        // nobody knows of.
        self.admit(Arc::clone(&live));
        attempt.over = true;
        live.refresh().await;
        Ok(started)
    }

    pub(super) fn has_start_margin(&self, deadline_ns: Option<u64>) -> bool {
        let renewed_ns = self.shared.renewed_ns.load(Ordering::Acquire);
        let margin_ns = u64::try_from(self.shared.config.start_margin.as_nanos());
        let until_ns = deadline_ns.unwrap_or_default().max(renewed_ns);
        until_ns.saturating_sub(margin_ns.unwrap_or(u64::MAX)) > clock::boottime_ns()
    }

    /// Spawns the process, writes its state file, lets it go on, and waits for its word. Until then it
    /// is in `spawned`, for the caller to end after a failure.
    pub(super) async fn spawn(
        &self,
        files: &Files,
        process_launch: &ProcessLaunch,
        taps: Vec<TapFiles>,
        spawned: &mut Option<ProcessHandle>,
    ) -> Result<(ProcessHandle, StateFile, Started), StartError> {
        let launch = &process_launch.launch;
        let name = &launch.name;
        let program = &self.shared.program;
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()
            .map_err(VmError::io("connecting to", program.path()))?;
        let log = open_log(&files.process_log())?;
        let errors = log.try_clone().map_err(VmError::io("opening", files.process_log()))?;
        let mut child = program
            .command()
            .arg(files.launch())
            // The start's conversation; the process puts /dev/null there when it is over.
            .stdin(Stdio::from(OwnedFd::from(theirs)))
            .stdout(log)
            .stderr(errors)
            .current_dir("/")
            .spawn()
            .map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => {
                    StartError::Program { name: name.clone(), source: program.missing() }
                }
                _ => VmError::io("running", program.path())(error).into(),
            })?;
        let process = ProcessHandle::open(child.id()).map_err(|error| {
            // It waits for "go", so it has done nothing yet; and as a child that was not waited for
            // it still has its pid.
            let _ = child.kill().and_then(|()| child.wait());
            VmError::io("watching", program.path())(error)
        })?;
        // With the protection that it inherits from the agent, the OOM killer would end the host's
        // small daemons first.
        if self.shared.overcommit.load(Ordering::Acquire) > 100 {
            let _ = std::fs::write(format!("/proc/{}/oom_score_adj", process.pid()), "0");
        }
        let state = StateFile {
            name: name.clone(),
            vm_id: launch.vm_id,
            generation: launch.generation,
            pid: process.pid(),
            start_time: process.start_time(),
            boot_id: clock::boot_id(),
            ha: launch.ha,
            memory_bytes: launch.spec.memory.0,
            uid: process_launch.uid,
            cgroup: process_launch.cgroup.clone(),
            migration_id: launch.incoming.as_ref().map(|incoming| incoming.migration_id.clone()),
            program: program.build().to_owned(),
        };
        let second = process.try_clone();
        *spawned = Some(process);
        let second = second.map_err(VmError::io("watching", program.path()))?;
        if let Some(Entry::Starting { process, .. }) = self.vms().get_mut(name) {
            if matches!(process, StartingProcess::Cancelled) {
                return Err(StartError::NoLease(name.clone()));
            }
            *process = StartingProcess::Spawned(Arc::new(second));
        }
        files.write_state(&state)?;
        let talk = converse(ours, taps);
        let limit = self.shared.config.start_timeout + allocation_time(&launch.spec);
        let answer = tokio::time::timeout(limit, talk).await;
        if self.is_start_killed(name) {
            return Err(StartError::NoLease(name.clone()));
        }
        let lost = |how: &str| StartError::Lost {
            name: name.clone(),
            how: how.to_owned(),
            tail: explain(files),
        };
        let (listen, fingerprint) = match answer {
            Err(_) => return Err(lost("was not ready in time and was killed")),
            Ok(Err(error)) => {
                let ended = spawned.as_ref().map(ProcessHandle::reap_soon);
                // Not the VM's fault: it is started again once the node has a lease.
                if ExitRecord::read(&files.exit_record()) == Some(ExitRecord::Lease) {
                    return Err(StartError::NoLease(name.clone()));
                }
                return Err(lost(&match ended.flatten() {
                    Some(WaitStatus::Exited(_, 0)) => "ended".to_owned(),
                    Some(WaitStatus::Exited(_, code)) => format!("exited with status {code}"),
                    Some(WaitStatus::Signaled(_, signal, _)) => format!("was killed by {signal}"),
                    _ => format!("broke off ({error})"),
                }));
            }
            Ok(Ok(Startup::Failed { reason })) => {
                return Err(StartError::Refused { name: name.clone(), reason });
            }
            Ok(Ok(Startup::DiskInUse { reason })) => {
                let reason = format!("{DISK_IN_USE}{reason}");
                return Err(StartError::Refused { name: name.clone(), reason });
            }
            Ok(Ok(Startup::Ready { listen, fingerprint })) => (listen, fingerprint),
        };
        let Some(process) = spawned.take() else { return Err(lost("vanished")) };
        Ok((process, state, Started { listen, fingerprint }))
    }

    /// Kills the processes of HA VMs that are not ready yet, and returns those that had not been killed before. Such a
    /// process does not watch its deadline while it allocates memory, and would get the node reset. So would a start that
    /// still waits for its network or its devices, which is cancelled.
    pub(super) fn kill_starting_ha(&self) -> Vec<Name> {
        let mut killed = Vec::new();
        for (name, entry) in self.vms().iter_mut() {
            let Entry::Starting { ha: true, process, killed_at, .. } = entry else { continue };
            if matches!(process, StartingProcess::NotYet) {
                *process = StartingProcess::Cancelled;
                killed.push(name.clone());
            } else if let StartingProcess::Spawned(process) = process
                && killed_at.is_none()
                && process.signal(Signal::SIGKILL).is_ok()
            {
                *killed_at = Some(Instant::now());
                killed.push(name.clone());
            }
        }
        killed
    }

    fn check_not_cancelled(&self, name: &Name) -> Result<(), StartError> {
        match self.vms().get(name) {
            Some(Entry::Starting { process: StartingProcess::Cancelled, .. }) => {
                Err(StartError::NoLease(name.clone()))
            }
            _ => Ok(()),
        }
    }

    fn is_start_killed(&self, name: &Name) -> bool {
        matches!(self.vms().get(name), Some(Entry::Starting { killed_at: Some(_), .. }))
    }

    /// Nothing of a start that failed runs any more: frees what it had.
    fn start_ended(&self, name: &Name, cgroup: Option<&Path>) {
        self.shared.deadlines.remove(name);
        if let Some(cgroup) = cgroup {
            cgroup::remove(cgroup);
        }
        if let Err(error) = self.files(name).forget_process() {
            tracing::warn!(vm = %name, %error, "cannot clean up the VM's run directory");
        }
        let mut vms = self.vms();
        if matches!(vms.get(name), Some(Entry::Starting { .. })) {
            vms.remove(name);
        }
    }

    /// Whether the VM has no process here, and would find the memory that it needs.
    ///
    /// # Errors
    /// [`StartError::AlreadyRunning`], [`StartError::Memory`].
    pub fn check_room(&self, launch: &Launch) -> Result<(), StartError> {
        self.check_room_beside(&self.vms(), launch)
    }

    /// Whether a second copy of a running VM's memory fits into what is free, without overcommit.
    /// ZFS's cache does not count: the copy may fill its memory faster than the cache shrinks.
    pub fn check_room_for_copy(&self, launch: &Launch) -> Result<(), StartError> {
        let starting: u64 = self.vms().values().map(Entry::starting_bytes).sum();
        let available_bytes = HostMemory::read().available_bytes.saturating_sub(starting);
        let (name, needed_bytes) = (launch.name.clone(), self.ordinary_bytes(launch));
        if needed_bytes > available_bytes {
            return Err(StartError::Memory { name, needed_bytes, available_bytes });
        }
        Ok(())
    }

    fn check_room_beside(
        &self,
        vms: &BTreeMap<Name, Entry>,
        launch: &Launch,
    ) -> Result<(), StartError> {
        let name = launch.name.clone();
        if vms.contains_key(&name) {
            return Err(StartError::AlreadyRunning(name));
        }
        let promised: u64 = vms.values().map(|entry| self.promised_bytes(entry)).sum();
        let starting: u64 = vms.values().map(Entry::starting_bytes).sum();
        let reserve = self.shared.config.reserve_memory_bytes;
        let percent = self.shared.overcommit.load(Ordering::Acquire);
        let memory = HostMemory::read().with_cache(ZfsCache::read());
        let available_bytes = memory.left(reserve, promised, starting, percent);
        let needed_bytes = self.ordinary_bytes(launch);
        if needed_bytes > available_bytes {
            return Err(StartError::Memory { name, needed_bytes, available_bytes });
        }
        Ok(())
    }

    /// What a VM needs of the available memory. Huge pages are no part of that: its process reserves them.
    fn ordinary_bytes(&self, launch: &Launch) -> u64 {
        let spec = &launch.spec;
        let huge_bytes = spec.hugepages.map_or(0, |_| spec.memory.0);
        self.needs_bytes(VmOverhead::of(spec), spec.memory.0).saturating_sub(huge_bytes)
    }

    fn promised_bytes(&self, entry: &Entry) -> u64 {
        match entry {
            Entry::Starting { memory_bytes, .. } => *memory_bytes,
            Entry::Live(live) => self.needs_bytes(live.memory.overhead, live.memory_bytes()),
        }
    }

    /// The memory that is free now, less what the starting VMs will take.
    pub(super) fn free_bytes(vms: &BTreeMap<Name, Entry>) -> u64 {
        let starting: u64 = vms.values().map(Entry::starting_bytes).sum();
        HostMemory::read().with_cache(ZfsCache::read()).available_bytes.saturating_sub(starting)
    }

    /// A user that no VM and no helper has. `None`: processes keep the agent's user.
    pub(super) fn free_uid(&self, vms: &BTreeMap<Name, Entry>, vm_id: proto::VmId) -> Option<u32> {
        let base = self.shared.config.uid_base.filter(|_| nix::unistd::geteuid().is_root())?;
        let mut taken = self.shared.helpers.uids();
        taken.extend(vms.values().filter_map(Entry::uid));
        Some(choose_uid(base, vm_id, &taken))
    }

    /// Takes the name, a user id and the memory, or says why not.
    pub(super) fn reserve(&self, launch: &Launch) -> Result<Option<u32>, StartError> {
        let memory_bytes = self.ordinary_bytes(launch);
        let mut vms = self.vms();
        self.check_room_beside(&vms, launch)?;
        let uid = self.free_uid(&vms, launch.vm_id);
        let entry = Entry::Starting {
            memory_bytes,
            uid,
            ha: launch.ha,
            process: StartingProcess::NotYet,
            killed_at: None,
        };
        vms.insert(launch.name.clone(), entry);
        Ok(uid)
    }
}

/// A start under way. One that fails or is dropped has its process killed, and keeps the VM's name
/// until that is gone: until then it may write to disks, counts as an HA VM that is alive, and the VM
/// must be started neither here nor, by a placement that says that it failed, elsewhere.
struct Attempt {
    supervisor: Supervisor,
    name: Name,
    cgroup: Option<PathBuf>,
    process: Option<ProcessHandle>,
    /// It succeeded, or its end is under way.
    over: bool,
}

impl Attempt {
    fn new(supervisor: &Supervisor, name: &Name) -> Self {
        Self {
            supervisor: supervisor.clone(),
            name: name.clone(),
            cgroup: None,
            process: None,
            over: false,
        }
    }

    /// Ends a start that failed; returns when nothing of it is left.
    async fn end(mut self) {
        let (told, ended) = oneshot::channel();
        self.give_up(Some(told));
        // Never told: then its process is not known to have ended, and its name stays taken.
        if ended.await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    fn give_up(&mut self, told: Option<oneshot::Sender<()>>) {
        self.over = true;
        let (supervisor, name) = (self.supervisor.clone(), self.name.clone());
        let cgroup = self.cgroup.take();
        let Some(process) = self.process.take() else {
            supervisor.start_ended(&name, cgroup.as_deref());
            tell(told);
            return;
        };
        let lease_ended = supervisor.is_start_killed(&name);
        if let Err(errno) = process.signal(Signal::SIGKILL) {
            tracing::error!(pid = process.pid(), %errno, "cannot kill a process that failed to start");
        }
        if let Some(Entry::Starting { killed_at, .. }) = supervisor.vms().get_mut(&name) {
            *killed_at = Some(Instant::now());
        }
        // The end must be waited for, which a drop cannot: a thread of its own does.
        let thread = std::thread::Builder::new().name("reaper".into());
        let spawned = thread.spawn(move || {
            process.wait_and_reap();
            // Its guest may just have begun to run.
            if lease_ended {
                supervisor.shared.in_flight.after_end(&supervisor.files(&name));
            }
            supervisor.start_ended(&name, cgroup.as_deref());
            tell(told);
        });
        if let Err(error) = spawned {
            tracing::error!(vm = %self.name, %error, "the VM's name stays reserved: cannot confirm that its process exited");
        }
    }
}

fn tell(told: Option<oneshot::Sender<()>>) {
    if let Some(told) = told {
        // Whoever waited may be gone.
        let _ = told.send(());
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        if !self.over {
            self.give_up(None);
        }
    }
}

impl Entry {
    fn starting_bytes(&self) -> u64 {
        match self {
            Self::Starting { memory_bytes, .. } => *memory_bytes,
            Self::Live(_) => 0,
        }
    }

    fn uid(&self) -> Option<u32> {
        match self {
            Self::Starting { uid, .. } => *uid,
            Self::Live(live) => live.state.uid,
        }
    }
}

/// The same VM gets the same user as long as no other VM here has it.
fn choose_uid(base: u32, vm_id: proto::VmId, taken: &[u32]) -> u32 {
    let id = vm_id.0.as_u128();
    // The remainder of a division by a u32 is a u32.
    let start = u32::try_from(id % u128::from(UID_RANGE)).unwrap_or(0);
    let nth = |step: u32| base.saturating_add((start + step) % UID_RANGE);
    (0..UID_RANGE).map(nth).find(|uid| !taken.contains(uid)).unwrap_or(base)
}

/// Says "go" and hands over the taps, then waits for the process's one line.
async fn converse(
    ours: std::os::unix::net::UnixStream,
    taps: Vec<TapFiles>,
) -> io::Result<Startup> {
    send_go(&ours, taps)?;
    ours.set_nonblocking(true)?;
    let stream = UnixStream::from_std(ours)?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).await?;
    if line.is_empty() {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "it produced no output"));
    }
    serde_json::from_str(&line).map_err(io::Error::other)
}

fn open_log(path: &PathBuf) -> Result<File, VmError> {
    let opened = OpenOptions::new().create(true).append(true).mode(0o600).open(path);
    opened.map_err(VmError::io("opening", path))
}

/// Why a process ended before it was ready, as far as it said, and where to find more.
fn explain(files: &Files) -> String {
    let reason = match ExitRecord::read(&files.exit_record()) {
        Some(record) => record.to_string(),
        None => "it gave no reason".to_owned(),
    };
    format!("{reason}; see {} on the node", files.process_log().display())
}

/// `/proc/meminfo`.
#[derive(Debug, Clone, Copy)]
struct HostMemory {
    total_bytes: u64,
    available_bytes: u64,
}

impl HostMemory {
    /// All there is where the file cannot be read: then the kernel decides.
    fn read() -> Self {
        let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
        Self::parse(&text)
    }

    fn parse(text: &str) -> Self {
        let field = |label: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(label))?;
            let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
            kib.checked_mul(1024)
        };
        Self {
            total_bytes: field("MemTotal:").unwrap_or(u64::MAX),
            available_bytes: field("MemAvailable:").unwrap_or(u64::MAX),
        }
    }

    /// Counts what ZFS's cache can free. Otherwise a cache that has grown into unused memory would
    /// refuse every start, and nothing would make it shrink.
    fn with_cache(self, cache: Option<ZfsCache>) -> Self {
        let reclaimable_bytes = cache.map_or(0, ZfsCache::reclaimable_bytes);
        Self { available_bytes: self.available_bytes.saturating_add(reclaimable_bytes), ..self }
    }

    /// What a further VM may take: by what was promised to the others (a guest uses its memory
    /// late), and by what is free now. Overcommit, in `percent`, scales both.
    fn left(self, reserve: u64, promised: u64, starting: u64, percent: u32) -> u64 {
        let limit = overcommitted(self.total_bytes.saturating_sub(reserve), percent);
        let unpromised = limit.saturating_sub(promised);
        let free = overcommitted(self.available_bytes, percent).saturating_sub(starting);
        unpromised.min(free)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_counted_by_promise_and_by_what_is_free() {
        let memory = HostMemory::parse("MemTotal: 1000 kB\nMemFree: 1 kB\nMemAvailable: 600 kB\n");
        assert_eq!(memory.left(0, 0, 0, 100), 600 * 1024);
        assert_eq!(memory.left(0, 900 * 1024, 0, 100), 100 * 1024);
        assert_eq!(memory.left(200 * 1024, 900 * 1024, 0, 100), 0);
        assert_eq!(memory.left(0, 0, 500 * 1024, 100), 100 * 1024);
        assert_eq!(memory.left(200 * 1024, 900 * 1024, 0, 150), 300 * 1024);
        assert_eq!(memory.left(0, 0, 0, 150), 900 * 1024);
        assert_eq!(HostMemory::parse("").left(0, 0, 0, 100), u64::MAX);
    }

    #[test]
    fn a_grown_zfs_cache_counts_as_free_but_promises_still_hold() {
        let cache = ZfsCache { size_bytes: 800, min_bytes: 100, max_bytes: 900, host_bytes: 1000 };
        let memory = HostMemory { total_bytes: 1000, available_bytes: 50 };
        assert_eq!(memory.with_cache(None).left(0, 0, 0, 100), 50);
        assert_eq!(memory.with_cache(Some(cache)).left(0, 0, 0, 100), 750);
        assert_eq!(memory.with_cache(Some(cache)).left(200, 500, 0, 100), 300);
    }

    #[test]
    fn user_ids_are_stable_and_never_shared() {
        let vm = proto::VmId(uuid::Uuid::from_u128(50_000 * 7 + 49_999));
        assert_eq!(choose_uid(100_000, vm, &[]), 149_999);
        assert_eq!(choose_uid(100_000, vm, &[149_999]), 100_000);
        assert_eq!(choose_uid(100_000, vm, &[149_999, 100_000]), 100_001);
    }
}
