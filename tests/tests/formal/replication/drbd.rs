//! What DRBD 8.4 and the hardware do by themselves. A step returns `None` if it cannot happen.

use ha_manager::replication::{Disk, Link};

use super::state::{Node, Role, Side, State, Stored, Wire};

impl State {
    /// Tells each end of a live connection the state of the other.
    pub(super) fn exchange_states(&mut self) {
        if self.wire == Wire::Down {
            return;
        }
        for side in [0, 1] {
            let other = self.nodes[1 - side];
            let behind = self.wire == Wire::ResyncEnds(side);
            let peer = if behind { Disk::Inconsistent } else { other.disk };
            self.nodes[side].link = Link::Connected { peer, peer_is_primary: other.is_primary() };
        }
    }

    /// Whether a write by a VM on this node would be acknowledged.
    pub(super) fn can_write(&self, side: Side) -> bool {
        let node = &self.nodes[side];
        node.runs_vm()
            && match self.wire {
                Wire::Down => node.alone && node.has_data(),
                _ => self.nodes.iter().any(Node::has_data),
            }
    }

    /// The copy that would answer a read on this node.
    pub(super) fn reads_from(&self, side: Side) -> Option<Stored> {
        let (node, peer) = (&self.nodes[side], &self.nodes[1 - side]);
        if node.has_data() {
            let frozen = !node.alone && !matches!(node.link, Link::Connected { .. });
            return (!frozen).then_some(node.stored);
        }
        (self.wire != Wire::Down && peer.has_data()).then_some(peer.stored)
    }

    pub(super) fn write(&mut self, side: Side) -> Option<()> {
        if !self.can_write(side) {
            // Until the node notices a lost link, a write still reaches its own disk.
            let node = &mut self.nodes[side];
            let submits = node.runs_vm() && matches!(node.link, Link::Connected { .. });
            return (submits && node.has_data()).then(|| node.stored.unacknowledged = true);
        }
        let reached =
            [0, 1].map(|it| self.nodes[it].has_data() && (it == side || self.wire != Wire::Down));
        for it in [0, 1] {
            let stored = &mut self.nodes[it].stored;
            stored.latest &= reached[it];
            stored.ahead |= reached[it] && !reached[1 - it];
        }
        Some(())
    }

    pub(super) fn cut_power(&mut self, side: Side) {
        let node = self.nodes[side];
        let crashed = node.stored.crashed || (node.is_primary() && node.stored.consistent);
        self.nodes[side] = Node::off(Stored { crashed, ..node.stored });
        self.wire = Wire::Down;
        self.abandon(side);
    }

    /// A primary freezes its I/O, unless it knows that the peer is inconsistent.
    pub(super) fn notice_lost_link(&mut self, side: Side) -> Option<()> {
        let node = &mut self.nodes[side];
        let (Wire::Down, Link::Connected { peer, .. }) = (self.wire, node.link) else {
            return None;
        };
        node.link = Link::Connecting;
        node.alone = node.is_primary() && peer == Disk::Inconsistent;
        self.abandon(side);
        Some(())
    }

    /// The connection stays, and no handler is called.
    pub(super) fn fail_disk(&mut self, side: Side) -> Option<()> {
        (self.nodes[side].disk != Disk::Detached).then_some(())?;
        self.end_resync();
        self.nodes[side].disk = Disk::Detached;
        if self.wire != Wire::Down {
            self.wire = Wire::Up;
            self.begin_generation_without(side);
        }
        Some(())
    }

    fn begin_generation_without(&mut self, diskless: Side) {
        let in_use = self.nodes.iter().any(Node::is_primary);
        let other = &mut self.nodes[1 - diskless];
        other.stored.ahead |= in_use && other.has_data();
    }

