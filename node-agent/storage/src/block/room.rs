//! Keeps the agent's own writes to a new volume from taking the space that running VMs need.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use proto_internal::Reason;
use proto_types::Name;
use proto_types::record::PoolKind;

use super::{BlockPool, activation};
use crate::directory::sparse;
use crate::thin::ThinPool;
use crate::{StorageError, space};

type Result<T> = std::result::Result<T, StorageError>;

/// A thin pool grows this far ahead of the writes.
const AHEAD_BYTES: u64 = 256 << 20;
/// Failed measurements in a row that a copy survives: one slow `lvs` must not discard hours of work.
const FAILURES_MAX: u32 = 3;

impl BlockPool {
    /// What can be written before the pool's guests are paused. Fails unless that exceeds `needed_bytes`.
    pub(super) fn spare_bytes(&self, name: &str, needed_bytes: u64) -> Result<u64> {
        let spec = &self.context.spec;
        let is_thick = spec.kind == PoolKind::Lvm
            || spec.kind == PoolKind::Replicated && spec.vg.is_some() && !spec.is_thin();
        if is_thick {
            // The driver allocates the whole volume, or refuses it.
            return Ok(u64::MAX);
        }
        let usage = self.driver.usage();
        if spec.kind == PoolKind::Rbd && !usage.as_ref().is_ok_and(|it| it.capacity_bytes > 0) {
            // Ceph reports no space without a manager, and `ceph df` can fail while I/O works.
            return Ok(u64::MAX);
        }
        let usage = usage?;
        // The extra quarter takes what is written between two checks.
        let kept = space::watermark_bytes(usage.capacity_bytes) / 4 * 5;
        let spare = usage.free_bytes.saturating_sub(kept);
        if spare > needed_bytes {
            return Ok(spare);
        }
        let needs = match needed_bytes.div_ceil(1 << 20) {
            0 => String::new(),
            mib => format!("it needs up to {mib} MiB, and "),
        };
        let message = format!(
            "disk `{}` does not fit: {needs}the pool has {} MiB free, of which {} MiB are kept for \
             running VMs; free some space or choose another pool",
            self.context.reference(name),
            usage.free_bytes >> 20,
            kept >> 20
        );
        Err(StorageError::refused(Reason::StorageFull, message))
    }

    /// Fails if the data of a new volume does not fit. Data of unknown size is only checked as it is written.
    pub(super) fn room_for(
        &self,
        name: &str,
        capacity_bytes: u64,
        data_bytes: Option<u64>,
    ) -> Result<Room> {
        activation::activate(&self.context)?;
        let data_bytes = data_bytes.unwrap_or(0);
        self.spare_bytes(name, data_bytes)?;
        let (pool, name) = (self.clone(), name.to_owned());
        Ok(Room { pool, name, capacity_bytes, data_bytes, last: Mutex::default() })
    }

    /// As [`Self::room_for`], for a copy of a disk. ZFS compresses, so it may hold more than is free.
    pub(super) fn room_for_copy(
        &self,
        name: &str,
        capacity_bytes: u64,
        data_bytes: Option<u64>,
    ) -> Result<Room> {
        let compresses = self.context.spec.kind == PoolKind::Zfs;
        self.room_for(name, capacity_bytes, data_bytes.filter(|_| !compresses))
    }
}

/// Watches a pool while a new volume is filled. It reserves nothing: others write to the pool too.
#[derive(Debug)]
pub(crate) struct Room {
    pool: BlockPool,
    name: String,
    capacity_bytes: u64,
    data_bytes: u64,
    last: Mutex<LastCheck>,
}

#[derive(Debug, Default)]
struct LastCheck {
    at: Option<Instant>,
    /// What is left of the room that it found.
    spare_bytes: u64,
    /// Writes were counted since. Those of another program are not.
    is_counting: bool,
    /// Consecutive measurements that failed.
    failures: u32,
}

