//! The operation `vm disk move`.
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
use proto::record::DiskClaim;
use proto::v1::{MoveDiskRequest, MoveDisksRequest};
use proto::{DiskFormat, DiskSpec, Name, Reason, Revision, keys, parse_image};

use super::commit::{Move, NotCommitted};
use super::copy::{self, Original, Target};
use super::plan::Plan;
use super::{Subject, live};
use crate::access::Caller;
use crate::failure::Failure;
use crate::operation::{Begin, Kind, Operation, Resource};
use crate::reconcile::disk_moves::resolve;
use crate::storage::{Pools, StorageError};
use crate::task::{TaskError, TaskResult};
use crate::vms::copying::blocking;
use crate::vms::{Vms, cleanup};

/// Starts the task that moves a disk to another pool, and returns its ID. For the owner.
pub async fn move_disk(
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
    vms.operations.check_free(vm).await?;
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
    let copies = plan.images().into_iter().map(|(_, image)| Resource::NewImage { image }).collect();
    let begin = Begin::new(Kind::DiskMove, vm, &caller.user).of(subject.vm_id).making(copies);
    let begin = if subject.running { begin.temporary(vec![Resource::LiveCopy]) } else { begin };
    let (vms_, delete_source) = (vms.clone(), request.delete_source);
    let work = Move { subject, plan, user: caller.user.clone(), claims, delete_source };
    vms.operations
        .start(begin, move |op: Operation| async move { run(&vms_, &op, &work).await })
        .await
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
    let image = &plan.from.image;
    let Some((vm, snapshot)) = cleanup::snapshot_needing(&vms.store, image, None).await? else {
        return Ok(());
    };
    let cause = format!("disk `{image}` is part of snapshot `{snapshot}` of VM `{vm}`");
    Err(Failure::new(Reason::FailedPrecondition, cause)
        .with_remedy("delete that snapshot, or leave out `--delete-source`"))
}

async fn run(vms: &Vms, op: &Operation, work: &Move) -> TaskResult {
    let (vm, from, to) = (&work.subject.vm, &work.plan.from.image, &work.plan.to.image);
    // Again, now that the VM is locked.
    check_snapshots(vms, vm, &work.plan).await?;
    let mut targets = Vec::new();
    let moved = match work.subject.running {
        true => move_running(vms, op, work, &mut targets).await,
        false => move_stopped(vms, op, work, &mut targets).await,
    };
    let originals: Vec<_> = targets.iter().map(|it| it.moved.from_image.clone()).collect();
    blocking(move || drop(targets)).await?;
    match moved {
        Ok(()) => op.task().log(format!("{vm}: disk {from} is now {to}")),
        Err(Stopped::Undone(error)) => return Err(error),
        Err(Stopped::Pending(failure)) => return Err(failure.into()),
    }
    if !work.delete_source {
        for image in originals {
            op.task()
                .log(format!("kept {image}; delete it with `clusterctl image delete {image}`"));
        }
    }
    Ok(None)
}

/// Why a move has not finished.
enum Stopped {
    /// The VM keeps its disk, and the copies are of no use.
    Undone(TaskError),
    /// The commit may have happened.
    Pending(Failure),
}

impl From<TaskError> for Stopped {
    fn from(error: TaskError) -> Self {
        Self::Undone(error)
    }
}

/// Records the originals of `targets` for deletion after the commit. A file's identity changes with
/// each write, so the guest must have stopped writing to it.
async fn record_originals(
    vms: &Vms,
    op: &Operation,
    work: &Move,
    targets: &[Arc<Target>],
) -> Result<(), TaskError> {
    if work.delete_source {
        let (pools, mut originals) = (vms.store.open_pools(Consistency::Stale).await?, Vec::new());
        for target in targets {
            originals.extend(cleanup::old(&pools, &target.moved.from_image).await?);
        }
        op.afterwards("switching", originals).await?;
    }
    Ok(())
}

