//! The task of `vm disk move`.
//!
//! ```text
//!  create empty images ─► copy (a running VM ends up paused) ─► commit ─► the VM resumes on the copies
//! ```
//! Invariants
//! - During the commit nothing writes to either image, and both are durable and equal.
//! - A paused VM resumes only once the commit has happened or never can. If this task cannot tell, or is gone,
//!   `reconcile/disk_moves.rs` does it.
//! - A copy is deleted only if the commit can never happen, and an original only after it has.

use std::sync::Arc;

use cluster::Consistency;
use proto::record::{DiskClaim, SnapshotRecord};
use proto::v1::{MoveDiskRequest, MoveDisksRequest};
use proto::{DiskFormat, DiskSpec, Name, Reason, Revision, keys, parse_image};

use super::commit::{Move, NotCommitted};
use super::copy::{self, Original, Target};
use super::plan::Plan;
use super::{Subject, live};
use crate::access::Caller;
use crate::failure::Failure;
use crate::reconcile::disk_moves::resolve;
use crate::storage::{Pools, StorageError};
use crate::store::events::stamped;
use crate::task::{TaskContext, TaskError, TaskResult};
use crate::vms::Vms;
use crate::vms::copying::{blocking, busy};

/// Starts the task that moves a disk to another pool, and returns its ID. For the owner.
pub(crate) async fn move_disk(
    vms: &Vms,
    caller: &Caller,
    vm: &Name,
    request: &MoveDiskRequest,
) -> Result<String, Failure> {
    let (subject, document) = Subject::find(vms, vm).await?;
    let name = request.pool.parse::<Name>();
    let name = name.map_err(|error| Failure::new(Reason::InvalidArgument, error))?;
    let pool = vms.store.pools(Consistency::Stale).await?.into_iter().find(|it| it.name == name);
    let plan = Plan::new(vm, &document, request, pool.ok_or(StorageError::UnknownPool(name))?)?;
    let copying = vms.copies.try_begin(vm).ok_or_else(|| busy(vm))?;
    check_snapshots(vms, vm, &plan).await?;
    if request.delete_source {
        check_other_snapshots(vms, &plan).await?;
    }
    let pools = vms.store.open_pools(Consistency::Stale).await?;
    let mut claims = Vec::new();
    for (from, to) in plan.images() {
        copy::check_unused(vms, &to).await?;
        let pools = pools.clone();
        blocking(move || copy::check_free(&pools, &to)).await??;
        let key = keys::disk_claim(&from);
        let claim = vms.store.record::<DiskClaim>(&key, Consistency::Stale).await?;
        claims.push((key, claim.map_or(Revision(0), |claim| claim.revision)));
    }
    let work = Move { subject, plan, user: caller.user.clone(), claims };
    let (vms_, delete_source) = (vms.clone(), request.delete_source);
    vms.tasks.start("vm.disk-move", vm.as_str(), &caller.user, move |task| async move {
        let _copying = copying;
        run(&vms_, &Arc::new(task), &work, delete_source).await
    })
}

/// Snapshots stay in the disk's pool, and can be restored only to a disk of the same name.
async fn check_snapshots(vms: &Vms, vm: &Name, plan: &Plan) -> Result<(), Failure> {
    let images = plan.images();
    let is_moved = |image: &String| images.iter().any(|(from, _)| from == image);
    let mut snapshots = vms.store.snapshots(vm).await?;
    snapshots.retain(|(_, record)| record.disks.iter().any(|disk| is_moved(&disk.image)));
    if snapshots.is_empty() {
        return Ok(());
    }
    let names: Vec<&str> = snapshots.iter().map(|(name, _)| name.as_str()).collect();
    let (disk, names) = (&plan.from.image, names.join(", "));
    let cause =
        format!("disk `{disk}` has snapshots, which cannot be restored after a move ({names})");
    Err(Failure::new(Reason::FailedPrecondition, cause).with_remedy(format!(
        "delete them first with `clusterctl vm snapshot delete {vm} SNAPSHOT`"
    )))
}

