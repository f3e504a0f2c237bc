//! Makes this node's directory match the catalog: fetches missing files, deletes the copies of
//! deleted ones, and keeps the records' holders true.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cluster::{Consistency, Txn};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use nix::sys::statvfs::fstatvfs;
use proto_internal::Reason;
use proto_internal::v1::ReadPoolFileRequest;
use proto_internal::v1::pool_peer_client::PoolPeerClient;
use proto_types::{NodeId, Revision};
use serde::Deserialize;
use tonic::Status;

use super::local::Local;
use super::serve::Chunks;
use super::{Context, FileRecord, Result, content, key, replace};
use crate::StorageError;
use crate::directory::sparse::write_to_blank;

/// After this time a copy pauses, so that a large file does not hold up a small one.
const SLICE: Duration = Duration::from_secs(5);
const ANSWER_LIMIT: Duration = Duration::from_secs(5);
/// Limits the unwritten data, behind which the syncs of the Raft log would wait.
const SYNC_EVERY_BYTES: usize = 16 << 20;
/// Stays free for the replicated configuration and for disks on the same file system.
const RESERVE_BYTES: u64 = 128 << 20;
const RETRY_MAX_S: u64 = 30;

/// Why copies fail on this node, by directory and version.
type Problems = BTreeMap<(String, String), String>;
static PROBLEMS: Mutex<Problems> = Mutex::new(BTreeMap::new());

fn problems() -> MutexGuard<'static, Problems> {
    PROBLEMS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Why this node cannot copy one of the pool's files. Does no I/O.
pub fn problem(context: &Context) -> Option<String> {
    problems().iter().find(|((path, _), _)| *path == context.spec.path).map(|(_, it)| it.clone())
}

pub(super) fn problem_of(context: &Context, id: &str) -> Option<String> {
    problems().get(&(context.spec.path.clone(), id.to_owned())).cloned()
}

pub(super) type Opening = BoxFuture<'static, std::result::Result<Chunks, Status>>;
/// Asks a node for a file.
pub(super) type Source = Box<dyn Fn(&Context, NodeId, ReadPoolFileRequest) -> Opening + Send>;

fn ask_peer(context: &Context, node: NodeId, request: ReadPoolFileRequest) -> Opening {
    let cluster = context.cluster.clone();
    Box::pin(async move {
        // Not the shared connection: Raft's messages would wait behind the file.
        let channel = cluster.own_peer_channel(node);
        let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
        let chunks = PoolPeerClient::new(channel).read_file(request).await?;
        Ok::<Chunks, Status>(chunks.into_inner().boxed())
    })
}

/// The attempts to fetch one version.
#[derive(Debug, Default)]
struct Attempts {
    /// Selects the holder to ask.
    turn: usize,
    failures: u32,
    not_before: Option<Instant>,
}

/// The state that the copying of one pool keeps between passes.
pub struct Copier {
    me: NodeId,
    source: Source,
    attempts: BTreeMap<String, Attempts>,
}

impl std::fmt::Debug for Copier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Copier").field("attempts", &self.attempts).finish_non_exhaustive()
    }
}

impl Copier {
    pub fn new(me: NodeId) -> Self {
        Self::with_source(me, Box::new(ask_peer))
    }

    pub(super) fn with_source(me: NodeId, source: Source) -> Self {
        Self { me, source, attempts: BTreeMap::new() }
    }

    /// Works on at most one missing file, the smallest. Returns whether the next pass has work at once.
    pub fn pass(&mut self, context: &Context, now: Instant) -> Result<bool> {
        let local = Local::of(context);
        let mut files = context.list::<FileRecord>(&key(context, ""), Consistency::Stale)?;
        let ids: BTreeSet<String> = files.iter().map(|(_, record, _)| record.id.clone()).collect();
        self.attempts.retain(|id, _| ids.contains(id));
        problems().retain(|(path, id), _| *path != context.spec.path || ids.contains(id));
        let cleaned = delete_unpublished(context, &local, &ids);
        let name = context.cluster.node_name().borrow().clone();
        let is_wanted = name.parse::<proto_types::Name>().is_ok_and(|name| context.includes(&name));
        files.sort_by_key(|(_, record, _)| record.used_bytes);
        for (file, record, revision) in &files {
            if local.is_being_published(&record.id) {
                continue;
            }
            let has = local.has(file, &record.id);
            self.record_holding(context, file, record, *revision, has)?;
            let not_before = self.attempts.get(&record.id).and_then(|it| it.not_before);
            if has || !is_wanted || not_before.is_some_and(|time| now < time) {
                continue;
            }
            // A copy of the previous version may be in the way until the cleanup succeeds.
            if cleaned.is_ok() || !local.path(file).is_ok_and(|path| path.exists()) {
                let fetched = self.fetch(context, &local, file, record);
                self.note(context, file, &record.id, fetched, now);
                return Ok(true);
            }
        }
        cleaned.map(|()| false)
    }

