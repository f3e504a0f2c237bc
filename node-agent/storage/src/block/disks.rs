//! The disks of VMs in a block pool: attached, created, or converted from an imported file.
//!
//! The agent and a VM process use a device through the same page cache, which the kernel drops when
//! the device is last closed. So the agent keeps no device open longer than it copies.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use proto_internal::Reason;
use proto_types::{DiskFormat, DiskSpec};
use vmm_core::virtio::Image;

use super::attachments::{Hold, Turn};
use super::{BlockPool, Hint, Role, Staged, User, activation};
use crate::directory::{copy_in_use, length};
use crate::driver::{Disks, Volumes};
use crate::{ImageKind, StorageError, claims};

type Result<T> = std::result::Result<T, StorageError>;

/// What a missing volume begins with.
#[derive(Debug, Clone, Copy)]
pub(super) struct Initial<'a> {
    size_bytes: u64,
    /// Its first bytes. The rest is zeros.
    head: &'a [u8],
}

impl BlockPool {
    pub(super) fn user(&self, name: &str) -> Result<&User> {
        self.user.as_ref().ok_or_else(|| {
            let image = self.context.reference(name);
            let message = format!(
                "disk `{image}` is a volume, which only its VM can use: clone the VM instead"
            );
            StorageError::refused(Reason::UnsupportedByPool, message)
        })
    }

    /// Attaches an existing volume.
    pub(super) fn attach(&self, name: &str, user: &User) -> Result<Hold> {
        activation::activate(&self.context)?;
        let turn = Turn::of_volume(&self.context, name)?;
        self.check_complete(name, user)?;
        turn.attach(user)
    }

    pub(super) fn stage(
        &self,
        name: &str,
        size_bytes: u64,
        data_bytes: Option<u64>,
    ) -> Result<Box<dyn Staged>> {
        activation::activate(&self.context)?;
        let data_bytes = data_bytes.or(self.hint.data_bytes);
        self.driver.stage(name, size_bytes, &Hint { data_bytes, ..self.hint.clone() })
    }

    /// A disk that is only read stays the file that it was imported as.
    pub(super) fn readable(&self, name: &str, user: &User) -> Result<PathBuf> {
        activation::activate(&self.context)?;
        if self.driver.volume(name)?.is_none() {
            return self.files.local(name);
        }
        Ok(self.attach(name, &User { role: Role::Reader, ..user.clone() })?.device.clone())
    }

    /// Attaches a volume for its writer. Only the VM's owner creates a missing one.
    pub(super) fn writable(&self, name: &str, initial: Option<Initial<'_>>) -> Result<Hold> {
        self.check_name(name)?;
        let user = self.user(name)?;
        activation::activate(&self.context)?;
        let turn = Turn::of_volume(&self.context, name)?;
        self.check_complete(name, user)?;
        // The version of the file that the volume supersedes. The name may be imported again meanwhile.
        let mut superseded = self.files.path(name).exists().then(|| self.files.identity(name));
        // Asking first whether the volume exists would start one more program during a failover.
        let attached = match turn.attach(user) {
            Err(_) if matches!(self.driver.volume(name), Ok(None)) => {
                match (user.role, self.files.info(name)?, initial) {
                    (Role::Owner, Some(info), _) => {
                        let copied = self.convert(name, &info.kind, initial)?;
                        superseded = Some(Ok(Some(copied)));
                    }
                    (Role::Owner, None, Some(initial)) => self.create(name, initial)?,
                    _ => return Err(self.files.missing(name)),
                }
                turn.attach(user)?
            }
            attached => attached?,
        };
        // The volume is durable by now. After a crash, the next start removes the file.
        if let Some(identity) = superseded
            && let Err(error) = identity.and_then(|it| self.files.remove_if(name, it.as_deref()))
        {
            let image = self.context.reference(name);
            tracing::warn!(%image, "cannot remove the imported file of this volume: {error}");
        }
        Ok(attached)
    }

    fn create(&self, name: &str, initial: Initial<'_>) -> Result<()> {
        let staged = self.stage(name, initial.size_bytes, None)?;
        let written = staged.file().write_all_at(initial.head, 0);
        written.map_err(StorageError::io("writing", self.context.reference(name)))?;
        staged.commit()
    }

