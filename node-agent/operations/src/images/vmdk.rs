//! Converts a VMware disk: its descriptor, its extents and the snapshots below it.
//!
//! `qemu-img` never sees the original descriptor. It gets one that names only staged files.

use std::os::unix::fs::FileExt;

use serde_json::Value;
use vm_import::vmdk::{DESCRIPTOR_MAX, Descriptor, ExtentKind};

use super::format::{SECTOR, little_endian, read};
use super::input::{invalid, shown};
use super::job::{CHAIN_MAX, Job, SIZE_MAX};
use super::qemu_img::{self, Source};
use super::{Files, Staged, io_failure};
use crate::failure::Failure;

/// Facts: VMware's "Virtual Disk Format 5.0", "Hosted Sparse Extent Header".
const SPARSE_MAGIC: &[u8] = b"KDMV";
const CAPACITY: usize = 12;
const DESCRIPTOR_OFFSET: usize = 28;
const DESCRIPTOR_SECTORS: usize = 36;

#[derive(Debug)]
struct Extent {
    name: String,
    staged: Staged,
    sectors: u64,
    kind: ExtentKind,
}

/// A disk or one of its snapshots.
#[derive(Debug)]
struct Layer {
    name: String,
    descriptor: Descriptor,
    extents: Vec<Extent>,
}

pub(super) fn convert(
    job: Job<'_>,
    name: &str,
    staged: Staged,
    files: &mut dyn Files,
) -> Result<Staged, Failure> {
    let mut layers = chain(job, Layer::fetch(job, name.to_owned(), staged, files)?, files)?;
    if let [layer] = layers.as_mut_slice()
        && matches!(layer.extents[..], [Extent { kind: ExtentKind::Flat { offset: 0 }, .. }])
    {
        let extent = layer.extents.remove(0);
        extent.staged.set_len(extent.sectors * SECTOR).map_err(io_failure)?;
        return Ok(extent.staged);
    }
    let descriptors = layers.iter().map(|layer| describe(job, &layer.extents));
    let descriptors = descriptors.collect::<Result<Vec<_>, _>>()?;
    let options = descriptors.iter().rfold(Value::Null, |parent, descriptor| {
        let mut options = qemu_img::image("vmdk", descriptor);
        options["backing"] = parent;
        options
    });
    let extents = layers.iter().flat_map(|layer| &layer.extents).map(|extent| &extent.staged);
    let source = Source { name, options, files: descriptors.iter().chain(extents).collect() };
    source.convert(job, layers[0].extents.iter().map(|extent| extent.sectors * SECTOR).sum())
}

/// `top` and its parents, from the top down.
fn chain(job: Job<'_>, top: Layer, files: &mut dyn Files) -> Result<Vec<Layer>, Failure> {
    let (mut layers, mut child) = (Vec::new(), top);
    while let Some(wanted) = child.descriptor.parent.clone() {
        if layers.len() >= CHAIN_MAX {
            return Err(invalid(&child.name, format!("it has more than {CHAIN_MAX} parent disks")));
        }
        let (name, staged) = job.sibling(files, &child.name, "parent disk", &wanted.file)?;
        let parent = Layer::fetch(job, name, staged, files)?;
        if parent.descriptor.content_id != wanted.content_id {
            let parent = shown(&parent.name);
            let why = format!("its parent disk `{parent}` has changed since the snapshot");
            return Err(invalid(&child.name, why));
        }
        layers.push(std::mem::replace(&mut child, parent));
    }
    layers.push(child);
    Ok(layers)
}

