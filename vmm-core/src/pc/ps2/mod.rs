//! The PS/2 controller (8042) with a keyboard and a mouse.
//!
//! It has no thread and no timer. Keys repeat because viewers repeat them.

mod controller;
mod keyboard;
mod mouse;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use self::controller::Controller;
use super::vga::Adapter;
use super::{Board, Device, DeviceState, PcConfig, layout};
use crate::bus::BusDevice;
use crate::interrupt::{IrqLine, IrqLines};
use crate::legacy::Notify;
use crate::machine::{MachineError, MachineEvent, ResetCause};
use crate::rfb::{self, Display, Key};
use crate::virtio::DeviceError;

const NAME: &str = "ps2";
const VERSION: u16 = 1;

const PORT: u16 = 0x60;
const DATA: u64 = 0;
const COMMAND: u64 = 4;

// Replies of the keyboard and the mouse.
const ACK: u8 = 0xfa;
const RESEND: u8 = 0xfe;
const TEST_PASSED: u8 = 0xaa;

/// Adds the controller, and publishes the [`Display`] if there is a VGA adapter.
pub(crate) fn attach(board: &mut Board<'_>, _: &mut PcConfig) -> Result<(), MachineError> {
    let ps2 = Ps2::new(&board.lines, Arc::clone(&board.notify));
    if let Some(screen) = board.part::<Adapter>() {
        board.publish(Arc::new(Display::new(screen, ps2.input(), ps2.input())));
    }
    let ps2 = board.add_device(layout::section::PS2, ps2);
    board.add_ports(PORT, 5, ps2)
}

#[derive(Debug)]
struct State {
    controller: Controller,
    /// IRQ 1 and IRQ 12.
    lines: [IrqLine; 2],
    running: bool,
    /// The keys that are down belong to a viewer of the machine that was saved.
    restored: bool,
}

impl State {
    fn drive_lines(&self) {
        for (line, level) in self.lines.iter().zip(self.controller.lines()) {
            line.set(level);
        }
    }

    /// Offers the guest the next byte. The line falls in between, since it is edge-triggered.
    fn update(&mut self) {
        self.drive_lines();
        self.controller.refill();
        self.drive_lines();
    }
}

/// The host's end of the keyboard and the mouse.
#[derive(Debug)]
pub struct Input(Mutex<State>);

impl Input {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl rfb::Keyboard for Input {
    fn key(&self, Key(code): Key, down: bool) -> bool {
        let mut state = self.lock();
        let translated = state.controller.translates();
        // A release is kept during a pause, or the key would stay down.
        if !down {
            state.controller.keyboard.release(code, translated);
        } else if !state.running || !state.controller.keyboard.press(code, translated) {
            return false;
        }
        if state.running {
            state.update();
        }
        true
    }

    fn is_drained(&self) -> bool {
        self.lock().controller.keyboard.events.is_empty()
    }

    fn caps_lock(&self) -> bool {
        self.lock().controller.keyboard.caps_lock()
    }
}

impl rfb::Mouse for Input {
    fn moved(&self, right: i32, down: i32, buttons: u8, wheel: i8) {
        let mut state = self.lock();
        if state.running {
            state.controller.mouse.moved(right, down, buttons, wheel);
            state.update();
        }
    }
}

/// The controller, at ports 0x60 to 0x64.
pub struct Ps2 {
    input: Arc<Input>,
    notify: Notify,
}

impl std::fmt::Debug for Ps2 {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ps2").finish_non_exhaustive()
    }
}

impl Ps2 {
    /// A controller that reports a reset to `notify`.
    #[must_use]
    pub fn new(lines: &IrqLines, notify: Notify) -> Self {
        let lines = [lines.line(1), lines.line(12)];
        let state = State { controller: Controller::new(), lines, running: false, restored: false };
        Self { input: Arc::new(Input(Mutex::new(state))), notify }
    }

    /// Its keyboard and mouse.
    #[must_use]
    pub fn input(&self) -> Arc<Input> {
        Arc::clone(&self.input)
    }
}

impl BusDevice for Ps2 {
    fn read(&mut self, offset: u64, data: &mut [u8]) {
        data.fill(0xff);
        let mut state = self.input.lock();
        match (offset, data.first_mut()) {
            (DATA, Some(byte)) => {
                *byte = state.controller.read_data();
                state.update();
            }
            (COMMAND, Some(byte)) => *byte = state.controller.read_status(),
            _ => {}
        }
    }

    fn write(&mut self, offset: u64, data: &[u8]) {
        let mut state = self.input.lock();
        let resets = match (offset, data.first()) {
            (DATA, Some(byte)) => state.controller.write_data(*byte),
            (COMMAND, Some(command)) => state.controller.write_command(*command),
            _ => return,
        };
        state.update();
        drop(state);
        if resets {
            (self.notify)(MachineEvent::Reset(ResetCause::KeyboardController));
        }
    }
}

impl Device for Ps2 {
    fn name(&self) -> &'static str {
        NAME
    }

    fn pause(&mut self) {
        self.input.lock().running = false;
    }

    fn resume(&mut self) -> Result<(), DeviceError> {
        let mut state = self.input.lock();
        if std::mem::take(&mut state.restored) {
            let translated = state.controller.translates();
            state.controller.keyboard.release_all(translated);
        }
        state.running = true;
        state.update();
        Ok(())
    }

    fn reset(&mut self) {
        let mut state = self.input.lock();
        state.controller = Controller::new();
        state.drive_lines();
    }

    fn save(&self) -> Result<DeviceState, DeviceError> {
        DeviceState::encode(NAME, VERSION, &self.input.lock().controller)
    }

    fn restore(&mut self, saved: &DeviceState) -> Result<(), DeviceError> {
        let controller: Controller = saved.decode(NAME, VERSION)?;
        if !controller.is_valid() {
            return Err(DeviceState::invalid(NAME, "a queue is too long"));
        }
        let mut state = self.input.lock();
        state.controller = controller;
        state.restored = true;
        state.drive_lines();
        Ok(())
    }
}