    /// The volume gets its full size at once: a replicated one cannot grow while it is synchronized.
    /// Returns the identity of the file that was copied.
    fn convert(&self, name: &str, kind: &str, initial: Option<Initial<'_>>) -> Result<String> {
        self.check_kind(name, kind, ImageKind::Disk)?;
        let identity = self.files.identity(name)?.ok_or_else(|| self.files.missing(name))?;
        let path = self.files.local(name)?;
        let size_bytes = self.check_length(name, &path, 0)?;
        let file = File::open(&path).map_err(StorageError::io("opening", &path))?;
        let blank = initial.filter(|initial| initial.head.is_empty());
        let data_bytes = file.metadata().ok().map(|found| found.blocks().saturating_mul(512));
        let capacity_bytes = size_bytes.max(blank.map_or(0, |it| it.size_bytes));
        let room = self.room_for_copy(name, capacity_bytes, data_bytes)?;
        let staged = self.stage(name, capacity_bytes, data_bytes)?;
        let image = self.context.reference(name);
        tracing::info!(%image, "copying the imported file to a volume");
        let copied = copy_in_use(&file, staged.file(), size_bytes, true, &mut |piece| {
            room.count_data(piece);
            room.check(staged.file())
        });
        // The commit syncs too, but a long sync must not come between the check and the commit.
        let synced = copied.and_then(|()| staged.file().sync_all());
        synced.map_err(|error| {
            let failed = StorageError::io("creating the volume", image.clone());
            error.downcast::<StorageError>().unwrap_or_else(failed)
        })?;
        if self.files.identity(name)?.as_ref() != Some(&identity) {
            let message = format!(
                "image `{image}` was deleted or replaced while it was copied to a volume: check \
                 `clusterctl image list` and try again"
            );
            return Err(StorageError::refused(Reason::Conflict, message));
        }
        staged.commit().map(|()| identity)
    }

    /// A writable disk with a `size`: created if it never existed, and grown unless it was cut off.
    fn sized_disk(&self, name: &str, size_bytes: u64, had_bytes: Option<u64>) -> Result<PathBuf> {
        let initial = had_bytes.is_none().then_some(Initial { size_bytes, head: &[] });
        let attached = self.writable(name, initial).map_err(|error| match error {
            StorageError::MissingImage { image, .. } if had_bytes.is_some() => claims::lost(&image),
            other => other,
        })?;
        let found_bytes = length_at(&attached.device)?;
        let is_whole = found_bytes >= had_bytes.unwrap_or(0);
        if found_bytes < size_bytes && is_whole && self.user(name)?.role == Role::Owner {
            let _turn = Turn::of_volume(&self.context, name)?;
            self.check_still_owner(name)?;
            self.driver.grow(name, size_bytes)?;
        }
        self.check_length(name, &attached.device, size_bytes)?;
        Ok(attached.device.clone())
    }

    /// A start or a hot-plug that has timed out continues in its thread, perhaps after the VM has
    /// moved. Growing a shared LV writes zeros, which could overwrite the guest's data by then.
    fn check_still_owner(&self, name: &str) -> Result<()> {
        if !self.context.spec.kind.capabilities().shared {
            return Ok(());
        }
        let vm = &self.user(name)?.vm;
        let placement = self.context.placement(vm)?;
        if placement.is_none_or(|(placement, _)| placement.owner == self.context.me()) {
            return Ok(());
        }
        let message =
            format!("this node does not own VM `{vm}` any more: see `clusterctl vm show {vm}`");
        Err(StorageError::refused(Reason::Conflict, message))
    }

    /// Returns the length, which must be whole sectors and at least `size_bytes`.
    fn check_length(&self, name: &str, path: &Path, size_bytes: u64) -> Result<u64> {
        let found_bytes = length_at(path)?;
        if found_bytes < size_bytes || !found_bytes.is_multiple_of(512) {
            let (image, path) = (self.context.reference(name), path.to_owned());
            return Err(StorageError::DiskLength { image, path, found_bytes, size_bytes });
        }
        Ok(found_bytes)
    }

    pub(super) fn only_raw(&self, name: &str) -> StorageError {
        let (image, kind) = (self.context.reference(name), self.context.spec.kind.word());
        let message = format!(
            "disk `{image}` cannot be a writable qcow2 image: a pool of kind `{kind}` has raw disks only; \
             import it as a raw disk, and leave `format` out of the VM's document"
        );
        StorageError::refused(Reason::UnsupportedByPool, message)
    }
}

fn length_at(path: &Path) -> Result<u64> {
    File::open(path).and_then(|file| length(&file)).map_err(StorageError::io("reading", path))
}

