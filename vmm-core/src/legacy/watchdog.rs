//! A watchdog that resets the machine when its guest stops petting it. Stock Linux (`wdat_wdt`) and
//! Windows find it by the ACPI table WDAT, and drive it as that says: [`crate::acpi`].
//!
//! ```text
//! +0  control (32 bit): 1 runs, 0 stands still
//! +4  countdown (32 bit): what it begins with, in units of [`UNIT`]
//! +8  reset (32 bit): writing anything lets it begin anew; reading gives what is left
//! ```
//! Counts only while the vCPUs run: a VM that is paused or moved was not given the chance to pet it.
//!
//! Facts: Hardware Watchdog Timers Design Specification (Microsoft, 2006).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::bus::BusDevice;

/// Offset of the countdown.
pub const COUNTDOWN_OFFSET: u16 = 4;
/// Offset of the reset register.
pub const RESET_OFFSET: u16 = 8;
/// One unit of the countdown.
pub const UNIT: Duration = Duration::from_millis(100);
/// The longest countdown: an hour.
pub const COUNT_MAX: u32 = 36_000;
/// The shortest: shorter ones would fire for a busy host.
pub const COUNT_MIN: u32 = 20;

/// The registers and what is left, as they are saved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watchdog {
    runs: bool,
    count: u32,
    /// Milliseconds.
    left_ms: u64,
}

impl Default for Watchdog {
    fn default() -> Self {
        let mut watchdog = Self { runs: false, count: 300, left_ms: 0 };
        watchdog.pet();
        watchdog
    }
}

impl Watchdog {
    fn pet(&mut self) {
        // A saved state may hold anything.
        let count = self.count.clamp(COUNT_MIN, COUNT_MAX);
        self.left_ms = u64::from(count) * u64::try_from(UNIT.as_millis()).unwrap_or(u64::MAX);
    }

    pub(crate) fn runs(&self) -> bool {
        self.runs
    }

    /// The vCPUs ran for so long. True: nobody has petted it in time; it stands still then.
    pub fn pass(&mut self, time: Duration) -> bool {
        if !self.runs {
            return false;
        }
        let ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        self.left_ms = self.left_ms.saturating_sub(ms);
        self.runs = self.left_ms > 0;
        !self.runs
    }

    fn register(&self, offset: u64) -> u32 {
        match u16::try_from(offset) {
            Ok(0) => u32::from(self.runs),
            Ok(COUNTDOWN_OFFSET) => self.count,
            Ok(RESET_OFFSET) => {
                let left = u128::from(self.left_ms) / UNIT.as_millis();
                u32::try_from(left).unwrap_or(u32::MAX)
            }
            _ => 0,
        }
    }
}

/// Whole registers only: the table says so. Everything else reads zeroes, and changes nothing.
impl BusDevice for Watchdog {
    fn read(&mut self, offset: u64, data: &mut [u8]) {
        data.fill(0);
        if let Ok(data) = <&mut [u8; 4]>::try_from(data) {
            *data = self.register(offset).to_le_bytes();
        }
    }

    fn write(&mut self, offset: u64, data: &[u8]) {
        let Ok(bytes) = <[u8; 4]>::try_from(data) else { return };
        let value = u32::from_le_bytes(bytes);
        match u16::try_from(offset) {
            Ok(0) => {
                if value & 1 == 1 && !self.runs {
                    self.pet();
                }
                self.runs = value & 1 == 1;
            }
            Ok(COUNTDOWN_OFFSET) => self.count = value.clamp(COUNT_MIN, COUNT_MAX),
            Ok(RESET_OFFSET) => self.pet(),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(watchdog: &mut Watchdog, offset: u16, value: u32) {
        watchdog.write(offset.into(), &value.to_le_bytes());
    }

    fn read(watchdog: &mut Watchdog, offset: u16) -> u32 {
        let mut data = [0xee; 4];
        watchdog.read(offset.into(), &mut data);
        u32::from_le_bytes(data)
    }

    #[test]
    fn it_fires_once_when_it_runs_and_nobody_pets_it() {
        let mut watchdog = Watchdog::default();
        let second = Duration::from_secs(1);
        assert!(!watchdog.pass(100 * second), "it does not run yet");
        write(&mut watchdog, COUNTDOWN_OFFSET, 50);
        write(&mut watchdog, 0, 1);
        assert!(!watchdog.pass(4 * second));
        assert_eq!((read(&mut watchdog, RESET_OFFSET), read(&mut watchdog, 0)), (10, 1));
        write(&mut watchdog, RESET_OFFSET, 1);
        assert!(!watchdog.pass(4 * second) && watchdog.pass(second));
        assert!(!watchdog.pass(second), "its machine is being reset");
        assert_eq!(read(&mut watchdog, 0), 0);
    }

    #[test]
    fn one_that_is_stopped_does_not_fire_and_rubbish_changes_nothing() {
        let mut watchdog = Watchdog::default();
        write(&mut watchdog, 0, 1);
        write(&mut watchdog, 0, 0);
        assert!(!watchdog.pass(Duration::MAX));
        let before = watchdog.clone();
        for length in [0, 1, 2, 3, 5, 8] {
            watchdog.write(0, &vec![0xff; length]);
            let mut data = vec![0xee; length];
            watchdog.read(0, &mut data);
            assert!(data.iter().all(|byte| *byte == 0));
        }
        write(&mut watchdog, 12, u32::MAX);
        write(&mut watchdog, 2, u32::MAX);
        assert_eq!(read(&mut watchdog, 12), 0);
        assert_eq!(watchdog, before);
        write(&mut watchdog, COUNTDOWN_OFFSET, 0);
        assert_eq!(read(&mut watchdog, COUNTDOWN_OFFSET), COUNT_MIN);
        write(&mut watchdog, COUNTDOWN_OFFSET, u32::MAX);
        assert_eq!(read(&mut watchdog, COUNTDOWN_OFFSET), COUNT_MAX);
    }
}
