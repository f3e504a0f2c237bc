//! Keys by name, by X keysym and by character. Characters are those of the US layout.

use super::Key;

/// The left and the right key.
pub(super) const SHIFT: [Key; 2] = [Key(0x2a), Key(0x36)];
pub(super) const CTRL: [Key; 2] = [Key(0x1d), Key(0x9d)];
pub(super) const ALT: [Key; 2] = [Key(0x38), Key(0xb8)];

const CHORD_KEYS_MAX: usize = 8;

/// Runs of character keys: the first key's code, and the characters without and with Shift.
const ROWS: [(u8, &str, &str); 7] = [
    (0x02, "1234567890-=", "!@#$%^&*()_+"),
    (0x0f, "\t", ""),
    (0x10, "qwertyuiop[]", "QWERTYUIOP{}"),
    (0x1c, "\n", ""),
    (0x1e, "asdfghjkl;'`", "ASDFGHJKL:\"~"),
    (0x2b, "\\zxcvbnm,./", "|ZXCVBNM<>?"),
    (0x39, " ", ""),
];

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
}

/// Keys that are pressed in order and released in reverse.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chord(Stroke);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Stroke {
    Keys(Vec<Key>),
    /// Whether it needs Shift depends on Caps Lock.
    Character(char),
}

impl Chord {
    pub(super) fn keys(&self, caps_lock: bool) -> Vec<Key> {
        match &self.0 {
            Stroke::Keys(keys) => keys.clone(),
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
    ROWS.iter().find_map(|(first, plain, shifted)| {
        let plain = plain.find(character).map(|index| (index, false));
        let (index, shift) = plain.or_else(|| Some((shifted.find(character)?, true)))?;
        Some((Key(first + u8::try_from(index).ok()?), shift != inverted))
    })
}

/// The key, and whether it needs Shift.
pub(super) fn of_keysym(keysym: u32, caps_lock: bool) -> Option<(Key, bool)> {
    if let Ok(character) = u8::try_from(keysym) {
        return of_character(character.into(), caps_lock);
    }
    let named = NAMED.iter().find(|(_, _, keysyms)| keysyms.contains(&keysym));
    named.map(|(code, ..)| (Key(*code), false))
}

fn of_name(name: &str) -> Option<(Key, bool)> {
    if let [character] = name.as_bytes() {
        return of_character(character.to_ascii_lowercase().into(), false);
    }
    let named = NAMED
        .iter()
        .find(|(_, names, _)| names.split(' ').any(|known| known.eq_ignore_ascii_case(name)));
    named.map(|(code, ..)| (Key(*code), false))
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
    let mut keys = Vec::new();
    let mut rest = Some(text);
    while let Some(text) = rest {
        // The first character belongs to the name, so that `ctrl--` is Ctrl and minus.
        let end = text.bytes().skip(1).position(|byte| matches!(byte, b'-' | b'+'));
        let name = end.map_or(text, |end| &text[..=end]);
        rest = end.map(|end| &text[end + 2..]);
        let unknown = || KeyError::Unknown(name.chars().take(32).collect());
        let (key, shifted) = of_name(name).ok_or_else(unknown)?;
        if shifted && !keys.contains(&SHIFT[0]) {
            keys.push(SHIFT[0]);
        }
        keys.push(key);
        if keys.len() > CHORD_KEYS_MAX {
            return Err(KeyError::TooMany);
        }
    }
    Ok(Chord(Stroke::Keys(keys)))
}

/// The chords that type `text`. Each line break is one Enter, and a byte order mark is skipped.
///
/// # Errors
/// [`KeyError::Character`].
pub fn chords_of_text(text: &str) -> Result<Vec<Chord>, KeyError> {
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
    let chord = |(index, character): (usize, char)| match of_character(character, false) {
        Some(_) => Ok(Chord(Stroke::Character(character))),
        None => Err(KeyError::Character(index + 1)),
    };
    text.chars().enumerate().map(chord).collect()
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
}
