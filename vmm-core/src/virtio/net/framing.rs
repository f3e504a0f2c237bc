//! How frames lie in a driver's buffers. The tap's header has 12 bytes, whatever the driver.

use super::F_MRG_RXBUF;
use super::tap::HEADER_BYTES;
use crate::virtio::{Buffers, feature};

/// Offset of `num_buffers`, the header's last field.
pub(super) const NUM_BUFFERS: usize = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Framing {
    /// A received frame can take several buffers.
    Mergeable,
    /// Each frame is in one buffer.
    Single,
    /// The same, and the header ends before `num_buffers`: a legacy driver (virtio 1.2 §5.1.6.1).
    ShortHeader,
}

impl Framing {
    pub(super) fn of(features: u64) -> Self {
        if features & F_MRG_RXBUF != 0 {
            Self::Mergeable
        } else if features & feature::VERSION_1 != 0 {
            Self::Single
        } else {
            Self::ShortHeader
        }
    }

    /// Bytes of the tap's header that the driver does not have.
    pub(super) fn missing_bytes(self) -> usize {
        if self == Self::ShortHeader { HEADER_BYTES - NUM_BUFFERS } else { 0 }
    }

    /// Makes a driver's buffer fit the tap without a copy: the frame's first bytes also stand in for `num_buffers`.
    /// The tap ignores that field when it sends, and the frame overwrites it when it receives.
    pub(super) fn fit(self, buffers: &mut Buffers) {
        if self == Self::ShortHeader {
            buffers.repeat(NUM_BUFFERS..HEADER_BYTES);
        }
    }
}