/// A VM that had the disk earlier may still have snapshots of it. Native ones would go with the source.
async fn check_other_snapshots(vms: &Vms, plan: &Plan) -> Result<(), Failure> {
    let (all, image) = (
        vms.store.cluster().range(keys::SNAPSHOTS, "", 0, Consistency::Stale).await?,
        &plan.from.image,
    );
    let has_disk = |record: SnapshotRecord| record.disks.iter().any(|disk| disk.image == *image);
    let found = all.kvs.iter().find(|kv| serde_json::from_slice(&kv.value).is_ok_and(has_disk));
    let Some((vm, snapshot)) = found.and_then(|kv| kv.key[keys::SNAPSHOTS.len()..].split_once('/'))
    else {
        return Ok(());
    };
    let cause = format!("disk `{image}` is part of snapshot `{snapshot}` of VM `{vm}`");
    Err(Failure::new(Reason::FailedPrecondition, cause)
        .with_remedy("delete that snapshot, or leave out `--delete-source`"))
}

async fn run(vms: &Vms, task: &Arc<TaskContext>, work: &Move, delete_source: bool) -> TaskResult {
    let (vm, from, to) = (&work.subject.vm, &work.plan.from.image, &work.plan.to.image);
    let mut targets = Vec::new();
    let moved = match work.subject.running {
        true => move_running(vms, task, work, &mut targets).await,
        false => move_stopped(vms, task, work, &mut targets).await,
    };
    match moved {
        Ok(()) => task.log(format!("{vm}: disk {from} is now {to}")),
        Err(Stopped::Undone(error)) => {
            for target in targets {
                let image = target.moved.to_image.clone();
                // The name may be another image's by now. This also closes the file.
                if matches!(blocking(move || target.check_exists()).await, Ok(Ok(())))
                    && let Err(failure) = copy::delete_unused(vms, &image).await
                {
                    task.log(format!("kept the unfinished copy {image}: {failure}"));
                }
            }
            return Err(error);
        }
        Err(Stopped::Pending(failure)) => return Err(failure.into()),
    }
    let originals: Vec<_> = targets.into_iter().map(|it| it.moved.from_image.clone()).collect();
    for image in &originals {
        if !delete_source {
            task.log(format!("kept {image}; delete it with `clusterctl image delete {image}`"));
            continue;
        }
        copy::delete_unused(vms, image).await.map_err(|failure| {
            let cause = format!("the disk was moved, but `{image}` was not deleted: {failure}");
            Failure::new(failure.reason(), cause)
        })?;
        task.log(format!("deleted {image}"));
    }
    Ok(None)
}

/// Why a move has not finished.
enum Stopped {
    /// The VM keeps its disk, and the copies are of no use.
    Undone(TaskError),
    /// The commit may have happened, so all images stay.
    Pending(Failure),
}

impl From<TaskError> for Stopped {
    fn from(error: TaskError) -> Self {
        Self::Undone(error)
    }
}

async fn move_stopped(
    vms: &Vms,
    task: &Arc<TaskContext>,
    work: &Move,
    targets: &mut Vec<Arc<Target>>,
) -> Result<(), Stopped> {
    let _job = vms.jobs.begin(&work.subject.vm).await;
    create(vms, work, targets).await?;
    work.wait_in_sync(vms, task, targets).await?;
    copy::copy_stopped(vms, task, &work.subject, targets).await?;
    commit(vms, work, targets).await
}

async fn move_running(
    vms: &Vms,
    task: &Arc<TaskContext>,
    work: &Move,
    targets: &mut Vec<Arc<Target>>,
) -> Result<(), Stopped> {
    let vm = &work.subject.vm;
    // Not held during the copy: the VM must be able to stop, or to leave its node.
    let job = vms.jobs.begin(vm).await;
    create(vms, work, targets).await?;
    drop(job);
    work.wait_in_sync(vms, task, targets).await?;
    let images = targets.iter().map(|target| target.moved.clone()).collect();
    let pools = work.subject.pools(vms).await.map_err(TaskError::from)?;
    let request = MoveDisksRequest {
        id: uuid::Uuid::new_v4().to_string(),
        images,
        ranges_follow: parse_image(&work.plan.from.image)
            .is_ok_and(|(pool, _)| pools.block(&pool).is_some()),
        bytes_per_second: 0,
    };
    let (task_, to) = (Arc::clone(task), work.plan.to.image.clone());
    let watcher: live::Watcher = Arc::new(move |done, total| {
        if task_.cancel().is_cancelled() {
            return Err(TaskError::Cancelled);
        }
        task_.progress("copying", done, total);
        Ok(copy::check_reserve(&pools, &to)?)
    });
    let (moved, _job) = match live::copy(vms, vm, &request, watcher).await {
        Ok(job) => (commit(vms, work, targets).await, Some(job)),
        Err(error) => (Err(error.into()), None),
    };
    if matches!(moved, Err(Stopped::Pending(_))) {
        return moved;
    }
    match resolve(&vms.supervisor, &vms.board, vm, &request, moved.is_ok()).await {
        Err(failure) if moved.is_ok() => {
            let cause = format!("the move is committed, but the VM has not resumed yet: {failure}");
            let failure = Failure::new(failure.reason(), cause);
            Err(Stopped::Pending(failure.with_remedy_after("; ", "its node keeps trying")))
        }
        Err(failure) => {
            task.log(failure.to_string());
            moved
        }
        Ok(()) => moved,
    }
}

