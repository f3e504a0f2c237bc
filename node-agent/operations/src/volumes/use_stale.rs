//! `storage copy use-stale`: makes a copy the only current one, although it may lack writes.

use std::time::{Duration, UNIX_EPOCH};

use cluster::{Consistency, Txn};
use ha_manager::Mobility;
use ha_manager::replication::{self, Link, Standing, View};
use ha_manager::transition::may_have_process;
use proto::v1::{UseStaleCopyRequest, UseStaleCopyResponse};
use proto::{Generation, Name, NodeId, Reason, keys};

use super::describe::{is_consistent, is_lost};
use super::report::{self, Detail, Reports};
use super::{Disk, Replication, changed_meanwhile};
use crate::access::Caller;
use crate::failure::Failure;
use crate::storage::replicated::record::{CopyRecord, VolumeRecord};
use crate::store::events::stamped;
use crate::store::{giving_to, json};

/// More changes than the old cluster can have made to a record after its backup.
const EPOCHS_AFTER_BACKUP: u64 = 1_000_000;

/// Says what would be lost, and with `accept_data_loss` makes the change.
pub async fn use_stale(
    handles: &Replication,
    caller: &Caller,
    request: &UseStaleCopyRequest,
) -> Result<UseStaleCopyResponse, Failure> {
    let (image, wanted) = (&request.image, &request.node);
    let node = handles.peers.find(wanted).ok_or_else(|| Failure::node_not_found(wanted))?;
    let disk = handles.disk(image).await?;
    let reports = report::about(handles, std::slice::from_ref(&disk)).await;
    let retired =
        disk.record.retired_on(node).filter(|_| !is_consistent(&reports.copy(&disk, node)));
    let (disk, txn, record) = match retired {
        Some(retired) => {
            let txn = check_retired(handles, &disk, retired, &reports).await?;
            let record = disk.record.revived(node).map(|record| marked(record, node));
            (beside_current(&disk, retired), txn, record)
        }
        None => {
            let txn = check_copies(handles, &disk, node, false).await?;
            let record = forced(&disk.record, node);
            (disk, txn, record)
        }
    };
    let record = record.map_err(|denied| {
        Failure::new(Reason::StaleCopy, format!("cannot use `{image}` on {wanted}: {denied}"))
    })?;
    let mut txn = disk.put(giving_to(txn, node), &record).by(caller.user.as_str());
    let other = disk.record.peer_of(node).map(|other| handles.node_name(other));
    let loss = loss(&disk, node, &handles.node_name(node), other.as_deref());
    if let Some(vm) = handles.vm_of(&disk, Consistency::Linearizable).await? {
        let event = format!("{} chose the copy of {image} on {wanted}: {loss}", caller.user);
        txn = take_vm(handles, txn, &vm, node, &event).await?;
    }
    if !request.accept_data_loss {
        return Ok(UseStaleCopyResponse { loss, done: false });
    }
    if !handles.store.cluster().txn(txn).await?.committed() {
        return Err(changed_meanwhile(image));
    }
    tracing::warn!(%image, node = %wanted, user = %caller.user, "using a stale copy: {loss}");
    Ok(UseStaleCopyResponse { loss, done: true })
}

/// The disk as if a retired copy were the stale one.
fn beside_current(disk: &Disk, retired: &CopyRecord) -> Disk {
    let mut disk = disk.clone();
    let copies = &mut disk.record.copies;
    let same_node = copies.iter().position(|copy| copy.node == retired.node);
    copies[same_node.unwrap_or(usize::from(copies[0].is_current()))] = retired.clone();
    disk
}

/// A retired copy is the last resort, so both present copies must be unusable.
async fn check_retired(
    handles: &Replication,
    disk: &Disk,
    retired: &CopyRecord,
    reports: &Reports,
) -> Result<Txn, Failure> {
    let is_current_twice = disk.record.current_nodes().count() == 2;
    let mut newer = disk.record.copies.iter();
    if let Some(copy) =
        newer.find(|it| is_current_twice || is_consistent(&reports.copy(disk, it.node)))
    {
        let [old, new] = [retired.node, copy.node].map(|node| handles.node_name(node));
        let cause = format!(
            "cannot use the retired copy of `{}` on {old}: {new} has a newer one",
            disk.image
        );
        let remedy = format!("see `clusterctl storage show {}`", disk.pool);
        return Err(Failure::new(Reason::StaleCopy, cause).with_remedy_after("; ", remedy));
    }
    check_copies(handles, &beside_current(disk, retired), retired.node, true).await
}

