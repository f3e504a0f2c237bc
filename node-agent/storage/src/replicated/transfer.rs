//! Makes a new copy of a thin volume on another node, and puts it in the place of the old one.
//!
//! The snapshots and the data are sent while the old copy stays as it is. The end depends on that copy:
//!
//! | Old copy | End |
//! | --- | --- |
//! | Current | *Switch*: freeze I/O, send the last changes, and commit the new copy as current. |
//! | Stale | *Seed*: commit the new copy as stale, restart DRBD's bitmap, and send the last changes. DRBD copies the rest. |
//!
//! Every attempt begins with a commit, which cancels the commits of earlier attempts that are in flight.

use std::time::{Duration, Instant};

use cluster::Txn;
use ha_manager::replication::{self as decide, Denied, Standing};
use proto_internal::Reason;
use proto_types::NodeId;

use super::call::{Action, Command, Opened};
use super::device::{self, Connection};
use super::metadata::{self, Origin};
use super::party::{Party, Vote};
use super::queue::Ticket;
use super::record::{Transfer, VolumeRecord, snapshot_volume};
use super::send::{Layer, Sender};
use super::turn::{Seen, Turn, view};
use super::worker::{Work, changed};
use super::{Result, drbdsetup, node_name, place, ranges, release};
use crate::StorageError;

/// The problem of a move that cannot end.
pub const TOO_BUSY: &str = "the guest writes faster than its disk is copied: raise the pool's \
                            `resync_rate`, or move the copy when the guest is less busy";
/// The switch follows a round of at most this much. Each further round allows that much more.
const LAST_BYTES: u64 = 8 << 20;
/// After so many rounds, the guest writes faster than its disk is copied.
const MOST_ROUNDS: u64 = 16;
/// The guest does not wait for more than this.
const FROZEN_BYTES: u64 = 2 * MOST_ROUNDS * LAST_BYTES;
const DRAIN_LIMIT: Duration = Duration::from_secs(5);

/// What the target has, across attempts.
#[derive(Debug, Default)]
pub(super) struct Mover {
    /// The last attempt that opened the target. `layer` holds only if no other has opened it since.
    attempt: Option<u64>,
    layer: Option<Layer>,
    /// Removing it takes time, so that waits until a switch is over.
    earlier: Option<Layer>,
    snapshots: Vec<String>,
}

impl Mover {
    pub(super) fn attempt(&mut self, work: &Work, ticket: &Ticket, to: NodeId) -> Result<()> {
        let remote = work.remote(to)?;
        let Transfer { attempt, bytes, .. } = begin(work, to)?;
        ticket.begin(&format!("copying to {}", node_name(&work.context, to)), bytes);
        let Opened { previous, snapshots } = remote.call(Command::OpenCopy { attempt })?;
        self.layer.take_if(|_| previous != self.attempt);
        (self.attempt, self.snapshots) = (Some(attempt), snapshots);
        let mut sender = Sender::new(work, ticket, remote, attempt);
        if let Some(layer) = &mut self.layer {
            ticket.advance(layer.sent_bytes());
            sender.send(layer)?;
        }
        let mut round = 1;
        while round <= MOST_ROUNDS {
            let record = work.record()?;
            while let Some(id) = self.lacking_snapshot(work, &record) {
                self.send(&sender, &snapshot_volume(&record.id, &id))?;
                sender.ask::<()>(Action::Keep(id.clone()))?;
                self.snapshots.push(id);
            }
            let sent_bytes = self.send(&sender, &work.backing.volume())?;
            let (_, seen) = self.turn(work)?;
            if seen.peer.standing == Standing::Stale {
                return self.seed(&sender, to);
            }
            if sent_bytes > round * LAST_BYTES {
                round += 1;
                continue;
            }
            check_switchable(&seen)?;
            let gather = || Party::gather(&work.context, &seen.record, to);
            if let Some(party) = ticket.step_aside(gather)? {
                return self.switch(&mut sender, &party, to);
            }
        }
        Err(too_busy())
    }

