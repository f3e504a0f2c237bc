//! Pools in LVM: `lvm` (thick logical volumes on a shared LUN) and `lvm-thin` (a thin pool on each node).
//!
//! A VM never gets a logical volume (LV) itself, but a device from `mapper.rs` with exactly the disk's size.
//! On a shared LUN that device maps the LV's extents directly, so no LV is ever active on any node.

pub(crate) mod busy;
pub(crate) mod draft;
mod group;
pub(crate) mod growing;
mod iscsi;
mod lock;
pub(crate) mod mapper;
pub(crate) mod naming;
mod paths;
pub mod plain;
mod reservations;
mod scsi;
mod shared;
mod thin;
pub mod whole_disk;
mod zeroing;

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::fcntl::{FallocateFlags, fallocate};
use proto_internal::Reason;

use super::StorageError;
use super::block::{BlockDriver, Context, Program};

type Result<T> = std::result::Result<T, StorageError>;

/// Makes a report print one line for each object, with sizes in bytes. [`rows`] splits it.
const REPORT: [&str; 6] = ["--noheadings", "--separator", "|", "--units", "b", "--nosuffix"];
/// Keeps a new LV from being activated at boot and by `vgchange -ay`.
const SKIP_ACTIVATION: [&str; 2] = ["--setactivationskip", "y"];
const ACTIVATE: [&str; 3] = ["--activate", "y", "--ignoreactivationskip"];

pub fn shared_driver(context: Context) -> Arc<dyn BlockDriver> {
    Arc::new(shared::Shared::new(context))
}

pub fn thin_driver(context: Context) -> Arc<dyn BlockDriver> {
    Arc::new(thin::Thin::new(context))
}

/// How full the metadata of an `lvm-thin` pool is.
pub(crate) fn thin_metadata_percent(context: Context) -> Result<u32> {
    thin::Thin::new(context).metadata_percent()
}

fn lvm(command: &str) -> Program {
    Program::new("lvm", "lvm2").args([command])
}

/// Runs an LVM command on the volume group `vg`, and recognizes the failures that an operator can fix.
fn run(vg: &str, command: &Program) -> Result<String> {
    command.run().map_err(|error| explain(vg, error))
}

fn explain(vg: &str, error: StorageError) -> StorageError {
    let text = error.to_string();
    if text.contains("nsufficient free space") {
        let message = format!(
            "volume group `{vg}` has too little free space: delete disks or snapshots, or enlarge it"
        );
        StorageError::refused(Reason::StorageFull, message)
    } else if text.contains("reached threshold") {
        let message = format!(
            "the thin pool in volume group `{vg}` is full: delete disks or snapshots, or enlarge it with `lvextend`"
        );
        StorageError::refused(Reason::StorageFull, message)
    } else if text.contains(&format!("Volume group \"{vg}\" not found")) {
        misconfigured(format!(
            "volume group `{vg}` does not exist on this node: create it with `vgcreate`"
        ))
    } else {
        error
    }
}

/// The lines of a report that have `N` columns.
fn rows<const N: usize>(report: &str) -> impl Iterator<Item = [&str; N]> {
    report.lines().filter_map(|line| line.trim().split('|').collect::<Vec<_>>().try_into().ok())
}

fn misconfigured(message: String) -> StorageError {
    StorageError::refused(Reason::StorageMisconfigured, message)
}

fn missing(context: &Context, name: &str) -> StorageError {
    let message =
        format!("disk `{}` does not exist: see `clusterctl image list`", context.reference(name));
    StorageError::refused(Reason::ImageNotFound, message)
}

/// Zeroes a range of a device, durably. Storage that can do so without receiving the data does.
fn zero(device: &Path, from_bytes: u64, to_bytes: u64) -> Result<()> {
    zero_for(Duration::MAX, device, from_bytes, to_bytes).map(drop)
}

/// As [`zero`], but stops after the step in which `limit` passes. Returns the offset that it reached.
fn zero_for(limit: Duration, device: &Path, from_bytes: u64, to_bytes: u64) -> Result<u64> {
    // One call cannot be interrupted, and would delay the agent's exit.
    const STEP_BYTES: u64 = 256 << 20;
    let write = || -> io::Result<u64> {
        let file = File::options().write(true).open(device)?;
        let signed = |bytes: u64| libc::off_t::try_from(bytes).map_err(io::Error::other);
        let (mut offset, begin) = (from_bytes, Instant::now());
        while offset < to_bytes {
            let length = STEP_BYTES.min(to_bytes - offset);
            let mode = FallocateFlags::FALLOC_FL_ZERO_RANGE;
            fallocate(&file, mode, signed(offset)?, signed(length)?)?;
            offset += length;
            if begin.elapsed() >= limit {
                break;
            }
        }
        file.sync_all().map(|()| offset)
    };
    write().map_err(StorageError::io("zeroing", device))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lvm_failures_get_a_reason() {
        let reason = |said: &str| {
            explain("san", StorageError::refused(Reason::FailedPrecondition, said)).refusal()
        };
        for (said, expected) in [
            (
                "Volume group \"san\" has insufficient free space (252 extents): 1192093 required.",
                Reason::StorageFull,
            ),
            (
                "Cannot create new thin volume, free space in thin pool san/tp reached threshold.",
                Reason::StorageFull,
            ),
            ("Volume group \"san\" not found", Reason::StorageMisconfigured),
            ("Failed to find logical volume \"san/a\"", Reason::FailedPrecondition),
        ] {
            assert_eq!(reason(said), Some(expected), "{said}");
        }
    }
}
