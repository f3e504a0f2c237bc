//! One DRBD resource in the kernel, and what this node remembers of it until it reboots.
//!
//! Each minor has two locks. The *turn* is held for a whole operation, also while that waits for the
//! store. The [`Control`] is held only for commands to the kernel, so that frozen I/O can be released
//! without a quorum. The turn is taken first.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

use proto_internal::Reason;
use proto_types::{Generation, Name};
use serde::{Deserialize, Serialize};

use super::backing::Backing;
use super::device::{Connection, Device, DiskState};
use super::drbdsetup::{self, Checksums, Ends};
use super::helper::{self, ResyncRequest};
use super::memory::Memory;
use super::{RUN_DIR, Result, lock, metadata, remove_file, replace_file, to_json};
use crate::StorageError;
use crate::loop_device::LoopDevice;

/// At most one for each minor, so they are never freed.
static RESOURCES: Mutex<BTreeMap<u32, &'static Resource>> = Mutex::new(BTreeMap::new());

/// The locks of one minor.
#[derive(Debug, Default)]
pub(super) struct Resource {
    pub(super) minor: u32,
    pub(super) turn: Mutex<Memory>,
    control: Mutex<()>,
    /// Why the copy is not in order; empty: it is.
    pub(super) problem: Mutex<String>,
}

/// The copy that a minor is configured for. A minor without a session is not this agent's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Session {
    pub(super) pool: Name,
    pub(super) name: String,
    pub(super) id: String,
    pub(super) incarnation: u64,
    /// The disk was attached and not detached on purpose. If DRBD has none, it has failed.
    pub(super) attached: bool,
    /// The disk was compared or promoted, and cannot have missed a write to a connected peer since.
    pub(super) trusted: bool,
    /// Frozen I/O was released. DRBD refuses disk and peer until the resource is made anew.
    pub(super) released: bool,
    /// The size and the resync rate that DRBD was given.
    pub(super) size_bytes: u64,
    pub(super) rate: u64,
    pub(super) data_loop: Option<PathBuf>,
    /// Of the last connection.
    pub(super) ends: Option<Ends>,
    pub(super) two_primaries: bool,
    /// The generation of the VM for which the device was promoted.
    pub(super) generation: Generation,
    pub(super) read_only: bool,
}

impl Session {
    pub(super) fn new(pool: &Name, name: &str, backing: &Backing) -> Self {
        Self {
            pool: pool.clone(),
            name: name.to_owned(),
            id: backing.id.clone(),
            incarnation: backing.incarnation,
            attached: false,
            trusted: false,
            released: false,
            size_bytes: 0,
            rate: 0,
            data_loop: None,
            ends: None,
            two_primaries: false,
            generation: Generation(0),
            read_only: false,
        }
    }

    fn path(minor: u32) -> PathBuf {
        Path::new(RUN_DIR).join(format!("{minor}.json"))
    }

    /// Takes no lock.
    pub(super) fn read(minor: u32) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(Self::path(minor)).ok()?).ok()
    }

    pub(super) fn all() -> Vec<(u32, Self)> {
        let entries = std::fs::read_dir(RUN_DIR).into_iter().flatten().flatten();
        let sessions = entries.filter_map(|entry| {
            let minor = entry.file_name().to_str()?.strip_suffix(".json")?.parse().ok()?;
            Some((minor, Self::read(minor)?))
        });
        sessions.collect()
    }

    pub(super) fn is_for(&self, backing: &Backing) -> bool {
        self.id == backing.id && self.incarnation == backing.incarnation
    }
}

impl Resource {
    pub(super) fn of(minor: u32) -> &'static Self {
        let make = || &*Box::leak(Box::new(Self { minor, ..Self::default() }));
        lock(&RESOURCES).entry(minor).or_insert_with(make)
    }

    /// Waits for the other commands, and reads the present state.
    pub(super) fn control(&self) -> Result<Control<'_>> {
        let guard = lock(&self.control);
        let (minor, session) = (self.minor, Session::read(self.minor));
        let mut control = Control { minor, session, device: Device::UNCONFIGURED, _guard: guard };
        control.refresh()?;
        Ok(control)
    }
}

/// The right to give commands to one resource.
#[derive(Debug)]
pub(super) struct Control<'a> {
    pub(super) minor: u32,
    pub(super) session: Option<Session>,
    pub(super) device: Device,
    _guard: MutexGuard<'a, ()>,
}

