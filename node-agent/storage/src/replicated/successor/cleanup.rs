//! Ends attempts, and deletes the volumes that they leave. Every function blocks.

use std::collections::BTreeSet;
use std::path::Path;

use cluster::{Consistency, Txn};
use ha_manager::transition::may_have_process;
use proto_types::{Name, NodeId, Revision, keys};
use serde::de::IgnoredAny;

use super::{Goal, Successor, attempted, change, is_auxiliary, origin, placement, update};
use crate::block::Context;
use crate::replicated::record::VolumeRecord;
use crate::replicated::turn::Turn;
use crate::replicated::{Result, device, place, sweep, to_json};

type Listed = (String, VolumeRecord, Revision);

/// A disk that needs a successor from this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wanted {
    pub name: String,
    pub vm: Option<Name>,
    pub goal: Goal,
}

fn list(context: &Context) -> Result<Vec<Listed>> {
    context.list(&VolumeRecord::prefix(&context.name), Consistency::Stale)
}

fn attempting_node(record: &VolumeRecord) -> Option<NodeId> {
    attempted(record).and_then(origin).map(|(_, node)| node)
}

fn drop_own_attempt(context: &Context, name: &str) -> Result<Option<VolumeRecord>> {
    update(context, name, |record| {
        if attempting_node(record) == Some(context.me()) {
            change(record, Successor::drop_attempt);
        }
    })
}

/// Whether the successor at `new_device` has become the disk. After `false`, it never will.
pub fn settle(context: &Context, name: &str, new_device: &Path) -> Result<bool> {
    let record = drop_own_attempt(context, name)?;
    Ok(record.is_some_and(|record| device::path(record.minor) == new_device))
}

/// Ends this node's attempt, and deletes the volume that is not the disk.
pub fn abandon(context: &Context, name: &str) -> Result<()> {
    drop_own_attempt(context, name)?;
    let records = context.list(&VolumeRecord::prefix(&context.name), Consistency::Linearizable)?;
    let mut own = garbage(&records).filter(|(disk, ..)| *disk == name);
    own.try_for_each(|(_, node, listed)| delete(context, node, listed))
}

/// Withdraws the request, and records why.
pub fn give_up(context: &Context, name: &str, goal: Goal, why: &str) -> Result<()> {
    let withdraw = |record: &mut VolumeRecord| {
        if goal.is_wanted(record) && !record.thin {
            record.move_to = record.move_to.filter(|_| goal == Goal::Convert);
            change(record, |it| {
                it.convert &= goal != Goal::Convert;
                it.problem = Some(why.to_owned());
            });
        }
    };
    update(context, name, withdraw).map(drop)
}

/// Cleans up after the attempts that ended without [`abandon`]. Skips the disks in `active`, on which
/// this agent works. Returns the other disks that need a successor from this node.
pub fn tidy(context: &Context, active: &BTreeSet<String>) -> Result<Vec<Wanted>> {
    let records = list(context)?;
    for (_, node, listed) in garbage(&records).filter(|(disk, ..)| !active.contains(*disk)) {
        if let Err(error) = delete(context, node, listed) {
            tracing::debug!(volume = context.reference(&listed.0), "not deleted yet: {error}");
        }
    }
    let mut wanted = Vec::new();
    for listed in records.iter().filter(|it| !is_auxiliary(&it.0) && !active.contains(&it.0)) {
        match tidy_disk(context, listed) {
            Ok(goal) => wanted.extend(goal.map(|goal| Wanted {
                name: listed.0.clone(),
                vm: listed.1.vm.clone(),
                goal,
            })),
            Err(error) => tracing::debug!(disk = context.reference(&listed.0), "{error}"),
        }
    }
    Ok(wanted)
}

fn tidy_disk(context: &Context, (name, record, revision): &Listed) -> Result<Option<Goal>> {
    let mut tidied = record.clone();
    change(&mut tidied, Successor::drop_attempt);
    if tidied == *record {
        return Goal::of(context, name, record);
    }
    let me = Some(context.me());
    if attempting_node(record) == me || place::writer(context, record)? == me {
        let key = VolumeRecord::key(&context.name, name);
        context
            .commit(Txn::new().if_revision(key.clone(), *revision).put(key, to_json(&tidied)?))?;
    }
    Ok(None)
}

/// The auxiliary volumes that no attempt names, each with its disk and the node that made it. In a
/// restored cluster, a successor may have become the disk after the backup, so it stays.
fn garbage(records: &[Listed]) -> impl Iterator<Item = (&str, NodeId, &Listed)> {
    records.iter().filter_map(|listed| {
        let (disk, node) = origin(&listed.0)?;
        let keeps = |(name, record, _): &Listed| {
            name == disk && (record.restored || attempted(record) == Some(listed.0.as_str()))
        };
        (!records.iter().any(keeps)).then_some((disk, node, listed))
    })
}

/// An open device that loses its record would freeze for good. So the node that made the volume
/// deletes it once it is closed, and others only if that node has lost the VM.
fn delete(context: &Context, node: NodeId, (name, record, revision): &Listed) -> Result<()> {
    if node == context.me() {
        let turn = Turn::take(context, name, record.minor);
        let mut control = turn.resource.control()?;
        if control.session.as_ref().is_some_and(|session| session.id == record.id) {
            control.demote()?;
        }
    } else if !record.restored && !is_gone(context, node, record)? {
        return Ok(());
    }
    let key = VolumeRecord::key(&context.name, name);
    if context.commit(Txn::new().if_revision(key.clone(), *revision).delete(key))? {
        sweep::run(context);
    }
    Ok(())
}

fn is_gone(context: &Context, node: NodeId, record: &VolumeRecord) -> Result<bool> {
    let exists = |key: String| -> Result<bool> {
        Ok(context.get::<IgnoredAny>(&key, Consistency::Stale)?.is_some())
    };
    let placement = record.vm.as_ref().map(|vm| placement(context, vm)).transpose()?.flatten();
    let may_run = placement.is_some_and(|it| it.owner == node && may_have_process(it.phase));
    Ok(!exists(keys::node(node))? || exists(keys::fenced(node))? && !may_run)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_volume_of_the_present_attempt_is_kept() {
        let names = ["web", "web@new-1-a", "web@new-1-b", "web@old-2-c", "deleted@new-1-d", "db"];
        let record = VolumeRecord::new("x", 1000, 4096, NodeId(1), NodeId(2));
        let mut records = names.map(|name| (name.to_owned(), record.clone(), Revision(1)));
        change(&mut records[0].1, |it| it.volume = Some("web@new-1-a".to_owned()));
        let found =
            |records: &[Listed]| garbage(records).map(|it| it.2.0.clone()).collect::<Vec<_>>();
        assert_eq!(found(&records), names[2..5]);
        records[0].1.restored = true;
        assert_eq!(found(&records), ["deleted@new-1-d"]);
    }
}
