//! Draws the screen from the registers and video memory.
//!
//! The cursor and blinking text are steady, so an idle screen sends nothing to viewers.

use vm_memory::{Bytes, GuestAddress};

use super::memory::VideoMemory;
use super::registers::{
    ATTRIBUTE_MODE, CLOCKING, COLOUR_SELECT, CRT_MODE, CURSOR_FIRST, CURSOR_HIGH, CURSOR_LAST,
    DEPTH, ENABLE, FONT_SELECT, GRAPHICS_MISC, GRAPHICS_MODE, HEIGHT, LAST_COLUMN, LAST_LINE,
    LAST_SCAN, LINE_COMPARE, OVERFLOW, PANNING, PLANE_ENABLE, ROW_OFFSET, Registers, SIDE_MAX,
    START_HIGH, VIDEO_BYTES, WIDE_DAC, WIDTH, X_OFFSET, Y_OFFSET,
};
use crate::memory::GuestMemory;
use crate::rfb::Frame;

/// A mode with fewer pixels on a side is one that the guest has not finished setting.
const SIDE_MIN: u16 = 32;
/// The size of the screen then.
const NO_MODE: (u16, u16) = (640, 480);
const PIXELS_MAX: usize = VIDEO_BYTES / 4;

/// `ram` holds the text buffer.
pub(super) fn render(
    registers: &Registers,
    memory: &VideoMemory,
    ram: &GuestMemory,
    frame: &mut Frame,
) {
    let (width, height) = size(registers);
    if width.min(height) < SIDE_MIN {
        frame.clear(NO_MODE.0, NO_MODE.1);
        return;
    }
    let width = width.min(SIDE_MAX);
    let rows_max = u16::try_from(PIXELS_MAX / usize::from(width)).unwrap_or(SIDE_MAX);
    frame.clear(width, height.min(rows_max).min(SIDE_MAX));
    if registers.is_blank() {
        return;
    }
    let rows = frame.pixels.chunks_exact_mut(width.into());
    let colours = Colours::of(registers);
    match registers.vbe_bits() {
        Some(bits) => draw_vbe(registers, bits, &colours, memory, rows),
        None => draw_vga(registers, &colours, &Source::read(registers, memory, ram), rows),
    }
}

fn is_text(registers: &Registers) -> bool {
    registers.graphics[GRAPHICS_MISC] & 1 == 0
}

/// Dots in a column of the CRT controller.
fn column_dots(registers: &Registers) -> u16 {
    if is_text(registers) && registers.sequencer[CLOCKING] & 1 == 0 { 9 } else { 8 }
}

/// Pixels in a dot: two at half the clock.
fn dot_pixels(registers: &Registers) -> u16 {
    if registers.sequencer[CLOCKING] & 8 == 0 { 1 } else { 2 }
}

fn size(registers: &Registers) -> (u16, u16) {
    if registers.vbe_bits().is_some() {
        return (registers.dispi[WIDTH], registers.dispi[HEIGHT]);
    }
    let crt = registers.crt.map(u16::from);
    let last_line = crt[LAST_LINE] | ((crt[OVERFLOW] & 0x02) << 7) | ((crt[OVERFLOW] & 0x40) << 3);
    ((crt[LAST_COLUMN] + 1) * column_dots(registers) * dot_pixels(registers), last_line + 1)
}

struct Colours {
    dac: [u32; 256],
    /// After the attribute controller's palette.
    attributes: [u32; 16],
}

impl Colours {
    fn of(registers: &Registers) -> Self {
        let is_wide = registers.dispi[ENABLE] & WIDE_DAC != 0;
        let level = |level: u8| if is_wide { level } else { (level << 2) | ((level & 0x3f) >> 4) };
        let mut dac = [0; 256];
        for (index, pixel) in (0..=u8::MAX).zip(&mut dac) {
            let [red, green, blue] = registers.colour(index & registers.dac_mask).map(level);
            *pixel = u32::from_be_bytes([0, red, green, blue]);
        }
        let settings = registers.attributes.map(usize::from);
        let attributes = std::array::from_fn(|index| {
            let entry = settings[index & settings[PLANE_ENABLE]];
            let select = settings[COLOUR_SELECT];
            dac[match settings[ATTRIBUTE_MODE] & 0x80 {
                0 => ((select & 0x0c) << 4) | (entry & 0x3f),
                _ => ((select & 0x0f) << 4) | (entry & 0x0f),
            }]
        });
        Self { dac, attributes }
    }

