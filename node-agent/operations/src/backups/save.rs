//! Writes one snapshot, with one start of restic: each start spends half a second on its key.
//!
//! A snapshot is not marked as complete afterwards, because `restic tag` needs an exclusive lock.
//! Instead the view's gate holds restic before the last file, until all data was read and the
//! instant is confirmed. If either fails, restic is killed while it waits.
//!
//! If the agent dies, restic can see errors just before it is killed too. restic 0.14 then saves
//! nothing, because it fails at the gate. restic 0.18 goes on, but records how many files it saved,
//! and `catalog` compares that number with the tag `files=N`.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use proto::Reason;
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::unix::pipe::Receiver;

use super::catalog;
use super::manifest::{FORMAT, Gaps, Label, MANIFEST, Manifest, StoredFile};
use super::repo::Repo;
use super::restic::{self, cancelled, locking};
use super::view::{Content, Gate, Tree, View};
use crate::failure::Failure;
use crate::task::TaskContext;
use crate::vms::instant::DiskInstant;

/// How long restic may make no progress. It retries a request for up to 15 minutes.
pub(super) const STALL: Duration = Duration::from_secs(30 * 60);
const BUFFERED_BYTES: u64 = 128 << 20;
const ATTEMPTS: u32 = 8;

/// What goes into a snapshot.
pub(super) struct Snapshot {
    pub(super) label: Label,
    /// Without the manifest.
    pub(super) tree: Tree,
    pub(super) stored: Vec<StoredFile>,
    pub(super) gaps: Gaps,
}

pub(super) struct Saved {
    /// restic 0.14 gives only the first eight digits.
    pub(super) id: String,
    pub(super) read_bytes: u64,
    pub(super) added_bytes: u64,
    /// No part of a disk was skipped as unchanged. A kernel or a firmware may have been.
    pub(super) full: bool,
}

/// Why an attempt saved nothing.
pub(super) enum Unsaved {
    /// A prune or a check has the repository.
    Locked(Failure),
    /// restic had trouble with the previous backup.
    Parent(Failure),
    Failed(Failure),
}

impl From<Failure> for Unsaved {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// Decides about further attempts.
pub(super) struct Attempts {
    made: u32,
    /// restic must read everything.
    pub(super) force: bool,
}

impl Attempts {
    pub(super) fn new(force: bool) -> Self {
        Self { made: 0, force }
    }

    /// Returns when another attempt may succeed.
    pub(super) async fn recover(
        &mut self,
        repo: &Repo,
        task: &TaskContext,
        unsaved: Unsaved,
    ) -> Result<(), Failure> {
        self.made += 1;
        match unsaved {
            // This command takes the same lock as a backup, and waits for it.
            Unsaved::Locked(_) if self.made < ATTEMPTS => {
                repo.run(&["cat", "config"], Some(task)).await.map(drop)
            }
            Unsaved::Parent(failure) if !self.force => {
                task.log(format!("reading everything: {}", failure.cause()));
                self.force = true;
                Ok(())
            }
            Unsaved::Locked(failure) | Unsaved::Parent(failure) | Unsaved::Failed(failure) => {
                Err(failure)
            }
        }
    }
}

/// A line of `restic backup --json`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Report {
    bytes_done: u64,
    snapshot_id: String,
    data_added: u64,
    total_files_processed: u64,
}

/// A time that no earlier backup has.
pub(super) fn now_unix_ns() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_nanos()).unwrap_or(u64::MAX)
}

pub(super) fn file(name: &str, bytes: Vec<u8>) -> Content {
    Content {
        name: name.to_owned(),
        size_bytes: bytes.len() as u64,
        times_unix_ns: vec![now_unix_ns()],
        read: Box::new(move |offset: u64, buffer: &mut [u8]| {
            let rest = usize::try_from(offset).ok().and_then(|offset| bytes.get(offset..));
            io::Read::read_exact(&mut rest.unwrap_or_default(), buffer)
        }),
    }
}

/// Saves a snapshot without disks.
pub(super) async fn files(
    repo: &Repo,
    task: &TaskContext,
    label: &Label,
    files: &[(&str, Vec<u8>)],
) -> Result<Saved, Failure> {
    let mut attempts = Attempts::new(true);
    loop {
        let mut tree = Tree::default();
        tree.files.extend(files.iter().map(|(name, bytes)| file(name, bytes.clone())));
        let snapshot =
            Snapshot { label: label.clone(), tree, stored: Vec::new(), gaps: Gaps::default() };
        match attempt(repo, task, snapshot, None, true).await {
            Ok(saved) => return Ok(saved),
            Err(unsaved) => attempts.recover(repo, task, unsaved).await?,
        }
    }
}

