//! What the kernel knows of an active volume in an LVM thin pool.

use std::fs;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Mutex;

use super::dm::{self, Device};
use super::{Result, delta, lock};
use crate::StorageError;
use crate::directory::sync_folder;

/// Exists in the Holdfast pool's directory while the metadata snapshot is this agent's. Other LVs
/// may share the thin pool, and a tool whose snapshot is released reads blocks that are reused.
const NOTE: &str = ".metadata-snapshot";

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

/// The ID in a thin device's table. `None`: the pool's metadata does not have all of its data, as
/// with an external origin, which is a third word.
fn thin_id(table: &str, pool_number: &str) -> Option<usize> {
    let (pool, id) = table.trim().split_once(' ')?;
    id.parse().ok().filter(|_| pool == pool_number)
}

/// The root block of the pool's metadata snapshot.
fn held_root(pool: &Device) -> Result<Option<u64>> {
    let status = pool.status()?;
    if status.split_whitespace().nth(3) == Some("-") {
        return Ok(None);
    }
    number(pool, &status, 3).map(Some)
}

fn failed(pool: &Device, error: io::Error) -> StorageError {
    StorageError::io("reading the metadata of", &pool.name)(error)
}

/// Releases the metadata snapshot if the note in `directory` says that it is this node's.
fn release(pool: &Device, directory: &Path) -> Result<()> {
    let note = directory.join(NOTE);
    if !note.exists() {
        return Ok(());
    }
    if held_root(pool)?.is_some() {
        pool.message("release_metadata_snap").map_err(|error| failed(pool, error))?;
    }
    fs::remove_file(&note).map_err(StorageError::io("deleting", &note))
}

/// Returns the snapshot's root block. The kernel commits first, so it has every completed write.
fn reserve(pool: &Device, directory: &Path) -> Result<Option<u64>> {
    release(pool, directory)?;
    if held_root(pool)?.is_some() {
        return Err(failed(pool, io::Error::other("another program holds its metadata snapshot")));
    }
    let note = directory.join(NOTE);
    fs::write(&note, "").map_err(StorageError::io("writing", &note))?;
    let reserved = sync_folder(directory)
        .and_then(|()| pool.message("reserve_metadata_snap").map_err(|error| failed(pool, error)));
    reserved.inspect_err(|_| drop(fs::remove_file(&note)))?;
    held_root(pool)
}

/// Releases a metadata snapshot that an earlier agent left. It keeps deleted data allocated.
pub(crate) fn release_stale_snapshot(vg: &str, thin_pool: &str, directory: &Path) -> Result<()> {
    if !directory.join(NOTE).exists() {
        return Ok(());
    }
    let Ok(_reader) = READER.try_lock() else { return Ok(()) };
    release(&device(vg, thin_pool, "-tpool")?, directory)
}

/// The chunks that a thin LV has, in bytes and ascending. Covers every write that has completed.
/// `directory` is that of the Holdfast pool.
pub(crate) fn mapped(
    vg: &str,
    thin_pool: &str,
    lv: &str,
    directory: &Path,
) -> Result<Vec<Range<u64>>> {
    let program = delta::find_program()?;
    let (pool, volume) = (device(vg, thin_pool, "-tpool")?, device(vg, lv, "")?);
    let (_, table) = volume.table()?;
    let Some(id) = pool.info()?.and_then(|info| thin_id(&table, &dm::number(info.dev))) else {
        let why = format!("{lv} is not a plain thin volume of it: its table is `{table}`");
        return Err(failed(&pool, io::Error::other(why)));
    };
    let chunk_bytes = number::<u64>(&pool, &pool.table()?.1, 2)?.saturating_mul(512);
    let metadata = pool.lower(0)?;
    let _reader = lock(&READER);
    let root = reserve(&pool, directory)?;
    // The program first reads the live superblock, which the kernel may be writing.
    let attempt = || delta::run(&program, &metadata, [id, id], &["same"], chunk_bytes);
    let found = attempt().or_else(|_| attempt());
    if root.is_none() || held_root(&pool)? != root {
        // Its blocks may have been reused during the run. A present snapshot is not ours.
        drop(fs::remove_file(directory.join(NOTE)));
        return Err(failed(&pool, io::Error::other("another program released its snapshot")));
    }
    release(&pool, directory)?;
    found.map(|delta| delta.written).map_err(|error| failed(&pool, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_thin_device_of_the_pool_without_an_external_origin_has_an_id() {
        assert_eq!(thin_id("253:2 7", "253:2"), Some(7));
        for table in ["253:2 7 253:9", "253:5 0", "253:2", ""] {
            assert_eq!(thin_id(table, "253:2"), None, "{table}");
        }
    }
}
