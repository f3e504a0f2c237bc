//! Fetches a template or an image, has a helper VM unpack it, and stores the disks in their pool.

use std::fs::File;

use proto::{DiskSpec, Reason, parse_image};
use proto_guest::helper::Source;

use super::disks::Naming;
use super::pull::Pull;
use super::{ContainerImages, invalid};
use crate::failure::Failure;
use crate::images::catalogue::Catalogue;
use crate::images::checksum::Checksum;
use crate::images::download::{Download, stored};
use crate::images::{
    Destination, Files as _, Input, NoFiles, Packed, Progress, Remote, Unpacker, Wanted,
    io_failure, shown, source_failure,
};
use crate::operation::{Operation, Resource};
use crate::storage::{ISO_KIND, ImageKind, StorageError};

/// What fills the disks.
pub(super) enum Content {
    /// A file of the client.
    File {
        name: String,
        sha256: Option<Checksum>,
        files: Remote,
    },
    /// A template in a pool.
    Stored {
        name: String,
        sha256: Option<Checksum>,
        file: File,
    },
    /// A URL or a name in the catalogue. `sha256` may be empty.
    Download {
        source: String,
        sha256: String,
    },
    Oci(Box<Pull>),
}

/// New disks and their content.
pub(super) struct Fill {
    pub(super) naming: Naming,
    /// The root disk first. Each has a `mount` and a `size`.
    pub(super) disks: Vec<DiskSpec>,
    pub(super) content: Content,
    /// How large the content may be when it is unpacked.
    pub(super) max_bytes: u64,
    /// What to do about larger content.
    pub(super) remedy: &'static str,
}

impl Fill {
    /// Makes the images, which are deleted unless the operation commits.
    pub(super) async fn run(
        self,
        handles: &ContainerImages,
        operation: &Operation,
        progress: &Progress,
    ) -> Result<(), Failure> {
        let destination = handles.images.destination(&self.naming.pool).await?;
        let image = |disk: &DiskSpec| Resource::NewImage { image: disk.image.clone() };
        let images: Vec<Resource> = self.disks.iter().map(image).collect();
        operation.making("unpacking", images).await?;
        let (supervisor, operation) = (handles.supervisor.clone(), operation.clone());
        let progress = progress.clone().until(operation.task().cancel());
        let make = move || -> Result<(), Failure> {
            let destination = &destination.making(&operation.id().to_string())?;
            self.make(
                Unpacker { supervisor: &supervisor, destination, progress: &progress },
                &operation,
            )
        };
        tokio::task::spawn_blocking(make).await?
    }

    /// Blocks.
    fn make(self, unpacker: Unpacker<'_>, operation: &Operation) -> Result<(), Failure> {
        let Self { naming, disks, content, max_bytes, remedy } = self;
        let Unpacker { destination, progress, .. } = unpacker;
        let limited = progress.clone().within(max_bytes, remedy);
        let (packed, source) = content.fetch(destination, &limited, operation)?;
        operation.point("fetched");
        let size_bytes = |disk: &DiskSpec| disk.size.map_or(0, |size| size.0);
        let mut mounts = Vec::new();
        for disk in &disks {
            mounts.push((disk.mount.as_deref().unwrap_or_default(), size_bytes(disk)));
        }
        let filled = unpacker.unpack(&packed, source, &mounts, (max_bytes, remedy))?;
        drop(packed);
        for (disk, staged) in disks.iter().zip(filled) {
            let (_, name) = parse_image(&disk.image).map_err(StorageError::from)?;
            let wanted = Wanted {
                name: name.to_owned(),
                kind: Some(ImageKind::Disk),
                raw: true,
                of_vm: true,
                ..Wanted::default()
            };
            let destination = destination.for_disk(name, &naming.vm, size_bytes(disk))?;
            destination.store_staged(staged, name, &wanted, &mut NoFiles, progress)?;
            operation.point("published");
        }
        progress.check()
    }
}

impl Content {
    /// Opens a template in `pool`. Blocks.
    pub(super) fn stored(
        pool: &Destination,
        name: String,
        sha256: Option<Checksum>,
    ) -> Result<Self, Failure> {
        let kind = stored(pool, &name)?.map(|image| image.kind);
        if kind.is_some_and(|kind| ["disk", "qcow2", ISO_KIND].contains(&kind.as_str())) {
            return Err(invalid(format!("image `{name}` is a disk, not a container's template")));
        }
        let path = pool.pool.existing(&name).map_err(|error| match error {
            // `image import`, the usual remedy, refuses a template.
            StorageError::MissingImage { .. } => source_failure(error).with_remedy(
                "see `clusterctl image list`, or give the template as a file or a URL",
            ),
            other => other.into(),
        })?;
        let file = File::open(path).map_err(io_failure)?;
        Ok(Self::Stored { name, sha256, file })
    }

    /// Blocks.
    fn fetch(
        self,
        destination: &Destination,
        progress: &Progress,
        operation: &Operation,
    ) -> Result<(Packed, Source), Failure> {
        let packed = match self {
            Self::Oci(pull) => return pull.download(destination, progress),
            Self::File { name, sha256, files } => {
                let mut files = files.until(operation.task().cancel());
                receive(files.open(&name)?, sha256, destination, progress)?
            }
            Self::Stored { name, sha256, file } => {
                receive(Input::of_file(&name, file)?, sha256, destination, progress)?
            }
            Self::Download { source, sha256 } => {
                let download = Download::resolve_in(
                    Catalogue::templates,
                    destination,
                    &source,
                    &sha256,
                    progress,
                )?;
                Packed::of(download.name(), download.stage(destination, progress)?)?
            }
        };
        let archive = packed.archive()?;
        Ok((packed, Source::Template { archive }))
    }
}

fn receive(
    mut input: Input<'_>,
    expected: Option<Checksum>,
    destination: &Destination,
    progress: &Progress,
) -> Result<Packed, Failure> {
    let (name, announced) = (&input.name.clone(), input.size_bytes);
    let mut packed = Packed::new(name, destination)?;
    let (extent, found) = packed.append(&mut input, announced, progress)?;
    if announced.is_some_and(|bytes| bytes != extent.length) {
        let cause = format!("`{}` changed while it was sent", shown(name));
        return Err(Failure::new(Reason::Conflict, cause).with_remedy("try again"));
    }
    match expected.filter(|expected| *expected != found) {
        None => Ok(packed),
        Some(expected) => {
            let cause = format!("`{}` has {found}, but {expected} was expected", shown(name));
            Err(invalid(cause).with_remedy("download or copy it again"))
        }
    }
}
