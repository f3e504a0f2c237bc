//! The images that a machine's guest may write: its disks', and those with its firmware's variables and its TPM's state.

use std::io;
use std::sync::Arc;

use super::build::lock;
use super::{Machine, MachineError, RunState};
use crate::pc::tpm::Tpm;
use crate::pci::PciError;
use crate::virtio::{Image, ImageTransfer};

/// The number that the image with UEFI variables has among a machine's. Disks have those from 0 on, of which a bus
/// has fewer.
pub const VARIABLES_IMAGE: u16 = 256;
/// The number of the image with the TPM's state.
pub const TPM_IMAGE: u16 = 257;

impl Machine {
    /// The images with their numbers.
    #[must_use]
    pub fn images(&self) -> Vec<(u16, Arc<Image>)> {
        let variables = self.legacy.flash.iter();
        let variables = variables.map(|flash| (VARIABLES_IMAGE, flash.image()));
        let tpm = self.part::<Tpm>().map(|tpm| (TPM_IMAGE, tpm.image()));
        (0..).zip(self.pci.images()).chain(variables).chain(tpm).collect()
    }

    /// Replaces an image by its complete copy. The guest notices nothing.
    ///
    /// # Errors
    /// [`MachineError::WrongState`] if the machine is not paused, or the image is not one of its own.
    pub fn replace_image(&self, transfer: &ImageTransfer) -> Result<(), MachineError> {
        let state = lock(&self.state);
        if *state != RunState::Paused {
            return Err(MachineError::WrongState { is: *state, wanted: "paused" });
        }
        let (old, new) = (transfer.source(), transfer.successor());
        let flash = self.legacy.flash.as_ref().filter(|flash| Arc::ptr_eq(&flash.image(), old));
        if let Some(flash) = flash {
            flash.replace_image(new);
        } else if let Some(tpm) = self.part::<Tpm>().filter(|tpm| Arc::ptr_eq(&tpm.image(), old)) {
            tpm.replace_image(new);
        } else if !self.pci.replace_image(old, new) {
            return Err(MachineError::WrongState { is: *state, wanted: "using the copied image" });
        }
        Ok(())
    }

    /// Extends a raw disk to the present size of its image, which must be at least `bytes`, and tells the guest.
    ///
    /// # Errors
    /// The image is smaller, is no raw one, or is being copied.
    pub fn grow_disk(&self, image: &Arc<Image>, bytes: u64) -> io::Result<()> {
        image.grow(bytes)?;
        self.pci.announce_size(image);
        Ok(())
    }

    /// Locks them all, or none; then what another machine has written to them until now is seen. To be called
    /// before the machine runs for the first time.
    ///
    /// # Errors
    /// [`MachineError::Pci`] or [`MachineError::Variables`] names the image;
    /// [`MachineError::is_in_use`] tells whether another has it.
    pub fn lock_images(&self) -> Result<(), MachineError> {
        self.pci.lock_disks()?;
        let locked = self.lock_state_images();
        if locked.is_err() {
            self.unlock_images()?;
        }
        locked
    }

    fn lock_state_images(&self) -> Result<(), MachineError> {
        if let Some(tpm) = self.part::<Tpm>() {
            tpm.lock_image().map_err(PciError::Image)?;
        }
        // Last, because it may write.
        Ok(self.legacy.flash.as_ref().map_or(Ok(()), |flash| flash.lock())?)
    }

    /// Gives the locks up.
    ///
    /// # Errors
    /// [`MachineError::Pci`], [`MachineError::Variables`].
    pub fn unlock_images(&self) -> Result<(), MachineError> {
        self.pci.unlock_disks()?;
        if let Some(tpm) = self.part::<Tpm>() {
            tpm.unlock_image().map_err(PciError::Image)?;
        }
        let flash = self.legacy.flash.as_ref();
        Ok(flash.map_or(Ok(()), |flash| flash.unlock())?)
    }

    /// Makes all that was written to them so far durable. The guest may run on meanwhile.
    ///
    /// # Errors
    /// [`MachineError::Pci`] or [`MachineError::Variables`] names the first image that failed; all were tried.
    pub fn flush_images(&self) -> Result<(), MachineError> {
        let disks = self.pci.flush();
        self.flush_variables()?;
        Ok(disks?)
    }

    pub(super) fn flush_variables(&self) -> Result<(), MachineError> {
        let flash = self.legacy.flash.as_ref();
        Ok(flash.map_or(Ok(()), |flash| flash.flush())?)
    }
}
