//! The high precision event timer: a 64-bit counter at 100 MHz and three comparators.
//!
//! It has no legacy replacement route, so the PIT and the RTC keep their interrupts. A comparator interrupts on one of
//! the I/O APIC pins in [`PINS`].
//!
//! Facts: IA-PC HPET Specification 1.0a, section 2.3.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// The I/O APIC pins that a comparator can be routed to.
pub(super) const PINS: Range<u8> = 20..24;
/// The low half of the capabilities: vendor, a 64-bit counter, three comparators, revision 1.
pub(in crate::pc) const BLOCK_ID: u32 = 0x8086_2201;
const TICK_NS: u64 = 10;

const CAPABILITIES: u64 = 0x00;
const CONFIG: u64 = 0x10;
const STATUS: u64 = 0x20;
const COUNTER: u64 = 0xf0;
const TIMERS: u64 = 0x100;
const TIMER_BYTES: u64 = 0x20;
const TIMER_CONFIG: u64 = 0;
const TIMER_COMPARATOR: u64 = 8;

const LEVEL: u64 = 1 << 1;
const ENABLE: u64 = 1 << 2;
const PERIODIC: u64 = 1 << 3;
/// Can be periodic, has 64 bits, and can use [`PINS`].
const TIMER_CAPABILITIES: u64 = (1 << 4) | (1 << 5) | (((1 << PINS.end) - (1 << PINS.start)) << 32);
const SET_VALUE: u64 = 1 << 6;
const MODE_32: u64 = 1 << 8;
const ROUTE_SHIFT: u32 = 9;
const WRITABLE: u64 = LEVEL | ENABLE | PERIODIC | SET_VALUE | MODE_32 | (0x1f << ROUTE_SHIFT);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Timer {
    config: u64,
    comparator: u64,
    period: u64,
    /// A level-triggered interrupt has not been acknowledged.
    is_active: bool,
}

impl Timer {
    fn mask(&self) -> u64 {
        if self.config & MODE_32 == 0 { u64::MAX } else { u32::MAX.into() }
    }

    /// Ticks from `counter` to the next match, less one: a comparator equal to the counter has matched already.
    fn ticks_before_match(&self, counter: u64) -> u64 {
        self.comparator.wrapping_sub(counter).wrapping_sub(1) & self.mask()
    }

    /// The bit of the pin that it interrupts on; 0 if it is disabled or has no valid route.
    fn pin(&self) -> u32 {
        let pin = u8::try_from((self.config >> ROUTE_SHIFT) & 0x1f).unwrap_or(0);
        if self.config & ENABLE != 0 && PINS.contains(&pin) { 1 << pin } else { 0 }
    }

    /// Lets the counter run from `counter` for `ticks`. True if it matched.
    fn advance(&mut self, counter: u64, ticks: u64) -> bool {
        let before = self.ticks_before_match(counter);
        if ticks <= before {
            return false;
        }
        if self.config & PERIODIC != 0 && self.period != 0 {
            // Missed periods make one interrupt.
            let periods = (ticks - before - 1) / self.period + 1;
            let next = self.comparator.wrapping_add(periods.wrapping_mul(self.period));
            self.comparator = next & self.mask();
        }
        true
    }

    fn write(&mut self, register: u64, merge: impl Fn(u64) -> u64) {
        match register {
            TIMER_CONFIG => self.config = merge(self.config) & WRITABLE,
            TIMER_COMPARATOR => {
                if self.config & PERIODIC == 0 || self.config & SET_VALUE != 0 {
                    self.comparator = merge(self.comparator);
                }
                self.period = merge(self.period);
                self.config &= !SET_VALUE;
            }
            _ => {}
        }
        self.comparator &= self.mask();
        self.period &= self.mask();
        self.is_active &= self.config & LEVEL != 0;
    }
}

/// The device. It is also its own saved state, in which every value is valid.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hpet {
    is_running: bool,
    /// The counter at `polled_ticks` of machine time.
    counter: u64,
    polled_ticks: u64,
    timers: [Timer; 3],
    /// Pins with an edge that has not been delivered.
    edges: u32,
}

impl Default for Hpet {
    fn default() -> Self {
        let timer = Timer { config: 0, comparator: u64::MAX, period: 0, is_active: false };
        Self { is_running: false, counter: 0, polled_ticks: 0, timers: [timer; 3], edges: 0 }
    }
}

impl Hpet {
    /// Brings the counter and the comparators up to `now_ns`.
    pub(super) fn poll(&mut self, now_ns: u64) {
        let ticks = (now_ns / TICK_NS).saturating_sub(self.polled_ticks);
        self.polled_ticks = now_ns / TICK_NS;
        if !self.is_running {
            return;
        }
        for timer in &mut self.timers {
            if timer.advance(self.counter, ticks) {
                match timer.config & LEVEL {
                    0 => self.edges |= timer.pin(),
                    _ => timer.is_active = true,
                }
            }
        }
        self.counter = self.counter.wrapping_add(ticks);
    }

    /// The pins to pulse, one bit each.
    pub(super) fn take_edges(&mut self) -> u32 {
        std::mem::take(&mut self.edges)
    }

    /// The pins that are held high, one bit each.
    pub(super) fn levels(&self) -> u32 {
        let active = self.timers.iter().filter(|timer| self.is_running && timer.is_active);
        active.fold(0_u32, |pins, timer| pins | timer.pin())
    }

