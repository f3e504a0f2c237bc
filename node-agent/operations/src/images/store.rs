//! The course of an import, from a received file to a published image.

use std::fmt;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use proto::Reason;
use vmm_core::virtio::Image;

use super::archive::Archive;
use super::compression::{Codec, unpacked_limit};
use super::convert::{Disk, NO_BACKING};
use super::format::{self, Format, Iso};
use super::input::{invalid, parse_failure};
use super::job::{Hashing, Job};
use super::{Destination, Files, Head, Input, Progress, Staged, image_name, io_failure};
use crate::documents::image_locks::{ImageLock, while_locked};
use crate::documents::pools::await_copies;
use crate::failure::Failure;
use crate::storage::block::VolumeTarget;
use crate::storage::{Content, ISO_KIND, ImageInfo, ImageKind};

/// Layers of compression and archives.
const WRAPPERS_MAX: usize = 4;
/// The word for a container's template.
const TEMPLATE_KIND: &str = "template";

type Check = dyn Fn(&str) -> Result<ImageLock, Failure> + Send + Sync;

/// Locks the `pool/name` of an image that is about to be replaced, and fails if it is in use. Blocks.
#[derive(Clone)]
pub struct Replace(pub Arc<Check>);

impl fmt::Debug for Replace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Replace")
    }
}

/// What an import is to make of its source.
#[derive(Debug, Clone, Default)]
pub struct Wanted {
    /// Empty: the [`image_name`] of the source.
    pub name: String,
    /// `None`: detected. A disk is then stored as raw.
    pub kind: Option<ImageKind>,
    /// The checksum of the source, before it is unpacked. Empty: not checked.
    pub sha256: String,
    /// The `pool/name` of the disk that replaces the backing file of a qcow2 image.
    pub backing: String,
    /// The source is known to be a raw disk. Its content is its guest's, and is not interpreted.
    pub raw: bool,
    /// The result must be a CD or DVD image.
    pub iso: bool,
    /// How large the source may be when unpacked. `None`: the default limit.
    pub max_bytes: Option<u64>,
    /// The image is made for one VM, so users with only grants may not read it.
    pub of_vm: bool,
    /// Receives the start of the converted disk.
    pub head: Option<Head>,
    /// The source is the archive of a container's root file system.
    pub template: bool,
    /// `None`: the name must be free.
    pub replace: Option<Replace>,
}

impl Wanted {
    /// For the `kind` of a request, which may be empty.
    pub fn of_kind(word: &str) -> Result<Self, Failure> {
        if word == TEMPLATE_KIND {
            // Like an initrd, it is stored without being unpacked.
            return Ok(Self { kind: Some(ImageKind::Initrd), template: true, ..Self::default() });
        }
        let kind = (!word.is_empty()).then(|| word.parse::<ImageKind>()).transpose();
        let kind = kind.map_err(|error| Failure::new(Reason::InvalidArgument, error))?;
        Ok(Self { kind, iso: word == ISO_KIND, ..Self::default() })
    }

    fn name_for(&self, file_name: &str, kind: ImageKind) -> String {
        if self.name.is_empty() { image_name(file_name, kind) } else { self.name.clone() }
    }
}

/// A source without its compression and archives.
struct Unwrapped {
    name: String,
    staged: Staged,
    format: Format,
    /// The innermost archive, which has the siblings.
    archive: Option<Archive>,
    is_original: bool,
}

impl Destination {
    pub(super) fn job<'a>(&'a self, progress: &'a Progress, is_raw: bool) -> Job<'a> {
        Job { pool: &self.pool, progress, volume: self.volume.as_ref(), is_raw }
    }

    /// Zeroed room for an image that needs no conversion, of which at most `data_bytes` will be written.
    pub(crate) fn stage(
        &self,
        size_bytes: u64,
        data_bytes: Option<u64>,
    ) -> Result<Staged, Failure> {
        if let Some(volume) = &self.volume {
            return Ok(volume.stage_disk(size_bytes, data_bytes)?);
        }
        let staged = self.pool.stage()?;
        staged.set_len(size_bytes).map_err(io_failure)?;
        Ok(staged)
    }

    /// Copies a file as it is.
    pub fn receive(&self, input: Input<'_>, progress: &Progress) -> Result<Staged, Failure> {
        Ok(self.job(progress, false).receive(input, Hashing::Never)?.0)
    }

