//! A model of the arbitration between the two copies of a DRBD disk. [`ha_manager::replication`]
//! decides.
//!
//! ```text
//! model.rs ─► drbd.rs   (writes, faults, handshake, resync)       ─┬► state.rs
//!             driver.rs (decisions, commits, failover, mistakes)  ─┘
//! ```
//!
//! Power cuts of one node or both, lost links, failed and reattached disks, migrations and failovers
//! happen any number of times, at any moment. Each node notices a lost link by itself. A transaction
//! may be committed late, twice or never, which is all that a loss of quorum means here. There is no
//! lease: a fenced VM keeps writing as long as DRBD lets it.
//!
//! A change of the owner does not change the record. A failover compares only the placement, so it
//! may be committed long after the leader saw a current copy, unless `write_alone` has rewritten the
//! placement. The commit of a migration compares the record too, because its target is already primary.
//!
//! The model takes for granted that an acknowledged write is durable, that a live connection reports
//! a failed disk at once, and that DRBD's new data generation is durable before the first write that
//! only one copy gets. DRBD begins no new generation on a source that has missed the end of a resync.
//! If that source writes alone, loses its disk and reconnects as a primary, DRBD may accept the other
//! copy although it lacks those writes. The model does not contain this case.
//!
//! [`transfer`] adds a third node. Here, a replacement is an empty copy under the same node id.
//! [`handover`] adds migrations whose target runs the VM before it is the owner.
//!
//! Not covered: several blocks or volumes, partial resyncs, lost or corrupt metadata,
//! reads by a fenced VM, read-only volumes,
//! growing a volume, the skipped first resync of a new one, and whether anything happens in time.

mod drbd;
mod driver;
mod handover;
mod model;
mod scenarios;
mod state;
mod transfer;

use std::time::Instant;

use stateright::{Checker, HasDiscoveries, Model};

use model::{Mistake, Replicated};

#[test]
fn no_write_is_lost_in_any_reachable_state() {
    let began = Instant::now();
    let checker = Replicated { mistake: None, stale_starts: true }.checker();
    let checker = checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let states = checker.unique_state_count();
    println!("{states} states, {} steps deep, in {:?}", checker.max_depth(), began.elapsed());
    let violations = checker.discoveries().into_iter();
    let violations: Vec<_> = violations.map(|(name, path)| (name, path.into_actions())).collect();
    assert!(violations.is_empty(), "{violations:?}");
    assert!(checker.is_done() && states >= 100_000, "hardly anything was explored");
}

/// Searches until the mistake violates `property`.
fn is_caught(mistake: Mistake, property: &'static str) {
    let began = Instant::now();
    // Where it can, a mistake has to show without an operator who gives up data.
    let stale_starts = matches!(mistake, Mistake::StaleStartUnfenced | Mistake::DiscardCurrent);
    let checker = Replicated { mistake: Some(mistake), stale_starts }.checker();
    let checker = checker.finish_when(HasDiscoveries::AnyOf([property].into())).spawn_bfs().join();
    let path = checker.discovery(property).map(stateright::Path::into_actions);
    println!("{} states in {:?}: {path:?}", checker.unique_state_count(), began.elapsed());
    assert!(path.is_some(), "{mistake:?} does not violate: {property}");
}

macro_rules! caught {
    ($($test:ident: $mistake:ident violates $property:ident;)*) => {$(
        #[test]
        fn $test() {
            is_caught(Mistake::$mistake, model::$property);
        }
    )*};
}

caught! {
    writing_before_the_commit_is_caught: WriteBeforeCommit violates ONE_WRITER;
    a_late_write_alone_is_caught: LateWriteAlone violates NO_STALE_READ;
    a_write_alone_that_keeps_the_placement_is_caught: KeepPlacement violates OWNER_WINS;
    a_write_alone_that_ignores_the_placement_is_caught: IgnorePlacement violates OWNER_WINS;
    reconnecting_during_arbitration_is_caught: StayConnecting violates NO_STALE_READ;
    a_win_by_the_wrong_primary_is_caught: AnyPrimaryWins violates OWNER_WINS;
    trusting_a_reattached_copy_is_caught: TrustReattached violates NO_STALE_READ;
    a_failover_to_a_stale_copy_is_caught: FailOverToStale violates OWNER_WINS;
    a_migration_to_a_stale_copy_is_caught: MigrateToStale violates NO_STALE_READ;
    a_migration_on_an_old_record_is_caught: MigrateOnOldRecord violates NO_STALE_READ;
    a_promotion_beside_a_fenced_primary_is_caught: PromoteBesidePrimary violates ONE_WRITER;
    a_start_beside_an_unknown_peer_is_caught: StartBesideUnknownPeer violates NO_LOSS;
    connecting_before_the_commit_is_caught: ConnectBeforeCommit violates NO_STALE_READ;
    connecting_a_stale_primary_is_caught: ConnectStalePrimary violates NO_LOSS;
    attaching_under_a_primary_is_caught: AttachAnyTime violates NO_STALE_READ;
    discarding_the_current_copy_is_caught: DiscardCurrent violates NO_LOSS;
    a_resync_before_the_commit_is_caught: ResyncBeforeCommit violates NO_STALE_READ;
    an_early_mark_is_caught: MarkEarly violates NO_STALE_READ;
    a_mark_by_the_peer_is_caught: MarkByPeer violates NO_STALE_READ;
    a_mark_by_the_owner_as_target_is_caught: MarkByOwner violates NO_STALE_READ;
    a_late_mark_is_caught: LateMark violates NO_STALE_READ;
    replacing_an_unconfirmed_copy_is_caught: ReplaceUnconfirmed violates NO_LOSS;
    a_stale_start_without_fencing_is_caught: StaleStartUnfenced violates ONE_WRITER;
    skipping_the_activity_log_is_caught: SkipActivityLog violates IDENTICAL;
}