pub(super) async fn attempt(
    repo: &Repo,
    task: &TaskContext,
    snapshot: Snapshot,
    instant: Option<&DiskInstant>,
    force: bool,
) -> Result<Saved, Unsaved> {
    let Snapshot { label, mut tree, stored, gaps } = snapshot;
    let format = if gaps.is_empty() { 1 } else { FORMAT };
    let manifest = Manifest { format, label, files: stored, gaps };
    let json = serde_json::to_vec_pretty(&manifest).map_err(Failure::internal)?;
    tree.files.push(file(MANIFEST, json));
    let (label, total_bytes, count) = (&manifest.label, tree.size_bytes(), tree.file_count());
    let disk_bytes = tree.disk_bytes();
    let (host, series) = match instant {
        Some(_) => (label.vm.as_str(), label.vm_uuid.as_str()),
        // No VM has a dot in its name.
        None => ("holdfast.cluster", label.kind.as_str()),
    };
    let host = format!("--host={host}");
    let tags = format!("--tag={}", catalog::tags(label, count)?);
    let mut arguments = vec!["backup", "--json", "--ignore-inode", host.as_str(), tags.as_str()];
    arguments.extend(force.then_some("--force"));
    arguments.extend(Tree::TARGETS);
    let view = View::new(series, tree);
    let (gate, mut launch) = (view.gate(), repo.launch(view.path(), &arguments));
    launch.command.env("RESTIC_PROGRESS_FPS", "1");
    launch.view = Some(view);
    // The output stays open until restic has ended: SIGPIPE would leave its lock behind.
    let (mut process, mut stdout) = restic::start(locking(launch).await)?;
    // restic reads on only when its packs are uploaded.
    let stall = STALL
        + Duration::from_secs(BUFFERED_BYTES.checked_div(repo.bandwidth_bytes_s).unwrap_or(0));

    let work = async {
        let summary = follow(&mut stdout, task, total_bytes, stall).await?;
        Some((summary, process.wait().await))
    };
    let outcome = tokio::select! {
        ended = work => Ok(ended),
        failure = keep_gate(repo, &gate, instant) => Err(failure),
        () = task.cancel().cancelled() => Err(cancelled()),
    };
    let (summary, exit) = match outcome {
        Ok(Some(ended)) => ended,
        Ok(None) => return Err(repo.silent(stall, &process.stop().await).into()),
        Err(failure) => {
            let gave_up = gate.restic_gave_up() && failure.reason() != Reason::Cancelled;
            let exit = process.stop().await;
            if exit.code.is_none() {
                repo.unlock().await;
            }
            return Err(Unsaved::Failed(if gave_up { repo.failure(&exit) } else { failure }));
        }
    };
    // The VM must not copy its writes while `forget` waits for a lock.
    if let Some(instant) = instant {
        instant.end().await;
    }
    let id = summary.snapshot_id;
    let is_whole = gate.is_open() && summary.total_files_processed == count;
    if exit.code == Some(0) && is_whole && !id.is_empty() {
        check_directory(repo).await?;
        let (read_bytes, added_bytes) = (gate.read_bytes(), summary.data_added);
        return Ok(Saved { id, read_bytes, added_bytes, full: gate.disk_bytes() >= disk_bytes });
    }
    if !id.is_empty() {
        repo.run(&["forget", id.as_str()], Some(task)).await.map_err(|failure| {
            let cause = format!("snapshot {id} may be incomplete and was not removed: {failure}");
            Failure::new(Reason::BackupFailed, cause)
        })?;
    }
    let failure = repo.failure(&exit);
    Err(if exit.is_locked() {
        Unsaved::Locked(failure)
    } else if exit.code == Some(3) || exit.says("<snapshot/") {
        Unsaved::Parent(failure)
    } else {
        Unsaved::Failed(failure)
    })
}

/// Reports restic's progress until its output ends, and returns its summary. `None`: it stalled.
async fn follow(
    stdout: &mut Receiver,
    task: &TaskContext,
    total_bytes: u64,
    stall: Duration,
) -> Option<Report> {
    let (mut lines, mut summary) = (BufReader::new(stdout).lines(), Report::default());
    let (mut done_bytes, mut moved) = (0, Instant::now());
    loop {
        let line = match tokio::time::timeout(Duration::from_secs(60), lines.next_line()).await {
            Ok(Ok(Some(line))) => line,
            Ok(_) => return Some(summary),
            Err(_) => String::new(),
        };
        let report: Report = serde_json::from_str(&line).unwrap_or_default();
        if report.bytes_done > done_bytes {
            (done_bytes, moved) = (report.bytes_done, Instant::now());
            task.progress("backing up", done_bytes.min(total_bytes), total_bytes);
        }
        if !report.snapshot_id.is_empty() {
            summary = report;
        }
        if moved.elapsed() > stall {
            return None;
        }
    }
}

/// Opens the gate if the backup is complete. Resolves only if it is not.
async fn keep_gate(repo: &Repo, gate: &Gate, instant: Option<&DiskInstant>) -> Failure {
    let lost = async {
        match instant {
            Some(instant) => instant.lost().await,
            None => std::future::pending().await,
        }
    };
    let reached = tokio::select! {
        reached = gate.reached() => reached,
        failure = lost => return failure,
    };
    // Also after a failed read: a lost instant is the better explanation.
    if let Some(instant) = instant
        && let Err(failure) = instant.confirm().await
    {
        return failure;
    }
    if let Err(error) = reached {
        return Failure::new(Reason::BackupFailed, format!("cannot read the VM's data: {error}"));
    }
    if let Err(failure) = check_directory(repo).await {
        return failure;
    }
    gate.open();
    std::future::pending().await
}

/// restic creates missing directories, so it does not notice that its file system was unmounted.
async fn check_directory(repo: &Repo) -> Result<(), Failure> {
    let config = Path::new(&repo.url).join("config");
    if !config.is_absolute() || tokio::fs::try_exists(&config).await.unwrap_or(false) {
        return Ok(());
    }
    let cause = format!("backup repository `{}` disappeared during the backup", repo.name);
    Err(Failure::new(Reason::RepoUnavailable, cause)
        .with_remedy(format!("check that {} is mounted", repo.url)))
}
