//! The state, the steps, the mistakes and the properties of a transfer.

use std::hash::{Hash, Hasher};

use ha_manager::replication::Standing;
use stateright::{Model, Property};

use super::super::model::{
    self as pair, IDENTICAL, NO_LOSS, NO_STALE_READ, ONE_WRITER, OWNER_WINS, Replicated,
};
use super::super::state::{Node, Side, State, Stored, Wire};
use super::driver::third_side;

pub(super) const TWO_COPIES: &str = "without a fault, two current copies have every write";

pub(super) const PAIR: Replicated = Replicated { mistake: None, stale_starts: false };

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mistake {
    /// The fence handler answers the planned disconnect with `write_alone`.
    GiveUpFirst,
    /// The new copy does not get the source's data generation.
    OtherGeneration,
    /// The delta before the freeze is taken for the last one.
    SkipLastDelta,
    /// The source does not check that the disconnect has frozen its I/O.
    AssumeFrozen,
    /// An attempt outlives another operation on the disk.
    SwitchAfterReconnect,
    /// The receiver does not flush the last delta.
    SkipFlush,
    /// An attempt outlives a restart of the receiver.
    IgnoreRestart,
    /// The receiver accepts a late message of an earlier attempt.
    AcceptOldData,
    /// An attempt begins without raising the epoch.
    RetryInEpoch,
    /// The new copy is deleted without raising the epoch.
    CancelInEpoch,
    /// The switch compares the placement, but does not rewrite it.
    KeepPlacement,
    /// The switch does not compare the placement.
    IgnorePlacement,
    /// A pristine copy is trusted at every attach.
    AlwaysPristine,
    /// A copy stays pristine when its node connects without it.
    PristineAfterConnect,
    /// The source of a replacement clears its bitmap after the last delta.
    ClearAfterDelta,
    /// A retired copy is chosen, and the other copy only gets a bitmap resync.
    KeepOtherCopy,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Pair(pair::Step),
    /// Commits an attempt, and pre-copies the disk.
    Begin,
    Cancel,
    /// Sends the last delta.
    Delta,
    Freeze,
    ClearBitmap,
    /// The receiver flushes, and takes the source's data generation.
    Seal,
    /// Sends the transaction. `CommitLate` commits it.
    Switch,
    /// As `Switch`.
    Replace,
    /// The third node loses power, or its disk fails. Either loses what was not flushed.
    FailThird,
    DeliverOldData,
    /// Both nodes are lost, and an operator chooses a retired copy, whatever it holds.
    UseRetired,
}

/// How far the source has come in an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    Precopy,
    /// I/O is frozen, or the bitmap is cleared.
    LastDelta,
    Sent,
    Sealed,
}

/// The copy that the third node receives.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Incoming {
    /// It has every acknowledged write.
    pub(super) latest: bool,
    pub(super) unflushed: bool,
    /// It lacks data that the source takes for delivered, so no delta repairs it.
    pub(super) damaged: bool,
    /// It has DRBD metadata that calls it consistent.
    pub(super) sealed: bool,
}

/// What does not depend on which side is which.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Rest {
    pub(super) incoming: Incoming,
    /// A message of an earlier attempt is in flight, and the receiver would accept it.
    pub(super) old_data: bool,
    /// The copies differ in a block that no bitmap has.
    pub(super) unmarked: bool,
    /// Whether the retired copy lacks writes. Only tracked for the mistake that makes it matter.
    pub(super) retired_is_behind: Option<bool>,
    /// A node was retired while it could complete writes.
    pub(super) retired_writes: bool,
    /// A node was retired that owns the VM, or to which a failover can still be committed.
    pub(super) retired_may_own: bool,
    pub(super) had_fault: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct World {
    pub(super) pair: State,
    /// The source, and what it has in memory.
    pub(super) attempt: Option<(Side, Phase)>,
    /// The side whose copy is in the record, but is still [`Rest::incoming`].
    pub(super) seeding: Option<Side>,
    pub(super) pristine: [bool; 2],
    pub(super) rest: Rest,
}

/// Sides are counted from the owner, as in [`State`].
impl Hash for World {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self { pair, attempt, seeding, pristine, rest } = self;
        let proposed = pair.in_flight.and_then(|sent| pair.copies.apply(sent.change).ok());
        let sides = [attempt.map(|it| it.0), *seeding, proposed.as_ref().and_then(third_side)];
        let sides = sides.map(|side| side.map(|side| side == pair.owner));
        let pristine = (pristine[pair.owner], pristine[1 - pair.owner]);
        (pair, sides, attempt.map(|it| it.1), pristine, rest).hash(hasher);
    }
}

impl World {
    pub(super) fn healthy() -> Self {
        let (pair, rest) = (State::healthy(), Rest::default());
        Self { pair, attempt: None, seeding: None, pristine: [false; 2], rest }
    }

    /// Both copies are branched from one snapshot, and were never attached.
    pub(super) fn cloned() -> Self {
        let nodes = [Node::off(Stored::IN_SYNC); 2];
        let pair = State { nodes, wire: Wire::Down, ..State::healthy() };
        Self { pair, pristine: [true; 2], ..Self::healthy() }
    }

    pub(super) fn has_two_copies(&self) -> bool {
        [0, 1].into_iter().all(|side| {
            let stored = self.pair.nodes[side].stored;
            self.pair.standing(side) == Standing::Current && stored.latest && stored.consistent
        })
    }
}

#[derive(Debug)]
pub(super) struct Transfers {
    pub(super) mistake: Option<Mistake>,
    /// The faults that can happen; `None`: all.
    pub(super) faults: Option<&'static [Step]>,
}

impl Model for Transfers {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![World::healthy(), World::cloned()]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        use Step::*;
        let mut of_pair = Vec::with_capacity(64);
        PAIR.actions(&world.pair, &mut of_pair);
        of_pair.retain(|step| !matches!(step, pair::Step::Replace(_)));
        steps.extend(of_pair.into_iter().map(Pair));
        steps.extend([Begin, Cancel, FailThird, DeliverOldData, UseRetired]);
        if world.attempt.is_some() {
            steps.extend([Delta, Freeze, ClearBitmap, Seal, Switch, Replace]);
        }
    }

    fn next_state(&self, before: &World, step: Step) -> Option<World> {
        let is_fault = self.is_fault(before, step);
        (!is_fault || self.faults.is_none_or(|faults| faults.contains(&step))).then_some(())?;
        let had_fault = before.rest.had_fault || is_fault;
        let mut world = *before;
        self.take(&mut world, step)?;
        (world != *before).then_some(World { rest: Rest { had_fault, ..world.rest }, ..world })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NO_LOSS, |_, it: &World| it.pair.has_every_write()),
            Property::always(NO_STALE_READ, |_, it: &World| it.pair.reads_every_write()),
            Property::always(IDENTICAL, |_, it: &World| it.pair.is_identical_if_in_sync()),
            Property::always(ONE_WRITER, |_, it: &World| {
                it.pair.has_one_writer() && !it.rest.retired_writes
            }),
            Property::always(OWNER_WINS, |_, it: &World| {
                it.pair.owner_wins() && !it.rest.retired_may_own
            }),
            Property::always(TWO_COPIES, |_, it: &World| it.rest.had_fault || it.has_two_copies()),
        ]
    }
}
