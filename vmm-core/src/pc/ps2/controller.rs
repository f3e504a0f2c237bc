//! The 8042 controller: its commands, and whose byte is in the output buffer.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::keyboard::Keyboard;
use super::mouse::Mouse;

const KEYBOARD_IRQ: u8 = 0x01;
const MOUSE_IRQ: u8 = 0x02;
const SYSTEM: u8 = 0x04;
const KEYBOARD_OFF: u8 = 0x10;
const MOUSE_OFF: u8 = 0x20;
const TRANSLATE: u8 = 0x40;

const STATUS_FULL: u8 = 0x01;
const STATUS_UNLOCKED: u8 = 0x10;
const STATUS_MOUSE: u8 = 0x20;

const READ_CONFIG: u8 = 0x20;
const WRITE_CONFIG: u8 = 0x60;
const DISABLE_MOUSE: u8 = 0xa7;
const ENABLE_MOUSE: u8 = 0xa8;
const TEST_MOUSE: u8 = 0xa9;
const SELF_TEST: u8 = 0xaa;
const TEST_KEYBOARD: u8 = 0xab;
const DISABLE_KEYBOARD: u8 = 0xad;
const ENABLE_KEYBOARD: u8 = 0xae;
const READ_INPUT: u8 = 0xc0;
const READ_OUTPUT: u8 = 0xd0;
const WRITE_OUTPUT: u8 = 0xd1;
const LOOP_KEYBOARD: u8 = 0xd2;
const LOOP_MOUSE: u8 = 0xd3;
const WRITE_MOUSE: u8 = 0xd4;

/// The queues, by priority. Replies overtake events, so that a command loses no key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Source {
    Controller,
    MouseLoop,
    KeyboardReply,
    MouseReply,
    Keys,
    Movement,
}

impl Source {
    const ALL: [Self; 6] = [
        Self::Controller,
        Self::MouseLoop,
        Self::KeyboardReply,
        Self::MouseReply,
        Self::Keys,
        Self::Movement,
    ];

    fn is_mouse(self) -> bool {
        matches!(self, Self::MouseLoop | Self::MouseReply | Self::Movement)
    }
}

/// All that is saved.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Controller {
    pub(super) keyboard: Keyboard,
    pub(super) mouse: Mouse,
    config: u8,
    /// The command that waits for its argument.
    command: Option<u8>,
    replies: VecDeque<u8>,
    looped: VecDeque<u8>,
    /// The output buffer is the first byte of this queue.
    output: Option<Source>,
    /// An empty output buffer reads as the byte before.
    last: u8,
}

impl Controller {
    /// The state after a reset: as firmware leaves it, for kernels that boot without any.
    pub(super) fn new() -> Self {
        Self { config: KEYBOARD_IRQ | SYSTEM | TRANSLATE, ..Self::default() }
    }

    pub(super) fn is_valid(&self) -> bool {
        self.keyboard.is_valid()
            && self.mouse.is_valid()
            && self.replies.len().max(self.looped.len()) <= 1
    }

    pub(super) fn translates(&self) -> bool {
        self.config & TRANSLATE != 0
    }

    fn queue(&mut self, source: Source) -> &mut VecDeque<u8> {
        match source {
            Source::Controller => &mut self.replies,
            Source::MouseLoop => &mut self.looped,
            Source::KeyboardReply => &mut self.keyboard.replies,
            Source::MouseReply => &mut self.mouse.replies,
            Source::Keys => &mut self.keyboard.events,
            Source::Movement => &mut self.mouse.events,
        }
    }

    /// Fills the output buffer if it is empty.
    pub(super) fn refill(&mut self) {
        if self.output.is_some() {
            return;
        }
        self.mouse.poll();
        let config = self.config;
        self.output = Source::ALL.into_iter().find(|source| {
            let off = match source {
                Source::Keys => KEYBOARD_OFF,
                Source::Movement => MOUSE_OFF,
                _ => 0,
            };
            config & off == 0 && !self.queue(*source).is_empty()
        });
    }

    /// The levels of IRQ 1 and IRQ 12.
    pub(super) fn lines(&self) -> [bool; 2] {
        let from_mouse = self.output.map(Source::is_mouse);
        [
            from_mouse == Some(false) && self.config & KEYBOARD_IRQ != 0,
            from_mouse == Some(true) && self.config & MOUSE_IRQ != 0,
        ]
    }

    pub(super) fn read_status(&self) -> u8 {
        let output = match self.output {
            Some(source) if source.is_mouse() => STATUS_FULL | STATUS_MOUSE,
            Some(_) => STATUS_FULL,
            None => 0,
        };
        STATUS_UNLOCKED | (self.config & SYSTEM) | output
    }

    pub(super) fn read_data(&mut self) -> u8 {
        if let Some(byte) = self.output.take().and_then(|source| self.queue(source).pop_front()) {
            self.last = byte;
        }
        self.last
    }

    fn reply(&mut self, source: Source, byte: u8) {
        *self.queue(source) = VecDeque::from([byte]);
        self.output = Some(source);
    }

    /// Returns whether the command resets the machine.
    pub(super) fn write_command(&mut self, command: u8) -> bool {
        self.command = None;
        match command {
            READ_CONFIG => self.reply(Source::Controller, self.config),
            WRITE_CONFIG | WRITE_OUTPUT | LOOP_KEYBOARD | LOOP_MOUSE | WRITE_MOUSE => {
                self.command = Some(command);
            }
            DISABLE_MOUSE => self.config |= MOUSE_OFF,
            ENABLE_MOUSE => self.config &= !MOUSE_OFF,
            DISABLE_KEYBOARD => self.config |= KEYBOARD_OFF,
            ENABLE_KEYBOARD => self.config &= !KEYBOARD_OFF,
            TEST_MOUSE | TEST_KEYBOARD => self.reply(Source::Controller, 0),
            SELF_TEST => {
                self.config |= SYSTEM;
                self.reply(Source::Controller, 0x55);
            }
            // The keyboard is not locked.
            READ_INPUT => self.reply(Source::Controller, 0x80),
            // A20 is open, and the reset line is high.
            READ_OUTPUT => self.reply(Source::Controller, 0x03),
            // Pulses the output lines whose bits are clear; bit 0 is reset.
            0xf0.. => return command & 1 == 0,
            _ => {}
        }
        false
    }

    /// Returns whether the byte resets the machine.
    pub(super) fn write_data(&mut self, byte: u8) -> bool {
        match self.command.take() {
            Some(WRITE_CONFIG) => self.config = byte,
            Some(WRITE_OUTPUT) => return byte & 1 == 0,
            Some(LOOP_KEYBOARD) => self.reply(Source::Controller, byte),
            Some(LOOP_MOUSE) => self.reply(Source::MouseLoop, byte),
            Some(WRITE_MOUSE) => {
                self.config &= !MOUSE_OFF;
                self.mouse.write(byte);
                self.output = None;
            }
            _ => {
                self.config &= !KEYBOARD_OFF;
                let translated = self.translates();
                self.keyboard.write(byte, translated);
                self.output = None;
            }
        }
        false
    }
}
