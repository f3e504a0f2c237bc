//! The HPET and the RTC as one device, with the thread that raises their interrupts.
//!
//! The thread sleeps without a timeout while no interrupt is armed.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use super::clock::{Clock, Now};
use super::hpet::{self, Hpet};
use super::lock;
use super::rtc::Rtc;
use crate::bus::BusDevice;
use crate::interrupt::{IrqLine, IrqLines};
use crate::pc::{Device, DeviceState};
use crate::threads::{self, Kind};
use crate::virtio::DeviceError;

pub(in crate::pc) const HPET_BYTES: u64 = 0x400;
/// The offset of the RTC's two ports; the HPET's registers come before.
pub(super) const RTC: u64 = HPET_BYTES;

const RTC_IRQ: u32 = 8;
/// The shortest sleep of the thread, which bounds the load that a guest can cause.
const SLEEP_MIN_NS: u64 = 100_000;
/// CMOS: what a BIOS is to do after a reset, instead of starting up.
const SHUTDOWN_STATUS: usize = 0x0f;

const NAME: &str = "timers";
const VERSION: u16 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Paused,
    Running,
    Ended,
}

#[derive(Debug)]
struct State {
    phase: Phase,
    clock: Clock,
    rtc: Rtc,
    hpet: Hpet,
    rtc_line: IrqLine,
    hpet_lines: Vec<IrqLine>,
    /// When the thread wakes by itself.
    wake_ns: Option<u64>,
}

impl State {
    fn update_lines(&mut self) {
        self.rtc_line.set(self.rtc.interrupts());
        let (levels, edges) = (self.hpet.levels(), self.hpet.take_edges());
        for (pin, line) in hpet::PINS.zip(&self.hpet_lines) {
            if edges & (1 << pin) != 0 {
                line.set(true);
            }
            line.set(levels & (1 << pin) != 0);
        }
    }

    fn deadline_ns(&self, now: Now) -> Option<u64> {
        self.rtc.deadline_ns(now).into_iter().chain(self.hpet.deadline_ns()).min()
    }
}

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

impl Shared {
    fn run(&self) {
        let mut state = lock(&self.state);
        while state.phase != Phase::Ended {
            let now = state.clock.now();
            state.wake_ns = None;
            if state.phase == Phase::Running {
                state.rtc.poll(now);
                state.hpet.poll(now.ns);
                state.update_lines();
                state.wake_ns = state.deadline_ns(now);
            }
            let wake_ns = state.wake_ns;
            state = match wake_ns {
                None => self.changed.wait(state).unwrap_or_else(PoisonError::into_inner),
                Some(ns) => {
                    let sleep = Duration::from_nanos(ns.saturating_sub(now.ns).max(SLEEP_MIN_NS));
                    let woken = self.changed.wait_timeout(state, sleep);
                    woken.unwrap_or_else(PoisonError::into_inner).0
                }
            };
        }
    }
}

/// The HPET at offset 0, and the RTC after it.
#[derive(Debug)]
pub struct Timers {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Timers {
    /// Timers whose RTC is `rtc_offset_seconds` ahead of UTC.
    #[must_use]
    pub fn new(lines: &IrqLines, rtc_offset_seconds: i32) -> Self {
        let clock = Clock::starting_at(0);
        let state = State {
            phase: Phase::Paused,
            rtc: Rtc::new(rtc_offset_seconds, clock.now()),
            clock,
            hpet: Hpet::default(),
            rtc_line: lines.line(RTC_IRQ),
            hpet_lines: hpet::PINS.map(|pin| lines.line(pin.into())).collect(),
            wake_ns: None,
        };
        let shared = Arc::new(Shared { state: Mutex::new(state), changed: Condvar::new() });
        Self { shared, thread: None }
    }

    /// Stores bytes in the CMOS RAM.
    pub(super) fn store(&self, index: usize, bytes: &[u8]) {
        lock(&self.shared.state).rtc.store(index, bytes);
    }

    /// Changes the devices, then sets their lines and wakes the thread if it would sleep too long.
    fn access(&self, change: impl FnOnce(&mut State, Now)) {
        let mut state = lock(&self.shared.state);
        let now = state.clock.now();
        change(&mut state, now);
        state.update_lines();
        let deadline = state.deadline_ns(now);
        if deadline.is_some_and(|deadline| state.wake_ns.is_none_or(|wake| deadline < wake)) {
            state.wake_ns = deadline;
            self.shared.changed.notify_one();
        }
    }

    fn enter(&self, phase: Phase) {
        lock(&self.shared.state).phase = phase;
        self.shared.changed.notify_one();
    }
}

impl BusDevice for Timers {
    fn read(&mut self, offset: u64, data: &mut [u8]) {
        self.access(|state, now| match offset.checked_sub(RTC) {
            None => state.hpet.read(offset, data, now.ns),
            Some(port) => {
                for (byte, port) in data.iter_mut().zip(port..) {
                    *byte = state.rtc.read(port, now);
                }
            }
        });
    }

    fn write(&mut self, offset: u64, data: &[u8]) {
        self.access(|state, now| match offset.checked_sub(RTC) {
            None => state.hpet.write(offset, data, now.ns),
            Some(port) => {
                for (value, port) in data.iter().zip(port..) {
                    state.rtc.write(port, *value, now);
                }
            }
        });
    }
}

impl Device for Timers {
    fn name(&self) -> &'static str {
        NAME
    }

    fn start_threads(&mut self) -> Result<(), DeviceError> {
        let shared = Arc::clone(&self.shared);
        let thread = threads::spawn(Kind::Device, NAME, move || shared.run());
        let failed = |source| DeviceError::Worker { device: NAME.to_owned(), source };
        self.thread = Some(thread.map_err(failed)?);
        Ok(())
    }

    fn pause(&mut self) {
        self.enter(Phase::Paused);
    }

    fn resume(&mut self) -> Result<(), DeviceError> {
        self.enter(Phase::Running);
        Ok(())
    }

    fn reset(&mut self) {
        self.access(|state, now| {
            state.rtc.reset(now);
            state.rtc.store(SHUTDOWN_STATUS, &[0]);
            state.hpet = Hpet::default();
        });
    }

    fn save(&self) -> Result<DeviceState, DeviceError> {
        let state = lock(&self.shared.state);
        DeviceState::encode(NAME, VERSION, &(&state.rtc, &state.hpet, state.clock.now().ns))
    }

    fn restore(&mut self, saved: &DeviceState) -> Result<(), DeviceError> {
        let (rtc, hpet, now_ns): (Rtc, Hpet, u64) = saved.decode(NAME, VERSION)?;
        if !rtc.is_valid() {
            return Err(DeviceState::invalid(
                NAME,
                "the RTC's index, RAM or offset is out of range",
            ));
        }
        let mut state = lock(&self.shared.state);
        state.rtc = rtc;
        state.hpet = hpet;
        state.clock = Clock::starting_at(now_ns);
        state.update_lines();
        Ok(())
    }
}

impl Drop for Timers {
    fn drop(&mut self) {
        self.enter(Phase::Ended);
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the timer thread panicked");
        }
    }
}
