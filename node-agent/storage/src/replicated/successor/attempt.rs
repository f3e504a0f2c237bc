//! One attempt to make a successor, on the node that writes the disk. Every method blocks.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cluster::{Consistency, Txn};
use ha_manager::replication::Denied;
use proto_internal::Reason;
use proto_types::record::Phase;
use proto_types::{Name, NodeId, keys};

use super::{NEW, attempted, change, contended, data_bytes, is_conversion_wanted, is_possible};
use crate::block::{Context, Hint, Hold, Staged, User};
use crate::replicated::device::{self, Device};
use crate::replicated::record::VolumeRecord;
use crate::replicated::resource::Session;
use crate::replicated::turn::{Seen, Turn};
use crate::replicated::{Result, place, volumes};
use crate::{StorageError, space};

const POLL_EVERY: Duration = Duration::from_millis(200);
/// How long the second copy may make no progress.
const STALL_LIMIT: Duration = Duration::from_secs(90);
/// The other node fills a new LV with zeros at least this fast.
const ZEROED_BYTES_PER_SECOND: u64 = 20 << 20;

/// What a successor is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    Move(NodeId),
    Convert,
}

impl Goal {
    /// What this node should do for the disk now.
    pub fn of(context: &Context, name: &str, record: &VolumeRecord) -> Result<Option<Self>> {
        let goal = match record.move_to {
            Some(to) if is_possible(context, name, record, to, None)? => Self::Move(to),
            None if is_conversion_wanted(record) && context.spec.is_thin() => Self::Convert,
            _ => return Ok(None),
        };
        let is_whole = !record.thin && !record.restored && record.current_nodes().count() == 2;
        Ok((is_whole && place::writer(context, record)? == Some(context.me())).then_some(goal))
    }

    pub(super) fn is_wanted(self, record: &VolumeRecord) -> bool {
        match self {
            Self::Move(to) => record.move_to == Some(to),
            Self::Convert => is_conversion_wanted(record),
        }
    }
}

/// Who has a disk attached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Usage {
    Idle,
    /// This node, for the VM that writes it.
    Written(Name),
    /// This node, for VMs that only read it.
    Read,
    /// The other node, or the copies are not in sync.
    Unsettled,
}

pub fn usage(record: &VolumeRecord) -> Result<Usage> {
    let device = Device::read(record.minor)?;
    let session = Session::read(record.minor).filter(|session| session.id == record.id);
    Ok(match (session, &record.vm) {
        _ if device.peer_is_primary || !device.is_in_sync() => Usage::Unsettled,
        (Some(_), _) if !device.is_primary => Usage::Idle,
        (Some(session), _) if session.read_only => Usage::Read,
        (Some(_), Some(vm)) => Usage::Written(vm.clone()),
        _ => Usage::Unsettled,
    })
}

/// A successor that stays attached until this is dropped.
#[derive(Debug)]
pub struct NewDevice(Hold);

impl NewDevice {
    pub fn path(&self) -> &Path {
        self.0.device()
    }
}

/// An attempt that the disk's record names, or named.
#[derive(Debug)]
pub struct Attempt {
    pub(super) context: Context,
    pub(super) name: String,
    pub(super) goal: Goal,
    /// The running VM that copies the disk. `None`: the disk is idle.
    pub(super) user: Option<User>,
    /// The disk's record when the attempt began.
    pub(super) original: VolumeRecord,
    pub(super) volume: String,
    pub(super) second: NodeId,
}

impl Attempt {
    /// Records the attempt, in place of any earlier one.
    pub fn begin(context: &Context, name: &str, goal: Goal, user: Option<User>) -> Result<Self> {
        let (original, _) = volumes::require(context, name, Consistency::Linearizable)?;
        let mut turn = Turn::take(context, name, original.minor);
        let (second, accepted_move) = match goal {
            Goal::Move(to) => (Some(to), Some(to)),
            Goal::Convert => (original.peer_of(context.me()), None),
        };
        let second = second.ok_or_else(|| turn.denied(Denied::NoCopy))?;
        let (random, _) = uuid::Uuid::new_v4().as_u64_pair();
        let volume = format!("{name}{NEW}{}-{random:016x}", context.me().0);
        let attempt = Self {
            context: context.clone(),
            name: name.to_owned(),
            goal,
            user,
            original,
            volume,
            second,
        };
        cluster::retry_cas!(contended(context, name), {
            let seen = turn.read()?.ok_or_else(|| turn.denied(Denied::NoCopy))?;
            let txn = attempt.while_writer(&seen)?;
            let mut record = seen.record.clone();
            change(&mut record, |it| {
                (it.volume, it.idle) = (Some(attempt.volume.clone()), attempt.user.is_none());
                (it.accepted_move, it.problem) = (accepted_move, None);
            });
            if turn.commit(&seen, &record, txn)? {
                return Ok(attempt);
            }
        })
    }

    /// The disk's `pool/name`.
    pub fn image(&self) -> String {
        self.context.reference(&self.name)
    }

    /// The device of the disk itself.
    pub fn old_device(&self) -> PathBuf {
        device::path(self.original.minor)
    }

    /// How much there is to copy, at most.
    pub fn data_bytes(&self) -> u64 {
        data_bytes(&self.context, &self.original)
    }

