//! Creates and deletes thin volumes, in an order that keeps the invariant of `names.rs` in a crash.

use std::io;

use proto_internal::Reason;

use super::names::{self, Names};
use super::target::Mode;
use super::{Result, ThinPool};

impl ThinPool {
    /// Empty if the pool does not exist.
    pub fn names(&self) -> Result<Vec<String>> {
        if self.exists() { Ok(self.enter()?.names.all()) } else { Ok(Vec::new()) }
    }

    pub fn has(&self, name: &str) -> Result<bool> {
        Ok(self.exists() && self.enter()?.names.id(name).is_some())
    }

    /// Durably creates a volume that reads as zeros. A volume of that name is deleted first.
    pub fn create(&self, name: &str) -> Result<()> {
        self.activate()?;
        self.wait_until_closed(name);
        let mut state = self.enter()?;
        let id = self.begin(&mut state.names, name)?;
        let sent = self.pool_device().message(&format!("create_thin {id}"));
        self.finish(&mut state.names, id, name, sent)
    }

    /// Durably creates a writable snapshot with all writes that the origin's device has completed. A
    /// volume of that name is deleted first.
    pub fn snapshot(&self, origin: &str, name: &str) -> Result<()> {
        if origin == name {
            let problem = format!("cannot replace `{name}` with its own snapshot");
            return Err(self.error(Reason::InvalidArgument, problem));
        }
        self.wait_until_closed(name);
        let mut state = self.enter()?;
        let origin_id = self.id(&state.names, origin)?;
        let id = self.begin(&mut state.names, name)?;
        let device = self.volume_device(origin);
        let is_active = device.info()?.is_some_and(|info| info.has_table);
        if is_active {
            device.suspend()?;
        }
        let sent = self.pool_device().message(&format!("create_snap {id} {origin_id}"));
        let resumed = if is_active { self.or_recover(device.resume()) } else { Ok(()) };
        self.finish(&mut state.names, id, name, sent).and(resumed)
    }

    /// Deletes a volume with its devices. Idempotent; fails while one is open. A damaged pool frees
    /// the space after its repair.
    pub fn remove(&self, name: &str) -> Result<()> {
        if !self.exists() {
            return Ok(());
        }
        self.wait_until_closed(name);
        self.abandon(&mut self.enter()?.names, name)?;
        self.finish_deletions()
    }

    pub(super) fn id(&self, names: &Names, name: &str) -> Result<usize> {
        let missing = || self.error(Reason::ImageNotFound, format!("has no volume `{name}`"));
        names.id(name).ok_or_else(missing)
    }

    /// Deletes the volumes that have no name.
    pub(super) fn finish_deletions(&self) -> Result<()> {
        if self.enter()?.names.unfinished().is_none() {
            return Ok(());
        }
        match self.report()?.mode {
            Mode::Broken => return Ok(()),
            Mode::OutOfMetadata => self.use_spare_metadata()?,
            Mode::Writable | Mode::OutOfData => {}
        }
        self.delete_unfinished(&mut self.enter()?.names)?;
        let is_empty = self.enter()?.names.all().is_empty();
        if is_empty && let Err(error) = self.reclaim_leaks() {
            tracing::warn!("cannot free leaked chunks: {error}");
        }
        Ok(())
    }

    fn delete_unfinished(&self, names: &mut Names) -> Result<()> {
        while let Some(id) = names.unfinished() {
            // A write of its name that failed may have reached the disk.
            names.abandon(id)?;
            let message = format!("delete {id}");
            let sent = match self.pool_device().message(&message) {
                Err(error) if error.raw_os_error() == Some(libc::ENODATA) => Ok(()),
                sent => sent,
            };
            self.confirm(&message, sent)?;
            names.release(id)?;
        }
        Ok(())
    }

    fn abandon(&self, names: &mut Names, name: &str) -> Result<()> {
        let Some(id) = names.id(name) else { return Ok(()) };
        self.remove_devices(name)?;
        names.abandon(id)
    }

    fn begin(&self, names: &mut Names, name: &str) -> Result<usize> {
        if !names::is_valid(name) {
            let problem = format!("cannot name a volume `{name}`: use 1 to 80 of 0-9, a-z and `.`");
            return Err(self.error(Reason::InvalidArgument, problem));
        }
        self.check_writable()?;
        self.abandon(names, name)?;
        self.delete_unfinished(names)?;
        names.reserve()
    }

    fn finish(&self, names: &mut Names, id: usize, name: &str, sent: io::Result<()>) -> Result<()> {
        if sent.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AlreadyExists) {
            // The file has lost a line. That volume must be neither used nor deleted.
            names.release(id)?;
            return Err(self.lost(&format!("the name of volume {id} in the file `volumes`")));
        }
        self.confirm(&format!("create {name}"), sent)?;
        names.set(id, name)
    }
}
