//! The stored record of a replicated volume. Every transaction on it compares its revision.

use std::ops::RangeInclusive;
use std::time::{SystemTime, UNIX_EPOCH};

use ha_manager::replication::{self, Change, Copies, Denied, Epoch, Replica, Standing};
use proto_types::record::Unknown;
use proto_types::{Name, NodeId};
use serde::{Deserialize, Serialize};

pub(super) use super::lineage::snapshot_volume;
pub use super::lineage::{SnapshotRecord, Transfer};
use super::successor::Successor;

/// The prefix of all volume records. The rest of a key is the volume's `pool/name`.
pub const VOLUMES: &str = proto_types::keys::VOLUMES;
/// The DRBD minors that volumes use.
pub const MINORS: RangeInclusive<u32> = 1000..=1999;
/// A restore adds this to the node ids in a record, because the new cluster gives its ids out again.
pub const FORMER_NODES: u64 = 1 << 32;
const FIRST_PORT: u16 = 7800;

/// A volume of a replicated pool, and where its two copies are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeRecord {
    /// Unique. Names the backing store and the DRBD resource.
    pub id: String,
    /// Unique in the cluster, and within [`MINORS`].
    pub minor: u32,
    pub size_bytes: u64,
    /// The size that the owner asks for. The other node makes it the size once it has the room.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grow_to_bytes: Option<u64>,
    /// The last VM that used the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm: Option<Name>,
    pub epoch: u64,
    pub copies: [CopyRecord; 2],
    /// The second copy has never been synchronized, so it may start from the shared initial UUID.
    #[serde(default)]
    pub fresh: bool,
    /// The node to which the copy that the VM does not run on is to move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub move_to: Option<NodeId>,
    #[serde(default)]
    pub verify_wanted: bool,
    /// When the copies were last compared; 0: never.
    #[serde(default)]
    pub verified_unix_ms: u64,
    /// What that comparison found.
    #[serde(default)]
    pub differing_bytes: u64,
    /// An operator made this node's copy current. The node must start a new DRBD data generation
    /// before it connects, and then clears this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forced: Option<NodeId>,
    /// The record is from a backup, so its standings may be outdated and its nodes are no members.
    /// No copy may be used, connected or deleted until an operator chooses one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restored: bool,
    /// The copies are thin volumes. This field and the next five need feature level 2.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub thin: bool,
    /// The data that a thin volume was created with. Its second node reserves that much until it has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_bytes: Option<u64>,
    /// Oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub snapshots: Vec<SnapshotRecord>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transfer: Option<Transfer>,
    /// Copies that were replaced, at most one on a node. They are deleted once two copies are current.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retired: Vec<CopyRecord>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<Successor>,
    #[serde(flatten)]
    pub unknown: Unknown,
}

/// One copy of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyRecord {
    pub node: NodeId,
    #[serde(with = "StoredStanding")]
    pub standing: Standing,
    /// A node deletes a copy with another incarnation, and creates an empty one.
    pub incarnation: u64,
    /// When the copy stopped being current, or was created; 0: it is current.
    #[serde(default)]
    pub stale_since_unix_ms: u64,
    /// When this incarnation was recorded.
    #[serde(default)]
    pub created_unix_ms: u64,
    /// When the standing last changed.
    #[serde(default)]
    pub changed_unix_ms: u64,
    /// Since when the backing disk is failed, full or missing; 0: it works.
    #[serde(default)]
    pub failed_since_unix_ms: u64,
    /// The copy has never been current, so it is not a state that the volume ever had.
    #[serde(default)]
    pub incomplete: bool,
    /// The copy is or was the target of a resync, and its node has not confirmed that the result is
    /// durable. DRBD does not flush it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unflushed: bool,
    /// A transfer must fill this thin copy before its node attaches it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub seeding: bool,
    #[serde(flatten)]
    pub unknown: Unknown,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Standing", rename_all = "kebab-case")]
enum StoredStanding {
    Current,
    Unconfirmed,
    Stale,
}

