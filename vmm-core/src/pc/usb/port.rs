//! A root hub port and its PORTSC register (xHCI 1.2 §4.19, §5.4.8).

use serde::{Deserialize, Serialize};

use super::transfer::Speed;

const CONNECTED: u32 = 1;
const ENABLED: u32 = 1 << 1;
const RESET: u32 = 1 << 4;
const LINK_STATE: u32 = 0xf << 5;
const POWERED: u32 = 1 << 9;
const WRITE_LINK_STATE: u32 = 1 << 16;
const CONNECT_CHANGE: u32 = 1 << 17;
const WARM_RESET_CHANGE: u32 = 1 << 19;
const RESET_CHANGE: u32 = 1 << 21;
const LINK_CHANGE: u32 = 1 << 22;
const CHANGES: u32 = 0x7f << 17;
const WAKE_ON: u32 = 7 << 25;
const WARM_RESET: u32 = 1 << 31;

const U0: u32 = 0;
const U3: u32 = 3 << 5;
const RX_DETECT: u32 = 5 << 5;
const POLLING: u32 = 7 << 5;
const RESUME: u32 = 15 << 5;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Port(pub(super) u32);

/// What a write to PORTSC has caused.
#[derive(Debug, Clone, Copy)]
pub(super) struct Effect {
    pub(super) resets_device: bool,
    pub(super) raises_event: bool,
}

impl Port {
    /// The port after a reset of the controller. A USB 3 link comes up by itself.
    pub(super) fn new(device: Option<Speed>) -> Self {
        let Some(speed) = device else { return Self(POWERED | RX_DETECT) };
        let link = if speed == Speed::Super { ENABLED | U0 } else { POLLING };
        Self(POWERED | CONNECTED | CONNECT_CHANGE | (speed as u32) << 10 | link)
    }

    pub(super) fn is_connected(self) -> bool {
        self.0 & CONNECTED != 0
    }

    pub(super) fn disconnect(&mut self) {
        self.0 = self.0 & (CHANGES | WAKE_ON) | POWERED | RX_DETECT | CONNECT_CHANGE;
    }

    fn set_link(&mut self, state: u32) {
        self.0 = self.0 & !LINK_STATE | state;
    }

    pub(super) fn write(&mut self, value: u32, is_usb3: bool) -> Effect {
        self.0 = self.0 & !(value & CHANGES) & !WAKE_ON | value & WAKE_ON;
        let before = self.0;
        let is_warm = is_usb3 && value & WARM_RESET != 0;
        let resets_device = self.is_connected() && (value & RESET != 0 || is_warm);
        if resets_device {
            self.set_link(U0);
            self.0 |= ENABLED | RESET_CHANGE | if is_warm { WARM_RESET_CHANGE } else { 0 };
        } else if self.0 & value & ENABLED != 0 && !is_usb3 {
            self.set_link(POLLING);
            self.0 &= !ENABLED;
        } else if self.0 & ENABLED != 0 && value & WRITE_LINK_STATE != 0 {
            match (self.0 & LINK_STATE, value & LINK_STATE) {
                (U3 | RESUME, U0) => {
                    self.set_link(U0);
                    self.0 |= LINK_CHANGE;
                }
                (U0, U3) => self.set_link(U3),
                (U3, RESUME) => self.set_link(RESUME),
                _ => {}
            }
        }
        Effect { resets_device, raises_event: self.0 & !before & CHANGES != 0 }
    }
}