    /// Imports a stream. `files` has the files that it refers to.
    pub fn store(
        &self,
        input: Input<'_>,
        wanted: &Wanted,
        files: &mut dyn Files,
        progress: &Progress,
    ) -> Result<ImageInfo, Failure> {
        let (job, name) = (self.job(progress, wanted.raw), input.name.clone());
        let backing = self.prepare(&name, wanted)?;
        let received = job.receive(input, hashing(wanted))?;
        self.finish(job, &name, received, wanted, backing.as_ref(), files)
    }

    /// Imports the file `name` of `files`.
    pub fn store_file(
        &self,
        name: &str,
        wanted: &Wanted,
        files: &mut dyn Files,
        progress: &Progress,
    ) -> Result<ImageInfo, Failure> {
        let job = self.job(progress, wanted.raw);
        let backing = self.prepare(name, wanted)?;
        let received = job.receive(files.open(name)?, hashing(wanted))?;
        self.finish(job, name, received, wanted, backing.as_ref(), files)
    }

    /// Imports a file that is staged already.
    pub(crate) fn store_staged(
        &self,
        staged: Staged,
        file_name: &str,
        wanted: &Wanted,
        files: &mut dyn Files,
        progress: &Progress,
    ) -> Result<ImageInfo, Failure> {
        let job = self.job(progress, wanted.raw);
        let backing = self.prepare(file_name, wanted)?;
        let sha256 = match wanted.sha256.is_empty() {
            true => String::new(),
            false => job.sha256(Input::of_staged(file_name, &staged)?)?,
        };
        self.finish(job, file_name, (staged, sha256), wanted, backing.as_ref(), files)
    }

    /// Refuses what can be refused without the data, and opens the backing disk.
    fn prepare(&self, file_name: &str, wanted: &Wanted) -> Result<Option<Image>, Failure> {
        let pool = self.pool.name();
        if wanted.kind == Some(ImageKind::Qcow2) && self.pools.block(pool).is_some() {
            let cause = format!("pool `{pool}` holds only raw disks");
            let refused = Failure::new(Reason::UnsupportedByPool, cause);
            return Err(refused.with_remedy("omit `--kind qcow2` to convert the image"));
        }
        // The default name may depend on the content.
        let name = wanted.name_for(file_name, wanted.kind.unwrap_or(ImageKind::Disk));
        let is_final =
            wanted.kind.is_some() || name == wanted.name_for(file_name, ImageKind::Initrd);
        if is_final && self.replaced(&name, wanted)?.is_none() {
            drop(self.pool.import(&name, None)?);
        }
        let backing = Some(wanted.backing.as_str()).filter(|backing| !backing.is_empty());
        Ok(backing.map(|backing| self.pools.backing_disk(backing)).transpose()?)
    }

    /// The image that the import may replace. It holds no data of a guest.
    fn replaced(&self, name: &str, wanted: &Wanted) -> Result<Option<ImageInfo>, Failure> {
        if wanted.replace.is_none() {
            return Ok(None);
        }
        let found = self.pool.images_where(|found| found == name)?.pop();
        Ok(found.filter(|old| old.unchanged || old.kind == ISO_KIND))
    }

    fn finish(
        &self,
        job: Job<'_>,
        file_name: &str,
        (staged, mut sha256): (Staged, String),
        wanted: &Wanted,
        backing: Option<&Image>,
        files: &mut dyn Files,
    ) -> Result<ImageInfo, Failure> {
        if !wanted.raw {
            refuse_mistake(file_name, &staged)?;
        }
        if !wanted.sha256.is_empty() && !wanted.sha256.eq_ignore_ascii_case(&sha256) {
            let why = format!("its SHA-256 is {sha256}, but {:.64} was expected", wanted.sha256);
            return Err(invalid(file_name, why).with_remedy("download or copy it again"));
        }
        let Unwrapped { name, staged, format, mut archive, is_original } =
            unwrap(job, file_name, staged, wanted)?;
        if let Some(backing) = backing {
            if format != Format::Qcow2 {
                return Err(invalid(file_name, NO_BACKING));
            }
            // No VM writes to it from here on.
            backing.lock().map_err(|error| invalid(file_name, error))?;
        }
        let disk = Disk { name: &name, staged, format, backing, depth: 0 };
        let mut staged = match &mut archive {
            Some(archive) => disk.into_raw(job, archive)?,
            None => disk.into_raw(job, files)?,
        };
        drop(archive);
        if let Some(head) = &wanted.head {
            let size_bytes = staged.size().map_err(io_failure)?;
            head.fill(size_bytes, |buffer| staged.file().read_exact_at(buffer, 0));
        }
        let (kind, word) = kind_of(&name, &staged, wanted, wanted.raw || format != Format::Plain)?;
        if kind == ImageKind::Qcow2 {
            staged = pack(job, &name, &staged)?;
        }
        if !is_original || format != Format::Plain || kind == ImageKind::Qcow2 {
            sha256.clear();
        }
        self.publish(job, &wanted.name_for(file_name, kind), staged, word, sha256, wanted)
    }

