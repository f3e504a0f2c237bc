//! The refusals and bad inputs. The formal model checks the protocol as a whole.

use proto_types::{Generation, NodeId};

use super::Standing::{Current, Stale, Unconfirmed};
use super::*;

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);
const WRITER: Writer = Writer { node: A, generation: Generation(2) };
const IN_SYNC: Link = Link::Connected { peer: Disk::UpToDate, peer_is_primary: false };

fn record(a: Standing, b: Standing) -> Copies {
    let replicas = [Replica { node: A, standing: a }, Replica { node: B, standing: b }];
    Copies { replicas, epoch: Epoch(7) }
}

fn view(node: NodeId, disk: Disk, link: Link) -> View {
    View { node, generation: WRITER.generation, is_primary: false, disk, link }
}

#[test]
fn a_new_disk_has_one_current_copy_and_two_nodes() {
    assert_eq!(Copies::new(A, B).unwrap().standings(B), Ok((Stale, Current)));
    assert_eq!(Copies::new(A, B).unwrap().standings(C), Err(Denied::NoCopy));
    assert_eq!(Copies::new(A, A), Err(Denied::HasCopy));
}

#[test]
fn only_the_owner_at_its_generation_writes_alone() {
    let copies = record(Current, Current);
    let own = view(A, Disk::UpToDate, Link::StandAlone);
    let after = copies.apply(write_alone(&copies, WRITER, own).unwrap()).unwrap();
    assert_eq!(after.standings(A), Ok((Current, Stale)));
    for other in [View { node: B, ..own }, View { generation: Generation(1), ..own }] {
        assert_eq!(write_alone(&copies, WRITER, other), Err(Denied::NotWriter));
    }
}

#[test]
fn a_change_is_applied_only_once() {
    let copies = record(Current, Current);
    let alone = write_alone(&copies, WRITER, view(A, Disk::UpToDate, Link::StandAlone)).unwrap();
    assert_eq!(copies.apply(alone).unwrap().apply(alone), Err(Denied::Superseded));
}

#[test]
fn a_reattached_copy_takes_the_vm_only_if_the_other_is_stale() {
    let take = |peer, disk| {
        write_alone(&record(Current, peer), WRITER, view(A, disk, Link::StandAlone)).err()
    };
    assert_eq!(take(Stale, Disk::Reattached), None);
    assert_eq!(take(Unconfirmed, Disk::Reattached), Some(Denied::Reattached));
    assert_eq!(take(Current, Disk::Reattached), Some(Denied::Reattached));
    assert_eq!(take(Stale, Disk::Inconsistent), Some(Denied::NoData));
    assert_eq!(take(Stale, Disk::Detached), Some(Denied::NoData));
}

#[test]
fn a_degraded_disk_does_not_migrate() {
    let target = view(B, Disk::UpToDate, IN_SYNC);
    let promote = |own, view| promote_migration_target(&record(Current, own), view);
    assert_eq!(promote(Current, target), Ok(()));
    assert_eq!(promote(Unconfirmed, target), Err(Denied::NotCurrent));
    assert_eq!(promote(Current, View { link: Link::Connecting, ..target }), Err(Denied::NotInSync));
}

#[test]
fn a_stale_copy_connects_first_as_a_secondary_and_discards_its_data() {
    let copies = record(Current, Stale);
    let [current, stale] = [A, B].map(|node| view(node, Disk::UpToDate, Link::StandAlone));
    assert_eq!(connect(&copies, current), Err(Denied::PeerIsStale));
    assert_eq!(connect(&copies, View { is_primary: true, ..stale }), Err(Denied::IsPrimary));
    let first = connect(&copies, stale).unwrap();
    let second = connect(&copies.apply(first.change).unwrap(), current).unwrap();
    assert_eq!((first.discard_my_data, second.discard_my_data), (true, false));
}

#[test]
fn a_stale_copy_is_neither_resynchronized_nor_marked() {
    let copies = record(Current, Stale);
    assert_eq!(begin_resync(&copies, A), Err(Denied::NotInSync));
    assert_eq!(begin_resync(&copies, B), Err(Denied::NotInSync));
    let own = view(A, Disk::UpToDate, IN_SYNC);
    assert_eq!(mark_current(&copies, own), Err(Denied::NotInSync));
}

#[test]
fn the_last_current_copy_stays_current_when_its_disk_fails() {
    assert_eq!(note_failed_disk(&record(Current, Unconfirmed), A), Err(Denied::LastCopy));
}

#[test]
fn only_a_stale_copy_is_replaced_and_not_onto_the_other() {
    let copies = record(Current, Stale);
    let after = copies.apply(replace(&copies, B, C).unwrap()).unwrap();
    assert_eq!(after.standings(C), Ok((Stale, Current)));
    assert_eq!(after.standings(B), Err(Denied::NoCopy));
    assert_eq!(replace(&copies, B, A), Err(Denied::HasCopy));
    assert_eq!(replace(&copies, A, C), Err(Denied::NotStale));
}

#[test]
fn a_stale_start_needs_a_consistent_copy_that_is_disconnected() {
    let start = |view| start_from_stale(&record(Current, Stale), view).err();
    assert_eq!(start(view(B, Disk::Reattached, Link::StandAlone)), None);
    assert_eq!(start(view(B, Disk::Inconsistent, Link::StandAlone)), Some(Denied::NoData));
    assert_eq!(start(view(B, Disk::Reattached, Link::Connecting)), Some(Denied::NotStandAlone));
    assert_eq!(start(view(C, Disk::Reattached, Link::StandAlone)), Some(Denied::NoCopy));
}

#[test]
fn a_switch_keeps_two_current_copies() {
    let (copies, own) = (record(Current, Current), view(A, Disk::UpToDate, Link::StandAlone));
    let after = copies.apply(switch(&copies, WRITER, own, C).unwrap()).unwrap();
    assert_eq!(after.standings(C), Ok((Current, Current)));
    assert_eq!(after.standings(B), Err(Denied::NoCopy));
    assert_eq!(switch(&copies, WRITER, own, A), Err(Denied::HasCopy));
    for (view, denied) in [
        (View { node: B, ..own }, Denied::NotWriter),
        (View { link: IN_SYNC, ..own }, Denied::NotStandAlone),
        (View { disk: Disk::Detached, ..own }, Denied::NoData),
        (View { disk: Disk::Reattached, ..own }, Denied::Reattached),
    ] {
        assert_eq!(switch(&copies, WRITER, view, C), Err(denied));
    }
    for peer in [Unconfirmed, Stale] {
        assert_eq!(switch(&record(Current, peer), WRITER, own, C), Err(Denied::NotInSync));
    }
}
