//! Transmit offloads (8254x manual §3.5, §3.6). Checksums are computed here; the tap does the segmentation.

use serde::{Deserialize, Serialize};

use crate::virtio::TAP_HEADER_BYTES;

/// Bytes of the two addresses, after which a VLAN tag goes.
pub(super) const ADDRESS_BYTES: usize = 12;
pub(super) const TAG_BYTES: usize = 4;

/// Bits of a context descriptor's command.
const IS_TCP: u8 = 1 << 0;
const IS_IPV4: u8 = 1 << 1;

/// Values in the tap's header (virtio 1.2 §5.1.6).
const NEEDS_CHECKSUM: u8 = 1;
const GSO_TCP4: u8 = 1;
const GSO_TCP6: u8 = 4;
const GSO_ECN: u8 = 0x80;

/// Which bytes a checksum covers, and where it goes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checksum {
    pub(super) start: u8,
    pub(super) at: u8,
    /// The last byte; 0 for the end of the frame.
    pub(super) last: u16,
}

/// The fields of a context descriptor.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Context {
    pub(super) ip: Checksum,
    pub(super) transport: Checksum,
    command: u8,
    header_bytes: u8,
    segment_bytes: u16,
}

/// The ones' complement sum (RFC 1071).
pub(super) fn sum(bytes: &[u8]) -> u16 {
    let word = |pair: &[u8]| u16::from_be_bytes([pair[0], pair.get(1).copied().unwrap_or(0)]);
    let mut sum: u64 = bytes.chunks(2).map(|pair| u64::from(word(pair))).sum();
    loop {
        match u16::try_from(sum) {
            Ok(folded) => return folded,
            Err(_) => sum = (sum & 0xffff) + (sum >> 16),
        }
    }
}

fn put(frame: &mut [u8], at: usize, value: u16) -> Option<()> {
    frame.get_mut(at..at + 2)?.copy_from_slice(&value.to_be_bytes());
    Some(())
}

impl Checksum {
    /// Stores the checksum, which includes what the driver left in its place. `None`: the frame is too short.
    pub(super) fn insert(self, frame: &mut [u8]) -> Option<()> {
        let end = if self.last == 0 { frame.len() } else { usize::from(self.last) + 1 };
        let checksum = !sum(frame.get(self.start.into()..end.min(frame.len()))?);
        // UDP takes 0 for "no checksum".
        put(frame, self.at.into(), if checksum == 0 { 0xffff } else { checksum })
    }

    /// The same for an IP header, whose checksum has no seed.
    pub(super) fn replace(self, frame: &mut [u8]) -> Option<()> {
        put(frame, self.at.into(), 0)?;
        self.insert(frame)
    }
}

impl Context {
    pub(super) fn parse(descriptor: &[u8; 16]) -> Self {
        let two = |at: usize| u16::from_le_bytes([descriptor[at], descriptor[at + 1]]);
        let checksum = |at: usize| Checksum {
            start: descriptor[at],
            at: descriptor[at + 1],
            last: two(at + 2),
        };
        Self {
            ip: checksum(0),
            transport: checksum(4),
            command: descriptor[11],
            header_bytes: descriptor[13],
            segment_bytes: two(14),
        }
    }

    /// Completes the headers of a large TCP frame, and gives the tap's header that has it segmented. `tag_bytes` are
    /// inserted afterwards. `None`: the context does not fit the frame.
    pub(super) fn segment(
        &self,
        frame: &mut [u8],
        tag_bytes: u8,
    ) -> Option<[u8; TAP_HEADER_BYTES]> {
        const CONGESTION_WINDOW_REDUCED: u8 = 0x80;
        if self.command & IS_TCP == 0 || self.segment_bytes == 0 {
            return None;
        }
        let length = frame.len();
        let bytes_from = |start: usize| u16::try_from(length.checked_sub(start)?).ok();
        let (ip, tcp) = (usize::from(self.ip.start), usize::from(self.transport.start));
        let kind = if self.command & IS_IPV4 != 0 {
            put(frame, ip + 2, bytes_from(ip)?)?;
            let last = u16::from(self.transport.start).checked_sub(1)?;
            Checksum { last, ..self.ip }.replace(frame)?;
            GSO_TCP4
        } else {
            put(frame, ip + 4, bytes_from(ip + 40)?)?;
            GSO_TCP6
        };
        // The driver's sum of the pseudo-header leaves the length out; the kernel expects it.
        let at = usize::from(self.transport.at);
        let seed = [frame.get(at..at + 2)?, bytes_from(tcp)?.to_be_bytes().as_slice()].concat();
        put(frame, at, sum(&seed))?;
        let ecn = if frame.get(tcp + 13)? & CONGESTION_WINDOW_REDUCED == 0 { 0 } else { GSO_ECN };
        let fields = [
            u16::from(self.header_bytes) + u16::from(tag_bytes),
            self.segment_bytes,
            u16::from(self.transport.start) + u16::from(tag_bytes),
            u16::from(self.transport.at.checked_sub(self.transport.start)?),
        ];
        let mut header = [0; TAP_HEADER_BYTES];
        header[..2].copy_from_slice(&[NEEDS_CHECKSUM, kind | ecn]);
        header[2..10].copy_from_slice(fields.map(u16::to_le_bytes).as_flattened());
        Some(header)
    }
}
