//! Clones and rollbacks of thin volumes: both nodes make a new copy from their snapshot, with the same
//! DRBD generation, so that nothing is synchronized.

use std::time::{Duration, Instant};

use cluster::{Consistency, Txn};
use ha_manager::replication::Denied;
use proto_internal::Reason;
use proto_types::NodeId;

use super::backing::Backing;
use super::call::{Branch, Command, Remote};
use super::metadata::Origin;
use super::record::{SnapshotRecord, VolumeRecord, snapshot_volume};
use super::stage::Claim;
use super::turn::Turn;
use super::{Result, lock, place, random, receive, snapshots, volumes};
use crate::block::{Context, Hint};
use crate::thin::ThinPool;
use crate::{Creator, StorageError, space};

const ATTEMPTS: usize = 4;
const PEER_LIMIT: Duration = Duration::from_secs(30);
const POLL_EVERY: Duration = Duration::from_millis(100);

/// Never replaces a copy.
pub(super) fn make_copy(context: &Context, name: &str, id: &str, branch: &Branch) -> Result<()> {
    let slot = receive::slot(id);
    let _no_sweep = lock(&slot);
    let backing = Backing::new(context, id, branch.incarnation).thin(context, true);
    if backing.label()?.is_some() {
        return Err(StorageError::refused(Reason::Conflict, Denied::HasCopy.to_string()));
    }
    backing.begin_thin(context, name, Some(&branch.from), branch.incarnation == 0)?;
    let data = ThinPool::of(context).device(&backing.volume(), branch.size_bytes)?;
    backing.finish(&data, branch.size_bytes, branch.origin)
}

impl Branch {
    fn of(record: &VolumeRecord, snapshot: &SnapshotRecord, incarnation: u64) -> Self {
        let from = snapshot_volume(&record.id, &snapshot.id);
        Self { from, incarnation, size_bytes: snapshot.size_bytes, origin: Origin::Equal(random()) }
    }

    /// Whether the other node has made its copy.
    fn make_on(&self, context: &Context, node: NodeId, name: &str, id: &str) -> bool {
        let made = Remote::new(context, node, name, id).and_then(|mut remote| {
            remote.limit = PEER_LIMIT;
            remote.call::<()>(Command::Branch(self.clone()))
        });
        let disk = context.reference(name);
        made.inspect_err(|error| tracing::warn!(disk, "starts with one copy: {error}")).is_ok()
    }
}

/// The other node, if it can branch the snapshot.
fn holder(context: &Context, record: &VolumeRecord, snapshot: &SnapshotRecord) -> Option<NodeId> {
    let peer = record.peer_of(context.me());
    peer.filter(|peer| snapshot.nodes.contains(peer) && record.is_current_on(*peer))
}

pub(super) fn clone(
    context: &Context,
    name: &str,
    tag: &str,
    new: &str,
    creator: Option<Creator>,
) -> Result<()> {
    let (source, _) = volumes::require(context, name, Consistency::Linearizable)?;
    let snapshot = snapshots::require(context, name, &source, tag)?;
    let (size_bytes, peer) = (snapshot.size_bytes, holder(context, &source, snapshot));
    let nodes: Vec<NodeId> = peer.into_iter().chain([context.me()]).collect();
    space::check_promise(context, &context.reference(new), &nodes, size_bytes)?;
    let mut claim = Claim::new(context, true, creator);
    let (id, branch) = (claim.backing.id.clone(), Branch::of(&source, snapshot, 0));
    make_copy(context, new, &id, &branch)?;
    let peer = peer.filter(|peer| branch.make_on(context, *peer, new, &id));
    let hint = Hint { data_bytes: claim.backing.allocated_bytes(), ..Hint::default() };
    let created = place::create(context, new, |minor| {
        let second =
            peer.map_or_else(|| place::second_node(context, new, size_bytes, &hint), Ok)?;
        let blank = VolumeRecord::new(&id, minor, size_bytes, context.me(), second);
        Ok(VolumeRecord { thin: true, ..blank }.branched(context.me(), size_bytes, peer.is_some()))
    });
    let minor = claim.settle(created)?.minor;
    drop(claim);
    wait_connected(context, new, minor);
    Ok(())
}

/// The copies are new incarnations, so that a node that is absent cannot bring the old data back.
pub(super) fn roll_back(context: &Context, name: &str, tag: &str) -> Result<()> {
    let (record, _) = volumes::require(context, name, Consistency::Linearizable)?;
    let mut turn = Turn::take(context, name, record.minor);
    cluster::retry_cas!(ATTEMPTS, turn.denied(Denied::Superseded), {
        if turn.try_rollback(tag)? {
            drop(turn);
            wait_connected(context, name, record.minor);
            return Ok(());
        }
    })
}

impl Turn<'_> {
    /// False: the record has changed meanwhile.
    fn try_rollback(&mut self, tag: &str) -> Result<bool> {
        let Self { context, name, .. } = *self;
        // An epoch of its own gives this attempt an incarnation that no other uses.
        let seen = self.read()?.ok_or_else(|| self.denied(Denied::NoCopy))?;
        let record = seen.record.next_epoch();
        let snapshot = snapshots::require(context, name, &record, tag)?;
        if !self.commit(&seen, &record, Txn::new())? {
            return Ok(false);
        }
        let branch = Branch::of(&record, snapshot, record.epoch);
        make_copy(context, name, &record.id, &branch)?;
        let on_both = holder(context, &record, snapshot)
            .is_some_and(|peer| branch.make_on(context, peer, name, &record.id));
        let seen = self.read()?.ok_or_else(|| self.denied(Denied::NoCopy))?;
        if !self.facts(&seen)?.is_writer() || seen.device.peer_is_primary {
            return Err(self.denied(Denied::NotWriter));
        }
        if seen.record.epoch != record.epoch {
            return Ok(false);
        }
        // Fails while anything has the device open.
        self.resource.control()?.demote()?;
        let record = seen.record.branched(context.me(), snapshot.size_bytes, on_both);
        self.commit(&seen, &record, seen.rewriting_placement(None)?)
    }
}

/// Waits a while for DRBD, so that the disk can be used and resized at once.
fn wait_connected(context: &Context, name: &str, minor: u32) {
    loop {
        let mut turn = Turn::take(context, name, minor);
        turn.memory.caught_up &= turn.memory.awaits_peer(Instant::now());
        drop(turn.advance());
        if !turn.memory.awaits_peer(Instant::now()) {
            return;
        }
        drop(turn);
        std::thread::sleep(POLL_EVERY);
    }
}
