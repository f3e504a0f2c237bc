//! Answers another node's calls about a thin volume.
//!
//! Never: writes to a copy that the record counts as complete. A stream into a new copy opens only for
//! the attempt that a quorum confirms, and ends before that attempt can be committed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cluster::Consistency;
use proto_internal::Reason;
use proto_internal::v1::CallCopyRequest;

use super::backing::{self, Backing};
use super::call::{Action, Call, Command, Opened};
use super::chunks::{Chunks, Temporary};
use super::ranges::{self, Ranges};
use super::record::{VolumeRecord, snapshot_volume};
use super::{Result, branch, lock, queue, snapshots, to_json, volumes};
use crate::StorageError;
use crate::block::Context;
use crate::thin::ThinPool;

const RANGES_PER_ANSWER: usize = 50_000;
const IDLE_LIMIT: Duration = Duration::from_secs(300);
/// While DRBD has this node's budget, each batch waits so long.
const YIELD: Duration = Duration::from_secs(2);

#[derive(Debug)]
enum Target {
    Copy(Backing),
    Temporary(Temporary),
}

impl Target {
    fn name(&self) -> String {
        match self {
            Self::Copy(backing) => backing.volume(),
            Self::Temporary(temporary) => temporary.name.clone(),
        }
    }
}

#[derive(Debug)]
pub(super) struct Stream {
    /// Closed before a temporary target is removed.
    chunks: Chunks,
    target: Target,
    token: u64,
    mapped: Ranges,
    used_at: Instant,
}

type Slot = Arc<Mutex<Option<Stream>>>;

static SLOTS: Mutex<BTreeMap<String, Slot>> = Mutex::new(BTreeMap::new());

/// A volume's stream. Its lock also keeps the sweep from the volume's copies.
pub(super) fn slot(volume: &str) -> Slot {
    Arc::clone(lock(&SLOTS).entry(volume.to_owned()).or_default())
}

/// Ends the streams whose sender has gone.
pub(super) fn close_idle() {
    let mut idle = Vec::new();
    lock(&SLOTS).retain(|_, slot| {
        let Some(Ok(stream)) = Arc::get_mut(slot).map(Mutex::get_mut) else { return true };
        idle.extend(stream.take_if(|stream| stream.used_at.elapsed() >= IDLE_LIMIT));
        stream.is_some()
    });
}

/// Performs one call, and returns its answer as JSON. Blocks.
pub fn answer(context: &Context, request: &CallCopyRequest) -> Result<Vec<u8>> {
    let invalid = |why: String| StorageError::refused(Reason::InvalidArgument, why);
    let Call { volume, command } =
        serde_json::from_slice(&request.command).map_err(|error| invalid(error.to_string()))?;
    if !volume.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Err(invalid(format!("`{volume}` is not the id of a volume")));
    }
    let (pool, slot) = (ThinPool::of(context), slot(&volume));
    let copy = |incarnation| Backing::new(context, &volume, incarnation).thin(context, true);
    match command {
        Command::Ping => {}
        Command::Snapshot { minor, incarnation, snapshot } => {
            snapshots::take_as_peer(context, minor, &copy(incarnation), &snapshot)?;
        }
        Command::Branch(branch) => branch::make_copy(context, &request.disk, &volume, &branch)?,
        Command::OpenCopy { attempt } => {
            let mut stream = lock(&slot);
            let (record, _) = volumes::require(context, &request.disk, Consistency::Linearizable)?;
            let transfer = record
                .transfer
                .as_ref()
                .filter(|it| record.id == volume && it.attempt == attempt && it.to == context.me());
            let backing = copy(transfer.ok_or_else(superseded)?.incarnation);
            *stream = None;
            let opened = open_copy(context, &request.disk, &record, &backing, attempt)?;
            *stream = Some(Stream::new(&pool, Target::Copy(backing), attempt)?);
            return to_json(&opened);
        }
        Command::OpenTemporary { incarnation, token } => {
            let temporary = Temporary::of(&pool, &copy(incarnation).volume())?;
            *lock(&slot) = Some(Stream::new(&pool, Target::Temporary(temporary), token)?);
        }
        Command::Stream { token, action } => {
            if matches!(action, Action::Write { urgent: false, .. }) {
                wait_for_budget(context, request.data.len() as u64);
            }
            let mut slot = lock(&slot);
            let mut stream = slot.take_if(|it| it.token == token).ok_or_else(superseded)?;
            let answer = stream.perform(context, &volume, &action, &request.data)?;
            if !matches!(action, Action::Finish { .. } | Action::Close) {
                *slot = Some(Stream { used_at: Instant::now(), ..stream });
            }
            return Ok(answer);
        }
    }
    to_json(&())
}

