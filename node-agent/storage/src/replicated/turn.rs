//! One node's exclusive work on one copy: reads the record, then DRBD's state, and commits changes.

use std::net::SocketAddr;
use std::sync::MutexGuard;
use std::time::{Duration, Instant};

use cluster::{Consistency, Txn};
use ha_manager::replication::{self as decide, Denied, Standing, View, Writer};
use ha_manager::transition::may_have_process;
use proto::record::{Phase, Placement};
use proto::{Generation, NodeId, Revision, keys};

use super::backing::Backing;
use super::device::{self, Connection, Device, DiskState};
use super::drbdsetup::Ends;
use super::helper::ResyncRequest;
use super::memory::{Memory, is_past};
use super::plan::{self, Facts, Flags, Step};
use super::record::{CopyRecord, VolumeRecord, now_unix_ms};
use super::resource::{Resource, Session};
use super::{Result, control, link, lock, place, to_json};
use crate::StorageError;
use crate::block::Context;

/// More than a copy needs from nothing to connected.
const MOST_STEPS: usize = 12;
const CHECK_PLACE_EVERY: Duration = Duration::from_secs(10);

/// The record and the VM's placement, and the kernel's state after them.
#[derive(Debug)]
pub(super) struct Seen {
    pub(super) record: VolumeRecord,
    pub(super) revision: Revision,
    pub(super) own: CopyRecord,
    pub(super) peer: CopyRecord,
    pub(super) placement: Option<(Placement, Revision)>,
    pub(super) backing: Backing,
    pub(super) session: Option<Session>,
    pub(super) device: Device,
}

impl Seen {
    pub(super) fn view(&self, generation: Generation) -> View {
        view(self.own.node, generation, self.session.as_ref(), &self.device)
    }

    /// The record with a change to this node's copy.
    pub(super) fn with_own(
        &self,
        mut record: VolumeRecord,
        change: impl Fn(&mut CopyRecord),
    ) -> VolumeRecord {
        record.copies.iter_mut().filter(|copy| copy.node == self.own.node).for_each(change);
        record
    }
}

pub(super) fn view(
    node: NodeId,
    generation: Generation,
    session: Option<&Session>,
    device: &Device,
) -> View {
    let disk = device.own_disk(session.is_some_and(|session| session.trusted));
    View { node, generation, is_primary: device.is_primary, disk, link: device.link() }
}

/// Holds the turn of a volume's minor.
#[derive(Debug)]
pub(super) struct Turn<'a> {
    pub(super) context: &'a Context,
    pub(super) name: &'a str,
    pub(super) resource: &'static Resource,
    pub(super) memory: MutexGuard<'static, Memory>,
}

impl<'a> Turn<'a> {
    /// Waits for the operation that is under way.
    pub(super) fn take(context: &'a Context, name: &'a str, minor: u32) -> Self {
        let resource = Resource::of(minor);
        Self { context, name, resource, memory: lock(&resource.turn) }
    }

    pub(super) fn key(&self) -> String {
        VolumeRecord::key(&self.context.name, self.name)
    }

    /// `None`: the record gives this node no copy with this minor.
    pub(super) fn read(&mut self) -> Result<Option<Seen>> {
        let consistency =
            if self.memory.caught_up { Consistency::Stale } else { Consistency::Linearizable };
        let read = self.context.get::<VolumeRecord>(&self.key(), consistency)?;
        self.memory.caught_up = true;
        let Some((record, revision)) = read else { return Ok(None) };
        let (own, peer) = match record.copies.clone() {
            _ if record.restored || record.minor != self.resource.minor => return Ok(None),
            [first, second] if first.node == self.context.me() => (first, second),
            [first, second] if second.node == self.context.me() => (second, first),
            _ => return Ok(None),
        };
        let placement = match &record.vm {
            Some(vm) => self.context.get::<Placement>(&keys::placement(vm), Consistency::Stale)?,
            None => None,
        };
        let backing = Backing::new(self.context, &record.id, own.incarnation);
        let control = self.resource.control()?;
        let (session, device) = (control.session.clone(), control.device);
        let seen = Seen { record, revision, own, peer, placement, backing, session, device };
        self.remember(&seen);
        Ok(Some(seen))
    }

