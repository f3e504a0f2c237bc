//! What the source and the receiver do. A step returns `None` if it cannot happen.

use ha_manager::replication::{self as decide, Change, Copies, Disk, Standing};
use proto::NodeId;

use super::super::model::{Request, Step as Pair};
use super::super::state::{InFlight, Node, Side, Stored, Wire, id};
use super::model::{Incoming, Mistake, PAIR, Phase, Rest, Step, Transfers, World};

const THIRD: NodeId = NodeId(3);

pub(super) fn third_side(copies: &Copies) -> Option<Side> {
    copies.replicas.iter().position(|replica| replica.node == THIRD)
}

impl Transfers {
    fn makes(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    /// A reaction to a fault, such as a failover, counts as one: a node was too slow.
    pub(super) fn is_fault(&self, world: &World, step: Step) -> bool {
        let nodes = &world.pair.nodes;
        match step {
            Step::Pair(Pair::CutPower(_) | Pair::CutLink | Pair::FailDisk(_))
            | Step::FailThird
            | Step::UseRetired => true,
            Step::Pair(Pair::Commit(side, request) | Pair::Send(side, request)) => match request {
                Request::WriteAlone => !self.makes(Mistake::GiveUpFirst) || world.attempt.is_none(),
                // The attach has failed.
                Request::Connect | Request::NoteFailedDisk => nodes[side].disk == Disk::Detached,
                Request::Resync | Request::Mark => false,
            },
            // The VM is killed with a write pending.
            Step::Pair(Pair::Demote(side)) => nodes[side].stored.unacknowledged,
            _ => step == Step::Pair(Pair::FailOver),
        }
    }

    pub(super) fn take(&self, world: &mut World, step: Step) -> Option<()> {
        match step {
            Step::Pair(step) => self.take_in_pair(world, step)?,
            Step::Begin => {
                let source = world.pair.owner;
                let is_current = world.pair.standing(source) == Standing::Current;
                (is_current && world.pair.nodes[source].has_data()).then_some(())?;
                self.reset(world, Mistake::RetryInEpoch);
                world.attempt = Some((source, Phase::Precopy));
                // Only these mistakes rely on the pre-copy. Otherwise it is taken for outdated.
                world.rest.incoming.latest = world.pair.nodes[source].stored.latest
                    && (self.makes(Mistake::SkipLastDelta) || self.makes(Mistake::ClearAfterDelta));
                world.rest.incoming.unflushed = true;
            }
            Step::Cancel => self.reset(world, Mistake::CancelInEpoch),
            Step::FailThird => self.fail_third(world),
            Step::DeliverOldData => {
                std::mem::take(&mut world.rest.old_data).then_some(())?;
                (world.rest.incoming.latest, world.rest.incoming.damaged) = (false, true);
            }
            Step::UseRetired => self.use_retired(world)?,
            _ => {
                let (source, phase) = world.attempt?;
                world.pair.nodes[source].has_data().then_some(())?;
                let next = self.advance(world, source, phase, step)?;
                world.attempt = next.map(|phase| (source, phase));
            }
        }
        world.forget_unusable_copy();
        Some(())
    }

    /// Raises the epoch, and lets the receiver change or delete its copy.
    fn reset(&self, world: &mut World, keeps_epoch: Mistake) {
        if !self.makes(keeps_epoch) {
            world.pair.in_flight = None;
        }
        world.rest.old_data |= world.attempt.take().is_some() && self.makes(Mistake::AcceptOldData);
        world.rest.incoming = Incoming::default();
    }

    /// Takes a step of an attempt. Returns its next phase, if it has one.
    fn advance(
        &self,
        world: &mut World,
        source: Side,
        phase: Phase,
        step: Step,
    ) -> Option<Option<Phase>> {
        let World { pair, seeding, rest: Rest { incoming, unmarked, .. }, .. } = world;
        let last_delta = |skipped| if self.makes(skipped) { Phase::Sent } else { Phase::LastDelta };
        Some(match (phase, step) {
            (Phase::LastDelta, Step::Delta) => {
                incoming.latest = pair.nodes[source].stored.latest && !incoming.damaged;
                incoming.unflushed = true;
                *unmarked &= seeding.is_none() || !incoming.latest;
                Some(Phase::Sent)
            }
            (Phase::Precopy, Step::Freeze) => {
                (pair.standing(1 - source) == Standing::Current).then_some(())?;
                pair.wire = Wire::Down;
                pair.notice_lost_link(source)?;
                pair.disconnect(source)?;
                let is_frozen = !pair.nodes[source].alone || self.makes(Mistake::AssumeFrozen);
                is_frozen.then(|| last_delta(Mistake::SkipLastDelta))
            }
            (Phase::Precopy, Step::ClearBitmap) if *seeding == Some(1 - source) => {
                pair.nodes[source].stored.ahead = true;
                *unmarked = !incoming.latest;
                Some(last_delta(Mistake::ClearAfterDelta))
            }
            (Phase::Sent, Step::Seal) => {
                incoming.unflushed &= self.makes(Mistake::SkipFlush);
                incoming.sealed = true;
                let Some(side) = seeding.take() else { return Some(Some(Phase::Sealed)) };
                pair.nodes[side].stored = std::mem::take(incoming).stored();
                None
            }
            (Phase::Sealed, Step::Switch) => {
                let change = decide::switch(&pair.copies, pair.writer(), pair.view(source), THIRD);
                pair.in_flight = Some(InFlight {
                    compares_placement: !self.makes(Mistake::IgnorePlacement),
                    rewrites_placement: !self.makes(Mistake::KeepPlacement),
                    ..transaction(change.ok()?)
                });
                None
            }
            (Phase::Precopy, Step::Replace) if seeding.is_none() => {
                let change = decide::replace(&pair.copies, id(1 - source), THIRD).ok()?;
                pair.in_flight = Some(transaction(change));
                Some(phase)
            }
            _ => return None,
        })
    }

    fn fail_third(&self, world: &mut World) {
        let incoming = &mut world.rest.incoming;
        if std::mem::take(&mut incoming.unflushed) {
            (incoming.latest, incoming.damaged) = (false, true);
        }
        // After the seal, the source asks the receiver nothing more.
        if !incoming.sealed && !self.makes(Mistake::IgnoreRestart) {
            world.attempt = None;
        }
    }

    fn take_in_pair(&self, world: &mut World, step: Pair) -> Option<()> {
        let operates = match step {
            Pair::Commit(side, _)
            | Pair::Send(side, _)
            | Pair::Attach(side)
            | Pair::Start(side) => Some(side),
            _ => None,
        };
        (operates.is_none() || operates != world.seeding).then_some(())?;
        let (wire, sent) = (world.pair.wire, world.pair.in_flight);
        let failover_may_land = world.pair.peer_was_current;
        PAIR.take(&mut world.pair, step)?;
        if let Some((source, phase)) = world.attempt {
            let is_exclusive = phase != Phase::Precopy
                && world.seeding.is_none()
                && !self.makes(Mistake::SwitchAfterReconnect);
            if step == Pair::CutPower(source) || is_exclusive && operates == Some(source) {
                world.attempt = None;
            }
        }
        let keeps_trust = self.makes(Mistake::AlwaysPristine);
        match (step, wire) {
            (Pair::Write(side), _) if world.pair.can_write(side) => {
                world.rest.incoming.latest = false;
                world.rest.retired_is_behind = world.rest.retired_is_behind.map(|_| true);
            }
            (Pair::Attach(side), _) if world.pristine[side] => {
                world.pristine[side] = keeps_trust;
                if world.pair.nodes[side].disk == Disk::Reattached {
                    world.pair.nodes[side].disk = Disk::UpToDate;
                }
            }
            (Pair::Commit(side, Request::Connect) | Pair::Send(side, Request::Connect), _) => {
                world.pristine[side] &= keeps_trust || self.makes(Mistake::PristineAfterConnect);
            }
            (Pair::FinishTarget, Wire::ResyncRuns(source)) => {
                world.pair.nodes[1 - source].stored.latest &= !world.rest.unmarked;
            }
            _ => {}
        }
        if let Some(side) = third_side(&world.pair.copies) {
            world.rest.retired_may_own |=
                side == world.pair.owner || failover_may_land && !sent?.rewrites_placement;
            self.retire(world, side);
        }
        Some(())
    }

    /// The record has the third node on this side now.
    fn retire(&self, world: &mut World, side: Side) {
        let World { pair, rest, .. } = world;
        rest.retired_writes |= pair.can_write(side);
        rest.retired_is_behind = self.makes(Mistake::KeepOtherCopy).then_some(false);
        pair.copies.replicas[side].node = id(side);
        pair.cut_power(side);
        world.pristine[side] = pair.standing(side) == Standing::Current;
        if world.pristine[side] {
            pair.nodes[side].stored = std::mem::take(&mut rest.incoming).stored();
            let source = &mut pair.nodes[1 - side].stored;
            (source.ahead, source.unfinished) = (self.makes(Mistake::OtherGeneration), false);
        } else {
            pair.nodes[side].stored = Stored::EMPTY;
            world.seeding = Some(side);
        }
    }

    fn use_retired(&self, world: &mut World) -> Option<()> {
        let mut pair = world.pair;
        let (other, side) = (pair.owner, 1 - pair.owner);
        pair.cut_power(other);
        pair.cut_power(side);
        pair.nodes[side] = Node { disk: Disk::Reattached, ..Node::off(Stored::IN_SYNC) };
        PAIR.take(&mut pair, Pair::StartFromStale(side))?;
        if !self.makes(Mistake::KeepOtherCopy) {
            pair.nodes[other].stored = Stored::EMPTY;
        }
        // Writes that reached both copies of the record are in no bitmap.
        let unmarked =
            world.rest.retired_is_behind == Some(true) && pair.nodes[other].stored.consistent;
        *world = World { pair, rest: Rest { unmarked, ..Rest::default() }, ..World::healthy() };
        Some(())
    }
}

impl World {
    /// The contents of a copy that only a new attempt can use need not be told apart.
    fn forget_unusable_copy(&mut self) {
        let proposed = || self.pair.copies.apply(self.pair.in_flight?.change).ok();
        if self.attempt.is_none() && proposed().as_ref().and_then(third_side).is_none() {
            self.rest.incoming = Incoming::default();
        }
    }
}

impl Incoming {
    fn stored(self) -> Stored {
        if self.sealed { Stored { latest: self.latest, ..Stored::IN_SYNC } } else { Stored::EMPTY }
    }
}

/// Compares only the epoch. Its sender learns the outcome from the record.
fn transaction(change: Change) -> InFlight {
    let (compares_placement, rewrites_placement) = (false, false);
    InFlight { change, waiter: None, unchecked: false, compares_placement, rewrites_placement }
}
