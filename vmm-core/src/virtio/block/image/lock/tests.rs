use std::process::Command;

use tempfile::NamedTempFile;

use super::*;
use crate::virtio::{Image, ImageError};

fn disk() -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    file.as_file().set_len(1 << 20).unwrap();
    file
}

fn writer(vm: u128, generation: u64, fenced: &[(u64, u64)]) -> Writer {
    let lock =
        |&(generation, pass_at_ns)| FencedLock { generation: Generation(generation), pass_at_ns };
    Writer {
        vm_id: VmId(uuid::Uuid::from_u128(vm)),
        generation: Generation(generation),
        fenced: fenced.iter().map(lock).collect(),
    }
}

fn open(disk: &NamedTempFile, writer: &Writer) -> Image {
    Image::open(disk.path(), false).unwrap().with_writer(writer)
}

fn locked(disk: &NamedTempFile, writer: &Writer) -> Image {
    let image = open(disk, writer);
    image.lock().unwrap();
    image
}

fn is_refused(image: &Image) -> bool {
    matches!(image.lock(), Err(ImageError::InUse { .. }))
}

#[test]
fn the_layout_is_fixed() {
    let file = disk();
    let byte = writer(0, 3, &[]).byte(open(&file, &writer(0, 3, &[])).fd()).unwrap();
    // The CRC-32 of sixteen zero bytes is 0xecbb4b55.
    assert_eq!(byte.start, (1 << 62) + (0x0ecb_b4b5 << 33) + 6);
}

#[test]
fn only_the_fenced_generation_is_passed_and_only_when_its_time_has_come() {
    let file = disk();
    let _dead = locked(&file, &writer(1, 4, &[]));
    let of_dead = Some(LockHolder::Generation(Generation(4)));
    for (other, holder) in [
        (writer(1, 4, &[]), of_dead),
        (writer(1, 6, &[]), of_dead),
        (writer(1, 6, &[(3, 0), (5, 0)]), of_dead),
        (writer(2, 6, &[(4, 0)]), Some(LockHolder::Other)),
        // In the way now, but not for good.
        (writer(1, 6, &[(4, u64::MAX)]), None),
    ] {
        let image = open(&file, &other);
        assert!(is_refused(&image), "{other:?}");
        assert_eq!(image.lock_holder().unwrap(), holder, "{other:?}");
    }
    let recovered = locked(&file, &writer(1, 6, &[(4, 0)]));
    recovered.lock().unwrap();
    // The lock that is passed must not hide the one behind it.
    let next = open(&file, &writer(1, 8, &[(4, 0)]));
    assert!(is_refused(&next));
    assert_eq!(next.lock_holder().unwrap(), Some(LockHolder::Generation(Generation(6))));
    locked(&file, &writer(1, 8, &[(4, 0), (6, 0)]));
    recovered.unlock().unwrap();
    next.lock().unwrap();
}

#[test]
fn whole_file_locks_and_writers_exclude_each_other() {
    let file = disk();
    for readonly in [false, true] {
        let whole = Image::open(file.path(), readonly).unwrap();
        let ours = open(&file, &writer(1, 6, &[(4, 0)]));
        whole.lock().unwrap();
        assert!(is_refused(&ours));
        assert_eq!(ours.lock_holder().unwrap(), Some(LockHolder::Other));
        whole.unlock().unwrap();
        ours.lock().unwrap();
        assert!(is_refused(&whole));
    }
}

#[test]
fn a_lock_on_part_of_the_data_is_respected_and_a_refused_writer_holds_nothing() {
    let file = disk();
    for kind in [libc::F_RDLCK, libc::F_WRLCK] {
        let other = Image::open(file.path(), false).unwrap();
        assert!(Range { start: 101, last: 101 }.set(other.fd(), kind).unwrap());
        let ours = open(&file, &writer(1, 6, &[(4, 0)]));
        assert!(is_refused(&ours));
        assert_eq!(Range::WHOLE.conflict(other.fd(), libc::F_WRLCK).unwrap(), None);
    }
}

#[test]
fn qemu_does_not_write_an_image_that_a_writer_has_locked() {
    let file = disk();
    let resize = || {
        let mut command = Command::new("qemu-img");
        command.args(["resize", "-f", "raw"]).arg(file.path()).arg("+1M");
        command.output().expect("qemu-img runs: deploy/setup --tests installs it")
    };
    let ours = locked(&file, &writer(1, 1, &[]));
    let refused = resize();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("lock"), "{refused:?}");
    assert!(!refused.status.success());
    drop(ours);
    assert!(resize().status.success());
}
