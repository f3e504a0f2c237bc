//! The inputs of a decision besides the record: DRBD's state on one node, and the VM's owner.

use proto_types::{Generation, NodeId};

use super::Denied;

/// The owner of the VM at one generation of its placement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Writer {
    /// The owner.
    pub node: NodeId,
    /// The generation.
    pub generation: Generation,
}

/// The state of a backing disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Disk {
    /// The disk has failed or is not attached.
    Detached,
    /// The copy is new, outdated or the target of an unfinished resync.
    Inconsistent,
    /// The copy is consistent, but since it was attached, as at every boot, it has neither been
    /// compared with the other copy nor been promoted. This holds even if DRBD reports `UpToDate`,
    /// as it does next to a diskless peer.
    Reattached,
    /// DRBD reports `UpToDate`, and the copy is not [`Disk::Reattached`].
    UpToDate,
}

/// The state of the replication link, as one node sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Link {
    /// DRBD neither makes nor accepts a connection.
    StandAlone,
    /// DRBD may connect at any moment.
    Connecting,
    /// Connected, perhaps with a resync. The peer may already have given up the connection.
    Connected {
        /// The peer's disk. The target of a resync is inconsistent until this node sees the end.
        peer: Disk,
        /// Whether the peer is primary.
        peer_is_primary: bool,
    },
}

/// DRBD's state on one node, read after the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct View {
    /// The node.
    pub node: NodeId,
    /// The generation for which the node acts: that of its VM process, if it has one.
    pub generation: Generation,
    /// Whether the node is primary.
    pub is_primary: bool,
    /// The node's backing disk.
    pub disk: Disk,
    /// The node's end of the link.
    pub link: Link,
}

impl View {
    pub(super) fn require_writer(&self, writer: Writer) -> Result<(), Denied> {
        let own = Writer { node: self.node, generation: self.generation };
        if own == writer { Ok(()) } else { Err(Denied::NotWriter) }
    }

    pub(super) fn require_stand_alone(&self) -> Result<(), Denied> {
        if self.link == Link::StandAlone { Ok(()) } else { Err(Denied::NotStandAlone) }
    }

    pub(super) fn require_in_sync(&self) -> Result<(), Denied> {
        match (self.disk, self.link) {
            (Disk::UpToDate, Link::Connected { peer: Disk::UpToDate, .. }) => Ok(()),
            _ => Err(Denied::NotInSync),
        }
    }
}
