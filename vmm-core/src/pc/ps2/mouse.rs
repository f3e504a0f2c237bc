//! A PS/2 mouse with three buttons, and with a wheel once the driver asks for it (IntelliMouse).

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::{ACK, RESEND, TEST_PASSED};

/// Movement is summed up, and clicks are lost, while this many bytes are unread.
const QUEUE_BYTES: usize = 256;
const PACKET_BYTES_MAX: usize = 4;
const MOVEMENT_MAX: i32 = 4096;

const SCALE_1: u8 = 0xe6;
const SCALE_2: u8 = 0xe7;
const SET_RESOLUTION: u8 = 0xe8;
const STATUS: u8 = 0xe9;
const STREAM_MODE: u8 = 0xea;
const READ_DATA: u8 = 0xeb;
const END_ECHO: u8 = 0xec;
const BEGIN_ECHO: u8 = 0xee;
const REMOTE_MODE: u8 = 0xf0;
const IDENTIFY: u8 = 0xf2;
const SET_RATE: u8 = 0xf3;
const ENABLE: u8 = 0xf4;
const DISABLE: u8 = 0xf5;
const DEFAULTS: u8 = 0xf6;
const RESET: u8 = 0xff;

/// These sample rates, in this order, turn the wheel on.
const WHEEL_KNOCK: [u8; 3] = [200, 100, 80];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mouse {
    pub(super) replies: VecDeque<u8>,
    pub(super) events: VecDeque<u8>,
    /// The command that waits for its argument.
    command: Option<u8>,
    enabled: bool,
    remote: bool,
    echoes: bool,
    scaled: bool,
    has_wheel: bool,
    resolution: u8,
    /// The last three; the current one is last.
    rates: [u8; 3],
    buttons: u8,
    /// Not reported yet: right, up, and the wheel towards the user.
    movement: [i32; 3],
}

impl Default for Mouse {
    fn default() -> Self {
        Self {
            replies: VecDeque::new(),
            events: VecDeque::new(),
            command: None,
            enabled: false,
            remote: false,
            echoes: false,
            scaled: false,
            has_wheel: false,
            resolution: 2,
            rates: [0, 0, 100],
            buttons: 0,
            movement: [0; 3],
        }
    }
}

impl Mouse {
    pub(super) fn is_valid(&self) -> bool {
        self.replies.len() <= 1 + PACKET_BYTES_MAX
            && self.events.len() <= QUEUE_BYTES + PACKET_BYTES_MAX
    }

    /// Takes a command or its argument. What was unread is discarded.
    pub(super) fn write(&mut self, byte: u8) {
        self.events.clear();
        let mut reply = vec![ACK];
        match (self.command.take(), byte) {
            (Some(SET_RATE), _) => {
                self.rates = [self.rates[1], self.rates[2], byte];
                self.has_wheel |= self.rates == WHEEL_KNOCK;
            }
            (Some(_), _) => self.resolution = byte & 3,
            (None, RESET) => {
                *self = Self::default();
                reply.extend([TEST_PASSED, 0]);
            }
            (None, END_ECHO) => self.echoes = false,
            (None, _) if self.echoes => reply = vec![byte],
            (None, BEGIN_ECHO) => self.echoes = true,
            (None, SCALE_1 | SCALE_2) => self.scaled = byte == SCALE_2,
            (None, SET_RESOLUTION | SET_RATE) => self.command = Some(byte),
            (None, STATUS) => reply.extend([self.status(), self.resolution, self.rates[2]]),
            (None, STREAM_MODE | REMOTE_MODE) => self.remote = byte == REMOTE_MODE,
            (None, READ_DATA) => reply.extend(self.packet()),
            (None, IDENTIFY) => reply.push(if self.has_wheel { 3 } else { 0 }),
            (None, ENABLE | DISABLE) => (self.enabled, self.movement) = (byte == ENABLE, [0; 3]),
            (None, DEFAULTS) => *self = Self { has_wheel: self.has_wheel, ..Self::default() },
            (None, _) => reply = vec![RESEND],
        }
        self.replies = reply.into();
    }

    fn status(&self) -> u8 {
        let buttons = ((self.buttons & 1) << 2) | ((self.buttons >> 1) & 3);
        let modes = (u8::from(self.remote) << 2) | (u8::from(self.enabled) << 1);
        ((modes | u8::from(self.scaled)) << 4) | buttons
    }

    /// See [`Mouse::moved`](crate::rfb::Mouse::moved).
    pub(super) fn moved(&mut self, right: i32, down: i32, buttons: u8, wheel: i8) {
        let steps = [right, down.saturating_neg(), -i32::from(wheel)];
        for (sum, step) in self.movement.iter_mut().zip(steps) {
            *sum = sum.saturating_add(step).clamp(-MOVEMENT_MAX, MOVEMENT_MAX);
        }
        if buttons & 7 != self.buttons {
            // The click belongs at the end of the movement.
            while self.movement != [0; 3] && self.report() {}
            self.buttons = buttons & 7;
            self.report();
        }
    }

    /// Reports movement once the guest has read everything before it.
    pub(super) fn poll(&mut self) {
        if self.events.is_empty() && self.movement != [0; 3] {
            self.report();
        }
    }

    fn report(&mut self) -> bool {
        let may = self.enabled && !self.remote && !self.echoes && self.events.len() < QUEUE_BYTES;
        if may {
            let packet = self.packet();
            self.events.extend(packet);
        }
        may
    }

    fn packet(&mut self) -> Vec<u8> {
        let mut take = |axis: usize, limit: i32| {
            let step = self.movement[axis].clamp(-limit, limit);
            self.movement[axis] -= step;
            (u8::from(step < 0), step.to_le_bytes()[0])
        };
        let ((left, x), (down, y), (_, wheel)) = (take(0, 127), take(1, 127), take(2, 7));
        let mut packet = vec![0x08 | (down << 5) | (left << 4) | (self.buttons & 7), x, y];
        packet.extend(self.has_wheel.then_some(wheel));
        packet
    }
}
