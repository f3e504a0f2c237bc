//! For whom this agent has attached each volume, and one operation at a time on each.
//!
//! The kernel knows what is attached. This table only keeps a volume from being detached before its
//! user has opened it, so nothing is lost when the agent restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nix::errno::Errno;
use proto_internal::Reason;
use proto_types::Name;

use super::{BlockDriver, Context, Role, User};
use crate::StorageError;

type Result<T> = std::result::Result<T, StorageError>;

/// Less than `STORAGE_LIMIT`, so that a start that waits can say why.
const TURN_LIMIT: Duration = Duration::from_secs(20);

/// A pool and a volume.
type Key = (Name, String);

#[derive(Debug, Default)]
struct Entry {
    busy: bool,
    holds: usize,
    /// [`CLOCK`] when the last turn ended.
    changed: u64,
    users: BTreeSet<Name>,
    /// Set while the last attach was for a migration's target.
    incoming: Option<User>,
    device: Option<PathBuf>,
}

impl Entry {
    fn is_idle(&self) -> bool {
        !self.busy && self.holds == 0
    }
}

type Table = BTreeMap<Key, Entry>;

static TABLE: Mutex<Table> = Mutex::new(BTreeMap::new());
static TURN_ENDED: Condvar = Condvar::new();
/// Counts the turns that have ended.
static CLOCK: AtomicU64 = AtomicU64::new(0);

fn table() -> MutexGuard<'static, Table> {
    TABLE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The right to attach, detach, create or delete one volume.
#[derive(Debug)]
pub(super) struct Turn<'a> {
    context: &'a Context,
    key: Key,
}

impl<'a> Turn<'a> {
    pub(super) fn of_volume(context: &'a Context, name: &str) -> Result<Self> {
        Self::take(context, name).ok_or_else(|| {
            let image = context.reference(name);
            context
                .unavailable(format!("disk `{image}` is still being created, attached or detached"))
        })
    }

    /// The right to activate the pool. No volume has the empty name.
    pub(super) fn of_pool(context: &'a Context) -> Result<Self> {
        Self::take(context, "").ok_or_else(|| context.unavailable("it is still being activated"))
    }

    fn take(context: &'a Context, name: &str) -> Option<Self> {
        let key = (context.name.clone(), name.to_owned());
        let is_busy = |table: &mut Table| table.get(&key).is_some_and(|entry| entry.busy);
        let waited = TURN_ENDED.wait_timeout_while(table(), TURN_LIMIT, is_busy);
        let (mut table, _) = waited.unwrap_or_else(PoisonError::into_inner);
        let was_busy = std::mem::replace(&mut table.entry(key.clone()).or_default().busy, true);
        drop(table);
        (!was_busy).then(|| Self { context, key })
    }

    fn with<T>(&self, change: impl FnOnce(&mut Entry) -> T) -> T {
        change(table().entry(self.key.clone()).or_default())
    }

    pub(super) fn attach(&self, user: &User) -> Result<Hold> {
        // Before the attach: one that fails may leave a part done, which the next try needs.
        self.with(|entry| entry.users.insert(user.vm.clone()));
        let device = self.context.driver().attach(&self.key.1, user)?;
        self.with(|entry| {
            entry.incoming = (user.role == Role::Incoming).then(|| user.clone());
            entry.device = Some(device.clone());
            entry.holds += 1;
        });
        Ok(Hold { key: self.key.clone(), driver: self.context.driver(), device })
    }

    /// Detaches the volume if it is attached.
    pub(super) fn detach(&self) -> Result<()> {
        let name = &self.key.1;
        if self.with(|entry| entry.holds > 0) {
            let image = self.context.reference(name);
            let message = format!(
                "disk `{image}` is being copied or restored: wait for that task (`clusterctl task list`)"
            );
            return Err(StorageError::refused(Reason::InUse, message));
        }
        let driver = self.context.driver();
        if driver.attached()?.iter().any(|(attached, _)| attached == name) {
            driver.detach(name)?;
        }
        self.with(|entry| *entry = Entry { busy: true, ..Entry::default() });
        Ok(())
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.with(|entry| {
            entry.busy = false;
            entry.changed = CLOCK.fetch_add(1, Ordering::SeqCst) + 1;
        });
        TURN_ENDED.notify_all();
    }
}

/// Keeps a volume attached for the agent's own use.
#[derive(Debug)]
pub(crate) struct Hold {
    key: Key,
    driver: Arc<dyn BlockDriver>,
    pub(super) device: PathBuf,
}

impl Hold {
    pub(super) fn allocated_bytes(&self) -> Result<Option<u64>> {
        self.driver.allocated_bytes(&self.key.1)
    }

