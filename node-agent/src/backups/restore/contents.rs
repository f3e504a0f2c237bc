//! Reads a backup from its repository. Everything here blocks.
//!
//! The content is untrusted: sizes are checked before data is read, and no name in it becomes a path.

use std::fmt::Display;
use std::io::{self, Read};

use proto::{Reason, VmId, VmSpec};

use crate::backups::manifest::{
    DISKS, DOCUMENT, FILES, FIREWALL, MANIFEST, Manifest, SEGMENT_BYTES, segment_path,
};
use crate::backups::repo::Repo;
use crate::failure::Failure;

const TEXT_MAX: u64 = 1 << 20;
const FILE_MAX: u64 = 4 << 30;
const DISK_MAX: u64 = 64 << 40;
const PIECE_BYTES: usize = 1 << 20;

/// Takes data and its offset.
pub(super) type Sink<'a> = &'a mut dyn FnMut(&[u8], u64) -> Result<(), Failure>;

/// A disk or a file in a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Part {
    /// With its index in the document.
    Disk(u32),
    File(&'static str),
}

/// What a backup holds.
#[derive(Debug, Clone)]
pub(super) struct Contents {
    pub(super) vm_id: VmId,
    pub(super) document: String,
    pub(super) spec: VmSpec,
    /// The VM's firewall document. It is checked when it is written.
    pub(super) firewall: Option<String>,
    /// The index and the size of each disk.
    pub(super) disks: Vec<(u32, u64)>,
    /// The name and the size of each file.
    pub(super) files: Vec<(String, u64)>,
}

impl Contents {
    pub(super) fn read(repo: &Repo, id: &str) -> Result<Self, Failure> {
        let manifest = Manifest::parse(&read_text(repo, id, MANIFEST)?).map_err(malformed)?;
        let document = String::from_utf8(read_text(repo, id, DOCUMENT)?).map_err(malformed)?;
        let spec = VmSpec::parse(&document).map_err(|error| {
            malformed(format!("its VM document is invalid: {:.500}", error.to_string()))
        })?;
        let (label, files) = (manifest.label, manifest.files);
        let has_rules = files.iter().any(|file| file.name == FIREWALL);
        let firewall = has_rules.then(|| read_text(repo, id, FIREWALL)).transpose()?;
        let contents = Self {
            firewall: firewall.map(|text| String::from_utf8_lossy(&text).into_owned()),
            vm_id: VmId(label.vm_uuid.parse().map_err(|_| malformed("it has no valid VM ID"))?),
            spec: spec.get().clone(),
            document,
            disks: label.disks.iter().map(|disk| (disk.index, disk.size_bytes)).collect(),
            files: files.into_iter().map(|file| (file.name, file.size_bytes)).collect(),
        };
        let is_disk = |size: u64| (1..=DISK_MAX).contains(&size) && size.is_multiple_of(512);
        if let Some((index, size)) = contents.disks.iter().find(|(_, size)| !is_disk(*size)) {
            return Err(malformed(format!("disk {index} has the impossible size {size}")));
        }
        if contents.files.iter().any(|(_, size)| *size > FILE_MAX) {
            return Err(malformed("one of its files is larger than 4 GiB"));
        }
        Ok(contents)
    }

    pub(super) fn size_of(&self, part: &Part) -> Option<u64> {
        match part {
            Part::Disk(index) => self.disks.iter().find(|it| it.0 == *index).map(|it| it.1),
            Part::File(name) => self.files.iter().find(|it| it.0 == *name).map(|it| it.1),
        }
    }
}

pub(super) fn malformed(why: impl Display) -> Failure {
    Failure::new(Reason::RepoDamaged, format!("the backup cannot be restored: {why}"))
        .with_remedy("choose another backup with --id or --at")
}

/// Why reading stopped.
#[derive(Debug)]
enum Stop {
    /// restic's output ended early, so its exit status has the cause.
    Read(io::Error),
    Refused(Failure),
}

fn dump<T>(
    repo: &Repo,
    id: &str,
    path: &str,
    read: impl FnOnce(&mut dyn Read) -> Result<T, Stop>,
) -> Result<T, Failure> {
    let mut output = repo.dump(id, path)?;
    let outcome = match read(&mut output) {
        Err(Stop::Refused(failure)) => return Err(failure),
        Err(Stop::Read(error)) => Err(malformed(format!("{path} is incomplete: {error}"))),
        Ok(value) => Ok(value),
    };
    output.finish()?;
    outcome
}

