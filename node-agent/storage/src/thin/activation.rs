//! Creates, starts, adopts, repairs and removes a pool.
//!
//! The table of names is called `unfinished` while the pool is being created or removed. Only then
//! are its files or LVs ever formatted or deleted.

use std::fs::{DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::sync::MutexGuard;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use proto_internal::Reason;

use super::names::Names;
use super::parts::{self, Part};
use super::target::{Lower, Report};
use super::{CHUNK_BYTES, MIB, Result, ThinPool, delta, devices, lock};
use crate::block::{Program, load_module};
use crate::{StorageError, file_system};

const NAMES: &str = "volumes";
const UNFINISHED: &str = "unfinished";
const PARTS: [Part; 2] = [Part::Metadata, Part::Data];
/// The size of each part before the first growth.
const FIRST_BYTES: u64 = 8 * MIB;
/// The highest number that a volume can have.
const GUARD_ID: usize = (1 << 24) - 1;
const CHECK_LIMIT: Duration = Duration::from_secs(6 * 3600);

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) names: Names,
    /// The pool has failed, perhaps without being able to record that in its metadata.
    needs_check: bool,
    /// Until when the last failure to start is repeated instead of trying again.
    failure: Option<(Instant, Reason, String)>,
}

impl ThinPool {
    /// Whether the pool was created on this node. A disk that cannot tell counts as having it.
    pub fn exists(&self) -> bool {
        self.has_file(NAMES) || (self.has_file("data") && !self.has_file(UNFINISHED))
    }

    /// Starts the pool, and creates it if it never existed. Cheap when it is active.
    pub fn activate(&self) -> Result<()> {
        if self.exists() {
            return self.report().map(drop);
        }
        {
            let (_growth, mut state) = (lock(&self.shared.growth), lock(&self.shared.state));
            if !self.exists() {
                *state = State::default();
                self.format()?;
            }
        }
        self.maintain()
    }

    /// Removes all devices that are not open.
    pub fn shut_down(&self) -> Result<()> {
        let _locks = (lock(&self.shared.growth), lock(&self.shared.state));
        let (open, closed): (Vec<_>, Vec<_>) =
            self.devices().into_iter().partition(devices::is_open);
        closed.iter().try_for_each(|device| device.remove())?;
        if open.is_empty() { self.stop() } else { Ok(()) }
    }

    /// Gives the space of a pool without volumes back.
    pub fn destroy_if_empty(&self) -> Result<()> {
        let _locks = (lock(&self.shared.growth), lock(&self.shared.state));
        if self.exists() {
            if !self.load_names()?.all().is_empty() {
                return Ok(());
            }
            self.rename(NAMES, UNFINISHED)?;
        } else if !self.has_file(UNFINISHED) {
            return Ok(());
        }
        self.stop()?;
        PARTS.into_iter().try_for_each(|part| self.remove_part(part))?;
        let removed = std::fs::remove_dir_all(&self.directory);
        removed.map_err(StorageError::io("removing", &self.directory))
    }

    /// Recreates a pool that has no volume but still counts chunks as used. A power cut leaks those
    /// of writes in flight, and `thin_check` does not correct the count.
    pub(super) fn reclaim_leaks(&self) -> Result<()> {
        {
            let _reader = lock(&self.shared.reader);
            let (_growth, mut state) = (lock(&self.shared.growth), self.enter()?);
            if !state.names.all().is_empty() || self.read_report()?.data.used_bytes <= CHUNK_BYTES {
                return Ok(());
            }
            self.stop()?;
            if !self.has_only_guard()? {
                return Err(self.lost("the name of a volume in the file `volumes`"));
            }
            self.rename(NAMES, UNFINISHED)?;
            *state = State::default();
            self.format()?;
        }
        self.maintain()
    }

    /// Asks the metadata of the stopped pool, because the table of names may have lost a line.
    fn has_only_guard(&self) -> Result<bool> {
        let (metadata, _loop) = self.expose(Part::Metadata)?;
        let program = Program::new("thin_ls", delta::TOOLS_PACKAGE);
        let ids = program.args(["--no-headers", "--format", "DEV"]).args([metadata]).run()?;
        Ok(ids.trim().parse() == Ok(GUARD_ID))
    }