/// Checks that the node's copy is consistent and that the other is out of reach. The transaction
/// holds only while the other node stays fenced.
async fn check_copies(
    handles: &Replication,
    disk: &Disk,
    node: NodeId,
    is_retired: bool,
) -> Result<Txn, Failure> {
    let (image, record, name) = (&disk.image, &disk.record, handles.node_name(node));
    let refuse = |why: String| {
        Failure::new(
            Reason::StaleCopy,
            format!("cannot use the copy of `{image}` on {name}: {why}"),
        )
    };
    let other = record.peer_of(node);
    if other.is_none() && !record.restored {
        return Err(refuse("the node has no copy".to_owned()));
    }
    if record.copies().standings(node) == Ok((Standing::Current, Standing::Stale)) {
        return Err(refuse("it is the only current copy already".to_owned()));
    }
    let wanted = other.into_iter().chain([node]).map(|it| (disk.pool.clone(), it)).collect();
    let reports = report::collect(handles, wanted, Detail::Copies).await;
    if let Some(other) = other.filter(|other| record.is_current_on(*other)) {
        let theirs = reports.copy(disk, other);
        if theirs.primary && is_consistent(&theirs) {
            let other_name = handles.node_name(other);
            return Err(refuse(format!("the copy on {other_name} is current and in use")));
        }
    }
    let own = if is_retired { reports.retired(disk, node) } else { reports.copy(disk, node) };
    if !is_consistent(&own) {
        let why = format!("it is {}, and only a consistent copy can be used", own.state);
        let remedy = format!("see `clusterctl storage show {}`", disk.pool);
        return Err(refuse(why).with_remedy_after("; ", remedy));
    }
    let Some(other) = other.filter(|other| handles.is_member(*other)) else {
        return Ok(Txn::new());
    };
    let fenced = handles.store.fenced(Consistency::Linearizable).await?;
    let (theirs, other_name) = (reports.copy(disk, other), handles.node_name(other));
    match fenced.get(&other) {
        Some(record) if !own.connected => {
            Ok(Txn::new().if_revision(keys::fenced(other), record.revision))
        }
        None if is_lost(&theirs) && !theirs.primary => Ok(Txn::new()),
        _ => Err(refuse(format!(
            "{other_name} may still have or use a newer copy (it is {})",
            theirs.state
        ))
        .with_remedy_after(
            ". ",
            format!(
                "If that node is lost, make sure that it is off, then run `clusterctl node fence \
                 {other_name} --yes-it-is-off`"
            ),
        )),
    }
}

/// Gives the VM to `node` at a new generation, so that no earlier owner can commit for the disk.
async fn take_vm(
    handles: &Replication,
    txn: Txn,
    vm: &Name,
    node: NodeId,
    event: &str,
) -> Result<Txn, Failure> {
    let snapshot = handles.store.observe(handles.timing).await?;
    let Some(view) = snapshot.state.vms.get(vm) else {
        let cause = format!("the placement of VM `{vm}` is missing or unreadable");
        return Err(
            Failure::new(Reason::WrongState, cause).with_remedy("see `clusterctl ha status`")
        );
    };
    let mut placement = view.placement.clone();
    let waits_here = placement.owner == node && placement.waits_for().is_some();
    if may_have_process(placement.phase) && !waits_here {
        let owner = handles.node_name(placement.owner);
        let cause = format!("VM `{vm}` is {} on {owner}", placement.phase.word());
        let remedy = format!(
            "Stop it first. If {owner} is lost, make sure that it is off, then run `clusterctl node \
             fence {owner} --yes-it-is-off`"
        );
        return Err(Failure::new(Reason::WrongState, cause).with_remedy_after(". ", remedy));
    }
    // A VM that also has local disks stays with them.
    if view.mobility != Mobility::Bound {
        placement.owner = node;
    }
    placement.generation = placement.generation.next();
    // Saved memory does not fit an older disk.
    placement.resume = None;
    placement.generation_id = Some(uuid::Uuid::new_v4());
    placement.note(stamped(event));
    let key = keys::placement(vm);
    Ok(txn.if_revision(key.clone(), view.mod_revision).put(key, json(&placement)))
}

