//! The files of snapshots, as they are copied between the local pools of two nodes. A file has its
//! name only when it is complete, and never changes afterwards.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};

use nix::unistd::Whence;
use proto_internal::Reason;
use proto_types::parse_image;
use proto_types::record::SnapshotRecord;

use super::snapshot::{free_bytes, seek};
use super::unfinished::{Unfinished, snapshot_path};
use super::{Directory, memory, open_file, sparse};
use crate::{Pools, StorageError};

/// Bytes that are read at once.
const PIECE: u64 = 1 << 20;

/// One file of a snapshot in a local directory pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotFile {
    /// `pool/name` of the disk that it is stored with.
    image: String,
    tag: String,
}

/// A snapshot's file that is being read.
#[derive(Debug)]
pub struct SnapshotReader {
    file: File,
    offset: u64,
    pub size_bytes: u64,
    pub used_bytes: u64,
}

/// A snapshot's file that is being written. Dropped before its commit, it leaves nothing.
#[derive(Debug)]
pub struct SnapshotWriter {
    name: Unfinished,
    file: File,
}

impl SnapshotFile {
    /// The files that only the record's node has. Empty if one is in a block pool, where it stays.
    pub fn local(pools: &Pools, record: &SnapshotRecord) -> Vec<Self> {
        let is_in_block_pool =
            |image: &str| parse_image(image).is_ok_and(|(pool, _)| pools.block(&pool).is_some());
        let mut files = Vec::new();
        for (index, disk) in record.disks.iter().enumerate() {
            if pools.is_shared(&disk.image).unwrap_or(true) {
                continue;
            }
            if is_in_block_pool(&disk.image) || record.tag.contains('/') {
                return Vec::new();
            }
            let mut tags = vec![record.tag.clone()];
            if index == 0 && record.memory.is_some() {
                tags.extend(memory::tags(&record.tag));
            }
            files.extend(tags.into_iter().map(|tag| Self { image: disk.image.clone(), tag }));
        }
        files
    }

    fn in_pool<T>(
        &self,
        pools: &Pools,
        work: impl FnOnce(&Directory, &str) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let (volumes, name) = pools.locate(&self.image)?;
        let Some(directory) = volumes.directory() else {
            let message = format!("the snapshots of `{}` cannot leave their node", self.image);
            return Err(StorageError::refused(Reason::UnsupportedByPool, message));
        };
        work(directory, name)
    }

    /// Whether this node has the complete file.
    pub fn exists(&self, pools: &Pools) -> Result<bool, StorageError> {
        self.in_pool(pools, |pool, name| Ok(snapshot_path(pool, name, &self.tag).is_file()))
    }

    pub fn open(&self, pools: &Pools) -> Result<SnapshotReader, StorageError> {
        let path = self.in_pool(pools, |pool, name| Ok(snapshot_path(pool, name, &self.tag)))?;
        let file = open_file(&path).map_err(StorageError::io("opening", &path))?;
        let found = file.metadata().map_err(StorageError::io("reading", &path))?;
        let (size_bytes, used_bytes) = (found.len(), found.blocks().saturating_mul(512));
        Ok(SnapshotReader { file, offset: 0, size_bytes, used_bytes })
    }

    /// Begins the file on this node, unless that would fill the pool. Replaces what an interrupted
    /// copy has left.
    pub fn create(
        &self,
        pools: &Pools,
        size_bytes: u64,
        used_bytes: u64,
    ) -> Result<SnapshotWriter, StorageError> {
        self.delete(pools)?;
        let (name, file) =
            self.in_pool(pools, |pool, name| Unfinished::create(pool, name, &self.tag, 0))?;
        let prepared = free_bytes(&file).and_then(|free| {
            if used_bytes > free / 10 * 9 {
                let (needed, free) = (used_bytes >> 20, free >> 20);
                let full = format!("it takes {needed} MiB, and {free} MiB are free");
                return Err(io::Error::new(ErrorKind::StorageFull, full));
            }
            file.set_len(size_bytes)
        });
        prepared.map_err(StorageError::io("receiving a snapshot of", self.image.as_str()))?;
        Ok(SnapshotWriter { name, file })
    }

    /// Idempotent.
    pub fn delete(&self, pools: &Pools) -> Result<(), StorageError> {
        pools.delete_copy(&self.image, &self.tag)
    }
}

impl SnapshotReader {
    /// The next data and its offset; holes are skipped. `None`: the end.
    pub fn read_piece(&mut self) -> io::Result<Option<(u64, Vec<u8>)>> {
        let data = seek(&self.file, self.offset, Whence::SeekData)?;
        let Some(start) = data.filter(|start| *start < self.size_bytes) else { return Ok(None) };
        let hole = seek(&self.file, start, Whence::SeekHole)?.unwrap_or(self.size_bytes);
        let length = hole.saturating_sub(start).clamp(1, PIECE);
        let mut piece = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        self.file.read_exact_at(&mut piece, start)?;
        self.offset = start + length;
        Ok(Some((start, piece)))
    }
}

impl SnapshotWriter {
    pub fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        sparse::write_to_blank(&self.file, data, offset)
    }

    /// Makes the file durable under its name.
    pub fn commit(&self) -> Result<(), StorageError> {
        self.name.publish(&self.file)
    }
}
