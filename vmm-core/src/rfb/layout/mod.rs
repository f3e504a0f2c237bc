//! Keyboard layouts: the keys that make a guest read a character.

mod tables;
#[cfg(test)]
mod tests;

use self::tables::{ACCENTS, TABLES, Table, US, codes};
use super::Key;
use super::keys::{ALT, SHIFT};

/// The keyboard layout that a guest uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layout {
    table: &'static Table,
    windows: bool,
}

impl Layout {
    /// The layout of the United States.
    pub const US: Self = Self { table: &US, windows: false };

    /// The layout with a name such as `de` or `fr-ch`. The suffix `:windows` selects the variant
    /// that Windows has.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let base = name.strip_suffix(":windows");
        let table = TABLES.iter().find(|table| table.name == base.unwrap_or(name))?;
        Some(Self { table, windows: base.is_some() })
    }

    /// The name, without a suffix.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.table.name
    }

    /// The key with this character, and its level: 1 for Shift plus 2 for AltGr.
    pub(super) fn position(self, character: char) -> Option<(Key, usize)> {
        match character {
            '\t' => Some((Key(0x0f), 0)),
            '\n' => Some((Key(0x1c), 0)),
            ' ' => Some((Key(0x39), 0)),
            _ if self.windows && self.table.not_on_windows.contains(character) => None,
            _ => codes().zip(self.table.keys.split_ascii_whitespace()).find_map(|(code, word)| {
                Some((Key(code), word.chars().position(|it| it == character)?))
            }),
        }
    }

    /// The modifiers, and then the key with this character. It can be a dead key.
    pub(super) fn keys(self, character: char) -> Option<Vec<Key>> {
        let (key, level) = self.position(character)?;
        let keys =
            [(level >= 2).then_some(ALT[1]), (level % 2 == 1).then_some(SHIFT[0]), Some(key)];
        Some(keys.into_iter().flatten().collect())
    }

    /// The key combinations that type a character while Caps Lock is off: one, or two with a dead key.
    pub(super) fn presses(self, character: char) -> Option<Vec<Vec<Key>>> {
        let is_dead = |character: char| self.table.dead.contains(character);
        if self.windows && self.table.dead_on_windows.contains(character) {
            return Some(vec![self.keys(character)?, self.keys(' ')?]);
        }
        if let Some(keys) = self.keys(character).filter(|_| !is_dead(character)) {
            return Some(vec![keys]);
        }
        let mut accents = ACCENTS.into_iter().filter(|(accent, ..)| is_dead(*accent));
        accents.find_map(|(accent, bases, results)| {
            let (base, _) = bases.chars().zip(results.chars()).find(|(_, it)| *it == character)?;
            Some(vec![self.keys(accent)?, self.keys(base)?])
        })
    }
}
