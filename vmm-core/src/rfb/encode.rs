//! Pixels as a viewer wants them: its pixel format, in the encodings Raw and ZRLE.

use std::io::{self, Write};
use std::ops::Range;

use flate2::Compression;
use flate2::write::ZlibEncoder;

use super::frame::{Frame, Rect};

/// 32 bits, depth 24, little-endian, true colour, 0x00RRGGBB: the format of a [`Frame`].
pub(super) const NATIVE_FORMAT: [u8; 16] =
    [32, 24, 0, 1, 0, 255, 0, 255, 0, 255, 16, 8, 0, 0, 0, 0];

const TILE_RAW: u8 = 0;
const TILE_SOLID: u8 = 1;
const TILE_RUNS: u8 = 128;

/// RFC 6143, section 7.4.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PixelFormat {
    big_endian: bool,
    /// The maximum and the shift of red, green and blue.
    channels: [(u32, u32); 3],
    /// Which of a value's four bytes are sent.
    bytes: Range<usize>,
    /// Which of them ZRLE sends.
    compact_bytes: Range<usize>,
    /// The viewer needs [`colour_map`].
    pub(super) is_mapped: bool,
}

impl Default for PixelFormat {
    fn default() -> Self {
        Self {
            big_endian: false,
            channels: [(255, 16), (255, 8), (255, 0)],
            bytes: 0..4,
            compact_bytes: 0..3,
            is_mapped: false,
        }
    }
}

impl PixelFormat {
    /// `None` if the protocol does not allow it.
    pub(super) fn parse(wire: [u8; 16]) -> Option<Self> {
        let [bits, depth, big_endian, true_colour, ..] = wire;
        let (big_endian, is_mapped) = (big_endian != 0, true_colour == 0);
        let channel = |index: usize| {
            let max = u16::from_be_bytes([wire[4 + 2 * index], wire[5 + 2 * index]]);
            (u32::from(max), u32::from(wire[10 + index]))
        };
        let channels = if is_mapped { [(7, 5), (7, 2), (3, 0)] } else { [0, 1, 2].map(channel) };
        if ![8, 16, 32].contains(&bits) || channels.iter().any(|(_, shift)| *shift >= 32) {
            return None;
        }
        let used = channels.iter().fold(0_u32, |used, (max, shift)| used | (max << shift));
        let low = |count: usize| if big_endian { 4 - count..4 } else { 0..count };
        let bytes = low(usize::from(bits / 8));
        let may_shrink = bits == 32 && depth <= 24 && !is_mapped;
        let compact_bytes = match used.to_be_bytes() {
            [0, ..] if may_shrink => low(3),
            [.., 0] if may_shrink && big_endian => 0..3,
            [.., 0] if may_shrink => 1..4,
            _ => bytes.clone(),
        };
        Some(Self { big_endian, channels, bytes, compact_bytes, is_mapped })
    }

    fn value(&self, pixel: u32) -> [u8; 4] {
        let [_, red, green, blue] = pixel.to_be_bytes();
        let levels = [red, green, blue].into_iter().zip(self.channels);
        let value = levels.fold(0_u32, |value, (level, (max, shift))| {
            value | (((u32::from(level) * max + 127) / 255) << shift)
        });
        if self.big_endian { value.to_be_bytes() } else { value.to_le_bytes() }
    }

    fn put_compact(&self, pixel: u32, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.value(pixel)[self.compact_bytes.clone()]);
    }
}

/// The message SetColourMapEntries with three bits of red, three of green and two of blue.
pub(super) fn colour_map() -> Vec<u8> {
    let mut message = vec![1, 0, 0, 0, 1, 0];
    for index in 0..256_u16 {
        for level in [(index >> 5) * 9362, ((index >> 2) & 7) * 9362, (index & 3) * 21845] {
            message.extend(level.to_be_bytes());
        }
    }
    message
}

/// Appends a rectangle in the encoding Raw.
pub(super) fn raw(frame: &Frame, rect: Rect, format: &PixelFormat, out: &mut Vec<u8>) {
    for pixel in frame.rows(rect).flatten() {
        out.extend_from_slice(&format.value(*pixel)[format.bytes.clone()]);
    }
}

/// The zlib stream that all ZRLE rectangles of a connection share.
pub(super) struct Zrle(ZlibEncoder<Vec<u8>>);

impl Zrle {
    pub(super) fn new() -> Self {
        Self(ZlibEncoder::new(Vec::new(), Compression::fast()))
    }

