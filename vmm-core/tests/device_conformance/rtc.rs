//! The RTC (MC146818) against QEMU's, and under EDK2's driver.
//!
//! A clock that runs is set to the start of a minute, and its seconds are not compared.

use std::time::Duration;

use crate::compare::{Known, Random, compare};
use crate::guest::{Guest, Hardware, Reg, bit_if, port};

#[rustfmt::skip]
const KNOWN: &[Known] = &[
    ("register C with SET", ALARM | UPDATE, "SET stops updates, and so their flags; in QEMU they continue"),
    ("register C with SET and without PIE", PERIODIC, "the flag does not depend on PIE; in QEMU it does"),
];

const INDEX: Reg = port("index", 0x70);
const DATA: Reg = port("data", 0x71);
const IRQ: u32 = 8;

const A: u32 = 0x0a;
const B: u32 = 0x0b;
const C: u32 = 0x0c;
const D: u32 = 0x0d;
const ALARMS: [u32; 3] = [1, 3, 5];
const FIELDS: [(&str, u32); 8] = [
    ("second", 0),
    ("minute", 2),
    ("hour", 4),
    ("day", 7),
    ("month", 8),
    ("year", 9),
    ("century", 0x32),
    ("weekday", 6),
];

/// Values of register A without periodic interrupts.
const RUNNING: u32 = 0x20;
const DIVIDER_RESET: u32 = 0x70;
const UPDATING: u32 = 0x80;
/// Bits of register B. The interrupts have the same bits in register C.
const SET: u32 = 0x80;
const PERIODIC: u32 = 0x40;
const ALARM: u32 = 0x20;
const UPDATE: u32 = 0x10;
const BINARY: u32 = 4;
const HOURS_24: u32 = 2;

/// The first seven of [`FIELDS`], as numbers.
type Time = [u32; 7];

fn get(guest: &Guest, index: u32) -> u32 {
    guest.set(INDEX, index);
    guest.get(DATA)
}

fn set(guest: &Guest, index: u32, value: u32) {
    guest.set(INDEX, index);
    guest.set(DATA, value);
}

/// The registers' values in the format that register B selects.
fn encode(mut time: Time, format: u32) -> Time {
    let is_pm = format & HOURS_24 == 0 && time[2] >= 12;
    if format & HOURS_24 == 0 {
        time[2] = (time[2] + 11) % 12 + 1;
    }
    if format & BINARY == 0 {
        time = time.map(|value| ((value / 10) << 4) | (value % 10));
    }
    time[2] |= bit_if(is_pm, 0x80);
    time
}

fn write_time(guest: &Guest, time: Time, format: u32) {
    for ((_, index), value) in FIELDS.into_iter().zip(encode(time, format)) {
        set(guest, index, value);
    }
}

/// Leaves the clock at this time, with SET on, the divider in reset and no flag.
fn stop_at(guest: &Guest, time: Time, format: u32) {
    guest.step(format!("set {time:?} in format {format}"));
    set(guest, B, SET | format);
    set(guest, A, DIVIDER_RESET);
    write_time(guest, time, format);
    get(guest, C);
}

fn see_time(guest: &Guest) {
    for &(name, index) in &FIELDS[1..] {
        guest.note(name, get(guest, index));
    }
}

fn see_interrupt(guest: &Guest, register_c: &str) {
    for _ in 0..2 {
        guest.see_line("IRQ 8", IRQ);
        guest.note(register_c, get(guest, C));
    }
}

fn any_format(random: &mut Random) -> u32 {
    random.word() & (BINARY | HOURS_24)
}

fn any_time(random: &mut Random) -> Time {
    let (minute, hour, day) = (random.below(60), random.below(24), 1 + random.below(28));
    let (month, year) = (1 + random.below(12), 1980 + random.below(120));
    [0, minute, hour, day, month, year % 100, year / 100]
}

/// Sets the clock, lets it run, changes one field, and reads it in another format.
fn set_and_read(guest: &Guest, random: &mut Random) {
    let format = any_format(random);
    stop_at(guest, any_time(random), format);
    set(guest, B, format);
    set(guest, A, RUNNING);
    see_time(guest);
    let (field, other) = (random.pick(&[1_usize, 2, 3, 4]), any_format(random));
    let value = encode(any_time(random), format)[field];
    guest.step(format!("{} = {value:#x}, then format {other}", FIELDS[field].0));
    set(guest, FIELDS[field].1, value);
    set(guest, B, other);
    see_time(guest);
}

