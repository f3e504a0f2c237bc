//! Marks on the files of disks that migrate with their VM. A mark is kept in the image's record.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::{Directory, ImageInfo};
use crate::driver::{Transfers, Volumes};
use crate::{Arrival, StorageError, Transit};

/// The mark as it is kept: of one file, not of another that has taken its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mark {
    inode: u64,
    #[serde(flatten)]
    transit: Transit,
}

impl Transfers for Directory {
    fn directory(&self) -> Option<&Directory> {
        Some(self)
    }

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

    fn make_arrival(
        &self,
        name: &str,
        arrival: Arrival<'_>,
        transit: Transit,
    ) -> Result<PathBuf, StorageError> {
        self.check_arrival(name, arrival, transit)?;
        if self.image_path(name)?.exists() {
            self.delete(name)?;
        }
        let size_bytes = (arrival.size_bytes / 512).saturating_mul(512);
        let path = self.create(name, arrival.format, size_bytes, 1)?;
        self.mark(name, Some(transit)).inspect_err(|_| drop(self.delete(name)))?;
        Ok(path)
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

    fn delete_marked(&self, name: &str, transit: Transit) -> Result<(), StorageError> {
        let found = ImageInfo::read(self.folder(), name).and_then(|info| self.transit(&info));
        if found == Some(transit) { self.delete(name) } else { Ok(()) }
    }

    fn marked(&self) -> Vec<(String, Transit)> {
        let images = self.images(&|_| true).unwrap_or_default();
        let marked = |info: &ImageInfo| Some((self.reference(&info.name), self.transit(info)?));
        images.iter().filter_map(marked).collect()
    }
}

impl Directory {
    fn transit(&self, info: &ImageInfo) -> Option<Transit> {
        let mark = info.mark?;
        let found = fs::metadata(self.folder().join(&info.name)).ok()?;
        (found.ino() == mark.inode).then_some(mark.transit)
    }
}

#[cfg(test)]
mod tests {
    use proto_types::record::{PoolKind, PoolRecord};
    use proto_types::{DiskFormat, Generation, VmId};

    use super::*;
    use crate::Pools;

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
