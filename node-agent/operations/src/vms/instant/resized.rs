//! Keeps the backup versions of a stopped VM's disk across a resize. A running VM's process keeps its own.

use std::path::Path;

use proto::Name;
use proto::record::Placement;
use tokio::runtime::Handle;
use vm_process::SavedDisk;
use vmm_core::virtio::{Image, Versions};

use crate::storage::Pools;
use crate::store::{SavedDisks, Store, Versioned};

/// The versions of a raw disk before it grows. Losing them only costs a full read.
#[derive(Debug)]
pub(in crate::vms) struct Before {
    placement: Versioned<Placement>,
    saved: SavedDisks,
    versions: Versions,
    size_bytes: u64,
}

impl Before {
    /// The caller holds the VM's job lock until it has called [`Self::carry`]. Blocks.
    pub(in crate::vms) fn read(
        store: &Store,
        pools: &Pools,
        vm: &Name,
        image: &str,
    ) -> Option<Self> {
        let placement = Handle::current().block_on(store.placement(vm)).ok()??;
        let saved = store.disk_versions(&placement.value, placement.value.generation);
        let saved = Handle::current().block_on(saved).ok()??;
        let (known, disk) = (saved.get(image)?, open(pools, image)?);
        let versions = known.versions_of(&disk)?;
        Some(Self { placement, saved, versions, size_bytes: disk.sectors() * 512 })
    }

    /// Saves them for the grown disk. Blocks.
    pub(in crate::vms) fn carry(
        self,
        store: &Store,
        pools: &Pools,
        vm: &Name,
        image: &str,
    ) -> Option<()> {
        let Self { placement, mut saved, mut versions, size_bytes } = self;
        let disk = open(pools, image)?;
        versions.grow(size_bytes, disk.sectors() * 512);
        saved.insert(image.to_owned(), SavedDisk::new(&disk, &versions, saved.len()).ok()?);
        Handle::current().block_on(store.put_disk_versions(vm, &placement, saved)).ok()
    }
}

fn open(pools: &Pools, image: &str) -> Option<Image> {
    let file = pools.open_image(image).ok()?.file().try_clone().ok()?;
    Image::from_file(file, Path::new(image), true).ok()
}