    fn publish(
        &self,
        job: Job<'_>,
        name: &str,
        staged: Staged,
        kind: &str,
        sha256: String,
        wanted: &Wanted,
    ) -> Result<ImageInfo, Failure> {
        job.progress.report("storing", name, 0, None)?;
        if let Some(volume) = job.volume {
            return self.publish_volume(job, volume, name, staged);
        }
        let staged = job.move_to_file(name, staged)?;
        staged.file().sync_all().map_err(io_failure)?;
        job.progress.check()?;
        let old = self.replaced(name, wanted)?;
        let info = if let (Some(old), Some(Replace(check))) = (old, &wanted.replace) {
            if !sha256.is_empty() && old.sha256 == sha256 {
                return Ok(old);
            }
            let image = format!("{}/{name}", self.pool.name());
            while_locked(&image, &**check, |confirm| {
                self.pool.replace(name, staged, kind, sha256, confirm)
            })?
        } else {
            let mut import = self.pool.import(name, None)?;
            import.of_vm = wanted.of_vm && !wanted.iso;
            import.commit_staged(staged, kind, sha256)?
        };
        let block = self.pools.block(self.pool.name());
        if let Some(context) = block.filter(|context| context.spec.kind.is_shared()) {
            let copied = await_copies(context, info.name.clone(), info.size_bytes);
            tokio::runtime::Handle::current().block_on(copied)?;
        }
        Ok(info)
    }

    fn publish_volume(
        &self,
        job: Job<'_>,
        volume: &VolumeTarget,
        name: &str,
        raw: Staged,
    ) -> Result<ImageInfo, Failure> {
        let size = raw.size().map_err(io_failure)?;
        let disk =
            volume.adopt(raw, &mut |done| job.converted(name, done, size)).map_err(io_failure)?;
        job.progress.check()?;
        volume.commit(disk)?;
        Ok(ImageInfo::new(name, ImageKind::Disk.word(), size, ""))
    }
}

fn hashing(wanted: &Wanted) -> Hashing {
    if wanted.sha256.is_empty() { Hashing::IfCheap } else { Hashing::Always }
}

fn refuse_mistake(name: &str, staged: &Staged) -> Result<(), Failure> {
    format::mistake(staged).map_err(io_failure)?.map_or(Ok(()), |why| Err(invalid(name, why)))
}

fn unwrap(job: Job<'_>, name: &str, staged: Staged, wanted: &Wanted) -> Result<Unwrapped, Failure> {
    let packed_bytes = staged.size().map_err(io_failure)?;
    let limit = wanted.max_bytes.unwrap_or_else(|| unpacked_limit(packed_bytes));
    let name = name.to_owned();
    let mut it =
        Unwrapped { name, staged, format: Format::Plain, archive: None, is_original: true };
    if wanted.raw || wanted.kind == Some(ImageKind::Initrd) {
        return Ok(it);
    }
    for _ in 0..=WRAPPERS_MAX {
        match Format::of(&it.staged).map_err(io_failure)? {
            Format::Compressed(codec) => {
                if wanted.kind.is_none() && is_initrd(&it, codec, wanted)? {
                    return Ok(it);
                }
                let unpacked = decompress(job, &it, codec, limit)?;
                it.staged = unpacked;
            }
            wrapper @ (Format::Tar | Format::Zip) => {
                if wrapper == Format::Zip && it.staged.is_volume() {
                    // unzip cannot read a device.
                    check_zip_room(job, it.staged.size().map_err(io_failure)?)?;
                    it.staged = job.move_to_file(&it.name, it.staged)?;
                }
                let mut archive = match wrapper {
                    Format::Tar => Archive::of_tar(job, &it.name, &it.staged, limit)?,
                    _ => Archive::of_zip(job, &it.name, &it.staged, limit)?,
                };
                (it.name, it.staged) = archive.take_image()?;
                it.archive = Some(archive);
            }
            format => {
                if let Some(kind) = wanted.kind.filter(|kind| !kind.is_disk())
                    && !matches!(format, Format::Plain | Format::Refused(_))
                {
                    return Err(invalid(&it.name, format!("it is a disk image, not a {kind}")));
                }
                it.format = format;
                return Ok(it);
            }
        }
        it.is_original = false;
        refuse_mistake(&it.name, &it.staged)?;
    }
    Err(invalid(&it.name, format!("it is packed more than {WRAPPERS_MAX} times")))
}