    /// Appends a rectangle (RFC 6143, section 7.7.6).
    pub(super) fn encode(
        &mut self,
        frame: &Frame,
        rect: Rect,
        format: &PixelFormat,
        out: &mut Vec<u8>,
    ) -> io::Result<()> {
        let (mut pixels, mut bytes) = (Vec::new(), Vec::new());
        for tile in rect.tiles() {
            pixels.clear();
            for row in frame.rows(tile) {
                pixels.extend_from_slice(row);
            }
            put_tile(&pixels, format, &mut bytes);
        }
        self.0.write_all(&bytes)?;
        self.0.flush()?;
        let compressed = self.0.get_mut();
        out.extend(u32::try_from(compressed.len()).map_err(io::Error::other)?.to_be_bytes());
        out.append(compressed);
        Ok(())
    }
}

fn put_tile(pixels: &[u32], format: &PixelFormat, out: &mut Vec<u8>) {
    let runs = || pixels.chunk_by(|left, right| left == right);
    let (count, size) = (runs().count(), format.compact_bytes.len());
    if count == 1 {
        out.push(TILE_SOLID);
        format.put_compact(pixels[0], out);
    } else if count * (size + 1) < pixels.len() * size {
        out.push(TILE_RUNS);
        for run in runs() {
            format.put_compact(run[0], out);
            let more = run.len() - 1;
            out.extend(std::iter::repeat_n(255_u8, more / 255));
            out.push((more % 255).to_le_bytes()[0]);
        }
    } else {
        out.push(TILE_RAW);
        for pixel in pixels {
            format.put_compact(*pixel, out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(wire: [u8; 16]) -> (Vec<u8>, Vec<u8>) {
        let format = PixelFormat::parse(wire).unwrap();
        let frame = Frame { width: 1, height: 1, pixels: vec![0x00ff_8000] };
        let (mut whole, mut compact) = (Vec::new(), Vec::new());
        raw(&frame, Rect { x: 0, y: 0, width: 1, height: 1 }, &format, &mut whole);
        format.put_compact(frame.pixels[0], &mut compact);
        (whole, compact)
    }

    #[test]
    fn pixels_are_sent_in_the_viewers_format() {
        assert_eq!(PixelFormat::parse(NATIVE_FORMAT), Some(PixelFormat::default()));
        assert_eq!(sent(NATIVE_FORMAT), (vec![0, 0x80, 0xff, 0], vec![0, 0x80, 0xff]));
        let big = [32, 24, 1, 1, 0, 255, 0, 255, 0, 255, 16, 8, 0, 0, 0, 0];
        assert_eq!(sent(big), (vec![0, 0xff, 0x80, 0], vec![0xff, 0x80, 0]));
        let high = [32, 24, 0, 1, 0, 255, 0, 255, 0, 255, 8, 16, 24, 0, 0, 0];
        assert_eq!(sent(high), (vec![0, 0xff, 0x80, 0], vec![0xff, 0x80, 0]));
        let rgb565 = [16, 16, 1, 1, 0, 31, 0, 63, 0, 31, 11, 5, 0, 0, 0, 0];
        assert_eq!(sent(rgb565), (vec![0xfc, 0], vec![0xfc, 0]));
        let mapped = [8, 8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(sent(mapped).0, [0xf0]);
        assert_eq!(colour_map()[6 + 6 * 0xf0..][..6], [0xff, 0xfe, 0x92, 0x48, 0, 0]);
    }

    #[test]
    fn impossible_formats_are_refused() {
        for (index, value) in [(0, 24), (0, 0), (10, 32), (12, 255)] {
            let mut wire = NATIVE_FORMAT;
            wire[index] = value;
            assert_eq!(PixelFormat::parse(wire), None, "byte {index} = {value}");
        }
    }

    #[test]
    fn a_tile_is_solid_runs_or_raw() {
        let tile = |pixels: &[u32]| {
            let mut out = Vec::new();
            put_tile(pixels, &PixelFormat::default(), &mut out);
            out
        };
        assert_eq!(tile(&[7; 9]), [1, 7, 0, 0]);
        assert_eq!(tile(&[1, 2]), [0, 1, 0, 0, 2, 0, 0]);
        let runs = [vec![1; 256], vec![2; 255], vec![3]].concat();
        assert_eq!(tile(&runs), [128, 1, 0, 0, 255, 0, 2, 0, 0, 254, 3, 0, 0, 0]);
    }
}
