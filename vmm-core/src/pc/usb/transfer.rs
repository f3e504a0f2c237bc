//! What the controller and its devices exchange.

/// xHCI's default speed IDs (xHCI 1.2 §7.2.2.1.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Speed {
    Full = 1,
    Low = 2,
    High = 3,
    Super = 4,
}

/// The setup packet of a control transfer (USB 2.0 §9.3).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Setup(pub(super) [u8; 8]);

impl Setup {
    /// bmRequestType and bRequest.
    pub(super) fn request(self) -> (u8, u8) {
        (self.0[0], self.0[1])
    }

    pub(super) fn value(self) -> u16 {
        u16::from_le_bytes([self.0[2], self.0[3]])
    }

    pub(super) fn index(self) -> u16 {
        u16::from_le_bytes([self.0[4], self.0[5]])
    }

    pub(super) fn length(self) -> usize {
        u16::from_le_bytes([self.0[6], self.0[7]]).into()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Control(Setup),
    Bulk,
    Interrupt,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Transfer {
    pub(super) kind: Kind,
    /// The endpoint's number, with bit 7 set for data from the device.
    pub(super) endpoint: u8,
    /// Bytes to send, or the most to receive.
    pub(super) length: usize,
    /// The bytes to send.
    pub(super) data: Vec<u8>,
}

impl Transfer {
    pub(super) fn is_in(&self) -> bool {
        self.endpoint & 0x80 != 0
    }
}

/// Completion codes (xHCI 1.2 §6.4.5).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Code {
    Success = 1,
    Babble = 3,
    TransactionError = 4,
    TrbError = 5,
    Stall = 6,
    BandwidthError = 8,
    NoSlots = 9,
    SlotNotEnabled = 11,
    ShortPacket = 13,
    ParameterError = 17,
    ContextStateError = 19,
    CommandRingStopped = 24,
    Stopped = 26,
}

/// How a transfer ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Outcome {
    pub(super) code: Code,
    /// Bytes sent or received.
    pub(super) length: usize,
    /// The bytes received.
    pub(super) data: Vec<u8>,
}

impl Outcome {
    pub(super) fn empty(code: Code) -> Self {
        Self { code, length: 0, data: Vec::new() }
    }

    pub(super) fn received(data: &[u8], most: usize) -> Self {
        let data = data[..data.len().min(most)].to_vec();
        Self { code: Code::Success, length: data.len(), data }
    }
}

/// A device whose transfers end later. No call blocks.
pub(super) trait Remote: Send + std::fmt::Debug {
    fn speed(&self) -> Speed;
    /// So many transfers wait to begin that it takes no more.
    fn is_congested(&self) -> bool {
        false
    }
    /// The outcome is reported with `id`, also after a [`Self::cancel`].
    fn submit(&self, id: u64, transfer: Transfer);
    fn cancel(&self, id: u64);
    fn reset(&self);
}