fn check_zip_room(job: Job<'_>, size_bytes: u64) -> Result<(), Failure> {
    match job.stage()?.check_file_room(size_bytes) {
        Err(error) if error.kind() == std::io::ErrorKind::StorageFull => {
            let (pool, mib) = (job.pool.name(), size_bytes.div_ceil(1 << 20));
            let cause = format!(
                "the directory of pool `{pool}` has no room for a zip archive of {mib} MiB"
            );
            Err(Failure::new(Reason::StorageFull, cause)
                .with_remedy("extract the archive, and import the disk in it"))
        }
        checked => checked.map_err(io_failure),
    }
}

/// A volume needs its size in advance, which takes a pass of its own.
fn decompress(
    job: Job<'_>,
    source: &Unwrapped,
    codec: Codec,
    limit: u64,
) -> Result<Staged, Failure> {
    let open = || codec.decompress(Input::of_staged(&source.name, &source.staged)?, Some(limit));
    let size_bytes = job.volume.map(|_| job.measure(open()?, limit)).transpose()?;
    let mut content = open()?;
    content.size_bytes = size_bytes.or(content.size_bytes);
    job.unpack(content, limit)
}

/// A compressed initrd is stored as it is. One that is named like one needs no decompressor.
fn is_initrd(source: &Unwrapped, codec: Codec, wanted: &Wanted) -> Result<bool, Failure> {
    let packed = Input::of_staged(&source.name, &source.staged)?;
    let head = codec.decompress(packed, None).and_then(|mut content| content.head(512));
    let is_named = |name: &str| ["initrd", "initramfs", "cpio"].iter().any(|it| name.contains(it));
    let is_named = is_named(&source.name) || is_named(&wanted.name);
    match head {
        Ok(head) if head.starts_with(b"07070") => Ok(true),
        Ok(head) => Ok(is_named && !head.ends_with(b"\x55\xaa") && !head.starts_with(b"QFI")),
        Err(_) if is_named => Ok(true),
        Err(failure) => Err(failure),
    }
}

/// The kind of an unpacked and converted file, and the word that is recorded for it.
fn kind_of(
    name: &str,
    staged: &Staged,
    wanted: &Wanted,
    is_disk: bool,
) -> Result<(ImageKind, &'static str), Failure> {
    if wanted.template {
        return match Format::of(staged).map_err(io_failure)? {
            Format::Compressed(_) | Format::Tar => Ok((ImageKind::Initrd, TEMPLATE_KIND)),
            _ => Err(invalid(name, "a template is a tar archive, which may be compressed")),
        };
    }
    let size = staged.size().map_err(io_failure)?;
    let content = match is_disk {
        true => Content::Disk,
        false => Content::of_first(staged.file(), size).map_err(io_failure)?,
    };
    // `Content` does not know every compression that an initrd may have.
    let is_packed = || Format::of(staged).is_ok_and(|it| matches!(it, Format::Compressed(_)));
    let detected = content.kind().or_else(|| is_packed().then_some(ImageKind::Initrd));
    let Some(kind) = wanted.kind.or(detected) else {
        return Err(invalid(name, format::unknown(staged).map_err(io_failure)?));
    };
    let iso = match kind.is_disk() && (wanted.iso || !is_disk) {
        true => Iso::of(staged).map_err(io_failure)?,
        false => None,
    };
    let is_iso = wanted.iso || wanted.kind.is_none() && iso.is_some();
    match iso {
        None if wanted.iso => return Err(invalid(name, format!("it is {content}, not an ISO"))),
        Some(iso) if is_iso && iso.size_bytes > size => {
            let why = format!("the ISO is truncated: it has {size} of {} bytes", iso.size_bytes);
            return Err(invalid(name, why).with_remedy("download or copy it again"));
        }
        _ => {}
    }
    let stored_as = if kind.is_disk() { ImageKind::Disk } else { kind };
    content.check(stored_as, size).map_err(|why| invalid(name, why))?;
    let is_only_iso = wanted.iso || is_iso && iso.is_some_and(|iso| !iso.is_hybrid);
    Ok((kind, if is_only_iso { ISO_KIND } else { kind.word() }))
}

fn pack(job: Job<'_>, name: &str, raw: &Staged) -> Result<Staged, Failure> {
    let (packed, size) = (job.stage()?, raw.size().map_err(io_failure)?);
    raw.pack_qcow2(&packed, &mut |done| job.converted(name, done, size))
        .map_err(|error| parse_failure(name, "it cannot be converted to qcow2", error))?;
    Ok(packed)
}
