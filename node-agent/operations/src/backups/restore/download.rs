//! Fetches the data of a disk or a file from a backup. Everything here blocks.
//!
//! Each start of restic derives a key and loads the index. So a disk with little data is read as one
//! archive, and any other folder by folder, several at a time.

use std::io::{self, Read};
use std::sync::{Mutex, OnceLock, PoisonError};

use super::contents::Part;
use super::plan::Item;
use crate::backups::dump::{Dumps, Stop, malformed};
use crate::backups::manifest::{
    DISKS, FILES, FOLDER_SEGMENTS, Folders, SEGMENT_BYTES, folder_name, segment_path,
};
use crate::backups::process::memory_limit_bytes;
use crate::failure::Failure;

const PIECE_BYTES: usize = 1 << 20;
/// The average number of segments from which a folder is worth a start of restic.
const DENSE_SEGMENTS: u64 = 64;
const READERS_MAX: u64 = 4;
/// Each restic has the whole index in memory.
const READER_BYTES: u64 = 2 << 30;

/// Takes data and its offset, in any order. After a failed attempt it may get the same data again.
type Sink<'a> = &'a (dyn Fn(&[u8], u64) -> Result<(), Failure> + Sync);

/// Gives `sink` everything but the holes, or fails.
pub(super) fn download(dumps: &Dumps, item: &Item, sink: Sink<'_>) -> Result<(), Failure> {
    let size = item.size_bytes;
    match item.part {
        Part::Disk(index) => {
            let all =
                || (0..).map(|it| (it, capacity(size, it))).take_while(|it| it.1 > 0).collect();
            let folders = item.folders.clone().unwrap_or_else(all);
            Unit { index, size, folders, done: 0 }.fetch_all(dumps, sink)
        }
        Part::File(name) => dumps.read(&format!("/{FILES}/{name}"), &mut |output| {
            copy(output, (0, size), &mut vec![0; PIECE_BYTES], sink)?;
            match output.read(&mut [0]).map_err(Stop::Read)? {
                0 => Ok(()),
                _ => Err(refused(format!("{name} is longer than declared"))),
            }
        }),
    }
}

/// How many segments a folder of a disk without holes has.
fn capacity(size: u64, folder: u64) -> u64 {
    let before = folder.saturating_mul(FOLDER_SEGMENTS);
    size.div_ceil(SEGMENT_BYTES).saturating_sub(before).min(FOLDER_SEGMENTS)
}

fn refused(why: String) -> Stop {
    Stop::Refused(malformed(why))
}

/// What one archive holds: a disk, or one of its folders.
struct Unit {
    index: u32,
    size: u64,
    folders: Folders,
    /// The segments before this one were written by an earlier attempt.
    done: u64,
}

impl Unit {
    fn fetch_all(mut self, dumps: &Dumps, sink: Sink<'_>) -> Result<(), Failure> {
        let Self { index, size, .. } = self;
        if self.folders.iter().any(|(folder, count)| !(1..=capacity(size, *folder)).contains(count))
        {
            return Err(malformed(format!("disk {index} has more segments than its size allows")));
        }
        let (path, count) = (format!("/{DISKS}/{index}"), self.folders.len() as u64);
        if count == 1 || self.folders.values().sum::<u64>() < count * DENSE_SEGMENTS {
            return dumps.read(&path, &mut |output| self.unpack(output, sink));
        }
        let (queue, failed) = (Mutex::new(self.folders.into_iter()), OnceLock::new());
        let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
        let work = || {
            let fetched = std::iter::from_fn(next).try_for_each(|(folder, count)| {
                let mut unit =
                    Self { index, size, folders: Folders::from([(folder, count)]), done: 0 };
                dumps.read(&format!("{path}/{}", folder_name(folder)), &mut |output| {
                    unit.unpack(output, sink)
                })
            });
            if let Err(failure) = fetched
                && dumps.abort()
            {
                let _ = failed.set(failure);
            }
        };
        let readers = if dumps.is_limited() { 1 } else { memory_limit_bytes() / READER_BYTES };
        std::thread::scope(|scope| {
            for _ in 1..readers.min(READERS_MAX) {
                // If it does not start, the others do its work.
                let _ = std::thread::Builder::new()
                    .name("restore".to_owned())
                    .spawn_scoped(scope, work);
            }
            work();
        });
        failed.into_inner().map_or(Ok(()), Err)
    }

