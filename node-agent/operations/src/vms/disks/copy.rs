//! The new images of a disk move: creating and filling them.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cluster::Consistency;
use proto::record::PoolKind;
use proto::v1::MovedImage;
use proto::{ByteSize, DiskFormat, DiskSpec, Reason, parse_image};
use vmm_core::virtio::{Image, ImageError, ImageTransfer, open_undelegated};

use super::{Subject, live};
use crate::failure::Failure;
use crate::storage::{Pools, StorageError, space};
use crate::task::{TaskContext, TaskError};
use crate::vms::Vms;
use crate::vms::copying::blocking;

/// A copy checks its pool's reserve after so many bytes.
const CHECK_BYTES: u64 = 16 << 20;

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
                "choose another name with `--name`, or delete it with `clusterctl image delete {image}`"
            ))),
    }
}

/// What a copy may still take in the pool of `image`. `None`: the pool's driver checks for itself.
fn spare_bytes(pools: &Pools, image: &str) -> Result<Option<u64>, StorageError> {
    let (pool, _) = parse_image(image)?;
    let kept = match pools.block(&pool) {
        None => space::reserve_bytes,
        Some(it)
            if it.spec.is_thin() || matches!(it.spec.kind, PoolKind::LvmThin | PoolKind::Zfs) =>
        {
            space::watermark_bytes
        }
        Some(_) => return Ok(None),
    };
    let usage = pools.open(&pool)?.usage()?;
    Ok(Some(usage.free_bytes.saturating_sub(kept(usage.capacity_bytes))))
}

fn no_room(cause: String) -> Failure {
    Failure::new(Reason::StorageFull, cause).with_remedy("free some space, or choose another pool")
}

/// A sparse image is created whatever its pool has free. A device whose driver cannot find its data
/// counts as empty here, and is left to [`check_reserve`].
fn check_room(pools: &Pools, from: &Original, image: &str) -> Result<(), Failure> {
    let Some(spare) = spare_bytes(pools, image)? else { return Ok(()) };
    let needed = match pools.data_ranges(&from.image) {
        Ok(Some(ranges)) => ranges.iter().map(|range| range.end - range.start).sum(),
        _ => {
            fs::metadata(&from.path).map_err(StorageError::io("reading", &from.path))?.blocks()
                * 512
        }
    };
    if needed <= spare {
        return Ok(());
    }
    let (from, needed, spare) = (&from.image, needed.div_ceil(1 << 20), spare >> 20);
    Err(no_room(format!(
        "`{from}` takes {needed} MiB, but the pool of `{image}` has {spare} MiB free above its reserve"
    )))
}

/// Fails once the pool of `image` has only its reserve left. Cheap enough to call during a copy.
pub(super) fn check_reserve(pools: &Pools, image: &str) -> Result<(), Failure> {
    let (pool, name) = parse_image(image).map_err(StorageError::from)?;
    match pools.block(&pool) {
        Some(pool) => space::shortage(&pool, name)
            .map_or(Ok(()), |why| Err(Failure::new(Reason::StorageFull, why))),
        None if spare_bytes(pools, image)? == Some(0) => {
            Err(no_room(format!("pool `{pool}` is full, except for its reserve")))
        }
        None => Ok(()),
    }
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
        let pools = subject.pools(vms).await?;
        let (board, subject) = (vms.board.clone(), subject.clone());
        let copy = move || -> Result<(), Failure> {
            let transfer = target.transfer()?;
            let mut pages = transfer.used_pages();
            ImageTransfer::keep_ranges(
                &mut pages,
                &live::data_bounds(&pools, &target.moved.from_image),
            );
            let (mut done, total) = (0, ImageTransfer::bytes_of(&pages));
            let mut copied = |bytes: u64| -> io::Result<()> {
                done += bytes;
                if done % CHECK_BYTES < bytes {
                    check_reserve(&pools, &target.moved.to_image)
                        .map_err(|it| io::Error::new(io::ErrorKind::StorageFull, it.to_string()))?;
                }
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

/// Fails if the document of any VM names the image.
pub(super) async fn check_unused(vms: &Vms, image: &str) -> Result<(), Failure> {
    let accesses = BTreeSet::from([(image.to_owned(), true), (image.to_owned(), false)]);
    let users = vms.store.image_users(&accesses, Consistency::Linearizable).await?;
    match users.first() {
        None => Ok(()),
        Some(vm) => Err(Failure::new(Reason::InUse, format!("VM `{vm}` uses `{image}`"))),
    }
}
