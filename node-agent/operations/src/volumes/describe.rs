//! The state of a replicated disk, and what one more failure would cost. Pure.

use ha_manager::replication::Standing;
use proto::v1::{DiskCopyStatus, ReplicatedDisk};

use crate::storage::replicated::SWITCHING;
use crate::storage::replicated::record::{CopyRecord, VolumeRecord};

pub(super) const IN_SYNC: &str = "in-sync";
pub(super) const SYNCING: &str = "syncing";
const DEGRADED: &str = "degraded";
pub(super) const UNAVAILABLE: &str = "unavailable";

/// Adds the record's knowledge to a node's report.
pub(super) fn with_record(
    report: DiskCopyStatus,
    node: String,
    copy: &CopyRecord,
) -> DiskCopyStatus {
    let standing = match copy.standing {
        Standing::Current => "current",
        Standing::Unconfirmed => "unconfirmed",
        Standing::Stale => "stale",
    };
    DiskCopyStatus {
        node,
        standing: standing.to_owned(),
        stale_since_unix_ms: copy.stale_since_unix_ms,
        ..report
    }
}

/// Whether the node reports data that the disk had at some time.
pub(super) fn is_consistent(copy: &DiskCopyStatus) -> bool {
    matches!(copy.state.as_str(), "up-to-date" | "verifying" | "waiting")
}

/// Whether the node answers, and has no data.
pub(super) fn is_lost(copy: &DiskCopyStatus) -> bool {
    matches!(copy.state.as_str(), "failed" | "missing")
}

/// `copies` are in the record's order, from [`with_record`].
pub(super) fn describe(
    image: &str,
    record: &VolumeRecord,
    mut copies: [DiskCopyStatus; 2],
) -> ReplicatedDisk {
    let (state, mut risk) = assess(image, record, &copies);
    // Both nodes report a resync. It is shown on the copy that receives it.
    if copies.iter().any(|copy| copy.state == SYNCING) {
        for source in copies.iter_mut().filter(|copy| copy.state != SYNCING) {
            (source.progress_percent, source.out_of_sync_bytes) = (None, 0);
        }
    }
    // A copy that was made after the last comparison has never been compared.
    let is_compared =
        record.copies.iter().all(|copy| copy.created_unix_ms <= record.verified_unix_ms);
    if record.differing_bytes > 0 {
        risk = format!(
            "the last comparison found {} differing bytes: see `clusterctl storage copy verify \
             {image}`; otherwise: {risk}",
            record.differing_bytes
        );
    }
    ReplicatedDisk {
        image: image.to_owned(),
        vm: String::new(),
        size_bytes: record.size_bytes,
        state: state.to_owned(),
        thin: record.thin,
        allocated_bytes: copies.iter().filter_map(|copy| copy.allocated_bytes).max(),
        moving_to: String::new(),
        retired: Vec::new(),
        copies: copies.into(),
        risk,
        verified_unix_ms: if is_compared { record.verified_unix_ms } else { 0 },
        differing_bytes: record.differing_bytes,
    }
}

fn assess(
    image: &str,
    record: &VolumeRecord,
    copies: &[DiskCopyStatus; 2],
) -> (&'static str, String) {
    if record.restored {
        let risk = format!(
            "the cluster was restored, so it is unknown which copy is newer: choose one with \
             `clusterctl storage copy use-stale {image} NODE`"
        );
        return (UNAVAILABLE, risk);
    }
    // A copy that was reattached may lack writes, unless the other one is known to be stale.
    let is_usable = |own: &usize| {
        record.copies[*own].is_current()
            && match copies[*own].state.as_str() {
                "up-to-date" | "verifying" | SYNCING => true,
                "waiting" => record.copies[1 - *own].standing == Standing::Stale,
                _ => false,
            }
    };
    let Some(good) = [0, 1].into_iter().find(is_usable) else {
        return (UNAVAILABLE, waits_for(image, record, copies));
    };
    let (own, other) = (&copies[good], &copies[1 - good]);
    if is_usable(&(1 - good)) && own.connected && other.connected {
        let mut both = record.copies.iter().zip(copies);
        if let Some((_, only)) =
            both.find(|(it, _)| record.snapshots_only_on(it.node).next().is_some())
        {
            return (
                IN_SYNC,
                format!("a snapshot is only on {} until it has been copied", only.node),
            );
        }
        return (IN_SYNC, "none: either node can fail without data loss".to_owned());
    }
    // Not `in-sync`, because a migration needs the connection.
    if copies.iter().any(|copy| copy.activity == SWITCHING)
        && record.current_nodes().count() == 2
        && is_consistent(other)
    {
        let risk = "none: both copies are current, and I/O waits until the moved one is connected";
        return (SYNCING, risk.to_owned());
    }
    let is_syncing = own.connected && (own.state == SYNCING || other.state == SYNCING)
        || own.connected && other.connected && is_consistent(other)
        || other.state == "preparing" && own.problem.is_empty();
    let is_unreachable = other.state == "unreachable";
    let cost = if is_consistent(other) || is_unreachable && !record.copies[1 - good].incomplete {
        format!("the writes that {} lacks are lost", other.node)
    } else {
        "all data on the disk is lost".to_owned()
    };
    let (here, there) = (&own.node, &other.node);
    let mut risk = if is_unreachable && record.copies[1 - good].is_current() {
        format!(
            "{there} is unreachable, but its copy is still recorded as current: if {here} or its \
             storage fails too, the VM waits"
        )
    } else {
        format!(
            "only {here} has a current copy: if {here} fails, the VM waits for it; if its storage \
             fails, {cost}"
        )
    };
    if is_unreachable {
        risk = format!(
            "{risk}. If {there} stays down and another node has room, a new copy is made after the \
             pool's `replace_after`; `clusterctl storage copy move {image} NODE` makes it now"
        );
    }
    (if is_syncing { SYNCING } else { DEGRADED }, risk)
}

