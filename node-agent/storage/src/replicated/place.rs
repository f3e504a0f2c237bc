//! Where the copies of a volume go. Collects the facts from the store; `ha_manager::replication::spread`
//! makes the choice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use cluster::{Consistency, Txn};
use ha_manager::Rules;
use ha_manager::replication::Standing;
use ha_manager::replication::spread::{self, Candidate, Departure};
use ha_manager::transition::may_have_process;
use proto_internal::Reason;
use proto_types::documents::RulesDocument;
use proto_types::record::{NodeRecord, Phase, Placement};
use proto_types::{ByteSize, Name, NodeId, Revision, VmSpec, keys};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::backing::{self, Backing};
use super::record::{CopyRecord, MINORS, VOLUMES, VolumeRecord, now_unix_ms};
use super::{link, lock, node_name, successor};
use crate::block::{Context, Hint};
use crate::{StorageError, image_uses, space};

type Result<T> = std::result::Result<T, StorageError>;

/// The minor that was given out last. Every creation and every reservation compares and writes it.
const LAST_MINOR: &str = "status/last-volume-minor";
const CREATE_TRIES: usize = 32;

/// When this agent first saw each node's present fenced record. The record has no time.
static FENCED_SINCE: Mutex<BTreeMap<NodeId, (Revision, Instant)>> = Mutex::new(BTreeMap::new());
/// When this agent last saw each node drained or shut down as planned.
static EXCUSED_AT: Mutex<BTreeMap<NodeId, Instant>> = Mutex::new(BTreeMap::new());

/// Fails if [`create`] would.
pub fn check(context: &Context, name: &str, size_bytes: u64, hint: &Hint) -> Result<()> {
    let key = VolumeRecord::key(&context.name, name);
    if context.get::<IgnoredAny>(&key, Consistency::Linearizable)?.is_some() {
        return Err(StorageError::Exists(context.reference(name)));
    }
    let nodes = [context.me(), second_node(context, name, size_bytes, hint)?];
    // A successor takes the place of a disk that is promised already.
    if successor::is_auxiliary(name) {
        return Ok(());
    }
    space::check_promise(context, &context.reference(name), &nodes, size_bytes)
}

/// Checks that `to` has room for a copy with `bytes` of data. The transaction holds only while no other
/// copy has been given room since.
pub fn reserve(
    context: &Context,
    name: &str,
    record: &VolumeRecord,
    to: NodeId,
    bytes: u64,
) -> Result<Txn> {
    let last = context.get::<u32>(LAST_MINOR, Consistency::Linearizable)?;
    let (last, revision) = last.unwrap_or((*MINORS.end(), Revision(0)));
    let txn = Txn::new().if_revision(LAST_MINOR, revision).put(LAST_MINOR, last.to_string());
    // The new copy shares blocks with what the node has. Its writes stop before the pool is full.
    if record.incarnations_on(to).next().is_some() {
        return Ok(txn);
    }
    let image = context.reference(name);
    // A repair is worth more than the limit on overcommit.
    if record.current_nodes().count() == 2 {
        space::check_promise(context, &image, &[to], record.size_bytes)?;
    }
    let volumes = context.list::<VolumeRecord>(VOLUMES, Consistency::Stale)?;
    let members = link::members(context)?;
    let free = members.get(&to).and_then(|it| unreserved_bytes(context, &volumes, to, it));
    if free.is_some_and(|free| free >= bytes) {
        return Ok(txn);
    }
    let message = format!(
        "cannot make a copy of `{image}` on {}: {} MiB are needed, {} MiB are free; see \
         `clusterctl storage show {}`",
        node_name(context, to),
        bytes.div_ceil(1 << 20),
        free.unwrap_or(0) >> 20,
        context.name
    );
    Err(StorageError::refused(Reason::StorageFull, message))
}

/// A node's free space, less what other new copies and running guests need. `volumes` are all pools'.
fn unreserved_bytes(
    context: &Context,
    volumes: &[(String, VolumeRecord, Revision)],
    node: NodeId,
    member: &link::Member,
) -> Option<u64> {
    let in_pool = context.reference("");
    let own = volumes.iter().filter(|(image, ..)| image.starts_with(&in_pool));
    // A thick LV has all its space from the start.
    let growing = own.filter(|(_, volume, _)| volume.thin || context.spec.vg.is_none());
    let reserved: u64 = growing.map(|(_, volume, _)| volume.reserved_on(node)).sum();
    let capacity = member.capacity_bytes.filter(|_| context.spec.is_thin());
    Some(member.free_bytes?.saturating_sub(reserved + capacity.map_or(0, backing::margin_bytes)))
}

