//! Finds the disk in a tar, zip or XVA archive.
//!
//! Members become staged files. Their names are never used as paths.

use std::cell::Cell;
use std::io::{self, Read};

use vm_import::XvaChecksums;

use super::compression::too_large;
use super::confined::Program;
use super::format::{Format, OVA, SECTOR, read};
use super::input::{invalid, missing, parse_failure, shown};
use super::job::Job;
use super::members::{XvaBlocks, zip_member};
use super::{Files, Input, Staged, io_failure};
use crate::failure::Failure;
use crate::storage::Content;

const UNZIP: Program = Program { name: "unzip", package: "unzip" };
const MEMBERS_MAX: usize = 1000;
/// The tar reader keeps the headers of a member in memory.
const HEADERS_MAX: u64 = 4 << 20;
const TAR_FAILED: &str = "the tar archive cannot be read";

/// The files of an archive.
#[derive(Debug)]
pub(super) struct Archive {
    name: String,
    members: Vec<(String, Staged)>,
    limit_bytes: u64,
    unpacked_bytes: u64,
}

impl Archive {
    fn new(name: &str, limit_bytes: u64) -> Self {
        Self { name: name.to_owned(), members: Vec::new(), limit_bytes, unpacked_bytes: 0 }
    }

    pub(super) fn of_tar(
        job: Job<'_>,
        name: &str,
        staged: &Staged,
        limit_bytes: u64,
    ) -> Result<Self, Failure> {
        let failed = |error| parse_failure(name, TAR_FAILED, error);
        let (mut archive, mut xva) = (Self::new(name, limit_bytes), None);
        let allowance = Cell::new(HEADERS_MAX);
        let input = Input::of_staged(name, staged)?;
        let mut tar = tar::Archive::new(Rationed { input, allowance: &allowance });
        for entry in tar.entries().map_err(failed)? {
            let mut entry = entry.map_err(failed)?;
            allowance.set(u64::MAX);
            let member = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
            let (kind, size) = (entry.header().entry_type(), entry.size());
            if member.contains("GNUSparseFile.") {
                let failure = invalid(name, "it holds a sparse file in the pax format");
                return Err(failure.with_remedy("extract it with `tar -xf` first"));
            }
            if member == "ova.xml" && archive.members.is_empty() {
                let size_bytes = job.volume.map(|_| Xva::measure(job, name, staged)).transpose()?;
                let disk = job.stage_disk(size_bytes.unwrap_or(0))?;
                let (blocks, checksums) = (XvaBlocks::default(), XvaChecksums::default());
                xva = Some(Xva { disk, blocks, checksums });
            } else if let Some(xva) = &mut xva {
                xva.add(name, &member, &mut entry)?;
                job.progress.report("unpacking", name, xva.blocks.size_bytes, None)?;
            } else if kind.is_file() || kind.is_gnu_sparse() || kind.is_contiguous() {
                archive.add(job, Input::new(&member, Some(size), &mut entry))?;
            }
            io::copy(&mut (&mut entry).take(HEADERS_MAX), &mut io::sink()).map_err(failed)?;
            allowance.set(HEADERS_MAX);
        }
        if let Some(xva) = xva {
            // The reader has taken the first of the two empty blocks that end an archive.
            if tar.into_inner().input.head(SECTOR)?.is_empty() {
                return Err(invalid(name, "it is truncated: export it again"));
            }
            if let Some(warning) = xva.checksums.warning() {
                tracing::warn!(file = %shown(name), "{}", warning.detail);
            }
            xva.disk.set_len(xva.blocks.size_bytes).map_err(io_failure)?;
            archive.members.push((name.to_owned(), xva.disk));
        }
        Ok(archive)
    }

    pub(super) fn of_zip(
        job: Job<'_>,
        name: &str,
        staged: &Staged,
        limit_bytes: u64,
    ) -> Result<Self, Failure> {
        let (path, mut listed) = (staged.descriptor_path(), Vec::new());
        UNZIP.spawn(name, &["-Z", "-T", path.as_str()], &[staged], None)?.lines(|line| {
            listed.extend(zip_member(line));
            if listed.len() > MEMBERS_MAX {
                return Err(too_many(name));
            }
            job.progress.check()
        })?;
        // The members follow each other in the order of the list. With a password, unzip never asks.
        let mut content = UNZIP.spawn(name, &["-p", "-P", "", path.as_str()], &[staged], None)?;
        let mut archive = Self::new(name, limit_bytes);
        for (member, size) in listed.into_iter().filter(|(member, _)| !member.ends_with('/')) {
            archive.add(job, Input::new(&member, Some(size), content.by_ref().take(size)))?;
        }
        if content.read(&mut [0]).map_err(io_failure)? != 0 {
            return Err(invalid(name, "the zip archive holds more than its directory lists"));
        }
        Ok(archive)
    }

