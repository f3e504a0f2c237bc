//! The databases. Raft's log and vote are in one, whose write-ahead log is what is synced; the state
//! machine's tables are in another, which has none: an end without [`Db::close`] throws the state
//! back to where it last reached its files, and Raft applies the log from there again. So the log may
//! only be cut off up to where the state is durable ([`Db::flush`]); and what the state's files hold
//! is durable in the log before: an entry that was applied and then lost could come back as another.
//!
//! Rows of the tables are stored under the number of the state they belong to (4 bytes BE before the
//! key): a snapshot is loaded beside the running state under the next number, and one small batch
//! makes it the current one. A crash in between leaves rows of a number that is not current; opening
//! removes them.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, TryLockError};
use std::time::Duration;

use proto_types::Level;
use rocksdb::{DB, FlushOptions, WriteBatch};

use super::FolderLock;
use super::batch::{Batch, LogBatch};
use super::checkpoint::Checkpoint;
use super::families::{
    check, log_families, log_handles, log_options, state_families, state_options,
};
use super::format::{Format, refuse_newer};
use super::state::State;
use super::unsynced::Unsynced;
use super::view::{LogView, View};
use crate::error::OpenError;
use crate::host::{GroupCommit, Host};

/// The folders of the two databases in a data folder.
pub(crate) const LOG: &str = "log";
pub(crate) const STATE: &str = "db";

/// With less room than this nothing at all is written any more.
const LAST_BYTES: u64 = 4 << 20;

/// The open databases; shared, and closed once by [`Db::close`].
pub(crate) struct Db {
    folder: PathBuf,
    host: Arc<dyn Host>,
    open: RwLock<Option<Open>>,
    disk_low: AtomicBool,
    closing: AtomicBool,
    /// See [`Db::logged_bytes`].
    logged: AtomicU64,
    /// The machine lost power since this database was last closed: the unsynced tail is gone.
    pub(crate) lost_tail: bool,
}

struct Open {
    // Dropped in this order: what waits for an fsync, the databases, the folder's lock.
    flusher: Box<dyn GroupCommit>,
    unsynced: Arc<Unsynced>,
    log: Arc<DB>,
    state: State,
    /// Held while the log is written, so that a migration never puts back a row that Raft removed.
    format: Mutex<Format>,
    _lock: FolderLock,
}

impl Open {
    fn format(&self) -> MutexGuard<'_, Format> {
        self.format.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until everything written to the log before is durable.
    fn sync_log(&self) -> io::Result<()> {
        let appends = self.unsynced.count();
        self.flusher.sync_now()?;
        self.unsynced.synced(appends);
        Ok(())
    }
}

impl std::fmt::Debug for Db {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Db").field("folder", &self.folder).finish_non_exhaustive()
    }
}

/// Whether an error says that the disk is full.
pub(crate) fn is_disk_full(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::StorageFull
        || error.kind() == io::ErrorKind::QuotaExceeded
        || error.to_string().contains("No space left")
}

pub(super) fn io_error(error: rocksdb::Error) -> io::Error {
    let text = error.to_string();
    let kind = match error.kind() {
        rocksdb::ErrorKind::Corruption => io::ErrorKind::InvalidData,
        _ if text.contains("No space left") => io::ErrorKind::StorageFull,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, error)
}

impl Db {
    /// Makes the database of a new member in a locked data folder.
    pub(crate) fn create(
        folder: &Path,
        lock: FolderLock,
        host: Arc<dyn Host>,
    ) -> Result<Self, OpenError> {
        Self::open_as(folder, lock, host, true)
    }

    /// Opens the database of a member, and reads all of it once, so that damage is found now and not
    /// when the cluster depends on this copy. One that is not whole is refused: RocksDB would make an
    /// empty one where the file that names the others is missing, and a member that forgot its vote
    /// may give it twice.
    pub(crate) fn open(
        folder: &Path,
        lock: FolderLock,
        host: Arc<dyn Host>,
    ) -> Result<Self, OpenError> {
        Self::open_as(folder, lock, host, false)
    }

