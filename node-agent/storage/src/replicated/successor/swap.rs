//! The transaction that puts a successor in its disk's place.

use std::time::{Duration, Instant, SystemTime};

use cluster::{Consistency, Txn};
use proto_types::keys;

use super::{Attempt, Goal, NEW, OLD, contended, is_conversion_wanted, update, want_conversion};
use crate::block::Hold;
use crate::replicated::record::VolumeRecord;
use crate::replicated::turn::{Seen, Turn};
use crate::replicated::{Result, device, to_json, volumes};

const FLUSH_POLL: Duration = Duration::from_millis(20);
/// The VM is paused meanwhile. All but its last writes were flushed during the copy.
const FLUSH_LIMIT: Duration = Duration::from_secs(10);

/// Replaces the disks of one VM all at once. Each successor must have its disk's content, and nothing
/// may write to either. After an error, only [`settle`](super::settle) tells whether that has happened.
pub fn swap(attempts: &[Attempt]) -> Result<()> {
    let Some(first) = attempts.first() else { return Ok(()) };
    if attempts.iter().any(|it| it.original.vm != first.original.vm) {
        return Err(first.interrupted("was given to another VM meanwhile"));
    }
    if first.user.is_some() {
        attempts.iter().try_for_each(Attempt::ask_for_flush)?;
    }
    let minors = attempts.iter().map(Attempt::await_flush).collect::<Result<Vec<_>>>()?;
    let mut pairs: Vec<_> =
        attempts.iter().zip(minors).map(|(it, minor)| Pair::take(it, minor)).collect();
    cluster::retry_cas!(contended(&first.context, &first.name), {
        if first.context.commit(transaction(&mut pairs)?)? {
            return pairs.iter().try_for_each(Pair::rename);
        }
    })
}

fn transaction(pairs: &mut [Pair<'_>]) -> Result<Txn> {
    let (mut txn, mut guarded) = (Txn::new(), None);
    for (index, pair) in pairs.iter_mut().enumerate() {
        let (attempt, (disk, filled)) = (pair.attempt, pair.read()?);
        let guard = attempt.while_writer(&disk)?;
        // The placement that was read first is compared, so the later reads saw the same.
        if index == 0 {
            (txn, guarded) = (guard, disk.record.vm.clone().zip(disk.placement.clone()));
        }
        if let Some((_, (placement, _))) = &mut guarded {
            placement.note(attempt.event());
        }
        let key = |name: &str| VolumeRecord::key(&attempt.context.name, name);
        let record = inherit(&disk.record, &filled.record, attempt.goal);
        let former =
            VolumeRecord { successor: None, move_to: None, verify_wanted: false, ..disk.record };
        txn = txn
            .if_revision(key(&attempt.name), disk.revision)
            .if_revision(key(&attempt.volume), filled.revision)
            .put(key(&attempt.name), to_json(&record)?)
            .put(key(&attempt.former_name()), to_json(&former)?)
            .delete(key(&attempt.volume));
    }
    // A failover to the node that loses its copy compares the placement, so only one succeeds.
    if let Some((vm, (placement, _))) = &guarded {
        txn = txn.put(keys::placement(vm), to_json(placement)?);
    }
    Ok(txn)
}

/// The turns of a disk and of its successor.
struct Pair<'a> {
    attempt: &'a Attempt,
    old: Turn<'a>,
    new: Turn<'a>,
}

impl<'a> Pair<'a> {
    fn take(attempt: &'a Attempt, new_minor: u32) -> Self {
        let old = Turn::take(&attempt.context, &attempt.name, attempt.original.minor);
        Self { attempt, old, new: Turn::take(&attempt.context, &attempt.volume, new_minor) }
    }

