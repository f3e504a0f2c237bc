//! Replaces a volume that is not thin by a new one with the same content: its *successor*. This
//! converts a disk, and moves its second copy without giving up the old one first.
//!
//! ```text
//!  record the attempt ─► create NAME@new-… ─► fill it ─► swap ─► delete NAME@old-…
//!         └─ cancel, failure or crash: drop the attempt ───────► delete NAME@new-…
//! ```
//! The swap is one transaction. It puts the successor's record under `NAME`, and the former record
//! under `NAME@old-…`, because a device needs a record for as long as it is open.
//!
//! Invariants
//! - The swap compares the disk's record, so an attempt that was dropped never takes effect.
//! - An attempt is recorded before its volume, and its name is not used again. So an auxiliary volume
//!   that no attempt names is garbage.
//! - A disk that is read below DRBD is attached only after its attempt is dropped: [`before_use`].

mod attempt;
mod cleanup;
mod idle_copy;
mod swap;

use std::os::unix::fs::MetadataExt as _;

use cluster::Consistency;
use ha_manager::transition::may_have_process;
use proto_types::record::{Placement, Unknown};
use proto_types::{Level, Name, NodeId, VmSpec, keys};
use serde::{Deserialize, Serialize};

pub use attempt::{Attempt, Goal, NewDevice, Usage, usage};
pub use cleanup::{Wanted, abandon, give_up, settle, tidy};
pub use swap::swap;

use super::backing::Backing;
use super::device::Device;
use super::record::VolumeRecord;
use super::resource::Session;
use super::volumes::{contended, update};
use super::{Result, link, place};
use crate::block::Context;
use crate::space;

const NEW: &str = "@new-";
const OLD: &str = "@old-";

/// What a disk's record says about its successor.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Successor {
    /// The disk is to become thin.
    convert: bool,
    /// The move for which there was room. Its own attempts use that room up.
    accepted_move: Option<NodeId>,
    /// The volume of the attempt that is under way.
    volume: Option<String>,
    /// That attempt reads the disk below DRBD.
    idle: bool,
    /// Why the last request was given up.
    problem: Option<String>,
    #[serde(flatten)]
    unknown: Unknown,
}

impl Successor {
    fn drop_attempt(&mut self) {
        (self.volume, self.idle) = (None, false);
    }
}

/// Keeps the field out of a record that does not need it.
fn change(record: &mut VolumeRecord, change: impl FnOnce(&mut Successor)) {
    let mut successor = record.successor.take().unwrap_or_default();
    change(&mut successor);
    successor.accepted_move = successor.accepted_move.filter(|to| record.move_to == Some(*to));
    record.successor = Some(successor).filter(|it| *it != Successor::default());
}

fn attempted(record: &VolumeRecord) -> Option<&str> {
    record.successor.as_ref()?.volume.as_deref()
}

/// The disk of an auxiliary volume, and the node that made the volume.
fn origin(name: &str) -> Option<(&str, NodeId)> {
    let (disk, rest) = name.split_once(NEW).or_else(|| name.split_once(OLD))?;
    Some((disk, NodeId(rest.split_once('-')?.0.parse().ok()?)))
}

/// Whether a volume is an unfinished successor, or was replaced by one.
pub fn is_auxiliary(name: &str) -> bool {
    origin(name).is_some()
}

/// Whether a volume is a successor on which no guest depends yet.
pub fn is_unfinished(name: &str) -> bool {
    is_auxiliary(name) && name.contains(NEW)
}

/// Why the last move or conversion was given up.
pub fn problem(record: &VolumeRecord) -> Option<&str> {
    record.successor.as_ref()?.problem.as_deref()
}

pub fn is_conversion_wanted(record: &VolumeRecord) -> bool {
    record.successor.as_ref().is_some_and(|it| it.convert)
}

/// Asks for a conversion, or withdraws that request. Needs level 2.
pub fn want_conversion(record: &mut VolumeRecord, wanted: bool) {
    let convert = wanted && !record.thin;
    change(record, |it| (it.convert, it.problem) = (convert, None));
}

/// The record to commit before the volume may be attached, if one is needed.
pub fn before_use(record: &VolumeRecord) -> Option<VolumeRecord> {
    record.successor.as_ref().filter(|it| it.idle)?;
    let mut record = record.clone();
    change(&mut record, Successor::drop_attempt);
    Some(record)
}

