//! The operation `vm disk resize`.
//!
//! A disk cannot shrink, so the operation commits to the new size first. Then the image grows, then the running VM's
//! disk, then the document's `size`. Each of these can be repeated, and the document never promises more than the
//! image has.

use cluster::{Consistency, Txn};
use proto::v1::ResizeDiskRequest;
use proto::{ByteSize, DiskFormat, DiskSpec, Name, Reason, keys, parse_image};

use super::{Subject, contended, edit_disk, find_disk, replace};
use crate::access::Caller;
use crate::documents::{Documents, quota, space};
use crate::failure::Failure;
use crate::operation::{Begin, Cleaned, Cleanup, Kind, Operation, Resource};
use crate::store::events::stamped;
use crate::store::json;
use crate::task::TaskResult;
use crate::vms::Vms;
use crate::vms::copying::{blocking, parse};
use crate::vms::instant::resized::Before;

/// Refuses a size that exceeds the caller's quota.
pub async fn check_quota(
    vms: &Vms,
    documents: &Documents,
    caller: &Caller,
    vm: &Name,
    request: &ResizeDiskRequest,
) -> Result<(), Failure> {
    let document = vms.store.document(vm, Consistency::Linearizable).await?;
    let spec = parse(vm, &document.ok_or_else(|| Failure::vm_not_found(vm))?.value)?;
    let disk = find_disk(&spec, &request.disk)?;
    quota::admit_resize(documents, caller, (vm, disk), (request.size_bytes, request.relative)).await
}

/// Starts the task that grows a disk, and returns its ID. For the owner.
pub async fn resize_disk(
    vms: &Vms,
    documents: &Documents,
    caller: &Caller,
    vm: &Name,
    request: &ResizeDiskRequest,
) -> Result<String, Failure> {
    let (subject, document) = Subject::find(vms, vm).await?;
    crate::vms::template::refuse(&vms.store, vm, "have a disk resized").await?;
    let spec = parse(vm, &document)?;
    let disk = find_disk(&spec, &request.disk)?.clone();
    if disk.format != DiskFormat::Raw {
        let cause = format!("disk `{}` is a qcow2 image, and only raw disks can grow", disk.image);
        return Err(Failure::new(Reason::FailedPrecondition, cause)
            .with_remedy("move it to a block pool, which makes it raw, or add another disk"));
    }
    if caller.scope().is_some_and(|scope| scope.quota.disk_bytes.is_some()) {
        check_quota(vms, documents, caller, vm, request).await?;
    }
    let growth = space::Growth {
        image: disk.image.clone(),
        node: vms.node_id,
        size_bytes: request.size_bytes,
        plus_size_of: request.relative.then(|| disk.image.clone()),
    };
    let warnings = space::admit(&vms.store, &vms.peers, vec![growth]).await?.warnings;
    let begin = Begin::new(Kind::Resize, vm, &caller.user).of(subject.vm_id);
    let (vms_, request) = (vms.clone(), request.clone());
    let (documents, caller) = (documents.clone(), caller.for_new_request());
    let work = move |op: Operation| async move {
        for warning in warnings {
            op.task().log(format!("warning: {warning}"));
        }
        Box::pin(decide(&vms_, (&documents, &caller), &op, &subject, disk, request)).await
    };
    vms.operations.start(begin, work).await
}

/// Commits to the absolute size. [`finish_resize`] does the rest.
async fn decide(
    vms: &Vms,
    (documents, caller): (&Documents, &Caller),
    op: &Operation,
    subject: &Subject,
    disk: DiskSpec,
    request: ResizeDiskRequest,
) -> TaskResult {
    let (vm, image) = (&subject.vm, disk.image.clone());
    let job = vms.jobs.begin(vm).await;
    subject.confirm(vms).await?;
    let (pools, running) = (subject.pools(vms).await?, subject.running);
    let counted = disk.clone();
    let measure = move || -> Result<u64, Failure> {
        if !running {
            // A VM that never ran may have no image yet.
            pools.boot_disk(&disk)?;
        }
        let is_device =
            parse_image(&disk.image).is_ok_and(|(pool, _)| pools.block(&pool).is_some());
        new_size(&disk.image, pools.disk_size(&disk.image)?, &request, is_device)
    };
    if running {
        subject.path_in(&vms.supervisor.launch_of(vm).await?, &image)?;
    }
    let size_bytes = blocking(measure).await??;
    drop(job);
    let holder = keys::operation(op.id());
    quota::reserve(documents, caller, &holder, (vm, &counted), size_bytes).await?;
    op.afterwards("growing", vec![Resource::Resize { image, size_bytes }]).await?;
    if op.commit(Txn::new()).await? { Ok(None) } else { Err(contended(vm).into()) }
}

