//! The HPET (IA-PC HPET 1.0a) against QEMU's, and under FreeBSD's and OpenBSD's drivers.

use crate::compare::{Known, Random, compare};
use crate::guest::{Guest, Hardware, Reg, bit_if, mmio};

#[rustfmt::skip]
const KNOWN: &[Known] = &[
    ("capabilities", 0x8000, "no legacy replacement route: the PIT and the RTC keep their interrupts"),
    ("configuration", 2, "no legacy replacement route"),
    ("routes", 0xf_0104, "only the pins 20 to 23"),
];

const BASE: u32 = 0xfed0_0000;
const CAPABILITIES: Reg = mmio("capabilities", BASE);
const PERIOD: Reg = mmio("period", BASE + 4);
const CONFIGURATION: Reg = mmio("configuration", BASE + 0x10);
const STATUS: Reg = mmio("status", BASE + 0x20);
const COUNTER: Reg = mmio("counter", BASE + 0xf0);
/// Of the first timer.
const CONTROL: Reg = mmio("timer configuration", BASE + 0x100);
const ROUTES: Reg = mmio("routes", BASE + 0x104);
const COMPARATOR: Reg = mmio("comparator", BASE + 0x108);
const TIMER_BYTES: u32 = 0x20;

const LEVEL: u32 = 1 << 1;
const ENABLE: u32 = 1 << 2;
const PERIODIC: u32 = 1 << 3;
const SET_VALUE: u32 = 1 << 6;
const MODE_32: u32 = 1 << 8;

/// The high half first, as OpenBSD writes.
fn set_wide(guest: &Guest, register: Reg, [low, high]: [u32; 2]) {
    guest.set(register.plus(4), high);
    guest.set(register, low);
}

/// Writes one register while the counter stands still, and reads all back.
fn write_register(guest: &Guest, random: &mut Random) {
    let (at, half, value) = (TIMER_BYTES * random.below(3), 4 * random.below(2), random.word());
    // QEMU 7.2 takes a high half in 32-bit mode too.
    let is_narrow = guest.get(CONTROL.plus(at)) & MODE_32 != 0;
    let (register, value) = match random.below(5) {
        0 => (COUNTER.plus(half), value),
        // Never enabled, and without FSB delivery, which neither announces.
        1 | 2 => (CONTROL.plus(at), value & !(ENABLE | 0x4000)),
        _ => (COMPARATOR.plus(at + bit_if(!is_narrow, half)), value),
    };
    guest.step(format!("{register:x?} = {value:#x}"));
    guest.set(register, value);
    let comparator = COMPARATOR.plus(at);
    for register in [COUNTER, COUNTER.plus(4), CONTROL.plus(at), comparator, comparator.plus(4)] {
        guest.see(register);
    }
}

/// Lets one timer match once. A periodic timer's second match is 18 s away.
fn fire(guest: &Guest, random: &mut Random) {
    let (at, pin) = (TIMER_BYTES * random.below(3), 20 + random.below(4));
    let (start, ticks) = ([random.word() >> 2, random.below(4)], 1000 + random.below(50_000));
    let mode = random.pick(&[0, MODE_32, MODE_32 | PERIODIC | SET_VALUE]);
    let control = ENABLE | (pin << 9) | mode | bit_if(random.flip(), LEVEL);
    guest.step(format!("timer at {at:#x} = {control:#x}, {ticks} ticks after {start:x?}"));
    for timer in 0..3 {
        guest.set(CONTROL.plus(TIMER_BYTES * timer), 0);
    }
    set_wide(guest, COUNTER, start);
    guest.set(COMPARATOR.plus(at + 4), start[1]);
    guest.set(CONTROL.plus(at), control);
    guest.set(COMPARATOR.plus(at), start[0] + ticks);
    if mode & PERIODIC != 0 {
        guest.set(COMPARATOR.plus(at), 0x7000_0000);
    }
    let before = guest.edges(pin);
    guest.set(CONFIGURATION, 1);
    guest.wait("the interrupt", || guest.edges(pin) > before);
    guest.note("the counter has passed", (guest.get(COUNTER) >= start[0] + ticks).into());
    guest.see(COMPARATOR.plus(at));
    guest.see(CONTROL.plus(at));
    for _ in 0..2 {
        guest.see_line("the pin", pin);
        guest.set(STATUS, guest.see(STATUS));
    }
    guest.note("interrupts", u32::try_from(guest.edges(pin) - before).unwrap());
    guest.set(CONFIGURATION, 0);
    guest.set(CONTROL.plus(at), 0);
    set_wide(guest, COUNTER, [0, 0]);
}

