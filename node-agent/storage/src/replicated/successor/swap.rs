//! The transaction that puts a successor in its disk's place.

use std::time::SystemTime;

use cluster::{Consistency, Txn};
use proto::keys;

use super::{Attempt, Goal, NEW, OLD, TRIES, contended, is_conversion_wanted, want_conversion};
use crate::block::Hold;
use crate::replicated::record::VolumeRecord;
use crate::replicated::turn::{Seen, Turn};
use crate::replicated::{Result, device, to_json, volumes};

impl Attempt {
    /// Both volumes must have the same durable content, and nothing may write to them. After an
    /// error, only [`settle`](super::settle) tells whether the swap has happened.
    pub fn swap(&self) -> Result<()> {
        let context = &self.context;
        let (successor, _) = volumes::require(context, &self.volume, Consistency::Linearizable)?;
        let mut old = Turn::take(context, &self.name, self.original.minor);
        let mut new = Turn::take(context, &self.volume, successor.minor);
        for _ in 0..TRIES {
            let disk = old.read()?.ok_or_else(|| self.interrupted("was replaced meanwhile"))?;
            let filled = new.read()?.ok_or_else(|| self.degraded())?;
            let txn = self.transaction(&disk, &filled)?;
            new.memory.caught_up = false;
            if old.commit(&disk, &inherit(&disk.record, &filled.record, self.goal), txn)? {
                // The control loop would do this too, but the disk may be needed before that.
                old.resource.control()?.change(|session| session.name = self.former_name())?;
                new.resource.control()?.change(|session| session.name.clone_from(&self.name))?;
                Hold::note_replaced(&context.name, &self.name, &device::path(successor.minor));
                return Ok(());
            }
        }
        Err(contended(context, &self.name))
    }

    fn former_name(&self) -> String {
        self.volume.replace(NEW, OLD)
    }

    /// All but the write of the disk's own record.
    fn transaction(&self, disk: &Seen, filled: &Seen) -> Result<Txn> {
        self.check_named_by(&disk.record)?;
        let mut txn = self.while_writer(disk)?;
        // A released device has completed writes that it never stored.
        let is_sound = filled.session.as_ref().is_some_and(|session| !session.released);
        if !is_sound || !filled.device.is_in_sync() || !self.is_redundant(&filled.record) {
            return Err(self.degraded());
        }
        // A failover to the node that loses its copy compares the placement, so only one succeeds.
        if let (Some(vm), Some((placement, _))) = (&disk.record.vm, &disk.placement) {
            let now = humantime::format_rfc3339_seconds(SystemTime::now());
            let (image, mut placement) = (self.context.reference(&self.name), placement.clone());
            placement.note(match self.goal {
                Goal::Move(_) => format!("{now} the second copy of disk {image} was moved"),
                Goal::Convert => format!("{now} disk {image} was converted to a thin volume"),
            });
            txn = txn.put(keys::placement(vm), to_json(&placement)?);
        }
        let key = |name: &str| VolumeRecord::key(&self.context.name, name);
        let former = VolumeRecord {
            successor: None,
            move_to: None,
            verify_wanted: false,
            ..disk.record.clone()
        };
        Ok(txn
            .if_revision(key(&self.volume), filled.revision)
            .delete(key(&self.volume))
            .put(key(&self.former_name()), to_json(&former)?))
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
    use proto::NodeId;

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
