//! Starts that fail or are dropped: a VM's name is not free before its process is gone.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use proto::{BootSpec, ByteSize, CpuModel, Generation, HaSpec, Name, VmId, VmSpec, vm_needs_bytes};
use vm_process::{DiskFile, Folder, ProcessLaunch};

use super::process::ProcessHandle;
use super::{BootFiles, Files, Launch, StartError, Stop, Supervisor, SupervisorConfig};

const LIMIT: Duration = Duration::from_secs(30);

/// A supervisor whose VM processes never say a word.
fn supervisor(folder: &Path, start_timeout: Duration) -> Supervisor {
    let binary = folder.join("says-nothing");
    fs::write(&binary, "#!/bin/sh\nexec sleep 600\n").unwrap();
    fs::set_permissions(&binary, fs::Permissions::from_mode(0o755)).unwrap();
    let mut config = SupervisorConfig::new(folder.join("run"));
    (config.binary, config.start_timeout) = (binary, start_timeout);
    (config.uid_base, config.cgroups) = (None, false);
    Supervisor::new(config).unwrap().0
}

pub(super) fn launch(name: &Name, ha: bool) -> Launch {
    Launch {
        name: name.clone(),
        vm_id: VmId(uuid::Uuid::from_u128(7)),
        generation: Generation(1),
        ha,
        spec: VmSpec {
            name: name.clone(),
            cpus: 1,
            cpus_max: None,
            memory: ByteSize(64 << 20),
            memory_max: None,
            cpu: CpuModel::Host,
            boot: BootSpec::default(),
            disks: Vec::new(),
            cdroms: Vec::new(),
            nics: Vec::new(),
            cloud_init: None,
            ha: HaSpec { enabled: ha, ..HaSpec::default() },
            ..VmSpec::new(name.clone(), ByteSize(64 << 20))
        },
        cpus_max: 1,
        memory_start: ByteSize(64 << 20),
        boot: BootFiles::default(),
        disks: Vec::new(),
        variables: None,
        cdroms: Vec::new(),
        nics: Vec::new(),
        cpuid: Vec::new(),
        arch_capabilities: None,
        deadline_ns: ha.then(|| crate::host::clock::boottime_ns() + 60_000_000_000),
        incoming: None,
        saved: Vec::new(),
        fenced_locks: Vec::new(),
        passthrough: Default::default(),
        pc: Default::default(),
    }
}

