use vm_memory::{Bytes, GuestAddress};

use super::*;
use crate::pc::fake::FakeBoard;

const RED: u32 = 0x00ff_0000;
const BLUE: u32 = 0x0000_00ff;
const SEQUENCER: u16 = 0x3c4;
const GRAPHICS: u16 = 0x3ce;
const CRT: u16 = 0x3d4;

/// An adapter that is not blank, with red as colour 1 and blue as colour 6.
fn adapter() -> Vga {
    let board = FakeBoard::new(16 << 20).unwrap();
    let vga = Vga::new(board.device_ram(16 << 20).unwrap(), board.resources.memory.clone());
    for index in 0..16 {
        out(&vga, 0x3c0, &[index, index]);
    }
    out(&vga, 0x3c0, &[0x12, 0x0f, 0x30, 0x04]);
    for (index, colour) in [(1, [63, 0, 0]), (6, [0, 0, 63])] {
        out(&vga, 0x3c8, &[index]);
        out(&vga, 0x3c9, &colour);
    }
    set(&vga, SEQUENCER, &[[2, 0x0f], [4, 0x06]]);
    set(&vga, GRAPHICS, &[[6, 0x05], [8, 0xff]]);
    // 80 columns and 400 lines.
    set(&vga, CRT, &[[1, 79], [7, 0x1f], [0x12, 0x8f], [0x13, 40], [0x17, 0xa3], [0x18, 0xff]]);
    vga
}

fn out(vga: &Vga, port: u16, bytes: &[u8]) {
    for byte in bytes {
        vga.legacy(LegacyRange::Ports).write((port - VGA_PORT).into(), &[*byte]);
    }
}

/// Writes an index and its value as one word.
fn set(vga: &Vga, port: u16, registers: &[[u8; 2]]) {
    for register in registers {
        vga.legacy(LegacyRange::Ports).write((port - VGA_PORT).into(), register);
    }
}

fn dispi(vga: &Vga, registers: &[(u16, u16)]) {
    let mut ports = vga.legacy(LegacyRange::Dispi);
    for (index, value) in registers {
        ports.write(0, &index.to_le_bytes());
        ports.write(1, &value.to_le_bytes());
    }
}

fn read_dispi(vga: &mut Vga, index: u64) -> u16 {
    let mut value = [0; 2];
    vga.read_bar(2, 0x500 + 2 * index, &mut value);
    u16::from_le_bytes(value)
}

fn poke(vga: &Vga, offset: u64, bytes: &[u8]) {
    vga.legacy(LegacyRange::Window).write(offset, bytes);
}

fn peek(vga: &Vga, offset: u64) -> u8 {
    let mut byte = [0];
    vga.legacy(LegacyRange::Window).read(offset, &mut byte);
    byte[0]
}

fn write_video(vga: &Vga, offset: u64, bytes: &[u8]) {
    vga.adapter.video.guest.write_slice(bytes, GuestAddress(offset)).unwrap();
}

fn screen(vga: &Vga) -> Frame {
    let mut frame = Frame::default();
    vga.adapter.capture(&mut frame);
    frame
}

fn row(frame: &Frame, y: usize, count: usize) -> Vec<u32> {
    frame.pixels[y * usize::from(frame.width)..][..count].to_vec()
}

#[test]
fn text_comes_from_ram_in_the_loaded_font_with_scrolling_and_a_cursor() {
    let vga = adapter();
    set(&vga, SEQUENCER, &[[2, 0x04]]);
    poke(&vga, 32 * 0xc4 + 1, &[0b1000_0001]);
    set(&vga, SEQUENCER, &[[2, 0x03], [4, 0x02]]);
    set(&vga, GRAPHICS, &[[5, 0x10], [6, 0x0e]]);
    set(&vga, CRT, &[[9, 0x4f], [0x0a, 13], [0x0b, 14], [0x0d, 80], [0x0f, 160]]);
    vga.adapter.ram.write_slice(&[0xc4, 0x61], GuestAddress(0xb8000 + 2 * 160)).unwrap();
    let frame = screen(&vga);
    assert_eq!((frame.width, frame.height), (720, 400));
    assert_eq!(row(&frame, 16, 9), [BLUE; 9]);
    assert_eq!(row(&frame, 17, 10), [RED, BLUE, BLUE, BLUE, BLUE, BLUE, BLUE, RED, RED, 0]);
    assert_eq!(row(&frame, 29, 9), [RED; 9]);
    set(&vga, CRT, &[[0x0a, 0x2d]]);
    assert_eq!(row(&screen(&vga), 29, 9), [BLUE; 9]);
}

