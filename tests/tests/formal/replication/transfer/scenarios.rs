//! Paths that the model must contain, so that it is not safe merely because nothing happens.

use stateright::Model;

use super::super::model::Request::{Mark, WriteAlone};
use super::super::model::Step::{self as PairStep, *};
use super::super::scenarios::{connect, go_alone, resync};
use super::model::Step::{
    self, Begin, Cancel, ClearBitmap, Delta, FailThird, Freeze, Pair, Seal, Switch, UseRetired,
};
use super::model::{Transfers, World};

const MODEL: Transfers = Transfers { mistake: None, faults: None };

impl World {
    /// Takes the steps, each of which the explorer must be able to take.
    fn then(self, steps: &[Step]) -> Self {
        steps.iter().fold(self, |world, step| {
            let mut offered = Vec::new();
            MODEL.actions(&world, &mut offered);
            let next = MODEL.next_state(&world, *step).filter(|_| offered.contains(step));
            next.unwrap_or_else(|| panic!("{step:?} is impossible in {world:?}"))
        })
    }

    fn then_pair(self, parts: &[&[PairStep]]) -> Self {
        self.then(&parts.concat().into_iter().map(Pair).collect::<Vec<_>>())
    }

    fn refuses(&self, step: Step) -> bool {
        MODEL.next_state(self, step).is_none()
    }
}

/// The switch is sent, and not committed yet.
fn switching(world: World) -> World {
    world.then(&[Begin, Freeze, Delta, Seal, Switch])
}

fn moved(world: World) -> World {
    switching(world).then_pair(&[&[CommitLate, Attach(1)], &connect(1)])
}

#[test]
fn a_copy_moves_twice_without_a_fault_or_a_resync() {
    assert!(!switching(World::healthy()).pair.can_write(0));
    let world = moved(moved(World::healthy()));
    let world = world.then_pair(&[&[BeginMigration, CommitMigration, Demote(0)]]);
    assert!(world.pair.can_write(1) && world.has_two_copies() && !world.rest.had_fault);
}

#[test]
fn a_cancel_leaves_the_disk_as_it_was() {
    let world = switching(World::healthy()).then(&[Cancel]);
    assert!(world.refuses(Pair(CommitLate)));
    let world = world.then_pair(&[&[NoticeLostLink(1), Disconnect(1)], &connect(0)]);
    assert_eq!(world, World::healthy());
}

#[test]
fn a_move_is_tried_again_after_the_receiver_restarts() {
    let world = World::healthy().then(&[Begin, FailThird]);
    assert!(world.refuses(Freeze) && moved(world).has_two_copies());
}

#[test]
fn the_vm_fails_over_to_the_old_copy_before_the_switch() {
    let world = switching(World::healthy()).then_pair(&[&[CutPower(0), FailOver]]);
    assert!(world.refuses(Pair(CommitLate)));
    assert!(world.then_pair(&[&go_alone(1)]).pair.can_write(1));
}

#[test]
fn the_vm_fails_over_to_a_new_copy_that_was_never_connected() {
    let world = switching(World::healthy()).then_pair(&[&[CutPower(0), CommitLate, FailOver]]);
    assert!(
        world.then_pair(&[&[Attach(1), Commit(1, WriteAlone), UsePermit(1)]]).pair.can_write(1)
    );
}

#[test]
fn a_clone_starts_with_two_copies() {
    let world = World::cloned().then_pair(&[&[Attach(0), Attach(1)], &connect(0), &[Start(0)]]);
    assert_eq!(world, World::healthy());
}

#[test]
fn a_seeded_replacement_becomes_current_while_the_vm_writes() {
    let world = World::healthy().then_pair(&[&[CutPower(1)], &go_alone(0)]);
    let world = world.then(&[Begin, Step::Replace, Pair(CommitLate)]);
    let world = world.then(&[ClearBitmap, Delta, Pair(Write(0)), Seal, Pair(Attach(1))]);
    assert!(world.then_pair(&[&connect(1), &resync(0), &[Commit(0, Mark)]]).has_two_copies());
}

#[test]
fn an_operator_chooses_the_retired_copy() {
    let world = moved(World::healthy()).then(&[UseRetired]);
    let start = [Commit(1, WriteAlone), UsePermit(1), Attach(0)];
    let world = world.then_pair(&[&start, &connect(0), &resync(1), &[Commit(1, Mark)]]);
    assert!(world.pair.can_write(1) && world.has_two_copies());
}