    pub(crate) fn data_ranges(&self) -> Result<Option<Vec<Range<u64>>>> {
        data_ranges(&*self.driver, &self.key.1, &self.device)
    }
}

/// [`BlockDriver::data_ranges`], including the writes that were still in the page cache.
pub(crate) fn data_ranges(
    driver: &dyn BlockDriver,
    name: &str,
    device: &Path,
) -> Result<Option<Vec<Range<u64>>>> {
    let write_back = || -> std::io::Result<u64> {
        let file = File::open(device)?;
        // Not fsync: its flush is a write request, which a node that only reads must not send.
        let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE
            | libc::SYNC_FILE_RANGE_WRITE
            | libc::SYNC_FILE_RANGE_WAIT_AFTER;
        // SAFETY: the call takes only numbers, and the descriptor is open.
        Errno::result(unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) })?;
        crate::directory::length(&file)
    };
    let size_bytes = write_back().map_err(StorageError::io("flushing", device))?;
    let Some(ranges) = driver.data_ranges(name)? else { return Ok(None) };
    let within = ranges.into_iter().map(|range| range.start..range.end.min(size_bytes));
    Ok(Some(within.filter(|range| !range.is_empty()).collect()))
}

impl Hold {
    /// Attaches a volume of an active pool, whatever its name.
    pub(crate) fn attach(context: &Context, name: &str, user: &User) -> Result<Self> {
        Turn::of_volume(context, name)?.attach(user)
    }

    pub(crate) fn device(&self) -> &Path {
        &self.device
    }

    /// Notes that `device`, which may be held under another name, is now the volume `name`.
    pub(crate) fn note_replaced(pool: &Name, name: &str, device: &Path) {
        for ((_, volume), entry) in table().iter_mut().filter(|((of, _), _)| of == pool) {
            if volume == name {
                entry.device = Some(device.to_owned());
                // Whoever listed the former device must not detach this one.
                entry.changed = CLOCK.fetch_add(1, Ordering::SeqCst) + 1;
            } else if entry.device.as_deref() == Some(device) {
                entry.device = None;
            }
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        if let Some(entry) = table().get_mut(&self.key) {
            entry.holds -= 1;
        }
    }
}

/// An attached volume that the agent itself did not use when it was listed.
#[derive(Debug)]
pub struct Attachment {
    pub name: String,
    pub device: PathBuf,
    /// The VMs that it was attached for. Empty if an earlier agent attached it.
    pub users: BTreeSet<Name>,
    /// Set if it is attached for a migration's target.
    pub incoming: Option<User>,
    listed: u64,
}

impl Attachment {
    /// Does not wait for the storage.
    pub fn list(context: &Context) -> Result<Vec<Self>> {
        let listed = CLOCK.load(Ordering::SeqCst);
        let attached: BTreeMap<_, _> = context.driver().attached()?.into_iter().collect();
        // The driver's answer may be out of date for any other entry.
        let is_settled = |entry: &Entry| entry.is_idle() && entry.changed <= listed;
        let mut table = table();
        table.retain(|(pool, name), entry| {
            *pool != context.name || attached.contains_key(name) || !is_settled(entry)
        });
        let mut found = Vec::new();
        for (name, device) in attached {
            let entry = table.entry((context.name.clone(), name.clone())).or_default();
            if is_settled(entry) {
                entry.device = Some(device.clone());
                let (users, incoming) = (entry.users.clone(), entry.incoming.clone());
                found.push(Self { name, device, users, incoming, listed });
            }
        }
        Ok(found)
    }

    /// The volume's turn, unless somebody has used the volume since it was listed.
    fn turn<'a>(&self, context: &'a Context) -> Result<Option<Turn<'a>>> {
        let turn = Turn::of_volume(context, &self.name)?;
        Ok(turn.with(|entry| entry.changed <= self.listed).then_some(turn))
    }

    /// Detaches the volume, unless it was attached again since it was listed.
    pub fn detach(&self, context: &Context) -> Result<()> {
        self.turn(context)?.map_or(Ok(()), |turn| turn.detach())
    }

    /// Tells the driver that a migration's target has become the owner.
    pub fn take_over(&self, context: &Context, owner: &User) -> Result<()> {
        self.turn(context)?.map_or(Ok(()), |turn| turn.attach(owner).map(drop))
    }
}

/// The volume of `pool` that is attached at `device`. Does no I/O.
pub(crate) fn volume_at(pool: &Name, device: &Path) -> Option<String> {
    let table = table();
    let mut entries = table.iter().filter(|((of, _), _)| of == pool);
    let ((_, name), _) = entries.find(|(_, entry)| entry.device.as_deref() == Some(device))?;
    Some(name.clone())
}
