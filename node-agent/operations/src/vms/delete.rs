//! `vm delete --with-disks`, on the VM's owner.
//!
//! The operation records the images and snapshots, and commits by deleting the VM. They are deleted
//! after that, when nothing can start the VM.

use std::collections::BTreeSet;

use cluster::{Consistency, FileChange};
use proto::{Name, Reason, VmSpec, keys, parse_image};

use super::copying::parse;
use super::lifecycle::{deletable, remove};
use super::{Vms, cleanup, snapshots};
use crate::access::Caller;
use crate::documents::Documents;
use crate::documents::belongings::{self, Owner};
use crate::failure::Failure;
use crate::operation::{Begin, Kind, Operation, Resource};
use crate::task::{TaskContext, TaskResult};

/// Deletes a stopped VM, the images that it writes and their snapshots. Returns the task's ID.
pub async fn with_disks(
    vms: &Vms,
    documents: &Documents,
    caller: &Caller,
    vm: &Name,
) -> Result<String, Failure> {
    deletable(&vms.store, vm).await?;
    let begin = Begin::new(Kind::Delete, vm, &caller.user);
    let (vms_, documents, caller, vm) =
        (vms.clone(), documents.clone(), caller.for_new_request(), vm.clone());
    let work = move |operation: Operation| async move {
        Box::pin(run(&vms_, &documents, &caller, &vm, &operation)).await
    };
    vms.operations.start(begin, work).await
}

async fn run(
    vms: &Vms,
    documents: &Documents,
    caller: &Caller,
    vm: &Name,
    operation: &Operation,
) -> TaskResult {
    if vms.store.placement(vm).await?.is_some_and(|placement| placement.value.owner != vms.node_id)
    {
        let cause = format!("VM `{vm}` has moved to another node");
        return Err(Failure::new(Reason::Conflict, cause).with_remedy("try again").into());
    }
    let document = vms.store.document(vm, Consistency::Stale).await?;
    let document = document.ok_or_else(|| Failure::vm_not_found(vm))?;
    crate::documents::pending::check_no_detach(&vms.store, vm).await?;
    let images = own_images(&parse(vm, &document.value)?);
    let plan = Plan::new(vms, vm, &images).await?;
    operation.afterwards("deleting", plan.resources.clone()).await?;
    let caller = caller.handling(&images, None).committing(operation.ticket());
    let change = FileChange::remove(keys::vm_document(vm)).if_revision(document.revision);
    remove(documents, &caller, vm, change).await?;
    operation.committed().await;
    Ok(Some(plan.report(operation.task(), vm)))
}

/// Read-only disks, CD-ROMs and boot files are not among them: they are meant to be shared.
fn own_images(spec: &VmSpec) -> Vec<String> {
    let disks = spec.disks.iter().filter(|disk| !disk.readonly).map(|disk| disk.image.clone());
    disks.chain(spec.state_images()).collect()
}

/// What is deleted with a VM, and what stays.
#[derive(Default)]
struct Plan {
    /// Snapshots first: Ceph deletes no image that has one.
    resources: Vec<Resource>,
    images: Vec<String>,
    /// Former disks that a snapshot names and no VM uses.
    kept_images: Vec<String>,
    /// Each with the reason.
    kept_snapshots: Vec<(Name, String)>,
}

impl Plan {
    /// Fails while a pool of `images` is unavailable, so that the request can be repeated.
    async fn new(vms: &Vms, vm: &Name, images: &[String]) -> Result<Self, Failure> {
        let pools = vms.store.open_pools(Consistency::Stale).await?;
        let is_volume =
            |image: &str| parse_image(image).is_ok_and(|(pool, _)| pools.block(&pool).is_some());
        let (mut plan, mut detached) = (Self::default(), BTreeSet::new());
        for (name, record, owner) in belongings::snapshots(&vms.store, vm).await? {
            let disks: Vec<String> = record.disks.iter().map(|disk| disk.image.clone()).collect();
            let is_local = disks.iter().any(|image| !pools.is_shared(image).unwrap_or(true));
            let kept = if owner != Owner::This {
                Some("it may belong to an earlier VM of this name".to_owned())
            } else if !disks.iter().any(|image| images.contains(image)) {
                Some("none of its disks was attached".to_owned())
            } else if is_local && record.node != vms.node_id {
                Some(format!("its files are on node {}", vms.peers.name_of(record.node)))
            } else {
                None
            };
            let needed = disks.iter().find(|image| images.contains(image) && is_volume(image));
            if let (Some(why), Some(image)) = (&kept, needed) {
                // The snapshot of a volume may not outlive it.
                let cause = format!("disk `{image}` has the snapshot `{name}`, and {why}");
                let remedy = format!("run `clusterctl vm snapshot delete {vm} {name}` first");
                return Err(Failure::new(Reason::InUse, cause).with_remedy(remedy));
            }
            match kept {
                Some(why) => plan.kept_snapshots.push((name, why)),
                None => plan.resources.push(snapshots::resource(&name, &record)),
            }
            detached.extend(disks.into_iter().filter(|image| !images.contains(image)));
        }
        for image in images {
            // A disk with a `size` does not exist before the VM's first start.
            if let Some(resource) = cleanup::old(&pools, image).await? {
                plan.resources.push(resource);
                plan.images.push(image.clone());
            }
        }
        for image in detached {
            let is_gone = matches!(cleanup::old(&pools, &image).await, Ok(None));
            if !is_gone && cleanup::user_of(&vms.store, &image).await?.is_none() {
                plan.kept_images.push(image);
            }
        }
        Ok(plan)
    }

    /// Logs what stays, and returns the task's result.
    fn report(&self, task: &TaskContext, vm: &Name) -> serde_json::Value {
        task.log(format!("{vm} is deleted"));
        for (name, why) in &self.kept_snapshots {
            task.log(format!(
                "warning: snapshot {name} is kept, because {why}: \
                 delete it with `clusterctl vm snapshot delete {vm} {name}`"
            ));
        }
        for image in &self.kept_images {
            task.log(format!(
                "warning: the former disk {image} is kept, because it was not attached: \
                 delete it with `clusterctl image delete {image}`"
            ));
        }
        let kept_snapshots: Vec<&Name> = self.kept_snapshots.iter().map(|(name, _)| name).collect();
        serde_json::json!({
            "images": self.images,
            "kept_images": self.kept_images,
            "kept_snapshots": kept_snapshots,
        })
    }
}
