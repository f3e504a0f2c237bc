//! Which node gets a disk's second copy, and when that copy should move.

use std::cmp::Reverse;

use proto_types::NodeId;

/// A live node of the pool, other than the one that keeps the first copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Candidate {
    /// The node.
    pub node: NodeId,
    /// Free space in the pool.
    pub free_bytes: u64,
    /// The sizes of the copies that it has. They may be sparse, and free space is reported late.
    pub assigned_bytes: u64,
    /// The pool's size on the node.
    pub capacity_bytes: u64,
    /// It shares a zone with the node of the first copy.
    pub same_zone: bool,
    /// How many disks of the same VM, or of VMs that must run with it, have a copy there.
    pub siblings: usize,
    /// A strict rule keeps the VM off the node.
    pub excluded: bool,
    /// It is drained or being shut down.
    pub draining: bool,
}

/// Why the second copy should leave its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Departure {
    /// The copy is lost, or its node has left the pool. Any other node is better.
    Lost,
    /// A strict rule keeps the VM off the node, or the node and the VM's own are both drained.
    Unusable,
    /// The VM's other disks have their copies on this node.
    Follows(NodeId),
}

impl Candidate {
    fn fits(&self, size_bytes: u64) -> bool {
        self.free_bytes >= size_bytes
    }

    /// The space that is left once its copies are fully written.
    fn headroom_bytes(&self) -> i128 {
        let unassigned = i128::from(self.capacity_bytes) - i128::from(self.assigned_bytes);
        unassigned.min(i128::from(self.free_bytes))
    }
}

/// The node for a second copy of `size_bytes`; `None`: no candidate has room.
///
/// In order: a node that the VM's rules allow, the node of its other disks, one that is not
/// drained, another zone, the most space, the lowest id. A copy on a node where the VM cannot run
/// still protects the data, so none of these is a condition.
#[must_use]
pub fn choose(candidates: &[Candidate], size_bytes: u64) -> Option<NodeId> {
    let rank = |it: &&Candidate| {
        let space = Reverse(it.headroom_bytes());
        (it.excluded, Reverse(it.siblings), it.draining, it.same_zone, space, it.node)
    };
    candidates.iter().filter(|it| it.fits(size_bytes)).min_by_key(rank).map(|it| it.node)
}

/// Where the copy on `from` goes; `None`: it stays.
///
/// The disk has one copy until the new one is synchronized. So a working copy is given up only for
/// a node on which the VM can run.
#[must_use]
pub fn relocate(
    candidates: &[Candidate],
    size_bytes: u64,
    from: NodeId,
    departure: Departure,
) -> Option<NodeId> {
    let is_better = |it: &Candidate| match departure {
        Departure::Lost => true,
        Departure::Unusable => !it.excluded && !it.draining,
        Departure::Follows(node) => it.node == node && !it.excluded,
    };
    let others = candidates.iter().copied().filter(|it| it.node != from && is_better(it));
    choose(&others.collect::<Vec<_>>(), size_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u64, free_bytes: u64) -> Candidate {
        Candidate {
            node: NodeId(id),
            free_bytes,
            assigned_bytes: 0,
            capacity_bytes: 1000,
            same_zone: false,
            siblings: 0,
            excluded: false,
            draining: false,
        }
    }

    #[test]
    fn each_preference_outranks_the_later_ones() {
        let (small, large) = (node(3, 100), node(2, 900));
        for (worse, better) in [
            (node(2, 50), small),
            (Candidate { assigned_bytes: 950, ..large }, small),
            (Candidate { same_zone: true, ..large }, small),
            (Candidate { draining: true, ..large }, Candidate { same_zone: true, ..small }),
            (large, Candidate { siblings: 1, draining: true, ..small }),
            (Candidate { excluded: true, siblings: 1, ..large }, small),
        ] {
            assert_eq!(choose(&[worse, better], 10), Some(NodeId(3)), "{worse:?}");
        }
    }

    #[test]
    fn only_a_lack_of_space_rules_a_node_out() {
        let only = [Candidate { excluded: true, draining: true, same_zone: true, ..node(2, 100) }];
        assert_eq!(choose(&only, 100), Some(NodeId(2)));
        assert_eq!(choose(&only, 101), None);
    }

    #[test]
    fn a_working_copy_moves_only_where_the_vm_can_run() {
        let from = NodeId(2);
        let nodes = [node(2, 900), Candidate { excluded: true, ..node(3, 900) }, node(4, 100)];
        assert_eq!(relocate(&nodes, 100, from, Departure::Unusable), Some(NodeId(4)));
        assert_eq!(relocate(&nodes, 200, from, Departure::Unusable), None);
        assert_eq!(relocate(&nodes, 200, from, Departure::Lost), Some(NodeId(3)));
        assert_eq!(relocate(&nodes, 100, from, Departure::Follows(NodeId(4))), Some(NodeId(4)));
        assert_eq!(relocate(&nodes, 100, from, Departure::Follows(NodeId(3))), None);
        assert_eq!(relocate(&nodes[..1], 100, from, Departure::Lost), None);
    }
}
