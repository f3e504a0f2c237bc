//! Reads an XVA, the export of XenServer and XCP-ng, as a stream.
//!
//! It is a tar archive. `ova.xml` comes first, then the blocks of each disk as `Ref:ID/NUMBER`. A
//! number that is left out stands for a block of zeros, as long as the disk's first block. An empty
//! member takes a number but no space. The first and the last block are always there, so a disk is
//! complete if it reaches its size.

mod checksums;
mod objects;
#[cfg(test)]
mod tests;
mod vm;

use std::io::{self, Read};

use proto_types::Level;

pub use self::checksums::XvaChecksums;
use self::objects::Objects;
use crate::{DEFINITION_MAX, Error, Options, Plan, Setting, ova, text, xml};

const DESCRIPTION: &str = "ova.xml";
/// Blocks have 1 MiB.
const MEMBER_MAX: u64 = 16 << 20;

/// Whether uncompressed content is an XVA, which [`crate::Format::detect`] does not know, or takes
/// for an OVA. 512 bytes are enough.
#[must_use]
pub fn is_xva(head: &[u8]) -> bool {
    head.starts_with(b"ova.xml\0")
}

/// An uncompressed XVA whose description has been read.
#[derive(Debug)]
pub struct XvaReader<R> {
    input: R,
    description: String,
    disks: Vec<Blocks>,
}

/// How far the blocks of one disk have been read.
#[derive(Debug, Default)]
struct Blocks {
    id: u8,
    directory: String,
    size_bytes: u64,
    block_bytes: u64,
    next_number: u64,
    end: u64,
}

impl Blocks {
    /// The offset of the next block, unless it is out of order or beyond the disk.
    fn place(&mut self, number: u64, length: u64) -> Option<u64> {
        if self.next_number == 0 {
            self.block_bytes = Some(length).filter(|length| number == 0 && *length > 0)?;
        }
        let skipped = number.checked_sub(self.next_number)?.checked_mul(self.block_bytes)?;
        let offset = self.end.checked_add(skipped).filter(|offset| *offset < self.size_bytes)?;
        (self.end, self.next_number) = (offset.saturating_add(length), number.checked_add(1)?);
        Some(offset)
    }
}

fn damaged(what: &str) -> Error {
    Error::invalid(format!("the XVA is damaged: {what}"))
}

/// Reads the next member into `content`, and returns its name.
fn next_member(input: &mut impl Read, content: &mut Vec<u8>) -> Result<Option<String>, Error> {
    let invalid = || damaged("a tar header is not valid");
    let Some(header) = ova::read_header(input, invalid)? else { return Ok(None) };
    let size = header.entry_size().ok().filter(|size| *size <= MEMBER_MAX);
    let size = size.and_then(|size| usize::try_from(size).ok()).ok_or_else(invalid)?;
    content.resize(size.next_multiple_of(512), 0);
    input.read_exact(content)?;
    content.truncate(size);
    Ok(Some(String::from_utf8_lossy(&header.path_bytes()).into_owned()))
}

impl<R: Read> XvaReader<R> {
    /// Reads the description.
    ///
    /// # Errors
    /// The input is not an XVA of one VM, or it is damaged or truncated.
    pub fn open(mut input: R) -> Result<Self, Error> {
        let mut content = Vec::new();
        if next_member(&mut input, &mut content)?.as_deref() != Some(DESCRIPTION) {
            return Err(Error::UnknownFormat);
        }
        if content.len() > DEFINITION_MAX {
            return Err(Error::TooLarge);
        }
        let description = text::decode(&content).trim().to_owned();
        let disks = disks(&description)?;
        Ok(Self { input, description, disks })
    }

    /// Plans the import of the archive's VM, for a cluster at `level`.
    ///
    /// # Errors
    /// The VM has no usable name, or too many settings.
    pub fn plan_at(&self, options: &Options, level: Level) -> Result<Plan, Error> {
        let document = xml::parse(&self.description)?;
        let mut draft = vm::read(&Objects::new(&document)?, options)?;
        draft.without_storages();
        draft.finish(level)
    }

    /// Calls `write` with a device, an offset and data, for every part of the disks that the archive
    /// stores. The rest of the disks is zeros. No byte is written twice or beyond its device.
    /// Returns the warning of [`XvaChecksums`]. A block is written before it is verified.
    ///
    /// # Errors
    /// The archive is damaged or truncated, or `write` fails.
    pub fn extract(
        mut self,
        mut write: impl FnMut(u8, u64, &[u8]) -> io::Result<()>,
    ) -> Result<Option<Setting>, Error> {
        let (mut data, mut checksums) = (Vec::new(), XvaChecksums::default());
        while let Some(name) = next_member(&mut self.input, &mut data)? {
            checksums.add(&name, &data)?;
            let Some((directory, number)) = name.split_once('/') else { continue };
            let disk = self.disks.iter_mut().find(|disk| disk.directory == directory);
            let Some((disk, number)) = disk.zip(number.parse::<u64>().ok()) else { continue };
            let offset = disk.place(number, data.len() as u64);
            let offset =
                offset.ok_or_else(|| damaged("a block is out of order or beyond its disk"))?;
            data.truncate(usize::try_from(disk.size_bytes - offset).unwrap_or(usize::MAX));
            write(disk.id, offset, &data).map_err(Error::Io)?;
        }
        io::copy(&mut self.input.by_ref().take(ova::TRAILER_MAX), &mut io::sink())?;
        if self.disks.iter().all(|disk| disk.end >= disk.size_bytes) {
            Ok(checksums.warning())
        } else {
            Err(Error::Truncated)
        }
    }
}

fn disks(description: &str) -> Result<Vec<Blocks>, Error> {
    let document = xml::parse(description)?;
    let objects = Objects::new(&document)?;
    let mut disks = Vec::new();
    for (id, drive) in objects.drives()? {
        if let Some(size_bytes) = objects.disk_bytes(drive) {
            let directory = drive.get("VDI").to_owned();
            disks.push(Blocks { id, directory, size_bytes, ..Blocks::default() });
        }
    }
    Ok(disks)
}