    fn remember(&mut self, seen: &Seen) {
        let (copy, now) = (Some((seen.record.id.clone(), seen.own.incarnation)), Instant::now());
        if self.memory.copy != copy {
            *self.memory = Memory::default();
            (self.memory.copy, self.memory.caught_up) = (copy, true);
        }
        let Some(session) = seen.session.as_ref().filter(|it| it.is_for(&seen.backing)) else {
            return;
        };
        self.memory.observe(&seen.device, seen.peer.standing == Standing::Stale, now);
        let has_failed = session.attached && seen.device.disk == DiskState::Diskless;
        if has_failed && self.memory.disk_problem.is_none() {
            let problem = format!(
                "the backing disk of {} has failed or is full: see this node's kernel log, and repair \
                 the disk or free some space",
                seen.backing.directory().display()
            );
            tracing::error!(disk = self.context.reference(self.name), "{problem}");
            self.memory.disk_failed(problem, now);
        }
    }

    /// Writes the record unless it has changed. False: it has, and nothing was written.
    pub(super) fn commit(&mut self, seen: &Seen, record: &VolumeRecord, txn: Txn) -> Result<bool> {
        self.memory.caught_up = false;
        let txn = txn.if_revision(self.key(), seen.revision).put(self.key(), to_json(record)?);
        self.context.commit(txn)
    }

    pub(super) fn denied(&self, denied: Denied) -> StorageError {
        self.context.unavailable(format!("`{}`: {denied}", self.context.reference(self.name)))
    }

    pub(super) fn ends(&self, seen: &Seen) -> Result<Ends> {
        let (own, peer) = link::addresses(self.context, seen.peer.node)?;
        let (record, port) = (&seen.record, seen.record.port());
        let [first, second] = record.copies.each_ref().map(|copy| copy.incarnation);
        // At most 63 characters.
        let pair = format!("{:.32}.{first:x}.{second:x}", record.id);
        Ok(Ends { own: SocketAddr::new(own, port), peer: SocketAddr::new(peer, port), pair })
    }

    /// Performs steps until none is left. Returns whether the copies are in sync and idle.
    pub(super) fn advance(&mut self) -> Result<bool> {
        let advanced = self.perform_steps();
        let problem = match (&advanced, &self.memory.disk_problem) {
            (_, Some(problem)) => problem.clone(),
            (Err(error), None) => error.to_string(),
            (Ok(_), None) if self.memory.refusals > 1 => {
                "DRBD refuses the connection to the other copy: see this node's kernel log"
                    .to_owned()
            }
            (Ok(_), None) => String::new(),
        };
        let mut shown = lock(&self.resource.problem);
        if *shown != problem && !problem.is_empty() {
            tracing::warn!(disk = self.context.reference(self.name), "{problem}");
        }
        *shown = problem;
        advanced
    }

    fn perform_steps(&mut self) -> Result<bool> {
        for _ in 0..MOST_STEPS {
            if control::is_shut_down() {
                break;
            }
            let Some(seen) = self.read()? else { return Ok(true) };
            let facts = self.facts(&seen)?;
            let Some(step) = plan::next(&facts) else {
                let is_idle = seen.device.connection == Connection::Connected;
                return Ok(is_idle && seen.device.is_in_sync() && !facts.flags.migrating);
            };
            tracing::debug!(disk = self.context.reference(self.name), ?step, device = ?seen.device);
            self.perform(step, &seen, &facts)?;
            // These take effect a little later.
            if matches!(step, Step::Evict | Step::Resize | Step::Invalidate) {
                break;
            }
        }
        Ok(false)
    }

    fn facts(&mut self, seen: &Seen) -> Result<Facts> {
        let (generation, writer) = self.writer(seen)?;
        let (device, now) = (seen.device, Instant::now());
        let is_due =
            seen.record.move_to.is_some() || is_past(self.memory.placed_at, CHECK_PLACE_EVERY, now);
        let mut replacement = None;
        if is_due && device.disk.is_attached() && !device.is_frozen() {
            self.memory.placed_at = Some(now);
            // An unreadable document must not keep the copy from connecting.
            replacement = place::replacement(self.context, &seen.record).unwrap_or_else(|error| {
                tracing::debug!("cannot choose a node for a copy: {error}");
                None
            });
        }
        let (copies, view) = (seen.record.copies(), seen.view(generation));
        Ok(Facts { copies, device, view, writer, replacement, flags: self.flags(seen, now) })
    }

