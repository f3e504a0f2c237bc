//! Makes the disk and the CD-ROM image of a new VM. Everything here blocks.

use std::fs::File;
use std::io::{self, Read, Seek};

use proto::record::PoolKind;
use proto::{ByteSize, Reason, parse_image};
use ring::digest::{Context, SHA256};
use vmm_core::virtio::open_undelegated;

use super::plan::{Plan, Source};
use crate::documents::image_locks::check_unlocked;
use crate::failure::Failure;
use crate::images::checksum::Checksum;
use crate::images::download::{Download, given_checksum, stored};
use crate::images::{
    Destination, Files, Head, Input, NoFiles, Progress, Staged, Wanted, io_failure, source_failure,
};
use crate::operation::Operation;
use crate::storage::{ImageKind, StorageError};
use crate::vms::copying::copy_reason;

pub(super) struct Media<'a> {
    pub(super) plan: &'a Plan,
    pub(super) destination: &'a Destination,
    pub(super) progress: &'a Progress,
    pub(super) operation: &'a Operation,
    /// Receives the start of the disk.
    pub(super) head: Head,
}

/// Checks that the disk's name is free and that a source in a pool is usable. Changes nothing.
pub(super) fn check(plan: &Plan, destination: &Destination) -> Result<(), Failure> {
    if stored(destination, &plan.disk)?.is_some() {
        let image = plan.disk_image();
        let cause = format!("image `{image}`, which would be the new VM's disk, already exists");
        return Err(Failure::new(Reason::ImageExists, cause).with_remedy("try again"));
    }
    if let Some(Source::Pool(image)) = &plan.image {
        let source = destination.pools.backing_disk(image).map_err(source_failure)?;
        check_size(plan, source.sectors() * 512)?;
    }
    Ok(())
}

fn check_size(plan: &Plan, image_bytes: u64) -> Result<(), Failure> {
    let Some(size) = plan.size.filter(|size| size.0 < image_bytes) else { return Ok(()) };
    let needed = ByteSize(image_bytes.next_multiple_of(1 << 20));
    Err(Failure::new(Reason::InvalidArgument, format!("the image does not fit a disk of {size}"))
        .with_remedy(format!("pass --disk {needed} or more, or leave it out")))
}