    /// Reads both for a commit. Fails unless the successor is wanted and whole.
    fn read(&mut self) -> Result<(Seen, Seen)> {
        let attempt = self.attempt;
        let disk = self.old.read()?.ok_or_else(|| attempt.interrupted("was replaced meanwhile"))?;
        let filled = self.new.read()?.ok_or_else(|| attempt.degraded())?;
        (self.old.memory.caught_up, self.new.memory.caught_up) = (false, false);
        attempt.check_named_by(&disk.record)?;
        // A released device has completed writes that it never stored.
        let is_sound = filled.session.as_ref().is_some_and(|session| !session.released);
        if !is_sound || !filled.device.is_in_sync() || !attempt.is_redundant(&filled.record) {
            return Err(attempt.degraded());
        }
        Ok((disk, filled))
    }

    /// The control loop would do this too, but the disk may be needed before that.
    fn rename(&self) -> Result<()> {
        let Self { attempt, old, new } = self;
        old.resource.control()?.change(|session| session.name = attempt.former_name())?;
        new.resource.control()?.change(|session| session.name.clone_from(&attempt.name))?;
        Hold::note_replaced(
            &attempt.context.name,
            &attempt.name,
            &device::path(new.resource.minor),
        );
        Ok(())
    }
}

impl Attempt {
    /// DRBD completes a flush without waiting for the peer. The peer's control loop flushes a copy that
    /// is marked as after a resync.
    fn ask_for_flush(&self) -> Result<()> {
        let mark = |record: &mut VolumeRecord| {
            record.copies.iter_mut().for_each(|copy| copy.unflushed |= copy.node == self.second);
        };
        update(&self.context, &self.volume, mark).map(drop)
    }

    /// Returns the successor's minor once both of its copies are durable.
    fn await_flush(&self) -> Result<u32> {
        let began = Instant::now();
        while began.elapsed() < FLUSH_LIMIT {
            let (record, _) =
                volumes::require(&self.context, &self.volume, Consistency::Linearizable)?;
            if !self.is_redundant(&record) {
                break;
            }
            if record.copies.iter().all(|copy| !copy.unflushed) {
                return Ok(record.minor);
            }
            std::thread::sleep(FLUSH_POLL);
        }
        Err(self.degraded())
    }

    fn former_name(&self) -> String {
        self.volume.replace(NEW, OLD)
    }

    fn event(&self) -> String {
        let (now, image) = (humantime::format_rfc3339_seconds(SystemTime::now()), self.image());
        match self.goal {
            Goal::Move(_) => format!("{now} the second copy of disk {image} was moved"),
            Goal::Convert => format!("{now} disk {image} was converted to a thin volume"),
        }
    }
}

/// The successor's record, with the requests that it does not fulfil.
fn inherit(disk: &VolumeRecord, successor: &VolumeRecord, goal: Goal) -> VolumeRecord {
    let mut record = VolumeRecord {
        vm: disk.vm.clone(),
        move_to: disk.move_to.filter(|to| goal != Goal::Move(*to)),
        verify_wanted: disk.verify_wanted,
        ..successor.clone()
    };
    want_conversion(&mut record, is_conversion_wanted(disk));
    record
}

#[cfg(test)]
mod tests {
    use proto_types::NodeId;

    use super::*;

    #[test]
    fn a_request_that_came_during_the_copy_is_kept() {
        let (a, b, c) = (NodeId(1), NodeId(2), NodeId(3));
        let mut disk =
            VolumeRecord { move_to: Some(c), ..VolumeRecord::new("x", 1000, 4096, a, b) };
        want_conversion(&mut disk, true);
        let moved = inherit(&disk, &VolumeRecord::new("y", 1001, 4096, a, c), Goal::Move(c));
        assert!(moved.id == "y" && moved.move_to.is_none() && is_conversion_wanted(&moved));
        let thin = VolumeRecord { thin: true, ..VolumeRecord::new("y", 1001, 4096, a, b) };
        let converted = inherit(&disk, &thin, Goal::Convert);
        assert_eq!((converted.move_to, converted.successor), (Some(c), None));
    }
}
