//! How a copy becomes current again: attach, connect, resync, mark.

use proto_types::NodeId;

use super::{Change, Copies, Denied, Disk, Link, Standing, View};

/// The decision to leave `StandAlone`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Connect {
    /// To be committed first. It also cancels a `write_alone` whose outcome is unknown.
    pub change: Change,
    /// Whether to connect with `--discard-my-data`, so that this copy loses a split brain.
    pub discard_my_data: bool,
}

/// Whether the node may attach its backing disk. This needs no commit.
///
/// The disk may lack writes, so no primary may read it before DRBD has compared the copies.
pub fn attach(view: View) -> Result<(), Denied> {
    match (view.link, view.is_primary) {
        (Link::Connected { peer: Disk::UpToDate, .. }, _) => Ok(()),
        (Link::Connected { .. }, _) => Err(Denied::NotStandAlone),
        (Link::StandAlone | Link::Connecting, true) => Err(Denied::IsPrimary),
        (Link::StandAlone | Link::Connecting, false) => Ok(()),
    }
}

/// Lets the node leave `StandAlone`.
///
/// The node of a stale copy goes first, as a secondary. Until then its peer stays `StandAlone`: a
/// frozen primary resumes I/O when it reconnects, even on stale data if the peer has no disk.
pub fn connect(copies: &Copies, view: View) -> Result<Connect, Denied> {
    view.require_stand_alone()?;
    let (own, peer) = match copies.standings(view.node)? {
        (_, Standing::Stale) => return Err(Denied::PeerIsStale),
        (Standing::Stale, _) if view.is_primary => return Err(Denied::IsPrimary),
        (Standing::Stale, peer) => (Standing::Unconfirmed, peer),
        standings => standings,
    };
    let discard_my_data = own != Standing::Current;
    Ok(Connect { change: copies.set(view.node, own, peer), discard_my_data })
}

/// Lets a resync start from `source`, which DRBD has chosen by comparing the copies.
///
/// The target must not be current. It sees the end of the resync before the source does, and a
/// source that loses the link in between writes on without calling the fence handler.
pub fn begin_resync(copies: &Copies, source: NodeId) -> Result<Change, Denied> {
    match copies.standings(source)? {
        (Standing::Stale, _) | (_, Standing::Stale) => Err(Denied::NotInSync),
        _ => Ok(copies.set(source, Standing::Current, Standing::Unconfirmed)),
    }
}

/// Records that both copies are current.
///
/// Only the node of the current copy can tell. The other node may not have noticed that the
/// connection is lost, or may have seen the end of a resync that the source has missed. If the
/// connection is lost later, `write_alone` either cancels this change or follows it.
pub fn mark_current(copies: &Copies, view: View) -> Result<Change, Denied> {
    view.require_in_sync()?;
    match copies.standings(view.node)? {
        (Standing::Current, Standing::Stale) => Err(Denied::NotInSync),
        (Standing::Current, _) => Ok(copies.set(view.node, Standing::Current, Standing::Current)),
        (Standing::Unconfirmed | Standing::Stale, _) => Err(Denied::NotCurrent),
    }
}