impl Media<'_> {
    pub(super) fn make(&self, files: &mut dyn Files) -> Result<(), Failure> {
        let plan = self.plan;
        if let Some((source, image)) = &plan.iso {
            self.cdrom(source, image, files)?;
        }
        // An empty disk is created at the first start.
        let Some(source) = &plan.image else { return Ok(()) };
        self.disk(source, files)?;
        let (image, pools) = (plan.disk_image(), &self.destination.pools);
        check_size(plan, pools.disk_size(&image)?)?;
        // A volume grows to its `size` at the first start, when its owner attaches it.
        if let Some(size) = plan.size.filter(|_| pools.block(&plan.pool).is_none()) {
            pools.grow_disk(&image, size.0)?;
        }
        Ok(())
    }

    fn disk_destination(&self) -> Result<Destination, Failure> {
        let plan = self.plan;
        self.destination.for_disk(&plan.disk, &plan.vm, plan.size.map_or(0, |size| size.0))
    }

    fn wanted(&self) -> Wanted {
        let (name, head) = (self.plan.disk.clone(), Some(self.head.clone()));
        Wanted { name, kind: Some(ImageKind::Disk), of_vm: true, head, ..Wanted::default() }
    }

    fn disk(&self, source: &Source, files: &mut dyn Files) -> Result<(), Failure> {
        let (destination, progress) = (self.destination, self.progress);
        match source {
            Source::Pool(image) => {
                let unlocked = check_unlocked(&destination.cluster_store, image);
                tokio::runtime::Handle::current().block_on(unlocked)?;
                self.copy(image)
            }
            Source::File(file, sha256) => {
                let wanted = Wanted { sha256: sha256.clone(), ..self.wanted() };
                self.disk_destination()?.store_file(file, &wanted, files, progress).map(drop)
            }
            Source::Download(source, sha256) => {
                let download = Download::resolve(destination, source, sha256, progress)?;
                if download.checksum.is_none() {
                    return download
                        .store(&self.disk_destination()?, &self.wanted(), progress)
                        .map(drop);
                }
                let kept = Wanted { of_vm: false, ..self.wanted() };
                let cached = download.cached(destination, &kept, progress)?;
                self.copy(&format!("{}/{}", self.plan.pool, cached.name))
            }
        }
    }

    /// Copies a pool image to the disk. The two share blocks if the file system can do that.
    fn copy(&self, image: &str) -> Result<(), Failure> {
        let pools = self.destination.pools.clone().creating_for(self.plan.vm.clone());
        let source = pools.backing_disk(image)?;
        // Keeps VMs from writing to it during the copy.
        source.lock().map_err(|error| Failure::new(Reason::InUse, error))?;
        let image_bytes = source.sectors() * 512;
        self.head.fill(image_bytes, |buffer| source.read_at(0, buffer));
        check_size(self.plan, image_bytes)?;
        let raw = pools.existing_as(image, ImageKind::Disk).is_ok();
        // A new replicated volume cannot grow yet. An import creates it with its full size.
        let must_import = self.plan.size.is_some_and(|size| size.0 > image_bytes)
            && pools.block(&self.plan.pool).is_some_and(|it| it.spec.kind == PoolKind::Replicated);
        if !raw || must_import {
            let path =
                pools.existing_as(image, if raw { ImageKind::Disk } else { ImageKind::Qcow2 })?;
            let file = open_undelegated(File::options().read(true), &path)
                .map_err(StorageError::io("opening", &path))?;
            let input = Input::of_file(image, file)?;
            let wanted = Wanted { raw, ..self.wanted() };
            return self
                .disk_destination()?
                .store(input, &wanted, &mut NoFiles, self.progress)
                .map(drop);
        }
        let copy = pools.begin_clone(image, &self.plan.disk_image(), ImageKind::Disk)?;
        let failed = |error: io::Error| {
            let cause = format!("cannot copy image `{image}`: {error}");
            self.progress.check().err().unwrap_or_else(|| Failure::new(copy_reason(&error), cause))
        };
        if !copy.share().map_err(failed)? {
            let (mut done, total) = (0, copy.used_bytes());
            let copied = copy.copy_all(&mut |bytes| {
                done += bytes;
                let total = Some(total.max(done));
                self.progress.report("copying", image, done, total).map_err(io::Error::other)
            });
            copied.map_err(failed)?;
        }
        self.operation.point("copied");
        Ok(copy.commit()?)
    }

    /// Stores an ISO as `image`, unless the pool has the same file under that name.
    fn cdrom(&self, source: &Source, image: &str, files: &mut dyn Files) -> Result<(), Failure> {
        let (destination, progress) = (self.destination, self.progress);
        let (_, name) = parse_image(image).map_err(StorageError::from)?;
        let present = || stored(destination, name).map(|found| found.map(|it| it.sha256));
        let is_present = |checksum: Option<&Checksum>| {
            present().map(|found| checksum.is_some_and(|it| found.as_deref() == Some(it.as_str())))
        };
        let (staged, sha256) = match source {
            Source::Pool(_) => return Ok(()),
            Source::File(file, sha256) => {
                if is_present(given_checksum(sha256)?.as_ref())? {
                    return Ok(());
                }
                (destination.receive(files.open(file)?, progress)?, sha256.clone())
            }
            Source::Download(source, sha256) => {
                let download = Download::resolve(destination, source, sha256, progress)?;
                if is_present(download.checksum.as_ref())? {
                    return Ok(());
                }
                (download.stage(destination, progress)?, String::new())
            }
        };
        // The image records it, for the next VM that is given the same file.
        let sha256 = match sha256.is_empty() {
            true => sha256_of(&staged).map_err(io_failure)?.as_str().to_owned(),
            false => sha256,
        };
        if let Some(present) = present()? {
            if present == sha256 {
                return Ok(());
            }
            let cause = format!("image `{image}` already exists, and lacks this file's checksum");
            return Err(Failure::new(Reason::ImageExists, cause).with_remedy(format!(
                "use it with `--iso {image}`, delete it, or rename the file"
            )));
        }
        let wanted =
            Wanted { name: name.to_owned(), sha256, iso: true, head: None, ..self.wanted() };
        destination.store_staged(staged, name, &wanted, &mut NoFiles, progress).map(drop)
    }
}

fn sha256_of(staged: &Staged) -> io::Result<Checksum> {
    let (mut file, mut buffer) = (staged.file(), vec![0; 1 << 20]);
    let mut digest = Context::new(&SHA256);
    file.rewind()?;
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(Checksum::of(digest)),
            count => digest.update(&buffer[..count]),
        }
    }
}