    /// The machine time of the next interrupt.
    pub(super) fn deadline_ns(&self) -> Option<u64> {
        let armed = |timer: &&Timer| self.is_running && timer.pin() != 0 && !timer.is_active;
        let timers = self.timers.iter().filter(armed);
        let ticks = timers.map(|timer| timer.ticks_before_match(self.counter)).min()?;
        self.polled_ticks.checked_add(ticks)?.checked_add(1)?.checked_mul(TICK_NS)
    }

    pub(super) fn read(&mut self, offset: u64, data: &mut [u8], now_ns: u64) {
        self.poll(now_ns);
        let value = match offset & !7 {
            // The period is in femtoseconds.
            CAPABILITIES => ((TICK_NS * 1_000_000) << 32) | u64::from(BLOCK_ID),
            CONFIG => self.is_running.into(),
            STATUS => {
                let timers = self.timers.iter().rev();
                timers.fold(0_u64, |bits, timer| (bits << 1) | u64::from(timer.is_active))
            }
            COUNTER => self.counter,
            register => match (self.timer(register), register % TIMER_BYTES) {
                (Some(timer), TIMER_CONFIG) => timer.config | TIMER_CAPABILITIES,
                (Some(timer), TIMER_COMPARATOR) => timer.comparator,
                _ => 0,
            },
        };
        data.fill(0);
        let bytes = (value >> (offset % 8 * 8)).to_le_bytes();
        data.iter_mut().zip(bytes).for_each(|(to, from)| *to = from);
    }

    pub(super) fn write(&mut self, offset: u64, data: &[u8], now_ns: u64) {
        let (value, mask): (u64, u64) = match (offset % 8, data) {
            (0, &[a, b, c, d, e, f, g, h]) => {
                (u64::from_le_bytes([a, b, c, d, e, f, g, h]), u64::MAX)
            }
            (at @ (0 | 4), &[a, b, c, d]) => {
                (u64::from(u32::from_le_bytes([a, b, c, d])) << (at * 8), 0xffff_ffff << (at * 8))
            }
            _ => return,
        };
        let merge = |old: u64| (old & !mask) | value;
        self.poll(now_ns);
        match offset & !7 {
            CONFIG => self.is_running = merge(self.is_running.into()) & 1 != 0,
            STATUS => {
                for (index, timer) in self.timers.iter_mut().enumerate() {
                    timer.is_active &= value & (1 << index) == 0;
                }
            }
            COUNTER => self.counter = merge(self.counter),
            register => {
                if let Some(timer) = self.timer(register) {
                    timer.write(register % TIMER_BYTES, merge);
                }
            }
        }
    }

    fn timer(&mut self, register: u64) -> Option<&mut Timer> {
        self.timers.get_mut(usize::try_from(register.checked_sub(TIMERS)? / TIMER_BYTES).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ON_PIN_20: u64 = ENABLE | (20 << ROUTE_SHIFT);

    fn read(hpet: &mut Hpet, offset: u64, now_ns: u64) -> u64 {
        let mut data = [0; 8];
        hpet.read(offset, &mut data, now_ns);
        u64::from_le_bytes(data)
    }

    fn with(registers: &[(u64, u64)]) -> Hpet {
        let mut hpet = Hpet::default();
        for (offset, value) in registers {
            hpet.write(*offset, &value.to_le_bytes(), 0);
        }
        hpet
    }

    #[test]
    fn the_counter_runs_at_100_mhz_while_enabled() {
        let mut hpet = Hpet::default();
        assert_eq!(read(&mut hpet, CAPABILITIES, 0), 0x0098_9680_8086_2201);
        assert_eq!(read(&mut hpet, TIMERS, 0), 0x00f0_0000_0000_0030);
        hpet.write(COUNTER + 4, &[1, 0, 0, 0], 500);
        hpet.write(CONFIG, &[1, 0, 0, 0], 1000);
        assert_eq!(read(&mut hpet, COUNTER, 3005), (1 << 32) + 200);
        hpet.write(CONFIG, &[0; 4], 4000);
        assert_eq!((read(&mut hpet, COUNTER, 9000), hpet.deadline_ns()), ((1 << 32) + 300, None));
    }

    #[test]
    fn a_periodic_timer_keeps_its_phase_when_it_is_late() {
        let config = ON_PIN_20 | PERIODIC | SET_VALUE;
        let mut hpet = with(&[(TIMERS, config), (TIMERS + 8, 50), (TIMERS + 8, 100), (CONFIG, 1)]);
        hpet.poll(499);
        assert_eq!((hpet.take_edges(), hpet.deadline_ns()), (0, Some(500)));
        hpet.poll(500);
        assert_eq!((hpet.take_edges(), hpet.deadline_ns()), (1 << 20, Some(1500)));
        hpet.poll(4000);
        assert_eq!((hpet.take_edges(), hpet.deadline_ns()), (1 << 20, Some(4500)));
    }

    #[test]
    fn a_level_interrupt_of_a_32_bit_timer_stays_until_it_is_acknowledged() {
        let (timer, config) = (TIMERS + TIMER_BYTES, ON_PIN_20 | LEVEL | MODE_32);
        let mut hpet =
            with(&[(COUNTER, 0xffff_fff0), (timer, config), (timer + 8, 4), (CONFIG, 1)]);
        assert_eq!(hpet.deadline_ns(), Some(200));
        assert_eq!((read(&mut hpet, STATUS, 200), hpet.levels()), (2, 1 << 20));
        hpet.write(STATUS, &[2, 0, 0, 0], 300);
        assert_eq!((hpet.levels(), hpet.take_edges()), (0, 0));
    }
}