/// Commits the record of a new volume whose data is on this node. `new` makes it for a minor.
pub(super) fn create(
    context: &Context,
    name: &str,
    new: impl Fn(u32) -> Result<VolumeRecord>,
) -> Result<VolumeRecord> {
    #[derive(Deserialize)]
    struct Minor {
        minor: u32,
    }
    let key = VolumeRecord::key(&context.name, name);
    let contended = || context.unavailable("too many disks are being created at once; try again");
    cluster::retry_cas!(CREATE_TRIES, contended(), {
        let last = context.get::<u32>(LAST_MINOR, Consistency::Linearizable)?;
        let (last, revision) = last.unwrap_or((*MINORS.end(), Revision(0)));
        if context.get::<IgnoredAny>(&key, Consistency::Linearizable)?.is_some() {
            return Err(StorageError::Exists(context.reference(name)));
        }
        let used = context.list::<Minor>(VOLUMES, Consistency::Linearizable)?;
        let used = used.into_iter().map(|(_, it, _)| it.minor).collect();
        let minor = next_minor(last, &used).ok_or_else(|| {
            let message = format!(
                "cannot create `{}`: the cluster has {} replicated disks, which is the limit; \
                 delete unused ones",
                context.reference(name),
                MINORS.count()
            );
            StorageError::refused(Reason::ResourceExhausted, message)
        })?;
        let record = new(minor)?;
        let value = serde_json::to_vec(&record)
            .map_err(|error| StorageError::refused(Reason::Internal, error.to_string()))?;
        let txn = Txn::new().if_revision(LAST_MINOR, revision).if_absent(key.clone());
        if context.commit(txn.put(LAST_MINOR, minor.to_string()).put(key.clone(), value))? {
            return Ok(record);
        }
    })
}

/// The first free minor after `last`. A deleted volume's device may still exist on some node, so its
/// minor is used again as late as possible.
fn next_minor(last: u32, used: &BTreeSet<u32>) -> Option<u32> {
    MINORS.filter(|minor| !used.contains(minor)).min_by_key(|minor| (*minor <= last, *minor))
}

pub(super) fn second_node(
    context: &Context,
    name: &str,
    size_bytes: u64,
    hint: &Hint,
) -> Result<NodeId> {
    let image = context.reference(name);
    let nodes = context.nodes()?;
    let misconfigured = |why: &str| {
        let message = format!("cannot create `{image}`: {why}");
        Err(StorageError::refused(Reason::StorageMisconfigured, message))
    };
    if !nodes.iter().any(|node| node.node_id == context.me()) {
        return misconfigured("this node is not one of the pool's `nodes`; use another node");
    }
    if nodes.len() < 2 {
        return misconfigured(
            "a replicated pool needs two nodes that are not witnesses; add a node",
        );
    }
    let mut wishes = Wishes::read(context, hint.vm.as_ref(), &nodes)?;
    if !hint.allowed.is_empty() {
        let ids = nodes.iter().map(|node| node.node_id);
        wishes.excluded.extend(ids.filter(|node| !hint.allowed.contains(node)));
    }
    let (up, down) = candidates(context, &nodes, &wishes)?;
    // While the only other node is down, the disk starts with one copy.
    let mut usable = if up.is_empty() { down } else { up };
    usable.retain(|it| hint.second.is_none_or(|second| second == it.node));
    // Nodes at the limit on overcommit come last.
    let may_promise =
        |it: &Candidate| space::check_promise(context, &image, &[it.node], size_bytes).is_ok();
    if usable.iter().any(may_promise) {
        usable.retain(may_promise);
    }
    let size_bytes = match context.spec.is_thin() {
        true => hint.data_bytes.unwrap_or(0).max(1).next_multiple_of(1 << 20),
        false => size_bytes,
    };
    if usable.is_empty() {
        return Err(context.unavailable(format!(
            "no other node can keep the second copy of `{image}` yet; see `clusterctl storage show {}`",
            context.name
        )));
    }
    spread::choose(&usable, size_bytes).ok_or_else(|| {
        let message = format!(
            "cannot create `{image}`: no other node has {} free for its second copy; see \
             `clusterctl storage show {}`",
            ByteSize(size_bytes),
            context.name
        );
        StorageError::refused(Reason::StorageFull, message)
    })
}