    fn record_holding(
        &self,
        context: &Context,
        file: &str,
        record: &FileRecord,
        revision: Revision,
        has: bool,
    ) -> Result<()> {
        let mut record = record.clone();
        let is_changed =
            if has { record.holders.insert(self.me) } else { record.holders.remove(&self.me) };
        if is_changed {
            // A conflict means that the record has changed, which causes another pass.
            let key = key(context, file);
            context.commit(Txn::new().if_revision(&key, revision).put(&key, record.json()))?;
        }
        Ok(())
    }

    fn note(&mut self, context: &Context, file: &str, id: &str, fetched: Result<()>, now: Instant) {
        let place = (context.spec.path.clone(), id.to_owned());
        let attempts = self.attempts.entry(id.to_owned()).or_default();
        let Err(error) = fetched else {
            (attempts.failures, attempts.not_before) = (0, None);
            problems().remove(&place);
            return;
        };
        let delay_s = 2_u64.saturating_pow(attempts.failures).min(RETRY_MAX_S);
        attempts.failures = attempts.failures.saturating_add(1);
        attempts.not_before = Some(now + Duration::from_secs(delay_s));
        let problem =
            format!("`{}` cannot be copied to this node: {error}", context.reference(file));
        if problems().insert(place, problem.clone()).as_ref() != Some(&problem) {
            tracing::warn!("{problem}");
        }
    }

    /// Advances the copy of one file, and installs it once it is complete.
    fn fetch(
        &mut self,
        context: &Context,
        local: &Local,
        file: &str,
        record: &FileRecord,
    ) -> Result<()> {
        let path = local.path(file)?;
        if fs::symlink_metadata(&path).is_ok() {
            return adopt(local, file, record);
        }
        let partial = local.partial(&record.id)?;
        if local.unnamed(&record.id).is_some() {
            // A crash came before its installation. No other node may have this version.
            return local.install(file, &record.id, &partial);
        }
        check_room(local, &partial, record).inspect_err(|_| local.discard_partial(&record.id))?;
        let holders: Vec<NodeId> =
            record.holders.iter().copied().filter(|node| *node != self.me).collect();
        let mut why = "no other node has a copy; start a node that had one, or delete the file \
                       and import it again"
            .to_owned();
        let turn = &mut self.attempts.entry(record.id.clone()).or_default().turn;
        for _ in &holders {
            let holder = holders[*turn % holders.len()];
            let offset = partial.metadata().map_err(StorageError::io("reading", &path))?.len();
            let (pool, id) = (context.name.to_string(), record.id.clone());
            let request = ReadPoolFileRequest { pool, file: file.to_owned(), id, offset };
            let opening = (self.source)(context, holder, request);
            let failure = match receive(context, opening, &partial, record) {
                Ok(Received::Part) => return Ok(()),
                Ok(Received::All) => return local.install(file, &record.id, &partial),
                Ok(Received::Damaged) => {
                    partial.set_len(0).map_err(StorageError::io("emptying", &path))?;
                    "the copy has the wrong checksum".to_owned()
                }
                Ok(Received::Interrupted(failure)) => failure,
                Err(error) => {
                    local.discard_partial(&record.id);
                    return Err(StorageError::io("writing", path)(error));
                }
            };
            *turn += 1;
            let member = context.cluster.members().into_iter().find(|it| it.node_id == holder);
            let name = member.map_or_else(|| format!("id {holder}"), |member| member.name);
            why = format!(
                "reading it from node {name} failed ({failure}); see `clusterctl storage show {}`",
                context.name
            );
        }
        Err(StorageError::refused(Reason::StorageUnavailable, why))
    }
}

enum Received {
    /// The slice is over.
    Part,
    All,
    Damaged,
    Interrupted(String),
}

