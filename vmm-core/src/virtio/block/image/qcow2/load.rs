//! Reading all tables of a qcow2 image. Each place that they lead to must be in the file, and nobody else's: then no write
//! to the disk can reach a table, the header, or another part of the disk. The file may end in its last cluster, behind what
//! is needed of that: so QEMU leaves it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::Mutex;
use std::sync::atomic::AtomicU32;

use super::header::{COPIED, Qcow2Header, cut_off, damaged, foreign};
use super::{Growth, Map, index, rest};
use crate::virtio::block::image::check;

/// Clusters of a file: while it is checked, each takes a bit of memory.
pub(super) const FILE_CLUSTERS_MAX: u64 = 1 << 24;
/// Bits of an entry that are an offset in the file.
const OFFSET: u64 = 0x00ff_ffff_ffff_fe00;
/// An entry that says so of a cluster without a place.
const ZERO: u64 = 1;

pub(super) fn read(file: &File, header: &Qcow2Header) -> io::Result<Map> {
    // First: what is behind the end that this machine knows cannot be read.
    let length = length(file)?;
    if Qcow2Header::read(file)? != *header {
        return Err(io::Error::other(
            "another program changed it while it was being read: try again",
        ));
    }
    let size = header.cluster_bytes();
    let mut taken = Taken::new(length - rest(length), size)?;
    taken.add_all(0, 1)?;
    taken.add_all(header.first_table, header.first_table_bytes)?;
    taken.add_all(header.refcounts, header.refcounts_bytes)?;
    let blocks = taken.clusters.div_ceil(header.block_clusters()).min(header.refcounts_bytes / 8);
    for block in numbers(file, header.refcounts, blocks)? {
        if block != 0 {
            taken.add(block, size)?;
        }
    }
    let clusters = header.clusters();
    let mut places = Vec::with_capacity(index(clusters));
    let mut tables = Vec::new();
    for entry in numbers(file, header.first_table, clusters.div_ceil(header.table_entries()))? {
        let count = (clusters - places.len() as u64).min(header.table_entries());
        let Some(at) = led_to(entry)? else {
            tables.push(0);
            places.resize_with(places.len() + index(count), AtomicU32::default);
            continue;
        };
        tables.push(taken.add(at, count * 8)?);
        for entry in numbers(file, at, count)? {
            let bytes = (header.disk_bytes() - places.len() as u64 * size).min(size);
            let place = led_to(entry)?.map_or(Ok(0), |at| taken.add(at, bytes))?;
            places.push(AtomicU32::new(place));
        }
    }
    let (end, gaps) = (taken.end, taken.gaps());
    let growth = Growth { tables, end, zeroed: end, gaps, length, begun: BTreeMap::new() };
    Ok(Map { places, growth: Mutex::new(growth) })
}

/// Bytes of the file as its storage has it. What this machine knows of that may be older than what another has written
/// last: network file systems keep it for a second and more, and with `AT_STATX_FORCE_SYNC` they ask.
fn length(file: &File) -> io::Result<u64> {
    let flags = libc::AT_EMPTY_PATH | libc::AT_STATX_FORCE_SYNC;
    // SAFETY: it is made of numbers alone, for which zero is a value.
    let mut found: libc::statx = unsafe { std::mem::zeroed() };
    // SAFETY: the path is an empty string, and the kernel writes one `statx`, which lives across the call.
    check(unsafe {
        libc::statx(file.as_raw_fd(), c"".as_ptr(), flags, libc::STATX_SIZE, &raw mut found)
    })?;
    Ok(found.stx_size)
}

/// Numbers of a table.
fn numbers(file: &File, at: u64, count: u64) -> io::Result<Vec<u64>> {
    let mut bytes = vec![0; index(count * 8)];
    file.read_exact_at(&mut bytes, at)?;
    Ok(bytes.as_chunks::<8>().0.iter().map(|number| u64::from_be_bytes(*number)).collect())
}

/// Where an entry leads to; `None`: nowhere.
fn led_to(entry: u64) -> io::Result<Option<u64>> {
    match entry {
        0 | ZERO => Ok(None),
        entry if entry & !OFFSET == COPIED => Ok(Some(entry & OFFSET)),
        _ => Err(foreign()),
    }
}

/// The clusters of a file that something lies in.
struct Taken {
    cluster_bytes: u64,
    file_bytes: u64,
    clusters: u64,
    /// A bit for each.
    words: Vec<u64>,
    /// Behind the last one.
    end: u64,
}

impl Taken {
    fn new(file_bytes: u64, cluster_bytes: u64) -> io::Result<Self> {
        let clusters = file_bytes.div_ceil(cluster_bytes);
        if clusters > FILE_CLUSTERS_MAX {
            return Err(damaged("its length"));
        }
        let words = vec![0; index(clusters.div_ceil(64))];
        Ok(Self { cluster_bytes, file_bytes, clusters, words, end: 0 })
    }

    /// Adds the cluster at an offset, of which so many bytes have to be there, one at least; gives its number.
    fn add(&mut self, at: u64, bytes: u64) -> io::Result<u32> {
        if at.saturating_add(bytes) > self.file_bytes {
            return Err(cut_off());
        }
        let cluster = at / self.cluster_bytes;
        let (word, bit) = (&mut self.words[index(cluster / 64)], 1_u64 << (cluster % 64));
        if !at.is_multiple_of(self.cluster_bytes) || *word & bit != 0 {
            return Err(damaged("one of its tables"));
        }
        *word |= bit;
        self.end = self.end.max(cluster + 1);
        u32::try_from(cluster).map_err(io::Error::other)
    }

    /// Adds all clusters of a table.
    fn add_all(&mut self, at: u64, bytes: u64) -> io::Result<()> {
        let end = at.checked_add(bytes).ok_or_else(cut_off)?;
        let size = self.cluster_bytes;
        let mut clusters = (at..end).step_by(index(size));
        clusters.try_for_each(|at| self.add(at, (end - at).min(size)).map(drop))
    }

    /// What is free before the last one.
    fn gaps(&self) -> Vec<Range<u64>> {
        let is_free = |cluster: &u64| self.words[index(cluster / 64)] >> (cluster % 64) & 1 == 0;
        let mut gaps: Vec<Range<u64>> = Vec::new();
        for cluster in (0..self.end).filter(is_free) {
            match gaps.last_mut() {
                Some(last) if last.end == cluster => last.end += 1,
                _ => gaps.push(cluster..cluster + 1),
            }
        }
        gaps
    }
}