    /// Each folder must have as many segments as declared, in order and whole.
    fn unpack(&mut self, output: &mut dyn Read, sink: Sink<'_>) -> Result<(), Stop> {
        let Self { index, size, .. } = *self;
        let (mut archive, mut buffer) = (tar::Archive::new(output), vec![0; PIECE_BYTES]);
        // For each file: its folder, and how many more follow it there.
        let mut expected = self
            .folders
            .iter()
            .flat_map(|(folder, count)| (0..*count).rev().map(move |more| (*folder, more)));
        let mut next = 0;
        for entry in archive.entries().map_err(Stop::Read)? {
            let mut entry = entry.map_err(Stop::Read)?;
            let kind = entry.header().entry_type();
            if kind.is_dir() {
                continue;
            }
            let (folder, more) = expected
                .next()
                .ok_or_else(|| refused(format!("disk {index} is longer than declared")))?;
            let first = folder * FOLDER_SEGMENTS;
            let possible = first.max(next)..first + capacity(size, folder) - more;
            let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
            let number = path.rsplit('/').next().and_then(|name| name.parse::<u16>().ok());
            let length = |segment: u64| SEGMENT_BYTES.min(size - segment * SEGMENT_BYTES);
            let segment = number.map(|number| first + u64::from(number)).filter(|it| {
                possible.contains(it)
                    && path == segment_path(index, *it)
                    && entry.size() == length(*it)
            });
            let Some(segment) = segment.filter(|_| kind.is_file()) else {
                let path = segment_path(index, possible.start);
                let or_later = if possible.count() > 1 { " or a later segment" } else { "" };
                return Err(refused(format!("{path}{or_later} is missing or has another size")));
            };
            next = segment + 1;
            if next > self.done {
                copy(&mut entry, (segment * SEGMENT_BYTES, length(segment)), &mut buffer, sink)?;
                self.done = next;
            }
        }
        match expected.count() {
            0 => Ok(()),
            count => Err(Stop::Read(io::Error::other(format!("it lacks {count} of its segments")))),
        }
    }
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

    fn unpacked(archive: &[u8]) -> Option<Vec<u8>> {
        unpacked_after(&[], archive, 2)
    }

    /// Of a disk with two segments, of which `count` are stored. `first` is an attempt that fails.
    fn unpacked_after(mut first: &[u8], mut archive: &[u8], count: u64) -> Option<Vec<u8>> {
        let disk = Mutex::new(Vec::new());
        let sink = |data: &[u8], offset: u64| -> Result<(), Failure> {
            let (mut disk, offset) = (disk.lock().unwrap(), usize::try_from(offset).unwrap());
            assert!(offset >= disk.len(), "a segment is written twice");
            disk.resize(offset, 0);
            disk.extend_from_slice(data);
            Ok(())
        };
        let folders = Folders::from([(0, count)]);
        let mut unit = Unit { index: 0, size: SEGMENT_BYTES + 512, folders, done: 0 };
        unit.unpack(&mut first, &sink).unwrap_err();
        unit.unpack(&mut archive, &sink).ok()?;
        disk.into_inner().ok()
    }

    #[test]
    fn only_declared_holes_are_accepted_and_a_second_attempt_continues() {
        let (last, whole) = (archive(&[(1, 512)]), archive(&[(0, SEGMENT_BYTES), (1, 512)]));
        assert!(unpacked_after(&[], &last, 1) == Some([vec![0; 4 << 20], vec![2; 512]].concat()));
        assert!(unpacked(&last).is_none() && unpacked_after(&[], &whole, 1).is_none());
        assert!(unpacked_after(&whole[..(4 << 20) + 1100], &whole, 2) == unpacked(&whole));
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