    fn open_as(
        folder: &Path,
        lock: FolderLock,
        host: Arc<dyn Host>,
        new: bool,
    ) -> Result<Self, OpenError> {
        refuse_newer(folder)?;
        let fail = |error: io::Error| open_error(folder, &error);
        let opened = |options, part, families| {
            DB::open_cf_descriptors(&options, folder.join(part), families)
                .map_err(|error| fail(io_error(error)))
        };
        let state =
            State::new(opened(state_options(new), STATE, state_families())?).map_err(fail)?;
        let log = Arc::new(opened(log_options(new), LOG, log_families())?);
        super::exit::skip_static_destructors();
        let logged = check(&log, &state.rocks).map_err(fail)?;
        let lost_tail = begin(&log, folder, host.boot_id(), new)?;
        let format = Mutex::new(Format::read(&log, folder)?);
        let synced = log.clone();
        let sync = Arc::new(move || synced.flush_wal(true).map_err(io_error));
        let flusher = host.group_commit(folder, sync).map_err(fail)?;
        let db = Self {
            folder: folder.to_owned(),
            host,
            open: RwLock::new(Some(Open {
                flusher,
                unsynced: Arc::default(),
                log,
                state,
                format,
                _lock: lock,
            })),
            disk_low: AtomicBool::new(false),
            closing: AtomicBool::new(false),
            logged: AtomicU64::new(logged),
            lost_tail,
        };
        db.drop_other_states().map_err(fail)?;
        Ok(db)
    }

    fn guard(&self) -> RwLockReadGuard<'_, Option<Open>> {
        self.open.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn with<T>(&self, f: impl FnOnce(&Open) -> io::Result<T>) -> io::Result<T> {
        match self.guard().as_ref() {
            Some(open) => f(open),
            None => Err(io::Error::other("the database is closed")),
        }
    }

    /// Counts bytes that went into the log.
    pub(crate) fn logged(&self, bytes: usize) {
        self.logged.fetch_add(u64::try_from(bytes).unwrap_or(0), Ordering::Relaxed);
    }

    /// A snapshot holds what these bytes of the log brought.
    pub(crate) fn log_is_held(&self, bytes: u64) {
        let less = |logged: u64| Some(logged.saturating_sub(bytes));
        // It never fails: there is always a next value.
        let _ = self.logged.try_update(Ordering::Relaxed, Ordering::Relaxed, less);
    }

    /// Bytes of the log since the last snapshot; after an opening, all that there are.
    pub(crate) fn logged_bytes(&self) -> u64 {
        self.logged.load(Ordering::Relaxed)
    }

