//! Which VM a snapshot belongs to. Its record is stored under a name, and outlives the VM.

use std::time::{Duration, UNIX_EPOCH};

use cluster::{Consistency, KeyValue, StoreError};
use proto::record::{DiskClaim, Placement, SnapshotRecord};
use proto::{Level, Name, Revision, VmId, keys};

use super::edits::Edits;
use crate::store::{RecordError, Store, json};

/// Whose a snapshot is, seen from the VM that has its name now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    This,
    Other,
    /// Its record has no UUID, and nothing shows that this VM existed when it was taken.
    Unknown,
}

/// The snapshots under a name.
pub async fn snapshots(
    store: &Store,
    vm: &Name,
) -> Result<Vec<(Name, SnapshotRecord, Owner)>, RecordError> {
    let prefix = keys::snapshots(vm);
    let range = store.cluster().range(&prefix, "", 0, Consistency::Linearizable).await?;
    let holder = Holder::read(store, vm).await?;
    let mut found = Vec::new();
    for kv in &range.kvs {
        let Ok(name) = kv.key[prefix.len()..].parse::<Name>() else { continue };
        let record: SnapshotRecord = serde_json::from_slice(&kv.value).map_err(|error| {
            RecordError::Malformed { key: kv.key.clone(), why: error.to_string() }
        })?;
        let owner = match &holder {
            Some(holder) => holder.attribute(store, &record, kv.create_revision).await?,
            None => Owner::Other,
        };
        found.push((name, record, owner));
    }
    Ok(found)
}

/// The VM that has a name.
struct Holder {
    placement: Placement,
    named_since: Revision,
}

impl Holder {
    async fn read(store: &Store, vm: &Name) -> Result<Option<Self>, StoreError> {
        let (kv, _) = store.cluster().get(&keys::placement(vm), Consistency::Stale).await?;
        Ok(kv.and_then(|kv| {
            let placement = serde_json::from_slice(&kv.value).ok()?;
            Some(Self { placement, named_since: kv.create_revision })
        }))
    }

    /// Earlier releases let a VM inherit snapshots only when it was created. So a snapshot without a
    /// UUID is this VM's if the VM is older. `stored`: the revision that created the record.
    async fn attribute(
        &self,
        store: &Store,
        record: &SnapshotRecord,
        stored: Revision,
    ) -> Result<Owner, StoreError> {
        let id = self.placement.vm_id;
        if let Some(owner) = record.vm_id {
            return Ok(if owner == id { Owner::This } else { Owner::Other });
        }
        let is_after = |since: Revision| (since..stored).contains(&record.document_revision);
        if is_after(self.named_since) {
            return Ok(Owner::This);
        }
        // A rename creates a new placement, but keeps the claims.
        for disk in &record.disks {
            let key = keys::disk_claim(&disk.image);
            if let (Some(kv), _) = store.cluster().get(&key, Consistency::Stale).await?
                && serde_json::from_slice::<DiskClaim>(&kv.value).is_ok_and(|it| it.vm_id == id)
                && is_after(kv.create_revision)
            {
                return Ok(Owner::This);
            }
        }
        // A restored cluster has other revisions. Events are rounded down to seconds.
        let taken = Duration::from_millis(record.taken_unix_ms);
        let is_older = self.first_event().is_some_and(|at| at + Duration::from_secs(1) <= taken);
        Ok(if is_older { Owner::This } else { Owner::Unknown })
    }

    fn first_event(&self) -> Option<Duration> {
        let (time, _) = self.placement.events.first()?.split_once(' ')?;
        humantime::parse_rfc3339(time).ok()?.duration_since(UNIX_EPOCH).ok()
    }
}

fn decode(kv: &KeyValue) -> Option<SnapshotRecord> {
    serde_json::from_slice(&kv.value).ok()
}

/// A VM gives up its name: its records get its UUID, and move to its `new` name if it has one.
pub(super) async fn release_name(
    edits: &mut Edits<'_>,
    vm: &Name,
    new: Option<&Name>,
) -> Result<(), StoreError> {
    let prefix = keys::snapshots(vm);
    let records = edits.range(&prefix).await?;
    if records.is_empty() {
        return Ok(());
    }
    let Some(holder) = Holder::read(edits.store, vm).await? else { return Ok(()) };
    for kv in records {
        let mut adopted = None;
        if let Some(mut record) = decode(&kv) {
            match holder.attribute(edits.store, &record, kv.create_revision).await? {
                Owner::Other => continue,
                Owner::This if record.vm_id.is_none() && edits.level >= Level::TWO => {
                    record.vm_id = Some(holder.placement.vm_id);
                    adopted = Some(json(&record));
                }
                Owner::This | Owner::Unknown => {}
            }
        }
        if let Some(new) = new {
            let to = kv.key.replacen(&prefix, &keys::snapshots(new), 1);
            edits.relocate((kv.key.as_str(), kv.mod_revision), &to, adopted.unwrap_or(kv.value));
        } else if let Some(adopted) = adopted {
            edits.compare(&kv.key, kv.mod_revision);
            edits.put(&kv.key, adopted);
        }
    }
    Ok(())
}

/// A VM takes a free name: the snapshots that a deleted VM left there move to a name of their own.
/// Those of the VM with the UUID `returning` stay.
pub(super) async fn take_name(
    edits: &mut Edits<'_>,
    name: &Name,
    returning: Option<VmId>,
) -> Result<(), StoreError> {
    let prefix = keys::snapshots(name);
    let mut left = edits.range(&prefix).await?;
    left.retain(|kv| returning.is_none() || decode(kv).and_then(|it| it.vm_id) != returning);
    if left.is_empty() {
        return Ok(());
    }
    // A name has at most 63 characters.
    let aside = format!("{:.46}-deleted-{:08x}", name.as_str(), uuid::Uuid::new_v4().as_fields().0);
    for kv in left {
        let to = format!("{}{aside}/{}", keys::SNAPSHOTS, &kv.key[prefix.len()..]);
        edits.relocate((kv.key.as_str(), kv.mod_revision), &to, kv.value);
    }
    edits.warnings.push(format!(
        "the snapshots of a deleted VM `{name}` are set aside: see `clusterctl vm snapshot list {aside}`"
    ));
    Ok(())
}
