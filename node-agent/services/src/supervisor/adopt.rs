//! Finding the VM processes of an agent before this one.

use std::sync::Arc;
use std::time::Duration;

use proto::Name;

use super::process::ProcessHandle;
use super::{
    Entry, ExitReason, Files, Live, RunningVm, StartingProcess, StateFile, Supervisor, VmError,
    VmState, client, rebuild, refresh, spare,
};
use crate::host::clock;

/// The pause between two tries to adopt a process.
const ADOPT_AGAIN: Duration = Duration::from_millis(500);

impl Supervisor {
    /// Adopts every VM process that an earlier agent left: the state file's pid must have the
    /// start time that was written down. Records of processes that are gone are removed.
    ///
    /// Waits for none of them: from here on each is renewed, counted and killed as any other. What
    /// it is doing is [`VmState::Unknown`] until it has answered, and one that never does hangs.
    ///
    /// A VM that cannot be adopted does not affect the others. Its name stays reserved until it can.
    ///
    /// # Errors
    /// [`VmError::Io`] if the run directory cannot be listed: a VM that runs unknown to its agent
    /// would be started once more.
    pub fn adopt_all(&self) -> Result<Vec<RunningVm>, VmError> {
        super::helper::discard_all(&self.shared.config.run_dir);
        for (name, files) in Files::all(&self.shared.config.run_dir)? {
            spare::discard(&Files::spare(&self.shared.config.run_dir, &name));
            if let Err(error) = self.adopt(&name, files.clone()) {
                tracing::error!(
                    vm = %name,
                    "cannot adopt the VM, so it cannot be started or stopped: {error}; if this \
                     lasts, end its holdfast-vm process, then delete {}",
                    files.state().display()
                );
                self.adopt_later(name, files);
            }
        }
        Ok(self.running())
    }

    /// Keeps trying. Meanwhile the VM counts as an HA VM that is starting, so it is started nowhere else.
    fn adopt_later(&self, name: Name, files: Files) {
        let reserved = Entry::Starting {
            memory_bytes: 0,
            uid: None,
            ha: true,
            process: StartingProcess::Unadopted,
            killed_at: None,
        };
        self.vms().insert(name.clone(), reserved);
        let supervisor = self.clone();
        tokio::spawn(async move {
            while supervisor.adopt(&name, files.clone()).is_err() {
                tokio::time::sleep(ADOPT_AGAIN).await;
            }
            let mut vms = supervisor.vms();
            if matches!(
                vms.get(&name),
                Some(Entry::Starting { process: StartingProcess::Unadopted, .. })
            ) {
                vms.remove(&name);
            }
        });
    }

    /// The VM's state file, rebuilt if it is unreadable. `None`: the VM has no process.
    fn state_of(&self, name: &Name, files: &Files) -> Result<Option<StateFile>, VmError> {
        let error = match files.read_state_if_any() {
            Ok(state) => return Ok(state),
            Err(error) => error,
        };
        let state = rebuild::state_file(files)?;
        if state.is_some() {
            tracing::warn!(vm = %name, "rebuilt the VM's state file: {error}");
        } else {
            tracing::warn!(vm = %name, "the VM's process has ended; deleting its state file: {error}");
            files.forget_process()?;
            self.shared.in_flight.after_end(files);
        }
        Ok(state)
    }

    fn adopt(&self, name: &Name, files: Files) -> Result<(), VmError> {
        let Some(state) = self.state_of(name, &files)? else {
            self.shared.in_flight.after_restart(&files);
            return Ok(());
        };
        let Some(process) = reopen(&files, &state)? else {
            self.shared.in_flight.after_restart(&files);
            tracing::info!(vm = %name, pid = state.pid, "its process ended while no agent ran");
            self.clean_up(&files, &state);
            return Ok(());
        };
        if state.ha {
            self.shared.deadlines.add(name, files.deadline_socket());
        }
        let client = client::connect(files.control_socket());
        let live = Live::new(files, state, process, client);
        live.last().state = VmState::Unknown;
        tracing::info!(vm = %name, pid = live.process.pid(), "adopted");
        self.admit(Arc::new(live));
        Ok(())
    }

