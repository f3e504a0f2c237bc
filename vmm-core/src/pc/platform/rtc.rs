//! The MC146818 real-time clock with its CMOS RAM: ports 0x70 (index) and 0x71 (data).
//!
//! The time is the host's wall clock plus an offset, which the guest changes by setting the clock. The flags of register
//! C are worked out on access, so the device needs a timer only while an interrupt is enabled and acknowledged.
//!
//! Facts: Motorola MC146818A data sheet; Intel ICH9 data sheet section 13.6.

use serde::{Deserialize, Serialize};

use super::calendar::{self, Date};
use super::clock::Now;
use crate::legacy::rtc::REGISTER_CENTURY;

const SECONDS: usize = 0x00;
const MINUTES: usize = 0x02;
const HOURS: usize = 0x04;
const WEEKDAY: usize = 0x06;
const DAY: usize = 0x07;
const MONTH: usize = 0x08;
const YEAR: usize = 0x09;
const A: usize = 0x0a;
const B: usize = 0x0b;
const C: usize = 0x0c;
const D: usize = 0x0d;
const CENTURY: usize = REGISTER_CENTURY as usize;
const TIME: [usize; 8] = [SECONDS, MINUTES, HOURS, WEEKDAY, DAY, MONTH, YEAR, CENTURY];
const CMOS_BYTES: usize = 128;

const A_UPDATING: u8 = 0x80;
const A_DIVIDER_RESET: u8 = 0x60;
/// 32.768 kHz time base, 1024 periodic interrupts a second.
const A_DEFAULT: u8 = 0x26;
const B_SET: u8 = 0x80;
const B_BINARY: u8 = 0x04;
const B_24_HOURS: u8 = 0x02;
/// Each of these three is an enable bit in register B and a flag in register C.
const PERIODIC: u8 = 0x40;
const ALARM: u8 = 0x20;
const UPDATE: u8 = 0x10;
const INTERRUPTS: u8 = PERIODIC | ALARM | UPDATE;
const C_INTERRUPT: u8 = 0x80;
const D_VALID: u8 = 0x80;
const HOUR_PM: u8 = 0x80;
/// An alarm register with these bits matches any value.
const ALARM_ANY: u8 = 0xc0;

const SECOND_US: i64 = 1_000_000;
const DAY_SECONDS: i64 = 86_400;
/// How long before an update register A announces it.
const UPDATE_WARNING_US: i64 = 244;
/// More than any date that the registers can hold is away from now.
const OFFSET_MAX_US: u64 = 1 << 60;

/// The clock. It is also its own saved state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Rtc {
    index: u8,
    /// Invariant: [`CMOS_BYTES`] long. The time registers are current only while the clock is stopped.
    cmos: Vec<u8>,
    offset_us: i64,
    /// The machine time up to which register C accounts for periodic ticks.
    polled_ns: u64,
    /// The second of this clock up to which register C accounts for updates and alarms.
    polled_second: i64,
}

impl Rtc {
    pub(super) fn new(offset_seconds: i32, now: Now) -> Self {
        let mut cmos = vec![0; CMOS_BYTES];
        cmos[A] = A_DEFAULT;
        cmos[B] = B_24_HOURS;
        let offset_us = i64::from(offset_seconds) * SECOND_US;
        let mut rtc = Self { index: 0, cmos, offset_us, polled_ns: now.ns, polled_second: 0 };
        rtc.polled_second = rtc.second(now);
        rtc
    }

    /// Whether a restored state keeps the invariants.
    pub(super) fn is_valid(&self) -> bool {
        self.cmos.len() == CMOS_BYTES
            && usize::from(self.index) < CMOS_BYTES
            && self.offset_us.unsigned_abs() < OFFSET_MAX_US
            && self.polled_second.unsigned_abs() < OFFSET_MAX_US
    }

    /// Disables the interrupts. The time and the RAM are battery-backed and stay.
    pub(super) fn reset(&mut self, now: Now) {
        self.write_register(A, A_DEFAULT, now);
        self.write_register(B, B_24_HOURS, now);
        self.cmos[C] = 0;
        self.index = 0;
    }

