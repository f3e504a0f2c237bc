//! Disks that move with their VM from one node's local pool to another's.
//!
//! While that is under way, and right after it, the image on either side carries a mark: whose disk it is,
//! and the generation that the VM has once it has moved. On a node that does not own the VM then, or before,
//! the image is worth nothing. Who owns it only the placement says: see [`crate::reconcile::migrated_disks`].

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use proto::record::PoolKind;
use proto::{DiskFormat, Generation, VmId, parse_image};
use serde::{Deserialize, Serialize};

use super::import::ImageInfo;
use super::{Pool, Pools, StorageError};

/// What the mark says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transit {
    /// The VM that the disk belongs to.
    pub vm_id: VmId,
    /// Its generation once it has moved.
    pub generation: Generation,
}

/// The mark as it is kept: of one file, not of another that has taken its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mark {
    inode: u64,
    #[serde(flatten)]
    transit: Transit,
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
        let (pool, name) = parse_image(arrival.image)?;
        self.open(&pool)?.check_arrival(name, arrival, transit)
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
        let (pool, name) = parse_image(arrival.image)?;
        let pool = self.open(&pool)?;
        pool.check_arrival(name, arrival, transit)?;
        if pool.image_path(name)?.exists() {
            pool.delete(name)?;
        }
        let size_bytes = (arrival.size_bytes / 512).saturating_mul(512);
        let path = pool.create(name, arrival.format, size_bytes, 1)?;
        pool.mark(name, Some(transit)).inspect_err(|_| drop(pool.delete(name)))?;
        Ok(path)
    }

    /// The SHA-256 that an image had when it was imported, if it has not changed since.
    ///
    /// # Errors
    /// Those of [`Pools::open`].
    pub fn digest(&self, image: &str) -> Result<Option<String>, StorageError> {
        let (pool, name) = parse_image(image)?;
        let info = ImageInfo::read(self.open(&pool)?.folder(), name);
        Ok(info.map(|info| info.sha256).filter(|digest| !digest.is_empty()))
    }

    /// Marks an image, or takes its mark off.
    ///
    /// # Errors
    /// [`StorageError::MissingImage`], or the system's.
    pub fn mark(&self, image: &str, transit: Option<Transit>) -> Result<(), StorageError> {
        let (pool, name) = parse_image(image)?;
        self.open(&pool)?.mark(name, transit)
    }

    /// Deletes an image if it still carries this mark.
    ///
    /// # Errors
    /// [`StorageError::MissingImage`], or the system's.
    pub fn delete_marked(&self, image: &str, transit: Transit) -> Result<(), StorageError> {
        let (pool, name) = parse_image(image)?;
        let pool = self.open(&pool)?;
        let found = ImageInfo::read(pool.folder(), name).and_then(|info| pool.transit(&info));
        if found == Some(transit) { pool.delete(name) } else { Ok(()) }
    }

    /// The marked images of this node's own pools, as `pool/name`. A pool that cannot be read has none.
    #[must_use]
    pub fn in_transit(&self) -> Vec<(String, Transit)> {
        let local = self.records().filter(|record| record.kind == PoolKind::LocalDir);
        let marked = |pool: Pool| {
            let images = pool.images().unwrap_or_default();
            let marked = images
                .into_iter()
                .filter_map(move |info| Some((pool.reference(&info.name), pool.transit(&info)?)));
            marked.collect::<Vec<_>>()
        };
        // Those that were never used here have no folder, and get none for this.
        let local = local.filter(|record| Pool::check_folder(record).is_ok());
        local.filter_map(|record| Pool::open(record).ok()).flat_map(marked).collect()
    }
}

