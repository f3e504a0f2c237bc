//! `vm delete --with-disks`, on the VM's owner.
//!
//! The VM is deleted first, so nothing can start it while its images go. An interruption leaves
//! images without a VM, as a plain `vm delete` does.

use std::collections::BTreeSet;

use cluster::{Consistency, FileChange};
use proto::documents::StorageDocument;
use proto::{Name, Reason, VmSpec, keys, parse_image};

use super::copying::{blocking, busy, parse};
use super::lifecycle::{deletable, remove};
use super::{Vms, snapshots};
use crate::access::Caller;
use crate::documents::{Documents, pools};
use crate::failure::Failure;
use crate::storage::Pools;
use crate::task::{TaskContext, TaskResult};

/// Deletes a stopped VM, the images that it writes and their snapshots; gives the task's id.
pub(crate) async fn with_disks(
    vms: &Vms,
    documents: &Documents,
    caller: &Caller,
    vm: &Name,
) -> Result<String, Failure> {
    deletable(&vms.store, vm).await?;
    let copying = vms.copies.try_begin(vm).ok_or_else(|| busy(vm))?;
    let document = vms.store.document(vm, Consistency::Stale).await?;
    let document = document.ok_or_else(|| Failure::vm_not_found(vm))?;
    let images = own_images(&parse(vm, &document.value)?);
    let deletion = Deletion {
        vms: vms.clone(),
        documents: documents.clone(),
        caller: caller.for_new_request().handling(&images, None),
        vm: vm.clone(),
        images,
    };
    deletion.check_pools().await?;
    vms.tasks.start("vm.delete", vm.as_str(), &caller.user, move |task| async move {
        let change = FileChange::remove(keys::vm_document(&deletion.vm));
        let change = change.if_revision(document.revision);
        remove(&deletion.documents, &deletion.caller, &deletion.vm, change).await?;
        drop(copying);
        task.log(format!("{} is deleted", deletion.vm));
        deletion.delete_all(&task).await
    })
}

/// Read-only disks, CD-ROMs and boot files are not among them: they are meant to be shared.
fn own_images(spec: &VmSpec) -> Vec<String> {
    let disks = spec.disks.iter().filter(|disk| !disk.readonly).map(|disk| disk.image.clone());
    disks.chain(spec.state_images()).collect()
}

struct Deletion {
    vms: Vms,
    documents: Documents,
    caller: Caller,
    vm: Name,
    images: Vec<String>,
}

impl Deletion {
    /// Refuses while a directory pool is not mounted, so that the request can be repeated.
    async fn check_pools(&self) -> Result<(), Failure> {
        let all = self.vms.store.open_pools(Consistency::Stale).await?;
        let mut used: BTreeSet<Name> =
            self.images.iter().filter_map(|image| Some(parse_image(image).ok()?.0)).collect();
        used.retain(|pool| all.block(pool).is_none());
        Ok(blocking(move || used.iter().try_for_each(|pool| all.open(pool).map(drop))).await??)
    }

    /// Continues after an error, and names everything that remains.
    async fn delete_all(&self, task: &TaskContext) -> TaskResult {
        let (mut deleted, mut left) = (Vec::new(), Vec::new());
        let (mut kept_snapshots, mut detached) = (Vec::new(), BTreeSet::new());
        for (name, record) in self.vms.store.snapshots(&self.vm).await? {
            let images = record.disks.iter().map(|disk| &disk.image);
            detached.extend(images.filter(|image| !self.images.contains(image)).cloned());
            // An earlier VM of this name may have left snapshots of other disks.
            if record.disks.iter().any(|disk| self.images.contains(&disk.image)) {
                match self.delete_snapshot(&name).await {
                    Ok(()) => task.log(format!("snapshot {name} is deleted")),
                    Err(failure) => left.push((format!("snapshot `{name}`"), failure)),
                }
            } else {
                task.log(format!(
                    "warning: snapshot {name} is kept, because none of its disks was attached: \
                     delete it with `clusterctl vm snapshot delete {} {name}`",
                    self.vm
                ));
                kept_snapshots.push(name);
            }
        }
        for image in &self.images {
            match self.delete_image(image).await {
                Ok(()) => {
                    task.log(format!("image {image} is deleted"));
                    deleted.push(image);
                }
                // A disk with a `size` is created at the VM's first start.
                Err(failure) if failure.reason() == Reason::ImageNotFound => {}
                Err(failure) => left.push((format!("image `{image}`"), failure)),
            }
        }
        let kept_images = self.report_detached(task, detached).await;
        let Some(reason) = left.first().map(|(_, failure)| failure.reason()) else {
            return Ok(Some(serde_json::json!({
                "images": deleted,
                "kept_images": kept_images,
                "kept_snapshots": kept_snapshots,
            })));
        };
        let left: Vec<String> =
            left.iter().map(|(what, failure)| format!("{what} ({})", failure.cause())).collect();
        let cause = format!("VM `{}` is deleted, but not {}", self.vm, left.join(", "));
        let remedy = "use `clusterctl vm snapshot delete` and `clusterctl image delete`";
        Err(Failure::new(reason, cause).with_remedy(remedy).into())
    }

