//! The long work on a thin volume: one thread that the control loop starts and stops as the record asks.
//!
//! The thread takes the volume's turn only for short steps, so that the loss of a peer is handled meanwhile.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cluster::{Consistency, Txn};
use proto_internal::Reason;
use proto_types::NodeId;

use super::backing::Backing;
use super::call::{Action, Command, Remote};
use super::chunks::Temporary;
use super::plan::Facts;
use super::queue::{self, Priority, Ticket};
use super::record::{VolumeRecord, snapshot_volume};
use super::send::Sender;
use super::transfer::Mover;
use super::turn::{Seen, Turn};
use super::{Result, control, lock, node_name, random, ranges, volumes};
use crate::StorageError;
use crate::block::Context;
use crate::thin::ThinPool;

pub(super) const COMPARING: &str = "comparing";
const POLL_EVERY: Duration = Duration::from_millis(250);
const FIRST_RETRY: Duration = Duration::from_secs(1);
const SLOWEST_RETRY: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Job {
    /// Makes a copy on this node.
    Transfer(NodeId),
    /// Gives the other copy the snapshot with this id.
    Snapshot(String),
    Compare,
}

#[derive(Debug, Default)]
struct Shared {
    stopped: AtomicBool,
    /// Since when the job has failed without progress, and its last error.
    failure: Mutex<Option<(Instant, String)>>,
}

/// Dropping it stops the thread at its next batch.
#[derive(Debug)]
pub(super) struct Worker {
    job: Job,
    shared: Arc<Shared>,
    thread: JoinHandle<()>,
}

impl Worker {
    pub(super) fn failure(&self) -> Option<(Instant, String)> {
        lock(&self.shared.failure).clone()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.shared.stopped.store(true, Ordering::Release);
    }
}

impl Turn<'_> {
    /// Starts the job that the volume needs, and stops any other.
    pub(super) fn supervise(&mut self, seen: &Seen, facts: &Facts) -> Result<()> {
        let wanted = self.wanted_job(seen, facts);
        self.memory.worker.take_if(|worker| worker.thread.is_finished());
        match (&self.memory.worker, &wanted) {
            (Some(worker), _) if Some(&worker.job) != wanted.as_ref() => {
                worker.shared.stopped.store(true, Ordering::Release);
            }
            (None, Some(job)) => self.memory.worker = Some(self.start(seen, job.clone())?),
            _ => {}
        }
        if seen.record.transfer.is_some()
            && facts.may_go_alone()
            && !matches!(wanted, Some(Job::Transfer(_)))
        {
            let record = VolumeRecord { transfer: None, ..seen.record.next_epoch() };
            self.commit(seen, &record, Txn::new())?;
        }
        Ok(())
    }

    fn wanted_job(&self, seen: &Seen, facts: &Facts) -> Option<Job> {
        let Seen { record, own, peer, device, .. } = seen;
        if !record.thin || !own.is_current() || !device.disk.is_whole() {
            return None;
        }
        // What has arrived on a node that is down for a while is kept.
        let asked =
            record.transfer.as_ref().map(|it| it.to).filter(|to| record.move_to == Some(*to));
        let elsewhere = self.memory.replacement.filter(|to| *to != peer.node);
        let to = elsewhere.or(peer.seeding.then_some(peer.node)).or(asked);
        if let Some(to) = to.filter(|_| facts.may_go_alone()) {
            return Some(Job::Transfer(to));
        }
        if !peer.is_current() || !device.is_in_sync() {
            return None;
        }
        if let Some(snapshot) = record.snapshots_only_on(own.node).next() {
            return Some(Job::Snapshot(snapshot.id.clone()));
        }
        let is_due = self.memory.suspects.is_none() && self.is_verify_due(record);
        (is_due && facts.may_go_alone()).then_some(Job::Compare)
    }

    fn start(&self, seen: &Seen, job: Job) -> Result<Worker> {
        let (shared, own_job) = (Arc::<Shared>::default(), job.clone());
        let work = Work {
            context: self.context.clone(),
            pool: ThinPool::of(self.context),
            name: self.name.to_owned(),
            minor: seen.record.minor,
            backing: seen.backing.clone(),
            shared: Arc::clone(&shared),
        };
        let thread = std::thread::Builder::new().name("copy-transfer".to_owned());
        let thread = thread.spawn(move || work.run(&own_job));
        let thread = thread.map_err(StorageError::io("starting a thread for", self.name))?;
        Ok(Worker { job, shared, thread })
    }
}

/// What a worker's thread knows.
#[derive(Debug)]
pub(super) struct Work {
    pub(super) context: Context,
    pub(super) pool: ThinPool,
    pub(super) name: String,
    minor: u32,
    pub(super) backing: Backing,
    shared: Arc<Shared>,
}

pub(super) fn changed() -> StorageError {
    StorageError::refused(Reason::Conflict, "the disk's copies have changed meanwhile")
}

