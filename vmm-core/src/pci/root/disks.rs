//! Changes to a disk that stays plugged in: another image, or a larger one.

use std::sync::Arc;

use super::{Functions, PciRoot};
use crate::virtio::{Image, VirtioPci};

impl PciRoot {
    /// Puts `new` behind the disk that has `old`. `false`: no paused disk has it.
    pub(crate) fn replace_image(&self, old: &Arc<Image>, new: Arc<Image>) -> bool {
        let mut functions = self.lock();
        let disk = disk_with(&mut functions, old).filter(|disk| disk.is_quiet());
        let Some(disk) = disk else { return false };
        disk.device_mut().replace_image(new);
        true
    }

    /// Has the guest read the size of the disk with this image again.
    pub(crate) fn announce_size(&self, image: &Arc<Image>) {
        let mut functions = self.lock();
        if let Some(disk) = disk_with(&mut functions, image) {
            disk.config_changed();
        }
    }
}

fn disk_with<'a>(functions: &'a mut Functions, image: &Arc<Image>) -> Option<&'a mut VirtioPci> {
    functions.slots.values_mut().find_map(|function| {
        let own = function.device_mut().image()?;
        Arc::ptr_eq(&own, image).then_some(function)
    })
}
