//! A node's audit files: one JSON object a line, written by a thread of their own so that a slow
//! disk delays no request and no heartbeat.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proto::v1::{AuditEntry, ListAuditRequest};
use tokio::sync::{mpsc, oneshot};

use super::OK;
use crate::failure::Failure;
use crate::host::telemetry::LastFailure;

/// Calls that did not succeed have files of their own: a stranger's attempts displace no change.
const SERIES: [&str; 2] = ["changes", "failures"];
const FILES: usize = 8;
const FILE_BYTES: u64 = 4 << 20;
const QUEUE: usize = 8192;
const SUBJECT_CHARS: usize = 1024;

#[derive(Debug)]
enum Job {
    Write(Box<AuditEntry>),
    /// Answers when the entry is on the disk.
    WriteDurably(Box<AuditEntry>, oneshot::Sender<io::Result<()>>),
    /// Answers when all earlier entries are written.
    Flush(oneshot::Sender<()>),
}

/// Clones share the writer, which ends with the last one.
#[derive(Debug, Clone)]
pub struct Log {
    directory: Arc<Path>,
    jobs: mpsc::Sender<Job>,
}

impl Log {
    pub fn open(directory: PathBuf) -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel(QUEUE);
        let log = Self { directory: directory.as_path().into(), jobs };
        std::thread::Builder::new().name("audit".into()).spawn(move || write(&directory, queue))?;
        Ok(log)
    }

    pub fn record(&self, entry: AuditEntry) {
        if let Err(error) = self.jobs.try_send(Job::Write(printable(entry))) {
            tracing::warn!("the audit log cannot keep up, and lacks {:?}", error.into_inner());
        }
    }

    /// Returns when the entry would survive a power cut.
    pub(super) async fn record_durably(&self, entry: AuditEntry) -> io::Result<()> {
        let (done, written) = oneshot::channel();
        // If the writer has ended, this drops `done`.
        drop(self.jobs.send(Job::WriteDurably(printable(entry), done)).await);
        written.await.map_err(io::Error::other)?
    }

    /// This node's newest matching entries, newest first.
    pub async fn list(&self, wanted: ListAuditRequest) -> Result<Vec<AuditEntry>, Failure> {
        let (done, flushed) = oneshot::channel();
        if self.jobs.send(Job::Flush(done)).await.is_ok() {
            flushed.await.ok();
        }
        let directory = self.directory.clone();
        Ok(tokio::task::spawn_blocking(move || read(&directory, &wanted)).await??)
    }
}

/// A client chooses the subject, and terminals show it.
fn printable(mut entry: AuditEntry) -> Box<AuditEntry> {
    let shown = |c: char| if c.is_control() { char::REPLACEMENT_CHARACTER } else { c };
    entry.subject = entry.subject.trim().chars().take(SUBJECT_CHARS).map(shown).collect();
    Box::new(entry)
}

fn path(directory: &Path, series: &str, age: usize) -> PathBuf {
    directory.join(match age {
        0 => format!("{series}.log"),
        age => format!("{series}.log.{age}"),
    })
}

fn write(directory: &Path, mut queue: mpsc::Receiver<Job>) {
    let mut files: [Option<File>; 2] = [None, None];
    let mut failure = LastFailure::default();
    while let Some(job) = queue.blocking_recv() {
        let (entry, done) = match job {
            Job::Write(entry) => (entry, None),
            Job::WriteDurably(entry, done) => (entry, Some(done)),
            Job::Flush(done) => {
                done.send(()).ok();
                continue;
            }
        };
        let index = usize::from(entry.outcome != OK);
        let written = append(directory, SERIES[index], &mut files[index], &entry, FILE_BYTES);
        if let Some(done) = done {
            let synced = written.and_then(|()| sync(directory, SERIES[index], &files[index]));
            done.send(synced).ok();
            continue;
        }
        match written {
            Ok(()) => {
                failure.end();
            }
            Err(error) => {
                if failure.note(&error) {
                    tracing::error!(
                        "cannot write the audit log in {}: {error}",
                        directory.display()
                    );
                }
            }
        }
    }
}

