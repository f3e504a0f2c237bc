//! The SCSI commands of persistent reservations (SPC-3, sections 6.11 and 6.12), sent with `SG_IO`.
//!
//! The kernel's `IOC_PR_*` calls cannot read keys, and always ask for persistence across power loss, which some
//! targets reject.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

/// Reservation type: only registered initiators may write.
pub(super) const REGISTRANTS_ONLY: u8 = 5;

const SG_IO: libc::Ioctl = 0x2285;
const NO_DATA: i32 = -1;
const TO_DEVICE: i32 = -2;
const FROM_DEVICE: i32 = -3;
const TIMEOUT_MS: u32 = 15_000;

const READ_KEYS: u8 = 0;
const READ_RESERVATION: u8 = 1;
const REGISTER: u8 = 0;
const RESERVE: u8 = 1;
const PREEMPT: u8 = 4;
const PREEMPT_AND_ABORT: u8 = 5;
const REGISTER_AND_IGNORE_EXISTING_KEY: u8 = 6;

#[derive(Debug, thiserror::Error)]
pub(super) enum ScsiError {
    #[error("reservation conflict")]
    Conflict,
    #[error("the device does not support the command")]
    Unsupported,
    /// The device reports an event instead of executing the command.
    #[error("unit attention")]
    Attention,
    #[error("the path is on standby")]
    Standby,
    /// The target port is unavailable, offline or changing its state.
    #[error("no path to the LUN is active")]
    Inaccessible,
    #[error(transparent)]
    Failed(#[from] io::Error),
}

type Result<T> = std::result::Result<T, ScsiError>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Reservation {
    pub(super) key: u64,
    pub(super) kind: u8,
}

/// `struct sg_io_hdr` of <scsi/sg.h>.
#[repr(C)]
#[derive(Default)]
struct Header {
    interface_id: i32,
    direction: i32,
    command_length: u8,
    sense_capacity: u8,
    iovec_count: u16,
    data_length: u32,
    data: usize,
    command: usize,
    sense: usize,
    timeout_ms: u32,
    flags: u32,
    pack_id: i32,
    user: usize,
    status: u8,
    masked_status: u8,
    message_status: u8,
    sense_length: u8,
    host_status: u16,
    driver_status: u16,
    residue: i32,
    duration_ms: u32,
    info: u32,
}

const _: () = assert!(size_of::<Header>() == 88);

fn send_once(device: &File, command: [u8; 10], direction: i32, data: &mut [u8]) -> Result<()> {
    let mut sense = [0u8; 32];
    let mut header = Header {
        interface_id: i32::from(b'S'),
        direction,
        command_length: 10,
        sense_capacity: 32,
        data_length: u32::try_from(data.len()).map_err(io::Error::other)?,
        data: data.as_mut_ptr().expose_provenance(),
        command: command.as_ptr().expose_provenance(),
        sense: sense.as_mut_ptr().expose_provenance(),
        timeout_ms: TIMEOUT_MS,
        ..Header::default()
    };
    // SAFETY: the header has the kernel's layout, and its three buffers have the stated lengths and outlive the call.
    if unsafe { libc::ioctl(device.as_raw_fd(), SG_IO, &raw mut header) } < 0 {
        let error = io::Error::last_os_error();
        let is_not_scsi = matches!(error.raw_os_error(), Some(libc::ENOTTY | libc::EINVAL));
        return Err(if is_not_scsi { ScsiError::Unsupported } else { error.into() });
    }
    outcome(header.status, header.host_status, &sense)
}

fn outcome(status: u8, host_status: u16, sense: &[u8; 32]) -> Result<()> {
    let is_descriptor_format = sense[0] & 0x7f >= 0x72;
    let key = sense[if is_descriptor_format { 1 } else { 2 }] & 0x0f;
    let code = if is_descriptor_format { [sense[2], sense[3]] } else { [sense[12], sense[13]] };
    match (status, host_status, key) {
        (0, 0, _) => Ok(()),
        (0x18, _, _) => Err(ScsiError::Conflict),
        // NOT READY, with the target port's asymmetric access state.
        (2, _, 2) if code == [4, 0x0b] => Err(ScsiError::Standby),
        (2, _, 2) if matches!(code, [4, 0x0a | 0x0c | 0x12]) => Err(ScsiError::Inaccessible),
        (2, _, 5) => Err(ScsiError::Unsupported),
        (2, _, 6) => Err(ScsiError::Attention),
        _ => {
            let text = format!("SCSI status {status}, host status {host_status}, sense key {key}");
            Err(io::Error::other(text).into())
        }
    }
}

fn send(path: &Path, command: [u8; 10], direction: i32, data: &mut [u8]) -> Result<()> {
    // Read-only, because closing a writable descriptor makes udev probe the device.
    let device = File::open(path)?;
    for _ in 0..16 {
        match send_once(&device, command, direction, data) {
            Err(ScsiError::Attention) => {}
            result => return result,
        }
    }
    Err(ScsiError::Attention)
}

/// PERSISTENT RESERVE IN. Returns what follows the header.
fn read(path: &Path, action: u8) -> Result<Vec<u8>> {
    let mut data = vec![0; 0x2000];
    send(path, [0x5e, action, 0, 0, 0, 0, 0, 0x20, 0, 0], FROM_DEVICE, &mut data)?;
    Ok(payload(&data)?.to_vec())
}

fn payload(data: &[u8]) -> io::Result<&[u8]> {
    let whole = data.split_first_chunk::<8>().and_then(|(&[_, _, _, _, a, b, c, d], rest)| {
        rest.get(..usize::try_from(u32::from_be_bytes([a, b, c, d])).ok()?)
    });
    whole.ok_or_else(|| io::Error::other("the LUN has more than 1023 registrations"))
}

/// PERSISTENT RESERVE OUT.
fn write(path: &Path, action: u8, kind: u8, key: u64, other: u64, persist: bool) -> Result<()> {
    let mut data = [0; 24];
    data[..8].copy_from_slice(&key.to_be_bytes());
    data[8..16].copy_from_slice(&other.to_be_bytes());
    data[20] = u8::from(persist);
    send(path, [0x5f, action, kind, 0, 0, 0, 0, 0, 24, 0], TO_DEVICE, &mut data)
}

/// The registered keys. One that is registered through several paths is repeated.
pub(super) fn keys(path: &Path) -> Result<Vec<u64>> {
    let data = read(path, READ_KEYS)?;
    Ok(data.as_chunks::<8>().0.iter().map(|key| u64::from_be_bytes(*key)).collect())
}

pub(super) fn reservation(path: &Path) -> Result<Option<Reservation>> {
    Ok(parse_reservation(&read(path, READ_RESERVATION)?))
}

fn parse_reservation(data: &[u8]) -> Option<Reservation> {
    let key = u64::from_be_bytes(*data.first_chunk::<8>()?);
    Some(Reservation { key, kind: data.get(13)? & 0x0f })
}

/// Registers this path, across power losses if the target can. Key 0 removes the registration.
pub(super) fn register(path: &Path, key: u64) -> Result<()> {
    replace_key(path, REGISTER_AND_IGNORE_EXISTING_KEY, 0, key)
}

/// Replaces the path's key with itself, which works on standby and never adds a registration.
pub(super) fn is_registered(path: &Path, key: u64) -> Result<bool> {
    match replace_key(path, REGISTER, key, key) {
        Err(ScsiError::Conflict) => Ok(false),
        result => result.map(|()| true),
    }
}

fn replace_key(path: &Path, action: u8, old: u64, new: u64) -> Result<()> {
    match write(path, action, 0, old, new, true) {
        Err(ScsiError::Unsupported) => write(path, action, 0, old, new, false),
        result => result,
    }
}

pub(super) fn reserve(path: &Path, key: u64) -> Result<()> {
    write(path, RESERVE, REGISTRANTS_ONLY, key, 0, false)
}

/// Removes the registrations of `victim`, and aborts its commands if the target can. If it holds the
/// reservation, that passes to this path in the same step.
pub(super) fn preempt(path: &Path, key: u64, victim: u64) -> Result<()> {
    match write(path, PREEMPT_AND_ABORT, REGISTRANTS_ONLY, key, victim, false) {
        Err(ScsiError::Unsupported) => write(path, PREEMPT, REGISTRANTS_ONLY, key, victim, false),
        result => result,
    }
}

/// Sends a WRITE of no blocks. The list of keys cannot tell this: a key may be that of an earlier session.
pub(super) fn may_write(path: &Path) -> Result<bool> {
    match send(path, [0x2a, 0, 0, 0, 0, 0, 0, 0, 0, 0], NO_DATA, &mut []) {
        Err(ScsiError::Conflict) => Ok(false),
        result => result.map(|()| true),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(hex: &str) -> [u8; 32] {
        let padded = format!("{hex:0<64}");
        std::array::from_fn(|at| u8::from_str_radix(&padded[2 * at..2 * at + 2], 16).unwrap())
    }

    #[test]
    fn the_answers_of_tgt_are_understood() {
        let held = bytes("0000000300000010abcdef0100000002000000000005");
        let expected = Reservation { key: 0xabcd_ef01_0000_0002, kind: REGISTRANTS_ONLY };
        assert_eq!(parse_reservation(payload(&held).unwrap()), Some(expected));
        assert_eq!(parse_reservation(payload(&bytes("")).unwrap()), None);
        assert!(payload(&bytes("0000000300000020")).is_err(), "a truncated list hides keys");

        let illegal = bytes("700005000000000a00000000240000000000");
        let preempted = bytes("700006000000000a000000002a0300000000");
        assert!(matches!(outcome(2, 0, &illegal), Err(ScsiError::Unsupported)));
        assert!(matches!(outcome(2, 0, &preempted), Err(ScsiError::Attention)));
        assert!(matches!(outcome(2, 0, &bytes("72062a03")), Err(ScsiError::Attention)));
        assert!(matches!(outcome(0x18, 0, &bytes("")), Err(ScsiError::Conflict)));
        assert!(matches!(outcome(0, 15, &bytes("")), Err(ScsiError::Failed(_))));
        assert!(outcome(0, 0, &bytes("")).is_ok());
    }

    #[test]
    fn a_passive_port_is_told_from_a_lun_that_is_not_ready() {
        let not_ready = |code| outcome(2, 0, &bytes(&format!("700002000000000a00000000{code}")));
        assert!(matches!(not_ready("040b"), Err(ScsiError::Standby)));
        assert!(matches!(outcome(2, 0, &bytes("7202040b")), Err(ScsiError::Standby)));
        for code in ["040a", "040c", "0412"] {
            assert!(matches!(not_ready(code), Err(ScsiError::Inaccessible)), "{code}");
        }
        assert!(matches!(not_ready("3a00"), Err(ScsiError::Failed(_))));
    }

    #[test]
    fn a_plain_file_has_no_reservations() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(matches!(keys(file.path()), Err(ScsiError::Unsupported)));
    }
}