#[test]
fn the_hpet_matches_qemu() {
    compare(Hardware::Platform, KNOWN, |guest, random| {
        for register in [CAPABILITIES, PERIOD, CONFIGURATION, STATUS, COUNTER] {
            guest.see(register);
        }
        for at in [0, TIMER_BYTES, 2 * TIMER_BYTES] {
            for register in [CONTROL, ROUTES, COMPARATOR] {
                guest.see(register.plus(at));
            }
        }
        guest.step("ask for the legacy replacement route");
        guest.set(CONFIGURATION, 2);
        guest.see(CONFIGURATION);
        guest.set(CONFIGURATION, 0);
        for _ in 0..200 {
            if random.below(8) == 0 {
                fire(guest, random);
            } else {
                write_register(guest, random);
            }
        }
    });
}

/// FreeBSD programs a running HPET: the first match, then the period. It tries again if the first match has passed.
#[test]
fn freebsd_runs_a_periodic_timer_on_a_shared_pin() {
    const PERIOD_TICKS: u32 = 100_000;
    let (guest, _host) = Guest::in_ours(Hardware::Platform);
    guest.set_bits(CONFIGURATION, 1);
    assert_eq!((guest.get(PERIOD), (guest.get(CAPABILITIES) >> 8) & 0x1f), (10_000_000, 2));
    let pin = guest.get(ROUTES).ilog2();
    let control = guest.get(CONTROL) | MODE_32 | LEVEL | (pin << 9);
    let program = |doublings: u32| {
        guest.set(STATUS, u32::MAX);
        let first = guest.get(COUNTER) + (2500 << doublings);
        guest.set(CONTROL, control | ENABLE | PERIODIC | SET_VALUE);
        guest.set(COMPARATOR, first);
        guest.set(COMPARATOR, PERIOD_TICKS);
        (guest.get(COUNTER) < first).then_some(first)
    };
    let first = (0..18).find_map(program).unwrap();
    for _ in 0..3 {
        guest.wait("the interrupt", || guest.is_high(pin));
        assert_eq!(guest.get(STATUS), 1);
        guest.set(STATUS, 1);
    }
    let ahead = guest.get(COMPARATOR) - first;
    assert!(ahead >= 2 * PERIOD_TICKS && ahead.is_multiple_of(PERIOD_TICKS), "{ahead}");
    guest.set(CONTROL, control);
    assert!(!guest.is_high(pin));
}

/// OpenBSD only reads the counter. It saves and restores it in halves while the HPET is stopped.
#[test]
fn openbsd_restores_the_counter_and_finds_it_running() {
    let (guest, _host) = Guest::in_ours(Hardware::Platform);
    set_wide(&guest, COUNTER, [u32::MAX - 1000, 7]);
    assert_eq!([guest.get(COUNTER.plus(4)), guest.get(COUNTER)], [7, u32::MAX - 1000]);
    guest.set_bits(CONFIGURATION, 1);
    guest.wait("the carry", || guest.get(COUNTER.plus(4)) == 8);
    guest.clear_bits(CONFIGURATION, 1);
    let stopped = guest.get(COUNTER);
    std::thread::sleep(std::time::Duration::from_millis(1));
    assert_eq!(guest.get(COUNTER), stopped);
}
