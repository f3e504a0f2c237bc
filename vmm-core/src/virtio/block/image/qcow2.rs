//! The tables of a qcow2 image: where in its file each cluster of its disk lies (QEMU's docs/interop/qcow2.txt).
//!
//! ```text
//!  cluster of the disk ─► first table ─► second table ─► cluster of the file        (no entry: the cluster is zero)
//! ```
//! A cluster of the disk gets its place when something is first written to it, behind all others, and keeps it. What is
//! discarded gives its space back as a hole in the file. So tables change seldom, by 8 bytes each time, and the request
//! that needs the change writes it. Nothing of them waits here: to flush, lock, close or hand over such a disk is what it
//! is for a raw one.
//!
//! Invariants
//! - A cluster of the file is zero on the storage before a table leads to it. So it does not matter in which order tables
//!   and data reach the storage: after a power cut, what was flushed is there, and all else is as it was, zero, or written.
//! - A guest that finds a place for a cluster finds its entry on the storage: no flush that fails takes it away.
//! - All tables are read and checked when the image is locked ([`load`]). Later, nothing is taken from the file but data.
//! - The lock alone changes nothing: who takes it may be late, and the disk another node's. What is written asks the gate.
//! - No other file is opened, whatever the image names: see [`header`] for what is refused.
//!
//! Refcounts are not kept. The image is marked as one whose refcounts do not hold (its `dirty` bit), as QEMU does with lazy
//! refcounts: whatever only reads it does not need them, and QEMU makes them anew before it writes.
//!
//! Imported images are unpacked by the crate `imago`. Disks that are written do without it (version 0.2.6): its tables wait
//! in a cache that reaches the storage in no order, so that a power cut can leave a cluster in use that counts as free, and
//! is given away again; and that cache is written when it is dropped, when the disk may be another node's.

mod header;
mod load;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError, RwLock};

pub use self::header::Qcow2Header;
use self::header::{COPIED, DIRTY, FEATURES};
use self::load::FILE_CLUSTERS_MAX;
use super::parts::Part;

/// The file grows by a quarter, and by these at least and at most: each time the storage is waited for.
const STEP_MIN: u64 = 64 << 20;
const STEP_MAX: u64 = 1 << 30;

/// How changes of the tables come to the file.
pub(super) trait Store {
    /// Writes bytes.
    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()>;
    /// Gives the space of a range back, where the storage can.
    fn punch(&self, at: u64, length: u64) -> io::Result<()>;
    /// Makes the file so long; what it is longer by is zero.
    fn set_len(&self, bytes: u64) -> io::Result<()>;
    /// Waits until all of that is on the storage.
    fn sync(&self) -> io::Result<()>;
}

/// An image's tables.
#[derive(Debug)]
pub(super) struct Qcow2 {
    header: Qcow2Header,
    /// `None`: not read yet.
    map: RwLock<Option<Map>>,
}

#[derive(Debug)]
struct Map {
    /// The place of each cluster of the disk, as a number of the file's clusters; 0, where the header is: it has none.
    places: Vec<AtomicU32>,
    growth: Mutex<Growth>,
}

#[derive(Debug)]
struct Growth {
    /// The place of each second table; 0: there is none.
    tables: Vec<u32>,
    /// No cluster of the file is in use from this one on.
    end: u64,
    /// From `end` up to this one they are zero on the storage.
    zeroed: u64,
    /// Clusters before `end` that nothing leads to: what a power cut has left of them takes space.
    gaps: Vec<Range<u64>>,
    /// Bytes of the file, with its [`rest`].
    length: u64,
    /// Clusters that were taken for entries which could not be written, by the offsets of those. An entry may have reached
    /// the storage all the same, so that its cluster is for nothing else.
    begun: BTreeMap<u64, u32>,
}

impl Map {
    fn place(&self, cluster: u64) -> Option<u64> {
        let place = self.places.get(index(cluster))?.load(Ordering::Acquire);
        (place != 0).then_some(place.into())
    }

    /// How many clusters of the file may still be needed.
    fn missing(&self, growth: &Growth) -> u64 {
        let places = self.places.iter().filter(|place| place.load(Ordering::Relaxed) == 0);
        let tables = growth.tables.iter().filter(|table| **table == 0);
        (places.count() + tables.count() - growth.begun.len()) as u64
    }
}

impl Qcow2 {
    /// Has no tables before [`Self::load`].
    pub(super) fn new(header: Qcow2Header) -> Self {
        Self { header, map: RwLock::new(None) }
    }

    /// Reads the tables as they are in the file now. No request may be under way.
    ///
    /// # Errors
    /// If they are damaged, or have what is not used here; the system's.
    pub(super) fn load(&self, file: &File) -> io::Result<()> {
        let map = load::read(file, &self.header)?;
        *self.map.write().unwrap_or_else(PoisonError::into_inner) = Some(map);
        Ok(())
    }

    fn with_map<T>(&self, work: impl FnOnce(&Map) -> io::Result<T>) -> io::Result<T> {
        let map = self.map.read().unwrap_or_else(PoisonError::into_inner);
        let map =
            map.as_ref().ok_or_else(|| io::Error::other("the image's tables are not loaded"))?;
        work(map)
    }

    /// The clusters of the disk that a range touches.
    fn clusters(&self, offset: u64, length: u64) -> Range<u64> {
        let size = self.header.cluster_bytes();
        offset / size..(offset + length).div_ceil(size)
    }