impl Control<'_> {
    fn refresh(&mut self) -> Result<()> {
        if self.session.is_none() {
            return Ok(());
        }
        let device = Device::read(self.minor)?;
        self.device = device;
        self.change(|session| {
            let has_failed = session.attached && device.disk == DiskState::Diskless;
            session.trusted = !has_failed && (session.trusted || device.is_compared());
        })
    }

    pub(super) fn change(&mut self, change: impl FnOnce(&mut Session)) -> Result<()> {
        let Some(before) = &self.session else { return Ok(()) };
        let mut session = before.clone();
        change(&mut session);
        if session == *before { Ok(()) } else { self.save(session) }
    }

    fn save(&mut self, session: Session) -> Result<()> {
        replace_file(&Session::path(self.minor), &to_json(&session)?, 0o600)?;
        self.session = Some(session);
        Ok(())
    }

    /// Refuses to act on a commit if the resource was released or removed while it was under way.
    pub(super) fn check_usable(&self) -> Result<()> {
        if self.session.as_ref().is_some_and(|it| !it.released) && self.device.disk.is_attached() {
            return Ok(());
        }
        Err(self.busy("has no backing disk; try again"))
    }

    fn busy(&self, why: &str) -> StorageError {
        let message = format!("/dev/drbd{} {why}", self.minor);
        StorageError::refused(Reason::StorageUnavailable, message)
    }

    /// Creates the resource if need be, for `new` unless it has a session.
    pub(super) fn create(&mut self, new: Session) -> Result<()> {
        helper::install()?;
        super::watch_frozen_io();
        if self.session.is_none() || self.device == Device::UNCONFIGURED {
            drbdsetup::create(self.minor)?;
        }
        if self.session.is_none() {
            self.save(new)?;
            // An unreadable session may have left a configured device.
            self.refresh()?;
        }
        Ok(())
    }

    pub(super) fn attach(
        &mut self,
        backing: &Backing,
        data: &Path,
        size_bytes: u64,
        rate: u64,
    ) -> Result<()> {
        let data_loop = backing.is_file().then(|| LoopDevice::over(data, 0)).transpose()?;
        backing.thin_pool.iter().try_for_each(|it| it.remove_flushing_device(&backing.volume()))?;
        metadata::replay_activity_log(self.minor, &backing.metadata())?;
        let is_alone = self.device.connection == Connection::StandAlone;
        // A connected peer has the marks in memory.
        let first_bytes = match is_alone && !self.device.is_primary {
            true => metadata::prepare_attach(&backing.metadata(), size_bytes)?,
            false => size_bytes,
        };
        let meta = LoopDevice::over(&backing.metadata(), 0)?;
        // DRBD flushes only its metadata before an extent leaves the activity log. A power cut would then
        // lose thin mappings that no resync brings back, so that flush must reach the data too.
        let meta_path = match &backing.thin_pool {
            Some(pool) => pool.flushing_device(&backing.volume(), &meta.path)?,
            None => meta.path.clone(),
        };
        self.change(|session| {
            (session.attached, session.size_bytes, session.rate) = (true, first_bytes, rate);
            session.trusted &= is_alone;
            session.data_loop = data_loop.as_ref().map(|device| device.path.clone());
        })?;
        let data = data_loop.as_ref().map_or(data, |device| &device.path);
        drbdsetup::attach(
            self.minor,
            [data, &meta_path],
            first_bytes,
            rate,
            !backing.is_thick_lv(),
        )?;
        if first_bytes < size_bytes {
            // Until the session has the whole size, the next turn would attach the copy again.
            drbdsetup::resize_marked(self.minor, size_bytes)?;
            self.change(|session| session.size_bytes = size_bytes)?;
        }
        self.refresh()
    }

    /// `connect` must be committed.
    pub(super) fn connect(
        &mut self,
        ends: Ends,
        discard_my_data: bool,
        checksums: Checksums,
    ) -> Result<()> {
        self.check_usable()?;
        helper::revoke_permit(self.minor)?;
        self.change(|session| (session.ends, session.two_primaries) = (Some(ends.clone()), false))?;
        // DRBD refuses the flag for a primary, and then refuses a split brain instead.
        drbdsetup::connect(self.minor, &ends, discard_my_data && !self.device.is_primary, checksums)
    }

    pub(super) fn disconnect(&mut self) -> Result<()> {
        if self.device.connection == Connection::StandAlone {
            return Ok(());
        }
        if let Some(request) = ResyncRequest::of(self.minor) {
            request.refuse();
        }
        let ends = self.session.as_ref().and_then(|session| session.ends.as_ref());
        let ends =
            ends.ok_or_else(|| self.busy("was not connected by this agent: reboot the node"))?;
        // DRBD may have dropped the connection by itself.
        let disconnected = drbdsetup::disconnect(ends);
        self.refresh()?;
        match self.device.connection {
            Connection::StandAlone => Ok(()),
            _ => disconnected.and(Err(self.busy("is still connected; try again"))),
        }
    }

    pub(super) fn allow_two_primaries(&mut self, allow: bool) -> Result<()> {
        let ends = self.session.as_ref().and_then(|session| session.ends.clone());
        let ends = ends.ok_or_else(|| self.busy("is not connected; try again"))?;
        self.change(|session| session.two_primaries |= allow)?;
        drbdsetup::allow_two_primaries(&ends, allow)?;
        self.change(|session| session.two_primaries = allow)
    }

    /// Fails, and changes nothing, while the device is open.
    pub(super) fn demote(&mut self) -> Result<()> {
        if self.device.is_frozen() {
            return Err(self.busy("is frozen until the loss of its other copy is recorded"));
        }
        if self.device.is_primary {
            drbdsetup::secondary(self.minor)?;
            self.refresh()?;
        }
        Ok(())
    }

    /// Completes the frozen requests and fails all later ones. Nobody may be left to take a completed
    /// write for acknowledged.
    pub(super) fn release(&mut self) -> Result<()> {
        self.disconnect()?;
        self.stop_using_disk(true)?;
        if self.device.disk != DiskState::Diskless {
            drbdsetup::detach(self.minor)?;
        }
        drbdsetup::resume(self.minor)
    }

    /// A disk that is detached while `StandAlone` misses no write, so it stays trusted.
    fn stop_using_disk(&mut self, released: bool) -> Result<()> {
        let works = self.device.disk.is_attached();
        self.change(|session| {
            session.trusted &= works || !session.attached;
            session.attached = false;
            session.released |= released;
        })
    }

    /// Removes the resource from the kernel, and keeps the session.
    pub(super) fn down(&mut self) -> Result<()> {
        if self.session.is_none() {
            return Ok(());
        }
        self.demote()?;
        self.disconnect()?;
        self.stop_using_disk(true)?;
        drbdsetup::down(self.minor)?;
        self.device = Device::UNCONFIGURED;
        self.change(|session| session.released = false)
    }

    pub(super) fn remove(&mut self) -> Result<()> {
        self.down()?;
        helper::revoke_permit(self.minor)?;
        self.session = None;
        remove_file(&Session::path(self.minor))
    }
}