/// Waits for the update that ends a month, with an update or an alarm interrupt.
fn roll_over(guest: &Guest, random: &mut Random) {
    let ends = [[31, 12, 99, 19], [28, 2, 0, 20], [28, 2, 23, 20], [30, 6, 31, 20]];
    let ([day, month, year, century], format) = (random.pick(&ends), any_format(random));
    // An alarm for one hour is tried in 24-hour format only, which is what drivers use.
    let (enabled, alarm, format) = random.pick(&[
        (ALARM, [0, 0, 0], format | HOURS_24),
        (ALARM, [0xc0, 0xff, 0xc0], format),
        (UPDATE, [0, 0, 5], format),
    ]);
    stop_at(guest, [59, 59, 23, day, month, year, century], format);
    guest.step(format!("enable {enabled:#x} with the alarm {alarm:x?}"));
    for (index, value) in ALARMS.into_iter().zip(alarm) {
        set(guest, index, value);
    }
    set(guest, B, enabled | format);
    set(guest, A, RUNNING);
    guest.wait("the update", || guest.is_high(IRQ));
    set(guest, A, DIVIDER_RESET);
    see_interrupt(guest, "register C");
    see_time(guest);
}

fn tick(guest: &Guest, random: &mut Random) {
    stop_at(guest, any_time(random), HOURS_24);
    let (rate, is_enabled) = (3 + random.below(4), random.flip());
    guest.step(format!("periodic rate {rate}, enabled: {is_enabled}"));
    set(guest, B, SET | HOURS_24 | bit_if(is_enabled, PERIODIC));
    set(guest, A, RUNNING | rate);
    if is_enabled {
        guest.wait("the periodic interrupt", || guest.is_high(IRQ));
    } else {
        // Two periods at least.
        std::thread::sleep(Duration::from_millis(2));
    }
    guest.note("register A", get(guest, A) & !UPDATING);
    set(guest, A, RUNNING);
    if !is_enabled {
        guest.note("register C with SET and without PIE", get(guest, C));
    }
    see_interrupt(guest, "register C with SET");
}

#[test]
fn the_rtc_matches_qemu() {
    compare(Hardware::Platform, KNOWN, |guest, random| {
        guest.see(INDEX);
        guest.note("register A", get(guest, A) & !UPDATING);
        guest.note("register B", get(guest, B));
        for round in 0..60 {
            match random.below(4) {
                _ if round % 30 == 9 => roll_over(guest, random),
                0 => tick(guest, random),
                1 => {
                    // Bit 7 of the index masks NMIs.
                    let (index, value) = (0x40 + random.below(0x40), random.below(0x100));
                    guest.step(format!("RAM at {index:#x} and register D = {value:#x}"));
                    set(guest, index | 0x80, value);
                    set(guest, D, value);
                    guest.note("RAM", get(guest, index));
                    guest.note("register D", get(guest, D));
                }
                _ => set_and_read(guest, random),
            }
        }
    });
}

/// EDK2 clears register D and then demands its valid bit. It sets the time and the alarm without resetting the divider.
#[test]
fn edk2_initializes_the_clock_sets_it_and_finds_its_alarm_pending() {
    let (guest, _host) = Guest::in_ours(Hardware::Platform);
    let guest = &guest;
    let wait_for_update = || {
        assert_eq!(get(guest, D), 0x80);
        guest.wait("the end of an update", || get(guest, A) & UPDATING == 0);
    };
    set(guest, A, 0x26);
    get(guest, C);
    set(guest, D, 0);
    wait_for_update();

    set(guest, B, SET | HOURS_24);
    write_time(guest, [59, 59, 23, 31, 12, 99, 20], HOURS_24);
    for index in ALARMS {
        set(guest, index, 0);
    }
    set(guest, B, ALARM | HOURS_24);
    guest.wait("the alarm", || guest.is_high(IRQ));
    assert_eq!((get(guest, C) & ALARM, guest.is_high(IRQ)), (ALARM, false));
    wait_for_update();
    let time: Vec<u32> = FIELDS[1..7].iter().map(|field| get(guest, field.1)).collect();
    assert_eq!(time, [0, 0, 1, 1, 0, 0x21]);
}