/// Leaves `open` empty after an error, or when the file is full.
fn append(
    directory: &Path,
    series: &str,
    open: &mut Option<File>,
    entry: &AuditEntry,
    limit: u64,
) -> io::Result<()> {
    let mut file = match open.take() {
        Some(file) => file,
        None => reopen(directory, series)?,
    };
    let mut line = serde_json::to_vec(entry)?;
    line.push(b'\n');
    file.write_all(&line)?;
    if file.metadata()?.len() < limit {
        *open = Some(file);
        return Ok(());
    }
    for age in (1..FILES).rev() {
        match fs::rename(path(directory, series, age - 1), path(directory, series, age)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Makes the last [`append`] durable. Without an open file, that has rotated the files.
fn sync(directory: &Path, series: &str, open: &Option<File>) -> io::Result<()> {
    File::open(path(directory, series, usize::from(open.is_none())))?.sync_data()?;
    directory.ancestors().take(2).try_for_each(|directory| File::open(directory)?.sync_all())
}

fn reopen(directory: &Path, series: &str) -> io::Result<File> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let path = path(directory, series, 0);
    let mut file = File::options().append(true).create(true).mode(0o600).open(&path)?;
    // A crash or a full disk may have left half a line.
    if fs::read(&path)?.last().is_some_and(|last| *last != b'\n') {
        file.write_all(b"\n")?;
    }
    Ok(file)
}

fn limit(wanted: &ListAuditRequest) -> usize {
    match wanted.limit {
        0 => 100,
        limit => usize::try_from(limit.min(5000)).unwrap_or(usize::MAX),
    }
}

/// Sorts the entries, newest first, and keeps as many as are wanted.
pub fn newest(mut entries: Vec<AuditEntry>, wanted: &ListAuditRequest) -> Vec<AuditEntry> {
    entries.sort_by_key(|entry| std::cmp::Reverse(entry.at_unix_ms));
    entries.truncate(limit(wanted));
    entries
}

fn read(directory: &Path, wanted: &ListAuditRequest) -> io::Result<Vec<AuditEntry>> {
    let mut entries = Vec::new();
    for series in &SERIES[usize::from(wanted.failed)..] {
        let enough = entries.len() + limit(wanted);
        for age in 0..FILES {
            let bytes = match fs::read(path(directory, series, age)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                read => read?,
            };
            let lines = bytes.rsplit(|byte| *byte == b'\n');
            let found = lines.filter_map(|line| serde_json::from_slice::<AuditEntry>(line).ok());
            let room = enough - entries.len();
            entries.extend(found.filter(|entry| is_wanted(entry, wanted)).take(room));
            if entries.len() == enough {
                break;
            }
        }
    }
    Ok(newest(entries, wanted))
}

fn is_wanted(entry: &AuditEntry, wanted: &ListAuditRequest) -> bool {
    let ListAuditRequest { user, call, subject, .. } = wanted;
    let (local, service) = (entry.user.strip_suffix("@local"), entry.call.split('.').next());
    (user.is_empty() || entry.user == *user || local == Some(user.as_str()))
        && (call.is_empty() || entry.call == *call || service == Some(call.as_str()))
        && (subject.is_empty()
            || entry.subject == *subject
            || entry.subject.split(' ').any(|word| word == subject))
        && entry.at_unix_ms >= wanted.since_unix_ms
        && (wanted.before_unix_ms == 0 || entry.at_unix_ms < wanted.before_unix_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_displace_only_older_failures_and_half_a_line_costs_no_entry() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let entry = |at_unix_ms| AuditEntry { at_unix_ms, ..AuditEntry::default() };
        fs::write(path(directory, "changes", 0), "{\"at_unix").unwrap();
        append(directory, "changes", &mut None, &entry(1), FILE_BYTES).unwrap();
        let mut open = None;
        for at in 2..=50 {
            append(directory, "failures", &mut open, &entry(at), 1).unwrap();
        }
        let kept = read(directory, &ListAuditRequest::default()).unwrap();
        let kept: Vec<u64> = kept.iter().map(|entry| entry.at_unix_ms).collect();
        assert_eq!(kept, [50, 49, 48, 47, 46, 45, 44, 1]);
    }
}
