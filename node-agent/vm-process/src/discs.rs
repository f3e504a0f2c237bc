//! The discs in CD-ROM drives. An empty drive has an empty path, and a placeholder file that is never read.

use std::fs::File;
use std::io;
use std::path::Path;

use nix::sys::memfd::{MFdFlags, memfd_create};
use proto_internal::v1::ChangeDiscRequest;
use tonic::Status;
use vmm_core::virtio::{Backing, Image};

use super::control::{Control, internal};
use super::{BoxError, handover};

/// An image must have a sector.
const PLACEHOLDER_BYTES: u64 = 512;

/// The file behind an empty drive.
///
/// # Errors
/// The kernel's.
pub fn no_disc() -> io::Result<File> {
    let file = File::from(memfd_create("no-disc", MFdFlags::MFD_CLOEXEC)?);
    file.set_len(PLACEHOLDER_BYTES)?;
    Ok(file)
}

/// Opens a drive's image, before the jail closes.
pub(super) fn open(path: &Path) -> Result<Image, BoxError> {
    if path.as_os_str().is_empty() {
        return Ok(Image::from_file(no_disc()?, path, true)?);
    }
    Ok(Image::open(path, true)?)
}

impl Control {
    /// Puts the image that has come by the socket into a drive. The guest need not cooperate.
    pub(super) fn change_disc(&self, request: &ChangeDiscRequest) -> Result<(), Status> {
        let state = self.state();
        state.must_take_devices()?;
        let file = handover::receive(&self.arrivals.files).into_iter().next().ok_or_else(|| {
            Status::failed_precondition("the VM process did not receive the disc's file descriptor")
        })?;
        let drive = Backing::Cdrom(request.from_path.as_str().into());
        let mut drives = self.machine.pci().backings().into_iter().filter(|(_, it)| *it == drive);
        let found = drives.nth(usize::try_from(request.skip).unwrap_or(usize::MAX));
        let (slot, _) = found.ok_or_else(|| Status::not_found(format!("the VM has no {drive}")))?;
        let disc = Image::from_file(file.into(), Path::new(&request.to_path), true);
        let disc = disc.map_err(|error| internal(&error))?;
        self.machine.pci().change_disc(slot, disc).map_err(|error| internal(&error))
    }
}