/// Whether a successor can move the disk's second copy to `to`. A node without a copy knows the
/// amount of data only from `reported_bytes`.
pub fn is_possible(
    context: &Context,
    name: &str,
    record: &VolumeRecord,
    to: NodeId,
    reported_bytes: Option<u64>,
) -> Result<bool> {
    if context.cluster.level() < Level::TWO || record.thin || record.restored || is_auxiliary(name)
    {
        return Ok(false);
    }
    if record.copy_on(to).is_some() {
        return Ok(false);
    }
    if attempted(record).is_some() {
        return Ok(true);
    }
    if record.current_nodes().count() < 2 {
        return Ok(false);
    }
    let Some(writer) = place::writer(context, record)? else { return Ok(false) };
    if has_reader(context, name, record)? {
        return Ok(false);
    }
    if record.successor.as_ref().is_some_and(|it| it.accepted_move == Some(to)) {
        return Ok(true);
    }
    let needed = if context.spec.is_thin() {
        data_bytes(context, record).max(reported_bytes.unwrap_or(0))
    } else {
        record.size_bytes
    };
    let members = link::members(context)?;
    let has_room = |member: &link::Member| {
        let kept = space::watermark_bytes(member.capacity_bytes.unwrap_or(0));
        member.free_bytes.is_some_and(|free| free.saturating_sub(kept) >= needed)
    };
    Ok([writer, to].iter().all(|node| members.get(node).is_some_and(has_room)))
}

/// A VM process can switch only the disks that it writes.
fn has_reader(context: &Context, name: &str, record: &VolumeRecord) -> Result<bool> {
    if Session::read(record.minor).is_some_and(|it| it.id == record.id && it.read_only)
        && Device::read(record.minor)?.is_primary
    {
        return Ok(true);
    }
    let Some(vm) = &record.vm else { return Ok(false) };
    if !placement(context, vm)?.is_some_and(|it| may_have_process(it.phase)) {
        return Ok(false);
    }
    let read = context.wait(context.cluster.get(&keys::vm_document(vm), Consistency::Stale));
    let (document, _) = read.map_err(|error| context.unavailable(error.to_string()))?;
    let spec = document.and_then(|it| VmSpec::parse(&String::from_utf8_lossy(&it.value)).ok());
    let image = context.reference(name);
    Ok(spec.is_some_and(|spec| spec.get().disks.iter().any(|it| it.readonly && it.image == image)))
}

fn placement(context: &Context, vm: &Name) -> Result<Option<Placement>> {
    let found = context.get::<Placement>(&keys::placement(vm), Consistency::Stale)?;
    Ok(found.map(|(placement, _)| placement))
}

/// What this node's copy occupies. An LV may have data anywhere.
fn data_bytes(context: &Context, record: &VolumeRecord) -> u64 {
    if context.spec.vg.is_some() {
        return record.size_bytes;
    }
    let Some(own) = record.copy_on(context.me()) else { return 0 };
    let path = Backing::new(context, &record.id, own.incarnation).data().ok().flatten();
    let blocks = path.and_then(|path| std::fs::metadata(path).ok()).map(|it| it.blocks());
    blocks.map_or(record.size_bytes, |blocks| (blocks * 512).min(record.size_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_disk_of_a_user_is_taken_for_an_auxiliary_volume() {
        assert_eq!(origin("web-1.raw@new-3-0a"), Some(("web-1.raw", NodeId(3))));
        assert!(is_auxiliary("web@old-3-0a") && !is_unfinished("web@old-3-0a"));
        assert!(!is_auxiliary("new-3-0a") && proto_types::parse_image("p/web@new-3-0a").is_err());
    }

    #[test]
    fn an_attach_ends_only_an_idle_attempt_and_keeps_the_request() {
        let mut record = VolumeRecord::new("x", 1000, 4096, NodeId(1), NodeId(2));
        want_conversion(&mut record, true);
        change(&mut record, |it| it.volume = Some("web@new-1-0a".to_owned()));
        assert_eq!(before_use(&record), None);
        change(&mut record, |it| it.idle = true);
        let mut used = before_use(&record).unwrap();
        assert!(attempted(&used).is_none() && is_conversion_wanted(&used));
        assert_eq!(before_use(&used), None);
        want_conversion(&mut used, false);
        assert_eq!(used.successor, None);
    }
}
