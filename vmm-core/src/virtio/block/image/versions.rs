//! The dirty map for backups: a version for each 4 MiB segment of a disk.
//!
//! A write sets its segments to [`CHANGED`]. A backup gives every changed segment a new version. A backup therefore
//! clears nothing that it would have to give back if it fails, and one map serves any number of repositories.
//!
//! Invariant: a segment that has the same version at two times has the same bytes at both.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLockReadGuard, RwLockWriteGuard, Weak};

use super::Image;
use super::capture::Capture;

/// The unit in which changes are tracked for backups.
pub const SEGMENT_BYTES: u64 = 4 << 20;
/// The version of a segment that no backup has seen as it is now.
const CHANGED: u64 = 0;

/// What an image does for backups.
#[derive(Debug, Default)]
pub(super) struct Tracking {
    /// Empty: nothing is known, and nothing is tracked.
    versions: Vec<AtomicU64>,
    pub(super) capture: Weak<Capture>,
}

/// A copy of the versions of a disk's segments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Versions(Vec<u64>);

/// The distinct versions, then the runs: an index into the former, and a length.
type Encoded = (Vec<u64>, Vec<(usize, usize)>);

impl Versions {
    /// The versions of a disk of this size of which nothing is known.
    #[must_use]
    pub fn unknown(disk_bytes: u64) -> Self {
        Self(vec![CHANGED; segments(disk_bytes)])
    }

    /// Gives each changed segment `version`, which this disk must never have had.
    pub fn settle(&mut self, version: u64) {
        self.0.iter_mut().filter(|it| **it == CHANGED).for_each(|it| *it = version);
    }

    /// Follows a disk that has grown. Its whole segments keep their versions.
    pub fn grow(&mut self, from_bytes: u64, to_bytes: u64) {
        self.0.truncate(segments(from_bytes - from_bytes % SEGMENT_BYTES));
        self.0.resize(segments(to_bytes), CHANGED);
    }

    /// The version of each segment; `None` if one is not [settled](Self::settle).
    #[must_use]
    pub fn into_settled(self) -> Option<Vec<u64>> {
        (!self.0.contains(&CHANGED)).then_some(self.0)
    }

    /// Encodes them. To stay within `max_bytes`, groups of segments with mixed versions are marked as changed.
    #[must_use]
    pub fn encode(&self, max_bytes: usize) -> Vec<u8> {
        let mut group = 1;
        loop {
            let encoded = postcard::to_vec(&self.runs(group)).unwrap_or_default();
            if encoded.len() <= max_bytes || group >= self.0.len() {
                return encoded;
            }
            group *= 2;
        }
    }

    fn runs(&self, group: usize) -> Encoded {
        let (mut distinct, mut runs): Encoded = (Vec::new(), Vec::new());
        let (mut indices, mut last) = (BTreeMap::new(), None);
        for chunk in self.0.chunks(group) {
            let is_uniform = chunk.iter().all(|version| *version == chunk[0]);
            let version = if is_uniform { chunk[0] } else { CHANGED };
            if last.replace(version) == Some(version)
                && let Some((_, length)) = runs.last_mut()
            {
                *length += chunk.len();
                continue;
            }
            let index = *indices.entry(version).or_insert_with(|| {
                distinct.push(version);
                distinct.len() - 1
            });
            runs.push((index, chunk.len()));
        }
        (distinct, runs)
    }

    /// `None`: the bytes are not the versions of a disk of this size.
    #[must_use]
    pub fn decode(bytes: &[u8], disk_bytes: u64) -> Option<Self> {
        let (distinct, runs): Encoded = postcard::from_bytes(bytes).ok()?;
        let (count, mut versions) = (segments(disk_bytes), Vec::<u64>::new());
        for (index, length) in runs {
            let end = versions.len().checked_add(length).filter(|end| *end <= count)?;
            versions.resize(end, *distinct.get(index)?);
        }
        (versions.len() == count).then_some(Self(versions))
    }
}

pub(super) fn segments(bytes: u64) -> usize {
    usize::try_from(bytes.div_ceil(SEGMENT_BYTES)).unwrap_or(usize::MAX)
}

