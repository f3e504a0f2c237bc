//! Where the parts of a disk lie in its file: where they are on the disk, or where the tables of a qcow2 image say.

use std::io;

use super::Image;
use super::qcow2::Store;
use crate::virtio::Buffers;

/// A part of a disk that lies in one piece.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Part {
    /// Its offset in the file; `None`: it has no place there, and is zero.
    pub(super) at: Option<u64>,
    /// Bytes.
    pub(super) length: u64,
}

/// Writes tables for the request that needs it.
struct Writer<'a> {
    image: &'a Image,
    /// Each entry is on the storage once it is written.
    through: bool,
    gate: &'a dyn Fn() -> io::Result<()>,
}

impl Store for Writer<'_> {
    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        (self.gate)()?;
        self.image.write_table(at, bytes, self.through)
    }

    fn punch(&self, at: u64, length: u64) -> io::Result<()> {
        (self.gate)()?;
        match self.image.punch_file(at, length) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(()),
            punched => punched,
        }
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        (self.gate)()?;
        self.image.file.set_len(bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.image.flush()
    }
}

impl Image {
    /// The part that begins at `offset`; `length` bytes at most.
    pub(super) fn part(&self, offset: u64, length: u64) -> io::Result<Part> {
        match &self.qcow2 {
            None => Ok(Part { at: Some(offset), length }),
            Some(tables) => tables.find(offset, length),
        }
    }

    /// Does something with each part of a range, given its offset on the disk.
    pub(super) fn each_part(
        &self,
        offset: u64,
        length: u64,
        mut act: impl FnMut(u64, Part) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut done = 0;
        while done < length {
            let part = self.part(offset + done, length - done)?;
            act(offset + done, part)?;
            done += part.length;
        }
        Ok(())
    }

    /// Does something with buffers and the place in the file that they are for, one after the other where the disk has
    /// several parts there.
    pub(super) fn each_buffers(
        &self,
        buffers: &Buffers,
        offset: u64,
        mut act: impl FnMut(&Buffers, Option<u64>) -> io::Result<()>,
    ) -> io::Result<()> {
        let length = buffers.len() as u64;
        let first = self.part(offset, length)?;
        if first.length == length {
            return act(buffers, first.at);
        }
        let mut rest = buffers.clone();
        self.each_part(offset, length, |_, part| {
            let length = usize::try_from(part.length).map_err(io::Error::other)?;
            act(&rest.take(length).map_err(io::Error::other)?, part.at)
        })
    }

    /// Whether all of a range has its place in the file.
    pub(crate) fn has_places(&self, offset: u64, length: u64) -> bool {
        self.qcow2.as_ref().is_none_or(|tables| tables.has_places(offset, length))
    }

    /// Gives all of a range its place in the file, where a write to it is to follow: see [`Image::write`]. Without
    /// `through` the entries wait for the next flush: that is for who gives the image up if a flush fails.
    pub(super) fn make_places(
        &self,
        offset: u64,
        length: u64,
        through: bool,
        gate: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        match &self.qcow2 {
            Some(tables) if length > 0 => {
                tables.make_places(offset, length, &Writer { image: self, through, gate })
            }
            _ => Ok(()),
        }
    }

    /// Has the image's file only grow from now on, so that it can be copied while the guest writes to the disk. Waits for the
    /// storage. `gate` is asked before each change.
    ///
    /// # Errors
    /// What `gate` or the system say.
    pub fn settle_file(&self, gate: &dyn Fn() -> io::Result<()>) -> io::Result<()> {
        match &self.qcow2 {
            Some(tables) if !self.readonly => {
                let (_writing, through) = self.begin_write();
                tables.settle(&Writer { image: self, through, gate })
            }
            _ => Ok(()),
        }
    }
}