    /// How many HA VM processes have ended whose last requests may still reach their storage.
    pub fn ended_in_flight(&self) -> usize {
        self.shared.in_flight.count()
    }

    /// Takes a process into the books and watches it.
    pub(super) fn admit(&self, live: Arc<Live>) {
        let name = live.state.name.clone();
        self.vms().insert(name, Entry::Live(Arc::clone(&live)));
        let supervisor = self.clone();
        tokio::spawn(async move {
            let config = &supervisor.shared.config;
            let health = async {
                live.watch_health(config).await;
                // It was killed: its end tells, if it comes.
                tokio::time::sleep(config.hang_limit).await;
                let vm = &live.state.name;
                tracing::error!(%vm, "its process was killed and does not end: see `clusterctl vm show {vm}`");
                std::future::pending().await
            };
            let reason = tokio::select! {
                reason = live.watch() => reason,
                reason = health => reason,
            };
            supervisor.retire(&live, reason);
        });
    }

    fn retire(&self, live: &Arc<Live>, reason: ExitReason) {
        let name = &live.state.name;
        if self.is_replaced(live) {
            live.gone.send_replace(Some(ExitReason::Migrated));
            return;
        }
        tracing::info!(vm = %name, %reason, "its process ended");
        let drained = matches!(
            reason,
            ExitReason::GuestShutdown | ExitReason::Stopped | ExitReason::Migrated
        );
        if live.is_ha() && !drained {
            self.shared.in_flight.after_end(&live.files);
        }
        self.shared.deadlines.remove(name);
        self.clean_up(&live.files, &live.state);
        let mut generation = live.last().generation;
        // After a handover, the guest may power off before a status has reported its new generation.
        let arrives = live.last().incoming.as_deref().is_some_and(|id| !refresh::is_refresh(id));
        if reason == ExitReason::GuestShutdown && arrives {
            generation = live.state.generation.next();
        }
        let vm_id = live.state.vm_id;
        let exit =
            super::VmExited { name: name.clone(), vm_id, generation, reason: reason.clone() };
        {
            // As one step: whoever no longer finds the VM finds why in the channel.
            let mut vms = self.vms();
            vms.remove(name);
            // Nobody listens while the agent ends; the state file is gone, so nothing is forgotten.
            let _ = self.shared.exits.send(exit);
        }
        live.gone.send_replace(Some(reason));
    }

    pub(super) fn clean_up(&self, files: &Files, state: &StateFile) {
        if let Some(cgroup) = &state.cgroup {
            super::cgroup::remove(cgroup);
        }
        if let Err(error) = files.forget_process() {
            tracing::warn!(vm = %state.name, %error, "cannot clean up the VM's run directory");
        }
    }
}

/// The process of a state file, if it still runs.
///
/// # Errors
/// [`VmError::Io`] if that cannot be told.
pub(super) fn reopen(files: &Files, state: &StateFile) -> Result<Option<ProcessHandle>, VmError> {
    let same_boot = state.boot_id.is_empty() || state.boot_id == clock::boot_id();
    if !same_boot {
        return Ok(None);
    }
    let found = ProcessHandle::reopen(state.pid, state.start_time);
    found.map_err(VmError::io("finding the process of", files.state()))
}

