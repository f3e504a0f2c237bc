//! The host's end of a memory device: how much the guest is to have, and what it has.

use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use serde::{Deserialize, Serialize};

use super::blocks::{BlockState, Blocks};
use super::request::{Extent, MemRequest, MemResponse};
use crate::memory::hotplug::{BLOCK_BYTES, HotplugRegion, whole_blocks};
use crate::memory::{self, GuestMemory, PAGE_SIZE};
use crate::migrate::{DirtyPages, Fetching, PageRun};
use crate::virtio::Signal;

const BLOCK_PAGES: u64 = BLOCK_BYTES / PAGE_SIZE;
/// Words of a bitmap of pages that a block has.
const BLOCK_WORDS: usize = 16;
const _: () = assert!(BLOCK_PAGES == 64 * BLOCK_WORDS as u64);

/// Gives the guest the slot of the region that begins at an address, or takes it back.
pub type GiveSlot = Box<dyn Fn(u64, bool) -> io::Result<()> + Send + Sync>;

/// The host's end of a memory device. Shared with the device, it survives resets of the guest.
pub struct MemControl {
    region: HotplugRegion,
    pub(super) memory: GuestMemory,
    give: GiveSlot,
    state: Mutex<State>,
    fetching: OnceLock<Fetching>,
}

/// Of the region, in bytes.
struct State {
    /// What the guest is to plug of it.
    wanted: u64,
    /// What the driver was told last of that.
    told: u64,
    /// From its begin on, the guest may plug blocks, and has the memory: whole slots.
    usable: u64,
    blocks: Blocks,
    /// The guest has set the device up.
    is_driven: bool,
    /// While the device runs.
    signal: Option<Arc<Signal>>,
}

/// What is saved. How much the guest is to plug is the host's, and not part of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedMem {
    start: u64,
    pub(super) bytes: u64,
    pub(super) usable: u64,
    told: u64,
    pub(super) blocks: Vec<u64>,
}

impl std::fmt::Debug for MemControl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MemControl")
            .field("region", &self.region)
            .field("wanted_bytes", &self.wanted_bytes())
            .field("plugged_bytes", &self.plugged_bytes())
            .finish_non_exhaustive()
    }
}

impl State {
    fn plugged(&self) -> u64 {
        self.blocks.plugged() * BLOCK_BYTES
    }

    fn tell(&mut self) {
        if let Some(signal) = self.signal.as_ref().filter(|_| self.told != self.wanted) {
            signal.config_changed();
            self.told = self.wanted;
        }
    }
}

impl MemControl {
    /// Nothing is plugged, or to be plugged. `memory` has the region, and `give` is how its guest is given that.
    #[must_use]
    pub fn new(region: HotplugRegion, memory: GuestMemory, give: GiveSlot) -> Arc<Self> {
        let blocks = Blocks::new(region.bytes() / BLOCK_BYTES);
        let state = State { wanted: 0, told: 0, usable: 0, blocks, is_driven: false, signal: None };
        Arc::new(Self { region, memory, give, state: Mutex::new(state), fetching: OnceLock::new() })
    }

    /// The part of guest memory that it is about.
    #[must_use]
    pub fn region(&self) -> &HotplugRegion {
        &self.region
    }

    /// Has the guest come to so many bytes of the region, as many as there is room for at most, and in whole blocks. What
    /// it lacks it plugs by itself, as far as it has a driver; what it has more it unplugs as far as it can.
    ///
    /// # Errors
    /// When the guest cannot be given the memory: it is to have as much as before.
    pub fn want(&self, bytes: u64) -> io::Result<()> {
        let wanted = whole_blocks(bytes.min(self.region.room_bytes()));
        let mut state = self.lock();
        let usable = state.usable.max(wanted.next_multiple_of(self.region.slot_bytes()));
        self.use_up_to(&mut state, usable)?;
        state.wanted = wanted;
        state.tell();
        Ok(())
    }