    /// The status of an existing pool, which is started if necessary.
    pub(super) fn report(&self) -> Result<Report> {
        if self.shared.is_ready.load(Ordering::Acquire)
            && let Ok(report) = self.or_recover(self.read_report())
        {
            return Ok(report);
        }
        let _state = self.enter()?;
        self.read_report()
    }

    /// Locks an existing pool, which is started if necessary.
    pub(super) fn enter(&self) -> Result<MutexGuard<'_, State>> {
        let mut state = lock(&self.shared.state);
        if self.shared.is_ready.load(Ordering::Acquire) {
            return Ok(state);
        }
        if !self.exists() {
            let problem = "does not exist: check that its disk is mounted";
            return Err(self.error(Reason::StorageUnavailable, problem));
        }
        let now = Instant::now();
        if let Some((_, reason, message)) = state.failure.as_ref().filter(|it| now < it.0) {
            return Err(StorageError::refused(*reason, message.as_str()));
        }
        if let Err(error) = self.start(&mut state) {
            let reason = error.refusal().unwrap_or(Reason::StorageUnavailable);
            let until = now + Duration::from_secs(1) + now.elapsed() * 5;
            state.failure = Some((until, reason, error.to_string()));
            return Err(StorageError::refused(reason, error.to_string()));
        }
        self.shared.is_ready.store(true, Ordering::Release);
        Ok(state)
    }

    /// After an error, the next call looks for devices that are suspended or gone.
    pub(super) fn or_recover<T>(&self, result: Result<T>) -> Result<T> {
        result.inspect_err(|_| self.shared.is_ready.store(false, Ordering::Release))
    }

    /// Stops, checks and starts a failed pool, unless it is in use.
    pub(super) fn repair(&self) -> Result<()> {
        {
            let Ok(_reader) = self.shared.reader.try_lock() else { return Ok(()) };
            let (_growth, mut state) = (lock(&self.shared.growth), self.enter()?);
            if !self.read_report()?.needs_repair() || self.devices().iter().any(devices::is_open) {
                return Ok(());
            }
            state.needs_check = true;
            self.stop()?;
        }
        self.enter().map(drop)
    }

    pub(super) fn lost(&self, what: &str) -> StorageError {
        let problem = format!(
            "has lost {what}: check that its disk is present and mounted; {}",
            self.last_resort()
        );
        self.error(Reason::StorageUnavailable, problem)
    }

    fn last_resort(&self) -> String {
        let lvs = self.vg.as_ref().map(|vg| format!(" and the LVs {vg}/{}.*", self.prefix));
        let lvs = lvs.unwrap_or_default();
        format!("to give up this node's copies instead, remove that directory{lvs}")
    }

    fn start(&self, state: &mut State) -> Result<()> {
        self.shield().recover()?;
        if self.pool_device().recover()? {
            self.devices().iter().try_for_each(|device| device.recover().map(drop))?;
            state.names = self.load_names()?;
            return Ok(());
        }
        state.names = self.load_names()?;
        self.check_formatted()?;
        if !state.needs_check {
            self.assemble()?;
            if !self.read_report()?.needs_repair() {
                return Ok(());
            }
            state.needs_check = true;
            self.stop()?;
        }
        self.check()?;
        state.needs_check = false;
        self.assemble()
    }

    fn assemble(&self) -> Result<()> {
        load_module("dm_thin_pool")?;
        let (metadata, _metadata_loop) = self.expose(Part::Metadata)?;
        let (data, data_loop) = self.expose(Part::Data)?;
        let data = if data_loop.is_some() { self.create_shield(&data)? } else { data };
        let size_bytes = parts::usable_size(&data)?;
        let created = self.pool_device().create(&Lower { metadata, data }.table(size_bytes, false));
        created.map(drop).map_err(|error| {
            drop(self.shield().remove());
            self.unusable(&error)
        })
    }

    /// The loop devices go with the devices above them.
    fn stop(&self) -> Result<()> {
        self.shared.is_ready.store(false, Ordering::Release);
        self.devices().iter().try_for_each(|device| device.remove())?;
        [self.pool_device(), self.shield()].iter().try_for_each(|device| {
            devices::wait_until_closed(device);
            device.remove()
        })
    }

    /// The kernel would format metadata that begins with zeros.
    fn check_formatted(&self) -> Result<()> {
        let (path, mut superblock) = (self.require(Part::Metadata)?, [0; 4096]);
        let read = File::open(&path).and_then(|file| file.read_exact_at(&mut superblock, 0));
        read.map_err(StorageError::io("reading", &path))?;
        if superblock == [0; 4096] {
            return Err(self.lost(&format!("the content of {}", self.describe(Part::Metadata))));
        }
        Ok(())
    }

    /// Frees leaked blocks and clears `needs_check`.
    ///
    /// Never runs `thin_repair`: it may drop mappings, and a copy would then differ unnoticed.
    fn check(&self) -> Result<()> {
        let (metadata, _loop) = self.expose(Part::Metadata)?;
        tracing::warn!("checking the thin pool in {} after a failure", self.directory.display());
        let program = Program::new("thin_check", delta::TOOLS_PACKAGE).limit(CHECK_LIMIT);
        let checked = program.args(["--auto-repair"]).args([metadata]).run();
        checked.map(drop).map_err(|error| self.unusable(&error))
    }

    fn unusable(&self, cause: &StorageError) -> StorageError {
        let problem = format!(
            "cannot be started ({cause}): see the kernel's log, and check the disk below it; {}",
            self.last_resort()
        );
        self.error(Reason::StorageUnavailable, problem)
    }

    fn format(&self) -> Result<()> {
        super::check_installed()?;
        self.stop()?;
        for part in PARTS {
            if self.directory.join(UNFINISHED).exists() {
                self.remove_part(part)?;
            } else if self.find(part)?.is_some() {
                return Err(self.lost("the file `volumes`"));
            }
        }
        if self.measure(Duration::ZERO)?.for_data() < 2 * FIRST_BYTES {
            return Err(self.full("cannot be created for lack of space"));
        }
        let begin = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
            file_system::disable_copy_on_write(&self.directory)?;
            File::create(self.directory.join(UNFINISHED))?.sync_all()?;
            self.directory.ancestors().take(2).try_for_each(|it| File::open(it)?.sync_all())
        };
        begin().map_err(StorageError::io("creating", &self.directory))?;
        PARTS.into_iter().try_for_each(|part| self.create_part(part, FIRST_BYTES))?;
        self.assemble()?;
        self.guard_first_chunk()?;
        self.rename(UNFINISHED, NAMES)
    }

    /// Keeps the first chunk from guests: LVM and blkid would find a guest's labels there when they
    /// scan the loop device.
    fn guard_first_chunk(&self) -> Result<()> {
        self.send(&format!("create_thin {GUARD_ID}"))?;
        let device = self.named_device(&self.prefix, "guard");
        parts::zero_start(&device.create(&[self.thin_target(GUARD_ID, CHUNK_BYTES)?])?.path())?;
        devices::wait_until_closed(&device);
        device.remove()
    }

    fn load_names(&self) -> Result<Names> {
        if !self.has_file(NAMES) {
            return Err(self.lost("the file `volumes`"));
        }
        Names::load(self.directory.join(NAMES))
    }

    fn has_file(&self, name: &str) -> bool {
        self.directory.join(name).try_exists().unwrap_or(true)
    }

    fn rename(&self, from: &str, to: &str) -> Result<()> {
        let renamed = std::fs::rename(self.directory.join(from), self.directory.join(to));
        let flushed = renamed.and_then(|()| File::open(&self.directory)?.sync_all());
        flushed.map_err(StorageError::io("writing", &self.directory))
    }
}