    /// The part of the disk that begins at `offset` and lies in one piece, of `length` bytes at most.
    pub(super) fn find(&self, offset: u64, length: u64) -> io::Result<Part> {
        let size = self.header.cluster_bytes();
        self.with_map(|map| {
            let (first, inside) = (offset / size, offset % size);
            let place = map.place(first);
            let (mut found, mut next) = (size - inside, 1);
            while found < length && map.place(first + next) == place.map(|place| place + next) {
                (found, next) = (found + size, next + 1);
            }
            let at = place.map(|place| place * size + inside);
            Ok(Part { at, length: found.min(length) })
        })
    }

    /// Whether each cluster of a range has its place.
    pub(super) fn has_places(&self, offset: u64, length: u64) -> bool {
        let mut clusters = self.clusters(offset, length);
        let all = self.with_map(|map| Ok(clusters.all(|cluster| map.place(cluster).is_some())));
        all.unwrap_or(false)
    }

    /// Gives each cluster of a range its place.
    ///
    /// # Errors
    /// What `store` says: some of them may have one then.
    pub(super) fn make_places(
        &self,
        offset: u64,
        length: u64,
        store: &dyn Store,
    ) -> io::Result<()> {
        if self.has_places(offset, length) {
            return Ok(());
        }
        self.with_map(|map| {
            let mut growth = map.growth.lock().unwrap_or_else(PoisonError::into_inner);
            for cluster in self.clusters(offset, length) {
                let place = map.places.get(index(cluster)).ok_or(io::ErrorKind::InvalidInput)?;
                // Another thread may have been quicker.
                if place.load(Ordering::Relaxed) == 0 {
                    place.store(
                        self.make_place(map, &mut growth, cluster, store)?,
                        Ordering::Release,
                    );
                }
            }
            Ok(())
        })
    }

    /// Takes a cluster of the file for one of the disk, and enters it into the tables.
    fn make_place(
        &self,
        map: &Map,
        growth: &mut Growth,
        cluster: u64,
        store: &dyn Store,
    ) -> io::Result<u32> {
        let entries = self.header.table_entries();
        let (table, entry) = (index(cluster / entries), cluster % entries);
        if growth.tables[table] == 0 {
            let at = self.header.first_table + 8 * (cluster / entries);
            growth.tables[table] = self.lead(at, map, growth, store)?;
        }
        let at = u64::from(growth.tables[table]) * self.header.cluster_bytes() + 8 * entry;
        self.lead(at, map, growth, store)
    }

    /// Has the entry at an offset of the file lead to a cluster that is nobody's, and zero on the storage.
    fn lead(&self, at: u64, map: &Map, growth: &mut Growth, store: &dyn Store) -> io::Result<u32> {
        let taken = match growth.begun.get(&at).copied() {
            Some(taken) => taken,
            None => self.take(map, growth, store)?,
        };
        growth.begun.insert(at, taken);
        store.write(at, &self.entry(taken))?;
        growth.begun.remove(&at);
        Ok(taken)
    }

    /// An entry that leads to a cluster of the file.
    fn entry(&self, place: u32) -> [u8; 8] {
        (COPIED | (u64::from(place) * self.header.cluster_bytes())).to_be_bytes()
    }

    /// Takes a cluster of the file that is nobody's, and zero on the storage.
    fn take(&self, map: &Map, growth: &mut Growth, store: &dyn Store) -> io::Result<u32> {
        if growth.end == growth.zeroed {
            self.grow(map, growth, store)?;
        }
        let taken = u32::try_from(growth.end).map_err(io::Error::other)?;
        growth.end += 1;
        Ok(taken)
    }

    fn grow(&self, map: &Map, growth: &mut Growth, store: &dyn Store) -> io::Result<()> {
        let size = self.header.cluster_bytes();
        let step = (growth.end / 4).clamp(STEP_MIN / size, STEP_MAX / size);
        let zeroed = growth.end + step.min(map.missing(growth));
        if zeroed > FILE_CLUSTERS_MAX {
            return Err(io::Error::from_raw_os_error(libc::EFBIG));
        }
        store.write(FEATURES, &DIRTY.to_be_bytes())?;
        for gap in std::mem::take(&mut growth.gaps) {
            store.punch(gap.start * size, (gap.end - gap.start) * size)?;
        }
        let (used_bytes, rest) = (growth.end * size, rest(growth.length));
        if growth.length > used_bytes + rest {
            // What is there may not be zero.
            store.set_len(used_bytes)?;
        }
        growth.length = zeroed * size + rest;
        store.set_len(growth.length)?;
        store.sync()?;
        growth.zeroed = zeroed;
        Ok(())
    }

    /// Sees to it that the file is not cut any more, but only grows. The first time that it grows it may be cut before, and
    /// who copies it then would keep what was there.
    ///
    /// # Errors
    /// What `store` says.
    pub(super) fn settle(&self, store: &dyn Store) -> io::Result<()> {
        self.with_map(|map| {
            let mut growth = map.growth.lock().unwrap_or_else(PoisonError::into_inner);
            if growth.end == growth.zeroed && map.missing(&growth) > 0 {
                self.grow(map, &mut growth, store)?;
            }
            Ok(())
        })
    }

    /// How long the file can become, bytes.
    pub(super) fn longest(&self) -> u64 {
        let clusters = self.with_map(|map| {
            let growth = map.growth.lock().unwrap_or_else(PoisonError::into_inner);
            Ok(growth.end + map.missing(&growth))
        });
        clusters.unwrap_or(0) * self.header.cluster_bytes()
    }
}

/// An unfinished copy has a byte too many, which stays at its end. No program makes a file of an odd length otherwise.
pub(super) fn rest(file_bytes: u64) -> u64 {
    file_bytes % 2
}

fn index(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests;
