//! A picture of the guest's screen.

/// A source of pictures.
pub trait Screen: Send + Sync {
    /// Replaces `frame` with what the screen shows now, at least one pixel wide and high.
    fn capture(&self, frame: &mut Frame);
}

/// A picture.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Frame {
    /// Pixels in a row.
    pub width: u16,
    /// Rows.
    pub height: u16,
    /// `width * height` values of the form 0x00RRGGBB, row by row from the top.
    pub pixels: Vec<u32>,
}

impl std::fmt::Debug for Frame {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Frame({}x{})", self.width, self.height)
    }
}

/// A part of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Rect {
    pub(super) x: u16,
    pub(super) y: u16,
    pub(super) width: u16,
    pub(super) height: u16,
}

/// The side of a tile: ZRLE's, and the unit in which frames are compared.
const TILE: u16 = 64;

impl Rect {
    /// Its tiles, row by row.
    pub(super) fn tiles(self) -> impl Iterator<Item = Self> {
        (0..self.height).step_by(TILE.into()).flat_map(move |down| {
            (0..self.width).step_by(TILE.into()).map(move |right| Self {
                x: self.x + right,
                y: self.y + down,
                width: TILE.min(self.width - right),
                height: TILE.min(self.height - down),
            })
        })
    }
}

impl Frame {
    /// Three bytes for each pixel: red, green, blue.
    #[must_use]
    pub fn rgb(&self) -> Vec<u8> {
        let bytes = self.pixels.iter().map(|pixel| pixel.to_be_bytes());
        bytes.flat_map(|[_, red, green, blue]| [red, green, blue]).collect()
    }

    /// Makes it black, with this size.
    pub(crate) fn clear(&mut self, width: u16, height: u16) {
        (self.width, self.height) = (width, height);
        self.pixels.clear();
        self.pixels.resize(usize::from(width) * usize::from(height), 0);
    }

    pub(super) fn size(&self) -> (u16, u16) {
        (self.width, self.height)
    }

    /// The rows of a rectangle that lies inside.
    pub(super) fn rows(&self, rect: Rect) -> impl Iterator<Item = &[u32]> {
        (rect.y..rect.y + rect.height).map(move |y| {
            let first = usize::from(y) * usize::from(self.width) + usize::from(rect.x);
            &self.pixels[first..first + usize::from(rect.width)]
        })
    }

    /// The same picture, cut off or filled with black at the right and the bottom.
    pub(super) fn fitted(&self, (width, height): (u16, u16)) -> Self {
        let mut fitted = Self::default();
        fitted.clear(width, height);
        let common =
            Rect { x: 0, y: 0, width: width.min(self.width), height: height.min(self.height) };
        for (to, from) in fitted.pixels.chunks_mut(width.max(1).into()).zip(self.rows(common)) {
            to[..from.len()].copy_from_slice(from);
        }
        fitted
    }

    /// Where it differs from `before`, which has the same size; everywhere without one. Adjacent
    /// tiles of a row are joined.
    pub(super) fn changes(&self, before: Option<&Self>) -> Vec<Rect> {
        let mut changes: Vec<Rect> = Vec::new();
        for tile in (Rect { x: 0, y: 0, width: self.width, height: self.height }).tiles() {
            if before.is_some_and(|before| before.rows(tile).eq(self.rows(tile))) {
                continue;
            }
            match changes.last_mut() {
                Some(last) if last.y == tile.y && last.x + last.width == tile.x => {
                    last.width += tile.width;
                }
                _ => changes.push(tile),
            }
        }
        changes
    }
}