    /// Warns of the former disks that no VM uses, and returns them. In doubt, a disk is among them.
    async fn report_detached(&self, task: &TaskContext, images: BTreeSet<String>) -> Vec<String> {
        let mut kept = Vec::new();
        for image in images {
            if self.is_left_over(&image).await.unwrap_or(true) {
                task.log(format!(
                    "warning: the former disk {image} is kept, because it was not attached: \
                     delete it with `clusterctl image delete {image}`"
                ));
                kept.push(image);
            }
        }
        kept
    }

    async fn is_left_over(&self, image: &str) -> Result<bool, Failure> {
        if self.user_of(image).await?.is_some() {
            return Ok(false);
        }
        let (pool, name) = parse_image(image).map_err(Failure::internal)?;
        let all = self.vms.store.open_pools(Consistency::Stale).await?;
        let listed = blocking(move || all.open(&pool)?.images()).await??;
        Ok(listed.iter().any(|info| info.name == name))
    }

    async fn delete_snapshot(&self, name: &Name) -> Result<(), Failure> {
        let Self { vms, caller, vm, .. } = self;
        let holder = snapshots::snapshot_holder(vms, vm, name).await?;
        if let Some(holder) = holder.filter(|holder| *holder != vms.node_id) {
            let cause = format!("its files are on node {}", vms.peers.name_of(holder));
            return Err(Failure::new(Reason::WrongState, cause));
        }
        let id = snapshots::delete_snapshot(vms, caller, vm, name).await?;
        match vms.tasks.wait(&id).await {
            Some(task) if task.state == "done" => Ok(()),
            task => {
                let error = task.map(|task| task.error).unwrap_or_default();
                Err(Failure::new(Reason::FailedPrecondition, format!("task {id} failed: {error}")))
            }
        }
    }

    async fn user_of(&self, image: &str) -> Result<Option<Name>, Failure> {
        let store = &self.vms.store;
        let accesses = BTreeSet::from([(image.to_owned(), false), (image.to_owned(), true)]);
        match store.image_users(&accesses, Consistency::Linearizable).await?.pop_first() {
            Some(user) => Ok(Some(user)),
            None => Ok(store.unreadable_user(image).await?),
        }
    }

    async fn delete_image(&self, image: &str) -> Result<(), Failure> {
        let store = &self.vms.store;
        if let Some(user) = self.user_of(image).await? {
            return Err(Failure::new(Reason::InUse, format!("VM `{user}` uses it")));
        }
        let (pool, name) = parse_image(image).map_err(Failure::internal)?;
        let name = name.to_owned();
        let storage = store.entries::<StorageDocument>(keys::STORAGE_DOCUMENT, Consistency::Stale);
        let storage = storage.await?.value;
        if let Some(spec) = storage.pools.get(&pool)
            && spec.kind.capabilities().block
            && spec.kind.is_shared()
            && let Some(host) =
                pools::other_host(&self.documents, &pools::message(&pool, spec)).await?
        {
            return self.vms.peers.delete_image(host, &self.caller, pool.as_str(), &name).await;
        }
        let all = Pools::of(&storage, store.cluster());
        Ok(blocking(move || all.open(&pool)?.delete(&name)).await??)
    }
}