impl Live {
    pub(super) fn new(
        files: Files,
        state: StateFile,
        process: ProcessHandle,
        client: proto::v1::vm_process_client::VmProcessClient<tonic::transport::Channel>,
    ) -> Self {
        let last = super::LastSeen {
            state: super::VmState::Created,
            generation: state.generation,
            incoming: state.migration_id.clone(),
            guest_agent: None,
            guest_crash: None,
            guest_memory: None,
            network_cards: Vec::new(),
            heard: None,
            heartbeat: None,
            killed: None,
            killed_at: None,
            failing_disks: Vec::new(),
            awaits_disk_move: false,
            space: super::space::SpacePause::default(),
            is_isolated: false,
        };
        let gone = tokio::sync::watch::Sender::new(None);
        let spec = files.read_launch().ok().map(|launch| launch.spec);
        Self {
            ha: std::sync::atomic::AtomicBool::new(state.ha),
            memory: super::memory::ToldMemory::new(state.memory_bytes, spec.as_ref()),
            usage: std::sync::Arc::default(),
            console_start: std::fs::metadata(files.console_log()).map_or(0, |log| log.len()),
            replaced: std::sync::atomic::AtomicBool::new(false),
            merges: std::sync::atomic::AtomicBool::new(false),
            left_alone: std::sync::atomic::AtomicBool::new(false),
            files,
            state,
            process,
            client,
            last: std::sync::Mutex::new(last),
            binding: std::sync::atomic::AtomicU64::new(0),
            telling: tokio::sync::Mutex::new(()),
            pausing: tokio::sync::Mutex::new(()),
            gone,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::{UnixDatagram, UnixListener};
    use std::time::Instant;

    use proto::v1::VmProcessStatus;

    use super::*;
    use crate::supervisor::SupervisorConfig;
    use crate::supervisor::test_strangers::Stranger;

    #[tokio::test]
    async fn a_process_of_another_boot_is_not_touched() {
        let folder = tempfile::tempdir().unwrap();
        let config = SupervisorConfig::new(folder.path());
        let (supervisor, _exits) = Supervisor::new(config).unwrap();
        let mut stranger = Stranger::leave(folder.path(), "web", false);
        stranger.state.boot_id = "the boot before".into();
        stranger.files.write_state(&stranger.state).unwrap();
        let adopted = supervisor.adopt_all().unwrap();
        assert_eq!((adopted, stranger.process.reap()), (Vec::new(), None));
        assert!(!stranger.files.state().exists());
    }

    #[tokio::test]
    async fn a_state_file_that_cannot_be_read_is_no_sign_that_nothing_runs() {
        let folder = tempfile::tempdir().unwrap();
        let (supervisor, _exits) = Supervisor::new(SupervisorConfig::new(folder.path())).unwrap();
        let [damaged, other] = ["web", "db"].map(|vm| Stranger::leave(folder.path(), vm, false));
        damaged.damage();
        let adopted: Vec<_> =
            supervisor.adopt_all().unwrap().into_iter().map(|vm| vm.name).collect();
        assert_eq!(adopted, std::slice::from_ref(&other.state.name));
        assert!(supervisor.is_busy(&damaged.state.name), "it could be started a second time");
        assert_eq!(supervisor.ha_count(), 1, "it may be an HA VM");
        supervisor.kill_starting_ha();
        assert_eq!(supervisor.ha_count_for_watchdog(), 1, "only a reset can end it");

        // A socket without a listener proves that the process has ended.
        drop(UnixListener::bind(damaged.files.control_socket()).unwrap());
        let begin = Instant::now();
        while supervisor.is_busy(&damaged.state.name) {
            assert!(begin.elapsed() < Duration::from_secs(30), "the name stays reserved");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert!(!damaged.files.state().exists());
    }

    #[test]
    fn an_unreadable_state_file_is_rebuilt_from_the_process() {
        let folder = tempfile::tempdir().unwrap();
        let damaged = Stranger::leave(folder.path(), "web", false);
        let files = &damaged.files;
        let launch = crate::supervisor::start_tests::launch(&damaged.state.name, false);
        let (vm_id, folder) = (launch.vm_id, vm_process::Folder::clone(files));
        let started = vm_process::ProcessLaunch { launch, folder, uid: Some(7), cgroup: None };
        files.write_launch(&started).unwrap();
        let _control = UnixListener::bind(files.control_socket()).unwrap();
        damaged.damage();
        let state = rebuild::state_file(files).unwrap().unwrap();
        assert_eq!((state.pid, state.vm_id, state.uid), (std::process::id(), vm_id, Some(7)));
        assert!(state.ha && reopen(files, &state).unwrap().is_some());
        assert_eq!(files.read_state().unwrap(), state);
    }

    #[tokio::test]
    async fn a_process_of_another_build_runs_an_old_vmm() {
        let folder = tempfile::tempdir().unwrap();
        let (supervisor, _exits) = Supervisor::new(SupervisorConfig::new(folder.path())).unwrap();
        let [old, current] = ["web", "db"].map(|vm| Stranger::leave(folder.path(), vm, false));
        let build = supervisor.shared.program.build().to_owned();
        current.files.change_state(|state| state.program = build).unwrap();
        supervisor.adopt_all().unwrap();
        assert!(supervisor.runs_old_vmm(&old.state.name));
        assert!(!supervisor.runs_old_vmm(&current.state.name));
    }

    #[tokio::test]
    async fn a_process_that_cannot_be_watched_is_not_told_to_be_gone() {
        use nix::sys::resource::{Resource, getrlimit, setrlimit};
        let folder = tempfile::tempdir().unwrap();
        let (supervisor, mut exits) =
            Supervisor::new(SupervisorConfig::new(folder.path())).unwrap();
        let stranger = Stranger::leave(folder.path(), "web", true);
        supervisor.adopt_all().unwrap();
        // No descriptor is left when its watch begins, which is when this test first waits.
        let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        setrlimit(Resource::RLIMIT_NOFILE, 3, hard).unwrap();
        let told = tokio::time::timeout(Duration::from_millis(200), exits.recv()).await;
        setrlimit(Resource::RLIMIT_NOFILE, soft, hard).unwrap();
        assert!(told.is_err(), "{told:?}");
        assert_eq!(supervisor.ha_count(), 1);
        assert!(stranger.files.state().exists(), "the next agent would not find it");
        stranger.end();
        let limit = Duration::from_secs(30);
        let exited = tokio::time::timeout(limit, exits.recv()).await.unwrap().unwrap();
        assert!(matches!(exited.reason, ExitReason::Failed(_)), "{exited:?}");
    }

    #[tokio::test]
    async fn a_process_that_hangs_delays_no_other_and_is_ended() {
        let folder = tempfile::tempdir().unwrap();
        let mut config = SupervisorConfig::new(folder.path());
        config.probe_every = Duration::from_millis(100);
        config.hang_limit = Duration::from_millis(600);
        let (supervisor, mut exits) = Supervisor::new(config).unwrap();
        let hung = Stranger::leave(folder.path(), "web", true);
        let files = &hung.files;
        // It is there and takes connections, and that is all.
        let _control = UnixListener::bind(files.control_socket()).unwrap();
        let deadlines = UnixDatagram::bind(files.deadline_socket()).unwrap();
        deadlines.set_read_timeout(Some(Duration::from_secs(10))).unwrap();

        let begin = Instant::now();
        let adopted = supervisor.adopt_all().unwrap();
        assert!(begin.elapsed() < Duration::from_millis(500), "{:?}", begin.elapsed());
        let states: Vec<_> = adopted.iter().map(|vm| (vm.name.as_str(), vm.state)).collect();
        assert_eq!(states, [("web", VmState::Unknown)]);
        assert_eq!(supervisor.ha_count(), 1, "the watchdog knows of it");
        supervisor.renew_deadlines(77);
        let mut deadline = [0; 8];
        deadlines.recv(&mut deadline).unwrap();
        assert_eq!(u64::from_le_bytes(deadline), 77, "its lease goes on from the first moment");

        let limit = Duration::from_secs(30);
        let exited = tokio::time::timeout(limit, exits.recv()).await.unwrap().unwrap();
        let ExitReason::Hung(why) = &exited.reason else { panic!("{exited:?}") };
        assert!(why.contains("does not answer"), "{why}");
        assert!(supervisor.running().is_empty() && !files.state().exists());
    }

    #[tokio::test]
    async fn a_process_that_has_outlived_its_kill_is_told() {
        let folder = tempfile::tempdir().unwrap();
        let mut config = SupervisorConfig::new(folder.path());
        config.hang_limit = Duration::ZERO;
        let (supervisor, mut exits) = Supervisor::new(config).unwrap();
        let stranger = Stranger::leave(folder.path(), "web", true);
        supervisor.adopt_all().unwrap();
        assert!(supervisor.unkillable().is_empty());
        supervisor.kill_all_ha();
        // Nothing was waited for since, so that its end is not seen yet.
        let told: Vec<_> = supervisor.unkillable().into_keys().collect();
        assert_eq!(told, std::slice::from_ref(&stranger.state.name));
        assert!(supervisor.unkillable_for(&stranger.state.name).is_some());
        exits.recv().await.unwrap();
        assert!(supervisor.unkillable().is_empty());
    }

    #[tokio::test]
    async fn a_process_that_only_serves_memory_is_bound_by_no_lease() {
        let folder = tempfile::tempdir().unwrap();
        let (supervisor, _exits) = Supervisor::new(SupervisorConfig::new(folder.path())).unwrap();
        let stranger = Stranger::leave(folder.path(), "web", true);
        supervisor.adopt_all().unwrap();
        assert_eq!(supervisor.ha_count(), 1);
        let status = VmProcessStatus { state: "serving".into(), ..VmProcessStatus::default() };
        supervisor.live(&stranger.state.name).unwrap().remember(&status);
        assert_eq!(supervisor.ha_count(), 0, "it would keep the watchdog from being petted");
        assert_eq!(supervisor.kill_all_ha(), Vec::<Name>::new());
        assert!(supervisor.bind_deadlines(1, 77).await.is_empty(), "it takes none any more");
        assert!(!stranger.is_gone());
        assert!(!stranger.files.read_state().unwrap().ha, "the next agent ends it");
    }

    #[tokio::test]
    async fn a_process_that_hangs_is_ended_once_ha_does_not_leave_its_vm_alone_any_more() {
        let folder = tempfile::tempdir().unwrap();
        let mut config = SupervisorConfig::new(folder.path());
        config.probe_every = Duration::from_millis(20);
        config.hang_limit = Duration::from_millis(60);
        let (supervisor, mut exits) = Supervisor::new(config).unwrap();
        let hung = Stranger::leave(folder.path(), "web", true);
        let _control = UnixListener::bind(hung.files.control_socket()).unwrap();
        supervisor.adopt_all().unwrap();
        supervisor.leave_alone(&hung.state.name, true);
        let wait = tokio::time::timeout(Duration::from_millis(600), exits.recv()).await;
        assert!(wait.is_err(), "{wait:?}");
        supervisor.leave_alone(&hung.state.name, false);
        let limit = Duration::from_secs(30);
        let exited = tokio::time::timeout(limit, exits.recv()).await.unwrap().unwrap();
        assert!(matches!(exited.reason, ExitReason::Hung(_)), "{exited:?}");
    }

    #[tokio::test]
    async fn a_hung_process_without_ha_is_left_to_people() {
        let folder = tempfile::tempdir().unwrap();
        let mut config = SupervisorConfig::new(folder.path());
        config.probe_every = Duration::from_millis(20);
        config.hang_limit = Duration::from_millis(60);
        let (supervisor, mut exits) = Supervisor::new(config).unwrap();
        let hung = Stranger::leave(folder.path(), "web", false);
        let _control = UnixListener::bind(hung.files.control_socket()).unwrap();
        supervisor.adopt_all().unwrap();
        let wait = tokio::time::timeout(Duration::from_millis(600), exits.recv()).await;
        assert!(wait.is_err(), "{wait:?}");
        assert_eq!(supervisor.running().len(), 1);
        supervisor.stop(&"web".parse().unwrap(), crate::supervisor::Stop::Kill).await.unwrap();
        assert_eq!(exits.recv().await.unwrap().reason, ExitReason::Killed);
    }
}
