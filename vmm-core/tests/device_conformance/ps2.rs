//! The PS/2 controller, keyboard and mouse against QEMU's, and under FreeBSD's and OpenBSD's drivers.

use vmm_core::rfb::{Key, Keyboard};

use crate::compare::{Known, Random, compare};
use crate::guest::{Guest, Hardware, Reg, length, port};

#[rustfmt::skip]
const KNOWN: &[Known] = &[
    ("status", 0x0c, "QEMU always shows a command as the last write, and the system flag only after a self-test"),
    ("reply with the first command byte", 0x46, "it is as firmware leaves it, for kernels that boot without any"),
    ("reply with the output port", 0xcc, "QEMU shows the clock and data lines as high"),
    ("IRQ 1 with the keyboard disabled", 1, "the controller's own replies interrupt too"),
    ("reply with the set after defaults", 0x0300, "QEMU returns to scan code set 2"),
    ("reply to scan code set 3", 4, "there is no set 3, so drivers fall back to set 2"),
    ("reply to a rare command", 4, "we acknowledge F7 to F9, and QEMU acknowledges 00"),
    ("reply with the ID of a five-button mouse", 0x0700, "our mouse has three buttons"),
    ("replies to an unknown mouse command", 1, "we ask for a resend; QEMU is silent"),
];

const DATA: Reg = port("data", 0x60);
/// Commands are written here too.
const STATUS: Reg = port("status", 0x64);
const KEYBOARD_IRQ: u32 = 1;
const MOUSE_IRQ: u32 = 12;

const FULL: u32 = 1;
const FROM_MOUSE: u32 = 0x20;
/// Bits of the command byte.
const SYSTEM: u32 = 4;
const KEYBOARD_OFF: u32 = 0x10;
const TRANSLATE: u32 = 0x40;

const ACK: u8 = 0xfa;

/// Reads all that waits, and records it with the status and the interrupts before each byte.
fn drain(guest: &Guest, when: &str) -> Vec<u8> {
    let mut reply = Vec::new();
    while guest.see(STATUS) & FULL != 0 && reply.len() < 8 {
        guest.see_line(&format!("IRQ 1 {when}"), KEYBOARD_IRQ);
        guest.see_line("IRQ 12", MOUSE_IRQ);
        reply.push(guest.get(DATA).to_le_bytes()[0]);
    }
    guest.see_line("IRQ 1", KEYBOARD_IRQ);
    guest.see_line("IRQ 12", MOUSE_IRQ);
    let first_four =
        reply.iter().take(4).rev().fold(0_u32, |all, byte| (all << 8) | u32::from(*byte));
    guest.note(&format!("reply {when}"), first_four);
    guest.note("length of the reply", length(&reply));
    reply
}

/// Sends a command to the controller, with its argument if it has one.
fn controller(guest: &Guest, bytes: &[u32], when: &str) -> Vec<u8> {
    guest.step(format!("controller {bytes:x?}"));
    guest.set(STATUS, bytes[0]);
    if let Some(argument) = bytes.get(1) {
        guest.set(DATA, *argument);
    }
    drain(guest, when)
}

/// Gives all replies.
fn keyboard(guest: &Guest, bytes: &[u32], when: &str) -> Vec<u8> {
    let send = |byte: &u32| {
        guest.step(format!("keyboard {byte:#x}"));
        guest.set(DATA, *byte);
        drain(guest, when)
    };
    bytes.iter().flat_map(send).collect()
}

fn mouse(guest: &Guest, bytes: &[u32], when: &str) -> Vec<u8> {
    bytes.iter().flat_map(|byte| controller(guest, &[0xd4, *byte], when)).collect()
}

fn use_controller(guest: &Guest, random: &mut Random) {
    let (command_byte, byte) = ((random.word() & 0x73) | SYSTEM, random.below(0x100));
    controller(guest, &[0x60, command_byte & !KEYBOARD_OFF], "");
    // The tests, the input port, both loops, the mouse's switch, and a pulse of no line.
    let commands: [&[u32]; 9] = [
        &[0xaa],
        &[0xab],
        &[0xa9],
        &[0xc0],
        &[0xd2, byte],
        &[0xd3, byte],
        &[0xa7],
        &[0xa8],
        &[0xff],
    ];
    controller(guest, random.pick(&commands), "");
    controller(guest, &[0xd0], "with the output port");
    controller(guest, &[0x20], "");
    if command_byte & KEYBOARD_OFF != 0 {
        controller(guest, &[0xad], "");
        controller(guest, &[0x20], "with the keyboard disabled");
        if random.flip() {
            controller(guest, &[0xae], "");
        } else {
            keyboard(guest, &[0xee], "");
        }
        controller(guest, &[0x20], "");
    }
}