/// The node that repairs the volume, as far as this node knows. `None`: no node can now.
pub fn writer(context: &Context, record: &VolumeRecord) -> Result<Option<NodeId>> {
    let placement = placement_of(context, record.vm.as_ref())?;
    let mut live = BTreeSet::new();
    for node in record.current_nodes() {
        let is_member = exists(context, &keys::node(node))?;
        if is_member && !exists(context, &keys::fenced(node))? {
            live.insert(node);
        }
    }
    Ok(choose_writer(record, placement.as_ref(), &live))
}

/// `live` has the nodes with a current copy that are neither fenced nor removed.
fn choose_writer(
    record: &VolumeRecord,
    placement: Option<&Placement>,
    live: &BTreeSet<NodeId>,
) -> Option<NodeId> {
    match placement.filter(|placement| record.copy_on(placement.owner).is_some()) {
        Some(it) if may_have_process(it.phase) || live.contains(&it.owner) => {
            record.is_current_on(it.owner).then_some(it.owner)
        }
        _ => record.current_nodes().find(|node| live.contains(node)),
    }
}

/// The node to which the other copy should move now. Always `None` except on the [`writer`]'s node.
/// `is_filling`: the other copy is stale only because its transfer has not ended.
pub(super) fn replacement(
    context: &Context,
    record: &VolumeRecord,
    own: &Backing,
    is_filling: bool,
) -> Result<Option<NodeId>> {
    let me = context.me();
    let Some(peer) = record.peer_of(me).and_then(|peer| record.copy_on(peer)) else {
        return Ok(None);
    };
    let placement = placement_of(context, record.vm.as_ref())?;
    let is_moving = placement
        .is_some_and(|it| matches!(it.phase, Phase::Migrating { .. } | Phase::Relocating { .. }));
    if is_moving || record.restored || writer(context, record)? != Some(me) {
        return Ok(None);
    }
    let nodes = context.nodes()?;
    let node = |id: NodeId| nodes.iter().find(|node| node.node_id == id);
    if let Some(to) = record.move_to.filter(|to| *to != me && node(*to).is_some())
        && !exists(context, &keys::fenced(to))?
    {
        return Ok(Some(to));
    }
    let delay = context.spec.replace_delay();
    let wishes = Wishes::read(context, record.vm.as_ref(), &nodes)?;
    let is_drained = |id: NodeId| node(id).is_some_and(|node| node.maintenance);
    let is_absent = !is_filling && is_overdue(peer, delay, now_unix_ms())
        || fenced_for(context, peer.node)?.is_some_and(|time| time >= delay);
    let is_lost = node(peer.node).is_none_or(|node| {
        (!is_excused(node, delay) || peer.failed_since_unix_ms != 0) && is_absent
    });
    let departure = if is_lost {
        Departure::Lost
    } else {
        let volumes = wishes.volumes(context)?;
        if !volumes.iter().any(|it| it.id == record.id) {
            return Ok(None);
        }
        if wishes.excluded.contains(&peer.node) || is_drained(me) && is_drained(peer.node) {
            Departure::Unusable
        } else if let Some(to) = leading_node(&volumes, me).filter(|to| *to != peer.node) {
            Departure::Follows(to)
        } else {
            return Ok(None);
        }
    };
    let (up, _) = candidates(context, &nodes, &wishes)?;
    // A transfer keeps its node, which has reserved the space, unless that is down and another is not.
    let begun = record
        .transfer
        .as_ref()
        .map(|it| it.to)
        .filter(|to| *to != peer.node && node(*to).is_some());
    if up.iter().any(|it| Some(it.node) == begun) {
        return Ok(begun);
    }
    let bytes = own.allocated_bytes().filter(|_| record.thin).unwrap_or(record.size_bytes);
    Ok(spread::relocate(&up, bytes, peer.node, departure).or(begun))
}

/// Whether a node's downtime is planned. After that, its copies have `delay` to connect.
fn is_excused(node: &NodeRecord, delay: Duration) -> bool {
    let mut seen = lock(&EXCUSED_AT);
    if node.maintenance || node.absence.is_some() {
        seen.insert(node.node_id, Instant::now());
    }
    seen.get(&node.node_id).is_some_and(|at| at.elapsed() < delay)
}

/// Whether a copy has been disconnected, or its disk failed, for `delay`. A long resync is neither.
fn is_overdue(copy: &CopyRecord, delay: Duration, now_unix_ms: u64) -> bool {
    let lasts = |since: u64| Duration::from_millis(now_unix_ms.saturating_sub(since)) >= delay;
    copy.standing == Standing::Stale && lasts(copy.changed_unix_ms)
        || copy.failed_since_unix_ms != 0 && lasts(copy.failed_since_unix_ms)
}

