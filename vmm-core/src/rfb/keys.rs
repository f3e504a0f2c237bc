//! Keys by name, by X keysym and by character. Names and keysyms are positions on a US keyboard.

use super::{Key, Layout};

/// The left and the right key.
pub(super) const SHIFT: [Key; 2] = [Key(0x2a), Key(0x36)];
pub(super) const CTRL: [Key; 2] = [Key(0x1d), Key(0x9d)];
pub(super) const ALT: [Key; 2] = [Key(0x38), Key(0xb8)];
pub(super) const CAPS_LOCK: Key = Key(0x3a);

const CHORD_KEYS_MAX: usize = 8;

/// A key's code, its names, and the keysyms other than characters that mean it.
const NAMED: &[(u8, &str, &[u32])] = &[
    (0x01, "esc escape", &[0xff1b]),
    (0x0c, "minus", &[]),
    (0x0d, "equal", &[]),
    (0x0e, "backspace", &[0xff08]),
    (0x0f, "tab", &[0xff09, 0xfe20]),
    (0x1a, "bracket_left", &[]),
    (0x1b, "bracket_right", &[]),
    (0x1c, "enter return ret", &[0xff0d]),
    (0x1d, "ctrl control", &[0xffe3]),
    (0x27, "semicolon", &[]),
    (0x28, "apostrophe", &[]),
    (0x29, "grave grave_accent", &[]),
    (0x2a, "shift", &[0xffe1]),
    (0x2b, "backslash", &[]),
    (0x33, "comma", &[]),
    (0x34, "dot period", &[]),
    (0x35, "slash", &[]),
    (0x36, "shift_r", &[0xffe2]),
    (0x37, "kp_multiply", &[0xffaa]),
    (0x38, "alt", &[0xffe9, 0xffe7]),
    (0x39, "space spc", &[]),
    (0x3a, "caps_lock capslock", &[0xffe5]),
    (0x3b, "f1", &[0xffbe]),
    (0x3c, "f2", &[0xffbf]),
    (0x3d, "f3", &[0xffc0]),
    (0x3e, "f4", &[0xffc1]),
    (0x3f, "f5", &[0xffc2]),
    (0x40, "f6", &[0xffc3]),
    (0x41, "f7", &[0xffc4]),
    (0x42, "f8", &[0xffc5]),
    (0x43, "f9", &[0xffc6]),
    (0x44, "f10", &[0xffc7]),
    (0x45, "num_lock numlock", &[0xff7f]),
    (0x46, "scroll_lock scrolllock", &[0xff14]),
    (0x47, "kp_7", &[0xffb7, 0xff95]),
    (0x48, "kp_8", &[0xffb8, 0xff97]),
    (0x49, "kp_9", &[0xffb9, 0xff9a]),
    (0x4a, "kp_subtract", &[0xffad]),
    (0x4b, "kp_4", &[0xffb4, 0xff96]),
    (0x4c, "kp_5", &[0xffb5, 0xff9d]),
    (0x4d, "kp_6", &[0xffb6, 0xff98]),
    (0x4e, "kp_add", &[0xffab]),
    (0x4f, "kp_1", &[0xffb1, 0xff9c]),
    (0x50, "kp_2", &[0xffb2, 0xff99]),
    (0x51, "kp_3", &[0xffb3, 0xff9b]),
    (0x52, "kp_0", &[0xffb0, 0xff9e]),
    (0x53, "kp_decimal", &[0xffae, 0xff9f]),
    (0x54, "sysrq", &[0xff15]),
    (0x56, "less", &[]),
    (0x57, "f11", &[0xffc8]),
    (0x58, "f12", &[0xffc9]),
    (0x9c, "kp_enter", &[0xff8d]),
    (0x9d, "ctrl_r", &[0xffe4]),
    (0xb5, "kp_divide", &[0xffaf]),
    (0xb7, "print", &[0xff61]),
    (0xb8, "alt_r altgr", &[0xffea, 0xffe8, 0xfe03, 0xff7e]),
    (0xc6, "pause", &[0xff13, 0xff6b]),
    (0xc7, "home", &[0xff50]),
    (0xc8, "up", &[0xff52]),
    (0xc9, "pageup pgup", &[0xff55]),
    (0xcb, "left", &[0xff51]),
    (0xcd, "right", &[0xff53]),
    (0xcf, "end", &[0xff57]),
    (0xd0, "down", &[0xff54]),
    (0xd1, "pagedown pgdn", &[0xff56]),
    (0xd2, "insert ins", &[0xff63]),
    (0xd3, "delete del", &[0xffff]),
    (0xdb, "super win meta meta_l", &[0xffeb]),
    (0xdc, "super_r meta_r", &[0xffec]),
    (0xdd, "menu", &[0xff67]),
];

