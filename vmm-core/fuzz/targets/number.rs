//! Numbers as they matter: of 64 bits that are all chosen at random, none would be an index, or lie at a limit.

use libfuzzer_sys::arbitrary::{self, Arbitrary};

#[derive(Debug, Clone, Copy, Arbitrary)]
pub enum Number {
    Byte(u8),
    Short(u16),
    /// A byte with zeros behind it, and a little more or less.
    Round {
        byte: u8,
        shift: u8,
        more: i8,
    },
    Any(u64),
}

impl Number {
    pub fn get(self) -> u64 {
        match self {
            Self::Byte(value) => value.into(),
            Self::Short(value) => value.into(),
            Self::Round { byte, shift, more } => {
                (u64::from(byte) << (shift % 64)).wrapping_add_signed(more.into())
            }
            Self::Any(value) => value,
        }
    }

    pub fn below(self, end: usize) -> usize {
        (self.get() % end as u64) as usize
    }

    /// Its lowest bytes, the lowest first.
    pub fn bytes(self, count: usize) -> Vec<u8> {
        self.get().to_le_bytes()[..count].to_vec()
    }
}

/// A number of 1, 2, 4 or 8 bytes.
#[derive(Debug, Clone, Copy, Arbitrary)]
pub struct Word {
    value: Number,
    size: u8,
}

impl Word {
    pub fn bytes(self) -> Vec<u8> {
        self.value.bytes(1 << (self.size % 4))
    }

    /// Where it goes in a page of registers: the first ones are met where they begin, unless they are to be missed.
    pub fn place(self, at: Number) -> u64 {
        match at {
            Number::Byte(at) => (at >> (self.size % 4) << (self.size % 4)).into(),
            _ => at.get() % 4096,
        }
    }
}

/// A field with another value: all others stay where they are.
#[derive(Debug, Clone, Copy, Arbitrary)]
pub struct Patch {
    at: Number,
    word: Word,
}

impl Patch {
    pub fn apply(self, to: &mut [u8]) {
        self.put(self.word.bytes(), to);
    }

    pub fn apply_big_endian(self, to: &mut [u8]) {
        self.put(self.word.bytes().into_iter().rev(), to);
    }

    fn put(self, bytes: impl IntoIterator<Item = u8>, to: &mut [u8]) {
        let from = self.at.below(to.len().max(1));
        to[from..].iter_mut().zip(bytes).for_each(|(old, new)| *old = new);
    }
}