impl Disks for BlockPool {
    fn create_disk(&self, name: &str, size_bytes: u64) -> Result<PathBuf> {
        let turn = Turn::of_volume(&self.context, name)?;
        activation::activate(&self.context)?;
        self.check_vacant(name)?;
        self.create(name, Initial { size_bytes, head: &[] })?;
        let Some(user) = &self.user else { return Ok(self.placeholder(name)) };
        let attached = turn.attach(user).inspect_err(|_| drop(self.delete_volume(&turn, name)))?;
        Ok(attached.device.clone())
    }

    fn ensure_disk(&self, name: &str, size_bytes: u64) -> Result<PathBuf> {
        let attached = self.writable(name, Some(Initial { size_bytes, head: &[] }))?;
        self.check_length(name, &attached.device, size_bytes)?;
        Ok(attached.device.clone())
    }

    /// Drivers and imports never leave a part of a disk under its name.
    fn existing_disk(&self, name: &str) -> Result<PathBuf> {
        self.existing(name)
    }

    fn boot_disk(&self, name: &str, disk: &DiskSpec, had_bytes: Option<u64>) -> Result<PathBuf> {
        let size_bytes = disk.size.map(|size| size.0);
        match (disk.format, disk.readonly, size_bytes) {
            (DiskFormat::Qcow2, false, _) => Err(self.only_raw(name)),
            (DiskFormat::Qcow2, true, _) => self.existing_as(name, ImageKind::Qcow2),
            (DiskFormat::Raw, false, Some(size_bytes)) => {
                self.sized_disk(name, size_bytes, had_bytes)
            }
            (DiskFormat::Raw, false, None) => self.existing(name),
            (DiskFormat::Raw, true, _) => {
                let user = self.user(name)?;
                if let Some(info) = self.files.info(name)? {
                    self.check_kind(name, &info.kind, ImageKind::Disk)?;
                }
                let path = match (self.readable(name, user), size_bytes) {
                    (Err(StorageError::MissingImage { .. }), Some(size_bytes)) => {
                        self.create(name, Initial { size_bytes, head: &[] })?;
                        self.readable(name, user)?
                    }
                    (found, _) => found?,
                };
                self.check_length(name, &path, size_bytes.unwrap_or(0))?;
                Ok(path)
            }
        }
    }

    fn backing_disk(&self, name: &str) -> Result<Image> {
        if self.driver.volume(name)?.is_some() {
            let image = self.context.reference(name);
            let message = format!(
                "disk `{image}` is a volume and cannot be a backing file: import the backing image again under another name"
            );
            return Err(StorageError::refused(Reason::UnsupportedByPool, message));
        }
        let info = self.files.info(name)?.ok_or_else(|| self.files.missing(name))?;
        let format = info.kind.parse().ok().and_then(ImageKind::format).unwrap_or_default();
        self.check_kind(name, &info.kind, ImageKind::of_disk(format))?;
        let path = self.files.local(name)?;
        let opened = Image::open(&path, true).and_then(|disk| disk.with_format(format));
        opened.map_err(|error| StorageError::io("reading", &path)(std::io::Error::other(error)))
    }

    fn ensure_variables(&self, name: &str, template: &Path) -> Result<PathBuf> {
        let head = fs::read(template).map_err(StorageError::io("reading", template))?;
        let wanted_bytes = head.len() as u64;
        let attached =
            self.writable(name, Some(Initial { size_bytes: wanted_bytes, head: &head }))?;
        let found_bytes = length_at(&attached.device)?;
        if found_bytes != wanted_bytes {
            let image = self.context.reference(name);
            let message = format!(
                "the UEFI variables `{image}` belong to a different firmware build than this node's: they have \
                 {found_bytes} bytes instead of {wanted_bytes}; install the same ovmf package on every node"
            );
            return Err(StorageError::refused(Reason::ImageUnusable, message));
        }
        Ok(attached.device.clone())
    }

    fn disk_size(&self, name: &str) -> Result<u64> {
        match self.driver.volume(name)? {
            Some(volume) => Ok(volume.size_bytes),
            None => Ok(self.files.info(name)?.ok_or_else(|| self.files.missing(name))?.size_bytes),
        }
    }

    fn grow_disk(&self, name: &str, size_bytes: u64) -> Result<()> {
        let attached = self.writable(name, None)?;
        let _turn = Turn::of_volume(&self.context, name)?;
        if length_at(&attached.device)? >= size_bytes {
            return Ok(());
        }
        self.driver.grow(name, size_bytes)
    }
}