/// Why keys cannot be typed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// No key has this name.
    #[error(
        "unknown key {0:?}: use a single character or a name such as enter, esc, tab, space, up, \
         f1, delete, ctrl or alt, and join keys with `-`, as in ctrl-alt-delete"
    )]
    Unknown(String),
    /// Too many keys at once.
    #[error("a key combination has at most {CHORD_KEYS_MAX} keys")]
    TooMany,
    /// No key gives the character at this position, counted from 1.
    #[error(
        "character {0} of the text is not on a US keyboard: only printable ASCII, tabs and line \
         breaks can be typed"
    )]
    Character(usize),
    /// The layout cannot type a character. The text may be a password, so the rest is left out.
    #[error(
        "character {position} of the text, {character:?}, is not in the keyboard layout `{layout}`: \
         change the text, or set `keyboard` to the guest's layout"
    )]
    NotInLayout {
        /// Counted from 1.
        position: usize,
        /// The character.
        character: char,
        /// The layout's name.
        layout: &'static str,
    },
}

/// Keys that are pressed in order and released in reverse.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chord(Stroke);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Stroke {
    Keys(Vec<Key>),
    /// A character of the US layout. Whether it needs Shift depends on Caps Lock.
    Character(char),
    /// Keys of another layout, where the effect of Caps Lock depends on the guest's system.
    WithoutCapsLock(Vec<Key>),
}

impl Chord {
    pub(super) fn needs_caps_lock_off(&self) -> bool {
        matches!(self.0, Stroke::WithoutCapsLock(_))
    }

    pub(super) fn keys(&self, caps_lock: bool) -> Vec<Key> {
        match &self.0 {
            Stroke::Keys(keys) | Stroke::WithoutCapsLock(keys) => keys.clone(),
            Stroke::Character(character) => match of_character(*character, caps_lock) {
                Some((key, true)) => vec![SHIFT[0], key],
                Some((key, false)) => vec![key],
                None => Vec::new(),
            },
        }
    }
}

/// The key, and whether it needs Shift.
fn of_character(character: char, caps_lock: bool) -> Option<(Key, bool)> {
    let inverted = caps_lock && character.is_ascii_alphabetic();
    let (key, level) = Layout::US.position(character)?;
    Some((key, (level == 1) != inverted))
}

/// The key, and whether it needs Shift.
pub(super) fn of_keysym(keysym: u32, caps_lock: bool) -> Option<(Key, bool)> {
    if let Ok(character) = u8::try_from(keysym) {
        return of_character(character.into(), caps_lock);
    }
    let named = NAMED.iter().find(|(_, _, keysyms)| keysyms.contains(&keysym));
    named.map(|(code, ..)| (Key(*code), false))
}

/// The key, after the modifiers that it needs.
fn of_name(name: &str, layout: Layout) -> Option<Vec<Key>> {
    if let Some(character) = only_character(name) {
        return layout.keys(character.to_ascii_lowercase());
    }
    let named = NAMED
        .iter()
        .find(|(_, names, _)| names.split(' ').any(|known| known.eq_ignore_ascii_case(name)));
    named.map(|(code, ..)| vec![Key(*code)])
}

fn only_character(text: &str) -> Option<char> {
    let mut characters = text.chars();
    characters.next().filter(|_| characters.next().is_none())
}

/// One character, such as `A`, or names joined by `-` or `+`, such as `ctrl-alt-delete`. Case does
/// not matter in names and combinations.
///
/// # Errors
/// [`KeyError::Unknown`], [`KeyError::TooMany`].
pub fn parse_chord(text: &str) -> Result<Chord, KeyError> {
    if let [byte @ b' '..=b'~'] = text.as_bytes() {
        return Ok(Chord(Stroke::Character(char::from(*byte))));
    }
    parse_names(text, Layout::US)
}

fn parse_names(text: &str, layout: Layout) -> Result<Chord, KeyError> {
    let mut keys: Vec<Key> = Vec::new();
    let mut rest = Some(text);
    while let Some(text) = rest {
        // The first character belongs to the name, so that `ctrl--` is Ctrl and minus.
        let end = text.bytes().skip(1).position(|byte| matches!(byte, b'-' | b'+'));
        let name = end.map_or(text, |end| &text[..=end]);
        rest = end.map(|end| &text[end + 2..]);
        let unknown = || KeyError::Unknown(name.chars().take(32).collect());
        let mut modifiers = of_name(name, layout).ok_or_else(unknown)?;
        let key = modifiers.pop();
        modifiers.retain(|modifier| !keys.contains(modifier));
        keys.extend(modifiers.into_iter().chain(key));
        if keys.len() > CHORD_KEYS_MAX {
            return Err(KeyError::TooMany);
        }
    }
    Ok(Chord(Stroke::Keys(keys)))
}

