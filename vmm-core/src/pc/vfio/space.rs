//! The configuration space that the guest sees of a host's function.
//!
//! The header, the list of capabilities, MSI and MSI-X are emulated. The rest is the device's, as
//! far as the kernel lets it through.

use std::ops::Range;

use super::host::{CONFIG, HostFunction};
use crate::interrupt::{InterruptError, Platform};
use crate::pci::{Bar, Identity, PciConfig};

const HEADER_BYTES: usize = 0x40;
const CONVENTIONAL_BYTES: usize = 0x100;
const COMMAND: usize = 0x04;

const MSI: u8 = 0x05;
pub(super) const EXPRESS: u8 = 0x10;
const MSIX: u8 = 0x11;
/// Enhanced Allocation, which holds addresses of the host.
const ALLOCATION: u8 = 0x14;
/// ARI, SR-IOV and resizable BARs, which a guest cannot use.
const HIDDEN_EXTENDED: [u32; 3] = [0x0e, 0x10, 0x15];
/// Each vector takes a descriptor and a GSI.
const MSIX_VECTORS_MAX: u16 = 128;

#[derive(Debug)]
pub(super) struct Space {
    pub(super) config: PciConfig,
    pub(super) has_intx: bool,
    pub(super) msix_vectors: u16,
    /// The MSI-X table and pending bits, by BAR. Accesses to them must exit.
    pub(super) trapped: Vec<(usize, Range<u64>)>,
    emulated: Vec<Range<usize>>,
    /// Extended capabilities whose ID reads as 0.
    hidden: Vec<usize>,
}

fn shorts(word: u32) -> [u16; 2] {
    let [a, b, c, d] = word.to_le_bytes();
    [u16::from_le_bytes([a, b]), u16::from_le_bytes([c, d])]
}

impl Space {
    pub(super) fn new(
        host: &HostFunction,
        platform: &dyn Platform,
    ) -> Result<Self, InterruptError> {
        let [vendor, device] = shorts(host.config_word(0));
        let [revision, interface, subclass, base] = host.config_word(8).to_le_bytes();
        let [subsystem_vendor, subsystem] = shorts(host.config_word(0x2c));
        let class = [base, subclass, interface];
        let identity = Identity { vendor, device, revision, class, subsystem_vendor, subsystem };
        let mut space = Self {
            config: PciConfig::new(identity),
            has_intx: host.config_word(0x3c).to_le_bytes()[1] != 0,
            msix_vectors: 0,
            trapped: Vec::new(),
            emulated: Vec::new(),
            hidden: hidden_extended(host),
        };
        space.emulated.push(0..HEADER_BYTES);
        if space.has_intx {
            space.config.add_intx();
        }
        space.add_bars(host);
        let capabilities = capabilities(host);
        for &at in &capabilities {
            let next = capabilities.iter().filter(|other| **other > at).min();
            let room = next.unwrap_or(&CONVENTIONAL_BYTES) - at;
            space.add_capability(host, platform, at, room)?;
        }
        Ok(space)
    }

    /// The upper half of a 64-bit BAR has a region of no bytes.
    fn add_bars(&mut self, host: &HostFunction) {
        for (index, region) in host.regions[..6].iter().enumerate().filter(|(_, it)| it.bytes > 0) {
            let flags = host.config_word(0x10 + 4 * index);
            let (bytes, prefetchable) = (region.bytes, flags & 8 != 0);
            let bar = if flags & 1 != 0 {
                u16::try_from(bytes).ok().map(Bar::Io)
            } else if flags & 6 == 4 && index < 5 {
                Some(Bar::Memory64 { bytes, prefetchable })
            } else {
                u32::try_from(bytes).ok().map(|bytes| Bar::Memory32 { bytes, prefetchable })
            };
            if let Some(bar) = bar {
                self.config.add_bar(index, bar);
            }
        }
    }

