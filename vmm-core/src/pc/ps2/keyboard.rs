//! A PS/2 keyboard with scan code sets 1 and 2.

use std::collections::{BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use super::{ACK, RESEND, TEST_PASSED};

/// No key is pressed while this many bytes are unread.
const QUEUE_BYTES: usize = 1024;
/// Releases are never refused: three bytes for each of 256 keys come on top.
const QUEUE_BYTES_MAX: usize = QUEUE_BYTES + 1024;

const SET_LIGHTS: u8 = 0xed;
const ECHO: u8 = 0xee;
const SELECT_SET: u8 = 0xf0;
const IDENTIFY: u8 = 0xf2;
const SET_REPEAT: u8 = 0xf3;
const ENABLE: u8 = 0xf4;
const DISABLE: u8 = 0xf5;
const DEFAULTS: u8 = 0xf6;
const RESET: u8 = 0xff;

const CTRL: [u8; 2] = [0x1d, 0x9d];
const ALT: [u8; 2] = [0x38, 0xb8];
/// One key: it is SysRq with Alt.
const PRINT: [u8; 2] = [0xb7, 0x54];
const PAUSE: u8 = 0xc6;

/// The code in set 2 of each code in set 1.
#[rustfmt::skip]
const SET_2: [u8; 128] = [
    0x00, 0x76, 0x16, 0x1e, 0x26, 0x25, 0x2e, 0x36, 0x3d, 0x3e, 0x46, 0x45, 0x4e, 0x55, 0x66, 0x0d,
    0x15, 0x1d, 0x24, 0x2d, 0x2c, 0x35, 0x3c, 0x43, 0x44, 0x4d, 0x54, 0x5b, 0x5a, 0x14, 0x1c, 0x1b,
    0x23, 0x2b, 0x34, 0x33, 0x3b, 0x42, 0x4b, 0x4c, 0x52, 0x0e, 0x12, 0x5d, 0x1a, 0x22, 0x21, 0x2a,
    0x32, 0x31, 0x3a, 0x41, 0x49, 0x4a, 0x59, 0x7c, 0x11, 0x29, 0x58, 0x05, 0x06, 0x04, 0x0c, 0x03,
    0x0b, 0x83, 0x0a, 0x01, 0x09, 0x77, 0x7e, 0x6c, 0x75, 0x7d, 0x7b, 0x6b, 0x73, 0x74, 0x79, 0x69,
    0x72, 0x7a, 0x70, 0x71, 0x84, 0x60, 0x61, 0x78, 0x07, 0x0f, 0x17, 0x1f, 0x27, 0x2f, 0x37, 0x3f,
    0x47, 0x4f, 0x56, 0x5e, 0x08, 0x10, 0x18, 0x20, 0x28, 0x30, 0x38, 0x40, 0x48, 0x50, 0x57, 0x6f,
    0x13, 0x19, 0x39, 0x51, 0x53, 0x5c, 0x5f, 0x62, 0x63, 0x64, 0x65, 0x67, 0x68, 0x6a, 0x6d, 0x6e,
];

/// The queues hold bytes as the guest reads them, after the controller's translation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Keyboard {
    pub(super) replies: VecDeque<u8>,
    pub(super) events: VecDeque<u8>,
    held: BTreeSet<u8>,
    /// The command that waits for its argument.
    command: Option<u8>,
    disabled: bool,
    uses_set_1: bool,
    lights: u8,
}

impl Keyboard {
    pub(super) fn is_valid(&self) -> bool {
        self.replies.len() <= 3 && self.events.len() + 3 * self.held.len() <= QUEUE_BYTES_MAX
    }

    pub(super) fn caps_lock(&self) -> bool {
        self.lights & 4 != 0
    }

    /// Takes a command or its argument. The reply replaces an unread one.
    pub(super) fn write(&mut self, byte: u8, translated: bool) {
        // A command in the place of an argument cancels the command before.
        let pending = self.command.take().filter(|_| byte < SET_LIGHTS);
        let reply = match (pending, byte) {
            (Some(SET_LIGHTS), _) => {
                self.lights = byte;
                vec![ACK]
            }
            (Some(SELECT_SET), 0) => match (translated, self.uses_set_1) {
                (true, true) => vec![ACK, 0x43],
                (true, false) => vec![ACK, 0x41],
                (false, true) => vec![ACK, 1],
                (false, false) => vec![ACK, 2],
            },
            (Some(SELECT_SET), 1 | 2) => {
                self.uses_set_1 = byte == 1;
                vec![ACK]
            }
            (Some(SET_REPEAT), _) => vec![ACK],
            (None, SET_LIGHTS | SELECT_SET | SET_REPEAT) => {
                self.command = Some(byte);
                vec![ACK]
            }
            (None, ECHO) => vec![ECHO],
            (None, IDENTIFY) => vec![ACK, 0xab, if translated { 0x41 } else { 0x83 }],
            (None, ENABLE) => {
                self.disabled = false;
                vec![ACK]
            }
            (None, DISABLE | DEFAULTS) => {
                self.disabled = byte == DISABLE;
                self.events.clear();
                vec![ACK]
            }
            // These set the behaviour of keys in set 3.
            (None, 0xf7..=0xfa) => vec![ACK],
            (None, RESET) => {
                *self = Self::default();
                vec![ACK, TEST_PASSED]
            }
            _ => vec![RESEND],
        };
        self.replies = reply.into();
    }

    /// `code` is that of a [`Key`](crate::rfb::Key). Returns false if the key cannot be pressed now.
    pub(super) fn press(&mut self, code: u8, translated: bool) -> bool {
        if self.disabled || self.events.len() >= QUEUE_BYTES {
            return false;
        }
        let holds = |keys: [u8; 2]| keys.iter().any(|key| self.held.contains(key));
        if code == PAUSE && !holds(CTRL) {
            // It has no release of its own.
            for down in [true, false] {
                self.events.push_back(0xe1);
                self.put(0x1d, down, translated);
                self.put(0x45, down, translated);
            }
            return true;
        }
        let code = if PRINT.contains(&code) { PRINT[usize::from(holds(ALT))] } else { code };
        self.held.insert(code);
        self.put(code, true, translated);
        true
    }

    pub(super) fn release(&mut self, code: u8, translated: bool) {
        for code in if PRINT.contains(&code) { PRINT } else { [code; 2] } {
            if self.held.remove(&code) && !self.disabled {
                self.put(code, false, translated);
            }
        }
    }

    pub(super) fn release_all(&mut self, translated: bool) {
        for code in self.held.clone() {
            self.release(code, translated);
        }
    }

    fn put(&mut self, code: u8, down: bool, translated: bool) {
        if code & 0x80 != 0 {
            self.events.push_back(0xe0);
        }
        let code = code & 0x7f;
        match (translated || self.uses_set_1, down) {
            (true, true) => self.events.push_back(code),
            (true, false) => self.events.push_back(code | 0x80),
            (false, true) => self.events.push_back(SET_2[usize::from(code)]),
            (false, false) => self.events.extend([0xf0, SET_2[usize::from(code)]]),
        }
    }
}
