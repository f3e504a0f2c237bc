//! The catalog of a shared block pool's files. Every node of the pool keeps a copy of each.
//!
//! A published file never changes. A file that is published again under the same name has another id.
//! `local.rs` knows which version each local file is, `copier.rs` makes this node's directory match
//! the catalog, `serve.rs` sends files to other nodes, and `replace.rs` publishes a new version.

mod content;
mod copier;
mod local;
mod replace;
mod serve;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs::File;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use cluster::{Consistency, Txn};
use proto_internal::Reason;
use proto_types::record::Unknown;
use proto_types::{NodeId, keys};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

pub use copier::{Copier, problem};
pub(super) use replace::replace;
pub use serve::read_file;

use self::local::Local;
use super::Context;
use crate::{Creator, ImageInfo, StorageError};

type Result<T> = std::result::Result<T, StorageError>;

/// The records of all pools, as `POOL/FILE`.
pub const PREFIX: &str = keys::POOL_FILES;

const LOCAL_COPY_LIMIT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// One published file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileRecord {
    /// Unique to this version of the file.
    pub id: String,
    pub size_bytes: u64,
    /// The size without blocks of zeros.
    pub used_bytes: u64,
    /// As in [`ImageInfo`]; empty for the files of snapshots.
    pub kind: String,
    /// As in [`ImageInfo`]; may be empty.
    pub sha256: String,
    /// Verifies copies; see [`content::summarize`].
    pub checksum: String,
    /// The nodes that have a complete copy. May name nodes that were removed since.
    pub holders: BTreeSet<NodeId>,
    #[serde(flatten)]
    pub unknown: Unknown,
}

impl FileRecord {
    /// A new version that only this node has. Reads all of `file`.
    fn of(
        context: &Context,
        file: &File,
        (kind, sha256): (String, String),
        creator: Option<Creator>,
    ) -> std::io::Result<Self> {
        let summary = content::summarize(file)?;
        Ok(Self {
            id: Creator::new_id(creator),
            size_bytes: summary.size_bytes,
            used_bytes: summary.used_bytes,
            kind,
            sha256,
            checksum: summary.checksum,
            holders: BTreeSet::from([context.me()]),
            unknown: Unknown::default(),
        })
    }

    fn json(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }
}

fn key(context: &Context, file: &str) -> String {
    format!("{PREFIX}{}/{file}", context.name)
}

/// Publishes a complete file of this node's directory. `file` is relative to that directory.
pub fn publish(context: &Context, file: &str) -> Result<FileRecord> {
    let local = Local::of(context);
    let (path, opened) = (local.path(file)?, local.open(file)?);
    let info = ImageInfo::read(local.directory(), file).filter(|_| !file.contains('/'));
    let creator = info.as_ref().and_then(|info| info.origin).map(|origin| origin.creator);
    let described = info.map(|info| (info.kind, info.sha256)).unwrap_or_default();
    let record = FileRecord::of(context, &opened, described, creator)
        .map_err(StorageError::io("reading", &path))?;
    // Until the record exists, only this lock keeps the copier from deleting the file.
    let _publishing = local.mark(file, &record.id, &opened, true)?;
    let key = key(context, file);
    let committed = context.commit(Txn::new().if_absent(&key).put(&key, record.json()));
    if !matches!(committed, Ok(true)) {
        local.unmark(&record.id);
    }
    if committed? { Ok(record) } else { Err(StorageError::Exists(context.reference(file))) }
}

/// Removes a file from the catalog and from this node. The other nodes follow. Idempotent.
pub fn remove(context: &Context, file: &str) -> Result<()> {
    let key = key(context, file);
    while let Some((record, revision)) =
        context.get::<FileRecord>(&key, Consistency::Linearizable)?
    {
        if context.commit(Txn::new().if_revision(&key, revision).delete(&key))? {
            return Local::of(context).discard(&record.id);
        }
    }
    Ok(())
}

/// All published files by name, confirmed with a quorum.
pub fn list(context: &Context) -> Result<Vec<(String, FileRecord)>> {
    let all = context.list::<FileRecord>(&key(context, ""), Consistency::Linearizable)?;
    Ok(all.into_iter().map(|(file, record, _)| (file, record)).collect())
}

/// A file's record, confirmed with a quorum.
pub fn get(context: &Context, file: &str) -> Result<Option<FileRecord>> {
    let found = context.get::<FileRecord>(&key(context, file), Consistency::Linearizable)?;
    Ok(found.map(|(record, _)| record))
}

/// The path of this node's copy of the published version. Waits a few seconds for a copy in progress.
pub fn ensure_local(context: &Context, file: &str) -> Result<PathBuf> {
    let local = Local::of(context);
    let (image, path) = (context.reference(file), local.path(file)?);
    let Some(record) = get(context, file)? else {
        return Err(StorageError::MissingImage { image, path });
    };
    let deadline = Instant::now() + LOCAL_COPY_LIMIT;
    while !local.has(file, &record.id) {
        let reason = match copier::problem_of(context, &record.id) {
            Some(problem) => problem,
            None if Instant::now() < deadline => {
                std::thread::sleep(POLL_INTERVAL);
                continue;
            }
            None => format!(
                "`{image}` is still being copied to this node: see `clusterctl storage show {}`",
                context.name
            ),
        };
        // The pool itself works.
        return Err(StorageError::refused(Reason::StorageUnavailable, reason));
    }
    Ok(path)
}

/// Waits until every node of the pool that is neither fenced nor down as planned has the file.
/// Returns false if `limit` passes first.
pub fn wait_copied(context: &Context, file: &str, limit: Duration) -> Result<bool> {
    let (key, deadline) = (key(context, file), Instant::now() + limit);
    let mut consistency = Consistency::Linearizable;
    loop {
        let Some((record, _)) = context.get::<FileRecord>(&key, consistency)? else {
            return Ok(false);
        };
        let mut is_copied = true;
        for node in context.nodes()? {
            let fenced = context.get::<IgnoredAny>(&keys::fenced(node.node_id), Consistency::Stale);
            let is_away = node.absence.is_some() || fenced?.is_some();
            is_copied &= is_away || record.holders.contains(&node.node_id);
        }
        if is_copied || Instant::now() >= deadline {
            return Ok(is_copied);
        }
        consistency = Consistency::Stale;
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// As [`wait_copied`], until this node has sent nothing for `quiet`.
pub fn wait_while_copying(
    context: &Context,
    file: &str,
    size_bytes: u64,
    quiet: Duration,
) -> Result<bool> {
    let sent = || serve::SENT_BYTES.load(std::sync::atomic::Ordering::Relaxed);
    // A node that starts over again and again makes no progress.
    let most = sent().saturating_add(size_bytes.saturating_mul(2 * context.nodes()?.len() as u64));
    loop {
        let before = sent();
        let is_copied = wait_copied(context, file, quiet)?;
        if is_copied || sent() == before || before > most {
            return Ok(is_copied);
        }
    }
}
