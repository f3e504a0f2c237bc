//! Converts a disk image of any supported format to a raw disk.

use std::path::Path;

use serde_json::json;
use vmm_core::virtio::Image;

use super::format::{Format, SECTOR, read};
use super::input::{invalid, parse_failure};
use super::job::{CHAIN_MAX, Job};
use super::qcow2::{CORRUPT, DATA_FILE, DIRTY, HEADER_MAX, Qcow2Header};
use super::qemu_img::{self, Source};
use super::{Files, Staged, io_failure, vmdk};
use crate::failure::Failure;

pub(super) const NO_BACKING: &str = "it has no backing file: leave `--backing` out";
const UNPACK_FAILED: &str = "the qcow2 image cannot be unpacked";

/// A disk image, or one of its parents.
#[derive(Debug)]
pub(super) struct Disk<'a> {
    pub(super) name: &'a str,
    pub(super) staged: Staged,
    pub(super) format: Format,
    /// The disk that the user gave in place of a qcow2 image's backing file.
    pub(super) backing: Option<&'a Image>,
    /// The number of images on top of this one.
    pub(super) depth: usize,
}

impl Disk<'_> {
    pub(super) fn into_raw(self, job: Job<'_>, files: &mut dyn Files) -> Result<Staged, Failure> {
        let name = self.name;
        match self.format {
            Format::Plain => Ok(self.staged),
            Format::FixedVhd(size) => {
                self.staged.set_len(size).map_err(io_failure)?;
                Ok(self.staged)
            }
            Format::Qcow2 => self.convert_qcow2(job, files),
            Format::Vmdk => vmdk::convert(job, name, self.staged, files),
            Format::Qemu(driver) => {
                let options = qemu_img::image(driver, &self.staged);
                let source = Source { name, options, files: vec![&self.staged] };
                source.convert(job, source.measure(job, &self.staged)?)
            }
            Format::Refused(why) => Err(invalid(name, why)),
            Format::Compressed(_) | Format::Tar | Format::Zip => {
                Err(invalid(name, "it is the parent of another disk, and must be unpacked first"))
            }
        }
    }

    fn convert_qcow2(&self, job: Job<'_>, files: &mut dyn Files) -> Result<Staged, Failure> {
        let (name, staged) = (self.name, &self.staged);
        let failed = |error| parse_failure(name, UNPACK_FAILED, error);
        let header = Qcow2Header::parse(&read(staged, 0, HEADER_MAX).map_err(io_failure)?);
        if header.features & CORRUPT != 0 {
            let failure = invalid(name, "QEMU has marked it as corrupt");
            return Err(failure.with_remedy("repair it with `qemu-img check -r all`"));
        }
        let parent = match (&header.backing_file, self.backing) {
            (Some(reference), None) => Some(self.parent(job, files, reference, &header)?),
            _ => None,
        };
        if header.features & !DIRTY != 0 {
            staged.check_qcow2(parent.is_some() || self.backing.is_some()).map_err(failed)?;
            let parent = match self.backing {
                Some(backing) => Some(copy_of(job, name, backing)?),
                None => parent,
            };
            return self.convert_qcow2_with_qemu(job, files, &header, parent.as_ref());
        }
        let open = |parent: &Staged| -> Result<Image, Failure> {
            let file = parent.file().try_clone().map_err(io_failure)?;
            Image::from_file(file, Path::new("its backing file"), true)
                .map_err(|error| invalid(name, error))
        };
        let opened = parent.as_ref().map(open).transpose()?;
        let raw = job.stage_disk(header.size_bytes)?;
        let mut report = |done: u64| job.converted(name, done, header.size_bytes);
        staged.unpack_qcow2(self.backing.or(opened.as_ref()), &raw, &mut report).map_err(failed)?;
        Ok(raw)
    }

    /// For the features that the built-in reader lacks: zstd, subclusters and data files.
    fn convert_qcow2_with_qemu(
        &self,
        job: Job<'_>,
        files: &mut dyn Files,
        header: &Qcow2Header,
        parent: Option<&Staged>,
    ) -> Result<Staged, Failure> {
        let (name, staged) = (self.name, &self.staged);
        let data = match header.features & DATA_FILE {
            0 => None,
            _ => Some(job.sibling(files, name, "data file", &header.data_file)?.1),
        };
        let options = qemu_img::image("qcow2", staged);
        let mut source = Source { name, options, files: vec![staged] };
        if let Some(data) = &data {
            source.options["data-file"] = qemu_img::file(data);
            source.files.push(data);
        }
        let size = source.measure(job, data.as_ref().unwrap_or(staged))?;
        if let Some(parent) = parent {
            source.options["backing"] = json!({"driver": "raw", "file": qemu_img::file(parent)});
            source.files.push(parent);
        }
        source.convert(job, size)
    }

    /// The backing file, as a raw disk.
    fn parent(
        &self,
        job: Job<'_>,
        files: &mut dyn Files,
        reference: &str,
        header: &Qcow2Header,
    ) -> Result<Staged, Failure> {
        if self.depth >= CHAIN_MAX {
            return Err(invalid(self.name, format!("it has more than {CHAIN_MAX} backing files")));
        }
        let fetched = job.sibling(files, self.name, "backing file", reference);
        let (name, staged) = fetched.map_err(|failure| match failure.reason() {
            proto::Reason::InvalidArgument => failure.with_remedy_after(
                "; ",
                "import that file first, then name it with `--backing POOL/NAME`",
            ),
            _ => failure,
        })?;
        // A guest can write any header into a raw disk.
        let format = match header.backing_format.as_str() {
            "raw" => Format::Plain,
            _ => Format::of(&staged).map_err(io_failure)?,
        };
        let parent = Disk { name: &name, staged, format, backing: None, depth: self.depth + 1 };
        parent.into_raw(job, files)
    }
}

/// Copies a disk of a pool, which `qemu-img` may not open.
fn copy_of(job: Job<'_>, name: &str, disk: &Image) -> Result<Staged, Failure> {
    const PIECE: usize = 1 << 20;
    let (copy, size) = (job.stage()?, disk.sectors() * SECTOR);
    let mut buffer = vec![0; PIECE];
    let copied = (0..size).step_by(PIECE).try_for_each(|offset| {
        job.converted(name, offset, size)?;
        let piece = &mut buffer[..usize::try_from(size - offset).unwrap_or(PIECE).min(PIECE)];
        disk.read_at(offset, piece)?;
        copy.write_at(piece, offset)
    });
    copied.and_then(|()| copy.file().set_len(size)).map_err(io_failure)?;
    Ok(copy)
}
