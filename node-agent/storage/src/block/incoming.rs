//! The volumes that an import or a restore fills, so that it needs no room outside the pool.
//!
//! A source that must be converted is held in a volume too. That one is dropped without getting a name.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt};
use std::sync::{Mutex, MutexGuard, PoisonError};

use nix::sys::stat::{Mode, SFlag, mknod};
use proto_types::Name;
use proto_types::record::PoolKind;
use uuid::Uuid;

use super::{BlockPool, Context, Hint, Room, activation};
use crate::directory::clear;
use crate::{Copied, Creator, Staged, StorageError};

type Result<T> = std::result::Result<T, StorageError>;

/// The unit in which written ranges are remembered and copied.
const PIECE: usize = 4 << 20;
const PIECE_BYTES: u64 = PIECE as u64;

/// A VM's disk that is to be created in a block pool.
#[derive(Debug, Clone)]
pub struct VolumeTarget {
    pool: BlockPool,
    name: String,
    min_bytes: u64,
}

impl VolumeTarget {
    /// `wanted_bytes` is the size that the disk's document will ask for, or 0.
    pub fn new(context: &Context, name: &str, vm: &Name, wanted_bytes: u64) -> Result<Self> {
        let hint = Hint { vm: Some(vm.clone()), ..Hint::default() };
        let pool = BlockPool::open(context, None, hint)?;
        // The first start grows any other volume, without waiting for a second copy.
        let min_bytes = if context.spec.kind == PoolKind::Replicated { wanted_bytes } else { 0 };
        Ok(Self { pool, name: name.to_owned(), min_bytes })
    }

    pub fn created_by(mut self, creator: Option<Creator>) -> Self {
        self.pool.hint.creator = creator;
        self
    }

    /// Room for the raw disk, of which at most `data_bytes` will be written.
    pub fn stage_disk(&self, size_bytes: u64, data_bytes: Option<u64>) -> Result<Staged> {
        self.stage(size_bytes, size_bytes.max(self.min_bytes), data_bytes)
    }

    /// Room for a file in any format. Some formats have a footer, so nothing may follow it.
    pub fn stage_file(&self, size_bytes: u64) -> Result<Staged> {
        self.stage(size_bytes, size_bytes, None)
    }

    /// Fails if this much data would take the space that the pool keeps for running VMs.
    pub fn check_room(&self, data_bytes: u64) -> Result<()> {
        activation::activate(&self.pool.context)?;
        self.pool.spare_bytes(&self.name, data_bytes).map(drop)
    }

    fn stage(
        &self,
        size_bytes: u64,
        capacity_bytes: u64,
        data_bytes: Option<u64>,
    ) -> Result<Staged> {
        activation::activate(&self.pool.context)?;
        self.pool.check_vacant(&self.name)?;
        let capacity_bytes = capacity_bytes.div_ceil(512).saturating_mul(512);
        let room = self.pool.room_for(&self.name, capacity_bytes, data_bytes)?;
        let volume = self.pool.stage(&self.name, capacity_bytes, data_bytes)?;
        let state = Mutex::new(State { size_bytes, written: Some(BTreeSet::new()) });
        let incoming = Incoming { volume, target: self.clone(), capacity_bytes, room, state };
        let staged =
            reopen(incoming.volume.file()).and_then(|file| Staged::of_volume(file, incoming));
        staged.map_err(StorageError::io("opening", self.image()))
    }

    /// Returns a raw disk in a volume that can be committed. Copies it if it is elsewhere; `copied`
    /// gets the offset reached.
    pub fn adopt(&self, raw: Staged, copied: Copied<'_>) -> io::Result<Staged> {
        let size_bytes = raw.size()?;
        let fits = |it: &Incoming| {
            it.target.name == self.name && it.capacity_bytes == size_bytes.max(self.min_bytes)
        };
        if raw.volume().is_some_and(fits) {
            return Ok(raw);
        }
        let disk = self.stage_disk(size_bytes, None).map_err(io::Error::other)?;
        let (mut offset, mut buffer) = (raw.next_data(0)?, vec![0; PIECE]);
        while offset < size_bytes {
            copied(offset)?;
            let piece =
                &mut buffer[..usize::try_from(size_bytes - offset).unwrap_or(PIECE).min(PIECE)];
            raw.file().read_exact_at(piece, offset)?;
            disk.write_at(piece, offset)?;
            offset = raw.next_data(offset + piece.len() as u64)?;
        }
        Ok(disk)
    }

    /// Gives the result of [`Self::adopt`] its name.
    pub fn commit(&self, disk: Staged) -> Result<()> {
        let incoming = disk.into_volume().map_err(StorageError::io("closing", self.image()))?;
        self.pool.check_vacant(&self.name)?;
        incoming.volume.commit()
    }

    fn image(&self) -> String {
        self.pool.context.reference(&self.name)
    }
}

/// Opens a device through a node without a name. A converter can be given that node, while the one
/// in /dev keeps its owner.
fn reopen(file: &File) -> io::Result<File> {
    let found = file.metadata()?;
    if !found.file_type().is_block_device() {
        return file.try_clone();
    }
    let path = format!("/dev/.holdfast-{}", Uuid::new_v4());
    mknod(path.as_str(), SFlag::S_IFBLK, Mode::S_IRUSR | Mode::S_IWUSR, found.rdev())?;
    let opened = File::options().read(true).write(true).open(&path);
    fs::remove_file(&path).and(opened)
}

/// The volume behind a [`Staged`]. It supplies what a device lacks: a length and holes.
#[derive(Debug)]
pub(crate) struct Incoming {
    volume: Box<dyn super::Staged>,
    target: VolumeTarget,
    capacity_bytes: u64,
    room: Room,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// Invariant: the volume reads as zeros from here on.
    size_bytes: u64,
    /// The numbers of the pieces with data. `None`: unknown.
    written: Option<BTreeSet<u64>>,
}

impl Incoming {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn size(&self) -> u64 {
        self.state().size_bytes
    }

    /// Can only shrink it.
    pub(crate) fn set_len(&self, size_bytes: u64) -> io::Result<()> {
        let mut state = self.state();
        state.check_end(size_bytes)?;
        clear(self.volume.file(), size_bytes, state.size_bytes)?;
        state.size_bytes = size_bytes;
        Ok(())
    }

    pub(crate) fn before_write(&self, offset: u64, length: u64) -> io::Result<()> {
        let (mut state, end) = (self.state(), offset.saturating_add(length));
        state.check_end(end)?;
        self.room.count(length);
        if let Some(written) = &mut state.written {
            written.extend(offset / PIECE_BYTES..end.div_ceil(PIECE_BYTES));
        }
        Ok(())
    }

    /// For writes that bypass [`Self::before_write`].
    pub(crate) fn forget_holes(&self) {
        self.state().written = None;
    }

    pub(crate) fn next_data(&self, offset: u64) -> u64 {
        let state = self.state();
        let Some(written) = &state.written else { return offset };
        let next = written.range(offset / PIECE_BYTES..).next();
        next.map_or(state.size_bytes, |piece| state.size_bytes.min(piece * PIECE_BYTES)).max(offset)
    }

    pub(crate) fn check_room(&self) -> io::Result<()> {
        self.room.check(self.volume.file())
    }
}

impl State {
    fn check_end(&self, end: u64) -> io::Result<()> {
        if end <= self.size_bytes {
            return Ok(());
        }
        Err(io::Error::other(format!("it is longer than the announced {} bytes", self.size_bytes)))
    }
}