fn superseded() -> StorageError {
    StorageError::refused(Reason::Conflict, "the copy was interrupted")
}

fn wait_for_budget(context: &Context, bytes: u64) {
    if queue::is_resyncing() {
        std::thread::sleep(YIELD);
    }
    queue::spend(bytes, context.spec.resync_bytes_per_second());
}

/// Makes the copy incomplete, or creates it from what the node has of the disk.
fn open_copy(
    context: &Context,
    name: &str,
    record: &VolumeRecord,
    backing: &Backing,
    attempt: u64,
) -> Result<Opened> {
    let pool = ThinPool::of(context);
    pool.activate()?;
    let names = pool.names()?;
    let ids = record.snapshots.iter().map(|snapshot| snapshot.id.clone());
    let snapshots: Vec<String> =
        ids.filter(|id| names.contains(&snapshot_volume(&record.id, id))).collect();
    let label = backing.label()?.filter(|_| names.contains(&backing.volume()));
    if label.is_none() {
        let earlier = Backing::newest(context, &record.id).map(|it| it.volume());
        let snapshot = snapshots.last().map(|id| snapshot_volume(&record.id, id));
        let base = earlier.filter(|it| names.contains(it)).or(snapshot);
        backing.begin_thin(context, name, base.as_deref(), false)?;
    }
    backing.change_label(|label| {
        (label.size_bytes, label.pristine, label.attempt) = (0, false, Some(attempt));
    })?;
    super::remove_file(&backing.metadata())?;
    Ok(Opened { previous: label.and_then(|label| label.attempt), snapshots })
}

impl Stream {
    fn new(pool: &ThinPool, target: Target, token: u64) -> Result<Self> {
        let chunks = Chunks::open(pool, &target.name())?;
        Ok(Self { chunks, target, token, mapped: Vec::new(), used_at: Instant::now() })
    }

    /// Whether the stream writes a copy other than this one.
    pub(super) fn outlives(&self, removed: &Backing) -> bool {
        matches!(&self.target, Target::Copy(it) if it.incarnation != removed.incarnation)
    }

    fn perform(
        &mut self,
        context: &Context,
        volume: &str,
        action: &Action,
        data: &[u8],
    ) -> Result<Vec<u8>> {
        let (pool, name) = (ThinPool::of(context), self.target.name());
        match action {
            Action::Mapped { skip } => {
                if *skip == 0 {
                    self.mapped = pool.mapped(&name)?;
                }
                let part = self.mapped.iter().skip(*skip).take(RANGES_PER_ANSWER);
                return to_json(&part.collect::<Vec<_>>());
            }
            Action::Sums(ranges) => return to_json(&self.chunks.sums(ranges)?),
            Action::Write { written, discarded, .. } => {
                self.chunks.discard(discarded)?;
                if !written.is_empty() {
                    backing::make_room(context, ranges::bytes(written))?;
                    self.chunks.write(written, data)?;
                }
            }
            Action::Flush => self.chunks.flush()?,
            Action::Keep(snapshot) => {
                self.chunks.flush()?;
                pool.snapshot(&name, &snapshot_volume(volume, snapshot))?;
            }
            Action::Finish { size_bytes, origin } => {
                let Target::Copy(backing) = &self.target else { return Err(superseded()) };
                self.chunks.flush()?;
                backing.finish(&pool.device(&name, *size_bytes)?, *size_bytes, *origin)?;
            }
            Action::Close => {}
        }
        to_json(&())
    }
}