async fn commit(vms: &Vms, work: &Move, targets: &[Arc<Target>]) -> Result<(), Stopped> {
    let vm = &work.subject.vm;
    work.commit(vms, targets).await.map_err(|error| match error {
        NotCommitted::Refused(failure) => Stopped::Undone(failure.into()),
        NotCommitted::Unknown(failure) => {
            let cause = format!("it is not known whether the move was committed: {failure}");
            Stopped::Pending(Failure::new(Reason::OutcomeUnknown, cause).with_remedy_after(
                ". ",
                format!(
                    "No data is lost. A running VM stays paused until its node has a quorum again; \
                     `clusterctl vm show {vm}` then names the disk in use"
                ),
            ))
        }
    })
}

/// Creates the empty images, and adds each to `targets`. The caller holds the VM's job.
async fn create(vms: &Vms, work: &Move, targets: &mut Vec<Arc<Target>>) -> Result<(), TaskError> {
    let (subject, plan) = (&work.subject, &work.plan);
    subject.confirm(vms).await?;
    let pools = subject.pools(vms).await?;
    let originals = originals(vms, work, &pools).await?;
    // Names the images that a crash of this node would leave behind.
    let names: Vec<String> = plan.images().into_iter().map(|(_, to)| to).collect();
    let event = stamped(&format!("copying disk {} to {}", plan.from.image, names.join(" and ")));
    let noted = vms.store.update_placement(&subject.vm, |placement| {
        placement.note(event.clone());
        Ok(())
    });
    noted.await?;
    for from in originals {
        let planned = plan.images().into_iter().find(|(image, _)| *image == from.image);
        let Some((_, image)) = planned else { continue };
        let format = if image == plan.to.image { plan.to.format } else { DiskFormat::Raw };
        let (pools, to) = (pools.clone(), DiskSpec { image, format, ..plan.to.clone() });
        targets.push(Arc::new(blocking(move || Target::create(&pools, &from, &to)).await??));
    }
    Ok(())
}

/// The disk, then the UEFI variables and TPM state if they follow it. A VM that never ran has none yet.
async fn originals(vms: &Vms, work: &Move, pools: &Pools) -> Result<Vec<Original>, Failure> {
    let (subject, from) = (&work.subject, work.plan.from.clone());
    let state: Vec<String> = work.plan.variables.iter().map(|(from, _)| from.clone()).collect();
    let (disk, state_paths) = if subject.running {
        let launch = vms.supervisor.launch_of(&subject.vm).await?;
        let paths = state.iter().map(|image| subject.path_in(&launch, image).map(Some));
        (subject.path_in(&launch, &from.image)?, paths.collect::<Result<Vec<_>, _>>()?)
    } else {
        let (pools, from, state) = (pools.clone(), from.clone(), state.clone());
        let find = move || -> Result<_, StorageError> {
            let paths = state.iter().map(|image| match pools.existing(image) {
                Err(StorageError::MissingImage { .. }) => Ok(None),
                found => found.map(Some),
            });
            let paths = paths.collect::<Result<Vec<_>, _>>()?;
            Ok((pools.boot_disk(&from)?, paths))
        };
        blocking(find).await??
    };
    let mut found = vec![Original { image: from.image, path: disk, format: from.format }];
    for (image, path) in state.into_iter().zip(state_paths) {
        found.extend(path.map(|path| Original { image, path, format: DiskFormat::Raw }));
    }
    Ok(found)
}
