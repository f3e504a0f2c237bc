//! Paths that the model must contain, so that it is not safe merely because nothing happens.

use ha_manager::replication::Standing::{self, Current, Stale, Unconfirmed};
use stateright::Model;

use super::model::Request::{Connect, Mark, NoteFailedDisk, Resync, WriteAlone};
use super::model::Step::{self, *};
use super::model::{Replicated, in_sync};
use super::state::{Side, State};

const MODEL: Replicated = Replicated { mistake: None, stale_starts: true };

/// Takes the steps, each of which the explorer must be able to take.
fn run(parts: &[&[Step]]) -> State {
    parts.concat().into_iter().fold(State::healthy(), |state, step| {
        let mut offered = Vec::new();
        MODEL.actions(&state, &mut offered);
        let next = MODEL.next_state(&state, step).filter(|_| offered.contains(&step));
        next.unwrap_or_else(|| panic!("{step:?} is impossible in {state:?}"))
    })
}

pub(super) fn go_alone(side: Side) -> [Step; 4] {
    [NoticeLostLink(side), Disconnect(side), Commit(side, WriteAlone), UsePermit(side)]
}

pub(super) fn connect(first: Side) -> [Step; 5] {
    let second = 1 - first;
    [
        Commit(first, Connect),
        UsePermit(first),
        Commit(second, Connect),
        UsePermit(second),
        Handshake(0),
    ]
}

pub(super) fn resync(source: Side) -> [Step; 4] {
    [Commit(source, Resync), UsePermit(source), FinishTarget, EndResync]
}

#[track_caller]
fn assert_writes(state: &State, side: Side, standings: [Standing; 2]) {
    assert!(state.can_write(side), "{state:?}");
    assert_eq!([state.standing(0), state.standing(1)], standings);
}

#[test]
fn a_primary_without_peer_and_quorum_writes_once_the_quorum_is_back() {
    let waiting = [CutLink, NoticeLostLink(0), Disconnect(0), Send(0, WriteAlone)];
    assert!(!run(&[&waiting]).can_write(0));
    assert_writes(&run(&[&waiting, &[CommitLate, UsePermit(0), Write(0)]]), 0, [Current, Stale]);
}

#[test]
fn the_vm_fails_over_and_the_former_owner_rejoins() {
    let (cut, back) = ([CutPower(0), FailOver], [Write(1), Attach(0)]);
    assert_writes(&run(&[&cut, &go_alone(1), &back]), 1, [Stale, Current]);
    let rejoined = run(&[&cut, &go_alone(1), &back, &connect(0), &resync(1), &[Commit(1, Mark)]]);
    assert_writes(&rejoined, 1, [Current, Current]);
    assert!(in_sync(&rejoined));
}

#[test]
fn of_a_failover_and_a_write_alone_only_the_first_is_committed() {
    let sent = [CutLink, NoticeLostLink(0), Disconnect(0), Send(0, WriteAlone)];
    assert!(MODEL.next_state(&run(&[&sent, &[CommitLate]]), FailOver).is_none());
    assert!(MODEL.next_state(&run(&[&sent, &[FailOver]]), CommitLate).is_none());
}

#[test]
fn a_late_failover_to_a_copy_that_is_no_longer_current_starts_nothing() {
    let late = run(&[&[FailDisk(1), Commit(1, NoteFailedDisk), Demote(0), FailOver]]);
    assert_eq!(late.standing(late.owner), Unconfirmed);
    assert!(MODEL.next_state(&late, Start(1)).is_none());
}

#[test]
fn the_target_of_a_failed_migration_takes_the_vm_without_a_new_promotion() {
    let state = run(&[&[BeginMigration, Demote(0), FailOver, Start(1)]]);
    assert_writes(&state, 1, [Current, Current]);
}

#[test]
fn the_vm_migrates() {
    let state = run(&[&[BeginMigration, CommitMigration, Demote(0)]]);
    assert_writes(&state, 1, [Current, Current]);
}

#[test]
fn the_owner_wins_when_two_primaries_lose_their_link() {
    assert_writes(&run(&[&[BeginMigration, CutLink], &go_alone(0)]), 0, [Current, Stale]);
    let committed = run(&[&[BeginMigration, CutLink, CommitMigration], &go_alone(1)]);
    assert_writes(&committed, 1, [Stale, Current]);
}

#[test]
fn the_vm_starts_after_both_nodes_lost_power() {
    let cut = [CutPower(0), CutPower(1), Attach(0), Attach(1)];
    let state = run(&[&cut, &connect(0), &[Start(0)], &resync(0), &[Commit(0, Mark)]]);
    assert_writes(&state, 0, [Current, Current]);
}

#[test]
fn the_only_current_copy_starts_alone_after_a_power_cut() {
    let reboot = [CutPower(0), Attach(0), Commit(0, WriteAlone), UsePermit(0)];
    assert_writes(&run(&[&[CutPower(1)], &go_alone(0), &reboot]), 0, [Current, Stale]);
}

#[test]
fn the_vm_survives_its_failed_disk_which_rejoins() {
    let failed = [FailDisk(0), Write(0), Commit(0, NoteFailedDisk)];
    assert_writes(&run(&[&failed]), 0, [Unconfirmed, Current]);
    let state = run(&[&failed, &[Attach(0)], &resync(1), &[Commit(1, Mark)]]);
    assert_writes(&state, 0, [Current, Current]);
}

#[test]
fn a_replacement_becomes_current() {
    let new = [Replace(1), Attach(1)];
    let state =
        run(&[&[CutPower(1)], &go_alone(0), &new, &connect(1), &resync(0), &[Commit(0, Mark)]]);
    assert_writes(&state, 0, [Current, Current]);
}

#[test]
fn an_operator_starts_from_a_stale_copy_and_the_newer_one_is_discarded() {
    let lost = [Write(0), CutPower(0), Attach(1), StartFromStale(1)];
    let start = [Commit(1, WriteAlone), UsePermit(1), Attach(0)];
    let state = run(&[&[CutPower(1)], &go_alone(0), &lost, &start, &connect(0), &resync(1)]);
    assert_writes(&state, 1, [Unconfirmed, Current]);
}