impl Layer {
    fn fetch(
        job: Job<'_>,
        name: String,
        staged: Staged,
        files: &mut dyn Files,
    ) -> Result<Self, Failure> {
        let header = read(&staged, 0, SECTOR).map_err(io_failure)?;
        let is_sparse = header.starts_with(SPARSE_MAGIC);
        let bytes = |field| little_endian(&header, field, 8).saturating_mul(SECTOR);
        let (offset, length) = match is_sparse {
            true => (bytes(DESCRIPTOR_OFFSET).min(1 << 62), bytes(DESCRIPTOR_SECTORS)),
            false => (0, u64::MAX),
        };
        let text = read(&staged, offset, length.min(DESCRIPTOR_MAX + 1)).map_err(io_failure)?;
        if is_sparse && (offset == 0 || text.first().is_none_or(|byte| *byte == 0)) {
            let failure = invalid(&name, "it is truncated, or one part of a split VMDK");
            return Err(failure.with_remedy("import the small .vmdk file that lists the parts"));
        }
        let descriptor = Descriptor::parse(&text)
            .map_err(|error| invalid(&name, format!("its VMDK descriptor {error}")))?;
        let mut extents = Vec::new();
        match (is_sparse, &descriptor.extents[..]) {
            // The file may have been renamed, so the name in its own descriptor means nothing.
            (true, [_]) => {
                let (sectors, kind) = (bytes(CAPACITY).min(SIZE_MAX) / SECTOR, ExtentKind::Sparse);
                extents.push(Extent { name: name.clone(), staged, sectors, kind });
            }
            (true, _) => return Err(invalid(&name, "its embedded descriptor lists other files")),
            (false, listed) => {
                for extent in listed {
                    let (name, staged) = match extent.kind {
                        ExtentKind::Zero => (name.clone(), zeros(job, extent.sectors)?),
                        _ => job.sibling(files, &name, "extent", &extent.file)?,
                    };
                    let (sectors, kind) = (extent.sectors, extent.kind);
                    extents.push(Extent { name, staged, sectors, kind });
                }
            }
        }
        extents.iter().try_for_each(|extent| extent.check(job))?;
        Ok(Self { name, descriptor, extents })
    }
}

impl Extent {
    /// Refuses an extent that does not hold all of its sectors.
    fn check(&self, job: Job<'_>) -> Result<(), Failure> {
        let (name, staged) = (self.name.as_str(), &self.staged);
        let held = match self.kind {
            ExtentKind::Zero => return Ok(()),
            ExtentKind::Flat { offset } => {
                staged.size().map_err(io_failure)?.saturating_sub(offset.saturating_mul(SECTOR))
            }
            ExtentKind::Sparse | ExtentKind::VmfsSparse | ExtentKind::SeSparse => {
                let header = read(staged, 0, SECTOR).map_err(io_failure)?;
                // qemu-img would follow the descriptor inside an extent without a capacity.
                if header.starts_with(SPARSE_MAGIC) && little_endian(&header, CAPACITY, 8) == 0 {
                    return Err(invalid(name, "its header is damaged"));
                }
                let descriptor = describe(job, std::slice::from_ref(self))?;
                let options = qemu_img::image("vmdk", &descriptor);
                let source = Source { name, options, files: vec![&descriptor, staged] };
                let size = source.measure(job, staged)?;
                // qemu-img trusts the header, so the following extents would shift.
                if size > self.sectors * SECTOR {
                    return Err(invalid(name, "it is larger than its descriptor says"));
                }
                size
            }
        };
        if held < self.sectors * SECTOR {
            return Err(invalid(name, "it is truncated: download or copy it again"));
        }
        Ok(())
    }
}

/// qemu-img skips extents of the type ZERO, so they become flat ones.
fn zeros(job: Job<'_>, sectors: u64) -> Result<Staged, Failure> {
    let staged = job.stage()?;
    staged.file().set_len(sectors * SECTOR).map_err(io_failure)?;
    Ok(staged)
}

/// A descriptor for `qemu-img`. [`chain`] has compared the real content ids.
fn describe(job: Job<'_>, extents: &[Extent]) -> Result<Staged, Failure> {
    let mut text = String::from(
        "# Disk DescriptorFile\nversion=1\nCID=1\nparentCID=1\ncreateType=\"twoGbMaxExtentSparse\"\n",
    );
    for extent in extents {
        let (kind, offset) = match extent.kind {
            ExtentKind::Flat { offset } => ("FLAT", format!(" {offset}")),
            ExtentKind::Zero => ("FLAT", " 0".to_owned()),
            ExtentKind::Sparse => ("SPARSE", String::new()),
            ExtentKind::VmfsSparse => ("VMFSSPARSE", String::new()),
            ExtentKind::SeSparse => ("SESPARSE", String::new()),
        };
        let (sectors, path) = (extent.sectors, extent.staged.descriptor_path());
        text.push_str(&format!("RW {sectors} {kind} \"{path}\"{offset}\n"));
    }
    let staged = job.stage()?;
    staged.file().write_all_at(text.as_bytes(), 0).map_err(io_failure)?;
    Ok(staged)
}
