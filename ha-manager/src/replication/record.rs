//! The record of a disk's two copies, and the changes that decisions propose to it.

use proto_types::NodeId;

/// Counts the committed changes of one record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Epoch(pub u64);

/// What the record knows about a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Standing {
    /// The copy has every acknowledged write, unless its backing disk has failed since.
    Current,
    /// The copy may be connected. It may lack acknowledged writes, or be the only one with some.
    Unconfirmed,
    /// The copy is not connected, and the other copy has every acknowledged write.
    Stale,
}

/// One copy of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Replica {
    /// The node that stores the copy.
    pub node: NodeId,
    /// What is known about the copy.
    pub standing: Standing,
}

/// The record of a replicated disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Copies {
    /// Invariant: the nodes differ, and at least one copy is current.
    pub replicas: [Replica; 2],
    /// Every change raises the epoch, also one that keeps the standings. This cancels all changes
    /// that are still in flight.
    pub epoch: Epoch,
}

/// A decision that takes effect only if it is committed to the record from which it was made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[must_use = "a change has no effect until it is committed"]
pub struct Change {
    read: Epoch,
    replicas: [Replica; 2],
}

/// Why a decision or a commit is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    #[error("the node has no copy of the disk")]
    NoCopy,
    #[error("the node already has a copy of the disk")]
    HasCopy,
    #[error("the node does not own the VM at this generation")]
    NotWriter,
    #[error("the copy is not recorded as current")]
    NotCurrent,
    #[error("the copy is not recorded as stale")]
    NotStale,
    #[error("the backing disk is detached or inconsistent")]
    NoData,
    #[error("the copy was reattached and may lack writes; connect it to the other copy")]
    Reattached,
    #[error("the node must disconnect from the other copy first")]
    NotStandAlone,
    #[error("the copies are not connected and in sync")]
    NotInSync,
    #[error("the node must become secondary first")]
    IsPrimary,
    #[error("the other copy is stale; its node must connect first")]
    PeerIsStale,
    #[error("the other node is still primary")]
    PeerIsPrimary,
    #[error("the disk has no other current copy")]
    LastCopy,
    #[error("the record has changed; read it and decide again")]
    Superseded,
}

impl Copies {
    /// The record of a new disk whose data is on `first`.
    pub fn new(first: NodeId, second: NodeId) -> Result<Self, Denied> {
        if first == second {
            return Err(Denied::HasCopy);
        }
        let replicas = [
            Replica { node: first, standing: Standing::Current },
            Replica { node: second, standing: Standing::Stale },
        ];
        Ok(Self { replicas, epoch: Epoch(0) })
    }

    /// The record after `change`. The store's transaction must make the same comparison.
    pub fn apply(&self, change: Change) -> Result<Self, Denied> {
        if change.read != self.epoch {
            return Err(Denied::Superseded);
        }
        Ok(Self { replicas: change.replicas, epoch: Epoch(self.epoch.0 + 1) })
    }

    /// The standings of the copy on `node` and of the other copy.
    pub fn standings(&self, node: NodeId) -> Result<(Standing, Standing), Denied> {
        match self.replicas {
            [own, peer] | [peer, own] if own.node == node => Ok((own.standing, peer.standing)),
            _ => Err(Denied::NoCopy),
        }
    }

    /// Proposes standings for the copy on `node` and for the other copy.
    pub(super) fn set(&self, node: NodeId, own: Standing, peer: Standing) -> Change {
        self.change(self.replicas.map(|replica| Replica {
            standing: if replica.node == node { own } else { peer },
            ..replica
        }))
    }

    pub(super) fn change(&self, replicas: [Replica; 2]) -> Change {
        debug_assert!(replicas[0].node != replicas[1].node);
        debug_assert!(replicas.iter().any(|replica| replica.standing == Standing::Current));
        Change { read: self.epoch, replicas }
    }
}
