//! Disks that move with their VM.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use proto_types::{DiskFormat, VmOverhead};
use vmm_core::migrate::{MigrationVm, MovedDisk, Phase, SourceOptions, TargetOptions};
use vmm_core::virtio::{Image, Qcow2Header, Versions};

use super::fake::{FakeIncoming, FakeVm, contents, fill, memory};
use super::{Hooks, assert_runs, migrate_over, skip, source_options, target_options};

/// The last page of the disk is cut.
const BYTES: u64 = (32 << 20) + 512;

fn disk() -> (File, MovedDisk) {
    disk_of(tempfile::tempfile().unwrap())
}

fn disk_of(file: File) -> (File, MovedDisk) {
    // What is no whole sector is no part of the disk.
    file.set_len(BYTES + 1).unwrap();
    let image = Image::from_file(file.try_clone().unwrap(), Path::new("disk"), false).unwrap();
    (file, MovedDisk { index: 2, image: Arc::new(image) })
}

fn bytes(file: &File) -> Vec<u8> {
    let mut bytes = vec![0; usize::try_from(BYTES).unwrap()];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

#[test]
fn a_disk_arrives_as_it_was_when_its_guest_stopped() {
    // Without any time, its first round of memory is cut short.
    for (connections, precopy_limit) in [(1, None), (3, None), (2, Some(Duration::ZERO))] {
        let ((here, from), (there, to)) = (disk(), disk());
        from.image.write_at(BYTES - 512, &[9; 512]).unwrap();
        let mut vm = FakeVm::new(memory(1024));
        vm.disk = Some(Arc::clone(&from.image));
        let vm = Arc::new(vm);
        fill(vm.memory(), 1024);
        let guest = vm.run(256, 16, Duration::from_micros(300));
        let options = (
            &SourceOptions {
                disks: vec![from],
                precopy_limit,
                forced_downtime_limit: Duration::from_secs(60),
                data_connections: Some(connections),
                ..source_options()
            },
            &TargetOptions { disks: vec![to], ..target_options() },
        );
        let mut hooks = Hooks::committing();
        // A busy host may hardly run the guest during the copy.
        hooks.before_pause = Box::new(|| vm.await_writes(101));
        let incoming = FakeIncoming::new(memory(1024));
        let sides = (Arc::default(), Arc::default());
        let (migrated, ready) = migrate_over(sides, &vm, incoming, options, &mut hooks);
        let (migrated, ready) = (migrated.unwrap(), ready.unwrap());
        drop(guest);
        assert!(contents(&ready.vm.memory) == contents(vm.memory()), "memory differs");
        assert!(hooks.saw(Phase::Disks) && migrated.rounds == ready.rounds, "{migrated:?}");
        assert!(vm.seen().writes > 100, "the guest wrote {} times", vm.seen().writes);
        assert!(bytes(&here) == bytes(&there), "the disk differs");
        assert_eq!(there.metadata().unwrap().len(), BYTES, "it is not complete");
    }
}

fn disk_in(format: DiskFormat) -> MovedDisk {
    let file = tempfile::tempfile().unwrap();
    match format {
        DiskFormat::Raw => file.set_len(BYTES).unwrap(),
        DiskFormat::Qcow2 => {
            Qcow2Header::create(&file, BYTES).unwrap();
        }
    }
    let image = Image::from_file(file, Path::new("disk"), false).unwrap();
    let image = image.with_format(format).unwrap();
    image.lock().unwrap();
    MovedDisk { index: 2, image: Arc::new(image) }
}

#[test]
fn a_disk_is_the_same_in_another_format() {
    use DiskFormat::{Qcow2, Raw};
    for formats in [[Raw, Qcow2], [Qcow2, Raw], [Qcow2, Qcow2]] {
        let [from, to] = formats.map(disk_in);
        for (offset, byte) in [(0, 7), ((9 << 20) - 512, 8), (BYTES - 512, 9)] {
            from.image.write_at(offset, &[byte; 512]).unwrap();
        }
        let images = [Arc::clone(&from.image), Arc::clone(&to.image)];
        let vm = FakeVm::new(memory(64));
        let options = (
            &SourceOptions { disks: vec![from], ..source_options() },
            &TargetOptions { disks: vec![to], ..target_options() },
        );
        let sides = (Arc::default(), Arc::default());
        let incoming = FakeIncoming::new(memory(64));
        let (migrated, ready) =
            migrate_over(sides, &vm, incoming, options, &mut Hooks::committing());
        ready.unwrap();
        migrated.unwrap();
        // As whoever runs the VM there finds it.
        images[1].lock().unwrap();
        let [here, there] = images.map(|image| {
            let mut bytes = vec![0xee; usize::try_from(BYTES).unwrap()];
            image.read_pages(0, &mut bytes).unwrap();
            bytes
        });
        assert!(here == there, "{formats:?}");
    }
}

#[test]
fn what_takes_no_space_takes_none_there() {
    let ((here, from), (there, to)) = (disk(), disk());
    from.image.write_at(5 << 20, &[1; 8192]).unwrap();
    from.image.write_at(9 << 20, &[0; 1 << 20]).unwrap();
    let vm = FakeVm::new(memory(64));
    let options = (
        &SourceOptions { disks: vec![from], ..source_options() },
        &TargetOptions { disks: vec![to], ..target_options() },
    );
    let sides = (Arc::default(), Arc::default());
    let incoming = FakeIncoming::new(memory(64));
    let (migrated, ready) = migrate_over(sides, &vm, incoming, options, &mut Hooks::committing());
    ready.unwrap();
    assert!(migrated.unwrap().bytes < 100_000);
    assert!(bytes(&here) == bytes(&there));
    let used = there.metadata().unwrap().blocks() * 512;
    assert!(used <= 64 << 10, "{used} bytes are used");
}

/// A field of `/proc/self/status`, in bytes.
fn status_bytes(field: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    line.split_whitespace().next().unwrap().parse::<u64>().unwrap() << 10
}

/// One whole bitmap of this disk would take 256 MiB.
#[test]
fn a_sparse_8_tib_disk_is_copied_in_little_memory() {
    const SIZE: u64 = 8 << 40;
    const NAME: &str = "disks::a_sparse_8_tib_disk_is_copied_in_little_memory";
    // The peak is that of the process, so no other test may run in it.
    if !std::env::args().any(|argument| argument == "--exact") {
        let mut alone = Command::new(std::env::current_exe().unwrap());
        let ran = alone.args(["--exact", NAME]).output().unwrap();
        let printed = String::from_utf8_lossy(&ran.stdout);
        assert!(printed.contains(" 1 passed"), "{printed}");
        return;
    }
    let [from, to] = [(); 2].map(|()| {
        let file = tempfile::tempfile().unwrap();
        file.set_len(SIZE).unwrap();
        Arc::new(Image::from_file(file, Path::new("disk"), false).unwrap())
    });
    let places = || (0..64_u64).map(|part| part * (SIZE / 64)).chain([SIZE - 8192]);
    let write_all = |offset: u64, byte: u8| {
        places().for_each(|place| from.write_at(place + offset, &[byte; 4096]).unwrap());
    };
    let before = status_bytes("VmRSS:");

    // What the VM's process does for a copying snapshot, and keeps for backups.
    from.set_versions(&Versions::unknown(SIZE));
    from.start_tracking_file();
    write_all(0, 1);
    assert_eq!(from.take_written_runs().len(), places().count());

    let moved = |image: &Arc<Image>| vec![MovedDisk { index: 0, image: Arc::clone(image) }];
    let options = (
        &SourceOptions { disks: moved(&from), ..source_options() },
        &TargetOptions { disks: moved(&to), ..target_options() },
    );
    let mut hooks = Hooks::committing();
    hooks.before_pause = Box::new(|| write_all(4096, 2));
    let (vm, incoming) = (FakeVm::new(memory(64)), FakeIncoming::new(memory(64)));
    let sides = (Arc::default(), Arc::default());
    let (migrated, ready) = migrate_over(sides, &vm, incoming, options, &mut hooks);
    ready.unwrap();
    assert!(migrated.unwrap().bytes < 4 << 20);
    for place in places() {
        let mut pages = [0; 8192];
        to.read_at(place, &mut pages).unwrap();
        assert!(pages[..4096] == [1; 4096] && pages[4096..] == [2; 4096], "at {place}");
    }

    let grown = status_bytes("VmHWM:").saturating_sub(before);
    let limit = |disk_bytes| VmOverhead::default().limit_bytes(128 << 20, disk_bytes);
    // The rest of what the limit allows for this disk is for the case that it is full.
    assert!(grown < (limit(SIZE) - limit(0)) / 8, "it took {} MiB", grown >> 20);
}

#[test]
fn a_target_takes_no_disk_that_it_did_not_make() {
    let ((_here, from), (there, to)) = (disk(), disk());
    from.image.write_at(0, &[1; 512]).unwrap();
    let vm = FakeVm::new(memory(64));
    for theirs in [Vec::new(), vec![MovedDisk { index: 1, ..to.clone() }]] {
        let options = (
            &SourceOptions { disks: vec![from.clone()], ..source_options() },
            &TargetOptions { disks: theirs, ..target_options() },
        );
        let sides = (Arc::default(), Arc::default());
        let incoming = FakeIncoming::new(memory(64));
        let (migrated, ready) =
            migrate_over(sides, &vm, incoming, options, &mut Hooks::committing());
        let refused = migrated.unwrap_err().to_string();
        assert!(refused.contains("but the target expects ("), "{refused}");
        ready.unwrap_err();
        assert_runs(&vm, "refused");
        assert!(bytes(&there).iter().all(|byte| *byte == 0));
        assert_eq!(there.metadata().unwrap().len(), BYTES + 1, "it looks complete");
    }
}

/// Two files that are alone on a file system of 4 MiB, which goes with them. `None`, and the test is skipped, without the
/// right to mount one.
fn on_a_small_file_system() -> Option<[File; 2]> {
    let folder = tempfile::tempdir().unwrap();
    let tmpfs = ["-t", "tmpfs", "-o", "size=4m", "tmpfs"];
    let mounted = Command::new("mount").args(tmpfs).arg(folder.path()).output();
    if !mounted.is_ok_and(|mounted| mounted.status.success()) {
        skip::this_test("no file system can be mounted: that takes root");
        return None;
    }
    let files = [(); 2].map(|()| tempfile::tempfile_in(folder.path()));
    assert!(Command::new("umount").arg("--lazy").arg(folder.path()).status().unwrap().success());
    Some(files.map(Result::unwrap))
}

#[test]
fn a_target_whose_storage_fills_up_in_any_phase_loses_nothing() {
    for phase in [Phase::Disks, Phase::Precopy, Phase::StopAndCopy, Phase::Commit] {
        let Some([file, mut other]) = on_a_small_file_system() else { return };
        let ((here, from), (there, to)) = (disk(), disk_of(file));
        let (image, vm) = (Arc::clone(&from.image), FakeVm::new(memory(64)));
        image.write_at(0, &[1; 512]).unwrap();
        let options = (
            &SourceOptions { disks: vec![from], ..source_options() },
            &TargetOptions { disks: vec![to], ..target_options() },
        );
        let mut hooks = Hooks::committing();
        hooks.on_progress = Box::new(|now| {
            // While it runs the guest writes where it has not before: each round needs more room.
            if matches!(now.phase, Phase::Disks | Phase::Precopy) {
                image.write_at(u64::from(now.round) << 16, &[2; 512]).unwrap();
            }
            if now.phase == phase {
                let full = other.write_all(&vec![3; 5 << 20]).unwrap_err();
                assert_eq!(full.kind(), ErrorKind::StorageFull);
            }
        });
        let sides = (Arc::default(), Arc::default());
        let incoming = FakeIncoming::new(memory(64));
        let (migrated, ready) = migrate_over(sides, &vm, incoming, options, &mut hooks);
        assert_eq!(hooks.progress.last().unwrap().phase, phase, "it got so far, and no further");
        if phase == Phase::Commit {
            // All of it is there by then.
            migrated.unwrap();
            ready.unwrap();
            assert!(bytes(&here) == bytes(&there), "the disk differs");
            continue;
        }
        let said = migrated.unwrap_err().to_string();
        assert!(said.contains("No space left on device"), "{phase:?}: {said}");
        ready.unwrap_err();
        assert_runs(&vm, &said);
        assert_eq!(there.metadata().unwrap().len(), BYTES + 1, "{phase:?}: it looks complete");
    }
}
