//! Zeroes the range that a volume on a shared LUN grows by, in turns under the volume group's lock.
//!
//! A growth can outlive its node's ownership of the VM. Another node may then grow the volume and give the
//! range to the guest, or delete the volume and reuse its extents. Both need the lock, so each turn rereads
//! the metadata under it, and writes only above the size tag of the same LV.
//!
//! The size tag changes last, so no VM ever sees what the new extents held. After a crash the volume has its
//! old size, and the next growth starts again.

use std::time::Duration;

use proto_internal::Reason;

use super::Result;
use crate::StorageError;

/// How long a turn zeroes. A time, not a size: other operations wait equally long on slow and fast storage.
pub(super) const TURN: Duration = Duration::from_secs(5);

/// Distinguishes an LV from a later one of the same name.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Identity {
    /// Older volumes have none.
    pub(super) id: Option<String>,
    /// The device-mapper table for the new size. `None`: the LV is too small.
    pub(super) table: Option<String>,
}

#[derive(Debug)]
pub(super) struct Zeroing {
    image: String,
    identity: Identity,
    size_bytes: u64,
    /// Invariant: everything between the size tag and this offset is zero.
    zeroed_bytes: u64,
}

impl Zeroing {
    pub(super) fn new(image: String, identity: Identity, size_bytes: u64) -> Self {
        Self { image, identity, size_bytes, zeroed_bytes: 0 }
    }

    /// Returns whether the volume has its new size. The caller holds the lock, and has read `found` and
    /// `tagged_bytes` under it. `zero` gets the offset to start at, and returns the offset that it reached.
    pub(super) fn turn(
        &mut self,
        found: &Identity,
        tagged_bytes: u64,
        zero: impl FnOnce(u64) -> Result<u64>,
        retag: impl FnOnce() -> Result<()>,
    ) -> Result<bool> {
        if *found != self.identity {
            let message = format!("disk `{}` was replaced while it grew: try again", self.image);
            return Err(StorageError::refused(Reason::Conflict, message));
        }
        if tagged_bytes >= self.size_bytes {
            return Ok(true);
        }
        self.zeroed_bytes = zero(self.zeroed_bytes.max(tagged_bytes))?;
        if self.zeroed_bytes < self.size_bytes {
            return Ok(false);
        }
        retag().map(|()| true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lv(id: &str, table: &str) -> Identity {
        Identity { id: Some(id.to_owned()), table: Some(table.to_owned()) }
    }

    fn growth_to(size_bytes: u64) -> Zeroing {
        Zeroing::new("san/a".to_owned(), lv("a", "here"), size_bytes)
    }

    /// A turn that zeroes 10 bytes. Returns where it started, whether it retagged, and whether it was the last.
    fn turn(zeroing: &mut Zeroing, tagged_bytes: u64) -> (Option<u64>, bool, bool) {
        let (mut start, mut retagged) = (None, false);
        let zero = |from_bytes: u64| {
            start = Some(from_bytes);
            Ok(from_bytes + 10)
        };
        let retag = || {
            retagged = true;
            Ok(())
        };
        let is_done = zeroing.turn(&lv("a", "here"), tagged_bytes, zero, retag).unwrap();
        (start, retagged, is_done)
    }

    #[test]
    fn turns_resume_and_the_tag_changes_last() {
        let mut zeroing = growth_to(30);
        assert_eq!(turn(&mut zeroing, 10), (Some(10), false, false));
        assert_eq!(turn(&mut zeroing, 10), (Some(20), true, true));
    }

    #[test]
    fn a_range_that_another_node_gave_to_the_guest_is_not_zeroed() {
        for final_bytes in [100, 200] {
            let mut zeroing = growth_to(100);
            assert_eq!(turn(&mut zeroing, 10), (Some(10), false, false));
            assert_eq!(turn(&mut zeroing, 50), (Some(50), false, false));
            assert_eq!(turn(&mut zeroing, final_bytes), (None, false, true));
        }
    }

    #[test]
    fn a_replaced_volume_is_not_touched() {
        for found in [lv("b", "here"), lv("a", "elsewhere")] {
            let turn = growth_to(30).turn(&found, 10, |_| panic!("zeroed"), || panic!("retagged"));
            assert_eq!(turn.unwrap_err().refusal(), Some(Reason::Conflict));
        }
    }
}