impl Work {
    /// A job that has failed goes to the end of the queue.
    fn run(&self, job: &Job) {
        let mut mover = Mover::default();
        while let Ok(record) = self.record() {
            let priority = match job {
                Job::Transfer(_) if record.current_nodes().count() == 2 => Priority::Move,
                Job::Transfer(_) | Job::Snapshot(_) => Priority::Repair,
                Job::Compare => Priority::Verify,
            };
            let ticket = Ticket::new(&self.context, &record.id, priority);
            let done = self.spend(&ticket, 0).and_then(|()| match job {
                Job::Transfer(to) => mover.attempt(self, &ticket, *to),
                Job::Snapshot(id) => self.send_snapshot(&ticket, id),
                Job::Compare => self.compare(&ticket),
            });
            drop(ticket);
            match done {
                Err(error) if !self.is_stopped() => self.pause_after(&error),
                _ => return,
            }
        }
    }

    fn pause_after(&self, error: &StorageError) {
        let now = Instant::now();
        let mut failure = lock(&self.shared.failure);
        let since = failure.as_ref().map_or(now, |(since, _)| *since);
        *failure = Some((since, error.to_string()));
        drop(failure);
        let pause = match error.reason() {
            Reason::CopyFailed => SLOWEST_RETRY,
            _ => ((now - since) / 8).clamp(FIRST_RETRY, SLOWEST_RETRY),
        };
        while now.elapsed() < pause && !self.is_stopped() {
            std::thread::sleep(POLL_EVERY);
        }
    }

    fn is_stopped(&self) -> bool {
        self.shared.stopped.load(Ordering::Acquire) || control::is_shut_down()
    }

    /// Fails unless the job is still wanted, and its copy current.
    pub(super) fn check(&self, record: &VolumeRecord) -> Result<()> {
        let own = record.copy_on(self.context.me()).filter(|_| record.id == self.backing.id);
        let is_own =
            own.is_some_and(|it| it.is_current() && it.incarnation == self.backing.incarnation);
        if is_own && !self.is_stopped() { Ok(()) } else { Err(changed()) }
    }

    pub(super) fn record(&self) -> Result<VolumeRecord> {
        let (record, _) = volumes::require(&self.context, &self.name, Consistency::Stale)?;
        self.check(&record).map(|()| record)
    }

    pub(super) fn turn(&self) -> Result<(Turn<'_>, Seen)> {
        let mut turn = Turn::take(&self.context, &self.name, self.minor);
        let seen = turn.read()?.ok_or_else(changed)?;
        self.check(&seen.record).map(|()| (turn, seen))
    }

    /// Waits until the job is first in the queue, and the budget allows `bytes`.
    pub(super) fn spend(&self, ticket: &Ticket, bytes: u64) -> Result<()> {
        while (!ticket.is_first() || queue::is_resyncing()) && !self.is_stopped() {
            std::thread::sleep(POLL_EVERY);
        }
        self.record()?;
        queue::spend(bytes, control::rate(&self.context));
        Ok(())
    }

    pub(super) fn advance(&self, ticket: &Ticket, bytes: u64) {
        ticket.advance(bytes);
        *lock(&self.shared.failure) = None;
    }

    pub(super) fn remote(&self, node: NodeId) -> Result<Remote<'_>> {
        Remote::new(&self.context, node, &self.name, &self.backing.id)?.for_data()
    }

    /// A stream on a snapshot of the other copy, and that copy's node.
    fn open_peer<'a>(&'a self, ticket: &'a Ticket) -> Result<(Sender<'a>, NodeId)> {
        let record = self.record()?;
        let peer = record.copies.iter().find(|copy| copy.node != self.context.me());
        let peer = peer.ok_or_else(changed)?;
        let (remote, token) = (self.remote(peer.node)?, random());
        remote.call::<()>(Command::OpenTemporary { incarnation: peer.incarnation, token })?;
        Ok((Sender::new(self, ticket, remote, token), peer.node))
    }

    /// The snapshot shares with the other copy what has not changed since it was taken.
    fn send_snapshot(&self, ticket: &Ticket, id: &str) -> Result<()> {
        let (sender, peer) = self.open_peer(ticket)?;
        let mut layer = sender.layer(&snapshot_volume(&self.backing.id, id), None)?;
        let text = format!("copying a snapshot to {}", node_name(&self.context, peer));
        ticket.begin(&text, layer.bytes());
        sender.send(&mut layer)?;
        sender.ask::<()>(Action::Keep(id.to_owned()))?;
        volumes::update(&self.context, &self.name, |record| {
            for snapshot in record.snapshots.iter_mut().filter(|snapshot| snapshot.id == id) {
                snapshot.nodes.insert(peer);
            }
        })
        .map(drop)
    }

    /// The two snapshots are not of one instant, so a chunk that differs is only a suspect. The control
    /// loop has DRBD compare those.
    fn compare(&self, ticket: &Ticket) -> Result<()> {
        let (sender, _) = self.open_peer(ticket)?;
        let suspects = sender.differences(&Temporary::of(&self.pool, &self.backing.volume())?)?;
        drop(sender);
        let (mut turn, seen) = self.turn()?;
        turn.memory.suspects = Some(ranges::below(&suspects, seen.record.size_bytes));
        Ok(())
    }
}