    /// Each stays at its offset. `room` is the distance to the next one.
    fn add_capability(
        &mut self,
        host: &HostFunction,
        platform: &dyn Platform,
        at: usize,
        room: usize,
    ) -> Result<(), InterruptError> {
        let first = host.config_word(at);
        let ([id, _, flags, _], [_, control]) = (first.to_le_bytes(), shorts(first));
        self.config.place_next_capability(at);
        let emulated_bytes = match id {
            MSI if room >= 14 => {
                self.config.add_msi(platform, 1 << (flags >> 1 & 7).min(5))?;
                14
            }
            MSIX if room >= 12 => {
                let vectors = (control & 0x7ff) + 1;
                let [table, pending] = [4, 8].map(|field| {
                    let word = host.config_word(at + field);
                    ((word & 7) as usize, word & !7)
                });
                let sizes = [u64::from(vectors) * 16, u64::from(vectors).div_ceil(64) * 8];
                for ((bar, start), bytes) in [table, pending].into_iter().zip(sizes) {
                    self.trapped.push((bar, u64::from(start)..u64::from(start) + bytes));
                }
                self.msix_vectors = vectors.min(MSIX_VECTORS_MAX);
                self.config.add_msix(platform, self.msix_vectors, table, pending)?;
                12
            }
            MSI | MSIX | ALLOCATION => room,
            // An endpoint inside a root complex becomes an ordinary one, as it is behind a root port.
            EXPRESS if flags >> 4 == 9 => {
                self.config.add_capability(id, &[flags & 0xf], &[0]);
                3
            }
            _ => {
                self.config.add_capability(id, &[], &[]);
                2
            }
        };
        self.emulated.push(at..at + emulated_bytes);
        Ok(())
    }

    /// Makes a register of 32 bits the guest's own, in place of the device's. It is 0 after a reset.
    pub(super) fn emulate_register(&mut self, offset: usize) {
        self.config.allow(offset, &[0xff; 4]);
        self.emulated.push(offset..offset + 4);
    }

    fn is_emulated(&self, offset: usize) -> bool {
        self.emulated.iter().any(|range| range.contains(&offset))
    }

    pub(super) fn read(&self, host: &HostFunction, offset: usize, data: &mut [u8]) {
        if !(offset..offset + data.len()).all(|at| self.is_emulated(at)) {
            host.read(CONFIG, offset as u64, data);
        }
        for (at, byte) in (offset..).zip(data) {
            if self.is_emulated(at) {
                self.config.read(at, std::slice::from_mut(byte));
            } else if self.hidden.contains(&(at & !1)) {
                *byte = 0;
            }
        }
    }

    /// The kernel ignores writes to the read-only bytes that begin a capability.
    pub(super) fn write(&mut self, host: &HostFunction, offset: usize, data: &[u8]) {
        let is_emulated = (offset..offset + data.len()).all(|at| self.is_emulated(at));
        if !is_emulated || offset & !3 == COMMAND {
            host.write(CONFIG, offset as u64, data);
        }
        self.config.write(offset, data);
    }
}

/// The offsets of the capabilities, in the order of their list.
fn capabilities(host: &HostFunction) -> Vec<usize> {
    let has_list = host.config_word(COMMAND) & 1 << 20 != 0;
    let (mut found, mut next) = (Vec::new(), host.config_word(0x34).to_le_bytes()[0]);
    loop {
        let at = usize::from(next & !3);
        if !has_list || at < HEADER_BYTES || found.contains(&at) {
            return found;
        }
        found.push(at);
        next = host.config_word(at).to_le_bytes()[1];
    }
}

pub(super) fn find_capability(host: &HostFunction, id: u8) -> Option<usize> {
    capabilities(host).into_iter().find(|at| host.config_word(*at).to_le_bytes()[0] == id)
}

fn hidden_extended(host: &HostFunction) -> Vec<usize> {
    let (mut seen, mut hidden, mut at) = (Vec::new(), Vec::new(), CONVENTIONAL_BYTES);
    while at >= CONVENTIONAL_BYTES && !seen.contains(&at) {
        let header = host.config_word(at);
        if HIDDEN_EXTENDED.contains(&(header & 0xffff)) {
            hidden.push(at);
        }
        seen.push(at);
        at = (header >> 20 & !3) as usize;
    }
    hidden
}