/// Grows the image, the running VM's disk and the document's `size`. Idempotent.
pub async fn finish_resize(
    vms: &Vms,
    cleanup: &Cleanup,
    image: &str,
    size_bytes: u64,
) -> Result<Cleaned, Failure> {
    let vm = &cleanup.vm;
    let _job = vms.jobs.begin(vm).await;
    let placement = vms.store.placement(vm).await?.map(|it| it.value);
    let Some(placement) = placement.filter(|it| Some(it.vm_id) == cleanup.vm_id) else {
        return Ok(Cleaned::Failed(Failure::vm_not_found(vm)));
    };
    let again = format!("run `clusterctl vm disk resize {vm} {image} {}`", ByteSize(size_bytes));
    if placement.owner != vms.node_id {
        let cause = format!("VM `{vm}` moved to another node during the resize");
        // The recovery runs on the new owner.
        return Err(Failure::new(Reason::Conflict, cause));
    }
    let subject = Subject::of(vms, vm, &placement)?;
    if subject.running && vms.supervisor.get(vm).is_none() {
        // The node has rebooted, and the placement does not say so yet.
        return Err(Failure::new(Reason::WrongState, format!("VM `{vm}` has no process")));
    }
    let spec = parse(vm, &subject.document(vms).await?.value)?;
    let advice = match find_disk(&spec, image) {
        Ok(disk) if disk.mount.is_some() => "its file system grows by itself",
        Ok(disk) if subject.running && spec.bus_of(disk) == proto::DiskBus::Sata => {
            "reboot the guest, then grow its partition and file system"
        }
        Ok(_) => "now grow its partition and file system",
        Err(failure) => return Ok(Cleaned::Failed(failure)),
    };
    let size = match grow(vms, &subject, image, size_bytes).await {
        Ok(size) => size,
        // After a restart, a pool takes a while to become usable.
        Err(failure) if cleanup.recovering && is_transient(&failure) => return Err(failure),
        Err(failure) => return Ok(Cleaned::Failed(failure)),
    };
    cleanup.point("grown");
    if let Err(failure) = update_vm(vms, cleanup, &subject, image, size).await {
        let cause = format!("`{image}` has grown, but VM `{vm}` was not updated: {failure}");
        let failure = Failure::new(failure.reason(), cause);
        return match is_transient(&failure) {
            true => Err(failure),
            false => Ok(Cleaned::Failed(failure.with_remedy_after("; ", again))),
        };
    }
    cleanup.task.log(format!("{vm}: disk {image} has {size}; {advice}"));
    Ok(Cleaned::Done)
}

fn is_transient(failure: &Failure) -> bool {
    matches!(
        failure.reason(),
        Reason::NoQuorum
            | Reason::LeaderChanging
            | Reason::OutcomeUnknown
            | Reason::Unavailable
            | Reason::StorageUnavailable
            | Reason::Conflict
            | Reason::WrongState
            | Reason::DiskDegraded
            | Reason::NodeUnreachable
    )
}

/// Grows the image, and returns its size.
async fn grow(
    vms: &Vms,
    subject: &Subject,
    image: &str,
    size_bytes: u64,
) -> Result<ByteSize, Failure> {
    let (pools, running) = (subject.pools(vms).await?, subject.running);
    let (store, vm, image) = (vms.store.clone(), subject.vm.clone(), image.to_owned());
    let resize = move || -> Result<ByteSize, Failure> {
        let before = if running { None } else { Before::read(&store, &pools, &vm, &image) };
        let size_bytes = size_bytes.max(pools.disk_size(&image)?);
        pools.grow_disk(&image, size_bytes)?;
        if let Some(before) = before {
            before.carry(&store, &pools, &vm, &image);
        }
        Ok(ByteSize(size_bytes))
    };
    blocking(resize).await?
}