impl Pool {
    fn check_arrival(
        &self,
        name: &str,
        arrival: Arrival<'_>,
        transit: Transit,
    ) -> Result<(), StorageError> {
        let path = self.image_path(name)?;
        let mut free_bytes = self.usage()?.free_bytes;
        if fs::symlink_metadata(&path).is_ok() {
            let found = ImageInfo::read(self.folder(), name).and_then(|info| self.transit(&info));
            // Was it filled, the VM was this node's at the mark's generation; it is the source's at the one before
            // `transit`'s.
            let left = found.is_some_and(|left| {
                left.vm_id == transit.vm_id && transit.generation <= left.generation.next()
            });
            if !left {
                return Err(StorageError::InTheWay { image: self.reference(name), path });
            }
            free_bytes += fs::metadata(&path).map_or(0, |found| found.blocks() * 512);
        }
        if arrival.used_bytes > free_bytes {
            let (image, needed_bytes) = (self.reference(name), arrival.used_bytes);
            return Err(StorageError::NoRoom { image, needed_bytes, free_bytes });
        }
        Ok(())
    }

    fn mark(&self, name: &str, transit: Option<Transit>) -> Result<(), StorageError> {
        let path = self.existing(name)?;
        let inode = fs::metadata(&path).map_err(StorageError::io("reading", &path))?.ino();
        let missing =
            || StorageError::MissingImage { image: self.reference(name), path: path.clone() };
        let mut info = ImageInfo::read(self.folder(), name).ok_or_else(missing)?;
        info.mark = transit.map(|transit| Mark { inode, transit });
        info.write(self.folder())
    }

    fn transit(&self, info: &ImageInfo) -> Option<Transit> {
        let mark = info.mark?;
        let found = fs::metadata(self.folder().join(&info.name)).ok()?;
        (found.ino() == mark.inode).then_some(mark.transit)
    }
}

#[cfg(test)]
mod tests {
    use proto::record::PoolRecord;

    use super::*;

    #[test]
    fn only_what_an_earlier_attempt_left_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().to_str().unwrap().to_owned();
        let record = PoolRecord { name: "local".parse().unwrap(), kind: PoolKind::LocalDir, path };
        let pools = Pools::new(vec![record]);
        let of = |generation| Transit {
            vm_id: VmId(uuid::Uuid::from_u128(7)),
            generation: Generation(generation),
        };
        let format = DiskFormat::Raw;
        let arrival = Arrival { image: "local/web", size_bytes: 1 << 20, used_bytes: 4096, format };
        let path = pools.make_arrival(arrival, of(3)).unwrap();
        fs::write(&path, [1; 512]).unwrap();
        assert_eq!(pools.in_transit(), [("local/web".to_owned(), of(3))]);
        pools.make_arrival(arrival, of(3)).unwrap();
        assert_eq!(fs::read(&path).unwrap(), vec![0; (1 << 20) + 1]);
        for size_bytes in [0, 1 << 20] {
            let refused = pools.ensure_disk("local/web", size_bytes).unwrap_err();
            assert!(matches!(refused, StorageError::DiskLength { .. }), "{refused}");
        }
        // The VM has another generation on another node: it never came here at that one.
        pools.make_arrival(arrival, of(4)).unwrap();
        // Later, what is here may be all that is left of the disk.
        let refused = pools.make_arrival(arrival, of(6)).unwrap_err();
        assert!(matches!(refused, StorageError::InTheWay { .. }), "{refused}");
        // The VM came: an image like any other.
        pools.mark("local/web", None).unwrap();
        assert_eq!(pools.in_transit(), []);
        pools.make_arrival(arrival, of(3)).unwrap_err();
        // A mark is not inherited by a file that takes the image's place.
        pools.mark("local/web", Some(of(3))).unwrap();
        fs::write(folder.path().join("other"), [2; 512]).unwrap();
        fs::rename(folder.path().join("other"), &path).unwrap();
        assert_eq!(pools.in_transit(), []);
        pools.make_arrival(arrival, of(3)).unwrap_err();
        pools.delete_marked("local/web", of(3)).unwrap();
        assert!(path.exists());

        let much = Arrival { image: "local/db", size_bytes: 1 << 60, used_bytes: 1 << 60, format };
        let refused = pools.check_arrival(much, of(3)).unwrap_err();
        assert!(matches!(refused, StorageError::NoRoom { .. }), "{refused}");
    }
}