    /// Fails unless this attempt is still the record's.
    fn turn<'a>(&self, work: &'a Work) -> Result<(Turn<'a>, Seen)> {
        let (turn, seen) = work.turn()?;
        let attempt = seen.record.transfer.as_ref().map(|transfer| transfer.attempt);
        if attempt == self.attempt { Ok((turn, seen)) } else { Err(changed()) }
    }

    fn lacking_snapshot(&self, work: &Work, record: &VolumeRecord) -> Option<String> {
        let own = record.snapshots.iter().filter(|it| it.nodes.contains(&work.context.me()));
        own.map(|snapshot| &snapshot.id).find(|id| !self.snapshots.contains(id)).cloned()
    }

    /// Makes the target equal to `origin` as it is now. Returns the size of the difference.
    fn send(&mut self, sender: &Sender<'_>, origin: &str) -> Result<u64> {
        let next = sender.layer(origin, self.layer.as_ref())?;
        let layer = self.layer.insert(next);
        sender.send(layer).map(|()| layer.bytes())
    }

    /// The record without its transfer, once `to` has everything.
    fn completed(&self, mut record: VolumeRecord, to: NodeId) -> VolumeRecord {
        for snapshot in record.snapshots.iter_mut().filter(|it| self.snapshots.contains(&it.id)) {
            snapshot.nodes.insert(to);
        }
        VolumeRecord { transfer: None, ..record }
    }

    /// No write is acknowledged from the disconnect on, so the old copy is current until the commit, and
    /// the new one after it.
    fn switch(&mut self, sender: &mut Sender<'_>, party: &Party, to: NodeId) -> Result<()> {
        let (work, began) = (sender.work, Instant::now());
        let (mut turn, seen) = self.turn(work).inspect_err(|_| {
            party.commit(&work.context, None, to);
        })?;
        let (image, frozen) =
            (work.context.reference(&work.name), self.freeze(sender, &mut turn, &seen, to));
        let vote = frozen.as_ref().ok().map(|record| Vote { image, seen, record: record.clone() });
        let is_committed = party.commit(&work.context, vote, to);
        if frozen.is_ok() {
            turn.memory.await_peer(Instant::now());
        }
        // Connects to whichever copy the record names now. That commit settles an unknown outcome.
        turn.memory.caught_up = false;
        drop(turn.advance());
        drop(turn);
        self.earlier = None;
        let (disk, ms) = (work.context.reference(&work.name), began.elapsed().as_millis());
        tracing::info!(disk, is_committed, ms, "ended the switch to the new copy");
        frozen.and(if is_committed { Ok(()) } else { Err(changed()) })
    }

    /// Disconnects and completes the new copy. Returns the record to commit.
    fn freeze(
        &mut self,
        sender: &mut Sender<'_>,
        turn: &mut Turn<'_>,
        seen: &Seen,
        to: NodeId,
    ) -> Result<VolumeRecord> {
        let facts = turn.facts(seen)?;
        let writer = facts.writer.filter(|_| facts.may_go_alone()).ok_or_else(changed)?;
        check_switchable(seen)?;
        // Without a quorum, the disconnect would only freeze the VM.
        if turn.memory.replacement != Some(to)
            || self.lacking_snapshot(sender.work, &seen.record).is_some()
            || !turn.is_confirmed(seen)?
        {
            return Err(changed());
        }
        turn.resource.control()?.disconnect()?;
        sender.set_urgent(true);
        let finished = self.finish_frozen(sender, seen);
        turn.memory.await_peer(Instant::now());
        finished?;
        let control = turn.resource.control()?;
        control.check_usable()?;
        if control.device.is_primary && !control.device.is_frozen() {
            // The old copy's disk failed just before the disconnect, so the guest has written on.
            return Err(changed());
        }
        let view =
            view(seen.own.node, writer.generation, control.session.as_ref(), &control.device);
        drop(control);
        let record = decide::switch(&seen.record.copies(), writer, view, to)
            .and_then(|change| seen.record.applied(change))
            .map_err(|denied| turn.denied(denied))?;
        Ok(self.completed(record, to))
    }

    fn finish_frozen(&mut self, sender: &Sender<'_>, seen: &Seen) -> Result<()> {
        // DRBD does not send again what the old copy has acknowledged, so that must be in the snapshot.
        let began = Instant::now();
        while device::local_requests(seen.record.minor) != Some(0) {
            if began.elapsed() > DRAIN_LIMIT {
                return Err(waits("this node's disk does not complete its requests"));
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        let next = sender.layer(&seen.backing.volume(), self.layer.as_ref())?;
        self.earlier = self.layer.take();
        let layer = self.layer.insert(next);
        if layer.bytes() > FROZEN_BYTES {
            return Err(too_busy());
        }
        sender.send(layer)?;
        let origin = Origin::Equal(metadata::generations(&seen.backing.metadata())?.current);
        sender.ask::<()>(Action::Finish { size_bytes: seen.record.size_bytes, origin })
    }

    fn seed(&mut self, sender: &Sender<'_>, to: NodeId) -> Result<()> {
        let work = sender.work;
        let (mut turn, seen) = self.turn(work)?;
        // Resuming frozen I/O would start another generation.
        if !turn.facts(&seen)?.may_go_alone() || seen.device.is_frozen() {
            return Err(changed());
        }
        let record = match seen.peer.node {
            old if old != to => seen.record.replaced(old, to),
            _ if seen.peer.seeding => Ok(seen.record.next_epoch()),
            _ => Err(Denied::Superseded),
        };
        let record = record.map_err(|denied| turn.denied(denied))?;
        // The bitmap lists what the old copy lacks, so it is cleared only once that copy is retired.
        if !turn.commit(&seen, &record, Txn::new())? {
            return Err(changed());
        }
        drbdsetup::restart_bitmap(record.minor)?;
        let origin = Origin::Behind(metadata::generations(&seen.backing.metadata())?.bitmap);
        drop(turn);
        self.send(sender, &work.backing.volume())?;
        sender.ask::<()>(Action::Finish { size_bytes: record.size_bytes, origin })?;
        let (mut turn, seen) = self.turn(work)?;
        let record = self.completed(seen.record.seeded(), to);
        if turn.commit(&seen, &record, Txn::new())? { Ok(()) } else { Err(changed()) }
    }
}

/// Commits a new attempt. The first one reserves the space.
fn begin(work: &Work, to: NodeId) -> Result<Transfer> {
    let before = work.record()?;
    let (bytes, txn) = match before.transfer.as_ref().filter(|transfer| transfer.to == to) {
        Some(transfer) => (transfer.bytes, Txn::new()),
        None => {
            let bytes = data_bytes(work, &before)?;
            (bytes, place::reserve(&work.context, &work.name, &before, to, bytes)?)
        }
    };
    let (mut turn, seen) = work.turn()?;
    let record = seen.record.next_epoch();
    let incarnation = match &record.transfer {
        _ if seen.peer.node == to && seen.peer.seeding => seen.peer.incarnation,
        _ if record.copy_on(to).is_some() => return Err(changed()),
        Some(transfer) if transfer.to == to => transfer.incarnation,
        _ => record.epoch,
    };
    let transfer = Transfer { to, incarnation, attempt: record.epoch, bytes };
    let record = VolumeRecord { transfer: Some(transfer.clone()), ..record };
    if turn.commit(&seen, &record, txn)? { Ok(transfer) } else { Err(changed()) }
}

/// The space that the disk and its snapshots take on a node that has nothing of them.
fn data_bytes(work: &Work, record: &VolumeRecord) -> Result<u64> {
    let own = record.snapshots.iter().filter(|it| it.nodes.contains(&work.context.me()));
    let mut chain: Vec<String> = own.map(|it| snapshot_volume(&record.id, &it.id)).collect();
    chain.push(work.backing.volume());
    let mut bytes = ranges::bytes(&work.pool.mapped(&chain[0])?);
    for pair in chain.windows(2) {
        bytes += ranges::bytes(&work.pool.changed(&pair[0], &pair[1])?.written);
    }
    Ok(bytes)
}

fn check_switchable(seen: &Seen) -> Result<()> {
    let Seen { record, device, peer, .. } = seen;
    let is_idle = device.connection == Connection::Connected && device.out_of_sync_bytes == 0;
    if !peer.is_current() || !device.is_in_sync() || !is_idle {
        Err(waits("the present copies are not in sync"))
    } else if seen.is_migrating() || device.peer_is_primary {
        Err(waits("the VM is migrating"))
    } else if record.grow_to_bytes.is_some()
        || device::size_bytes(record.minor) != record.size_bytes
    {
        Err(waits("the disk is being resized"))
    } else if record.snapshots_only_on(peer.node).next().is_some() {
        Err(waits("a snapshot is only on the old copy"))
    } else if device.is_primary && !release::is_used(record.minor) {
        // Its frozen I/O would be released, and fail.
        Err(waits("the disk of the stopped VM is being read"))
    } else {
        Ok(())
    }
}

fn waits(why: &str) -> StorageError {
    StorageError::refused(Reason::InUse, format!("the move waits, because {why}"))
}

fn too_busy() -> StorageError {
    StorageError::refused(Reason::CopyFailed, TOO_BUSY)
}