    /// Stores what firmware expects to find in the RAM.
    pub(super) fn store(&mut self, index: usize, bytes: &[u8]) {
        self.cmos.iter_mut().skip(index).zip(bytes).for_each(|(to, from)| *to = *from);
    }

    /// The level of IRQ 8.
    pub(super) fn interrupts(&self) -> bool {
        self.cmos[C] & self.cmos[B] & INTERRUPTS != 0
    }

    /// Sets the flags for all that has happened since the last call.
    pub(super) fn poll(&mut self, now: Now) {
        let second = self.second(now);
        if self.periodic_hz().is_some_and(|hz| ticks(now.ns, hz) != ticks(self.polled_ns, hz)) {
            self.cmos[C] |= PERIODIC;
        }
        if !self.is_stopped() && second > self.polled_second {
            self.cmos[C] |= UPDATE;
            let first = (self.polled_second + 1).max(second - DAY_SECONDS);
            if (first..=second).any(|second| self.is_alarm(second)) {
                self.cmos[C] |= ALARM;
            }
        }
        (self.polled_ns, self.polled_second) = (now.ns, second);
    }

    /// The machine time at which [`Self::poll`] may next raise the interrupt.
    pub(super) fn deadline_ns(&self, now: Now) -> Option<u64> {
        if self.interrupts() {
            return None;
        }
        let periodic = self.periodic_hz().filter(|_| self.cmos[B] & PERIODIC != 0).map(|hz| {
            let next = (ticks(now.ns, hz) + 1) * 1_000_000_000;
            u64::try_from(next.div_ceil(hz)).unwrap_or(u64::MAX)
        });
        let update = (self.cmos[B] & (ALARM | UPDATE) != 0 && !self.is_stopped())
            .then(|| now.ns.saturating_add(self.until_update_us(now).unsigned_abs() * 1000));
        periodic.into_iter().chain(update).min()
    }

    pub(super) fn read(&mut self, offset: u64, now: Now) -> u8 {
        if offset == 0 {
            return 0xff;
        }
        self.poll(now);
        match usize::from(self.index) {
            A if !self.is_stopped() && self.until_update_us(now) <= UPDATE_WARNING_US => {
                self.cmos[A] | A_UPDATING
            }
            C => {
                let summary = if self.interrupts() { C_INTERRUPT } else { 0 };
                std::mem::take(&mut self.cmos[C]) | summary
            }
            D => D_VALID,
            index => {
                if TIME.contains(&index) && !self.is_stopped() {
                    self.latch(now);
                }
                self.cmos[index]
            }
        }
    }

    pub(super) fn write(&mut self, offset: u64, value: u8, now: Now) {
        match offset {
            // Bit 7 masks the NMI of the chipset, which raises none.
            0 => self.index = value & 0x7f,
            _ => self.write_register(self.index.into(), value, now),
        }
    }

    fn write_register(&mut self, index: usize, value: u8, now: Now) {
        self.poll(now);
        let (was_stopped, was_reset) = (self.is_stopped(), self.is_divider_reset());
        match index {
            A => self.cmos[A] = value & !A_UPDATING,
            B if value & B_SET != 0 => self.cmos[B] = value & !UPDATE,
            C | D => {}
            _ if TIME.contains(&index) && !was_stopped => {
                self.latch(now);
                self.cmos[index] = value;
                self.start(self.time_us(now).rem_euclid(SECOND_US), now);
            }
            _ => self.cmos[index] = value,
        }
        match (was_stopped, self.is_stopped()) {
            (false, true) => self.latch(now),
            // The first update comes half a second after the divider is released.
            (true, false) if was_reset => self.start(SECOND_US / 2, now),
            (true, false) => self.start(self.time_us(now).rem_euclid(SECOND_US), now),
            _ => {}
        }
    }

    fn is_divider_reset(&self) -> bool {
        self.cmos[A] & A_DIVIDER_RESET == A_DIVIDER_RESET
    }

    fn is_stopped(&self) -> bool {
        self.cmos[B] & B_SET != 0 || self.is_divider_reset()
    }

    fn periodic_hz(&self) -> Option<u128> {
        match self.cmos[A] & 0x0f {
            _ if self.is_divider_reset() => None,
            0 => None,
            rate @ (1 | 2) => Some(512 >> rate),
            rate => Some(65_536 >> rate),
        }
    }

