//! A full-speed HID pointer with absolute coordinates (USB 2.0 chapter 9, HID 1.11).

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::transfer::{Code, Kind, Outcome, Setup, Transfer};
use crate::rfb::{POINTER_MAX, Pointer};

/// Reports that wait for the guest. Beyond it, the oldest are dropped.
const QUEUE_MAX: usize = 32;

#[rustfmt::skip]
const DEVICE: [u8; 18] = [
    18, 1, 0x10, 0x01, 0, 0, 0, 64, // USB 1.1, 64 bytes a control packet
    0x27, 0x06, 0x01, 0x00, 0, 1,   // 0627:0001, the ID that guests know for a virtual tablet
    1, 2, 0, 1,                     // two strings, one configuration
];

#[rustfmt::skip]
const CONFIGURATION: [u8; 34] = [
    9, 2, 34, 0, 1, 1, 0, 0x80, 50,  // one interface, 100 mA, no remote wakeup
    9, 4, 0, 0, 1, 3, 0, 0, 0,       // HID without the boot protocol
    9, 0x21, 0x11, 0x01, 0, 1, 0x22, 65, 0,
    7, 5, 0x81, 3, 8, 0, 4,          // interrupt IN, every 4 ms
];

/// One byte of buttons, X and Y of 16 bits each, and a wheel of 8.
#[rustfmt::skip]
const REPORT: [u8; 65] = [
    0x05, 0x01, 0x09, 0x02, 0xa1, 0x01, // mouse
    0x09, 0x01, 0xa1, 0x00,             // pointer
    0x05, 0x09, 0x19, 0x01, 0x29, 0x03, 0x15, 0x00, 0x25, 0x01, // buttons 1 to 3
    0x95, 0x03, 0x75, 0x01, 0x81, 0x02,
    0x95, 0x01, 0x75, 0x05, 0x81, 0x01, // padding
    0x05, 0x01, 0x09, 0x30, 0x09, 0x31, 0x15, 0x00, 0x27, 0xff, 0x7f, 0x00, 0x00, // X and Y
    0x75, 0x10, 0x95, 0x02, 0x81, 0x02, // absolute
    0x09, 0x38, 0x15, 0x81, 0x25, 0x7f, 0x75, 0x08, 0x95, 0x01, 0x81, 0x06, // wheel, relative
    0xc0, 0xc0,
];

type Report = [u8; 6];

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Tablet {
    configuration: u8,
    idle: u8,
    /// The guest has asked for a report since it configured the tablet.
    polled: bool,
    /// The last report that the guest received.
    last: Report,
    queue: VecDeque<Report>,
}

impl Tablet {
    pub(super) fn is_valid(&self) -> bool {
        self.queue.len() <= QUEUE_MAX
    }

    pub(super) fn is_polled(&self) -> bool {
        self.polled
    }

    pub(super) fn point(&mut self, pointer: Pointer) {
        let [x, y] = [pointer.x, pointer.y].map(|it| it.min(POINTER_MAX).to_le_bytes());
        let wheel = pointer.wheel.max(-127).cast_unsigned();
        let report = [pointer.buttons & 7, x[0], x[1], y[0], y[1], wheel];
        // A waiting report that only moves is replaced. A click keeps its position.
        let mut earlier = self.queue.iter().rev().chain(std::iter::once(&self.last));
        let only_moves = |it: &Report| it[0] == report[0] && it[5] == 0;
        let replaces = earlier.next().is_some_and(only_moves)
            && earlier.next().is_some_and(|it| it[0] == report[0]);
        if replaces {
            self.queue.pop_back();
        } else if self.queue.len() >= QUEUE_MAX {
            self.queue.pop_front();
        }
        self.queue.push_back(report);
    }

    /// `None`: there is nothing to report yet.
    pub(super) fn transfer(&mut self, transfer: &Transfer) -> Option<Outcome> {
        let answer = match transfer.kind {
            Kind::Control(setup) => self.control(setup),
            _ if transfer.endpoint == 0x81 && self.configuration == 1 => {
                self.polled = true;
                self.last = self.queue.pop_front()?;
                Some(self.last.to_vec())
            }
            _ => None,
        };
        Some(match answer {
            Some(data) if transfer.is_in() => Outcome::received(&data, transfer.length),
            Some(_) => Outcome { length: transfer.length, ..Outcome::empty(Code::Success) },
            None => Outcome::empty(Code::Stall),
        })
    }

    /// `None`: the request is not supported.
    fn control(&mut self, setup: Setup) -> Option<Vec<u8>> {
        let [low, high] = setup.value().to_le_bytes();
        Some(match setup.request() {
            // GET_STATUS
            (0x80..=0x82, 0) => vec![0, 0],
            // GET_DESCRIPTOR
            (0x80 | 0x81, 6) => descriptor(high, low)?,
            // GET_CONFIGURATION
            (0x80, 8) => vec![self.configuration],
            // SET_CONFIGURATION
            (0x00, 9) if low <= 1 => {
                *self = Self { configuration: low, ..Self::default() };
                Vec::new()
            }
            // GET_INTERFACE
            (0x81, 10) => vec![0],
            // CLEAR_FEATURE(ENDPOINT_HALT), SET_INTERFACE
            (0x02, 1) | (0x01, 11) if low == 0 => Vec::new(),
            // GET_REPORT
            (0xa1, 1) => [&self.last[..5], &[0]].concat(),
            // GET_IDLE
            (0xa1, 2) => vec![self.idle],
            // SET_IDLE
            (0x21, 10) => {
                self.idle = high;
                Vec::new()
            }
            _ => return None,
        })
    }
}

fn descriptor(kind: u8, index: u8) -> Option<Vec<u8>> {
    let string = |text: &str| {
        let length = u8::try_from(2 + 2 * text.len()).ok()?;
        Some([length, 3].into_iter().chain(text.bytes().flat_map(|byte| [byte, 0])).collect())
    };
    match (kind, index) {
        (1, 0) => Some(DEVICE.to_vec()),
        (2, 0) => Some(CONFIGURATION.to_vec()),
        // The languages: US English.
        (3, 0) => Some(vec![4, 3, 0x09, 0x04]),
        (3, 1) => string("Holdfast"),
        (3, 2) => string("Holdfast USB Tablet"),
        (0x21, 0) => Some(CONFIGURATION[18..27].to_vec()),
        (0x22, 0) => Some(REPORT.to_vec()),
        _ => None,
    }
}
