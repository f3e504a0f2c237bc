//! The versions of a stopped VM's disk segments, which let its next backup skip what has not changed.
//!
//! The record is ignored if anything may have changed a disk since it was written:
//!
//! | Change | What shows it |
//! | --- | --- |
//! | The VM ran | Each start deletes the record first, and raises the generation |
//! | A snapshot was restored, or the VM was fenced or reassigned | The generation |
//! | A stale replica was chosen | The generation ID |
//! | The disk left the VM for a while | Its claim |
//! | A file was written, resized or replaced; a volume was resized | The image's stamp |
//! | A block pool was redefined | The storage document's revision |

use std::collections::BTreeMap;

use cluster::{Consistency, Txn};
use proto::documents::StorageDocument;
use proto::record::Placement;
use proto::{Generation, Name, Revision, keys, parse_image};
use serde::{Deserialize, Serialize};
use vm_process::SavedDisk;
use vmm_core::virtio::Image;

use super::{RecordError, Store, Versioned, json};

/// By `pool/name`.
pub type SavedDisks = BTreeMap<String, SavedDisk>;

#[derive(Debug, Serialize, Deserialize)]
struct Record {
    generation: Generation,
    generation_id: Option<uuid::Uuid>,
    disks: BTreeMap<String, (Tenure, SavedDisk)>,
}

/// Stays the same for as long as an image name stands for the same disk of the same VM.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Tenure {
    claim: Revision,
    /// Only for a block device, whose stamp does not identify it.
    storage: Option<Revision>,
}

impl Store {
    /// When the claim on a disk was made; `None`: no VM writes the disk.
    pub async fn claimed_at(&self, image: &str) -> Result<Option<Revision>, RecordError> {
        let (claim, _) = self.cluster().get(&keys::disk_claim(image), Consistency::Stale).await?;
        Ok(claim.map(|claim| claim.create_revision))
    }

    /// `None`: changes of this disk could go unnoticed.
    async fn tenure(&self, image: &str, disk: &SavedDisk) -> Result<Option<Tenure>, RecordError> {
        let Some(claim) = self.claimed_at(image).await? else { return Ok(None) };
        if !disk.stamp.starts_with(Image::DEVICE_STAMP) {
            return Ok(Some(Tenure { claim, storage: None }));
        }
        let key = keys::STORAGE_DOCUMENT;
        let (document, _) = self.cluster().get(key, Consistency::Stale).await?;
        let pools = self.entries::<StorageDocument>(key, Consistency::Stale).await?.value.pools;
        // A device in a directory pool belongs to its operator.
        let pool = parse_image(image).ok().and_then(|(pool, _)| pools.get(&pool));
        let is_volume = pool.is_some_and(|pool| pool.kind.capabilities().block);
        let storage = document.map(|document| document.mod_revision);
        Ok(is_volume.then_some(Tenure { claim, storage }))
    }

    /// The versions that were saved at `generation` and still apply, if the stamps do. `None`: the VM has no record.
    /// The placement must have been read from a quorum.
    pub async fn disk_versions(
        &self,
        placement: &Placement,
        generation: Generation,
    ) -> Result<Option<SavedDisks>, RecordError> {
        let key = keys::disk_versions(placement.vm_id);
        let found = self.record_if_readable::<Record>(&key, Consistency::Stale).await?;
        let Some(found) = found else { return Ok(None) };
        let record = found.value.filter(|record| {
            record.generation == generation && record.generation_id == placement.generation_id
        });
        let mut disks = SavedDisks::new();
        for (image, (tenure, disk)) in record.map(|record| record.disks).unwrap_or_default() {
            if self.tenure(&image, &disk).await? == Some(tenure) {
                disks.insert(image, disk);
            }
        }
        Ok(Some(disks))
    }

    /// Saves the versions of disks that nothing writes at this placement, unless the placement has changed.
    pub async fn put_disk_versions(
        &self,
        vm: &Name,
        placement: &Versioned<Placement>,
        saved: SavedDisks,
    ) -> Result<(), RecordError> {
        if self.cluster().level().is_first_release() {
            return Ok(());
        }
        let mut disks = BTreeMap::new();
        for (image, disk) in saved {
            if let Some(tenure) = self.tenure(&image, &disk).await? {
                disks.insert(image, (tenure, disk));
            }
        }
        let Placement { vm_id, generation, generation_id, .. } = placement.value;
        let record = json(&Record { generation, generation_id, disks });
        // A start that has looked for the record already must not find it at its next attempt.
        let txn = Txn::new().if_revision(keys::placement(vm), placement.revision);
        self.cluster().txn(txn.put(keys::disk_versions(vm_id), record)).await?;
        Ok(())
    }
}
