//! Removes the resources and the copies that this node no longer needs.
//!
//! A copy is deleted only on evidence, confirmed by a quorum, that it is not needed. Copies that a
//! restored or recovered cluster does not know stay on the disk.

use std::sync::Mutex;
use std::time::Duration;

use cluster::Consistency;
use proto::NodeId;

use super::backing::{Backing, Label};
use super::record::VolumeRecord;
use super::resource::{Resource, Session};
use super::{Result, lock, stage};
use crate::block::Context;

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
    for (backing, label) in Backing::all(context) {
        if let Err(error) = remove_copy(context, &backing, &label) {
            tracing::warn!("cannot remove {} yet: {error}", backing.directory().display());
        }
    }
}

/// Whether the record of `name` passes `test`, first on this node and then with a quorum. An
/// unreadable record is an error, not a missing one.
fn is_confirmed(
    context: &Context,
    name: &str,
    test: impl Fn(Option<&VolumeRecord>) -> bool,
) -> Result<bool> {
    for consistency in [Consistency::Stale, Consistency::Linearizable] {
        let read =
            context.get::<VolumeRecord>(&VolumeRecord::key(&context.name, name), consistency)?;
        if !test(read.as_ref().map(|(record, _)| record)) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn remove_resource(context: &Context, minor: u32, session: &Session) -> Result<()> {
    let is_unnamed = |record: Option<&VolumeRecord>| {
        let own = record.filter(|it| it.id == session.id).and_then(|it| it.copy_on(context.me()));
        own.is_none_or(|own| own.incarnation != session.incarnation)
    };
    if !is_confirmed(context, &session.name, is_unnamed)? {
        return Ok(());
    }
    let resource = Resource::of(minor);
    let _turn = lock(&resource.turn);
    let mut control = resource.control()?;
    let backing = Backing::new(context, &session.id, session.incarnation);
    if control.session.as_ref().is_some_and(|present| present.is_for(&backing)) {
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
    if is_confirmed(context, &label.name, |record| copy.is_obsolete(record))? && !is_in_use() {
        backing.remove()?;
        tracing::info!(disk = context.reference(&label.name), "removed this node's copy");
    }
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
    /// `record` is the one under the name that the copy was made for.
    fn is_obsolete(&self, record: Option<&VolumeRecord>) -> bool {
        let Some(record) = record.filter(|record| record.id == self.id) else {
            return self.is_of_this_cluster;
        };
        let own = record.copy_on(self.node).map(|own| own.incarnation);
        if record.restored || record.forced.is_some() || own == Some(self.incarnation) {
            return false;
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
