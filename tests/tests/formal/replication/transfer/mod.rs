//! The model with a third node, which receives a thin copy below DRBD.
//!
//! ```text
//! move:         Begin ─► Delta* ─► Freeze ───────────────────► Delta ─► Seal ─► Switch
//! replacement:  Begin ─► Delta* ─► Replace ─► ClearBitmap ───► Delta ─► Seal
//! ```
//!
//! The steps of the two-node model can happen between any two of these. An attempt can be repeated
//! or cancelled at any moment, and `Switch` and `Replace` are committed late or never. The third
//! node then takes the side of the retired copy, so a disk moves any number of times. A run begins
//! with a healthy disk or with a clone, and has at most [`FAULTS`] faults.
//!
//! The model takes for granted that a delta is correct, that it includes the writes that were pending
//! at the freeze, and that a retired copy cannot connect. Only the third node has a volatile cache.
//! Not covered: snapshots, space, and more than one retired copy.

mod driver;
mod model;
mod scenarios;

use std::time::Instant;

use stateright::{Checker, HasDiscoveries, Model};

use super::model::{IDENTICAL, NO_STALE_READ, OWNER_WINS};
use model::{Mistake, TWO_COPIES, Transfers};

const FAULTS: u8 = 2;

#[test]
fn no_write_is_lost_in_any_transfer() {
    let began = Instant::now();
    let checker = Transfers { mistake: None, faults: FAULTS }.checker();
    let checker = checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let states = checker.unique_state_count();
    println!("{states} states, {} steps deep, in {:?}", checker.max_depth(), began.elapsed());
    let violations = checker.discoveries().into_iter();
    let violations: Vec<_> = violations.map(|(name, path)| (name, path.into_actions())).collect();
    assert!(violations.is_empty(), "{violations:?}");
    assert!(checker.is_done() && states >= 100_000, "hardly anything was explored");
}

fn is_caught(mistake: Mistake, faults: u8, property: &'static str) {
    assert!(faults <= FAULTS, "the correct protocol is not checked with so many faults");
    let checker = Transfers { mistake: Some(mistake), faults }.checker();
    let checker = checker.finish_when(HasDiscoveries::AnyOf([property].into())).spawn_bfs().join();
    let path = checker.discovery(property).map(stateright::Path::into_actions);
    println!("{} states: {path:?}", checker.unique_state_count());
    assert!(path.is_some(), "{mistake:?} does not violate: {property}");
}

macro_rules! caught {
    ($($test:ident: $mistake:ident with $faults:literal violates $property:ident;)*) => {$(
        #[test]
        fn $test() {
            is_caught(Mistake::$mistake, $faults, $property);
        }
    )*};
}

caught! {
    giving_up_the_old_copy_first_is_caught: GiveUpFirst with 0 violates TWO_COPIES;
    a_copy_of_another_generation_is_caught: OtherGeneration with 0 violates TWO_COPIES;
    skipping_the_last_delta_is_caught: SkipLastDelta with 0 violates IDENTICAL;
    a_disconnect_that_does_not_freeze_is_caught: AssumeFrozen with 2 violates NO_STALE_READ;
    a_switch_after_a_reconnect_is_caught: SwitchAfterReconnect with 1 violates IDENTICAL;
    a_switch_without_a_flush_is_caught: SkipFlush with 1 violates IDENTICAL;
    an_unnoticed_restart_is_caught: IgnoreRestart with 1 violates IDENTICAL;
    data_of_an_earlier_attempt_is_caught: AcceptOldData with 0 violates IDENTICAL;
    a_retry_in_the_same_epoch_is_caught: RetryInEpoch with 0 violates TWO_COPIES;
    a_cancel_in_the_same_epoch_is_caught: CancelInEpoch with 0 violates TWO_COPIES;
    a_switch_that_keeps_the_placement_is_caught: KeepPlacement with 0 violates OWNER_WINS;
    a_switch_that_ignores_the_placement_is_caught: IgnorePlacement with 1 violates OWNER_WINS;
    trusting_a_second_attach_is_caught: AlwaysPristine with 2 violates NO_STALE_READ;
    trusting_a_copy_that_was_connected_is_caught: PristineAfterConnect with 2 violates NO_STALE_READ;
    clearing_the_bitmap_last_is_caught: ClearAfterDelta with 1 violates IDENTICAL;
    keeping_a_copy_beside_a_retired_one_is_caught: KeepOtherCopy with 1 violates IDENTICAL;
}
