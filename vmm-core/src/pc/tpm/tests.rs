//! The TPM through its registers, with the real swtpm.

use tempfile::NamedTempFile;

use super::*;
use crate::virtio::testing::wait;

const STARTUP: &str = "80010000000c000001440000";
/// Extends PCR 16 by 32 bytes of 0x11.
const EXTEND: &str = "80020000004100000182000000100000000940000009000000000000000001000b\
                      1111111111111111111111111111111111111111111111111111111111111111";
const READ_PCR: &str = "8001000000140000017e00000001000b03000001";
/// SHA-256 of 32 zeros and those bytes.
const EXTENDED: &str = "8878b15a7d6a3a4f464e8f9f42591dbc0cf4bedea0ec309003d2b2ee53655ef8";
/// Defines NV index 0x1000001.
const DEFINE: &str = "80020000002d0000012a40000001000000094000000900000000000000000e01000001000b\
                      0202000200000008";
const READ_PUBLIC: &str = "80010000000e0000016901000001";

fn state_file() -> Option<NamedTempFile> {
    if !std::path::Path::new("/usr/bin/swtpm").exists() {
        crate::skip::this_test("swtpm is not installed");
        return None;
    }
    let file = NamedTempFile::new().unwrap();
    file.as_file().set_len(STATE_BYTES).unwrap();
    Some(file)
}

fn created(file: &NamedTempFile, gate: &WriteGate) -> TpmDevice {
    let image = Image::open(file.path(), false).unwrap();
    let tpm = Tpm::new(Swtpm::start(|_| {}).unwrap(), image, gate.clone());
    let mut device = TpmDevice { tpm, thread: None };
    device.start_threads().unwrap();
    device
}

fn booted(file: &NamedTempFile, gate: &WriteGate) -> TpmDevice {
    let mut device = created(file, gate);
    device.tpm.lock_image().unwrap();
    device.resume().unwrap();
    assert_eq!(code(&mut device, STARTUP), 0);
    device
}

/// Another test's swtpm may hold a copy of the descriptor between its fork and its exec.
fn crash(device: TpmDevice) {
    device.tpm.unlock_image().unwrap();
}

fn send(device: &mut TpmDevice, command: &str) {
    for (offset, at) in (0x80..).zip((0..command.len()).step_by(2)) {
        device.write(offset, &[u8::from_str_radix(&command[at..at + 2], 16).unwrap()]);
    }
    device.write(0x4c, &[1, 0, 0, 0]);
}

fn response(device: &mut TpmDevice) -> String {
    wait("the response", || lock(&device.tpm.front).crb.command().is_none());
    let mut bytes = [0; 255];
    device.read(0x80, &mut bytes);
    bytes[..usize::from(bytes[5])].iter().map(|byte| format!("{byte:02x}")).collect()
}

fn code(device: &mut TpmDevice, command: &str) -> u32 {
    send(device, command);
    u32::from_str_radix(&response(device)[12..20], 16).unwrap()
}

#[test]
fn a_migration_keeps_the_pcrs_and_a_reset_clears_them() {
    let Some(file) = state_file() else { return };
    let gate = WriteGate::default();
    let mut source = booted(&file, &gate);
    assert_eq!((code(&mut source, EXTEND), code(&mut source, DEFINE)), (0, 0));
    source.pause();
    send(&mut source, READ_PCR);
    let mut target = created(&file, &gate);
    target.restore(&source.save().unwrap()).unwrap();
    assert!(matches!(target.tpm.lock_image(), Err(ImageError::InUse { .. })));
    source.tpm.unlock_image().unwrap();
    target.tpm.lock_image().unwrap();
    target.resume().unwrap();
    assert!(response(&mut target).ends_with(EXTENDED));

    target.pause();
    target.reset();
    target.resume().unwrap();
    assert_eq!((code(&mut target, STARTUP), code(&mut target, READ_PUBLIC)), (0, 0));
    send(&mut target, READ_PCR);
    assert!(response(&mut target).ends_with(&"0".repeat(64)));
}

#[test]
fn only_what_passed_the_gate_is_acknowledged_and_survives_a_crash() {
    let Some(file) = state_file() else { return };
    let gate = WriteGate::default();
    let mut fenced = booted(&file, &gate);
    gate.close();
    let before = std::fs::read(file.path()).unwrap();
    assert_eq!(code(&mut fenced, DEFINE), 0x923);
    assert!(std::fs::read(file.path()).unwrap() == before);
    crash(fenced);

    let mut second = booted(&file, &WriteGate::default());
    assert_eq!((code(&mut second, READ_PUBLIC), code(&mut second, DEFINE)), (0x18b, 0));
    crash(second);
    assert_eq!(code(&mut booted(&file, &WriteGate::default()), READ_PUBLIC), 0);
}

#[test]
fn malformed_commands_do_not_disturb_the_next_one() {
    let Some(file) = state_file() else { return };
    let mut device = booted(&file, &WriteGate::default());
    for (command, expected) in [
        ("00c10000000a00000099", 0x01e),
        ("8001000000090000017e", 0x142),
        ("800100000f810000017e", 0x142),
        ("80010000000b2000100004", 0x143),
    ] {
        assert_eq!(code(&mut device, command), expected, "{command}");
        assert_eq!(code(&mut device, READ_PCR), 0);
    }
}
