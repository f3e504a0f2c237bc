//! What to do when a copy is lost: record a failed disk, replace the copy, or accept data loss.

use proto_types::NodeId;

use super::{Change, Copies, Denied, Disk, Replica, Standing, View};

/// Records that the backing disk on `node` has failed. Safety does not depend on this commit.
///
/// The copy does not become stale: the other disk may have failed earlier, unrecorded.
pub fn note_failed_disk(copies: &Copies, node: NodeId) -> Result<Change, Denied> {
    match copies.standings(node)? {
        (Standing::Current, Standing::Current) => {
            Ok(copies.set(node, Standing::Unconfirmed, Standing::Current))
        }
        (Standing::Current, _) => Err(Denied::LastCopy),
        (Standing::Unconfirmed | Standing::Stale, _) => Err(Denied::NotCurrent),
    }
}

/// Replaces the copy on `old` by an empty one on `new`, which may be the same node.
///
/// Only a stale copy is known to hold no write that the other lacks. To replace another, the VM's
/// owner first commits `write_alone`.
pub fn replace(copies: &Copies, old: NodeId, new: NodeId) -> Result<Change, Denied> {
    if copies.standings(old)?.0 != Standing::Stale {
        return Err(Denied::NotStale);
    }
    if new != old && copies.standings(new).is_ok() {
        return Err(Denied::HasCopy);
    }
    let moved = |replica: Replica| Replica { node: new, ..replica };
    Ok(copies.change(copies.replicas.map(|it| if it.node == old { moved(it) } else { it })))
}

/// Makes a copy the only current one, whatever it lacks. **This can lose acknowledged writes**, so
/// it is only for an operator's explicit command.
///
/// The other node must be fenced, and the change belongs in the transaction that makes this node
/// the VM's owner. The node must start a new DRBD data generation before it connects.
pub fn start_from_stale(copies: &Copies, view: View) -> Result<Change, Denied> {
    copies.standings(view.node)?;
    view.require_stand_alone()?;
    match view.disk {
        Disk::Reattached | Disk::UpToDate => {
            Ok(copies.set(view.node, Standing::Current, Standing::Stale))
        }
        // A partly resynchronized copy is not a state that the disk ever had.
        Disk::Detached | Disk::Inconsistent => Err(Denied::NoData),
    }
}