/// The node on which the second copies of disks that run together should gather: that of the newest
/// one, once it is current. The newest was placed for a reason that may not have ended.
fn leading_node(volumes: &[VolumeRecord], me: NodeId) -> Option<NodeId> {
    if volumes.iter().any(|volume| volume.move_to.is_some()) {
        return None;
    }
    let peers = volumes.iter().filter_map(|volume| volume.copy_on(volume.peer_of(me)?));
    let newest = peers.max_by_key(|copy| (copy.created_unix_ms, copy.node))?;
    newest.is_current().then_some(newest.node)
}

fn fenced_for(context: &Context, node: NodeId) -> Result<Option<Duration>> {
    let record = context.get::<IgnoredAny>(&keys::fenced(node), Consistency::Stale)?;
    let Some((_, revision)) = record else { return Ok(None) };
    let mut seen = FENCED_SINCE.lock().unwrap_or_else(PoisonError::into_inner);
    let since = seen.entry(node).or_insert((revision, Instant::now()));
    if since.0 != revision {
        *since = (revision, Instant::now());
    }
    Ok(Some(since.1.elapsed()))
}

/// The pool's other nodes that report free space: those that are up, and those that are down.
fn candidates(
    context: &Context,
    nodes: &[NodeRecord],
    wishes: &Wishes,
) -> Result<(Vec<Candidate>, Vec<Candidate>)> {
    let (members, me) = (link::members(context)?, context.me());
    let volumes = context.list::<VolumeRecord>(VOLUMES, Consistency::Stale)?;
    let in_pool = context.reference("");
    let own_zone = nodes.iter().find(|node| node.node_id == me).map_or("", |it| it.zone.as_str());
    let (mut up, mut down) = (Vec::new(), Vec::new());
    for node in nodes.iter().filter(|node| node.node_id != me) {
        let id = node.node_id;
        let Some(member) = members.get(&id) else { continue };
        let Some(free_bytes) = unreserved_bytes(context, &volumes, id, member) else { continue };
        if exists(context, &keys::removal(id))? {
            continue;
        }
        let (mut assigned_bytes, mut siblings) = (0_u64, 0);
        for (image, volume, _) in volumes.iter().filter(|it| it.1.copy_on(id).is_some()) {
            if image.starts_with(&in_pool) {
                assigned_bytes = assigned_bytes.saturating_add(volume.size_bytes);
            }
            siblings += usize::from(volume.vm.as_ref().is_some_and(|vm| wishes.vms.contains(vm)));
        }
        let is_down = node.absence.is_some() || exists(context, &keys::fenced(id))?;
        let list = if is_down { &mut down } else { &mut up };
        list.push(Candidate {
            node: id,
            free_bytes,
            assigned_bytes,
            capacity_bytes: member.capacity_bytes.unwrap_or(free_bytes),
            same_zone: !own_zone.is_empty() && node.zone == own_zone,
            siblings,
            excluded: node.lacks_kvm() || wishes.excluded.contains(&id),
            draining: node.maintenance,
        });
    }
    Ok((up, down))
}

/// What the strict rules of a volume's VM mean for its copies.
#[derive(Debug, Default)]
struct Wishes {
    /// The VM, and those that must run with it.
    vms: Vec<Name>,
    /// The nodes on which they may not run.
    excluded: BTreeSet<NodeId>,
}

impl Wishes {
    fn read(context: &Context, vm: Option<&Name>, nodes: &[NodeRecord]) -> Result<Self> {
        let Some(vm) = vm else { return Ok(Self::default()) };
        // Unreadable rules hold their VMs in place, so they need not move a copy.
        let document = text(context, keys::RULES_DOCUMENT)?;
        let document = proto_types::document::parse::<RulesDocument>(&document).unwrap_or_default();
        let rules = Rules::unchecked(ha_manager::rules::of_document(&document));
        let vms = match rules.bundle(vm) {
            [] => vec![vm.clone()],
            bundle => bundle.to_vec(),
        };
        let mut excluded = BTreeSet::new();
        for name in &vms {
            if let Some(rule) = rules.node_affinity(name).filter(|rule| rule.strict) {
                let others = nodes.iter().filter(|node| !rule.nodes.contains_key(&node.name));
                excluded.extend(others.map(|node| node.node_id));
            }
            let apart = rules.apart(name).filter(|rule| rule.strict);
            for other in apart.flat_map(|rule| &rule.resources).filter(|other| *other != name) {
                let placement = placement_of(context, Some(other))?;
                excluded
                    .extend(placement.filter(|it| may_have_process(it.phase)).map(|it| it.owner));
            }
        }
        Ok(Self { vms, excluded })
    }

