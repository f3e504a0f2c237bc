//! Remembers which `local-dir` pools this node has used.
//!
//! A node creates the directory of a local pool on first use. After that, a directory without the
//! marker is a mount point without its mount, and nothing may be created in it.

use std::fs;
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use proto_types::record::{PoolKind, PoolRecord};

use super::StorageError;
use super::directory::{MARKER, read_marker, sync_folder};

/// In the data directory: a file for each pool, which has the pool's name and contains its path.
const DIRECTORY: &str = "local-pools";

#[derive(Debug, Clone)]
pub struct LocalPools(PathBuf);

impl LocalPools {
    /// Part of the refusal of [`Self::check`], and of no other error. The leader recognizes it in
    /// the message of a start that waits on another node.
    pub const NOT_MOUNTED: &str = "(its marker file is missing): mount its file system there";

    pub fn of(data_dir: &Path) -> Self {
        Self(data_dir.join(DIRECTORY))
    }

    /// Refuses a pool that this node has used and whose marker is missing.
    pub fn check(&self, pool: &PoolRecord) -> Result<(), StorageError> {
        if !self.has(pool) || read_marker(Path::new(&pool.path))?.is_some() {
            return Ok(());
        }
        let PoolRecord { name, path, .. } = pool;
        let reason = format!(
            "{path} is not the pool's directory {}; to begin again with an empty directory, run \
             `echo {name} >{path}/{MARKER}`",
            Self::NOT_MOUNTED
        );
        Err(StorageError::unavailable(name.clone(), reason))
    }

    /// Remembers a local pool whose directory has its marker. Creates nothing in the pool.
    pub fn adopt(&self, pool: &PoolRecord) {
        if pool.kind != PoolKind::LocalDir || self.has(pool) {
            return;
        }
        let marker = read_marker(Path::new(&pool.path)).ok().flatten();
        if marker.as_deref() == Some(pool.name.as_str())
            && let Err(error) = self.write(pool)
        {
            tracing::warn!(pool = %pool.name, "cannot record that this node uses the pool: {error}");
        }
    }

    /// Adopts the pools of the storage document, and forgets all others.
    pub fn sync(&self, pools: &[PoolRecord]) {
        for entry in fs::read_dir(&self.0).into_iter().flatten().flatten() {
            let is_this =
                |pool: &PoolRecord| entry.file_name() == pool.name.as_str() && self.has(pool);
            if !pools.iter().any(is_this)
                && let Err(error) = fs::remove_file(entry.path())
            {
                tracing::warn!("cannot remove {}: {error}", entry.path().display());
            }
        }
        for pool in pools {
            self.adopt(pool);
        }
    }

    fn has(&self, pool: &PoolRecord) -> bool {
        pool.kind == PoolKind::LocalDir
            && fs::read(self.0.join(pool.name.as_str())).is_ok_and(|it| it == pool.path.as_bytes())
    }

    fn write(&self, pool: &PoolRecord) -> Result<(), StorageError> {
        let path = self.0.join(pool.name.as_str());
        let write = || -> io::Result<()> {
            match fs::create_dir(&self.0) {
                Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
                _ => {}
            }
            let mut file = fs::File::create(&path)?;
            file.write_all(pool.path.as_bytes())?;
            file.sync_all()
        };
        write().map_err(StorageError::io("writing", &path))?;
        sync_folder(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Pool;

    #[test]
    fn an_existing_pool_is_adopted_and_a_deleted_one_is_forgotten() {
        let root = tempfile::tempdir().unwrap();
        let (known, path) = (LocalPools::of(root.path()), root.path().join("ssd"));
        let (name, kind) = ("ssd".parse().unwrap(), PoolKind::LocalDir);
        let pools = [PoolRecord { name, kind, path: path.display().to_string() }];
        known.sync(&pools);
        known.check(&pools[0]).unwrap();
        assert!(!path.exists(), "an unused pool gets no directory");

        Pool::initialise(&pools[0]).unwrap();
        known.sync(&pools);
        known.check(&pools[0]).unwrap();
        fs::remove_dir_all(&path).unwrap();
        known.sync(&pools);
        assert!(known.check(&pools[0]).unwrap_err().is_unavailable());
        known.sync(&[]);
        known.check(&pools[0]).unwrap();
    }
}
