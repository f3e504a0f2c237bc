//! The new images of a disk move: creating them, filling them, deleting them.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster::Consistency;
use proto::v1::{MoveDisksRequest, MovedImage};
use proto::{ByteSize, DiskFormat, DiskSpec, Name, Reason, parse_image};
use vmm_core::virtio::{Image, ImageError, ImageTransfer, open_undelegated};

use super::Subject;
use crate::failure::Failure;
use crate::storage::{Pools, StorageError};
use crate::task::vm_lock::Job;
use crate::task::{TaskContext, TaskError};
use crate::vms::Vms;
use crate::vms::copying::blocking;

const PROGRESS_EVERY: Duration = Duration::from_millis(250);

/// An image that is to be copied.
#[derive(Debug, Clone)]
pub(super) struct Original {
    pub(super) image: String,
    pub(super) path: PathBuf,
    pub(super) format: DiskFormat,
}

/// An image that the move has created.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) moved: MovedImage,
    pub(super) size_bytes: u64,
    from_format: DiskFormat,
    /// Keeps a volume attached, and tells the file from another of the same name.
    file: File,
}

impl Target {
    /// Creates the empty image `to`, of the original's size. Never replaces an image.
    pub(super) fn create(pools: &Pools, from: &Original, to: &DiskSpec) -> Result<Self, Failure> {
        let size_bytes = open(&from.path, from.format, true)?.sectors() * 512;
        check_room(pools, from, &to.image)?;
        let qcow2 = to.format == DiskFormat::Qcow2;
        let path = if qcow2 {
            check_free(pools, &to.image)?;
            pools.boot_disk(&DiskSpec { size: Some(ByteSize(size_bytes)), ..to.clone() })?
        } else {
            pools.create_disk(&to.image, size_bytes)?
        };
        let file = open_undelegated(File::options().read(true), &path);
        let file = file.map_err(StorageError::io("opening", &path))?;
        let moved = MovedImage {
            from_image: from.image.clone(),
            from_path: from.path.display().to_string(),
            to_image: to.image.clone(),
            to_path: path.display().to_string(),
            qcow2,
        };
        Ok(Self { moved, size_bytes, from_format: from.format, file })
    }

    /// Nothing keeps a user from deleting an image before a document names it.
    pub(super) fn check_exists(&self) -> Result<(), Failure> {
        let id = |found: fs::Metadata| (found.dev(), found.ino());
        let (own, named) =
            (self.file.metadata().map(id), fs::metadata(&self.moved.to_path).map(id));
        if own.is_ok_and(|own| named.is_ok_and(|named| own == named)) {
            return Ok(());
        }
        let cause = format!("the copy `{}` was deleted during the move", self.moved.to_image);
        Err(Failure::new(Reason::Conflict, cause).with_remedy("try again"))
    }

    fn transfer(&self) -> Result<ImageTransfer, Failure> {
        let source = open(Path::new(&self.moved.from_path), self.from_format, true)?;
        source.lock().map_err(unusable)?;
        let format = if self.moved.qcow2 { DiskFormat::Qcow2 } else { DiskFormat::Raw };
        let target = open(Path::new(&self.moved.to_path), format, false)?;
        ImageTransfer::new(Arc::new(source), target).map_err(copy_failed)
    }
}

fn open(path: &Path, format: DiskFormat, readonly: bool) -> Result<Image, Failure> {
    Image::open(path, readonly).and_then(|image| image.with_format(format)).map_err(unusable)
}

fn unusable(error: ImageError) -> Failure {
    let source = std::error::Error::source(&error).map(|source| format!(": {source}"));
    Failure::new(Reason::ImageUnusable, format!("{error}{}", source.unwrap_or_default()))
}

fn copy_failed(error: io::Error) -> Failure {
    let is_full = error.kind() == io::ErrorKind::StorageFull;
    Failure::new(if is_full { Reason::StorageFull } else { Reason::CopyFailed }, error)
}

/// Fails if there is an image of this name.
pub(super) fn check_free(pools: &Pools, image: &str) -> Result<(), Failure> {
    match pools.existing(image) {
        Err(StorageError::MissingImage { .. }) => Ok(()),
        Err(error) => Err(error.into()),
        Ok(_) => Err(Failure::new(Reason::ImageExists, format!("image `{image}` already exists"))
            .with_remedy(format!(
                "if an earlier move left it there, delete it with `clusterctl image delete {image}`; \
                 otherwise choose another name with `--name`"
            ))),
    }
}

