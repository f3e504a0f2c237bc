//! The monitor's description: an EDID 1.4 block that prefers 1280x800 and offers up to 1920x1200.

/// Width, and the aspect ratio's code: 16:10, 4:3, 5:4, 16:9.
const STANDARD_MODES: [(u16, u8); 8] =
    [(1280, 3), (1280, 2), (1440, 0), (1600, 3), (1600, 1), (1680, 0), (1920, 3), (1920, 0)];

/// 1280x800 at 60 Hz with reduced blanking: 71 MHz, 160 blank dots, 23 blank lines, 339x212 mm.
const PREFERRED: [u8; 18] =
    [0xbc, 0x1b, 0x00, 160, 0x50, 0x20, 23, 0x30, 48, 32, 0x36, 0, 0x53, 0xd4, 0x10, 0, 0, 0x1a];
/// 50 to 75 Hz, 30 to 160 kHz, up to 400 MHz.
const LIMITS: &[u8; 18] = b"\0\0\0\xfd\0\x32\x4b\x1e\xa0\x28\x01\n      ";
const NAME: &[u8; 18] = b"\0\0\0\xfc\0Holdfast\n    ";
const UNUSED: &[u8; 18] = b"\0\0\0\x10\0\0\0\0\0\0\0\0\0\0\0\0\0\0";

pub(super) fn block() -> Vec<u8> {
    let mut block: Vec<u8> = vec![0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0];
    // Vendor "HFV", product 1, no serial number, made in 2026, version 1.4.
    block.extend([0x20, 0xd6, 1, 0, 0, 0, 0, 0, 0, 36, 1, 4]);
    // Digital with 8 bits a colour, 34x21 cm, gamma 2.2, sRGB, the first timing is native.
    block.extend([0xa0, 34, 21, 120, 0x06]);
    // The primaries and the white point of sRGB.
    block.extend([0xee, 0x91, 0xa3, 0x54, 0x4c, 0x99, 0x26, 0x0f, 0x50, 0x54]);
    // 640x480, 800x600 and 1024x768 at 60 Hz.
    block.extend([0x21, 0x08, 0]);
    for (width, ratio) in STANDARD_MODES {
        block.extend([(width / 8 - 31).to_le_bytes()[0], ratio << 6]);
    }
    block.extend([PREFERRED, *LIMITS, *NAME, *UNUSED].concat());
    // No extension blocks.
    block.push(0);
    block.push(block.iter().fold(0_u8, |sum, byte| sum.wrapping_sub(*byte)));
    block
}
