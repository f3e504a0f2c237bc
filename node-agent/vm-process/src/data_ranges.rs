//! Where the block devices that migrate with a VM have data. Only the agent can find that out.
//!
//! Writes are recorded before the agent is asked, so its ranges and the record together miss nothing.

use std::sync::mpsc::{Sender, channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use proto_internal::v1::DiskMoveRanges;
use tonic::Status;
use vmm_core::migrate::MovedDisk;

/// The phase of the progress report that asks the agent for the ranges.
pub const RANGES_WANTED: &str = "ranges";
/// The target waits twice as long for the connection. A device without ranges is read whole.
const LIMIT: Duration = Duration::from_secs(30);
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// The ID of the migration that awaits ranges, and the way to it.
type Waiting = Option<(String, Sender<DiskMoveRanges>)>;

#[derive(Debug, Default)]
pub(super) struct DataRanges(Mutex<Waiting>);

impl DataRanges {
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls `ask`, and declares the agent's answers to the images until `is_over`. The caller must
    /// end the recording of writes.
    pub(super) fn collect(
        &self,
        id: &str,
        mut disks: Vec<&MovedDisk>,
        ask: impl FnOnce(),
        is_over: impl Fn() -> bool,
    ) {
        if disks.is_empty() {
            return;
        }
        disks.iter().for_each(|disk| disk.image.start_tracking());
        let (sender, receiver) = channel();
        *self.lock() = Some((id.to_owned(), sender));
        ask();
        let begin = Instant::now();
        while !disks.is_empty() && begin.elapsed() < LIMIT && !is_over() {
            let Ok(ranges) = receiver.recv_timeout(CHECK_EVERY) else { continue };
            let is_named = |disk: &&MovedDisk| ranges.migrated_disk == Some(u32::from(disk.index));
            if let Some(found) = disks.iter().position(is_named) {
                disks.swap_remove(found).image.declare_data(&ranges.bounds);
            }
        }
        *self.lock() = None;
    }

    pub(super) fn set(&self, ranges: DiskMoveRanges) -> Result<(), Status> {
        if !ranges.bounds.len().is_multiple_of(2) || !ranges.bounds.is_sorted() {
            return Err(Status::invalid_argument("the ranges are not ascending pairs"));
        }
        let waiting = self.lock();
        let sender = waiting.as_ref().filter(|(id, _)| *id == ranges.id);
        let sent = sender.and_then(|(_, sender)| sender.send(ranges).ok());
        sent.ok_or_else(|| Status::failed_precondition("no migration awaits these ranges"))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use vmm_core::virtio::Image;

    use super::*;

    #[test]
    fn ranges_count_only_for_the_migration_that_awaits_them() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(1 << 20).unwrap();
        let image = Arc::new(Image::from_file(file, Path::new("disk"), false).unwrap());
        let (disk, waiting) = (MovedDisk { index: 3, image }, DataRanges::default());
        let set = |id: &str, index: u32, bounds: [u64; 2]| {
            let (id, bounds) = (id.to_owned(), bounds.to_vec());
            waiting.set(DiskMoveRanges { id, bounds, migrated_disk: Some(index) }).is_ok()
        };
        assert!(!set("m", 3, [0, 4096]), "they are older than the record of writes");
        let ask = || {
            disk.image.write_at(8 * 4096, &[1]).unwrap();
            assert!(!set("earlier", 3, [0, 4096]) && !set("m", 3, [4096, 0]));
            assert!(set("m", 2, [0, 4096]) && set("m", 3, [4096, 8192]));
        };
        waiting.collect("m", vec![&disk], ask, || false);
        assert_eq!(disk.image.take_written_runs(), [1..2, 8..9]);
        assert!(!set("m", 3, [0, 4096]));
    }
}
