//! The instant of a stopped VM: the agent reads the images itself, and watches for anything that could write them.

use std::path::Path;
use std::time::Duration;

use cluster::Consistency;
use proto::record::Placement;
use proto::{DiskFormat, Generation, Name, Revision, VmId, VmSpec, keys};
use vm_process::SavedDisk;
use vmm_core::virtio::{Image, SparseReader, Versions};

use super::{InstantDisk, Part, Quiescence, Source, Taken, failed, new_version};
use crate::failure::Failure;
use crate::host::clock::unix_ms;
use crate::storage::block::{Role, User};
use crate::storage::{OpenImage, Pools, StorageError};
use crate::store::{SavedDisks, Store, Versioned};
use crate::task::vm_lock::Job;
use crate::vms::Vms;
use crate::vms::copying::blocking;

/// A start on another node may need the volumes that are attached here.
const WATCH_EVERY: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) struct OpenDisk {
    pub(super) image: Image,
    pub(super) reader: SparseReader,
    part: Part,
    name: String,
    stamp: String,
    /// The VM writes it, and all of it is on the storage, so its versions can be saved.
    is_tracked: bool,
    _attached: OpenImage,
}

/// What stays the same for as long as no VM can write the disks.
#[derive(Debug, Clone)]
pub(super) struct Untouched {
    store: Store,
    vm: Name,
    run: (VmId, Generation),
    claims: Vec<(String, Option<Revision>)>,
}

impl Untouched {
    async fn of(store: &Store, spec: &VmSpec, placement: &Placement) -> Result<Self, Failure> {
        let mut images: Vec<String> = spec.disks.iter().map(|disk| disk.image.clone()).collect();
        images.extend(spec.state_images());
        let mut claims = Vec::new();
        for image in images {
            let claim = store.claimed_at(&image).await?;
            claims.push((image, claim));
        }
        let run = (placement.vm_id, placement.generation);
        Ok(Self { store: store.clone(), vm: spec.name.clone(), run, claims })
    }

    pub(super) async fn check(&self, consistency: Consistency) -> Result<(), Failure> {
        let now = self.store.record::<Placement>(&keys::placement(&self.vm), consistency).await?;
        if now.map(|now| (now.value.vm_id, now.value.generation)) != Some(self.run) {
            return Err(failed(&self.vm, "the VM was started, moved or deleted"));
        }
        for (image, claim) in &self.claims {
            if self.store.claimed_at(image).await? != *claim {
                return Err(failed(&self.vm, format!("disk `{image}` was removed from the VM")));
            }
        }
        Ok(())
    }

    async fn end(self) -> Failure {
        loop {
            tokio::time::sleep(WATCH_EVERY).await;
            if let Err(failure) = self.check(Consistency::Stale).await {
                return failure;
            }
        }
    }
}

pub(super) async fn take(
    vms: &Vms,
    spec: &VmSpec,
    job: Job,
    placement: &Versioned<Placement>,
    full: bool,
) -> Result<Taken, Failure> {
    let (vm, generation) = (&spec.name, placement.value.generation);
    let untouched = Untouched::of(&vms.store, spec, &placement.value).await?;
    let known = vms.store.disk_versions(&placement.value, generation).await?;
    let known = known.filter(|_| !full).unwrap_or_default();
    let owner = User { vm: vm.clone(), generation, role: Role::Owner };
    let pools = vms.store.open_pools(Consistency::Stale).await?.for_user(owner);
    let (at_unix_ms, own_spec) = (unix_ms(), spec.clone());
    let open = move || -> Result<_, Failure> {
        // Attaching a volume as its owner fences every other writer, so no start may be under way.
        let images = open_all(&pools, &own_spec)?;
        drop(job);
        let (disks, saved) = describe(&images, &known);
        Ok((images, disks, saved))
    };
    let (images, disks, saved) = blocking(open).await??;
    untouched.check(Consistency::Stale).await?;
    vms.store.put_disk_versions(vm, placement, saved).await?;
    Ok(Taken {
        at_unix_ms,
        quiescence: Quiescence::Stopped,
        disks,
        source: Source::Images(images),
        untouched: Some(untouched.clone()),
        end: Box::pin(untouched.end()),
    })
}

fn open_all(pools: &Pools, spec: &VmSpec) -> Result<Vec<OpenDisk>, Failure> {
    let mut images = Vec::new();
    for (index, disk) in spec.disks.iter().enumerate() {
        let pools = if disk.readonly { pools.reading() } else { pools.clone() };
        // As a start does: creates a disk that never existed, and refuses one that is lost or damaged.
        pools.boot_disk(disk)?;
        let attached = pools.open_image(&disk.image)?;
        let opened = open(attached, Part::Disk(index), &disk.image, disk.format, !disk.readonly);
        images.push(opened.map_err(|error| failed(&spec.name, error))?);
    }
    for (part, name) in [(Part::Variables, spec.uefi_variables()), (Part::Tpm, spec.tpm_state())] {
        let Some(name) = name else { continue };
        let attached = match pools.open_image(&name) {
            // The first start creates it.
            Err(StorageError::MissingImage { .. }) => continue,
            attached => attached?,
        };
        let opened = open(attached, part, &name, DiskFormat::Raw, true);
        images.push(opened.map_err(|error| failed(&spec.name, error))?);
    }
    Ok(images)
}

fn open(
    attached: OpenImage,
    part: Part,
    name: &str,
    format: DiskFormat,
    written: bool,
) -> Result<OpenDisk, Box<dyn std::error::Error>> {
    let file = attached.file().try_clone()?;
    let image = Image::from_file(file, Path::new(name), true)?.with_format(format)?;
    // A process that crashed may have left writes in the page cache, which a power cut would undo.
    let is_tracked =
        written && matches!(part, Part::Disk(_)) && attached.file().sync_data().is_ok();
    // Shows that no process writes it, drops cached pages, and loads the tables of qcow2.
    image.lock()?;
    let stamp = image.stamp()?;
    if written {
        // The VM's start must not wait for the backup.
        image.unlock()?;
    }
    let (reader, name) = (SparseReader::default(), name.to_owned());
    Ok(OpenDisk { image, reader, part, name, stamp, is_tracked, _attached: attached })
}

/// The disks with their versions, and those versions as they are to be saved.
fn describe(images: &[OpenDisk], known: &SavedDisks) -> (Vec<InstantDisk>, SavedDisks) {
    let (mut disks, mut saved) = (Vec::new(), SavedDisks::new());
    for (version, disk) in (new_version()..).zip(images) {
        let size_bytes = disk.image.sectors() * 512;
        let known = known.get(&disk.name).filter(|_| disk.is_tracked);
        let known = known.and_then(|known| known.versions_of(&disk.image));
        let mut versions = known.unwrap_or_else(|| Versions::unknown(size_bytes));
        versions.settle(version);
        if disk.is_tracked
            && let Ok(encoded) = SavedDisk::new(&disk.image, &versions, images.len())
            && encoded.stamp == disk.stamp
        {
            saved.insert(disk.name.clone(), encoded);
        }
        let versions = versions.into_settled().unwrap_or_default();
        disks.push(InstantDisk { part: disk.part, image: disk.name.clone(), size_bytes, versions });
    }
    (disks, saved)
}

/// Checks that no other program has written the files. Blocks.
pub(super) fn check_stamps(vm: &Name, images: &[OpenDisk]) -> Result<(), Failure> {
    let changed = images.iter().find(|disk| !disk.image.stamp().is_ok_and(|now| now == disk.stamp));
    changed.map_or(Ok(()), |disk| Err(failed(vm, format!("disk `{}` was changed", disk.name))))
}