    /// The replicated volumes that the VMs write, in any pool.
    fn volumes(&self, context: &Context) -> Result<Vec<VolumeRecord>> {
        let mut volumes = Vec::new();
        for vm in &self.vms {
            let Ok(spec) = VmSpec::parse(&text(context, &keys::vm_document(vm))?) else { continue };
            for used in image_uses(spec.get()).filter(|used| used.written) {
                let key = format!("{VOLUMES}{}", used.image);
                let found = context.get::<VolumeRecord>(&key, Consistency::Stale)?;
                volumes.extend(found.map(|(record, _)| record));
            }
        }
        Ok(volumes)
    }
}

fn placement_of(context: &Context, vm: Option<&Name>) -> Result<Option<Placement>> {
    let Some(vm) = vm else { return Ok(None) };
    let found = context.get::<Placement>(&keys::placement(vm), Consistency::Stale)?;
    Ok(found.map(|(placement, _)| placement))
}

fn value(context: &Context, key: &str) -> Result<Option<Vec<u8>>> {
    let read = context.wait(context.cluster.get(key, Consistency::Stale));
    let (kv, _) = read.map_err(|error| context.unavailable(error.to_string()))?;
    Ok(kv.map(|kv| kv.value))
}

fn exists(context: &Context, key: &str) -> Result<bool> {
    Ok(value(context, key)?.is_some())
}

/// A missing document counts as an empty one.
fn text(context: &Context, key: &str) -> Result<String> {
    Ok(String::from_utf8_lossy(&value(context, key)?.unwrap_or_default()).into_owned())
}

#[cfg(test)]
mod tests {
    use proto_types::VmId;

    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const C: NodeId = NodeId(3);

    fn in_sync(peer: NodeId, created_unix_ms: u64) -> VolumeRecord {
        let mut record = VolumeRecord::new("x", 1000, 512, A, peer);
        record.copies[1].standing = Standing::Current;
        record.copies[1].created_unix_ms = created_unix_ms;
        record
    }

    #[test]
    fn a_freed_minor_is_used_last() {
        assert_eq!(next_minor(1999, &BTreeSet::new()), Some(1000));
        assert_eq!(next_minor(1001, &[1001, 1002].into()), Some(1003));
        assert_eq!(next_minor(1998, &[1000, 1999].into()), Some(1001));
        assert_eq!(next_minor(1500, &MINORS.collect()), None);
    }

    #[test]
    fn only_the_owner_repairs_while_the_vm_may_run() {
        let record = in_sync(B, 0);
        let writer = |owner, phase, live: &[NodeId]| {
            let placement = Placement { phase, ..Placement::new(VmId(uuid::Uuid::nil()), owner) };
            choose_writer(&record, Some(&placement), &live.iter().copied().collect())
        };
        assert_eq!(writer(B, Phase::Stopped, &[A, B]), Some(B));
        assert_eq!(writer(B, Phase::Started, &[A]), Some(B));
        assert_eq!(writer(B, Phase::Stopped, &[A]), Some(A));
        assert_eq!(writer(C, Phase::Started, &[A, B]), Some(A));
        assert_eq!(choose_writer(&record, None, &[B].into()), Some(B));
        assert_eq!(choose_writer(&record, None, &BTreeSet::new()), None);
    }

    #[test]
    fn a_long_resync_is_no_reason_to_replace_a_copy() {
        let delay = Duration::from_secs(600);
        let mut copy = VolumeRecord::new("x", 1000, 512, A, B).copies[1].clone();
        copy.changed_unix_ms = 1_000;
        assert!(!is_overdue(&copy, delay, 600_999) && is_overdue(&copy, delay, 601_000));
        copy.standing = Standing::Unconfirmed;
        assert!(!is_overdue(&copy, delay, 9_000_000));
        copy.failed_since_unix_ms = 1_000;
        assert!(is_overdue(&copy, delay, 601_000));
    }

    #[test]
    fn disks_gather_on_the_node_of_the_newest_copy_once_it_is_current() {
        let mut volumes = [in_sync(C, 9), in_sync(B, 5)];
        assert_eq!(leading_node(&volumes, A), Some(C));
        volumes[0].copies[1].standing = Standing::Unconfirmed;
        assert_eq!(leading_node(&volumes, A), None);
    }
}