/// What a disk without a usable copy waits for.
fn waits_for(image: &str, record: &VolumeRecord, copies: &[DiskCopyStatus; 2]) -> String {
    let Some(stale) = copies.iter().position(is_consistent) else {
        let needed = copies.iter().zip(&record.copies);
        let needed = needed.filter(|(_, copy)| copy.standing != Standing::Stale);
        let names: Vec<&str> = needed.map(|(copy, _)| copy.node.as_str()).collect();
        return format!("waits for the copy on {}: no other is usable", names.join(" or "));
    };
    let (here, there) = (&copies[stale].node, &copies[1 - stale].node);
    if is_consistent(&copies[1 - stale]) {
        return format!("waits until {here} and {there} have connected and compared their copies");
    }
    format!(
        "waits for the copy on {there}, which may have writes that {here} lacks; if it is lost for \
         good, see `clusterctl storage copy use-stale {image} {here}`"
    )
}

#[cfg(test)]
mod tests {
    use Standing::{Current, Stale, Unconfirmed};
    use proto::NodeId;

    use super::*;

    /// A state that ends in `+` is connected.
    fn disk(standings: [Standing; 2], states: [&str; 2]) -> ReplicatedDisk {
        let mut record = VolumeRecord::new("x", 1000, 512, NodeId(1), NodeId(2));
        let copies = [0, 1].map(|index| {
            record.copies[index].standing = standings[index];
            record.copies[index].incomplete = false;
            let report = DiskCopyStatus {
                state: states[index].trim_end_matches('+').to_owned(),
                connected: states[index].ends_with('+'),
                ..DiskCopyStatus::default()
            };
            with_record(report, format!("n{}", index + 1), &record.copies[index])
        });
        describe("data/web", &record, copies)
    }

    #[test]
    fn the_state_needs_both_the_record_and_the_nodes() {
        for (standings, states, state, risk) in [
            ([Current, Current], ["up-to-date+", "verifying+"], IN_SYNC, "none"),
            ([Current, Current], ["up-to-date+", "unreachable"], DEGRADED, "recorded as current"),
            ([Current, Current], ["unreachable", "up-to-date"], DEGRADED, "n1 is unreachable"),
            ([Current, Stale], ["up-to-date", "unreachable"], DEGRADED, "`replace_after`"),
            ([Current, Stale], ["up-to-date", "unreachable"], DEGRADED, "move data/web NODE"),
            ([Current, Current], ["failed+", "up-to-date+"], DEGRADED, "only n2 has"),
            ([Current, Current], ["up-to-date", "up-to-date"], DEGRADED, "only n1 has"),
            ([Current, Unconfirmed], ["up-to-date+", "syncing+"], SYNCING, "all data on the disk"),
            ([Current, Unconfirmed], ["up-to-date+", "up-to-date+"], SYNCING, "only n1 has"),
            ([Current, Stale], ["waiting", "unreachable"], DEGRADED, "the writes that n2 lacks"),
            ([Current, Stale], ["unreachable", "waiting"], UNAVAILABLE, "use-stale data/web n2"),
            ([Current, Stale], ["unreachable", "inconsistent"], UNAVAILABLE, "n1: no other"),
            ([Current, Current], ["waiting", "unreachable"], UNAVAILABLE, "use-stale data/web n1"),
            ([Current, Current], ["waiting", "waiting"], UNAVAILABLE, "have connected"),
        ] {
            let disk = disk(standings, states);
            assert_eq!(disk.state, state, "{standings:?} {states:?}");
            assert!(disk.risk.contains(risk), "{standings:?} {states:?}: {}", disk.risk);
        }
    }

    #[test]
    fn a_copy_that_is_newer_than_the_comparison_is_not_verified() {
        let mut record = VolumeRecord::new("x", 1000, 512, NodeId(1), NodeId(2));
        (record.copies[0].created_unix_ms, record.verified_unix_ms) = (1, 5);
        for (created_unix_ms, shown) in [(4, 5), (6, 0)] {
            record.copies[1].created_unix_ms = created_unix_ms;
            let disk = describe("data/web", &record, Default::default());
            assert_eq!(disk.verified_unix_ms, shown);
        }
    }

    #[test]
    fn a_switch_is_no_loss_while_the_other_copy_answers() {
        let mut record = VolumeRecord::new("x", 1000, 512, NodeId(1), NodeId(2));
        record.copies[1].standing = Current;
        for (other, shown) in
            [("up-to-date", SYNCING), ("waiting", SYNCING), ("unreachable", DEGRADED)]
        {
            let copies =
                [("up-to-date", SWITCHING), (other, "")].map(|(state, activity)| DiskCopyStatus {
                    state: state.to_owned(),
                    activity: activity.to_owned(),
                    ..DiskCopyStatus::default()
                });
            assert_eq!(describe("data/web", &record, copies).state, shown, "{other}");
        }
    }

    #[test]
    fn a_resync_is_shown_only_on_its_target() {
        let record = VolumeRecord::new("x", 1000, 512, NodeId(1), NodeId(2));
        let copies = ["up-to-date", "syncing"].map(|state| DiskCopyStatus {
            state: state.to_owned(),
            progress_percent: Some(29),
            out_of_sync_bytes: 512,
            ..DiskCopyStatus::default()
        });
        let shown = describe("data/web", &record, copies).copies;
        assert_eq!((shown[0].progress_percent, shown[0].out_of_sync_bytes), (None, 0));
        assert_eq!((shown[1].progress_percent, shown[1].out_of_sync_bytes), (Some(29), 512));
    }
}
