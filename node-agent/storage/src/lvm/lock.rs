//! The lock that serializes changes to the LVM metadata of a shared LUN. It is a record in the cluster's store.
//!
//! The lock has no timeout, because a slow holder could still write. It is taken from another node only after that
//! node is fenced and has lost its reservation key. The old holder does not register again while one of its
//! changes is under way ([`idle`]). A lock that an earlier agent on this node left behind is released here.

use std::fs::File;
use std::time::{Duration, Instant};

use cluster::{Consistency, Txn};
use proto_types::{NodeId, Revision, keys};
use serde::{Deserialize, Serialize};

use super::Result;
use super::busy::Busy;
use super::reservations::{Reservations, Standing, node_name, standing};
use crate::block::Context;

const WAIT_LIMIT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(200);

#[derive(Debug, Serialize, Deserialize)]
struct Holder {
    node: NodeId,
}

fn key(vg: &str) -> String {
    format!("{}lvm/locks/{vg}", keys::STATUS)
}

/// Runs `change` with the lock.
pub(super) fn locked<T>(
    context: &Context,
    vg: &str,
    reservations: &Reservations<'_>,
    change: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let _busy = Busy::wait(&key(vg));
    acquire(context, vg, reservations)?;
    let result = change();
    release(context, vg);
    result
}

/// Runs `turn` with the lock until it returns true. The lock has no queue, so it pauses between turns.
pub(super) fn in_turns(
    context: &Context,
    vg: &str,
    reservations: &Reservations<'_>,
    mut turn: impl FnMut() -> Result<bool>,
) -> Result<()> {
    loop {
        let busy = Busy::wait(&key(vg));
        acquire(context, vg, reservations)?;
        let is_done = turn();
        release(context, vg);
        if is_done? {
            return Ok(());
        }
        // Other nodes first: they poll, and would always lose against this node's threads.
        std::thread::sleep(2 * POLL);
        drop(busy);
        std::thread::sleep(POLL / 4);
    }
}

/// Keeps this node from beginning a change. `None`: one is under way.
pub(super) fn idle(vg: &str) -> Option<Busy> {
    Busy::if_free(&key(vg)).filter(|_| !is_lvm_writing(vg))
}

/// Releases the lock if this node holds it for nothing. Otherwise it only reads the local copy of the store.
pub(super) fn release_leftover(context: &Context, vg: &str) {
    let held = context.get::<Holder>(&key(vg), Consistency::Stale);
    if matches!(held, Ok(Some((holder, _))) if holder.node == context.me())
        && let Some(_idle) = idle(vg)
    {
        release(context, vg);
    }
}

/// LVM's own lock shows a command that has outlived its agent or its time limit.
fn is_lvm_writing(vg: &str) -> bool {
    File::open(format!("/run/lock/lvm/V_{vg}")).is_ok_and(|file| file.try_lock_shared().is_err())
}

fn acquire(context: &Context, vg: &str, reservations: &Reservations<'_>) -> Result<()> {
    let (key, begin) = (key(vg), Instant::now());
    let own = serde_json::json!(Holder { node: context.me() }).to_string();
    loop {
        let (holder, revision) = match context.get::<Holder>(&key, Consistency::Linearizable)? {
            Some((holder, revision)) => (holder.node, revision),
            None => (context.me(), Revision(0)),
        };
        // Also if this node holds it: the new revision defeats a release that is still on its way.
        let take = Txn::new().if_revision(&key, revision).put(&key, own.as_bytes());
        let take = if holder == context.me() {
            Some(take)
        } else {
            take_over(context, holder, reservations, take)?
        };
        if let Some(take) = take
            && context.commit(take)?
        {
            return Ok(());
        }
        if begin.elapsed() > WAIT_LIMIT {
            let name = node_name(context, holder).unwrap_or_else(|| format!("node {holder}"));
            return Err(context.unavailable(format!(
                "{name} holds the lock on volume group `{vg}`: check its connection to the LUN, or, if it is off, \
                 run `clusterctl node fence {name} --yes-it-is-off`"
            )));
        }
        std::thread::sleep(POLL);
    }
}

/// The transaction that takes the lock from another node, if that node cannot write any more.
fn take_over(
    context: &Context,
    holder: NodeId,
    reservations: &Reservations<'_>,
    take: Txn,
) -> Result<Option<Txn>> {
    let take = match standing(context, holder)? {
        Standing::Member => return Ok(None),
        // While this record stays, the holder cannot have registered again.
        Standing::Fenced(revision) => take.if_revision(keys::fenced(holder), revision),
        Standing::Removed => take,
    };
    reservations.fence()?;
    Ok(Some(take))
}

/// After a failure, [`release_leftover`] tries again.
fn release(context: &Context, vg: &str) {
    if is_lvm_writing(vg) {
        return;
    }
    let key = key(vg);
    let released =
        context.get::<Holder>(&key, Consistency::Linearizable).and_then(|held| match held {
            Some((holder, revision)) if holder.node == context.me() => {
                context.commit(Txn::new().if_revision(&key, revision).delete(&key)).map(drop)
            }
            _ => Ok(()),
        });
    if let Err(error) = released {
        tracing::warn!(vg, "the lock on the volume group is not released yet: {error}");
    }
}

#[cfg(test)]
mod tests {
    use cluster::Retention;

    use super::*;
    use crate::test_store::TestStore;

    #[test]
    fn a_restarted_node_releases_only_its_own_lock_even_without_the_lun() {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let store = runtime.block_on(TestStore::start(Retention::default()));
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().display();
        let text = format!("kind = 'lvm'\npath = '{path}'\nvg = 'left'\ndevice = '{path}/lun'");
        let spec = toml::from_str(&text).unwrap();
        let inside = runtime.enter();
        let context = Context::new("san".parse().unwrap(), spec, store.cluster.clone());
        drop(inside);
        for (node, stays) in [(NodeId(99), true), (context.me(), false)] {
            let holder = serde_json::to_vec(&Holder { node }).unwrap();
            assert!(context.commit(Txn::new().put(key("left"), holder)).unwrap());
            assert!(context.driver().activate().is_err());
            let held = context.get::<Holder>(&key("left"), Consistency::Linearizable).unwrap();
            assert_eq!(held.is_some(), stays, "held by node {node}");
        }
        runtime.block_on(store.stop());
    }
}