/// Appends to `partial`, whose length says how far the copy is. An error is this node's.
fn receive(
    context: &Context,
    opening: Opening,
    partial: &File,
    record: &FileRecord,
) -> std::io::Result<Received> {
    let silent = || Ok(Received::Interrupted("the node does not answer".to_owned()));
    let failed = |status: Status| Ok(Received::Interrupted(status.message().to_owned()));
    let mut chunks = match context.wait(async { tokio::time::timeout(ANSWER_LIMIT, opening).await })
    {
        Ok(Ok(chunks)) => chunks,
        Ok(Err(status)) => return failed(status),
        Err(_) => return silent(),
    };
    let (begin, mut length, mut unsynced) = (Instant::now(), partial.metadata()?.len(), 0);
    loop {
        let next = context.wait(async { tokio::time::timeout(ANSWER_LIMIT, chunks.next()).await });
        let chunk = match next {
            Ok(Some(Ok(chunk))) => chunk,
            Ok(Some(Err(status))) => return failed(status),
            Ok(None) => break,
            Err(_) => return silent(),
        };
        let end = chunk.offset.saturating_add(chunk.data.len() as u64);
        if chunk.offset < length || end > record.size_bytes {
            return Ok(Received::Damaged);
        }
        write_to_blank(partial, &chunk.data, chunk.offset)?;
        partial.set_len(end)?;
        (length, unsynced) = (end, unsynced + chunk.data.len());
        if unsynced >= SYNC_EVERY_BYTES {
            partial.sync_data()?;
            unsynced = 0;
        }
        if begin.elapsed() >= SLICE {
            return Ok(Received::Part);
        }
    }
    partial.set_len(record.size_bytes)?;
    let is_right = content::summarize(partial)?.checksum == record.checksum;
    Ok(if is_right { Received::All } else { Received::Damaged })
}

fn check_room(local: &Local, partial: &File, record: &FileRecord) -> Result<()> {
    let measuring = || StorageError::io("measuring", local.directory());
    let space = fstatvfs(partial).map_err(|errno| measuring()(errno.into()))?;
    let free_bytes = space.blocks_available().saturating_mul(space.fragment_size());
    let copied_bytes = partial.metadata().map_err(measuring())?.blocks() * 512;
    let needed_bytes = record.used_bytes.saturating_sub(copied_bytes).saturating_add(RESERVE_BYTES);
    if needed_bytes <= free_bytes {
        return Ok(());
    }
    let message = format!(
        "{} is too full: the copy needs {} MiB including a reserve, and {} MiB are free; free some \
         space there, or delete the file",
        local.directory().display(),
        needed_bytes.div_ceil(1 << 20),
        free_bytes >> 20
    );
    Err(StorageError::refused(Reason::StorageFull, message))
}

/// Accepts a file that is already there if it has the right content.
fn adopt(local: &Local, file: &str, record: &FileRecord) -> Result<()> {
    let (path, opened) = (local.path(file)?, local.open(file)?);
    let has_size = opened.metadata().is_ok_and(|it| it.is_file() && it.len() == record.size_bytes);
    if has_size && content::summarize(&opened).is_ok_and(|it| it.checksum == record.checksum) {
        return local.mark(file, &record.id, &opened, false).map(drop);
    }
    let message = format!("{} exists and has other content; move that file away", path.display());
    Err(StorageError::refused(Reason::ImageUnusable, message))
}

/// The one field that every release's record has.
#[derive(Deserialize)]
struct Version {
    id: String,
}

/// Deletes the local versions that are not among `known`, if a quorum confirms that they are gone.
fn delete_unpublished(context: &Context, local: &Local, known: &BTreeSet<String>) -> Result<()> {
    // Before the read: a version whose lock is free by now has its record, or never gets one.
    let mut gone = local.versions();
    gone.retain(|id| !known.contains(id) && !local.is_being_published(id));
    if gone.is_empty() {
        return Ok(());
    }
    for file in gone.iter().filter_map(|id| local.unnamed(id)) {
        replace::abort_switch(context, &file)?;
    }
    let published = context.list::<Version>(&key(context, ""), Consistency::Linearizable)?;
    gone.retain(|id| published.iter().all(|(_, version, _)| version.id != *id));
    gone.iter().try_for_each(|id| local.discard(id))
}
