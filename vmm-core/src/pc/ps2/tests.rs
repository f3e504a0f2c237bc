use super::*;
use crate::pc::fake::FakeBoard;
use crate::rfb::{Keyboard as _, Mouse as _};

fn running() -> (FakeBoard, Ps2) {
    let board = FakeBoard::new(16 << 20).unwrap();
    let mut ps2 = Ps2::new(&board.lines, board.notify());
    ps2.resume().unwrap();
    (board, ps2)
}

/// All that the controller offers, which must come from the mouse or else from the keyboard.
fn drain(ps2: &mut Ps2, from_mouse: bool) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        let mut byte = [0];
        ps2.read(COMMAND, &mut byte);
        if byte[0] & 1 == 0 {
            return bytes;
        }
        assert_eq!(byte[0] & 0x20 != 0, from_mouse);
        ps2.read(DATA, &mut byte);
        bytes.push(byte[0]);
    }
}

fn control(ps2: &mut Ps2, command: u8, argument: u8) {
    ps2.write(COMMAND, &[command]);
    ps2.write(DATA, &[argument]);
}

fn ask(ps2: &mut Ps2, mouse: bool, bytes: &[u8]) -> Vec<u8> {
    let mut replies = Vec::new();
    for byte in bytes {
        match mouse {
            true => control(ps2, 0xd4, *byte),
            false => ps2.write(DATA, &[*byte]),
        }
        replies.extend(drain(ps2, mouse));
    }
    replies
}

fn tap(ps2: &Ps2, code: u8) {
    assert!(ps2.input.key(Key(code), true) && ps2.input.key(Key(code), false));
}

#[test]
fn answers_the_probes_of_firmware_and_linux() {
    let (board, mut ps2) = running();
    for (command, reply) in [(0xaa, 0x55), (0xab, 0), (0xa9, 0), (0x20, 0x45)] {
        ps2.write(COMMAND, &[command]);
        assert_eq!(drain(&mut ps2, false), [reply]);
    }
    assert_eq!(ask(&mut ps2, false, &[0xff, 0xf2]), [ACK, 0xaa, ACK, 0xab, 0x41]);
    assert_eq!(ask(&mut ps2, false, &[0xf0, 2, 0xf0, 0]), [ACK, ACK, ACK, ACK, 0x41]);
    control(&mut ps2, 0x60, 0x67);
    control(&mut ps2, 0xd3, 0xa5);
    assert!(board.is_high(12) && !board.is_high(1));
    assert_eq!(drain(&mut ps2, true), [0xa5]);
    assert!(board.take_events().is_empty());
    ps2.write(COMMAND, &[0xfe]);
    assert_eq!(board.take_events(), [MachineEvent::Reset(ResetCause::KeyboardController)]);
}

#[test]
fn each_byte_of_a_key_interrupts_in_the_set_that_the_guest_chose() {
    let (board, mut ps2) = running();
    tap(&ps2, 0xd3);
    assert_eq!(drain(&mut ps2, false), [0xe0, 0x53, 0xe0, 0xd3]);
    assert_eq!((board.edges(1), board.is_high(1)), (4, false));
    control(&mut ps2, 0x60, 0x05);
    tap(&ps2, 0x41);
    assert_eq!(drain(&mut ps2, false), [0x83, 0xf0, 0x83]);
    tap(&ps2, 0xc6);
    assert_eq!(drain(&mut ps2, false), [0xe1, 0x14, 0x77, 0xe1, 0xf0, 0x14, 0xf0, 0x77]);
}

#[test]
fn replies_overtake_keys_and_lose_none() {
    let (_board, mut ps2) = running();
    tap(&ps2, 0x3a);
    assert_eq!(ask(&mut ps2, false, &[0xed, 4]), [ACK, 0x3a, 0xba, ACK]);
    assert!(ps2.input.caps_lock());
    ps2.write(COMMAND, &[0xad]);
    tap(&ps2, 0x1e);
    assert!(drain(&mut ps2, false).is_empty() && !ps2.input.is_drained());
    ps2.write(COMMAND, &[0xae]);
    assert_eq!(drain(&mut ps2, false), [0x1e, 0x9e]);
}

#[test]
fn a_full_queue_refuses_presses_but_no_release() {
    let (_board, mut ps2) = running();
    assert_eq!((0..2000).filter(|_| ps2.input.key(Key(0x1e), true)).count(), 1024);
    ps2.input.key(Key(0x1e), false);
    assert_eq!(drain(&mut ps2, false)[1023..], [0x1e, 0x9e]);
}

#[test]
fn the_mouse_gets_a_wheel_and_clicks_after_it_has_moved() {
    let (_board, mut ps2) = running();
    assert_eq!(ask(&mut ps2, true, &[0xff, 0xe9]), [ACK, 0xaa, 0, ACK, 0, 2, 100]);
    ps2.input.moved(1, 1, 0, 0);
    assert!(drain(&mut ps2, true).is_empty());
    let replies = ask(&mut ps2, true, &[0xf3, 200, 0xf3, 100, 0xf3, 80, 0xf4, 0xf2]);
    assert_eq!(replies[7..], [ACK, 3]);
    ps2.input.moved(-130, 2, 1, 1);
    assert_eq!(drain(&mut ps2, true), [0x38, 0x81, 0xfe, 0xff, 0x18, 0xfd, 0, 0, 0x09, 0, 0, 0]);
}

#[test]
fn a_restored_keyboard_keeps_its_queue_and_releases_its_keys() {
    let (_board, mut source) = running();
    assert!(source.input.key(Key(0x2a), true));
    source.pause();
    assert!(!source.input.key(Key(0x1e), true));
    let (board, mut target) = running();
    target.pause();
    target.restore(&source.save().unwrap()).unwrap();
    assert!(board.is_high(1));
    target.resume().unwrap();
    assert_eq!(drain(&mut target, false), [0x2a, 0xaa]);

    source.input.lock().controller.keyboard.events.resize(1 << 16, 0);
    assert!(target.restore(&source.save().unwrap()).is_err());
}
