//! Grows a volume. The record's size rises only when every copy that may be connected has the room,
//! and DRBD exposes the new part only after that.

use std::time::{Duration, Instant};

use cluster::{Consistency, Txn};
use ha_manager::replication::{Denied, Standing};
use proto_internal::Reason;

use super::backing::Backing;
use super::device::{self, Connection, Device};
use super::record::VolumeRecord;
use super::resource::Resource;
use super::turn::{Seen, Turn};
use super::{Result, volumes};
use crate::block::Context;
use crate::{StorageError, loop_device, space};

const LIMIT: Duration = Duration::from_secs(20);
/// The peer fills the new part of an LV with zeros, at least this fast.
const ZEROED_BYTES_PER_SECOND: u64 = 20 << 20;
const POLL_EVERY: Duration = Duration::from_millis(100);

/// Extends this node's copy below DRBD.
pub(super) fn extend(resource: &Resource, backing: &Backing, size_bytes: u64) -> Result<()> {
    backing.extend(size_bytes)?;
    let control = resource.control()?;
    // The loop device exists only while the disk is attached.
    control.check_usable()?;
    let data_loop = control.session.as_ref().and_then(|session| session.data_loop.as_deref());
    data_loop.map_or(Ok(()), loop_device::update_size)
}

pub(super) fn grow(context: &Context, name: &str, size_bytes: u64) -> Result<()> {
    volumes::check_size(context, name, size_bytes)?;
    let (record, _) = volumes::require(context, name, Consistency::Linearizable)?;
    let added_bytes = size_bytes.saturating_sub(record.size_bytes);
    let seen = Turn::take(context, name, record.minor).read_as_primary()?;
    if added_bytes > 0 {
        let nodes = [seen.own.node, seen.peer.node];
        space::check_promise(context, &context.reference(name), &nodes, added_bytes)?;
        // Not during the turn: the loss of the peer must be handled meanwhile.
        extend(Resource::of(record.minor), &seen.backing, size_bytes)?;
    }
    let zeroing =
        if seen.backing.is_thick_lv() { added_bytes / ZEROED_BYTES_PER_SECOND } else { 0 };
    let limit = LIMIT + Duration::from_secs(zeroing);
    let (mut last, mut progress_at) = (seen.device, Instant::now());
    while device::size_bytes(record.minor) < size_bytes {
        // DRBD cannot resize during a resync, so the limit runs only while that makes no progress.
        let now = Device::read(record.minor)?;
        let is_queued = now.is_paused || now.is_paused_by_peer;
        if now.connection == Connection::Resync && (now != last || is_queued) {
            (last, progress_at) = (now, Instant::now());
        }
        let mut turn = Turn::take(context, name, record.minor);
        turn.ask_for_growth(size_bytes, progress_at.elapsed() >= limit)?;
        drop(turn);
        std::thread::sleep(POLL_EVERY);
    }
    Ok(())
}

impl Turn<'_> {
    fn read_as_primary(&mut self) -> Result<Seen> {
        let seen = self.read()?.ok_or_else(|| self.denied(Denied::NoCopy))?;
        if seen.device.is_primary { Ok(seen) } else { Err(self.denied(Denied::NotWriter)) }
    }

    fn cannot_grow(&self, why: &str) -> StorageError {
        let (image, pool) = (self.context.reference(self.name), &self.context.name);
        let message =
            format!("cannot grow `{image}`: {why} (see `clusterctl storage show {pool}`)");
        StorageError::refused(Reason::DiskDegraded, message)
    }

    fn ask_for_growth(&mut self, size_bytes: u64, is_late: bool) -> Result<()> {
        let seen = self.read_as_primary()?;
        let unasked = VolumeRecord { grow_to_bytes: None, ..seen.record.clone() };
        let record = if seen.record.size_bytes >= size_bytes {
            if is_late {
                return Err(self.cannot_grow("it gets the new size once its copies are in sync"));
            }
            return self.advance().map(drop);
        } else if is_late {
            // On a conflict the peer may just have confirmed.
            if self.commit(&seen, &unasked, Txn::new())? {
                return Err(self.cannot_grow(match seen.device.connection {
                    Connection::Connected => "the other node did not make room for it",
                    _ => "its copies are being synchronized or compared; try again afterwards",
                }));
            }
            return Ok(());
        } else if seen.peer.standing == Standing::Stale {
            VolumeRecord { size_bytes, ..unasked }
        } else {
            VolumeRecord { grow_to_bytes: Some(size_bytes), ..unasked }
        };
        if record != seen.record {
            self.commit(&seen, &record, Txn::new())?;
        }
        Ok(())
    }
}
