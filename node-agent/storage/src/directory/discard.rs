//! Finds and deletes the files that an operation created in a directory.
//!
//! An image's record names its creator. While the image has no record, a hidden hard link does.

use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::import::{HIDDEN_PREFIX, hidden_path};
use super::{Directory, ImageInfo};
use crate::driver::Volumes;
use crate::{Creator, StorageError};

/// The creator of one file, and not of another that has taken its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub(crate) creator: Creator,
    pub(super) inode: u64,
}

pub(super) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

impl Directory {
    fn hidden_files(&self, creator: Creator) -> Result<Vec<(PathBuf, Metadata)>, StorageError> {
        let list = || -> io::Result<Vec<(PathBuf, Metadata)>> {
            let mut files = Vec::new();
            for entry in fs::read_dir(&self.path)? {
                let entry = entry?;
                let name = entry.file_name();
                let id = name.to_str().and_then(|name| name.strip_prefix(HIDDEN_PREFIX));
                if id.is_some_and(|id| creator.owns(id)) {
                    files.extend(if_found(entry.metadata())?.map(|found| (entry.path(), found)));
                }
            }
            Ok(files)
        };
        list().map_err(StorageError::io("listing", &self.path))
    }

    /// Keeps a hard link to an image, by which [`Self::delete_created`] recognizes that image.
    pub(super) fn delete_hidden(&self, creator: Creator) -> Result<(), StorageError> {
        for (path, found) in self.hidden_files(creator)? {
            if found.nlink() <= 1 {
                if_found(fs::remove_file(&path)).map_err(StorageError::io("deleting", &path))?;
            }
        }
        Ok(())
    }

    pub(super) fn delete_created(
        &self,
        name: &str,
        creator: Creator,
    ) -> Result<bool, StorageError> {
        // Nothing was created under a name that the pool refuses.
        let Ok(path) = self.image_path(name) else { return Ok(false) };
        let found = if_found(fs::symlink_metadata(&path));
        let Some(found) = found.map_err(StorageError::io("reading", &path))? else {
            return Ok(false);
        };
        let inode = found.ino();
        if self.hidden_files(creator)?.iter().all(|(_, hidden)| hidden.ino() != inode) {
            let origin = ImageInfo::read(&self.path, name).and_then(|info| info.origin);
            if origin != Some(Origin { creator, inode }) {
                return Ok(false);
            }
            // The record is deleted before the image. Not every file system has hard links.
            let _ = fs::hard_link(&path, hidden_path(&self.path, Some(creator)));
        }
        self.delete(name)?;
        for (link, hidden) in self.hidden_files(creator)? {
            if hidden.ino() == inode {
                if_found(fs::remove_file(&link)).map_err(StorageError::io("deleting", &link))?;
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use proto_types::record::{PoolKind, PoolRecord};

    use super::*;
    use crate::{ImageKind, Pools};

    #[test]
    fn an_undo_deletes_only_its_own_files_however_far_they_got() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let (name, path) = ("p".parse().unwrap(), root.to_str().unwrap().to_owned());
        let pools = Pools::new(vec![PoolRecord { name, kind: PoolKind::LocalDir, path }]);
        let (own, other) = (pools.making("own"), pools.making("other"));
        other.create_disk("p/taken", 4096).unwrap();
        let foreign = other.begin_clone("p/taken", "p/foreign", ImageKind::Disk).unwrap();
        let count = || fs::read_dir(root).unwrap().count();
        let before = count();

        own.create_disk("p/published", 4096).unwrap();
        let cut_off = own.begin_clone("p/taken", "p/partial", ImageKind::Disk).unwrap();
        let hidden = hidden_path(root, Some(Creator::of("own")));
        fs::write(&hidden, "no record yet").unwrap();
        fs::hard_link(&hidden, root.join("linked")).unwrap();

        let images = ["p/taken", "p/partial", "p/published", "p/linked"];
        let undo = || images.map(|image| pools.discard(image, "own").unwrap());
        assert_eq!(undo(), [false, false, true, true]);
        assert_eq!(undo(), [false; 4]);
        cut_off.commit().unwrap_err();
        assert_eq!(count(), before);
        foreign.commit().unwrap();
    }
}
