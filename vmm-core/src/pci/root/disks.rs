//! Changes to a disk that stays plugged in: another image, a larger one, or another disc.

use std::sync::Arc;

use super::{Functions, PciError, PciRoot};
use crate::pci::card::Card;
use crate::virtio::Image;

impl PciRoot {
    /// Puts `new` behind the disk that has `old`. `false`: no paused disk has it.
    pub(crate) fn replace_image(&self, old: &Arc<Image>, new: Arc<Image>) -> bool {
        let mut functions = self.lock();
        let disk = disk_with(&mut functions, old).filter(|disk| disk.is_quiet());
        let Some(disk) = disk.and_then(Card::backend) else { return false };
        disk.replace_image(new);
        true
    }

    /// Puts `disc` into the CD-ROM drive in `slot`, also if the guest has locked the tray. An image with an
    /// empty path stands for no disc.
    ///
    /// # Errors
    /// [`PciError`]: another process writes to the image, or the drive's worker does not start again.
    pub fn change_disc(&self, slot: u8, disc: Image) -> Result<(), PciError> {
        disc.lock()?;
        let mut functions = self.lock();
        let drive = functions.slots.get_mut(&slot).and_then(Card::backend);
        Ok(drive.map_or(Ok(()), |drive| drive.change_disc(disc))?)
    }

    /// Has the guest read the size of the disk with this image again.
    pub(crate) fn announce_size(&self, image: &Arc<Image>) {
        let mut functions = self.lock();
        if let Some(disk) = disk_with(&mut functions, image).and_then(Card::backend) {
            disk.announce_size();
        }
    }
}

fn disk_with<'a>(functions: &'a mut Functions, image: &Arc<Image>) -> Option<&'a mut Card> {
    functions.slots.values_mut().find_map(|card| {
        let own = card.backend()?.image()?;
        Arc::ptr_eq(&own, image).then_some(card)
    })
}