/// The process of a start under way, once it has been written down.
async fn process(files: &Files) -> ProcessHandle {
    let begin = Instant::now();
    loop {
        if let Ok(Some(state)) = files.read_state_if_any() {
            return ProcessHandle::reopen(state.pid, state.start_time).unwrap().unwrap();
        }
        assert!(begin.elapsed() < LIMIT, "no process was started");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[test]
fn only_pinned_memory_extends_the_start_timeout() {
    let mut spec = VmSpec::new("web".parse().unwrap(), ByteSize(512 << 30));
    assert_eq!(super::start::allocation_time(&spec), Duration::ZERO);
    spec.pci.push(proto::documents::Passthrough { mapping: "hba".to_owned(), rom: None });
    assert_eq!(super::start::allocation_time(&spec), Duration::from_secs(1024));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_that_failed_has_left_no_process() {
    let folder = tempfile::tempdir().unwrap();
    let supervisor = supervisor(folder.path(), Duration::from_millis(300));
    let web: Name = "web".parse().unwrap();
    let files = supervisor.files(&web);
    let start = tokio::spawn({
        let (supervisor, launch) = (supervisor.clone(), launch(&web, true));
        async move { supervisor.start(launch).await }
    });
    let process = process(&files).await;
    assert_eq!(supervisor.ha_count(), 1);
    let error = tokio::time::timeout(LIMIT, start).await.unwrap().unwrap().unwrap_err();
    assert!(process.has_ended(), "it may still write to the VM's disks");
    assert!(matches!(error, StartError::Lost { .. }), "{error}");
    assert!(!supervisor.is_busy(&web) && !files.state().exists());
    assert_eq!(supervisor.ha_count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_that_was_dropped_keeps_the_name_until_its_process_is_gone() {
    let folder = tempfile::tempdir().unwrap();
    let supervisor = supervisor(folder.path(), LIMIT);
    let web: Name = "web".parse().unwrap();
    let files = supervisor.files(&web);
    let start = tokio::spawn({
        let (supervisor, launch) = (supervisor.clone(), launch(&web, true));
        async move { supervisor.start(launch).await }
    });
    let process = process(&files).await;
    start.abort();
    assert!(start.await.unwrap_err().is_cancelled());
    // A VM that is "stopped" may be started anywhere.
    let stopped = supervisor.stop(&web, Stop::Kill);
    tokio::time::timeout(LIMIT, stopped).await.expect("its name is never free again").unwrap();
    assert!(process.has_ended(), "the VM could be started beside it");
    assert!(!supervisor.is_busy(&web) && !files.state().exists());
    assert_eq!(supervisor.ha_count(), 0);
}

/// Otherwise a start that takes minutes keeps the watchdog from being petted.
#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_the_lease_kills_an_ha_vm_that_is_still_starting() {
    let folder = tempfile::tempdir().unwrap();
    let supervisor = supervisor(folder.path(), 10 * LIMIT);
    let [web, plain] = ["web", "plain"].map(|name| name.parse::<Name>().unwrap());
    let start = |name: &Name, ha| {
        let (supervisor, launch) = (supervisor.clone(), launch(name, ha));
        tokio::spawn(async move { supervisor.start(launch).await })
    };
    let without_ha = start(&plain, false);
    let spared = process(&supervisor.files(&plain)).await;
    for is_fenced in [false, true] {
        let starting = start(&web, true);
        let process = process(&supervisor.files(&web)).await;
        if is_fenced {
            tokio::time::timeout(LIMIT, supervisor.end_all_ha()).await.unwrap();
        } else {
            let killed = supervisor.kill_ha_except(super::Exempt::Isolating);
            assert_eq!(killed, std::slice::from_ref(&web));
        }
        let error = tokio::time::timeout(LIMIT, starting).await.unwrap().unwrap().unwrap_err();
        assert!(matches!(error, StartError::NoLease(_)), "no failed start: {error}");
        assert!(process.has_ended() && supervisor.ha_count_for_watchdog() == 0);
    }
    assert!(!spared.has_ended());
    without_ha.abort();
    tokio::time::timeout(LIMIT, supervisor.stop(&plain, Stop::Kill)).await.unwrap().unwrap();
}

/// On one thread, so that the start does not see its process end: like one that hangs in its storage.
#[tokio::test]
async fn a_killed_start_needs_a_reset_only_if_its_storage_does_not_fence_it() {
    let folder = tempfile::tempdir().unwrap();
    let supervisor = supervisor(folder.path(), LIMIT);
    let web: Name = "web".parse().unwrap();
    for (path, counted) in [("/dev/drbd1000", 0), ("/dev/rbd0", 0), ("/srv/nfs/a", 1)] {
        let (starter, mut launch) = (supervisor.clone(), launch(&web, true));
        launch.disks = vec![DiskFile { path: path.into(), readonly: false, image: "p/a".into() }];
        let start = tokio::spawn(async move { starter.start(launch).await });
        process(&supervisor.files(&web)).await;
        assert_eq!(supervisor.ha_count_for_watchdog(), 1, "{path}");
        supervisor.kill_starting_ha();
        assert_eq!(
            (supervisor.ha_count(), supervisor.ha_count_for_watchdog()),
            (1, counted),
            "{path}"
        );
        assert!(matches!(start.await.unwrap(), Err(StartError::NoLease(_))));
    }
}

#[tokio::test]
async fn the_end_of_the_lease_cancels_a_start_that_has_no_process_yet() {
    let directory = tempfile::tempdir().unwrap();
    let supervisor = supervisor(directory.path(), LIMIT);
    let web: Name = "web".parse().unwrap();
    let (files, launch) = (supervisor.files(&web), launch(&web, true));
    supervisor.reserve(&launch).unwrap();
    assert_eq!(supervisor.ha_count_for_watchdog(), 1);
    assert_eq!(supervisor.kill_starting_ha(), [web]);
    assert_eq!((supervisor.ha_count(), supervisor.ha_count_for_watchdog()), (1, 0));

    files.prepare().unwrap();
    let launch = ProcessLaunch { launch, folder: Folder::clone(&files), uid: None, cgroup: None };
    let mut spawned = None;
    let started = supervisor.spawn(&files, &launch, Vec::new(), &mut spawned).await;
    spawned.unwrap().signal(nix::sys::signal::Signal::SIGKILL).unwrap();
    assert!(matches!(started, Err(StartError::NoLease(_))));
    assert!(!files.state().exists(), "the process is told to go on after this file is written");
}

#[tokio::test]
async fn a_vm_that_fits_is_one_that_placement_would_fit() {
    let folder = tempfile::tempdir().unwrap();
    let supervisor = supervisor(folder.path(), Duration::from_millis(1));
    let web: Name = "web".parse().unwrap();
    let mut launch = launch(&web, false);
    launch.spec.memory = ByteSize(1 << 60);
    launch.spec.nested = true;
    let derived = proto::VmOverhead::of(&launch.spec).needs_bytes(1 << 60);
    for (level, expected) in [(2, derived), (1, vm_needs_bytes(1 << 60))] {
        supervisor.set_level(proto::Level(level));
        let error = supervisor.start(launch.clone()).await.unwrap_err();
        let StartError::Memory { needed_bytes, .. } = error else { panic!("{error}") };
        assert_eq!(needed_bytes, expected);
        assert!(!supervisor.is_busy(&web));
    }
}

/// The watchdog may have been petted a moment ago as if no HA VM were here.
#[tokio::test]
async fn too_late_in_the_lease_no_ha_vm_is_started() {
    let folder = tempfile::tempdir().unwrap();
    let mut config = SupervisorConfig::new(folder.path().join("run"));
    (config.uid_base, config.cgroups) = (None, false);
    config.start_margin = Duration::from_secs(2);
    config.binary = folder.path().join("none");
    let supervisor = Supervisor::new(config).unwrap().0;
    let name: Name = "web".parse().unwrap();
    let in_ns = |ms: u64| crate::host::clock::boottime_ns() + ms * 1_000_000;
    let with = |ms| Launch { deadline_ns: Some(in_ns(ms)), ..launch(&name, true) };
    let refused = supervisor.start(with(1_900)).await;
    assert!(matches!(refused, Err(StartError::NoLease(_))), "{refused:?}");
    // With enough left it gets as far as the program, which is not there; so it does when the lease
    // was renewed meanwhile.
    let tried = supervisor.start(with(60_000)).await;
    assert!(!matches!(tried, Ok(_) | Err(StartError::NoLease(_))), "{tried:?}");
    supervisor.renew_deadlines(in_ns(60_000));
    let tried = supervisor.start(with(1_900)).await;
    assert!(!matches!(tried, Ok(_) | Err(StartError::NoLease(_))), "{tried:?}");
    assert_eq!(supervisor.ha_count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_that_ends_early_is_explained_without_its_log_lines() {
    let folder = tempfile::tempdir().unwrap();
    let supervisor = supervisor(folder.path(), LIMIT);
    let web: Name = "web".parse().unwrap();
    let files = supervisor.files(&web);
    let record = format!(r#"echo '{{"reason":"lease"}}' >{}"#, files.exit_record().display());
    for (script, said) in [
        ("exit 3", "exited with status 3 before it was ready: it gave no reason"),
        ("kill -KILL $$", "was killed by SIGKILL before it was ready: it gave no reason"),
    ] {
        let script = format!("#!/bin/sh\nread -r go\necho 'INFO a log line' >&2\n{script}\n");
        fs::write(folder.path().join("says-nothing"), script).unwrap();
        let error = supervisor.start(launch(&web, false)).await.unwrap_err();
        let log = files.process_log();
        let expected = format!("VM `web`: its process {said}; see {} on the node", log.display());
        assert_eq!(error.to_string(), expected);
    }
    fs::write(folder.path().join("says-nothing"), format!("#!/bin/sh\nread -r go\n{record}\n"))
        .unwrap();
    let error = supervisor.start(launch(&web, false)).await.unwrap_err();
    assert!(matches!(error, StartError::NoLease(_)), "no failed start: {error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_mtu_is_announced_while_the_first_release_may_receive_the_vm() {
    let folder = tempfile::tempdir().unwrap();
    let supervisor = supervisor(folder.path(), LIMIT);
    supervisor.set_level(proto::Level::FIRST_RELEASE);
    assert_eq!(supervisor.guest_mtu(Some(1450)), None);
    supervisor.set_level(proto::Level(1));
    assert_eq!(supervisor.guest_mtu(Some(1450)), Some(1450));
}
