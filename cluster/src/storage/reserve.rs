//! Space that the store sets aside for the time when its file system is full.
//!
//! Deleting a disk needs a commit, and a commit needs free space. The file `reserve` has allocated
//! blocks and no content. It shrinks in steps, so that whatever filled the file system does not get
//! all of it at once, and grows back when there is room.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use nix::fcntl::{FallocateFlags, fallocate};

use crate::host::{Host as _, ThisHost};

/// Above the default `min_free_bytes`, so that space is released before a write is refused.
const RELEASE_BELOW_BYTES: u64 = 48 << 20;
/// The free space after a release.
const RELEASE_TO_BYTES: u64 = 64 << 20;
/// The reserve grows only into free space beyond this.
const LEAVE_BYTES: u64 = 120 << 20;

/// The reserve of one data directory. Its methods block, also while the file system is frozen.
#[derive(Debug, Clone)]
pub struct Reserve {
    directory: PathBuf,
}

#[derive(Debug, Clone, Copy)]
struct Space {
    free_bytes: u64,
    held_bytes: u64,
    wanted_bytes: u64,
}

impl Space {
    /// The size that the file should have.
    fn target_bytes(self) -> u64 {
        if self.free_bytes < RELEASE_BELOW_BYTES {
            return self.held_bytes.saturating_sub(RELEASE_TO_BYTES - self.free_bytes);
        }
        let spare_bytes = self.free_bytes.saturating_sub(LEAVE_BYTES);
        self.held_bytes.saturating_add(spare_bytes).min(self.wanted_bytes)
    }

    fn is_full(self) -> bool {
        self.free_bytes.saturating_add(self.held_bytes) < self.wanted_bytes + RELEASE_BELOW_BYTES
    }
}

impl Reserve {
    /// Does no I/O.
    #[must_use]
    pub fn of(data_dir: &Path) -> Self {
        Self { directory: data_dir.to_owned() }
    }

    /// Whether the store needs its reserve, or has used it up.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        self.measure().is_some_and(Space::is_full)
    }

    /// Frees a part of the reserve if the file system is nearly full.
    ///
    /// # Errors
    /// The file cannot be truncated.
    pub fn release(&self) -> io::Result<()> {
        let Some(space) = self.measure().filter(|it| it.target_bytes() < it.held_bytes) else {
            return Ok(());
        };
        let file = self.open()?;
        file.set_len(space.target_bytes())?;
        // ext4 reuses freed blocks only after its journal has committed.
        file.sync_all()
    }

    /// Allocates what the reserve lacks, as far as there is room.
    ///
    /// # Errors
    /// The file system cannot allocate the space.
    pub fn refill(&self) -> io::Result<()> {
        let Some(space) = self.measure().filter(|it| it.target_bytes() > it.held_bytes) else {
            return Ok(());
        };
        let length = i64::try_from(space.target_bytes()).map_err(io::Error::other)?;
        Ok(fallocate(self.open()?, FallocateFlags::empty(), 0, length)?)
    }

    fn path(&self) -> PathBuf {
        self.directory.join("reserve")
    }

    fn open(&self) -> io::Result<File> {
        File::options().write(true).create(true).truncate(false).mode(0o600).open(self.path())
    }

    fn measure(&self) -> Option<Space> {
        let stat = nix::sys::statvfs::statvfs(&self.directory).ok()?;
        let capacity_bytes = stat.blocks().saturating_mul(stat.fragment_size());
        Some(Space {
            free_bytes: ThisHost.free_bytes(&self.directory)?,
            held_bytes: self.path().metadata().map_or(0, |file| file.len()),
            wanted_bytes: (capacity_bytes / 64).clamp(128 << 20, 256 << 20),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_shrinks_in_steps_and_does_not_take_back_what_it_released() {
        let after = |free_mib: u64, held_mib: u64| {
            let (free_bytes, held_bytes) = (free_mib << 20, held_mib << 20);
            let space = Space { free_bytes, held_bytes, wanted_bytes: 128 << 20 };
            (space.target_bytes() >> 20, space.is_full())
        };
        assert_eq!(after(1000, 0), (128, false));
        assert_eq!(after(50, 128), (128, false));
        assert_eq!(after(0, 128), (64, true));
        assert_eq!(after(64, 64), (64, true));
        assert_eq!(after(0, 10), (0, true));
        assert_eq!(after(150, 64), (94, false));
    }
}
