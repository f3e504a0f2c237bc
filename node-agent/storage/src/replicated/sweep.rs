//! Removes the resources and the copies that this node no longer needs.
//!
//! A copy is deleted only on evidence, confirmed by a quorum, that it is not needed. Copies that a
//! restored or recovered cluster does not know stay on the disk.

use std::sync::Mutex;
use std::time::Duration;

use cluster::{Consistency, Txn};
use proto_types::{NodeId, Revision};

use super::backing::{Backing, Label};
use super::chunks::Temporary;
use super::record::{VolumeRecord, snapshot_volume};
use super::resource::{Resource, Session};
use super::{Result, lock, receive, stage, to_json};
use crate::block::Context;
use crate::thin::ThinPool;

/// After this time, the unanswered commit of a new volume no longer takes effect.
const STAGED_GRACE: Duration = Duration::from_secs(600);

static SWEEPING: Mutex<()> = Mutex::new(());

pub(super) fn run(context: &Context) {
    let _sweeping = lock(&SWEEPING);
    let sessions = Session::all().into_iter().filter(|(_, session)| session.pool == context.name);
    for (minor, session) in sessions {
        if let Err(error) = remove_resource(context, minor, &session) {
            tracing::debug!(
                disk = context.reference(&session.name),
                "cannot remove its resource yet: {error}"
            );
        }
    }
    receive::close_idle();
    if let Err(error) = correct_records(context) {
        tracing::debug!(pool = %context.name, "cannot correct the records yet: {error}");
    }
    for (backing, label) in Backing::all(context) {
        if let Err(error) = remove_copy(context, &backing, &label) {
            tracing::warn!("cannot remove {} yet: {error}", backing.directory().display());
        }
    }
    if let Err(error) = remove_snapshots(context) {
        tracing::warn!(pool = %context.name, "cannot remove a snapshot yet: {error}");
    }
}

/// The record of the volume `id`, which is usually under `name`. An unreadable record is an error, not
/// a missing one.
fn find(
    context: &Context,
    name: &str,
    id: &str,
    consistency: Consistency,
) -> Result<Option<VolumeRecord>> {
    let named =
        context.get::<VolumeRecord>(&VolumeRecord::key(&context.name, name), consistency)?;
    if let Some((record, _)) = named.filter(|(record, _)| record.id == id) {
        return Ok(Some(record));
    }
    let all =
        context.list::<serde_json::Value>(&VolumeRecord::prefix(&context.name), consistency)?;
    let found = all.into_iter().find(|(_, record, _)| record["id"] == id);
    let record = found.map(|(_, record, _)| serde_json::from_value(record)).transpose();
    record.map_err(|error| context.unavailable(error.to_string()))
}