impl CopyRecord {
    pub(super) fn new(node: NodeId, standing: Standing, incarnation: u64) -> Self {
        let (now, incomplete) = (now_unix_ms(), standing != Standing::Current);
        Self {
            node,
            standing,
            incarnation,
            stale_since_unix_ms: if incomplete { now } else { 0 },
            created_unix_ms: now,
            changed_unix_ms: now,
            failed_since_unix_ms: 0,
            incomplete,
            unflushed: false,
            seeding: false,
            unknown: Unknown::default(),
        }
    }

    pub fn is_current(&self) -> bool {
        self.standing == Standing::Current
    }

    pub(super) fn set_standing(&mut self, standing: Standing) {
        if self.standing == standing {
            return;
        }
        self.changed_unix_ms = now_unix_ms();
        if standing == Standing::Current {
            (self.stale_since_unix_ms, self.failed_since_unix_ms, self.incomplete) = (0, 0, false);
            self.seeding = false;
        } else if self.is_current() {
            self.stale_since_unix_ms = self.changed_unix_ms;
        }
        self.standing = standing;
    }
}

impl VolumeRecord {
    /// A new volume whose data is on `first`. The nodes must differ.
    pub fn new(id: &str, minor: u32, size_bytes: u64, first: NodeId, second: NodeId) -> Self {
        Self {
            id: id.to_owned(),
            minor,
            size_bytes,
            grow_to_bytes: None,
            vm: None,
            epoch: 0,
            copies: [
                CopyRecord::new(first, Standing::Current, 0),
                CopyRecord::new(second, Standing::Stale, 0),
            ],
            fresh: true,
            move_to: None,
            verify_wanted: false,
            verified_unix_ms: 0,
            differing_bytes: 0,
            forced: None,
            restored: false,
            thin: false,
            first_bytes: None,
            snapshots: Vec::new(),
            transfer: None,
            retired: Vec::new(),
            successor: None,
            unknown: Unknown::default(),
        }
    }

    pub fn key(pool: &Name, name: &str) -> String {
        format!("{VOLUMES}{pool}/{name}")
    }

    /// The prefix of the keys of a pool's volumes.
    pub fn prefix(pool: &Name) -> String {
        Self::key(pool, "")
    }

    /// The TCP port of the volume on both nodes.
    pub fn port(&self) -> u16 {
        let offset = self.minor.saturating_sub(*MINORS.start());
        FIRST_PORT.saturating_add(u16::try_from(offset).unwrap_or(u16::MAX))
    }

    /// The input of the decisions in [`ha_manager::replication`].
    pub fn copies(&self) -> Copies {
        let replica = |copy: &CopyRecord| Replica { node: copy.node, standing: copy.standing };
        Copies { replicas: self.copies.each_ref().map(replica), epoch: Epoch(self.epoch) }
    }

    pub fn copy_on(&self, node: NodeId) -> Option<&CopyRecord> {
        self.copies.iter().find(|copy| copy.node == node)
    }

    pub fn is_current_on(&self, node: NodeId) -> bool {
        self.copy_on(node).is_some_and(CopyRecord::is_current)
    }

    /// The nodes whose copies are current.
    pub fn current_nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.copies.iter().filter(|copy| copy.is_current()).map(|copy| copy.node)
    }

    /// The node of the other copy; `None` if `node` has no copy.
    pub fn peer_of(&self, node: NodeId) -> Option<NodeId> {
        match &self.copies {
            [own, peer] | [peer, own] if own.node == node => Some(peer.node),
            _ => None,
        }
    }

    /// The record after a decision. To replace a copy, use [`Self::replaced`].
    pub fn applied(&self, change: Change) -> Result<Self, Denied> {
        let after = self.copies().apply(change)?;
        let mut record = Self { epoch: after.epoch.0, ..self.clone() };
        for (index, replica) in after.replicas.into_iter().enumerate() {
            if record.copies[index].node != replica.node {
                record.reset_copy(index, replica.node);
            }
            record.copies[index].set_standing(replica.standing);
        }
        record.fresh &= record.current_nodes().count() < 2;
        Ok(record)
    }

    /// The record with an empty copy on `new` in place of the stale one on `old`, which may be the
    /// same node.
    pub fn replaced(&self, old: NodeId, new: NodeId) -> Result<Self, Denied> {
        let mut record = self.applied(replication::replace(&self.copies(), old, new)?)?;
        if old == new {
            record.reset_copy(usize::from(self.copies[1].node == old), new);
        }
        Ok(record)
    }

    fn reset_copy(&mut self, index: usize, node: NodeId) {
        let old = self.copies[index].clone();
        self.transfer.take_if(|transfer| transfer.to == old.node);
        let sent = self.transfer.as_ref().filter(|transfer| transfer.to == node);
        self.copies[index] = self.empty_copy(node, sent.map_or(self.epoch, |it| it.incarnation));
        for snapshot in &mut self.snapshots {
            snapshot.nodes.remove(&old.node);
        }
        self.retire(old, node);
        self.fresh = false;
        self.move_to = self.move_to.filter(|to| *to != node);
    }
}