    fn add(&mut self, job: Job<'_>, member: Input<'_>) -> Result<(), Failure> {
        if member.name.to_ascii_lowercase().ends_with(".ovf") {
            return Err(invalid(&self.name, OVA));
        }
        if self.members.len() >= MEMBERS_MAX {
            return Err(too_many(&self.name));
        }
        self.unpacked_bytes = self.unpacked_bytes.saturating_add(member.size_bytes.unwrap_or(0));
        if self.unpacked_bytes > self.limit_bytes {
            return Err(too_large(&self.name, self.limit_bytes));
        }
        let name = member.name.clone();
        self.members.push((name, job.unpack(member, self.limit_bytes)?));
        Ok(())
    }

    /// Takes out the only member, or else the only disk. The other members stay as its siblings.
    pub(super) fn take_image(&mut self) -> Result<(String, Staged), Failure> {
        let ranks = self.members.iter().map(|(_, staged)| rank(staged));
        let ranks = ranks.collect::<io::Result<Vec<_>>>().map_err(io_failure)?;
        let best = ranks.iter().copied().max().unwrap_or(Rank::Other);
        let found: Vec<usize> = (0..ranks.len()).filter(|index| ranks[*index] == best).collect();
        if let [index] = found[..] {
            return Ok(self.members.remove(index));
        }
        if best == Rank::Other {
            return Err(invalid(&self.name, "the archive holds no disk image"));
        }
        let names: Vec<_> = found.iter().take(4).map(|at| shown(&self.members[*at].0)).collect();
        let why = format!("the archive holds several images ({})", names.join(", "));
        Err(invalid(&self.name, why).with_remedy("extract it, and import each one"))
    }
}

impl Files for Archive {
    fn open(&mut self, name: &str) -> Result<Input<'_>, Failure> {
        let member = self.members.iter().find(|(member, _)| member == name);
        let (_, staged) = member.ok_or_else(|| missing(name, "it is not in the archive"))?;
        Input::of_staged(name, staged)
    }
}

fn too_many(name: &str) -> Failure {
    invalid(name, format!("the archive holds more than {MEMBERS_MAX} files, so it is not an image"))
}

/// How likely a member is the image that the archive was made for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Other,
    Packed,
    Disk,
    /// Its extents look like disks too.
    Descriptor,
}

fn rank(staged: &Staged) -> io::Result<Rank> {
    Ok(match Format::of(staged)? {
        Format::Vmdk if read(staged, 0, 4)? != b"KDMV" => Rank::Descriptor,
        Format::Vmdk | Format::Qcow2 | Format::FixedVhd(_) | Format::Qemu(_) => Rank::Disk,
        Format::Compressed(_) | Format::Tar | Format::Zip => Rank::Packed,
        Format::Plain if Content::of_first(staged.file(), staged.size()?)? == Content::Disk => {
            Rank::Disk
        }
        Format::Plain | Format::Refused(_) => Rank::Other,
    })
}

/// Fails once it has given as many bytes as `allowance` says.
struct Rationed<'a> {
    input: Input<'a>,
    allowance: &'a Cell<u64>,
}

impl Read for Rationed<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        let left = self.allowance.get().checked_sub(count as u64);
        self.allowance.set(left.ok_or_else(|| io::Error::other("a header is too large"))?);
        Ok(count)
    }
}

/// The disk in an export of XCP-ng or XenServer.
struct Xva {
    disk: Staged,
    blocks: XvaBlocks,
    checksums: XvaChecksums,
}

impl Xva {
    /// A volume needs the disk's size in advance, which takes a pass of its own.
    fn measure(job: Job<'_>, name: &str, staged: &Staged) -> Result<u64, Failure> {
        let failed = |error| parse_failure(name, TAR_FAILED, error);
        let (mut blocks, allowance) = (XvaBlocks::default(), Cell::new(HEADERS_MAX));
        let input = Input::of_staged(name, staged)?;
        let mut tar = tar::Archive::new(Rationed { input, allowance: &allowance });
        for entry in tar.entries().map_err(failed)? {
            let entry = entry.map_err(failed)?;
            allowance.set(u64::MAX);
            let member = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
            let mut content = entry.take(XvaBlocks::BLOCK_MAX + 1);
            let length = io::copy(&mut content, &mut io::sink()).map_err(failed)?;
            blocks.place(&member, length).map_err(|why| invalid(name, why))?;
            job.progress.report("checking", name, blocks.size_bytes, None)?;
            allowance.set(HEADERS_MAX);
        }
        Ok(blocks.size_bytes)
    }

    fn add(&mut self, name: &str, member: &str, content: impl Read) -> Result<(), Failure> {
        let data = Input::new(member, None, content).head(XvaBlocks::BLOCK_MAX + 1)?;
        self.checksums.add(member, &data).map_err(|error| invalid(name, error))?;
        match self.blocks.place(member, data.len() as u64).map_err(|why| invalid(name, why))? {
            Some(offset) => self.disk.write_at(&data, offset).map_err(io_failure),
            None => Ok(()),
        }
    }
}