    fn time_us(&self, now: Now) -> i64 {
        now.unix_us.saturating_add(self.offset_us)
    }

    fn second(&self, now: Now) -> i64 {
        self.time_us(now).div_euclid(SECOND_US)
    }

    fn until_update_us(&self, now: Now) -> i64 {
        SECOND_US - self.time_us(now).rem_euclid(SECOND_US)
    }

    fn is_alarm(&self, second: i64) -> bool {
        // Each alarm register follows its time register.
        let matches = |index: usize, value: u8| {
            let alarm = self.cmos[index + 1];
            alarm & ALARM_ANY == ALARM_ANY || alarm == value
        };
        let second = second.rem_euclid(DAY_SECONDS);
        matches(SECONDS, self.encode(second % 60))
            && matches(MINUTES, self.encode(second / 60 % 60))
            && matches(HOURS, self.encode_hour(second / 3600))
    }

    /// Copies the time into the registers.
    fn latch(&mut self, now: Now) {
        let time = self.second(now);
        let (days, second) = (time.div_euclid(DAY_SECONDS), time.rem_euclid(DAY_SECONDS));
        let Date { year, month, day } = calendar::date(days);
        self.cmos[HOURS] = self.encode_hour(second / 3600);
        for (index, value) in [
            (SECONDS, second % 60),
            (MINUTES, second / 60 % 60),
            (WEEKDAY, (days + 4).rem_euclid(7) + 1),
            (DAY, day),
            (MONTH, month),
            (YEAR, year),
            (CENTURY, year / 100),
        ] {
            self.cmos[index] = self.encode(value);
        }
    }

    /// Runs from the time in the registers, `phase_us` into that second.
    fn start(&mut self, phase_us: i64, now: Now) {
        let field = |index: usize| self.decode(self.cmos[index]);
        let hour = match self.cmos[B] & B_24_HOURS {
            0 if self.cmos[HOURS] & HOUR_PM != 0 => {
                self.decode(self.cmos[HOURS] & !HOUR_PM) % 12 + 12
            }
            0 => field(HOURS) % 12,
            _ => field(HOURS),
        };
        let year = field(CENTURY) * 100 + field(YEAR);
        let days = calendar::days(Date { year, month: field(MONTH).clamp(1, 12), day: field(DAY) });
        let second = days * DAY_SECONDS + hour * 3600 + field(MINUTES) * 60 + field(SECONDS);
        self.offset_us = (second * SECOND_US + phase_us).saturating_sub(now.unix_us);
        self.polled_second = second;
    }

    /// The last two decimal digits of `value`.
    fn encode(&self, value: i64) -> u8 {
        let value = u8::try_from(value.rem_euclid(100)).unwrap_or(0);
        if self.cmos[B] & B_BINARY == 0 { ((value / 10) << 4) | (value % 10) } else { value }
    }

    fn encode_hour(&self, hour: i64) -> u8 {
        match self.cmos[B] & B_24_HOURS {
            0 => self.encode((hour + 11) % 12 + 1) | if hour >= 12 { HOUR_PM } else { 0 },
            _ => self.encode(hour),
        }
    }

    fn decode(&self, value: u8) -> i64 {
        let value = i64::from(value);
        if self.cmos[B] & B_BINARY == 0 { (value >> 4) * 10 + (value & 0xf) } else { value }
    }
}

fn ticks(ns: u64, hz: u128) -> u128 {
    u128::from(ns) * hz / 1_000_000_000
}

#[cfg(test)]
mod tests {
    use super::*;

    /// So many milliseconds after Saturday, 21 November 2026, 01:20:05 UTC.
    fn at(ms: u32) -> Now {
        Now { ns: u64::from(ms) * 1_000_000, unix_us: 1_795_224_005_000_000 + i64::from(ms) * 1000 }
    }

    fn get(rtc: &mut Rtc, index: usize, now: Now) -> u8 {
        rtc.write(0, u8::try_from(index).unwrap(), now);
        rtc.read(1, now)
    }

    fn set(rtc: &mut Rtc, registers: &[(usize, u8)], now: Now) {
        for (index, value) in registers {
            rtc.write(0, u8::try_from(*index).unwrap(), now);
            rtc.write(1, *value, now);
        }
    }

