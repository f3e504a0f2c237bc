//! Disks that move with their VM from one node's local pool to another's.
//!
//! While that is under way, and right after it, the image on either side carries a mark: whose disk it is,
//! and the generation that the VM has once it has moved. On a node that does not own the VM then, or before,
//! the image is worth nothing. Who owns it only the placement says: see the agent's `reconcile::migrated_disks`.

use std::path::{Path, PathBuf};

use proto_types::{DiskFormat, Generation, VmId};
use serde::{Deserialize, Serialize};

use super::{Pool, Pools, StorageError};

/// What the mark says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transit {
    /// The VM that the disk belongs to.
    pub vm_id: VmId,
    /// Its generation once it has moved.
    pub generation: Generation,
}

/// A disk that is to arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arrival<'a> {
    /// `pool/name`.
    pub image: &'a str,
    /// Its size, bytes.
    pub size_bytes: u64,
    /// What of it takes space, bytes.
    pub used_bytes: u64,
    /// How it is to lie in its image.
    pub format: DiskFormat,
}

impl Pools {
    /// Whether [`make_arrival`](Self::make_arrival) would make the disk.
    ///
    /// # Errors
    /// [`StorageError::InTheWay`], [`StorageError::NoRoom`], and those of [`Pools::open`].
    pub fn check_arrival(
        &self,
        arrival: Arrival<'_>,
        transit: Transit,
    ) -> Result<(), StorageError> {
        let (volumes, name) = self.locate(arrival.image)?;
        volumes.check_arrival(name, arrival, transit)
    }

    /// Makes the empty image that a migration fills, with its mark, and with one byte too many: no VM boots from it
    /// before the migration has cut that off, with all of the disk there. What an earlier attempt has left is
    /// replaced. The caller sees to it that no migration of the VM is filling it.
    ///
    /// # Errors
    /// Those of [`check_arrival`](Self::check_arrival), or the system's.
    pub fn make_arrival(
        &self,
        arrival: Arrival<'_>,
        transit: Transit,
    ) -> Result<PathBuf, StorageError> {
        let (volumes, name) = self.locate(arrival.image)?;
        volumes.make_arrival(name, arrival, transit)
    }

    /// Records that the migration has filled a volume of a block pool. No VM boots from it before.
    pub fn complete_arrival(&self, image: &str, transit: Transit) -> Result<(), StorageError> {
        let (volumes, name) = self.locate(image)?;
        volumes.complete_arrival(name, transit)
    }

    /// The space that a copy of a volume needs: an upper bound if its driver cannot tell.
    pub fn volume_data_bytes(&self, image: &str, size_bytes: u64) -> Result<u64, StorageError> {
        let (pool, name) = proto_types::parse_image(image)?;
        let Some(driver) = self.block(&pool).map(|context| context.driver()) else {
            return Ok(size_bytes);
        };
        if let Some(bytes) = driver.allocated_bytes(name)? {
            return Ok(bytes);
        }
        let usage = driver.usage()?;
        Ok(size_bytes.min(usage.capacity_bytes.saturating_sub(usage.free_bytes)))
    }

    /// The SHA-256 that an image had when it was imported, if it has not changed since.
    ///
    /// # Errors
    /// Those of [`Pools::open`].
    pub fn digest(&self, image: &str) -> Result<Option<String>, StorageError> {
        let (volumes, name) = self.locate(image)?;
        Ok(volumes.digest(name))
    }

    /// Marks an image, or takes its mark off.
    ///
    /// # Errors
    /// [`StorageError::MissingImage`], or the system's.
    pub fn mark(&self, image: &str, transit: Option<Transit>) -> Result<(), StorageError> {
        let (volumes, name) = self.locate(image)?;
        volumes.mark(name, transit)
    }

    /// Deletes an image if it still carries this mark.
    ///
    /// # Errors
    /// [`StorageError::MissingImage`], or the system's.
    pub fn delete_marked(&self, image: &str, transit: Transit) -> Result<(), StorageError> {
        let (volumes, name) = self.locate(image)?;
        volumes.delete_marked(name, transit)
    }

    /// The marked images of this node's own pools, as `pool/name`. A pool that cannot be read has none.
    #[must_use]
    pub fn in_transit(&self) -> Vec<(String, Transit)> {
        let local = self.records().filter(|record| !record.kind.capabilities().shared);
        // Those that were never used here have no folder, and get none for this.
        let local = local.filter(|record| Pool::check_folder(record).is_ok());
        let local = local.filter(|record| Path::new(&record.path).is_dir());
        let pools = local.filter_map(|record| self.open(&record.name).ok());
        pools.flat_map(|pool| pool.volumes.marked()).collect()
    }
}