fn use_keyboard(guest: &Guest, random: &mut Random) {
    let (lights, repeat, set) = (random.below(8), random.below(0x80), 1 + random.below(2));
    let commands: [(&[u32], &str); 12] = [
        (&[0xed, lights], ""),
        (&[0xf3, repeat], ""),
        (&[0xf0, set, 0xf0, 0], ""),
        (&[0xee], ""),
        (&[0xf2], ""),
        (&[0xf4], ""),
        (&[0xe1], ""),
        (&[0xff, 0xf0, 0], ""),
        (&[0xf5, 0xf0, 0, 0xf0, set], "with the set after defaults"),
        (&[0xf6, 0xf0, 0, 0xf0, set], "with the set after defaults"),
        (&[0xf0, 3, 0xf0, set], "to scan code set 3"),
        (&[0x00, 0xf7, 0xf8, 0xf9, 0xfa], "to a rare command"),
    ];
    let (bytes, when) = random.pick(&commands);
    keyboard(guest, bytes, when);
}

fn use_mouse(guest: &Guest, random: &mut Random) {
    let (resolution, rate) = (random.below(4), random.pick(&[10, 20, 40, 60, 80, 100]));
    let single = random.pick(&[0xe6, 0xe7, 0xea, 0xeb, 0xf0, 0xf2, 0xf4, 0xf5, 0xf6, 0xff]);
    let commands: [(&[u32], &str); 7] = [
        (&[single], ""),
        (&[single, 0xeb], ""),
        (&[0xe8, resolution], ""),
        (&[0xf3, rate], ""),
        (&[0xee, rate, 0xec], ""),
        (&[0xf3, 200, 0xf3, 100, 0xf3, 80, 0xf2], ""),
        (&[0xf3, 200, 0xf3, 200, 0xf3, 80, 0xf2, 0xff], "with the ID of a five-button mouse"),
    ];
    let (bytes, when) = random.pick(&commands);
    mouse(guest, bytes, when);
    mouse(guest, &[0xe9], "");
}

#[test]
fn ps2_matches_qemu() {
    compare(Hardware::Platform, KNOWN, |guest, random| {
        controller(guest, &[0x20], "with the first command byte");
        controller(guest, &[0x60, TRANSLATE | SYSTEM | 3], "");
        mouse(guest, &[0xff], "");
        for _ in 0..120 {
            let actions: [fn(&Guest, &mut Random); 3] = [use_controller, use_keyboard, use_mouse];
            random.pick(&actions)(guest, random);
        }
        guest.step("an unknown mouse command");
        guest.set(STATUS, 0xd4);
        guest.set(DATA, 0xe1);
        guest.note("replies to an unknown mouse command", guest.get(STATUS) & FULL);
    });
}

/// FreeBSD probes with the port off and tests the controller in between. A key that is pressed meanwhile is no reply.
#[test]
fn freebsd_probes_and_resets_the_keyboard() {
    let (guest, host) = Guest::in_ours(Hardware::Platform);
    controller(&guest, &[0xad], "");
    assert!(host.keyboard.key(Key(0x1e), true));
    let command_byte = u32::from(controller(&guest, &[0x20], "")[0]);
    assert_eq!(command_byte & (TRANSLATE | KEYBOARD_OFF), TRANSLATE | KEYBOARD_OFF);
    assert_eq!([0xaa, 0xab].map(|test| controller(&guest, &[test], "")), [[0x55], [0]]);
    let polling = command_byte & !(KEYBOARD_OFF | 1);
    assert_eq!(controller(&guest, &[0x60, polling], ""), [0x1e], "the key waited for the port");
    assert_eq!(keyboard(&guest, &[0xee], ""), [0xee]);
    assert_eq!(keyboard(&guest, &[0xf2], ""), [ACK, 0xab, 0x41]);
    assert_eq!(keyboard(&guest, &[0xff], ""), [ACK, 0xaa]);
    controller(&guest, &[0x60, polling | 1], "");
    assert_eq!(keyboard(&guest, &[0xf3, 0x20], ""), [ACK, ACK]);
    assert!(host.keyboard.key(Key(0x30), true) && guest.is_high(KEYBOARD_IRQ));
    assert_eq!(drain(&guest, ""), [0x30]);
}

/// OpenBSD finds the mouse port by its loop. After a timeout it only empties the buffer, so the keyboard may still wait for
/// an argument when the next command comes.
#[test]
fn openbsd_finds_the_mouse_port_and_recovers_from_a_timeout() {
    let (guest, host) = Guest::in_ours(Hardware::Platform);
    controller(&guest, &[0x60, SYSTEM | TRANSLATE], "");
    guest.set(STATUS, 0xd3);
    guest.set(DATA, 0x5a);
    assert_eq!(guest.get(STATUS) & (FULL | FROM_MOUSE), FULL | FROM_MOUSE);
    assert_eq!(drain(&guest, ""), [0x5a]);
    assert_eq!(mouse(&guest, &[0xff], ""), [ACK, 0xaa, 0]);
    controller(&guest, &[0x60, SYSTEM | 3], "");
    assert_eq!(controller(&guest, &[0x20], ""), [7], "translation is off");

    assert_eq!(keyboard(&guest, &[0xed], ""), [ACK]);
    assert_eq!(keyboard(&guest, &[0xed, 4], ""), [ACK, ACK]);
    assert!(host.keyboard.caps_lock());
    assert!(host.keyboard.key(Key(0x1e), true) && host.keyboard.key(Key(0x1e), false));
    assert_eq!(drain(&guest, ""), [0x1c, 0xf0, 0x1c]);
}