    fn time(rtc: &mut Rtc, now: Now) -> [u8; 8] {
        TIME.map(|index| get(rtc, index, now))
    }

    #[test]
    fn local_time_is_told_in_every_format() {
        let mut rtc = Rtc::new(-5 * 3600, at(0));
        assert_eq!(time(&mut rtc, at(0)), [0x05, 0x20, 0x20, 6, 0x20, 0x11, 0x26, 0x20]);
        set(&mut rtc, &[(B, B_BINARY)], at(0));
        assert_eq!(time(&mut rtc, at(0)), [5, 20, HOUR_PM | 8, 6, 20, 11, 26, 20]);
    }

    #[test]
    fn a_time_that_the_guest_sets_runs_on_and_survives_a_reset() {
        let mut rtc = Rtc::new(0, at(0));
        set(&mut rtc, &[(B, B_SET | B_24_HOURS), (A, 0x76)], at(100));
        let date = [(YEAR, 0), (MONTH, 2), (DAY, 0x29)];
        set(&mut rtc, &date, at(100));
        set(&mut rtc, &[(HOURS, 0x23), (MINUTES, 0x59), (SECONDS, 0x59)], at(100));
        assert_eq!(get(&mut rtc, SECONDS, at(5000)), 0x59, "it is stopped");
        set(&mut rtc, &[(B, B_24_HOURS), (A, A_DEFAULT)], at(5000));
        assert_eq!(get(&mut rtc, SECONDS, at(5499)), 0x59);
        rtc.reset(at(5499));
        assert_eq!(time(&mut rtc, at(5500)), [0, 0, 0, 4, 1, 3, 0, 0x20]);
    }

    #[test]
    fn the_periodic_interrupt_needs_a_timer_only_when_acknowledged() {
        let mut rtc = Rtc::new(0, at(0));
        assert_eq!(rtc.deadline_ns(at(0)), None);
        set(&mut rtc, &[(A, 0x2f), (B, PERIODIC | B_24_HOURS)], at(0));
        assert_eq!(rtc.deadline_ns(at(0)), Some(500_000_000));
        rtc.poll(at(499));
        assert!(!rtc.interrupts());
        rtc.poll(at(500));
        assert_eq!((rtc.interrupts(), rtc.deadline_ns(at(500))), (true, None));
        assert_eq!(get(&mut rtc, C, at(501)), C_INTERRUPT | PERIODIC);
        assert_eq!((rtc.interrupts(), rtc.deadline_ns(at(501))), (false, Some(1_000_000_000)));
    }

    #[test]
    fn an_alarm_that_passed_during_a_pause_rings() {
        let mut rtc = Rtc::new(0, at(0));
        let alarm = [(SECONDS + 1, 0x08), (MINUTES + 1, 0x20), (HOURS + 1, ALARM_ANY)];
        set(&mut rtc, &alarm, at(0));
        set(&mut rtc, &[(A, 0x20), (B, ALARM | B_24_HOURS)], at(0));
        assert_eq!(get(&mut rtc, C, at(2999)), UPDATE);
        assert_eq!(get(&mut rtc, C, at(60_000)), C_INTERRUPT | ALARM | UPDATE);
    }

    #[test]
    fn an_update_is_announced() {
        let mut rtc = Rtc::new(0, at(0));
        assert_eq!(get(&mut rtc, A, at(999)), A_DEFAULT);
        let just_before = Now { unix_us: at(1000).unix_us - 100, ..at(999) };
        assert_eq!(get(&mut rtc, A, just_before), A_UPDATING | A_DEFAULT);
    }

    #[test]
    fn any_register_value_leaves_a_valid_state() {
        let mut rtc = Rtc::new(0, at(0));
        for (format, value) in [(B_BINARY, 0xff), (0, 0xff), (B_24_HOURS, 0)] {
            set(&mut rtc, &[(B, B_SET | format)], at(0));
            set(&mut rtc, &TIME.map(|index| (index, value)), at(0));
            set(&mut rtc, &[(B, format)], at(0));
            time(&mut rtc, at(1));
            assert!(rtc.is_valid());
        }
        assert!(!Rtc { cmos: Vec::new(), ..rtc }.is_valid());
    }
}
