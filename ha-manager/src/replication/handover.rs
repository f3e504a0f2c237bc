//! What an open [handover](crate::handover) means for a replicated disk.
//!
//! The target runs the VM without reading the disk's record. So a handover opens only while both copies
//! are current, and until it is closed no commit lets a node write without the other. A source that loses
//! its peer first revokes the handover. If the message was sent, the target first becomes the owner.

use proto_types::NodeId;
use proto_types::record::Placement;

use super::{Copies, Denied, Standing, Writer};

/// Whether a handover to `target` may be opened. The transaction must compare the disk's record.
pub fn open_handover(copies: &Copies, target: NodeId) -> Result<(), Denied> {
    match copies.standings(target)? {
        (Standing::Current, Standing::Current) => Ok(()),
        _ => Err(Denied::NotCurrent),
    }
}

/// Who may give up the other copy: the VM's owner, or nobody while a handover is open.
#[must_use]
pub fn sole_writer(placement: &Placement) -> Option<Writer> {
    let owner = Writer { node: placement.owner, generation: placement.generation };
    placement.handed_to().is_none().then_some(owner)
}

/// Whether [`begin_resync`](super::begin_resync) may be committed. The transaction must compare the placement.
///
/// A source that misses the end of a resync writes alone without a commit, while the target takes its own
/// copy for up to date.
#[must_use]
pub fn may_resync(placement: &Placement) -> bool {
    placement.handed_to().is_none()
}
