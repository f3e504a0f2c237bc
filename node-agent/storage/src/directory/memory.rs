//! A VM's memory as it was when its disks were copied: files beside the copy of one of them, with the machine's state.

use std::fs::File;
use std::io;
use std::path::PathBuf;

use vmm_core::saved::MEMORY_FILES;

use super::Directory;
use super::snapshot::free_bytes;
use super::unfinished::{Unfinished, refreshed_snapshot_path};
use crate::StorageError;
use crate::driver::Sequel;

/// Files that a VM's memory is copied to: a snapshot's once they are complete. Dropped before, they are gone.
#[derive(Debug)]
pub struct MemoryCopy {
    names: Vec<Unfinished>,
    files: Vec<File>,
    sequel: Option<Box<dyn Sequel>>,
}

/// The tags of its files: that of the machine's state, then those for memory.
pub(crate) fn tags(tag: &str) -> impl Iterator<Item = String> + '_ {
    let memory = (0..MEMORY_FILES).map(move |index| format!("{tag}.memory-{index}"));
    std::iter::once(format!("{tag}.state")).chain(memory)
}

pub(super) fn begin(
    pool: &Directory,
    name: &str,
    tag: &str,
    bytes: u64,
) -> Result<MemoryCopy, StorageError> {
    let mut copy = MemoryCopy { names: Vec::new(), files: Vec::new(), sequel: None };
    for (index, tag) in tags(tag).enumerate() {
        // Caches would count as the VM's own memory, and it may have no more. The state is small, and in odd pieces.
        let flags = if index == 0 { 0 } else { libc::O_DIRECT };
        let (unfinished, file) = Unfinished::create(pool, name, &tag, flags)?;
        copy.names.push(unfinished);
        copy.files.push(file);
    }
    let folder = pool.folder();
    let free = copy.files.first().map_or(Ok(0), free_bytes);
    let free = free.map_err(StorageError::io("measuring", folder))?;
    if bytes > free / 10 * 9 {
        let (needed, free) = (bytes >> 20, free >> 20);
        let full = format!("its memory takes up to {needed} MiB, and {free} MiB are free");
        let full = io::Error::new(io::ErrorKind::StorageFull, full);
        return Err(StorageError::io("copying to", folder)(full));
    }
    Ok(copy)
}

pub(super) fn files(pool: &Directory, name: &str, tag: &str) -> Result<Vec<PathBuf>, StorageError> {
    let existing = |tag: String| match refreshed_snapshot_path(pool, name, &tag) {
        path if path.is_file() => Ok(path),
        path => Err(StorageError::MissingImage { image: pool.reference(name), path }),
    };
    tags(tag).map(existing).collect()
}

impl MemoryCopy {
    pub(crate) fn then(self, sequel: Box<dyn Sequel>) -> Self {
        Self { sequel: Some(sequel), ..self }
    }

    /// The files, in the order in which a VM's process takes them.
    #[must_use]
    pub fn files(&self) -> &[File] {
        &self.files
    }

    /// Makes them durable under their names.
    ///
    /// # Errors
    /// The system's.
    pub fn commit(self) -> Result<(), StorageError> {
        self.names.iter().zip(&self.files).try_for_each(|(name, file)| name.publish(file))?;
        self.sequel.map_or(Ok(()), |sequel| sequel.commit())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write;

    use proto_types::record::{PoolKind, PoolRecord};

    use super::*;
    use crate::Pools;

    #[test]
    fn files_for_memory_are_a_snapshots_once_they_are_complete() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().to_str().unwrap().to_owned();
        let pool = PoolRecord { name: "p".parse().unwrap(), kind: PoolKind::LocalDir, path };
        let pools = Pools::new(vec![pool]);
        pools.ensure_disk("p/disk", 1 << 20).unwrap();
        let left = || fs::read_dir(folder.path().join(".snapshots")).unwrap().count();
        assert!(pools.begin_memory("p/disk", "a", u64::MAX).is_err(), "there is so much room");
        drop(pools.begin_memory("p/disk", "a", 1 << 20).unwrap());
        assert_eq!(left(), 0, "files are left");
        assert!(pools.memory_files("p/disk", "a").is_err());

        let copy = pools.begin_memory("p/disk", "a", 1 << 20).unwrap();
        copy.files().first().unwrap().write_all(b"state").unwrap();
        copy.commit().unwrap();
        let files = pools.memory_files("p/disk", "a").unwrap();
        assert_eq!((files.len(), left()), (1 + MEMORY_FILES, 1 + MEMORY_FILES));
        assert_eq!(fs::read(&files[0]).unwrap(), b"state");
        pools.delete_memory("p/disk", "a").unwrap();
        pools.delete_memory("p/disk", "a").unwrap();
        assert_eq!(left(), 0, "files are left");
    }
}
