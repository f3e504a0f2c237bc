//! Makes the images of a plan. Everything here blocks.

use std::collections::BTreeMap;
use std::io::Seek;

use proto::{ByteSize, DiskFormat, Reason};
use vm_import::{Image, ImageKind, Manifest, Plan, Source};

use super::source::Reader;
use crate::failure::Failure;
use crate::images::{Files, Input, NoFiles, Staged, Wanted, io_failure};
use crate::storage::{self, ImageInfo};
use crate::vms::journal::Journal;

/// Where the content of a plan's images is.
#[derive(Debug, Default)]
pub(super) struct Contents {
    /// The client's name for the file of each key.
    pub(super) found: BTreeMap<String, String>,
    /// Of an OVF descriptor that is not in an archive.
    pub(super) manifest: Option<Manifest>,
    /// The disks of a vzdump archive.
    pub(super) devices: BTreeMap<u8, Staged>,
    pub(super) members: Members,
}

/// The files of an OVA.
#[derive(Debug, Default)]
pub(super) struct Members(pub(super) BTreeMap<String, Staged>);

impl Files for Members {
    fn open(&mut self, name: &str) -> Result<Input<'_>, Failure> {
        let cause = || format!("the OVA has no file `{}`", name.escape_debug());
        let staged = self.0.get(name).ok_or_else(|| Failure::new(Reason::NotFound, cause()))?;
        Input::of_staged(name, staged)
    }
}

impl Reader<'_> {
    pub(super) fn store_all(
        &self,
        plan: &mut Plan,
        mut contents: Contents,
        files: &mut dyn Files,
        journal: &Journal,
    ) -> Result<(), Failure> {
        for (index, image) in plan.images.iter().enumerate() {
            let reference = format!("{}/{}", self.options.pool, image.name);
            let is_last_use = plan.images[index + 1..].iter().all(|it| it.source != image.source);
            let stored = self.store(image, is_last_use, &mut contents, files, journal)?;
            // A start creates the disk with its `size`, or grows it.
            let disk = plan.spec.disks.iter_mut().find(|disk| disk.image == reference);
            let capacity = image.capacity_bytes.and_then(|it| it.checked_next_multiple_of(512));
            if let (Some(disk), Some(capacity)) = (disk, capacity.filter(|bytes| *bytes > 0)) {
                let may_grow = |info: ImageInfo| {
                    !disk.readonly && (disk.format != DiskFormat::Raw || info.size_bytes < capacity)
                };
                if stored.is_none_or(may_grow) {
                    disk.size = Some(ByteSize(capacity));
                }
            }
        }
        Ok(())
    }

    /// `None` for an empty disk.
    fn store(
        &self,
        image: &Image,
        is_last_use: bool,
        contents: &mut Contents,
        files: &mut dyn Files,
        journal: &Journal,
    ) -> Result<Option<ImageInfo>, Failure> {
        let (destination, progress) = (self.destination, self.progress);
        let wanted = Wanted { journal: Some(journal.path.clone()), ..self.wanted(image) };
        let lost = || Failure::internal(format!("the content of `{}` is missing", image.name));
        let stored = match (&image.source, contents.found.get(&image.key)) {
            (Source::Blank, _) => return Ok(None),
            (Source::Device(id), _) => {
                let staged = contents.devices.remove(id).ok_or_else(lost)?;
                destination.store_staged(staged, &image.key, &wanted, &mut NoFiles, progress)
            }
            (Source::Given, _) => {
                let name = self.names(&image.key, &image.source).pop().ok_or_else(lost)?;
                destination.store_file(&name, &wanted, files, progress)
            }
            (_, Some(name)) => match &contents.manifest {
                None => destination.store_file(name, &wanted, files, progress),
                Some(manifest) => {
                    let staged = destination.receive(files.open(name)?, progress)?;
                    progress.report("verifying", name, 0, None)?;
                    let mut content = staged.file();
                    content.rewind().map_err(io_failure)?;
                    manifest.verify(name, content).map_err(|error| self.failure(error))?;
                    destination.store_staged(staged, name, &wanted, files, progress)
                }
            },
            (Source::Sibling(name), None) => {
                let members = &mut contents.members;
                let staged = match is_last_use {
                    true => members.0.remove(name).ok_or_else(lost)?,
                    false => destination.receive(members.open(name)?, progress)?,
                };
                destination.store_staged(staged, name, &wanted, members, progress)
            }
            (Source::Host(_), None) => Err(lost()),
        };
        stored.map(Some)
    }

    fn wanted(&self, image: &Image) -> Wanted {
        let kind = match image.kind {
            ImageKind::Disk => storage::ImageKind::of_disk(self.options.disk_format),
            ImageKind::Cdrom | ImageKind::UefiVariables => storage::ImageKind::Disk,
            ImageKind::Kernel => storage::ImageKind::Kernel,
            ImageKind::Initrd => storage::ImageKind::Initrd,
            ImageKind::Firmware => storage::ImageKind::Firmware,
        };
        let raw = image.raw || image.kind == ImageKind::UefiVariables;
        let max_bytes = self.import.header.max_bytes;
        Wanted { name: image.name.clone(), kind: Some(kind), raw, max_bytes, ..Wanted::default() }
    }
}