/// The clock of the times in a record. They are for people and for delays, never for safety.
pub fn now_unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const C: NodeId = NodeId(3);

    #[test]
    fn the_stored_form_is_stable_and_keeps_unknown_fields() {
        let copy = |node: u64, standing: &str| {
            json!({
                "node": node, "standing": standing, "incarnation": 4, "stale_since_unix_ms": 5,
                "changed_unix_ms": 6, "failed_since_unix_ms": 0, "incomplete": false,
                "created_unix_ms": 3, "new": 1,
            })
        };
        let stored = json!({
            "id": "x", "minor": 1003, "size_bytes": 512, "vm": "web", "epoch": 7,
            "copies": [copy(1, "current"), copy(2, "unconfirmed")], "new": [2],
        });
        let record: VolumeRecord = serde_json::from_value(stored.clone()).unwrap();
        assert_eq!(record.copies().standings(B), Ok((Standing::Unconfirmed, Standing::Current)));
        assert_eq!((record.port(), record.peer_of(A), record.peer_of(C)), (7803, Some(B), None));
        let written = serde_json::to_value(&record).unwrap();
        for (key, value) in stored.as_object().unwrap() {
            assert_eq!(&written[key], value, "{key}");
        }
    }

    #[test]
    fn a_replaced_copy_is_a_new_incarnation_also_on_the_same_node() {
        let record = VolumeRecord { move_to: Some(C), ..VolumeRecord::new("x", 1000, 512, A, B) };
        let again = record.replaced(B, B).unwrap();
        assert_eq!((again.copies[1].incarnation, again.fresh, again.move_to), (1, false, Some(C)));
        let moved = again.replaced(B, C).unwrap();
        assert_eq!((moved.copies[1].node, moved.copies[1].incarnation), (C, 2));
        assert_eq!((moved.move_to, &moved.copies[0]), (None, &record.copies[0]));
        assert_eq!(record.replaced(A, C), Err(Denied::NotStale));
    }

    #[test]
    fn a_new_disk_reserves_its_data_on_the_second_node_until_that_copy_is_current() {
        let new = VolumeRecord::new("x", 1000, 512, A, B);
        let mut record = VolumeRecord { thin: true, first_bytes: Some(7), ..new };
        assert_eq!([A, B, C].map(|node| record.reserved_on(node)), [0, 7, 0]);
        record.copies[1].set_standing(Standing::Current);
        record.copies[1].set_standing(Standing::Stale);
        assert_eq!(record.reserved_on(B), 0);
    }

    #[test]
    fn a_copy_remembers_when_it_stopped_being_current() {
        let mut copy = CopyRecord::new(A, Standing::Current, 0);
        copy.set_standing(Standing::Stale);
        assert_ne!(copy.stale_since_unix_ms, 0);
        copy.stale_since_unix_ms = 5;
        copy.set_standing(Standing::Unconfirmed);
        assert_eq!(copy.stale_since_unix_ms, 5);
        copy.set_standing(Standing::Current);
        assert_eq!(copy.stale_since_unix_ms, 0);
    }
}
