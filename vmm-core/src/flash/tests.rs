use std::os::unix::fs::FileExt;

use tempfile::NamedTempFile;

use super::*;

const BYTES: usize = 3 * BLOCK;

/// A chip without a guest, locked, and its file, in which each byte is its block's number.
fn flash() -> (NamedTempFile, Flash) {
    let file = NamedTempFile::new().unwrap();
    let content: Vec<u8> = (0..3_u8).flat_map(|block| [block; BLOCK]).collect();
    std::fs::write(file.path(), content).unwrap();
    let flash = open(&file, &WriteGate::default());
    flash.lock().unwrap();
    (file, flash)
}

fn open(file: &NamedTempFile, gate: &WriteGate) -> Flash {
    let image = Image::open(file.path(), false).unwrap();
    let cells = Cells::new(0xffc0_0000, BYTES as u64, None).unwrap();
    let flash = Flash::new(image, cells);
    flash.start(gate).unwrap();
    flash
}

fn read(flash: &Flash, offset: u64) -> u8 {
    let mut byte = [0x77];
    flash.chip().read(offset, &mut byte);
    byte[0]
}

/// Writes single bytes to one place.
fn write(flash: &Flash, offset: u64, bytes: &[u8]) {
    bytes.iter().for_each(|byte| flash.chip().write(offset, &[*byte]));
}

fn in_file(file: &NamedTempFile, offset: u64) -> u8 {
    let mut byte = [0];
    file.as_file().read_exact_at(&mut byte, offset).unwrap();
    byte[0]
}

#[test]
fn writes_go_to_the_file_that_replaced_the_first() {
    let (old, flash) = flash();
    write(&flash, 5000, &[0x10, 0x11, 0xff]);
    flash.flush().unwrap();
    let new = NamedTempFile::new().unwrap();
    std::fs::copy(old.path(), new.path()).unwrap();
    flash.replace_image(Arc::new(Image::open(new.path(), false).unwrap()));
    flash.start(&WriteGate::default()).unwrap();
    write(&flash, 5001, &[0x10, 0x22, 0xff]);
    flash.flush().unwrap();
    assert_eq!([in_file(&new, 5000), in_file(&new, 5001)], [0x11, 0x22]);
    assert_eq!([in_file(&old, 5000), in_file(&old, 5001)], [0x11, 1]);
}

#[test]
fn the_firmwares_driver_writes_and_erases() {
    let (file, flash) = flash();
    // It looks for the chip where it can tell a byte from its commands and the status.
    write(&flash, 4096, &[0x50]);
    assert_eq!(read(&flash, 4096), 1);
    write(&flash, 4096, &[0x70]);
    assert_eq!(read(&flash, 4096), 0);
    write(&flash, 4096, &[0xff]);
    for (offset, byte) in (5000..).zip(b"BootOrder") {
        write(&flash, offset, &[0x10, *byte]);
    }
    write(&flash, 5008, &[0xff]);
    // Two blocks, by any place in them; it does not return to reading before it writes again.
    write(&flash, 0, &[0x20, 0xd0]);
    write(&flash, 3 * 4096 - 1, &[0x20, 0xd0]);
    write(&flash, 7, &[0x10, 0x5a, 0xff]);
    let seen = [0, 7, 4095, 4096, 5000, 5008, 5009, 8192, 12_287];
    let expected = [0xff, 0x5a, 0xff, 1, b'B', b'r', 1, 0xff, 0xff];
    assert_eq!(seen.map(|offset| read(&flash, offset)), expected);
    flash.flush().unwrap();
    assert_eq!(seen.map(|offset| in_file(&file, offset)), expected);
}

#[test]
fn the_guest_goes_on_in_the_middle_of_a_command() {
    let (file, source) = flash();
    write(&source, 100, &[0x10, 0x42, 0x10]);
    source.flush().unwrap();
    let target = open(&file, &WriteGate::default());
    target.restore(source.save());
    assert!(matches!(target.lock(), Err(ImageError::InUse { .. })), "the source has it");
    source.unlock().unwrap();
    target.lock().unwrap();
    assert_eq!(read(&target, 0), 0x80, "the status");
    write(&target, 101, &[0x43, 0xff]);
    assert_eq!([100, 101, 102].map(|offset| read(&target, offset)), [0x42, 0x43, 0]);
    // A reset ends what is under way.
    write(&target, 0, &[0x20]);
    target.restore(Commands::default());
    write(&target, 0, &[0xd0]);
    assert_eq!(read(&target, 0), 0);
}

#[test]
fn nothing_is_written_after_the_deadline() {
    let (file, _) = flash();
    let gate = WriteGate::default();
    let flash = open(&file, &gate);
    flash.lock().unwrap();
    gate.close();
    write(&flash, 0, &[0x10, 0x42, 0xff]);
    let refused = flash.flush().unwrap_err();
    assert!(matches!(refused, ImageError::Flush { .. }), "{refused}");
    drop(flash);
    assert_eq!(in_file(&file, 0), 0);
}

#[test]
fn any_access_is_answered() {
    let (_, flash) = flash();
    let end = BYTES as u64;
    for offset in [0, 1, end - 8, end - 1, end, end + 1, u64::MAX - 8] {
        for byte in 0..=u8::MAX {
            for length in [0, 1, 2, 4, 8] {
                flash.chip().write(offset, &[byte; 8][..length]);
                flash.chip().read(offset, &mut [0; 8][..length]);
            }
        }
    }
    flash.flush().unwrap();
}

#[test]
fn a_protected_chip_is_written_only_in_system_management_mode() {
    let (file, flash) = flash();
    flash.protect();
    for (in_smm, expected) in [(false, 0), (true, 0x5a)] {
        smm::set_in_smm(in_smm);
        write(&flash, 7, &[0x10, 0x5a, 0xff]);
        flash.flush().unwrap();
        assert_eq!((read(&flash, 7), in_file(&file, 7)), (expected, expected));
    }
}

#[test]
fn secure_boot_keys_reach_the_file() {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(file.path(), store::empty(0x1_0000 - 72)).unwrap();
    let image = Image::open(file.path(), false).unwrap();
    let flash = Flash::new(image, Cells::new(0xffc0_0000, 0x1_0000, None).unwrap());
    flash.set_secure_boot(true);
    flash.start(&WriteGate::default()).unwrap();
    flash.lock().unwrap();
    flash.flush().unwrap();
    let content = std::fs::read(file.path()).unwrap();
    assert!(content.windows(20).any(|text| text == b"Windows UEFI CA 2023"));
    assert!(keys::plan(&content, true).unwrap().is_empty());
}