/// Whether a volume's record passes `test`, first on this node and then with a quorum.
fn is_confirmed(
    context: &Context,
    name: &str,
    id: &str,
    test: impl Fn(Option<&VolumeRecord>) -> bool,
) -> Result<bool> {
    for consistency in [Consistency::Stale, Consistency::Linearizable] {
        if !test(find(context, name, id, consistency)?.as_ref()) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The records whose copies may be used and deleted.
fn settled_records(context: &Context) -> Result<Vec<(String, VolumeRecord, Revision)>> {
    let mut all =
        context.list::<VolumeRecord>(&VolumeRecord::prefix(&context.name), Consistency::Stale)?;
    all.retain(|(_, record, _)| !record.restored && record.forced.is_none());
    Ok(all)
}

/// Records which snapshots this node has, and gives up its retired copies once two others are current.
fn correct_records(context: &Context) -> Result<()> {
    let (me, members) = (context.me(), context.cluster.members());
    // The records first: a snapshot exists before it is listed.
    let records = settled_records(context)?;
    let names = ThinPool::of(context).names()?;
    for (name, before, revision) in records {
        let mut record = before.clone();
        if record.current_nodes().count() == 2 {
            let is_elsewhere = |node| node != me && members.iter().any(|it| it.node_id == node);
            record.retired.retain(|copy| is_elsewhere(copy.node));
        }
        if let Some(own) = before.copy_on(me).filter(|own| !own.seeding) {
            for snapshot in &mut record.snapshots {
                match names.contains(&snapshot_volume(&before.id, &snapshot.id)) {
                    true => snapshot.nodes.insert(me),
                    false => snapshot.nodes.remove(&me),
                };
            }
            // A successor takes the name of the volume that it replaces.
            let (backing, resource) =
                (Backing::of(context, &before, own.incarnation), Resource::of(before.minor));
            if backing.label().is_ok_and(|label| label.is_some_and(|it| it.name != name))
                && let Ok(_turn) = resource.turn.try_lock()
            {
                backing.change_label(|label| label.name.clone_from(&name))?;
            }
        }
        if record != before {
            let key = VolumeRecord::key(&context.name, &name);
            context.commit(
                Txn::new().if_revision(key.clone(), revision).put(key, to_json(&record)?),
            )?;
        }
    }
    Ok(())
}

/// A snapshot that was dropped never returns, so this needs no quorum.
fn remove_snapshots(context: &Context) -> Result<()> {
    let pool = ThinPool::of(context);
    let (names, records) = (pool.names()?, settled_records(context)?);
    let is_dropped = |name: &str| {
        name.split_once(".s").is_some_and(|(volume, id)| {
            records
                .iter()
                .any(|(_, record, _)| record.id == volume && record.has_dropped_snapshot(id))
        })
    };
    let mut unused = names.iter().filter(|name| Temporary::is_left_over(name) || is_dropped(name));
    unused.try_for_each(|name| pool.remove(name))
}

fn remove_resource(context: &Context, minor: u32, session: &Session) -> Result<()> {
    let is_unnamed = |record: Option<&VolumeRecord>| {
        let own = record.filter(|it| it.id == session.id).and_then(|it| it.copy_on(context.me()));
        own.is_none_or(|own| own.incarnation != session.incarnation)
    };
    if !is_confirmed(context, &session.name, &session.id, is_unnamed)? {
        return Ok(());
    }
    let resource = Resource::of(minor);
    let mut memory = lock(&resource.turn);
    let mut control = resource.control()?;
    let backing = Backing::new(context, &session.id, session.incarnation);
    if control.session.as_ref().is_some_and(|present| present.is_for(&backing)) {
        (memory.worker, memory.ticket) = (None, None);
        control.remove()?;
    }
    Ok(())
}

fn remove_copy(context: &Context, backing: &Backing, label: &Label) -> Result<()> {
    if stage::is_staging(&backing.id) || label.staged && !is_abandoned(backing) {
        return Ok(());
    }
    let copy = Kept {
        node: context.me(),
        id: &backing.id,
        incarnation: backing.incarnation,
        is_of_this_cluster: label.cluster == context.cluster.cluster_id(),
    };
    let is_in_use = || Session::all().iter().any(|(_, session)| session.is_for(backing));
    if !is_confirmed(context, &label.name, &backing.id, |it| copy.is_obsolete(it))? || is_in_use() {
        return Ok(());
    }
    let slot = receive::slot(&backing.id);
    let mut stream = lock(&slot);
    stream.take_if(|stream| !stream.outlives(backing));
    // The snapshots go first, because only a copy's label leads to them.
    let has_left = |it: Option<&VolumeRecord>| {
        it.is_none_or(|it| it.incarnations_on(copy.node).next().is_none())
    };
    if let Some(pool) = &backing.thin_pool
        && is_confirmed(context, &label.name, &backing.id, has_left)?
    {
        let prefix = snapshot_volume(&backing.id, "");
        pool.names()?
            .iter()
            .filter(|it| it.starts_with(&prefix))
            .try_for_each(|it| pool.remove(it))?;
    }
    backing.remove()?;
    tracing::info!(disk = context.reference(&label.name), "removed this node's copy");
    Ok(())
}

fn is_abandoned(backing: &Backing) -> bool {
    let modified = std::fs::metadata(backing.directory()).and_then(|it| it.modified());
    modified.is_ok_and(|at| at.elapsed().is_ok_and(|age| age >= STAGED_GRACE))
}

/// A copy on this node's disk.
struct Kept<'a> {
    node: NodeId,
    id: &'a str,
    incarnation: u64,
    is_of_this_cluster: bool,
}

impl Kept<'_> {
    fn is_obsolete(&self, record: Option<&VolumeRecord>) -> bool {
        let Some(record) = record.filter(|record| record.id == self.id) else {
            return self.is_of_this_cluster;
        };
        let own = record.copy_on(self.node).map(|own| own.incarnation);
        let is_named = record.incarnations_on(self.node).any(|it| it == self.incarnation);
        if record.restored || record.forced.is_some() || is_named {
            return false;
        }
        if record.thin && self.is_of_this_cluster {
            // A rollback makes its copies first, and can commit them until the epoch ends.
            return self.incarnation < record.epoch;
        }
        // A copy that was given up is the last resort until there are two others, unless its
        // successor needs the room.
        record.current_nodes().count() == 2
            || self.is_of_this_cluster && own > Some(self.incarnation)
    }
}

#[cfg(test)]
mod tests {
    use ha_manager::replication::Standing;

    use super::*;

    const OWNER: NodeId = NodeId(1);
    const ME: NodeId = NodeId(2);
    const COPY: Kept<'static> =
        Kept { node: ME, id: "a", incarnation: 0, is_of_this_cluster: true };

    fn record() -> VolumeRecord {
        VolumeRecord::new("a", 1000, 4096, OWNER, ME)
    }

    #[test]
    fn a_copy_without_a_record_is_deleted_only_by_the_cluster_that_made_it() {
        let foreign = Kept { is_of_this_cluster: false, ..COPY };
        let namesake = VolumeRecord { id: "b".to_owned(), ..record() };
        for record in [None, Some(&namesake)] {
            assert!(COPY.is_obsolete(record) && !foreign.is_obsolete(record));
        }
        assert!(!COPY.is_obsolete(Some(&record())));
    }

    #[test]
    fn a_replaced_copy_stays_until_the_volume_has_two_current_ones() {
        let mut moved = record().replaced(ME, NodeId(3)).unwrap();
        assert!(!COPY.is_obsolete(Some(&moved)));
        moved.copies[1].standing = Standing::Current;
        assert!(COPY.is_obsolete(Some(&moved)));
        assert!(!COPY.is_obsolete(Some(&VolumeRecord { restored: true, ..moved })));
        assert!(COPY.is_obsolete(Some(&record().replaced(ME, ME).unwrap())));
    }
}