    /// Where it is.
    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Reads the state from one consistent view.
    pub(crate) fn view<T>(&self, f: impl FnOnce(&View<'_>) -> io::Result<T>) -> io::Result<T> {
        self.with(|open| f(&open.state.view()))
    }

    /// Reads the log.
    pub(crate) fn log<T>(&self, f: impl FnOnce(&LogView<'_>) -> io::Result<T>) -> io::Result<T> {
        self.with(|open| f(&LogView(open.log.as_ref())))
    }

    /// The state as it is now, beside the one that goes on. Blocks.
    pub(crate) fn checkpoint(&self) -> io::Result<Checkpoint> {
        self.with(|open| {
            let folder = self.folder.join("snapshots");
            open.state.write_out(&|| open.sync_log(), |rocks| Checkpoint::take(rocks, &folder))
        })
    }

    /// Collects changes of the log and writes them as one batch. Durable with the next fsync.
    pub(crate) fn write_log(
        &self,
        f: impl FnOnce(&mut LogBatch<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        self.with(|open| {
            let (batch, format) = (WriteBatch::default(), open.format());
            let mut batch = LogBatch { rocks: &open.log, batch, format: &format, appended: None };
            f(&mut batch)?;
            let appended = batch.appended;
            open.log.write(batch.batch).map_err(io_error)?;
            if let Some(first) = appended {
                open.unsynced.add(first);
            }
            Ok(())
        })
    }

    /// Whether [`Db::migrate`] has work at this feature level.
    ///
    /// `false` while the log is written: waiting for a hung disk would stall the runtime, and cost the node its lease.
    pub(crate) fn needs_migration(&self, level: Level) -> bool {
        self.guard().as_ref().is_some_and(|open| match open.format.try_lock() {
            Ok(format) => format.is_behind(level),
            Err(TryLockError::Poisoned(format)) => format.into_inner().is_behind(level),
            Err(TryLockError::WouldBlock) => false,
        })
    }

    /// Durably sets the next format that this feature level allows, if there is one.
    pub(crate) fn begin_migration(&self, level: Level) -> io::Result<()> {
        self.with(|open| {
            let begun = open.format().begin(&open.log, level)?;
            if begun { open.sync_log() } else { Ok(()) }
        })
    }

    /// Takes one step of the migrations that this feature level allows. Blocks.
    pub(crate) fn migrate(&self, level: Level) -> io::Result<()> {
        self.begin_migration(level)?;
        self.with(|open| open.format().step(&open.log))
    }

    /// Collects changes of the state, which the log brings again, and writes them as one batch.
    /// Durable with [`Db::flush`].
    pub(crate) fn write(&self, f: impl FnOnce(&mut Batch<'_>) -> io::Result<()>) -> io::Result<()> {
        self.with(|open| open.state.write(f, &|| open.sync_log()))
    }

    /// As [`Db::write`], of the state that the log's entry `index` and those before it bring. These
    /// are durable as a rule, as a majority has them: then the log is not synced for it.
    pub(crate) fn apply(
        &self,
        index: u64,
        f: impl FnOnce(&mut Batch<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        self.with(|open| {
            let sync = || if open.unsynced.reaches(index) { open.sync_log() } else { Ok(()) };
            open.state.write(f, &sync)
        })
    }

    /// Writes the state out to files, all tables at one point, after the log; waits for it, blocks.
    pub(crate) fn flush(&self) -> io::Result<()> {
        self.with(|open| open.state.write_out(&|| open.sync_log(), |_| Ok(())))
    }

    /// Whether so much of the state is in memory only that it is time for [`Db::flush`]; true once
    /// until that was done.
    pub(crate) fn flush_is_due(&self) -> bool {
        self.guard().as_ref().is_some_and(|open| open.state.is_due())
    }

    /// What is in memory only of the state, bytes, about.
    pub(crate) fn in_memory_bytes(&self) -> u64 {
        self.guard().as_ref().map_or(0, |open| open.state.in_memory())
    }

    /// Begins to write what is left of the log out to files, so that its write-ahead log can go.
    pub(crate) fn flush_log(&self) -> io::Result<()> {
        self.with(|open| {
            let mut options = FlushOptions::default();
            options.set_wait(false);
            open.log.flush_cfs_opt(&log_handles(&open.log)?, &options).map_err(io_error)
        })
    }

    /// How long the oldest entry that is not durable yet has waited for the disk.
    pub(crate) fn unsynced_for(&self) -> Duration {
        self.guard().as_ref().map_or(Duration::ZERO, |open| open.unsynced.age())
    }

    /// Calls `done` when everything written before is durable.
    pub(crate) fn when_durable(&self, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        match self.guard().as_ref() {
            Some(open) => {
                // Nothing of the database itself: dropping that waits for what is queued.
                let (unsynced, appends) = (open.unsynced.clone(), open.unsynced.count());
                open.flusher.submit(Box::new(move |result| {
                    if result.is_ok() {
                        unsynced.synced(appends);
                    }
                    done(result);
                }));
            }
            None => done(Err(io::Error::other("the database is closed"))),
        }
    }

    /// Waits until everything written before is durable.
    pub(crate) async fn durable(&self) -> io::Result<()> {
        let (tx, rx) = tokio::sync::oneshot::channel();
        self.when_durable(move |result| {
            let _ = tx.send(result);
        });
        rx.await.unwrap_or_else(|_| Err(io::Error::other("the database is closed")))
    }

    /// Whether the disk had too little room when it was last measured.
    pub(crate) fn disk_low(&self) -> bool {
        self.disk_low.load(Ordering::Relaxed)
    }

    /// Whether there is no room either for the little that staying in touch writes: a vote, how
    /// far the log is committed. Measured now.
    pub(crate) fn disk_exhausted(&self) -> bool {
        self.disk_low() && self.free_bytes().is_some_and(|free| free < LAST_BYTES)
    }

    /// The machine it is on.
    pub(crate) fn host(&self) -> &dyn Host {
        self.host.as_ref()
    }

    /// Free room, bytes; None where the system does not say.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        self.host.free_bytes(&self.folder)
    }

    /// Measures the free room against a limit.
    pub(crate) fn measure(&self, min_free_bytes: u64) -> bool {
        let low = self.free_bytes().is_some_and(|free| free < min_free_bytes);
        if self.disk_low.swap(low, Ordering::Relaxed) != low {
            if low {
                tracing::error!(folder = %self.folder.display(), "the disk is nearly full: this \
                    node accepts no log entries until space is freed");
            } else {
                tracing::info!(folder = %self.folder.display(), "the disk has free space again");
            }
        }
        low
    }

    /// Whether it waits for its readers to be closed: who reads for long looks here and ends.
    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Relaxed)
    }

    /// Writes out everything and closes. Later calls fail.
    pub(crate) fn close(&self) {
        self.closing.store(true, Ordering::Relaxed);
        let open = self.open.write().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(open) = open {
            let end = || {
                open.state.write_out(&|| open.sync_log(), |_| Ok(()))?;
                open.log.put(b"closed", b"1").map_err(io_error)?;
                open.log.flush_wal(true).map_err(io_error)
            };
            if let Err(error) = end() {
                tracing::error!(%error, "cannot flush the database at shutdown");
            }
        }
    }

    /// What a power loss may have taken of the log's end is known to be here again.
    pub(crate) fn tail_is_back(&self) -> io::Result<()> {
        self.with(|open| open.log.delete(b"lost").map_err(io_error))
    }

    /// Removes rows of states that are not current.
    pub(crate) fn drop_other_states(&self) -> io::Result<()> {
        // Each read of what is in memory looks at what was removed there as a range.
        if self.with(|open| open.state.has_others())? {
            self.write(|batch| batch.drop_other_states())?;
        }
        Ok(())
    }
}

pub(super) fn next(state: u32) -> io::Result<u32> {
    state.checked_add(1).ok_or_else(|| io::Error::other("no more state numbers"))
}

pub(super) fn state_number(stored: Option<Vec<u8>>) -> io::Result<u32> {
    match stored {
        None => Ok(0),
        Some(bytes) => {
            <[u8; 4]>::try_from(bytes.as_slice()).map(u32::from_be_bytes).map_err(|_| {
                io::Error::new(io::ErrorKind::InvalidData, "the state's number is damaged")
            })
        }
    }
}

/// Marks the database as in use; answers whether an unsynced tail may have been lost.
fn begin(rocks: &DB, folder: &Path, boot: String, new: bool) -> Result<bool, OpenError> {
    let fail = |error: rocksdb::Error| open_error(folder, &io_error(error));
    if new {
        Format::create(rocks).map_err(fail)?;
    }
    let lost_tail = look(rocks, folder, &boot)?;
    if lost_tail {
        // It stays lost over an orderly end, until the cluster has given it back.
        rocks.put(b"lost", b"1").map_err(fail)?;
    }
    rocks.delete(b"closed").map_err(fail)?;
    rocks.put(b"boot", boot).map_err(fail)?;
    rocks.flush_wal(true).map_err(fail)?;
    Ok(lost_tail)
}

/// Checks the format; answers whether an unsynced tail may have been lost.
pub(super) fn look(rocks: &DB, folder: &Path, boot: &str) -> Result<bool, OpenError> {
    let fail = |error: rocksdb::Error| open_error(folder, &io_error(error));
    Format::read(rocks, folder)?;
    let closed = rocks.get(b"closed").map_err(fail)?.is_some();
    let last_boot = rocks.get(b"boot").map_err(fail)?;
    let same_boot = last_boot.as_ref().is_none_or(|last| last == boot.as_bytes());
    let lost = rocks.get(b"lost").map_err(fail)?.is_some();
    Ok(lost || (!closed && !same_boot))
}

pub(super) fn open_error(folder: &Path, error: &io::Error) -> OpenError {
    let (path, detail) = (folder.to_owned(), error.to_string());
    if is_disk_full(error) {
        OpenError::DiskFull { path, detail }
    } else if error.kind() == io::ErrorKind::InvalidData || detail.contains("Corruption") {
        OpenError::Corrupt { path, detail }
    } else {
        // RocksDB reports a missing or unreadable file of its own as an I/O or argument error.
        OpenError::Unusable {
            path,
            detail: format!(
                "its databases cannot be opened ({detail}); if files are missing, stop this agent \
                 and run `node-agent rebuild` to copy the data from the other members"
            ),
        }
    }
}
