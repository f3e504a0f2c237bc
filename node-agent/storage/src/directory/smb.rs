//! How a directory on an SMB share differs from others.
//!
//! - Names ignore case, while the cluster tells by an image's exact name which VM may write it.
//! - The server enforces locks, so only a running VM's own process can read its disk.
//! - Files are not sparse unless they are marked so, and the client cannot tell whether the server's
//!   report of their holes is right.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statfs::fstatfs;
use nix::unistd::{Whence, lseek64};
use proto_internal::Reason;

use super::Directory;
use crate::StorageError;

/// Also in a `shared-dir` pool. CIFS and SMB2 in `linux/magic.h`.
fn is_on_smb(file: &File) -> bool {
    fstatfs(file).is_ok_and(|found| matches!(found.filesystem_type().0, 0xFF53_4D42 | 0xFE53_4D42))
}

/// Marks a new, empty file as sparse, which the client does before it punches a hole. Where that
/// fails, the file takes its full size.
pub(super) fn make_sparse(file: &File) {
    if is_on_smb(file) {
        let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        let _ = fallocate(file, flags, 0, 4096);
    }
}

/// lseek(2) with `SEEK_DATA` or `SEEK_HOLE`. A file on SMB counts as all data.
pub(crate) fn seek_extent(file: &File, offset: i64, what: Whence) -> Result<i64, Errno> {
    if is_on_smb(file) {
        seek_without_holes(file, offset, what)
    } else {
        lseek64(file, offset, what)
    }
}

fn seek_without_holes(file: &File, offset: i64, what: Whence) -> Result<i64, Errno> {
    let end = lseek64(file, 0, Whence::SeekEnd)?;
    match what {
        _ if offset >= end => Err(Errno::ENXIO),
        Whence::SeekData => Ok(offset),
        _ => Ok(end),
    }
}

impl Directory {
    /// Whether the file that `image` leads to has a name in another case.
    pub(super) fn is_misspelled(&self, image: &str) -> Result<bool, StorageError> {
        if !self.is_smb {
            return Ok(false);
        }
        let list = || -> io::Result<bool> {
            for entry in fs::read_dir(&self.path)? {
                if entry?.file_name() == image {
                    return Ok(false);
                }
            }
            Ok(true)
        };
        list().map_err(StorageError::io("listing", &self.path))
    }

    /// Whether a VM's lock keeps this open file from being read.
    pub(super) fn is_locked_out(&self, file: &File) -> bool {
        let is_denied = |error: io::Error| error.kind() == ErrorKind::PermissionDenied;
        self.is_smb && file.read_at(&mut [0], 0).is_err_and(is_denied)
    }

    pub(super) fn locked_out(&self, image: &str) -> StorageError {
        let message = format!(
            "`{}` is in use, and an SMB server lets only its VM read it: stop the VM first, or take a \
             backup, which works while it runs",
            self.reference(image)
        );
        StorageError::refused(Reason::UnsupportedByPool, message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_trusted_holes_a_sparse_file_is_one_extent() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(1 << 20).unwrap();
        assert_eq!(seek_without_holes(&file, 4096, Whence::SeekData), Ok(4096));
        assert_eq!(seek_without_holes(&file, 4096, Whence::SeekHole), Ok(1 << 20));
        assert_eq!(seek_without_holes(&file, 1 << 20, Whence::SeekData), Err(Errno::ENXIO));
    }

    #[test]
    fn an_smb_image_has_only_the_name_that_its_directory_lists() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("web.raw"), "").unwrap();
        let pool = Directory::new("p".parse().unwrap(), directory.path().to_owned());
        let pool = Directory { is_smb: true, ..pool };
        assert!(!pool.is_misspelled("web.raw").unwrap());
        assert!(pool.is_misspelled("Web.raw").unwrap());
    }
}