    /// The attempt cannot go on, but nothing has failed.
    pub(super) fn interrupted(&self, why: &str) -> StorageError {
        let image = self.context.reference(&self.name);
        StorageError::refused(Reason::Conflict, format!("`{image}` {why}"))
    }

    pub(super) fn degraded(&self) -> StorageError {
        let (image, pool) = (self.context.reference(&self.name), &self.context.name);
        let message = format!(
            "the two new copies of `{image}` are not in sync: check their nodes with `clusterctl \
             storage show {pool}`"
        );
        StorageError::refused(Reason::DiskDegraded, message)
    }

    /// A transaction that holds only while no other node or process can write the disk.
    pub(super) fn while_writer(&self, seen: &Seen) -> Result<Txn> {
        let (record, me) = (&seen.record, self.context.me());
        let placement = seen.placement.as_ref().map(|(placement, _)| placement);
        let is_as_planned = match &self.user {
            Some(user) => {
                let state = placement.map(|it| (it.owner, it.generation, it.phase));
                record.vm.as_ref() == Some(&user.vm)
                    && state == Some((me, user.generation, Phase::Started))
            }
            None => {
                let phase = placement.map(|it| it.phase);
                !matches!(
                    phase,
                    Some(Phase::Starting | Phase::Migrating { .. } | Phase::Relocating { .. })
                ) && usage(record)? == Usage::Idle
                    && record.epoch == self.original.epoch
            }
        };
        let is_same = record.id == self.original.id
            && record.vm == self.original.vm
            && (record.size_bytes, record.grow_to_bytes) == (self.original.size_bytes, None);
        if !is_as_planned || !is_same || place::writer(&self.context, record)? != Some(me) {
            return Err(self.interrupted("or its VM has changed meanwhile"));
        }
        Ok(match (record.vm.as_ref().map(keys::placement), &seen.placement) {
            (Some(key), Some((_, revision))) => Txn::new().if_revision(key, *revision),
            (Some(key), None) => Txn::new().if_absent(key),
            (None, _) => Txn::new(),
        })
    }

    pub(super) fn check_named_by(&self, record: &VolumeRecord) -> Result<()> {
        if attempted(record) == Some(self.volume.as_str()) && self.goal.is_wanted(record) {
            return Ok(());
        }
        Err(self.interrupted("was used meanwhile, or the request was withdrawn"))
    }

    pub(super) fn check_wanted(&self) -> Result<()> {
        self.check_named_by(&volumes::require(&self.context, &self.name, Consistency::Stale)?.0)
    }

    pub(super) fn is_redundant(&self, successor: &VolumeRecord) -> bool {
        successor.is_current_on(self.context.me()) && successor.is_current_on(self.second)
    }

    /// Fails if a VM process should stop filling the successor.
    pub fn check(&self) -> Result<()> {
        self.check_wanted()?;
        self.check_room()?;
        let (successor, _) = volumes::require(&self.context, &self.volume, Consistency::Stale)?;
        if self.is_redundant(&successor) { Ok(()) } else { Err(self.degraded()) }
    }

    fn check_room(&self) -> Result<()> {
        space::shortage(&self.context, &self.volume)
            .map_or(Ok(()), |why| Err(StorageError::refused(Reason::StorageFull, why)))
    }

    pub(super) fn stage(&self) -> Result<Box<dyn Staged>> {
        let hint = Hint {
            vm: self.original.vm.clone(),
            second: Some(self.second),
            data_bytes: Some(self.data_bytes()),
            ..Hint::default()
        };
        self.context.driver().stage(&self.volume, self.original.size_bytes, &hint)
    }

    /// Creates a blank successor with two current copies, for a running VM to fill.
    pub fn create_for(&self, user: &User) -> Result<NewDevice> {
        self.stage()?.commit()?;
        self.wait_in_sync(&mut |_| ())?;
        Hold::attach(&self.context, &self.volume, user).map(NewDevice)
    }

    /// Waits for the successor's second copy. `sent` is told the bytes that DRBD has sent since its
    /// last call.
    pub fn wait_in_sync(&self, sent: &mut dyn FnMut(u64)) -> Result<()> {
        let (mut successor, _) =
            volumes::require(&self.context, &self.volume, Consistency::Linearizable)?;
        let is_zeroed = self.context.spec.vg.is_some() && !successor.thin;
        let zeroing = if is_zeroed { successor.size_bytes / ZEROED_BYTES_PER_SECOND } else { 0 };
        let (mut left, mut since) = (0, Instant::now());
        loop {
            let device = Device::read(successor.minor)?;
            if self.is_redundant(&successor) && device.is_in_sync() {
                return Ok(());
            }
            // A resync may be paused while another has the node's budget.
            if device.out_of_sync_bytes < left || device.connection == device::Connection::Resync {
                sent(left.saturating_sub(device.out_of_sync_bytes));
                since = Instant::now();
            }
            left = device.out_of_sync_bytes;
            if since.elapsed() > STALL_LIMIT + Duration::from_secs(zeroing) {
                return Err(self.degraded());
            }
            std::thread::sleep(POLL_EVERY);
            self.check_wanted()?;
            self.check_room()?;
            (successor, _) = volumes::require(&self.context, &self.volume, Consistency::Stale)?;
        }
    }
}