/// [`Layout::chords_of_text`] for the US layout.
///
/// # Errors
/// [`KeyError::Character`].
pub fn chords_of_text(text: &str) -> Result<Vec<Chord>, KeyError> {
    Layout::US.chords_of_text(text).map_err(|error| match error {
        KeyError::NotInLayout { position, .. } => KeyError::Character(position),
        error => error,
    })
}

impl Layout {
    /// The chords that type `text`. Each line break is one Enter, and a byte order mark is skipped.
    ///
    /// # Errors
    /// [`KeyError::NotInLayout`].
    pub fn chords_of_text(self, text: &str) -> Result<Vec<Chord>, KeyError> {
        let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
        let (mut chords, layout) = (Vec::new(), self.name());
        for (index, character) in text.chars().enumerate() {
            let missing = KeyError::NotInLayout { position: index + 1, character, layout };
            chords.extend(self.chords_of_character(character).ok_or(missing)?);
        }
        Ok(chords)
    }

    /// [`parse_chord`] for this layout. A character with a dead key takes two chords.
    ///
    /// # Errors
    /// [`KeyError::Unknown`], [`KeyError::TooMany`].
    pub fn chords_of_key(self, text: &str) -> Result<Vec<Chord>, KeyError> {
        match only_character(text).and_then(|character| self.chords_of_character(character)) {
            Some(chords) => Ok(chords),
            None => Ok(vec![parse_names(text, self)?]),
        }
    }

    fn chords_of_character(self, character: char) -> Option<Vec<Chord>> {
        let presses = self.presses(character)?;
        if self.name() == Self::US.name() {
            return Some(vec![Chord(Stroke::Character(character))]);
        }
        Some(presses.into_iter().map(|keys| Chord(Stroke::WithoutCapsLock(keys))).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn codes(chord: &Chord, caps_lock: bool) -> Vec<u8> {
        chord.keys(caps_lock).iter().map(|key| key.0).collect()
    }

    #[test]
    fn chords_are_parsed_by_name() {
        let parsed = |text| codes(&parse_chord(text).unwrap(), false);
        assert_eq!(parsed("ctrl-alt-delete"), [0x1d, 0x38, 0xd3]);
        assert_eq!(parsed("Ctrl+Alt+F2"), [0x1d, 0x38, 0x3c]);
        assert_eq!(parsed("ctrl-C"), [0x1d, 0x2e]);
        assert_eq!(parsed("ctrl--"), [0x1d, 0x0c]);
        assert_eq!(parsed("ctrl-+"), [0x1d, 0x2a, 0x0d]);
        assert_eq!(parsed("A"), [0x2a, 0x1e]);
        assert_eq!(parsed("-"), [0x0c]);
        for (text, name) in [("", ""), ("ctrl-", ""), ("ctrl-é-a", "é"), ("entr", "entr")] {
            assert_eq!(parse_chord(text), Err(KeyError::Unknown(name.to_owned())));
        }
        assert_eq!(parse_chord("a-b-c-d-e-f-g-h-i"), Err(KeyError::TooMany));
    }

    #[test]
    fn text_is_typed_on_a_us_keyboard_whatever_caps_lock_is() {
        let typed = |text, caps_lock| -> Vec<Vec<u8>> {
            chords_of_text(text).unwrap().iter().map(|chord| codes(chord, caps_lock)).collect()
        };
        assert_eq!(typed("\u{feff}a?\r\n", false), [vec![0x1e], vec![0x2a, 0x35], vec![0x1c]]);
        assert_eq!(typed("aA1", true), [vec![0x2a, 0x1e], vec![0x1e], vec![0x02]]);
        assert_eq!(chords_of_text(&(' '..='~').collect::<String>()).unwrap().len(), 95);
        assert_eq!(chords_of_text("abü"), Err(KeyError::Character(3)));
    }

    #[test]
    fn combinations_and_errors_follow_the_layout() {
        let french = Layout::from_name("fr").unwrap();
        assert_eq!(codes(&french.chords_of_key("ctrl-a").unwrap()[0], false), [0x1d, 0x10]);
        assert_eq!(french.chords_of_key("ê").unwrap().len(), 2);
        let refused = french.chords_of_text("hunterß2").unwrap_err().to_string();
        assert!(refused.starts_with("character 7 of the text, 'ß', is not in"), "{refused}");
        assert!(!refused.contains("hunter"));
    }
}