#[test]
fn planar_writes_go_through_the_latches() {
    let vga = adapter();
    set(&vga, CRT, &[[9, 0x40]]);
    set(&vga, GRAPHICS, &[[5, 2], [8, 0xc0]]);
    poke(&vga, 0, &[6]);
    peek(&vga, 0);
    set(&vga, GRAPHICS, &[[5, 3], [0, 1], [8, 0xff]]);
    poke(&vga, 0, &[0x60]);
    peek(&vga, 0);
    set(&vga, GRAPHICS, &[[5, 1]]);
    poke(&vga, 80, &[0]);
    let frame = screen(&vga);
    assert_eq!((frame.width, frame.height), (640, 400));
    assert_eq!([row(&frame, 0, 4), row(&frame, 1, 4)], [[BLUE, RED, RED, 0]; 2]);
    set(&vga, GRAPHICS, &[[5, 8], [2, 1], [7, 0x0f]]);
    assert_eq!(peek(&vga, 80), 0x60);
    assert_eq!(vga.adapter.lock().mapped, None);
}

#[test]
fn mode_13_is_doubled_and_mapped_from_its_first_write_until_it_is_unchained() {
    let vga = adapter();
    set(&vga, SEQUENCER, &[[1, 0x01], [4, 0x0e]]);
    set(&vga, GRAPHICS, &[[5, 0x40]]);
    set(&vga, CRT, &[[9, 0x41]]);
    assert_eq!(vga.adapter.lock().mapped, None);
    poke(&vga, 321, &[1, 6]);
    assert_eq!(vga.adapter.lock().mapped, Some(0));
    let frame = screen(&vga);
    assert_eq!([row(&frame, 2, 6), row(&frame, 3, 6)], [[0, 0, RED, RED, BLUE, BLUE]; 2]);
    set(&vga, SEQUENCER, &[[4, 0x06]]);
    assert_eq!(vga.adapter.lock().mapped, None);
}

#[test]
fn vbe_shows_every_depth() {
    let vga = adapter();
    let depths: [(u16, &[u8]); 6] = [
        (4, &[0x80, 0x40, 0x40, 0]),
        (8, &[1, 6]),
        (15, &[0, 0x7c, 0x1f, 0]),
        (16, &[0, 0xf8, 0x1f, 0]),
        (24, &[0, 0, 0xff, 0xff, 0, 0]),
        (32, &[0, 0, 0xff, 0x77, 0xff, 0, 0, 0]),
    ];
    for (depth, bytes) in depths {
        dispi(&vga, &[(4, 0), (3, depth), (1, 800), (2, 600), (4, 0x41)]);
        assert_eq!(row(&screen(&vga), 0, 2), [0, 0], "{depth} bits: not cleared");
        write_video(&vga, 0, bytes);
        let frame = screen(&vga);
        assert_eq!((frame.width, frame.height), (800, 600));
        assert_eq!(row(&frame, 0, 3), [RED, BLUE, 0], "{depth} bits");
    }
}

#[test]
fn vbe_has_limits_banks_and_panning_and_survives_a_restore() {
    let mut vga = adapter();
    dispi(&vga, &[(0, 0xb0c0), (4, 2)]);
    assert_eq!([0, 1, 3, 10].map(|index| read_dispi(&mut vga, index)), [0xb0c0, 4096, 32, 256]);
    dispi(&vga, &[(3, 8), (1, 640), (2, 480), (4, 1), (6, 1024), (8, 8), (9, 128), (5, 2)]);
    assert_eq!(read_dispi(&mut vga, 7), 16384);
    poke(&vga, 1024 + 9, &[1]);
    assert_eq!(vga.adapter.lock().mapped, Some(2 << 16));
    let (frame, saved) = (screen(&vga), vga.save().unwrap());
    assert_eq!(row(&frame, 1, 3), [0, RED, 0]);

    vga.reset();
    assert_eq!(vga.adapter.lock().mapped, None);
    assert!(screen(&vga).pixels.iter().all(|pixel| *pixel == 0));
    vga.restore(&saved).unwrap();
    assert_eq!(screen(&vga), frame);
}

#[test]
fn extreme_registers_give_a_bounded_frame() {
    let vga = adapter();
    for enable in [0, 1] {
        for value in [0, 0xfe, 0xff] {
            let all: Vec<[u8; 2]> = (0..25).map(|index| [index, value & 0xdf]).collect();
            for port in [SEQUENCER, GRAPHICS, CRT] {
                set(&vga, port, &all);
            }
            let wide = u16::from_le_bytes([value; 2]);
            dispi(&vga, &[(4, enable), (1, wide), (2, wide), (5, wide), (6, wide), (9, wide)]);
            poke(&vga, 0xfffc, &[0xff; 4]);
            peek(&vga, 0xffff);
            assert!((1..=4 << 20).contains(&screen(&vga).pixels.len()));
        }
    }
}

#[test]
fn the_edid_is_complete_and_prefers_1280x800() {
    let mut edid = [0_u8; 128];
    adapter().read_bar(2, 0, &mut edid);
    assert_eq!(edid::block().len(), 128);
    assert_eq!(edid[..8], [0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0]);
    assert_eq!(edid.iter().map(|byte| u32::from(*byte)).sum::<u32>() % 256, 0);
    let active = |at: usize| u16::from_le_bytes([edid[at], edid[at + 2] >> 4]);
    assert_eq!((active(56), active(59)), (1280, 800));
}
