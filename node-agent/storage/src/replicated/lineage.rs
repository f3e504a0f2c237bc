//! The parts of a volume's record that need feature level 2: snapshots, the transfer and retired copies.

use std::collections::BTreeSet;

use ha_manager::replication::{Denied, Standing};
use proto_types::NodeId;
use serde::{Deserialize, Serialize};

use super::random;
use super::record::{CopyRecord, VolumeRecord, now_unix_ms};

/// A snapshot of a thin volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotRecord {
    pub tag: String,
    /// `<epoch>.<random>`. The snapshot can be committed only at that epoch.
    pub id: String,
    pub size_bytes: u64,
    /// Each node with a copy corrects its own entry.
    pub nodes: BTreeSet<NodeId>,
}

/// A new copy of a thin volume that is being sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    pub to: NodeId,
    pub incarnation: u64,
    /// The epoch at which the present attempt began. The target obeys no other.
    pub attempt: u64,
    /// The space that is reserved on the target.
    pub bytes: u64,
}

/// The name of a snapshot's thin volume.
pub(super) fn snapshot_volume(volume: &str, snapshot: &str) -> String {
    format!("{volume}.s{snapshot}")
}

impl VolumeRecord {
    /// Committing this cancels every change that was decided before.
    pub(super) fn next_epoch(&self) -> Self {
        Self { epoch: self.epoch + 1, ..self.clone() }
    }

    pub(super) fn new_snapshot_id(&self) -> String {
        format!("{}.{:x}", self.epoch, random())
    }

    /// Whether a snapshot is deleted, or can no longer be committed.
    pub(super) fn has_dropped_snapshot(&self, id: &str) -> bool {
        let epoch = id.split('.').next().and_then(|epoch| epoch.parse::<u64>().ok());
        epoch.is_some_and(|epoch| epoch < self.epoch) && self.snapshots.iter().all(|it| it.id != id)
    }

    /// The snapshots that the copy on `node` has, and the other copy lacks.
    pub fn snapshots_only_on(&self, node: NodeId) -> impl Iterator<Item = &SnapshotRecord> {
        let peer = self.peer_of(node);
        self.snapshots.iter().filter(move |snapshot| {
            snapshot.nodes.contains(&node) && peer.is_some_and(|it| !snapshot.nodes.contains(&it))
        })
    }

    pub fn retired_on(&self, node: NodeId) -> Option<&CopyRecord> {
        self.retired.iter().find(|copy| copy.node == node && !self.restored)
    }

    /// The incarnations that `node` must keep.
    pub(super) fn incarnations_on(&self, node: NodeId) -> impl Iterator<Item = u64> {
        let arriving = self.transfer.as_ref().filter(|it| it.to == node).map(|it| it.incarnation);
        let copies = self.copy_on(node).into_iter().chain(self.retired_on(node));
        copies.map(|copy| copy.incarnation).chain(arriving)
    }

    /// The space on `node` that a copy which is being made may still take.
    pub fn reserved_on(&self, node: NodeId) -> u64 {
        let is_replacement = |copy: &CopyRecord| copy.incomplete && copy.incarnation > 0;
        let is_first = |copy: &CopyRecord| copy.incomplete && copy.incarnation == 0;
        match &self.transfer {
            _ if self.restored || self.retired_on(node).is_some() => 0,
            Some(transfer) if transfer.to == node => transfer.bytes,
            _ if !self.thin && self.copy_on(node).is_some_and(is_replacement) => self.size_bytes,
            _ if self.copy_on(node).is_some_and(is_first) => self.first_bytes.unwrap_or(0),
            _ => 0,
        }
    }

    /// Keeps a replaced copy on record if it ever was complete. `successor` is the node of the new copy.
    pub(super) fn retire(&mut self, mut old: CopyRecord, successor: NodeId) {
        if !old.incomplete {
            old.set_standing(Standing::Stale);
            self.retired.retain(|earlier| earlier.node != old.node);
            self.retired.push(old);
        }
        // Only thin copies share their blocks.
        self.retired.retain(|copy| self.thin || copy.node != successor);
    }