    /// The dot at `x` of a row with four planes.
    fn planar(&self, bytes: &[u8], x: usize) -> u32 {
        let planes = bytes[x / 8 * 4..][..4].iter().rev();
        let index = planes.fold(0_u8, |index, plane| (index << 1) | ((plane >> (7 - x % 8)) & 1));
        self.attributes[usize::from(index)]
    }
}

type Rows<'a> = std::slice::ChunksExactMut<'a, u32>;

fn draw_vbe(
    registers: &Registers,
    bits: usize,
    colours: &Colours,
    memory: &VideoMemory,
    rows: Rows<'_>,
) {
    let dispi = registers.dispi.map(usize::from);
    let left = if bits == 4 { dispi[X_OFFSET] / 8 * 4 } else { dispi[X_OFFSET] * bits / 8 };
    let mut bytes = Vec::new();
    for (y, row) in rows.enumerate() {
        bytes.resize(row.len().next_multiple_of(8) * bits / 8, 0);
        memory.read((dispi[Y_OFFSET] + y) * registers.vbe_pitch() + left, &mut bytes);
        match bits {
            4 => {
                for (x, pixel) in row.iter_mut().enumerate() {
                    *pixel = colours.planar(&bytes, x);
                }
            }
            8 => convert(row, &bytes, |[index]: [u8; 1]| colours.dac[usize::from(index)]),
            16 => {
                let green_bits = if dispi[DEPTH] == 15 { 5 } else { 6 };
                let order =
                    if registers.big_endian { u16::from_be_bytes } else { u16::from_le_bytes };
                convert(row, &bytes, |pair: [u8; 2]| high_colour(order(pair).into(), green_bits));
            }
            24 => convert(row, &bytes, |[b, g, r]: [u8; 3]| u32::from_le_bytes([b, g, r, 0])),
            _ if registers.big_endian => {
                convert(row, &bytes, |pixel: [u8; 4]| u32::from_be_bytes(pixel) & 0x00ff_ffff);
            }
            _ => convert(row, &bytes, |pixel: [u8; 4]| u32::from_le_bytes(pixel) & 0x00ff_ffff),
        }
    }
}

fn convert<const N: usize>(row: &mut [u32], bytes: &[u8], pixel: impl Fn([u8; N]) -> u32) {
    for (to, from) in row.iter_mut().zip(bytes.as_chunks::<N>().0) {
        *to = pixel(*from);
    }
}

fn high_colour(value: u32, green_bits: u32) -> u32 {
    let level = |shift: u32, bits: u32| {
        let level = ((value >> shift) << (8 - bits)) & 0xff;
        level | (level >> bits)
    };
    (level(5 + green_bits, 5) << 16) | (level(5, green_bits) << 8) | level(0, 5)
}

/// Where the CRT controller is during a scan line.
#[derive(Clone, Copy)]
struct Beam {
    /// Of the first column: a character, or eight dots.
    address: usize,
    /// The line within the character row.
    scan: usize,
}

fn draw_vga(registers: &Registers, colours: &Colours, source: &Source, rows: Rows<'_>) {
    let crt = registers.crt.map(usize::from);
    let start = (crt[START_HIGH] << 8) | crt[START_HIGH + 1];
    let split = crt[LINE_COMPARE] | ((crt[OVERFLOW] & 0x10) << 4) | ((crt[LAST_SCAN] & 0x40) << 3);
    let row_lines = (crt[LAST_SCAN] & 0x1f) + 1;
    let (columns, stretch) = (crt[LAST_COLUMN] + 1, usize::from(dot_pixels(registers)));
    let mut dots = Vec::new();
    for (y, row) in rows.enumerate() {
        let (start, line) = if y > split { (0, y - split - 1) } else { (start, y) };
        let line = line >> (crt[LAST_SCAN] >> 7);
        let address = start + line / row_lines * 2 * crt[ROW_OFFSET];
        let beam = Beam { address, scan: line % row_lines };
        dots.clear();
        if is_text(registers) {
            source.text_line(registers, colours, beam, columns, &mut dots);
        } else {
            source.graphics_line(registers, colours, beam, columns, &mut dots);
        }
        for (pixels, dot) in row.chunks_mut(stretch).zip(&dots) {
            pixels.fill(*dot);
        }
    }
}

