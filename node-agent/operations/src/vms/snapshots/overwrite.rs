//! The part of a rollback after its commit: overwrites the disks, then unlocks the placement.
//!
//! It can be repeated for as long as the placement is locked, because the VM cannot have run.

use std::sync::Arc;

use cluster::{Consistency, Txn};
use ha_manager::transition;
use proto::record::{Placement, Resume, SnapshotRecord};
use proto::{Generation, Name, Reason};

use super::{images, is_transient, not_found};
use crate::failure::Failure;
use crate::operation::{Cleaned, Cleanup};
use crate::storage::block::{Role, User};
use crate::storage::{DiskRestore, Pools, StorageError};
use crate::task::TaskContext;
use crate::vms::copying::{blocking, parse};
use crate::vms::{Vms, update_placement};

pub(super) struct Overwrite {
    pub(super) vm: Name,
    pub(super) snapshot: Name,
    pub(super) record: SnapshotRecord,
    /// The next start resumes from the snapshot's memory.
    pub(super) memory: bool,
}

impl Overwrite {
    /// The value of [`Placement::lock`].
    pub(super) fn lock(&self) -> String {
        format!("{}{}", Placement::RESTORE, self.snapshot)
    }

    async fn pools(&self, vms: &Vms, generation: Generation) -> Result<Pools, Failure> {
        let owner = User { vm: self.vm.clone(), generation, role: Role::Owner };
        Ok(vms.store.open_pools(Consistency::Stale).await?.for_user(owner))
    }

    /// Checks that all copies exist and fit, and locks the disks against VM processes.
    pub(super) async fn open(
        &self,
        vms: &Vms,
        generation: Generation,
    ) -> Result<Vec<DiskRestore>, Failure> {
        let pools = self.pools(vms, generation).await?;
        let (images, tag, memory) = (images(&self.record), self.record.tag.clone(), self.memory);
        let open = move || -> Result<Vec<DiskRestore>, StorageError> {
            if let Some(first) = images.first().filter(|_| memory) {
                pools.memory_files(first, &tag)?;
            }
            images.iter().map(|image| pools.begin_restore(image, &tag)).collect()
        };
        Ok(blocking(open).await??)
    }

    /// `guard` compares the operation's epoch. The caller holds the VM's job.
    pub(super) async fn run(
        &self,
        vms: &Vms,
        task: &Arc<TaskContext>,
        opened: Vec<DiskRestore>,
        after_disk: Box<dyn Fn() + Send>,
        guard: Txn,
    ) -> Result<(), Failure> {
        let Self { vm, snapshot, record, memory } = self;
        let placement = locked(vms, vm, snapshot).await?.filter(|it| it.owner == vms.node_id);
        let placement = placement.ok_or_else(|| {
            Failure::new(Reason::Conflict, format!("VM `{vm}` was moved or deleted meanwhile"))
        })?;
        let document = vms.store.document(vm, Consistency::Stale).await?;
        let document = document.ok_or_else(|| Failure::vm_not_found(vm))?;
        let (images, mut sizes) = (images(record), parse(vm, &document.value)?.disks);
        sizes.retain(|disk| images.contains(&disk.image));
        let total: u64 = record.disks.iter().map(|disk| disk.size_bytes).sum();
        let (pools, progress) = (self.pools(vms, placement.generation).await?, task.clone());
        let work = move || -> Result<Vec<DiskRestore>, StorageError> {
            // The generation has risen, and a replicated disk writes on alone only for the present one.
            images.iter().try_for_each(|image| pools.existing(image).map(drop))?;
            let mut done = 0;
            for disk in &opened {
                disk.run(&mut |bytes| {
                    done += bytes;
                    progress.progress("restoring", done, total.max(done));
                    Ok(())
                })?;
                after_disk();
            }
            // A disk may have been resized since the snapshot.
            sizes.iter().try_for_each(|disk| pools.regrow(disk))?;
            Ok(opened)
        };
        let _held = blocking(work).await??;
        let resume = memory.then(|| Resume {
            snapshot: snapshot.clone(),
            document_revision: document.revision,
            unknown: Default::default(),
        });
        let unlock = |placement: &mut Placement| -> Result<(), Failure> {
            transition::finish_restore(placement, &self.lock(), resume.as_ref());
            Ok(())
        };
        update_placement(&vms.store, vm, unlock, || guard.clone()).await?;
        task.log(format!("{vm}: disks restored from snapshot {snapshot}"));
        if *memory {
            task.log(format!(
                "{vm}: the next start resumes from the snapshot's memory: `clusterctl vm start {vm}`"
            ));
        }
        Ok(())
    }
}

/// The VM's placement, if it is locked for this snapshot.
async fn locked(vms: &Vms, vm: &Name, snapshot: &Name) -> Result<Option<Placement>, Failure> {
    let placement = vms.store.placement(vm).await?.map(|it| it.value);
    Ok(placement.filter(|it| it.restoring() == Some(snapshot.as_str())))
}

/// Completes a committed rollback. If that is impossible, the placement stays locked, but the
/// operation ends, so that another snapshot can be restored or the VM deleted.
pub async fn finish_rollback(
    vms: &Vms,
    cleanup: &Cleanup,
    snapshot: &Name,
    tag: &str,
    memory: bool,
) -> Result<Cleaned, Failure> {
    let vm = &cleanup.vm;
    let _job = vms.jobs.begin(vm).await;
    let placement = locked(vms, vm, snapshot).await?.filter(|it| cleanup.vm_id == Some(it.vm_id));
    let Some(placement) = placement else { return Ok(Cleaned::Done) };
    let finished = async {
        if placement.owner != vms.node_id {
            let cause = format!("VM `{vm}` has moved to {}", vms.peers.name_of(placement.owner));
            return Err(Failure::new(Reason::WrongState, cause));
        }
        let record = super::record(vms, vm, snapshot).await?.filter(|it| it.tag == tag);
        let record = record.ok_or_else(|| not_found(vm, snapshot))?;
        let disks = Overwrite { vm: vm.clone(), snapshot: snapshot.clone(), record, memory };
        let opened = disks.open(vms, placement.generation).await?;
        let at_point = cleanup.clone();
        let after_disk = Box::new(move || at_point.point("disk-restored"));
        disks.run(vms, &cleanup.task, opened, after_disk, cleanup.guard(Txn::new())).await
    };
    let Err(failure) = finished.await else { return Ok(Cleaned::Done) };
    let is_final = placement.owner != vms.node_id
        || matches!(
            failure.reason(),
            Reason::ImageNotFound | Reason::SnapshotNotFound | Reason::StorageFull
        );
    // After a reboot, a pool may need time to return.
    if !is_final && (cleanup.recovering || is_transient(&failure)) {
        return Err(failure);
    }
    let remedy = format!(
        "The disks of VM `{vm}` may be partly overwritten. It cannot start until a snapshot \
         restore succeeds"
    );
    Ok(Cleaned::Failed(failure.with_remedy_after(". ", remedy)))
}
