//! The task of `vm disk resize`.
//!
//! The image grows first, then the running VM's disk, then the document's `size`. So the document never promises more
//! than the image has, and the same size can be asked for again to finish an interrupted resize.

use cluster::{Consistency, Txn};
use proto::v1::ResizeDiskRequest;
use proto::{ByteSize, DiskFormat, DiskSpec, Name, Reason, keys, parse_image};

use super::{Subject, contended, edit_disk, find_disk, replace};
use crate::access::Caller;
use crate::documents::{Documents, quota, space};
use crate::failure::Failure;
use crate::storage::Pools;
use crate::store::events::stamped;
use crate::store::json;
use crate::task::{TaskContext, TaskResult};
use crate::vms::Vms;
use crate::vms::copying::{blocking, busy, parse};
use crate::vms::instant::resized::Before;

/// Refuses a size that exceeds the caller's quota. For the leader, while it holds the quota's turn.
pub(crate) async fn check_quota(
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
pub(crate) async fn resize_disk(
    vms: &Vms,
    caller: &Caller,
    vm: &Name,
    request: &ResizeDiskRequest,
) -> Result<String, Failure> {
    let (subject, document) = Subject::find(vms, vm).await?;
    crate::vms::template::refuse(&vms.store, vm, "have a disk resized").await?;
    let spec = parse(vm, &document)?;
    let disk = find_disk(&spec, &request.disk)?.clone();
    let is_sata = spec.bus_of(&disk) == proto::DiskBus::Sata;
    if disk.format != DiskFormat::Raw {
        let cause = format!("disk `{}` is a qcow2 image, and only raw disks can grow", disk.image);
        return Err(Failure::new(Reason::FailedPrecondition, cause)
            .with_remedy("move it to a block pool, which makes it raw, or add another disk"));
    }
    let growth = space::Growth {
        image: disk.image.clone(),
        node: vms.node_id,
        size_bytes: request.size_bytes,
        plus_size_of: request.relative.then(|| disk.image.clone()),
    };
    let warnings = space::admit(&vms.store, &vms.peers, vms.timing, vec![growth]).await?.warnings;
    let copying = vms.copies.try_begin(vm).ok_or_else(|| busy(vm))?;
    let (vms_, request, user) = (vms.clone(), request.clone(), caller.user.clone());
    vms.tasks.start("vm.disk-resize", vm.as_str(), &caller.user, move |task| async move {
        let _copying = copying;
        for warning in warnings {
            task.log(format!("warning: {warning}"));
        }
        run(&vms_, &task, &subject, (disk, is_sata), request, &user).await
    })
}

async fn run(
    vms: &Vms,
    task: &TaskContext,
    subject: &Subject,
    (disk, is_sata): (DiskSpec, bool),
    request: ResizeDiskRequest,
    user: &str,
) -> TaskResult {
    let (vm, image) = (&subject.vm, disk.image.clone());
    let _job = vms.jobs.begin(vm).await;
    subject.confirm(vms).await?;
    let path = match subject.running {
        true => Some(subject.path_in(&vms.supervisor.launch_of(vm).await?, &image)?),
        false => None,
    };
    let (pools, running) = (subject.pools(vms).await?, subject.running);
    let (store, name) = (vms.store.clone(), vm.clone());
    let resize = move || {
        let before = if running { None } else { Before::read(&store, &pools, &name, &disk.image) };
        let size = grow(&pools, &disk, &request, running)?;
        if let Some(before) = before {
            before.carry(&store, &pools, &name, &disk.image);
        }
        Ok::<_, Failure>(size)
    };
    let size = blocking(resize).await??;
    let told = async {
        if let Some(path) = &path {
            vms.supervisor.grow_disk(vm, path, size.0).await?;
        }
        let said = commit(vms, subject, &image, size, user).await?;
        if running {
            vms.supervisor.note_disk_size(vm, &image, said)?;
        }
        Ok::<(), Failure>(())
    };
    told.await.map_err(|failure| {
        let cause = format!("`{image}` has grown, but VM `{vm}` was not updated: {failure}");
        Failure::new(failure.reason(), cause)
            .with_remedy_after("; ", format!("run `clusterctl vm disk resize {vm} {image} {size}`"))
    })?;
    let first = if running && is_sata { "reboot the guest, then" } else { "now" };
    task.log(format!("{vm}: disk {image} has {size}; {first} grow its partition and file system"));
    Ok(None)
}

/// Grows the image, and returns its size.
fn grow(
    pools: &Pools,
    disk: &DiskSpec,
    request: &ResizeDiskRequest,
    running: bool,
) -> Result<ByteSize, Failure> {
    if !running {
        // A VM that never ran may have no image yet.
        pools.boot_disk(disk)?;
    }
    let is_device = parse_image(&disk.image).is_ok_and(|(pool, _)| pools.block(&pool).is_some());
    let size = new_size(&disk.image, pools.disk_size(&disk.image)?, request, is_device)?;
    pools.grow_disk(&disk.image, size)?;
    Ok(ByteSize(size))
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
async fn commit(
    vms: &Vms,
    subject: &Subject,
    image: &str,
    size: ByteSize,
    user: &str,
) -> Result<Option<ByteSize>, Failure> {
    let vm = &subject.vm;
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
        if vms.store.cluster().txn(txn).await?.committed() {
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