impl Image {
    /// Begins the [`stamp`](Self::stamp) of a block device.
    pub const DEVICE_STAMP: &str = "device ";

    pub(super) fn tracking(&self) -> RwLockReadGuard<'_, Tracking> {
        self.tracking.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn tracking_mut(&self) -> RwLockWriteGuard<'_, Tracking> {
        self.tracking.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// The present versions; `None`: changes are not tracked.
    #[must_use]
    pub fn versions(&self) -> Option<Versions> {
        let tracking = self.tracking();
        let versions = tracking.versions.iter().map(|version| version.load(Ordering::SeqCst));
        (!tracking.versions.is_empty()).then(|| Versions(versions.collect()))
    }

    /// Tracks changes from these versions on. No write may be under way.
    pub fn set_versions(&self, versions: &Versions) {
        let fits = versions.0.len() == segments(self.bytes());
        let versions = versions.0.iter().filter(|_| fits).copied().map(AtomicU64::new).collect();
        self.tracking_mut().versions = versions;
    }

    /// Makes the next backup read the whole disk.
    pub(super) fn forget_versions(&self) {
        self.tracking_mut().versions = Vec::new();
    }

    /// As [`Versions::grow`], once the disk has its new size.
    pub(super) fn grow_versions(&self, from_bytes: u64) {
        let versions = &mut self.tracking_mut().versions;
        if !versions.is_empty() {
            versions.truncate(segments(from_bytes - from_bytes % SEGMENT_BYTES));
            versions.resize_with(segments(self.bytes()), || AtomicU64::new(CHANGED));
        }
    }

    /// Must precede every change of the disk's bytes. Never fails: if the old bytes cannot be kept, the backup does.
    pub(super) fn before_change(&self, offset: u64, length: u64) {
        if length == 0 {
            return;
        }
        let capture: Option<Arc<Capture>> = {
            let tracking = self.tracking();
            let first = usize::try_from(offset / SEGMENT_BYTES).unwrap_or(usize::MAX);
            let end = segments(offset.saturating_add(length)).min(tracking.versions.len());
            for version in tracking.versions.get(first..end).unwrap_or_default() {
                // A store alone would move the cache line between the threads at each write.
                if version.load(Ordering::SeqCst) != CHANGED {
                    version.store(CHANGED, Ordering::SeqCst);
                }
            }
            tracking.capture.upgrade()
        };
        if let Some(capture) = capture {
            capture.preserve(offset, length);
        }
    }

    /// Text that differs once a file has been written, resized or replaced. A block device has only its size to show.
    ///
    /// # Errors
    /// What fstat says.
    pub fn stamp(&self) -> io::Result<String> {
        let disk =
            format!("{} {}", if self.qcow2.is_some() { "qcow2" } else { "raw" }, self.bytes());
        if self.is_device {
            return Ok(format!("{}{disk}", Self::DEVICE_STAMP));
        }
        let file = self.file.metadata()?;
        let modified = format!("{}.{}", file.mtime(), file.mtime_nsec());
        let changed = format!("{}.{}", file.ctime(), file.ctime_nsec());
        Ok(format!("file {disk} {} {} {modified} {changed}", file.ino(), file.len()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn encoding_keeps_a_version_or_marks_it_changed(
            versions in proptest::collection::vec(0..4_u64, 1..200),
            max_bytes in 16..100_usize,
        ) {
            let bytes = versions.len() as u64 * SEGMENT_BYTES - 512;
            let versions = Versions(versions);
            let exact = versions.encode(usize::MAX);
            prop_assert_eq!(Versions::decode(&exact, bytes), Some(versions.clone()));
            prop_assert_eq!(Versions::decode(&exact, bytes + SEGMENT_BYTES), None);
            prop_assert_eq!(Versions::decode(&exact, bytes.saturating_sub(SEGMENT_BYTES)), None);
            let short = versions.encode(max_bytes);
            prop_assert!(short.len() <= max_bytes);
            let coarse = Versions::decode(&short, bytes).unwrap();
            for (coarse, exact) in coarse.0.iter().zip(&versions.0) {
                prop_assert!(coarse == exact || *coarse == CHANGED);
            }
        }
    }
}