/// A copy of the memory that a VGA mode shows.
struct Source {
    /// 64 KiB of each plane.
    planes: Vec<u8>,
    /// The 32 KiB of RAM at 0xb0000 or 0xb8000, if the mode has its picture there.
    ram: Option<Vec<u8>>,
}

impl Source {
    fn read(registers: &Registers, memory: &VideoMemory, guest: &GuestMemory) -> Self {
        let mut planes = vec![0; 4 << 16];
        memory.read(0, &mut planes);
        let map = registers.graphics[GRAPHICS_MISC];
        let ram = (map & 0x08 != 0).then(|| {
            let mut ram = vec![0_u8; 0x8000];
            let start = if map & 0x04 == 0 { 0xb0000 } else { 0xb8000 };
            let _ = guest.read_slice(&mut ram, GuestAddress(start));
            ram
        });
        Self { planes, ram }
    }

    fn cell(&self, address: usize) -> &[u8] {
        &self.planes[4 * (address & 0xffff)..][..4]
    }

    fn text_line(
        &self,
        registers: &Registers,
        colours: &Colours,
        beam: Beam,
        columns: usize,
        dots: &mut Vec<u32>,
    ) {
        let (crt, mode) = (registers.crt.map(usize::from), registers.attributes[ATTRIBUTE_MODE]);
        let cursor_lines = (crt[CURSOR_FIRST] & 0x3f)..=(crt[CURSOR_LAST] & 0x1f);
        let cursor = (crt[CURSOR_HIGH] << 8) | crt[CURSOR_HIGH + 1];
        let select = usize::from(registers.sequencer[FONT_SELECT]);
        let fonts = [
            ((select & 0x03) << 14) | ((select & 0x10) << 9),
            ((select & 0x0c) << 12) | ((select & 0x20) << 8),
        ];
        // With blinking, the top bit of the attribute is not part of the background.
        let backgrounds = if mode & 0x08 == 0 { 15 } else { 7 };
        let width = column_dots(registers);
        for address in beam.address..beam.address + columns {
            let cell = match &self.ram {
                Some(ram) => &ram[(2 * address) & 0x7fff..],
                None => self.cell(address),
            };
            let (character, attribute) = (usize::from(cell[0]), usize::from(cell[1]));
            let glyph = fonts[(attribute >> 3) & 1] + 32 * character + beam.scan;
            let mut bits = u16::from(self.cell(glyph)[2]) << 1;
            // Line-drawing characters extend into the ninth dot.
            if mode & 0x04 != 0 && (0xc0..0xe0).contains(&character) {
                bits |= (bits >> 1) & 1;
            }
            if address == cursor && cursor_lines.contains(&beam.scan) {
                bits = 0x1ff;
            }
            let ink = colours.attributes[attribute & 15];
            let paper = colours.attributes[(attribute >> 4) & backgrounds];
            dots.extend((0..width).map(|dot| if bits & (0x100 >> dot) == 0 { paper } else { ink }));
        }
    }

    fn graphics_line(
        &self,
        registers: &Registers,
        colours: &Colours,
        beam: Beam,
        columns: usize,
        dots: &mut Vec<u32>,
    ) {
        let mode = registers.graphics[GRAPHICS_MODE];
        // CGA keeps odd lines 8 KiB after the even ones.
        let odd = if registers.crt[CRT_MODE] & 1 == 0 { (beam.scan & 1) << 13 } else { 0 };
        if let Some(ram) = &self.ram {
            let bits = if mode & 0x20 == 0 { 1 } else { 2 };
            dots.extend((0..8 * columns).map(|x| {
                let byte = usize::from(ram[(beam.address * bits + odd + x * bits / 8) & 0x7fff]);
                colours.attributes[(byte >> (8 - bits - x * bits % 8)) & ((1 << bits) - 1)]
            }));
            return;
        }
        let first = usize::from(registers.attributes[PANNING] & 7);
        dots.extend((first..first + 8 * columns).map(|x| {
            let cell = self.cell(beam.address + odd + x / 8);
            match mode & 0x40 {
                0 => colours.planar(cell, x % 8),
                // A pixel of 256 colours lasts two dots.
                _ => colours.dac[usize::from(cell[x % 8 / 2])],
            }
        }));
    }
}