    /// The record once the new copy has its data, and may connect.
    pub(super) fn seeded(&self) -> Self {
        let mut record = self.next_epoch();
        for copy in record.copies.iter_mut().filter(|copy| copy.seeding) {
            (copy.seeding, copy.changed_unix_ms) = (false, now_unix_ms());
        }
        record
    }

    /// The record with new copies whose incarnation is the present epoch. Unless they were made
    /// `on_both` nodes, the other node gets another one by a transfer.
    pub(super) fn branched(&self, node: NodeId, size_bytes: u64, on_both: bool) -> Self {
        let copies = self.copies.each_ref().map(|old| match on_both || old.node == node {
            true => CopyRecord::new(old.node, Standing::Current, self.epoch),
            false => self.empty_copy(old.node, self.epoch + 1),
        });
        Self { copies, size_bytes, ..self.without_past() }
    }

    /// The record in which the retired copy on `node` is the only current one. **This loses writes.**
    ///
    /// No bitmap says how it differs from the copy that was current, so that one is made again.
    pub fn revived(&self, node: NodeId) -> Result<Self, Denied> {
        let mut chosen = self.retired_on(node).ok_or(Denied::NoCopy)?.clone();
        chosen.set_standing(Standing::Current);
        let others = self.copies.iter().filter(|copy| copy.node != node);
        let other = others.min_by_key(|copy| copy.is_current()).ok_or(Denied::NoCopy)?;
        let copies = [chosen, self.empty_copy(other.node, self.epoch + 1)];
        Ok(Self { copies, ..self.without_past() })
    }

    fn without_past(&self) -> Self {
        Self {
            grow_to_bytes: None,
            fresh: false,
            differing_bytes: 0,
            transfer: None,
            retired: Vec::new(),
            ..self.next_epoch()
        }
    }

    pub(super) fn empty_copy(&self, node: NodeId, incarnation: u64) -> CopyRecord {
        CopyRecord { seeding: self.thin, ..CopyRecord::new(node, Standing::Stale, incarnation) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const C: NodeId = NodeId(3);

    /// The copy on B was complete, and is stale.
    fn degraded(thin: bool) -> VolumeRecord {
        let mut record = VolumeRecord { thin, epoch: 9, ..VolumeRecord::new("x", 1000, 512, A, B) };
        record.copies[1].incomplete = false;
        record
    }

    #[test]
    fn a_replacement_adopts_what_was_sent_and_the_old_copy_can_be_chosen() {
        let transfer = Some(Transfer { to: C, incarnation: 7, attempt: 8, bytes: 100 });
        let record = VolumeRecord { transfer, ..degraded(true) }.replaced(B, C).unwrap();
        assert_eq!((record.copies[1].incarnation, record.copies[1].seeding), (7, true));
        assert_eq!((record.reserved_on(C), record.incarnations_on(B).next()), (100, Some(0)));
        let revived = record.revived(B).unwrap();
        assert_eq!(revived.current_nodes().collect::<Vec<_>>(), [B]);
        assert_eq!(revived.incarnations_on(C).collect::<Vec<_>>(), [11]);
        assert_eq!(record.revived(C), Err(Denied::NoCopy));
    }

    #[test]
    fn only_a_thin_copy_is_kept_beside_its_successor() {
        assert!(degraded(true).replaced(B, B).unwrap().retired_on(B).is_some());
        assert!(degraded(false).replaced(B, B).unwrap().retired.is_empty());
        assert!(degraded(false).replaced(B, C).unwrap().retired_on(B).is_some());
    }

    #[test]
    fn a_node_that_missed_a_rollback_keeps_neither_its_copy_nor_a_late_branch() {
        let record = degraded(true).branched(A, 512, false);
        assert_eq!(record.copies.each_ref().map(|it| it.incarnation), [9, 10]);
        assert!(record.copies[1].seeding && !record.is_current_on(B));
    }

    #[test]
    fn an_unlisted_snapshot_is_dropped_only_once_its_commit_is_impossible() {
        let (record, id) = (degraded(true), degraded(true).new_snapshot_id());
        assert!(!record.has_dropped_snapshot(&id) && record.next_epoch().has_dropped_snapshot(&id));
    }
}