async fn move_stopped(
    vms: &Vms,
    op: &Operation,
    work: &Move,
    targets: &mut Vec<Arc<Target>>,
) -> Result<(), Stopped> {
    let _job = vms.jobs.begin(&work.subject.vm).await;
    create(vms, op, work, targets).await?;
    work.wait_in_sync(vms, op.task(), targets).await?;
    copy::copy_stopped(vms, op.task(), &work.subject, targets).await?;
    record_originals(vms, op, work, targets).await?;
    commit(vms, op, work, targets).await?;
    op.committed().await;
    Ok(())
}

async fn move_running(
    vms: &Vms,
    op: &Operation,
    work: &Move,
    targets: &mut Vec<Arc<Target>>,
) -> Result<(), Stopped> {
    let (vm, task) = (&work.subject.vm, op.task());
    // Not held during the copy: the VM must be able to stop, or to leave its node.
    let job = vms.jobs.begin(vm).await;
    create(vms, op, work, targets).await?;
    drop(job);
    work.wait_in_sync(vms, task, targets).await?;
    let images = targets.iter().map(|target| target.moved.clone()).collect();
    let pools = work.subject.pools(vms).await.map_err(TaskError::from)?;
    let is_volume =
        parse_image(&work.plan.from.image).is_ok_and(|(pool, _)| pools.block(&pool).is_some());
    if is_volume {
        // Not while the VM is paused: it runs the storage's programs.
        record_originals(vms, op, work, targets).await?;
    }
    let request = MoveDisksRequest {
        id: op.id().to_string(),
        images,
        ranges_follow: is_volume,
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
        Ok(job) => {
            let recorded =
                if is_volume { Ok(()) } else { record_originals(vms, op, work, targets).await };
            match recorded {
                Ok(()) => (commit(vms, op, work, targets).await, Some(job)),
                Err(error) => (Err(error.into()), Some(job)),
            }
        }
        Err(error) => (Err(error.into()), None),
    };
    if matches!(moved, Err(Stopped::Pending(_))) {
        return moved;
    }
    let resumed = resolve(&vms.supervisor, &vms.board, vm, &request, moved.is_ok()).await;
    if moved.is_ok() {
        op.committed().await;
    }
    match resumed {
        Err(failure) if moved.is_ok() => {
            let cause = format!("the move is committed, but the VM has not resumed yet: {failure}");
            let failure = Failure::new(failure.reason(), cause);
            Err(Stopped::Pending(failure.with_remedy_after("; ", "its node keeps trying")))
        }
        Err(failure) => {
            task.log(failure.to_string());
            moved
        }
        Ok(()) => {
            op.forget(|resource| *resource == Resource::LiveCopy);
            moved
        }
    }
}

async fn commit(
    vms: &Vms,
    op: &Operation,
    work: &Move,
    targets: &[Arc<Target>],
) -> Result<(), Stopped> {
    let vm = &work.subject.vm;
    op.point("copied");
    work.commit(vms, op, targets).await.map_err(|error| match error {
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
async fn create(
    vms: &Vms,
    op: &Operation,
    work: &Move,
    targets: &mut Vec<Arc<Target>>,
) -> Result<(), TaskError> {
    let (subject, plan) = (&work.subject, &work.plan);
    subject.confirm(vms).await?;
    let pools = subject.pools(vms).await?;
    let originals = originals(vms, work, &pools).await?;
    let pools = pools.making(&op.id().to_string());
    for from in originals {
        let planned = plan.images().into_iter().find(|(image, _)| *image == from.image);
        let Some((_, image)) = planned else { continue };
        let format = if image == plan.to.image { plan.to.format } else { DiskFormat::Raw };
        let (pools, to) = (pools.clone(), DiskSpec { image, format, ..plan.to.clone() });
        targets.push(Arc::new(blocking(move || Target::create(&pools, &from, &to)).await??));
        op.point("created");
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
