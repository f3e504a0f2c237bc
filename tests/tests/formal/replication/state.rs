//! One state of the model: two nodes, their link, the record and a transaction in flight.

use std::hash::{Hash, Hasher};

use ha_manager::replication::{Change, Copies, Disk, Epoch, Link, Replica, Standing, View, Writer};
use proto::{Generation, NodeId};

/// Only the placement's generation and an earlier one are told apart.
const PRESENT: Generation = Generation(2);
const EARLIER: Generation = Generation(1);

/// An index into [`State::nodes`]. The other node is `1 - side`.
pub(super) type Side = usize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Role {
    Secondary,
    /// Primary without a running VM: one end of a migration.
    Standby,
    /// Primary, and runs the VM.
    Writer,
    /// Primary, and runs a fenced generation of the VM, which no lease stops here.
    Fenced,
}

/// What a node does once its change is committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Permit {
    WriteAlone,
    Connect { discard: bool },
    Resync,
}

/// The contents and the DRBD metadata of a backing disk. They survive a power cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Stored {
    /// It has every acknowledged write.
    pub(super) latest: bool,
    /// It has an unacknowledged write that the other copy lacks.
    pub(super) unacknowledged: bool,
    pub(super) consistent: bool,
    /// It has begun a data generation that the other copy does not know.
    pub(super) ahead: bool,
    /// It was the source of a resync, and missed its end.
    pub(super) unfinished: bool,
    /// It was primary and not shut down cleanly.
    pub(super) crashed: bool,
}

impl Stored {
    pub(super) const EMPTY: Self = Self {
        latest: false,
        unacknowledged: false,
        consistent: false,
        ahead: false,
        unfinished: false,
        crashed: false,
    };
    pub(super) const IN_SYNC: Self = Self { latest: true, consistent: true, ..Self::EMPTY };
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Node {
    pub(super) role: Role,
    pub(super) disk: Disk,
    pub(super) stored: Stored,
    pub(super) link: Link,
    /// DRBD takes the peer for outdated, and completes writes without it.
    pub(super) alone: bool,
    pub(super) discard: bool,
    pub(super) permit: Option<Permit>,
}

impl Node {
    /// A node without power. It differs in nothing from one that has just booted.
    pub(super) fn off(stored: Stored) -> Self {
        Self {
            role: Role::Secondary,
            disk: Disk::Detached,
            stored,
            link: Link::StandAlone,
            alone: false,
            discard: false,
            permit: None,
        }
    }

    pub(super) fn is_primary(&self) -> bool {
        self.role != Role::Secondary
    }

    pub(super) fn runs_vm(&self) -> bool {
        matches!(self.role, Role::Writer | Role::Fenced)
    }

    pub(super) fn has_data(&self) -> bool {
        matches!(self.disk, Disk::Reattached | Disk::UpToDate)
    }
}

/// What really happens on the link. A node may believe in a connection that is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Wire {
    Down,
    Up,
    /// A resync from this side waits for its handler.
    ResyncWaits(Side),
    ResyncRuns(Side),
    /// The target has finished, and the source does not know yet.
    ResyncEnds(Side),
}

/// A transaction that may be committed at any later moment, or never.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct InFlight {
    pub(super) change: Change,
    /// The node that still waits for the outcome.
    pub(super) waiter: Option<(Side, Permit)>,
    /// Set only by a mistake: the epoch is not compared.
    pub(super) unchecked: bool,
    pub(super) compares_placement: bool,
    pub(super) rewrites_placement: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct State {
    pub(super) nodes: [Node; 2],
    pub(super) wire: Wire,
    pub(super) copies: Copies,
    pub(super) owner: Side,
    /// The other copy has been current since the placement was last written. So a transaction that
    /// gives the VM to its node may be in flight, and would succeed.
    pub(super) peer_was_current: bool,
    /// Of the changes from one epoch only one can be committed, so one is enough.
    pub(super) in_flight: Option<InFlight>,
}

/// Sides are counted from the owner, so that a state and its mirror image are explored once.
impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let sides = [self.owner, 1 - self.owner];
        let standings = |copies: Copies| sides.map(|side| copies.replicas[side].standing);
        let wire = match self.wire {
            Wire::Down | Wire::Up => self.wire,
            Wire::ResyncWaits(side) => Wire::ResyncWaits(side ^ self.owner),
            Wire::ResyncRuns(side) => Wire::ResyncRuns(side ^ self.owner),
            Wire::ResyncEnds(side) => Wire::ResyncEnds(side ^ self.owner),
        };
        let in_flight = self.in_flight.map(|sent| {
            let waiter = sent.waiter.map(|(side, permit)| (side ^ self.owner, permit));
            let guards = (sent.unchecked, sent.compares_placement, sent.rewrites_placement);
            (self.copies.apply(sent.change).ok().map(standings), waiter, guards)
        });
        (sides.map(|side| &self.nodes[side]), wire, standings(self.copies), in_flight).hash(hasher);
        self.peer_was_current.hash(hasher);
    }
}

impl State {
    /// The VM runs on the first node, and both copies are current and connected.
    pub(super) fn healthy() -> Self {
        let node = Node { disk: Disk::UpToDate, ..Node::off(Stored::IN_SYNC) };
        let replicas = [0, 1].map(|side| Replica { node: id(side), standing: Standing::Current });
        let mut state = Self {
            nodes: [Node { role: Role::Writer, ..node }, node],
            wire: Wire::Up,
            copies: Copies { replicas, epoch: Epoch(0) },
            owner: 0,
            peer_was_current: true,
            in_flight: None,
        };
        state.exchange_states();
        state
    }

    pub(super) fn writer(&self) -> Writer {
        Writer { node: id(self.owner), generation: PRESENT }
    }

    pub(super) fn view(&self, side: Side) -> View {
        let Node { role, disk, link, .. } = self.nodes[side];
        let generation = if role == Role::Fenced { EARLIER } else { PRESENT };
        View { node: id(side), generation, is_primary: role != Role::Secondary, disk, link }
    }

    pub(super) fn standing(&self, side: Side) -> Standing {
        self.copies.replicas[side].standing
    }

    /// The node neither waits for a commit any longer nor acts on one.
    pub(super) fn abandon(&mut self, side: Side) {
        self.nodes[side].permit = None;
        if let Some(sent) = &mut self.in_flight {
            sent.waiter = sent.waiter.filter(|(waiter, _)| *waiter != side);
        }
    }
}

pub(super) fn id(side: Side) -> NodeId {
    [NodeId(1), NodeId(2)][side]
}
