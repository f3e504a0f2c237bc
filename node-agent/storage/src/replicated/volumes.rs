//! The [`BlockDriver`] of a replicated pool.

use std::path::PathBuf;
use std::sync::Arc;

use cluster::{Consistency, Txn};
use proto::{ByteSize, Reason, Revision};

use super::device::{self, Device};
use super::metadata::MAX_SIZE_BYTES;
use super::record::VolumeRecord;
use super::resource::Session;
use super::turn::Turn;
use super::{Result, backing, grow, helper, promote, stage, sweep};
use crate::block::{BlockDriver, Context, Hint, SnapshotMode, Staged, User, Volume};
use crate::{PoolUsage, StorageError};

const DELETE_ATTEMPTS: usize = 8;

#[derive(Debug)]
struct Replicated(Context);

pub fn driver(context: Context) -> Arc<dyn BlockDriver> {
    Arc::new(Replicated(context))
}

pub(super) fn require(
    context: &Context,
    name: &str,
    consistency: Consistency,
) -> Result<(VolumeRecord, Revision)> {
    context.get(&VolumeRecord::key(&context.name, name), consistency)?.ok_or_else(|| {
        StorageError::MissingImage {
            image: context.reference(name),
            path: PathBuf::from(&context.spec.path),
        }
    })
}

pub(super) fn check_size(context: &Context, name: &str, size_bytes: u64) -> Result<()> {
    if (4096..=MAX_SIZE_BYTES).contains(&size_bytes) && size_bytes.is_multiple_of(512) {
        return Ok(());
    }
    let message = format!(
        "`{}` cannot have {size_bytes} bytes: give a multiple of 512 between 4KiB and {}",
        context.reference(name),
        ByteSize(MAX_SIZE_BYTES)
    );
    Err(StorageError::refused(Reason::UnsupportedByPool, message))
}

impl Replicated {
    /// The pool's volumes that are primary here, with their minors.
    fn promoted(&self) -> Result<Vec<(String, u32)>> {
        let primaries = Device::all()?.into_iter().filter(|(_, device)| device.is_primary);
        let sessions = primaries.filter_map(|(minor, _)| Some((Session::read(minor)?, minor)));
        let own = sessions.filter(|(session, _)| session.pool == self.0.name);
        Ok(own.map(|(session, minor)| (session.name, minor)).collect())
    }
}

impl BlockDriver for Replicated {
    /// Copies go into a directory or into LVs of their own, so there is nothing to claim.
    fn initialise(&self) -> Result<()> {
        self.activate()
    }

    fn activate(&self) -> Result<()> {
        helper::install()?;
        let path = &self.0.spec.path;
        std::fs::create_dir_all(path).map_err(StorageError::io("creating", path))?;
        self.usage().map(drop)
    }

    fn probe(&self) -> Result<()> {
        helper::install()?;
        backing::file_system_usage(&self.0).map(drop)
    }

    fn usage(&self) -> Result<PoolUsage> {
        backing::usage(&self.0)
    }

    fn volumes(&self) -> Result<Vec<Volume>> {
        let prefix = VolumeRecord::prefix(&self.0.name);
        let records = self.0.list::<VolumeRecord>(&prefix, Consistency::Linearizable)?;
        let volume = |(name, record, _): (String, VolumeRecord, Revision)| Volume {
            name,
            size_bytes: record.size_bytes,
        };
        Ok(records.into_iter().map(volume).collect())
    }

    fn volume(&self, name: &str) -> Result<Option<Volume>> {
        let key = VolumeRecord::key(&self.0.name, name);
        let read = self.0.get::<VolumeRecord>(&key, Consistency::Linearizable)?;
        Ok(read.map(|(record, _)| Volume { name: name.to_owned(), size_bytes: record.size_bytes }))
    }

    fn stage(&self, name: &str, size_bytes: u64, hint: &Hint) -> Result<Box<dyn Staged>> {
        stage::begin(&self.0, name, size_bytes, hint)
    }

    fn attach(&self, name: &str, user: &User) -> Result<PathBuf> {
        promote::attach(&self.0, name, user)
    }

    fn attached(&self) -> Result<Vec<(String, PathBuf)>> {
        Ok(self.promoted()?.into_iter().map(|(name, minor)| (name, device::path(minor))).collect())
    }

    fn detach(&self, name: &str) -> Result<()> {
        for (_, minor) in self.promoted()?.into_iter().filter(|(promoted, _)| promoted == name) {
            let turn = Turn::take(&self.0, name, minor);
            turn.resource.control()?.demote()?;
        }
        Ok(())
    }

    fn grow(&self, name: &str, size_bytes: u64) -> Result<()> {
        grow::grow(&self.0, name, size_bytes)
    }

    /// The other node removes its copy when it sees that the record is gone.
    fn delete(&self, name: &str) -> Result<()> {
        self.detach(name)?;
        let key = VolumeRecord::key(&self.0.name, name);
        for _ in 0..DELETE_ATTEMPTS {
            let (_, revision) = require(&self.0, name, Consistency::Linearizable)?;
            if self.0.commit(Txn::new().if_revision(key.clone(), revision).delete(key.clone()))? {
                sweep::run(&self.0);
                return Ok(());
            }
        }
        Err(self.0.unavailable(format!("the state of `{}` keeps changing", self.0.reference(name))))
    }

    fn snapshot_mode(&self) -> SnapshotMode {
        SnapshotMode::File
    }
}