/// A sparse file is created whatever its pool has free. Block pools check for themselves.
fn check_room(pools: &Pools, from: &Original, image: &str) -> Result<(), Failure> {
    let (pool, _) = parse_image(image).map_err(StorageError::from)?;
    if pools.block(&pool).is_some() {
        return Ok(());
    }
    let found = fs::metadata(&from.path).map_err(StorageError::io("reading", &from.path))?;
    let (needed, free) =
        (found.blocks().saturating_mul(512), pools.open(&pool)?.usage()?.free_bytes);
    if needed <= free {
        return Ok(());
    }
    let (from, needed, free) = (&from.image, needed >> 20, free >> 20);
    let cause = format!("`{from}` takes {needed} MiB, but pool `{pool}` has {free} MiB free");
    Err(Failure::new(Reason::StorageFull, cause)
        .with_remedy("free some space, or choose another pool"))
}

/// Copies the images of a stopped VM. Ends early if the VM is started.
pub(super) async fn copy_stopped(
    vms: &Vms,
    task: &Arc<TaskContext>,
    subject: &Subject,
    targets: &[Arc<Target>],
) -> Result<(), TaskError> {
    for target in targets {
        let (target, task_) = (Arc::clone(target), Arc::clone(task));
        let (board, subject) = (vms.board.clone(), subject.clone());
        let copy = move || -> Result<(), Failure> {
            let transfer = target.transfer()?;
            let pages = transfer.used_pages();
            let (mut done, total) = (0, ImageTransfer::bytes_of(&pages));
            let mut copied = |bytes: u64| -> io::Result<()> {
                done += bytes;
                task_.progress("copying", done, total);
                if board.get(&subject.vm).is_some_and(|it| it.value.generation > subject.generation)
                {
                    return Err(io::Error::other("the VM was started or moved during the copy"));
                }
                if task_.cancel().is_cancelled() {
                    Err(io::Error::other("cancelled"))
                } else {
                    Ok(())
                }
            };
            transfer.copy(&pages, true, &mut copied).map_err(copy_failed)
        };
        let copied = blocking(copy).await?;
        if task.cancel().is_cancelled() {
            return Err(TaskError::Cancelled);
        }
        copied?;
    }
    Ok(())
}

/// Has the VM's process copy the images. Afterwards the VM is paused; after an error it may be.
pub(super) async fn copy_running(
    vms: &Vms,
    task: &TaskContext,
    vm: &Name,
    request: &MoveDisksRequest,
) -> Result<(), TaskError> {
    // Until the process has taken the files: a hot-plug would send others by the same socket.
    let mut job: Option<Job> = Some(vms.jobs.begin(vm).await);
    let moving = vms.supervisor.move_disks(vm, request);
    let watching = async {
        while !task.cancel().is_cancelled() {
            tokio::time::sleep(PROGRESS_EVERY).await;
            let Ok(Some(now)) = vms.supervisor.disk_move(vm).await else { continue };
            if now.request.is_some() {
                drop(job.take());
                task.progress("copying", now.copied_bytes, now.total_bytes);
            }
        }
    };
    tokio::select! {
        moved = moving => moved.map_err(TaskError::from),
        () = watching => Err(TaskError::Cancelled),
    }
}

/// Fails if the document of any VM names the image.
pub(super) async fn check_unused(vms: &Vms, image: &str) -> Result<(), Failure> {
    let accesses = BTreeSet::from([(image.to_owned(), true), (image.to_owned(), false)]);
    let users = vms.store.image_users(&accesses, Consistency::Linearizable).await?;
    match users.first() {
        None => Ok(()),
        Some(vm) => Err(Failure::new(Reason::InUse, format!("VM `{vm}` uses `{image}`"))),
    }
}

/// Deletes an image, unless a VM uses it.
pub(super) async fn delete_unused(vms: &Vms, image: &str) -> Result<(), Failure> {
    check_unused(vms, image).await?;
    let (pools, image) = (vms.store.open_pools(Consistency::Stale).await?, image.to_owned());
    let delete = move || -> Result<(), StorageError> {
        let (pool, name) = parse_image(&image)?;
        pools.open(&pool)?.delete(name)
    };
    blocking(delete).await?.map_err(Failure::from)
}
