//! The receive filters and ring (8254x manual §3.2).

use std::sync::atomic::{Ordering, fence};

use vm_memory::{Bytes, GuestAddress};

use super::offload::{ADDRESS_BYTES, TAG_BYTES};
use super::registers::{
    ADDRESS_VALID, ADDRESSES, CTRL, CTRL_VLAN, HEAD, MULTICAST_TABLE, RCTL, RECEIVE_COUNTERS,
    RECEIVE_LOW, RECEIVE_RING, RECEIVED, Registers, VET, VLAN_TABLE,
};
use crate::memory::GuestMemory;

/// Bits of RCTL.
const ALL_UNICAST: u32 = 1 << 3;
const ALL_MULTICAST: u32 = 1 << 4;
const LONG_FRAMES: u32 = 1 << 5;
const BROADCAST: u32 = 1 << 15;
const FILTER_VLAN: u32 = 1 << 18;
const LARGE_BUFFERS: u32 = 1 << 25;
const STRIP_CRC: u32 = 1 << 26;

/// Bits of a descriptor's status.
const DONE: u8 = 1 << 0;
const END_OF_PACKET: u8 = 1 << 1;
/// The driver verifies checksums itself.
const IGNORE_CHECKSUM: u8 = 1 << 2;
const HAD_VLAN: u8 = 1 << 3;

/// Frame sizes without the CRC.
const MIN_BYTES: usize = 60;
const MAX_BYTES: usize = 1518;
pub(super) const MAX_LONG_BYTES: usize = 16_380;

impl Registers {
    pub(super) fn can_receive(&self) -> bool {
        self.ring(RCTL, RECEIVE_RING).is_some()
    }

    /// Delivers a frame, or drops it. `false`: it has to wait for more descriptors.
    pub(super) fn receive(&mut self, memory: &GuestMemory, frame: &[u8]) -> bool {
        let Some(mut ring) = self.ring(RCTL, RECEIVE_RING) else { return false };
        if !self.accepts(frame) {
            return true;
        }
        let tag = self.tag(frame).filter(|_| self.get(CTRL) & CTRL_VLAN != 0);
        let stored = self.as_stored(frame, tag.is_some());
        let parts = stored.chunks(self.buffer_bytes());
        let needed = u32::try_from(parts.len()).unwrap_or(u32::MAX);
        if needed > ring.owned() {
            // A frame that the ring can never hold is dropped.
            return needed >= ring.count;
        }
        for (number, part) in (1..).zip(parts) {
            let end = END_OF_PACKET | if tag.is_some() { HAD_VLAN } else { 0 };
            let status = DONE | IGNORE_CHECKSUM | if number == needed { end } else { 0 };
            // Bytes that are addressed to no memory are lost.
            let _ = fill(memory, ring.address(), part, status, tag.unwrap_or(0));
            ring.advance();
        }
        self.set(RECEIVE_RING + HEAD, ring.head);
        self.count(&RECEIVE_COUNTERS, frame);
        let threshold = ring.count >> (1 + ((self.get(RCTL) >> 8) & 0b11));
        self.raise(RECEIVED | if ring.owned() <= threshold { RECEIVE_LOW } else { 0 });
        true
    }

    fn buffer_bytes(&self) -> usize {
        let control = self.get(RCTL);
        match ((control >> 16) & 0b11, control & LARGE_BUFFERS != 0) {
            (0, _) => 2048,
            (size, false) => 2048 >> size,
            (size, true) => 32_768 >> size,
        }
    }

    /// The frame as it goes into memory.
    fn as_stored(&self, frame: &[u8], strip_tag: bool) -> Vec<u8> {
        let mut stored = frame.to_vec();
        if strip_tag {
            stored.drain(ADDRESS_BYTES..ADDRESS_BYTES + TAG_BYTES);
        }
        stored.resize(stored.len().max(MIN_BYTES), 0);
        if self.get(RCTL) & STRIP_CRC == 0 {
            let crc = crc32fast::hash(&stored);
            stored.extend(crc.to_le_bytes());
        }
        stored
    }

    /// The control information of a frame's VLAN tag.
    fn tag(&self, frame: &[u8]) -> Option<u16> {
        let tag = frame.get(ADDRESS_BYTES..ADDRESS_BYTES + TAG_BYTES)?;
        let is_tag = u32::from(u16::from_be_bytes([tag[0], tag[1]])) == self.get(VET) & 0xffff;
        is_tag.then_some(u16::from_be_bytes([tag[2], tag[3]]))
    }

    /// Bit `index` of a table of 4096 bits.
    fn table_has(&self, table: usize, index: u16) -> bool {
        let index = usize::from(index & 0xfff);
        self.get(table + 4 * (index / 32)) & (1 << (index % 32)) != 0
    }

    fn accepts(&self, frame: &[u8]) -> bool {
        let control = self.get(RCTL);
        let is_set = |bit: u32| control & bit != 0;
        let longest = if is_set(LONG_FRAMES) { MAX_LONG_BYTES } else { MAX_BYTES };
        let Some(to) = frame.first_chunk::<6>().filter(|_| frame.len() <= longest) else {
            return false;
        };
        if is_set(FILTER_VLAN)
            && self.tag(frame).is_some_and(|tag| !self.table_has(VLAN_TABLE, tag))
        {
            return false;
        }
        let by_kind = if to[0] & 1 == 0 {
            is_set(ALL_UNICAST)
        } else {
            let shift: u16 = [4, 3, 2, 0][((control >> 12) & 0b11) as usize];
            is_set(ALL_MULTICAST)
                || (is_set(BROADCAST) && *to == [0xff; 6])
                || self.table_has(MULTICAST_TABLE, u16::from_le_bytes([to[4], to[5]]) >> shift)
        };
        let low = u32::from_le_bytes([to[0], to[1], to[2], to[3]]);
        let high = u32::from_le_bytes([to[4], to[5], 0, 0]) | ADDRESS_VALID;
        let mut entries = (ADDRESSES..).step_by(8).take(16);
        by_kind
            || entries.any(|at| {
                self.get(at) == low && self.get(at + 4) & (ADDRESS_VALID | 0xffff) == high
            })
    }
}

/// Fills the buffer of a descriptor, then writes the descriptor back.
fn fill(memory: &GuestMemory, descriptor: u64, part: &[u8], status: u8, tag: u16) -> Option<()> {
    let buffer: u64 = memory.read_obj(GuestAddress(descriptor)).ok()?;
    if buffer != 0 {
        let _ = memory.write_slice(part, GuestAddress(buffer));
    }
    let ([low, high, ..], [tag_low, tag_high]) = (part.len().to_le_bytes(), tag.to_le_bytes());
    let fields = [low, high, 0, 0, 0, 0, tag_low, tag_high];
    memory.write_slice(&fields, GuestAddress(descriptor + 8)).ok()?;
    // Drivers poll the status, so it comes last.
    fence(Ordering::Release);
    memory.write_obj(status, GuestAddress(descriptor + 12)).ok()
}
