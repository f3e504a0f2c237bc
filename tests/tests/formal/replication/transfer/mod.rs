//! The model with a third node, which receives a thin copy below DRBD.
//!
//! ```text
//! move:         Begin ─► Freeze ───────────────────► Delta ─► Seal ─► Switch
//! replacement:  Begin ─► Replace ─► ClearBitmap ───► Delta ─► Seal
//! ```
//!
//! The steps of the two-node model can happen between any two of these. An attempt can be repeated
//! or cancelled at any moment, and `Switch` and `Replace` are committed late or never. The third
//! node then takes the side of the retired copy, so a disk moves any number of times. A run begins
//! with a healthy disk or with a clone, and has any number of faults.
//!
//! The model takes for granted that a delta is correct, that it includes the writes that were pending
//! at the freeze, and that a retired copy cannot connect. Only the third node has a volatile cache.
//! Not covered: snapshots, space, and more than one retired copy.

mod driver;
mod model;
mod scenarios;

use std::time::Instant;

use stateright::{Checker, HasDiscoveries, Model};

use super::model::Request::{Connect, WriteAlone};
use super::model::Step::{Commit, CutPower, FailDisk, FailOver};
use super::model::{IDENTICAL, NO_STALE_READ, OWNER_WINS};
use model::Step::{self, FailThird, Pair, UseRetired};
use model::{Mistake, TWO_COPIES, Transfers};

const NONE: &[Step] = &[];
const ALONE: &[Step] = &[Pair(Commit(0, WriteAlone))];
const FAILED_DISK: &[Step] = &[Pair(FailDisk(1)), Pair(FailOver), Pair(Commit(1, WriteAlone))];
const DISKLESS: &[Step] =
    &[Pair(Commit(1, Connect)), Pair(CutPower(1)), Pair(FailOver), Pair(Commit(1, WriteAlone))];

#[test]
fn no_write_is_lost_in_any_transfer() {
    let began = Instant::now();
    let checker = Transfers { mistake: None, faults: None }.checker();
    let checker = checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let states = checker.unique_state_count();
    println!("{states} states, {} steps deep, in {:?}", checker.max_depth(), began.elapsed());
    let violations = checker.discoveries().into_iter();
    let violations: Vec<_> = violations.map(|(name, path)| (name, path.into_actions())).collect();
    assert!(violations.is_empty(), "{violations:?}");
    assert!(checker.is_done() && states >= 100_000, "hardly anything was explored");
}

/// Searches with only the faults that the mistake needs, which is much faster.
fn is_caught(mistake: Mistake, faults: &'static [Step], property: &'static str) {
    let checker = Transfers { mistake: Some(mistake), faults: Some(faults) }.checker();
    let checker = checker.finish_when(HasDiscoveries::AnyOf([property].into())).spawn_bfs().join();
    let path = checker.discovery(property).map(stateright::Path::into_actions);
    println!("{} states: {path:?}", checker.unique_state_count());
    assert!(path.is_some(), "{mistake:?} does not violate: {property}");
}

macro_rules! caught {
    ($($test:ident: $mistake:ident violates $property:ident $(after $faults:expr)?;)*) => {$(
        #[test]
        fn $test() {
            is_caught(Mistake::$mistake, [$($faults,)? NONE][0], $property);
        }
    )*};
}

caught! {
    giving_up_the_old_copy_first_is_caught: GiveUpFirst violates TWO_COPIES;
    a_copy_of_another_generation_is_caught: OtherGeneration violates TWO_COPIES;
    skipping_the_last_delta_is_caught: SkipLastDelta violates IDENTICAL;
    a_switch_without_a_freeze_is_caught: AssumeFrozen violates NO_STALE_READ after FAILED_DISK;
    a_switch_after_a_reconnect_is_caught: SwitchAfterReconnect violates IDENTICAL;
    a_switch_without_a_flush_is_caught: SkipFlush violates IDENTICAL after &[FailThird];
    an_unnoticed_restart_is_caught: IgnoreRestart violates IDENTICAL after &[FailThird];
    data_of_an_earlier_attempt_is_caught: AcceptOldData violates IDENTICAL;
    a_retry_in_the_same_epoch_is_caught: RetryInEpoch violates TWO_COPIES;
    a_cancel_in_the_same_epoch_is_caught: CancelInEpoch violates TWO_COPIES;
    keeping_the_placement_is_caught: KeepPlacement violates OWNER_WINS;
    ignoring_the_placement_is_caught: IgnorePlacement violates OWNER_WINS after &[Pair(FailOver)];
    trusting_a_second_attach_is_caught: AlwaysPristine violates NO_STALE_READ after FAILED_DISK;
    trust_after_a_connect_is_caught: PristineAfterConnect violates NO_STALE_READ after DISKLESS;
    clearing_the_bitmap_last_is_caught: ClearAfterDelta violates IDENTICAL after ALONE;
    keeping_the_other_copy_is_caught: KeepOtherCopy violates IDENTICAL after &[UseRetired];
}