    /// The generation for which this node acts, and who may write alone.
    fn writer(&self, seen: &Seen) -> Result<(Generation, Option<Writer>)> {
        let placement = seen.placement.as_ref().map(|(placement, _)| placement);
        let promoted = seen.session.as_ref().filter(|_| seen.device.is_primary);
        let present = placement.map_or(Generation(0), |placement| placement.generation);
        let generation = promoted.map_or(present, |session| session.generation);
        let this_node = Writer { node: seen.own.node, generation };
        let is_in_use =
            |it: &Placement| may_have_process(it.phase) && seen.record.copy_on(it.owner).is_some();
        let writer = match placement {
            // Several VMs may read a volume, and the record names only one of them.
            _ if promoted.is_some_and(|session| session.read_only) => Some(this_node),
            Some(it) if promoted.is_some() || is_in_use(it) => {
                Some(Writer { node: it.owner, generation: it.generation })
            }
            _ => (place::writer(self.context, &seen.record)? == Some(this_node.node))
                .then_some(this_node),
        };
        Ok((generation, writer))
    }

    fn flags(&self, seen: &Seen, now: Instant) -> Flags {
        let Seen { record, device, own, .. } = seen;
        let memory = &*self.memory;
        let is_noted = decide::note_failed_disk(&record.copies(), own.node).is_err();
        let is_recorded = own.failed_since_unix_ms != 0;
        let flags = Flags {
            forced: record.forced == Some(own.node),
            failure_unrecorded: memory.disk_problem.is_some() && !(is_noted && is_recorded),
            recovery_unrecorded: is_recorded && memory.disk_works(now),
            attach_postponed: !memory.may_attach(now),
            unflushed: own.unflushed,
            peer_unflushed: seen.peer.unflushed,
            ..Flags::default()
        };
        let Some(session) = &seen.session else { return flags };
        let has_ends = device.connection != Connection::StandAlone && !device.is_frozen();
        let phase = seen.placement.as_ref().map(|(placement, _)| placement.phase);
        Flags {
            other_copy: !session.is_for(&seen.backing),
            released: session.released,
            read_only: session.read_only,
            // A chosen copy must start its data generation before DRBD compares it with this one.
            connect_postponed: !memory.may_connect(now) || record.forced.is_some(),
            peer_overdue: memory.peer_is_overdue(now),
            always_refused: memory.is_always_refused(),
            device_too_small: device::size_bytes(record.minor) < record.size_bytes,
            disk_too_small: session.size_bytes < record.size_bytes,
            growth_asked: record.grow_to_bytes.is_some(),
            ends_changed: has_ends && self.ends(seen).is_ok_and(|it| Some(it) != session.ends),
            rate_changed: session.rate != self.context.spec.resync_bytes_per_second(),
            two_primaries_allowed: session.two_primaries,
            migrating: matches!(phase, Some(Phase::Migrating { .. })),
            resync_waits: ResyncRequest::of(record.minor).is_some(),
            verify_due: record.verify_wanted || self.is_verify_scheduled(record),
            verifying: memory.verifying,
            ..flags
        }
    }

    /// Scheduled verifies wait until no resync or verify runs on this node.
    fn is_verify_scheduled(&self, record: &VolumeRecord) -> bool {
        let created = record.copies.iter().map(|copy| copy.created_unix_ms);
        let last = created.fold(record.verified_unix_ms, u64::max);
        let age = Duration::from_millis(now_unix_ms().saturating_sub(last));
        let is_busy =
            |it: &Device| matches!(it.connection, Connection::Resync | Connection::Verify);
        self.context.spec.verify_interval().is_some_and(|interval| age >= interval)
            && Device::all().is_ok_and(|devices| !devices.values().any(is_busy))
    }
}
