//! The transmit ring (8254x manual §3.3).
//!
//! A frame is taken only when all of its descriptors are in the ring, so no partial frame is ever saved.

use vm_memory::{Bytes, GuestAddress};

use super::offload::{ADDRESS_BYTES, Checksum, Context};
use super::registers::{
    CTRL, CTRL_VLAN, HEAD, Registers, Ring, TCTL, TRANSMIT_COUNTERS, TRANSMIT_DONE, TRANSMIT_EMPTY,
    TRANSMIT_RING, VET,
};
use crate::memory::GuestMemory;
use crate::virtio::TAP_HEADER_BYTES;

/// An IP packet of the largest size, with its Ethernet header and a VLAN tag.
const MAX_FRAME_BYTES: usize = 65_535 + 18;
/// A frame with more descriptors is dropped.
const MAX_DESCRIPTORS: usize = 4096;

/// Bits of the command byte.
const END_OF_PACKET: u8 = 1 << 0;
/// "Insert a checksum" in a legacy descriptor, "segment" in the others.
const OFFLOAD: u8 = 1 << 2;
const REPORT_STATUS: u8 = 0b11 << 3;
const EXTENDED: u8 = 1 << 5;
const INSERT_VLAN: u8 = 1 << 6;

/// Bits of a data descriptor's options.
const IP_CHECKSUM: u8 = 1 << 0;
const TRANSPORT_CHECKSUM: u8 = 1 << 1;

const STATUS_OFFSET: u64 = 12;
const DONE: u8 = 1;

#[derive(Debug, Clone, Copy)]
struct Descriptor {
    address: u64,
    bytes: [u8; 16],
}

impl Descriptor {
    fn has(&self, bits: u8) -> bool {
        self.bytes[11] & bits != 0
    }

    fn is_context(&self) -> bool {
        self.has(EXTENDED) && self.bytes[10] >> 4 == 0
    }

    fn buffer(&self) -> (GuestAddress, usize) {
        let [address @ .., low, middle, high, _, _, _, _, _] = self.bytes;
        let high = if self.has(EXTENDED) { high & 0x0f } else { 0 };
        let length = u32::from_le_bytes([low, middle, high, 0]);
        (GuestAddress(u64::from_le_bytes(address)), length as usize)
    }
}

/// Takes the descriptors of the next frame, or one context descriptor. `None`: they are not all there.
fn take_descriptors(ring: &mut Ring, memory: &GuestMemory) -> Option<Vec<Descriptor>> {
    let mut taken = Vec::new();
    while ring.owned() > 0 {
        let mut descriptor = Descriptor { address: ring.address(), bytes: [0; 16] };
        memory.read_slice(&mut descriptor.bytes, GuestAddress(descriptor.address)).ok()?;
        ring.advance();
        let is_last =
            if descriptor.is_context() { taken.is_empty() } else { descriptor.has(END_OF_PACKET) };
        taken.push(descriptor);
        if is_last || taken.len() == MAX_DESCRIPTORS {
            return Some(taken);
        }
    }
    None
}

impl Registers {
    pub(super) fn can_transmit(&self) -> bool {
        self.ring(TCTL, TRANSMIT_RING).is_some()
    }

    /// Processes the next frame or context descriptor. `packet` then holds what is to be written to the tap, which
    /// may be nothing. `false`: the ring has no more.
    pub(super) fn transmit(&mut self, memory: &GuestMemory, packet: &mut Vec<u8>) -> bool {
        let Some(mut ring) = self.ring(TCTL, TRANSMIT_RING) else { return false };
        let Some(descriptors) = take_descriptors(&mut ring, memory) else { return false };
        for context in descriptors.iter().filter(|descriptor| descriptor.is_context()) {
            self.contexts[usize::from(context.has(OFFLOAD))] = Context::parse(&context.bytes);
        }
        match self.assemble(memory, &descriptors, packet) {
            Some(()) => self.count(&TRANSMIT_COUNTERS, &packet[TAP_HEADER_BYTES..]),
            None => packet.clear(),
        }
        self.set(TRANSMIT_RING + HEAD, ring.head);
        for descriptor in descriptors.iter().filter(|descriptor| descriptor.has(REPORT_STATUS)) {
            // The descriptor was read from there.
            let _ = memory.write_obj(DONE, GuestAddress(descriptor.address + STATUS_OFFSET));
            self.raise(TRANSMIT_DONE);
        }
        if ring.owned() == 0 {
            self.raise(TRANSMIT_EMPTY);
        }
        true
    }

    /// Builds the tap's header and the frame. `None`: there is no frame, or it is dropped.
    fn assemble(
        &self,
        memory: &GuestMemory,
        descriptors: &[Descriptor],
        packet: &mut Vec<u8>,
    ) -> Option<()> {
        let data = || descriptors.iter().filter(|descriptor| !descriptor.is_context());
        let (first, last) = (data().next()?, data().next_back()?);
        packet.clear();
        packet.resize(TAP_HEADER_BYTES, 0);
        for (address, length) in data().map(Descriptor::buffer).filter(|buffer| buffer.1 > 0) {
            let at = packet.len();
            if at + length > TAP_HEADER_BYTES + MAX_FRAME_BYTES {
                return None;
            }
            packet.resize(at + length, 0);
            memory.read_slice(&mut packet[at..], address).ok()?;
        }
        let (header, frame) = packet.split_at_mut(TAP_HEADER_BYTES);
        if !last.has(END_OF_PACKET) || frame.len() < ADDRESS_BYTES + 2 {
            return None;
        }
        let is_tagged = self.get(CTRL) & CTRL_VLAN != 0 && last.has(INSERT_VLAN);
        if first.has(EXTENDED) && first.has(OFFLOAD) {
            header.copy_from_slice(&self.contexts[1].segment(frame, 4 * u8::from(is_tagged))?);
        } else {
            self.insert_checksums(first, last, frame);
        }
        if is_tagged {
            let [low, high, ..] = self.get(VET).to_le_bytes();
            let at = TAP_HEADER_BYTES + ADDRESS_BYTES;
            packet.splice(at..at, [high, low, last.bytes[15], last.bytes[14]]);
        }
        Some(())
    }

    /// A checksum that lies outside the frame is left out.
    fn insert_checksums(&self, first: &Descriptor, last: &Descriptor, frame: &mut [u8]) {
        if first.has(EXTENDED) {
            let (context, options) = (&self.contexts[0], first.bytes[13]);
            if options & IP_CHECKSUM != 0 {
                context.ip.replace(frame);
            }
            if options & TRANSPORT_CHECKSUM != 0 {
                context.transport.insert(frame);
            }
        } else if last.has(OFFLOAD) {
            Checksum { start: last.bytes[13], at: last.bytes[10], last: 0 }.insert(frame);
        }
    }
}