impl LastCheck {
    fn is_used_up(&self) -> bool {
        self.at.is_some() && self.spare_bytes == 0
    }

    fn tolerates(&self, error: &StorageError) -> bool {
        let has_room = self.is_counting && self.spare_bytes > 0;
        has_room && self.failures < FAILURES_MAX && error.reason() != Reason::StorageFull
    }
}

impl Room {
    fn last(&self) -> MutexGuard<'_, LastCheck> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fails if the data of these empty volumes does not fit together.
    pub(crate) fn check_together<'a>(rooms: impl Iterator<Item = &'a Self>) -> Result<()> {
        let mut totals = BTreeMap::<&Name, u64>::new();
        for room in rooms {
            let total = totals.entry(&room.pool.context.name).or_default();
            *total = total.saturating_add(room.data_bytes);
            if *total > room.data_bytes {
                room.pool.spare_bytes(&room.name, *total)?;
            }
        }
        Ok(())
    }

    /// Counts a write. Returns whether the room that the last check found is used up.
    pub(crate) fn count(&self, bytes: u64) -> bool {
        let mut last = self.last();
        last.spare_bytes = last.spare_bytes.saturating_sub(bytes);
        last.is_counting = true;
        last.spare_bytes == 0
    }

    /// Counts a piece of a copy into a blank volume, which skips zeros.
    pub(crate) fn count_data(&self, piece: &[u8]) {
        self.count(if sparse::is_zero(piece) { 0 } else { piece.len() as u64 });
    }

    /// Fails once the pool has only its guests' space left. Cheap enough to call after each write.
    pub(crate) fn check(&self, volume: &File) -> io::Result<()> {
        let is_used_up = self.last().is_used_up();
        if is_used_up {
            volume.sync_data()?;
            self.pool.driver.await_usage();
        }
        self.check_without_waiting(volume)
    }

    /// For the few writes of a paused guest's last round. Ceph's figure may lack the latest writes.
    pub(crate) fn check_without_waiting(&self, volume: &File) -> io::Result<()> {
        let (mut last, context) = (self.last(), &self.pool.context);
        // The other drivers start a program to measure their space.
        let pause_ms = if context.spec.kind == PoolKind::Replicated { 100 } else { 1000 };
        let pause = Duration::from_millis(pause_ms);
        if last.spare_bytes > 0 && last.at.is_some_and(|at| at.elapsed() < pause) {
            return Ok(());
        }
        // Data takes space only when it leaves the page cache.
        volume.sync_data()?;
        let (spare_bytes, failures) = match self.measure(&last) {
            Ok(bytes) => (bytes, 0),
            Err(error) if last.tolerates(&error) => {
                tracing::warn!(pool = %context.name, "cannot measure the free space: {error}");
                (last.spare_bytes, last.failures + 1)
            }
            Err(error) => return Err(io::Error::other(error)),
        };
        if context.spec.is_thin() {
            let ahead = AHEAD_BYTES.min(spare_bytes).min(self.capacity_bytes);
            ThinPool::of(context).make_room(ahead).map_err(io::Error::other)?;
        }
        *last = LastCheck { at: Some(Instant::now()), spare_bytes, is_counting: false, failures };
        Ok(())
    }

    fn measure(&self, last: &LastCheck) -> Result<u64> {
        let (context, bytes) = (&self.pool.context, self.pool.spare_bytes(&self.name, 0)?);
        if context.spec.kind != PoolKind::Rbd || last.at.is_none() {
            return Ok(bytes);
        }
        match (last.spare_bytes, bytes) {
            (0, u64::MAX) => {
                let reason = "the copy has used the known free space, and `ceph df` reports none: \
                              check Ceph's manager and try again";
                Err(context.unavailable(reason))
            }
            (0, _) => Ok(bytes),
            // Ceph's figure may lack the writes that were counted.
            (left, _) => Ok(bytes.min(left)),
        }
    }
}