    pub(super) fn attach(&mut self, side: Side) -> Option<()> {
        let node = &mut self.nodes[side];
        // An attach over a dead connection gets no answer, so the node notices the loss first.
        let unanswered = self.wire == Wire::Down && matches!(node.link, Link::Connected { .. });
        (node.disk == Disk::Detached && !unanswered).then_some(())?;
        node.disk = if node.stored.consistent { Disk::Reattached } else { Disk::Inconsistent };
        if self.wire == Wire::Down { Some(()) } else { self.compare_copies(side) }
    }

    /// `tie` is the source if both nodes crashed as primaries.
    pub(super) fn handshake(&mut self, tie: Side) -> Option<()> {
        self.nodes.iter().all(|node| node.link == Link::Connecting).then_some(())?;
        // A primary without data accepts only the data generation that it has exposed.
        let refuses = |node: &Node| node.is_primary() && !node.has_data() && node.stored.ahead;
        (!self.nodes.iter().any(refuses)).then_some(())?;
        // Of two nodes with a VM, one has left `StandAlone` without allowing two primaries.
        (!self.nodes.iter().all(Node::runs_vm)).then_some(())?;
        self.wire = Wire::Up;
        self.compare_copies(tie)?;
        for side in [0, 1] {
            self.abandon(side);
            let node = &mut self.nodes[side];
            (node.alone, node.discard) = (false, false);
            // A frozen primary sends its pending writes again.
            node.stored.unacknowledged &= !node.is_primary();
        }
        Some(())
    }

    /// Starts a resync if the copies need one. Fails where DRBD refuses the connection.
    fn compare_copies(&mut self, tie: Side) -> Option<()> {
        if let Some(diskless) = self.nodes.iter().position(|node| node.disk == Disk::Detached) {
            self.begin_generation_without(diskless);
            return Some(());
        }
        let only = |test: fn(&Node) -> bool| match self.nodes.each_ref().map(test) {
            [true, false] => Some(0),
            [false, true] => Some(1),
            _ => None,
        };
        let [a, b] = self.nodes.map(|node| node.stored);
        let source = if !a.consistent || !b.consistent {
            only(Node::has_data)?
        } else if a.ahead && b.ahead {
            only(|node| !node.discard)?
        } else if let Some(side) = only(|node| node.stored.ahead) {
            side
        } else if let Some(side) = only(|node| node.stored.unfinished) {
            side
        } else if a.crashed || b.crashed {
            only(Node::is_primary).or(only(|node| node.stored.crashed)).unwrap_or(tie)
        } else {
            self.nodes.iter_mut().for_each(|node| node.disk = Disk::UpToDate);
            return Some(());
        };
        let target = &mut self.nodes[1 - source];
        (!target.is_primary() || target.disk != Disk::UpToDate).then_some(())?;
        (target.disk, target.stored) = (Disk::Inconsistent, Stored::EMPTY);
        let node = &mut self.nodes[source];
        (node.disk, node.stored.ahead) = (Disk::UpToDate, true);
        self.wire = Wire::ResyncWaits(source);
        Some(())
    }

    pub(super) fn finish_target(&mut self) -> Option<()> {
        let Wire::ResyncRuns(source) = self.wire else { return None };
        let stored = Stored { latest: self.nodes[source].stored.latest, ..Stored::IN_SYNC };
        self.nodes[source].stored = Stored { unfinished: true, ..stored };
        let target = &mut self.nodes[1 - source];
        (target.disk, target.stored) = (Disk::UpToDate, stored);
        self.wire = Wire::ResyncEnds(source);
        Some(())
    }

    pub(super) fn end_resync(&mut self) -> Option<()> {
        let Wire::ResyncEnds(source) = self.wire else { return None };
        self.nodes[source].stored.unfinished = false;
        self.wire = Wire::Up;
        Some(())
    }

    /// Failing a write that is still pending leaves the same marks as a crash.
    pub(super) fn demote(&mut self, side: Side) -> Option<()> {
        let node = &mut self.nodes[side];
        node.is_primary().then_some(())?;
        (node.role, node.alone) = (Role::Secondary, false);
        node.stored.crashed |= node.stored.unacknowledged;
        Some(())
    }
}
