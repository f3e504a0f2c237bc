//! Switches the disks of one VM to their new copies in one transaction.
//!
//! A VM fails over only to a node that has all its disks. If they switched one by one, there would be no
//! such node in between.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier, Mutex};
use std::time::{Duration, Instant};

use cluster::{Consistency, Txn};
use proto_types::{NodeId, Revision};

use super::record::{VOLUMES, VolumeRecord};
use super::turn::Seen;
use super::{Result, lock, node_name, to_json};
use crate::block::Context;

/// After this time, a disk that waits for the others sends its latest changes again.
const GATHER_LIMIT: Duration = Duration::from_secs(10);
const POLL_EVERY: Duration = Duration::from_millis(50);

/// The ids of the volumes that are ready to switch, and their party once it is complete.
static READY: Mutex<BTreeMap<String, Option<Arc<Party>>>> = Mutex::new(BTreeMap::new());

/// One frozen disk's part of the transaction.
#[derive(Debug)]
pub(super) struct Vote {
    /// `pool/name`.
    pub(super) image: String,
    pub(super) seen: Seen,
    pub(super) record: VolumeRecord,
}

#[derive(Debug)]
pub(super) struct Party {
    barrier: Barrier,
    votes: Mutex<Vec<Option<Vote>>>,
    committed: AtomicBool,
}

/// The disks of the same VM and kind that have two current copies on the same nodes, with their `pool/name`.
fn siblings(context: &Context, of: &VolumeRecord) -> Result<Vec<(String, VolumeRecord, Revision)>> {
    let mut all = context.list::<VolumeRecord>(VOLUMES, Consistency::Stale)?;
    all.retain(|(_, it, _)| {
        it.thin == of.thin
            && it.id != of.id
            && it.vm.is_some()
            && it.vm == of.vm
            && of.copies.iter().all(|copy| it.is_current_on(copy.node))
    });
    Ok(all)
}

/// A transaction that asks the VM's other disks to move to `to` as well.
pub(super) fn invite(context: &Context, record: &VolumeRecord, to: NodeId) -> Result<Txn> {
    let mut txn = Txn::new();
    for (image, sibling, revision) in siblings(context, record)? {
        if sibling.move_to.is_none() {
            let (key, asked) =
                (format!("{VOLUMES}{image}"), VolumeRecord { move_to: Some(to), ..sibling });
            txn = txn.if_revision(key.clone(), revision).put(key, to_json(&asked)?);
        }
    }
    Ok(txn)
}

impl Party {
    /// Waits a while for the other disks that move to `to`. A member must call [`Self::commit`].
    pub(super) fn gather(
        context: &Context,
        record: &VolumeRecord,
        to: NodeId,
    ) -> Result<Option<Arc<Self>>> {
        let moving = siblings(context, record)?.into_iter().filter(|it| it.1.move_to == Some(to));
        let members: Vec<String> = moving.map(|it| it.1.id).chain([record.id.clone()]).collect();
        Ok(Self::of(&record.id, &members, GATHER_LIMIT))
    }

    fn of(own: &str, members: &[String], limit: Duration) -> Option<Arc<Self>> {
        let began = Instant::now();
        lock(&READY).insert(own.to_owned(), None);
        loop {
            let mut ready = lock(&READY);
            if members.iter().all(|id| matches!(ready.get(id), Some(None))) {
                let (barrier, votes) = (Barrier::new(members.len()), Mutex::default());
                let party = Arc::new(Self { barrier, votes, committed: AtomicBool::new(false) });
                ready.extend(members.iter().map(|id| (id.clone(), Some(Arc::clone(&party)))));
            }
            if !matches!(ready.get(own), Some(None)) || began.elapsed() >= limit {
                return ready.remove(own).flatten();
            }
            drop(ready);
            std::thread::sleep(POLL_EVERY);
        }
    }

    /// Waits for all members, and commits if each has a vote. False also if the outcome is unknown.
    pub(super) fn commit(&self, context: &Context, vote: Option<Vote>, to: NodeId) -> bool {
        lock(&self.votes).push(vote);
        if self.barrier.wait().is_leader() {
            let votes: Option<Vec<Vote>> = lock(&self.votes).drain(..).collect();
            let outcome = votes.map(|votes| commit_all(context, &votes, to));
            self.committed.store(matches!(outcome, Some(Ok(true))), Ordering::Release);
        }
        self.barrier.wait();
        self.committed.load(Ordering::Acquire)
    }
}

fn commit_all(context: &Context, votes: &[Vote], to: NodeId) -> Result<bool> {
    let first = &votes[0].seen;
    if votes.iter().any(|vote| vote.seen.placement != first.placement) {
        return Ok(false);
    }
    let images: Vec<&str> = votes.iter().map(|vote| vote.image.as_str()).collect();
    let [old, new] = [first.peer.node, to].map(|node| node_name(context, node));
    let event = format!("the second copy of {} has moved from {old} to {new}", images.join(", "));
    let mut txn = first.rewriting_placement(Some(&event))?;
    for Vote { image, seen, record } in votes {
        let key = format!("{VOLUMES}{image}");
        txn = txn.if_revision(key.clone(), seen.revision).put(key, to_json(record)?);
    }
    context.commit(txn)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_party_forms_only_when_every_disk_is_ready() {
        let members = ["one".to_owned(), "two".to_owned()];
        for alone in &members {
            assert!(Party::of(alone, &members, Duration::ZERO).is_none());
        }
        std::thread::scope(|scope| {
            let one = scope.spawn(|| Party::of("one", &members, Duration::MAX).unwrap());
            let two = Party::of("two", &members, Duration::MAX).unwrap();
            assert!(Arc::ptr_eq(&one.join().unwrap(), &two));
        });
    }
}
