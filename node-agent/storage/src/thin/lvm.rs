//! What the kernel knows of an active volume in an LVM thin pool.

use std::io;
use std::ops::Range;
use std::sync::Mutex;

use super::dm::{self, Device};
use super::{Result, delta, lock};
use crate::StorageError;

/// A thin pool has one snapshot of its metadata at a time.
static READER: Mutex<()> = Mutex::new(());

fn device(vg: &str, lv: &str, suffix: &str) -> Result<Device> {
    let name = format!("{}-{}{suffix}", vg.replace('-', "--"), lv.replace('-', "--"));
    let found = dm::list("LVM-").into_iter().find(|device| device.name == name);
    found.ok_or_else(|| {
        StorageError::io("finding the device", &name)(io::ErrorKind::NotFound.into())
    })
}

/// The number at `index` of a table or a status line.
fn number<T: std::str::FromStr>(device: &Device, line: &str, index: usize) -> Result<T> {
    line.split_whitespace().nth(index).and_then(|word| word.parse().ok()).ok_or_else(|| {
        StorageError::io("reading", &device.name)(io::Error::other(format!("it reports `{line}`")))
    })
}

/// How much of a thin LV is allocated. Starts no program.
pub(crate) fn mapped_bytes(vg: &str, lv: &str) -> Result<u64> {
    let volume = device(vg, lv, "")?;
    Ok(number::<u64>(&volume, &volume.status()?, 0)?.saturating_mul(512))
}

/// The chunks that a thin LV has, in bytes and ascending. Covers every write that has completed.
pub(crate) fn mapped(vg: &str, thin_pool: &str, lv: &str) -> Result<Vec<Range<u64>>> {
    let program = delta::find_program()?;
    let (pool, volume) = (device(vg, thin_pool, "-tpool")?, device(vg, lv, "")?);
    let id: usize = number(&volume, &volume.table()?.1, 1)?;
    let chunk_bytes = number::<u64>(&pool, &pool.table()?.1, 2)?.saturating_mul(512);
    let metadata = pool.lower(0)?;
    let _reader = lock(&READER);
    let failed = || StorageError::io("reading the metadata of", pool.name.clone());
    // The root of a snapshot that an agent left when it died here.
    if pool.status()?.split_whitespace().nth(3) != Some("-") {
        pool.message("release_metadata_snap").map_err(failed())?;
    }
    pool.message("reserve_metadata_snap").map_err(failed())?;
    // The program first reads the live superblock, which the kernel may be writing.
    let attempt = || delta::run(&program, &metadata, [id, id], &["same"], chunk_bytes);
    let found = attempt().or_else(|_| attempt());
    pool.message("release_metadata_snap").and(found).map(|it| it.written).map_err(failed())
}