async fn update_vm(
    vms: &Vms,
    cleanup: &Cleanup,
    subject: &Subject,
    image: &str,
    size: ByteSize,
) -> Result<(), Failure> {
    let vm = &subject.vm;
    if subject.running {
        let path = subject.path_in(&vms.supervisor.launch_of(vm).await?, image)?;
        vms.supervisor.grow_disk(vm, &path, size.0).await?;
    }
    let written = write_size(vms, cleanup, subject, image, size).await?;
    if subject.running {
        vms.supervisor.note_disk_size(vm, image, written)?;
    }
    Ok(())
}

fn new_size(
    image: &str,
    present: u64,
    request: &ResizeDiskRequest,
    is_device: bool,
) -> Result<u64, Failure> {
    let refuse = |cause: String, remedy: String| {
        Err(Failure::new(Reason::InvalidArgument, cause).with_remedy(remedy))
    };
    let base = if request.relative { present } else { 0 };
    let size = base.checked_add(request.size_bytes).filter(|size| i64::try_from(*size).is_ok());
    let Some(size) = size else {
        return refuse(
            format!("disk `{image}` cannot be that large"),
            "give a smaller size".into(),
        );
    };
    if size < present {
        let cause = format!("disk `{image}` has {} and cannot shrink", ByteSize(present));
        return refuse(cause, "give a larger size, or +SIZE to add to it".into());
    }
    // An open block device is cached in blocks of up to a page, and a partial last block cannot be reached.
    let unit: u64 = if is_device { 4096 } else { 512 };
    if size != present && !size.is_multiple_of(unit) {
        let cause = format!("disk `{image}` cannot have {size} bytes");
        return refuse(cause, format!("its size must be a multiple of {unit} bytes"));
    }
    Ok(size)
}

/// Updates the disk's `size` in the document, and returns it. A disk without one gets none: with a `size`, a missing
/// image would be replaced by an empty one.
async fn write_size(
    vms: &Vms,
    cleanup: &Cleanup,
    subject: &Subject,
    image: &str,
    size: ByteSize,
) -> Result<Option<ByteSize>, Failure> {
    let (vm, user) = (&subject.vm, cleanup.user.as_str());
    cluster::retry_cas!(contended(vm), {
        let mut placement = subject.confirm(vms).await?;
        let document = subject.document(vms).await?;
        let (text, spec) =
            edit_disk(vm, &document.value, image, |disk| replace(disk, "size", &size.to_string()))?;
        placement.value.note(stamped(&format!("disk {image} resized to {size} by {user}")));
        let mut txn = Txn::new()
            .by(user)
            .if_revision(keys::vm_document(vm), document.revision)
            .if_revision(keys::placement(vm), placement.revision)
            .put(keys::placement(vm), json(&placement.value));
        if text != document.value {
            txn = txn.put(keys::vm_document(vm), text);
        }
        if vms.store.cluster().txn(cleanup.guard(txn)).await?.committed() {
            return Ok(spec
                .disks
                .iter()
                .find(|disk| disk.image == image)
                .and_then(|disk| disk.size));
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_only_grows_by_whole_sectors() {
        let size = |size_bytes, relative, is_device| {
            let request =
                ResizeDiskRequest { size_bytes, relative, ..ResizeDiskRequest::default() };
            new_size("p/a", 8192, &request, is_device).ok()
        };
        assert_eq!(size(512, true, false), Some(8704));
        assert_eq!(size(8192, false, true), Some(8192), "an interrupted resize is repeated");
        assert_eq!(size(4096, false, false), None);
        assert_eq!(size(100, true, false), None);
        assert_eq!(size(512, true, true), None);
        assert_eq!(size(u64::MAX - 511, true, false), None);
    }
}
