//! Takes the disks' backup versions along in a live migration.
//!
//! The section is optional. A target that ignores it has no versions, and its next backup reads everything. The state of
//! a snapshot never has it: that state is restored onto disks that have changed since.

use super::Machine;
use crate::state::{Section, StateError, find_section};
use crate::virtio::Versions;

const SECTION_DISK_VERSIONS: u16 = 0x0040;
const VERSION: u16 = 1;
/// For all disks together. They are sent in the migration's pause.
const MAX_BYTES: usize = 1 << 20;

/// For each tracked disk: its position on the bus, its sectors and its encoded versions.
type Saved = Vec<(usize, u64, Vec<u8>)>;

impl Machine {
    /// `None`: no disk is tracked. A read-only disk is left out, because the target may have another copy of it.
    pub(super) fn save_versions(&self) -> Result<Option<Section>, StateError> {
        let images = self.pci.images();
        let writable = images.iter().enumerate().filter(|(_, image)| !image.readonly());
        let tracked = writable.filter_map(|(position, image)| {
            Some((position, image.sectors(), image.versions()?.encode(MAX_BYTES / images.len())))
        });
        let saved: Saved = tracked.collect();
        let encode = || Section::encode(SECTION_DISK_VERSIONS, 0, VERSION, &saved);
        (!saved.is_empty()).then(encode).transpose()
    }

    /// Call it after the devices are in their saved slots. Versions that do not fit are dropped.
    pub(super) fn restore_versions(&self, sections: &[Section]) {
        let section = find_section(sections, SECTION_DISK_VERSIONS, 0);
        let Ok(saved) = section.and_then(|section| section.decode_exact::<Saved>(VERSION)) else {
            return;
        };
        let images = self.pci.images();
        for (position, sectors, encoded) in saved {
            if let Some(image) = images.get(position).filter(|image| image.sectors() == sectors)
                && let Some(versions) = Versions::decode(&encoded, image.bytes())
            {
                image.set_versions(&versions);
            }
        }
    }
}