/// The record in which only the copy on `node` is current.
fn forced(record: &VolumeRecord, node: NodeId) -> Result<VolumeRecord, replication::Denied> {
    let mut record = record.clone();
    if record.restored {
        record.copies[0].node = node;
        record.restored = false;
        // These name nodes and incarnations of the old cluster.
        record.copies[0].seeding = false;
        record.retired.clear();
        record.snapshots.iter_mut().for_each(|snapshot| snapshot.nodes.clear());
        // Incarnations are epochs. A new copy must not match one that the old cluster made later.
        record.epoch = record.epoch.saturating_add(EPOCHS_AFTER_BACKUP);
    }
    // The node disconnects when it reads `forced`, and checks its disk again before a promotion.
    let disk = replication::Disk::Reattached;
    let view =
        View { node, generation: Generation(0), is_primary: false, disk, link: Link::StandAlone };
    let record = record.applied(replication::start_from_stale(&record.copies(), view)?)?;
    Ok(marked(record, node))
}

fn marked(record: VolumeRecord, node: NodeId) -> VolumeRecord {
    VolumeRecord { forced: Some(node), fresh: false, move_to: None, transfer: None, ..record }
}

fn loss(disk: &Disk, node: NodeId, name: &str, other: Option<&str>) -> String {
    let image = &disk.image;
    let (Some(copy), Some(other)) = (disk.record.copy_on(node), other) else {
        return format!(
            "The copy of `{image}` on {name} becomes the only one, and any other is deleted. If another \
             node has a newer copy, its later writes are lost. Choose the node that ran the VM last"
        );
    };
    let lacks = if copy.incomplete {
        "was never recorded as complete, and may lack all data".to_owned()
    } else if copy.is_current() {
        "is recorded as current, and lacks writes only if its storage failed unnoticed".to_owned()
    } else {
        let since = UNIX_EPOCH + Duration::from_millis(copy.stale_since_unix_ms.min(1 << 47));
        format!("may lack all writes since {}", humantime::format_rfc3339_seconds(since))
    };
    format!(
        "The copy of `{image}` on {name} {lacks}. Those writes are lost for good: the copy on {other} \
         is overwritten if it returns"
    )
}

#[cfg(test)]
mod tests {
    use proto::Revision;

    use super::*;
    use crate::storage::replicated::record::FORMER_NODES;
    use crate::store::Versioned;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);

    #[test]
    fn the_chosen_copy_becomes_the_only_current_one() {
        let record = VolumeRecord::new("x", 1000, 512, A, B);
        let after = forced(&record, B).unwrap();
        assert_eq!(after.copies().standings(B), Ok((Standing::Current, Standing::Stale)));
        assert_eq!((after.forced, after.fresh, after.epoch), (Some(B), false, 1));
        assert_eq!(forced(&record, NodeId(3)), Err(replication::Denied::NoCopy));
    }

    #[test]
    fn any_node_can_be_chosen_after_a_restore() {
        let [first, second] = [1, 2].map(|id| NodeId(FORMER_NODES + id));
        let record =
            VolumeRecord { restored: true, ..VolumeRecord::new("x", 1000, 512, second, first) };
        let after = forced(&record, B).unwrap();
        assert_eq!(after.copies().standings(B), Ok((Standing::Current, Standing::Stale)));
        assert!(!after.restored && after.epoch > EPOCHS_AFTER_BACKUP);
    }

    #[test]
    fn the_loss_names_the_time_of_the_last_complete_state() {
        let mut value = VolumeRecord::new("x", 1000, 512, A, B);
        (value.copies[1].incomplete, value.copies[1].stale_since_unix_ms) = (false, 86_400_000);
        let disk = Disk::new("data/web", Versioned { value, revision: Revision(1) }).unwrap();
        let text = loss(&disk, B, "n2", Some("n1"));
        assert!(text.contains("on n2 may lack all writes since 1970-01-02T00:00:00Z"), "{text}");
    }
}