    /// Tells the driver once more what is wanted: one that could not do all of it tries again, and not only in a minute.
    pub fn remind(&self) {
        if let Some(signal) = &self.lock().signal {
            signal.config_changed();
        }
    }

    /// What the guest is to have of the region, bytes.
    #[must_use]
    pub fn wanted_bytes(&self) -> u64 {
        self.lock().wanted
    }

    /// What it has, bytes.
    #[must_use]
    pub fn plugged_bytes(&self) -> u64 {
        self.lock().plugged()
    }

    /// Whether the guest has a driver for it, which has begun.
    #[must_use]
    pub fn has_driver(&self) -> bool {
        self.lock().is_driven
    }

    /// The guest may run before all of its memory has come. To be said before it does.
    pub fn set_fetching(&self, fetching: Fetching) {
        // A machine is received once.
        let _ = self.fetching.set(fetching);
    }

    /// The machine begins anew: nothing is plugged.
    pub(crate) fn reset(&self) {
        if self.unplug_all() != MemResponse::Ack {
            tracing::error!(
                "cannot unplug hot-plugged memory at reset; the guest may see its old contents"
            );
        }
    }

    /// The pages of what is plugged, as bitmaps of the slots.
    pub(crate) fn pages(&self) -> DirtyPages {
        let state = self.lock();
        let slot_blocks = self.region.slot_bytes() / BLOCK_BYTES;
        let mut pages = DirtyPages::default();
        for start in self.region.slots() {
            let first = (start - self.region.start()) / BLOCK_BYTES;
            let word = |block| if state.blocks.is_plugged(block) { u64::MAX } else { 0 };
            let words = (first..first + slot_blocks).flat_map(|block| [word(block); BLOCK_WORDS]);
            pages.add_region(start / PAGE_SIZE, slot_blocks * BLOCK_PAGES, words.collect());
        }
        pages
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Has the guest have the first slots, with so many bytes, and no others.
    fn use_up_to(&self, state: &mut State, usable: u64) -> io::Result<()> {
        let slot_bytes = self.region.slot_bytes();
        while state.usable < usable {
            (self.give)(self.region.start() + state.usable, true)?;
            state.usable += slot_bytes;
        }
        while state.usable > usable {
            (self.give)(self.region.start() + state.usable - slot_bytes, false)?;
            state.usable -= slot_bytes;
        }
        Ok(())
    }

    /// The device's configuration: sizes as the driver reads them.
    pub(super) fn sizes(&self) -> [u64; 5] {
        let state = self.lock();
        let State { usable, wanted, .. } = *state;
        [self.region.start(), self.region.bytes(), usable, state.plugged(), wanted]
    }

    /// The device runs. Its driver is told if something else is wanted of it than it knows.
    pub(super) fn attach(&self, signal: Arc<Signal>) {
        let mut state = self.lock();
        (state.is_driven, state.signal) = (true, Some(signal));
        state.tell();
    }

    pub(super) fn detach(&self) {
        self.lock().signal = None;
    }

    /// The driver ends, or begins anew. What it has plugged stays so: it may still be in use, or looked at.
    pub(super) fn forget_driver(&self) {
        self.lock().is_driven = false;
    }

    /// Does what the driver asks for. One request at a time.
    pub(super) fn answer(&self, request: MemRequest) -> MemResponse {
        match request {
            MemRequest::Plug(extent) => self.plug(extent),
            MemRequest::Unplug(extent) => self.unplug(extent),
            MemRequest::UnplugAll => self.unplug_all(),
            MemRequest::State(extent) => self.state_of(extent),
        }
    }

    /// By their numbers. `None`: some of them are not usable, or it names none.
    fn blocks_of(&self, state: &State, extent: Extent) -> Option<Range<u64>> {
        let offset = extent.address.checked_sub(self.region.start())?;
        let first = offset / BLOCK_BYTES;
        let blocks = first..first + u64::from(extent.blocks);
        let is_usable = blocks.end <= state.usable / BLOCK_BYTES;
        (offset.is_multiple_of(BLOCK_BYTES) && !blocks.is_empty() && is_usable).then_some(blocks)
    }

    fn state_of(&self, extent: Extent) -> MemResponse {
        let state = self.lock();
        let blocks = self.blocks_of(&state, extent);
        blocks.map_or(MemResponse::Error, |it| MemResponse::State(state.blocks.state(it)))
    }

    fn plug(&self, extent: Extent) -> MemResponse {
        let mut state = self.lock();
        let Some(blocks) = self.blocks_of(&state, extent) else { return MemResponse::Error };
        if state.blocks.state(blocks.clone()) != BlockState::Unplugged {
            return MemResponse::Error;
        }
        if state.plugged() + u64::from(extent.blocks) * BLOCK_BYTES > state.wanted {
            return MemResponse::Nack;
        }
        state.blocks.set(blocks, true);
        MemResponse::Ack
    }

    fn unplug(&self, extent: Extent) -> MemResponse {
        let state = self.lock();
        let blocks = self.blocks_of(&state, extent);
        let is_plugged =
            |blocks: &Range<u64>| state.blocks.state(blocks.clone()) == BlockState::Plugged;
        let Some(blocks) = blocks.filter(is_plugged) else { return MemResponse::Error };
        drop(state);
        self.release(blocks)
    }

    /// What is usable may be less afterwards.
    fn unplug_all(&self) -> MemResponse {
        let runs = self.lock().blocks.runs();
        for blocks in runs {
            if self.release(blocks) != MemResponse::Ack {
                return MemResponse::Busy;
            }
        }
        let mut state = self.lock();
        let usable = state.wanted.next_multiple_of(self.region.slot_bytes());
        if let Err(error) = self.use_up_to(&mut state, usable) {
            tracing::warn!(%error, "cannot remove the memory slots of unplugged memory");
        }
        MemResponse::Ack
    }

    /// Takes the memory of plugged blocks. That may take a while: nobody waits for the state meanwhile.
    fn release(&self, blocks: Range<u64>) -> MemResponse {
        let run = PageRun {
            first: self.region.start() / PAGE_SIZE + blocks.start * BLOCK_PAGES,
            count: (blocks.end - blocks.start) * BLOCK_PAGES,
        };
        let released = match self.fetching.get() {
            Some(fetching) => fetching.release(run),
            None => memory::release(&self.memory, run),
        };
        if let Err(error) = released {
            tracing::warn!(%error, "cannot release the memory that the guest unplugged");
            return MemResponse::Busy;
        }
        self.lock().blocks.set(blocks, false);
        MemResponse::Ack
    }

    pub(super) fn save(&self) -> SavedMem {
        let state = self.lock();
        SavedMem {
            start: self.region.start(),
            bytes: self.region.bytes(),
            usable: state.usable,
            told: state.told,
            blocks: state.blocks.words().to_vec(),
        }
    }

    /// Takes the state of a guest whose memory has come.
    pub(super) fn restore(&self, saved: SavedMem) -> Result<(), String> {
        let (start, bytes) = (self.region.start(), self.region.bytes());
        if (saved.start, saved.bytes) != (start, bytes) {
            return Err(format!(
                "its region is {:#x}+{:#x}, here {start:#x}+{bytes:#x}",
                saved.start, saved.bytes
            ));
        }
        let blocks = Blocks::from_words(bytes / BLOCK_BYTES, saved.blocks);
        let usable = saved.usable;
        let is_usable = |blocks: &Blocks| {
            let end = blocks.runs().last().map_or(0, |run| run.end);
            end <= usable / BLOCK_BYTES
        };
        let fits = usable <= bytes && usable.is_multiple_of(self.region.slot_bytes());
        let Some(blocks) = blocks.filter(|blocks| fits && is_usable(blocks)) else {
            return Err("the map of plugged blocks is invalid".to_owned());
        };
        let mut state = self.lock();
        let usable = usable.max(state.usable);
        self.use_up_to(&mut state, usable).map_err(|error| error.to_string())?;
        (state.told, state.blocks) = (saved.told, blocks);
        Ok(())
    }
}