fn read_text(repo: &Repo, id: &str, name: &str) -> Result<Vec<u8>, Failure> {
    dump(repo, id, &format!("/{FILES}/{name}"), |output| {
        let mut text = Vec::new();
        output.take(TEXT_MAX + 1).read_to_end(&mut text).map_err(Stop::Read)?;
        if text.len() as u64 > TEXT_MAX {
            return Err(Stop::Refused(malformed(format!("{name} is larger than 1 MiB"))));
        }
        Ok(text)
    })
}

/// Gives `sink` exactly `size` bytes in ascending order, or fails.
pub(super) fn download(
    repo: &Repo,
    id: &str,
    (part, size): (&Part, u64),
    sink: Sink<'_>,
) -> Result<(), Failure> {
    match part {
        Part::Disk(index) => dump(repo, id, &format!("/{DISKS}/{index}"), |output| {
            unpack(output, *index, size, sink)
        }),
        Part::File(name) => dump(repo, id, &format!("/{FILES}/{name}"), |output| {
            copy(output, (0, size), &mut vec![0; PIECE_BYTES], sink)?;
            match output.read(&mut [0]).map_err(Stop::Read)? {
                0 => Ok(()),
                _ => Err(Stop::Refused(malformed(format!("{name} is longer than declared")))),
            }
        }),
    }
}

/// Reads the archive of a disk's segments. All of them must be there, in order and whole.
fn unpack(output: &mut dyn Read, index: u32, size: u64, sink: Sink<'_>) -> Result<(), Stop> {
    let (mut archive, mut buffer) = (tar::Archive::new(output), vec![0; PIECE_BYTES]);
    let mut offset = 0;
    for entry in archive.entries().map_err(Stop::Read)? {
        let mut entry = entry.map_err(Stop::Read)?;
        let kind = entry.header().entry_type();
        if kind.is_dir() {
            continue;
        }
        let path = segment_path(index, offset / SEGMENT_BYTES);
        let length = SEGMENT_BYTES.min(size - offset);
        if length == 0 {
            return Err(Stop::Refused(malformed(format!("disk {index} is longer than declared"))));
        }
        if !kind.is_file() || *entry.path_bytes() != *path.as_bytes() || entry.size() != length {
            return Err(Stop::Refused(malformed(format!("{path} is missing or has another size"))));
        }
        copy(&mut entry, (offset, length), &mut buffer, sink)?;
        offset += length;
    }
    if offset < size {
        return Err(Stop::Read(io::Error::other(format!("it has {offset} of {size} bytes"))));
    }
    Ok(())
}

fn copy(
    input: &mut dyn Read,
    (mut offset, length): (u64, u64),
    buffer: &mut [u8],
    sink: Sink<'_>,
) -> Result<(), Stop> {
    let end = offset + length;
    while offset < end {
        let count = usize::try_from(end - offset).unwrap_or(usize::MAX).min(buffer.len());
        input.read_exact(&mut buffer[..count]).map_err(Stop::Read)?;
        sink(&buffer[..count], offset).map_err(Stop::Refused)?;
        offset += count as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An archive of these segments, each filled with its number plus one.
    fn archive(segments: &[(u8, u64)]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for (number, length) in segments {
            let mut header = tar::Header::new_ustar();
            header.set_size(*length);
            header.set_entry_type(tar::EntryType::Regular);
            let (path, data) = (segment_path(0, u64::from(*number)), io::repeat(number + 1));
            builder.append_data(&mut header, path, data.take(*length)).unwrap();
        }
        builder.into_inner().unwrap()
    }

    fn unpacked(mut archive: &[u8]) -> Option<Vec<u8>> {
        let mut disk = Vec::new();
        let mut sink = |data: &[u8], offset: u64| -> Result<(), Failure> {
            assert_eq!(offset, disk.len() as u64);
            disk.extend_from_slice(data);
            Ok(())
        };
        unpack(&mut archive, 0, SEGMENT_BYTES + 512, &mut sink).ok()?;
        Some(disk)
    }

    #[test]
    fn a_disk_needs_every_segment_whole_and_no_other() {
        let whole = archive(&[(0, SEGMENT_BYTES), (1, 512)]);
        assert!(unpacked(&whole) == Some([vec![1; 4 << 20], vec![2; 512]].concat()));
        assert!(unpacked(&whole[..(4 << 20) + 1100]).is_none(), "cut short");
        let wrong: [&[(u8, u64)]; 5] = [
            &[(0, SEGMENT_BYTES)],
            &[(0, SEGMENT_BYTES), (2, 512)],
            &[(0, 512), (1, SEGMENT_BYTES)],
            &[(0, SEGMENT_BYTES), (1, 1024)],
            &[(0, SEGMENT_BYTES), (1, 512), (2, 512)],
        ];
        for segments in wrong {
            assert!(unpacked(&archive(segments)).is_none(), "{segments:?}");
        }
    }
}
