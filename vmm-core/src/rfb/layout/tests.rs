//! Types each character into a model of a guest, which is built from X11's own data.

use std::collections::BTreeMap;

use super::*;

/// The keysym of each key and level, by their names in XKB.
type Keymap = BTreeMap<(String, usize), String>;

fn read(path: &str) -> String {
    std::fs::read_to_string(path)
        .unwrap_or_else(|error| panic!("{path}: {error}; run deploy/setup --tests"))
}

/// Adds a section such as `ch(fr)`, or the first section of a file such as `de`.
fn include(keymap: &mut Keymap, name: &str) {
    let (file, section) = name.trim_end_matches(')').split_once('(').unwrap_or((name, ""));
    let text = read(&format!("/usr/share/X11/xkb/symbols/{file}"));
    let text: Vec<&str> = text.lines().filter_map(|line| line.split("//").next()).collect();
    let text = text.join("\n");
    let is_wanted = |body: &&str| section.is_empty() || body.split('"').nth(1) == Some(section);
    let body = text.split("xkb_symbols").skip(1).find(is_wanted).expect(name);
    for statement in body.split(';') {
        for rest in statement.split("include").skip(1) {
            include(keymap, rest.split('"').nth(1).expect(name));
        }
        let mut lists = statement.split('[').skip(1).filter_map(|rest| rest.split(']').next());
        let key = statement.split(['<', '>']).nth(1);
        let (Some(key), Some(list)) = (key, lists.find(|list| list.contains(','))) else {
            continue;
        };
        for (level, keysym) in list.split(',').map(str::trim).enumerate() {
            if keysym != "NoSymbol" {
                keymap.insert((key.to_owned(), level), keysym.to_owned());
            }
        }
    }
}

fn keysym<'a>(keymap: &'a Keymap, keys: &[Key]) -> &'a str {
    let name = match keys[keys.len() - 1].0 {
        0x39 => return "space",
        0x29 => "TLDE".to_owned(),
        0x2b => "BKSL".to_owned(),
        0x56 => "LSGT".to_owned(),
        code @ 0x02..=0x0d => format!("AE{:02}", code - 0x01),
        code @ 0x10..=0x1b => format!("AD{:02}", code - 0x0f),
        code @ 0x1e..=0x28 => format!("AC{:02}", code - 0x1d),
        code => format!("AB{:02}", code - 0x2b),
    };
    let held = |code: u8| usize::from(keys.contains(&Key(code)));
    keymap.get(&(name, held(0x2a) + 2 * held(0xb8))).map_or("", String::as_str)
}

/// The character of each keysym, and of each sequence such as `dead_acute e`.
fn characters() -> BTreeMap<String, char> {
    let keysyms = read("/usr/include/X11/keysymdef.h");
    let plain = keysyms.lines().filter_map(|line| {
        let name = line.strip_prefix("#define XK_")?.split(' ').next()?;
        let code = u32::from_str_radix(line.split_once("U+")?.1.get(..4)?, 16).ok()?;
        Some((name.to_owned(), char::from_u32(code)?))
    });
    let compose = read("/usr/share/X11/locale/en_US.UTF-8/Compose");
    let composed = compose.lines().filter(|line| line.starts_with("<dead_")).filter_map(|line| {
        let (sequence, result) = line.split_once(':')?;
        let names = sequence.split_whitespace().map(|name| name.trim_matches(['<', '>']));
        Some((names.collect::<Vec<_>>().join(" "), result.split('"').nth(1)?.chars().next()?))
    });
    plain.chain(composed).collect()
}

#[test]
fn each_layout_types_what_xkb_reads() {
    let characters = characters();
    for table in &TABLES {
        let (name, mut keymap) = (table.name, Keymap::new());
        include(&mut keymap, "pc(pc105)");
        match name {
            "de-ch" => include(&mut keymap, "ch"),
            "fr-ch" => include(&mut keymap, "ch(fr)"),
            _ => include(&mut keymap, name),
        }
        let layout = Layout::from_name(name).unwrap();
        for character in (' '..='~').chain('\u{80}'..='\u{17f}').chain(['€']) {
            let Some(presses) = layout.presses(character) else {
                assert!(!character.is_ascii(), "{name} lacks {character}");
                continue;
            };
            let keysyms: Vec<&str> = presses.iter().map(|keys| keysym(&keymap, keys)).collect();
            assert_eq!(characters.get(&keysyms.join(" ")), Some(&character), "{name}: {keysyms:?}");
        }
    }
}

#[test]
fn each_layout_has_the_letters_of_its_language() {
    for (names, letters) in [
        ("de", "äöüÄÖÜß€"),
        ("fr be fr-ch de-ch", "àâçéèêëîïôùûüÿÄÖÜ€"),
        ("es", "áéíóúüñÁÑ¿¡"),
        ("it", "àèéìòù"),
        ("pt br", "áâãàçéêíóôõúÇÃ"),
        ("se fi", "åäöÅÄÖé"),
        ("no dk", "æøåÆØÅé"),
        ("pl", "ąćęłńóśźżĄĆĘŁŃÓŚŹŻ"),
    ] {
        for name in names.split(' ') {
            let layout = Layout::from_name(name).unwrap();
            let lacking: String =
                letters.chars().filter(|letter| layout.presses(*letter).is_none()).collect();
            assert_eq!(lacking, "", "{name}");
        }
    }
}

#[test]
fn windows_has_other_dead_keys() {
    let tilde = |name: &str| Layout::from_name(name).unwrap().presses('~');
    assert_eq!(tilde("fr"), Some(vec![vec![Key(0xb8), Key(0x03)]]));
    assert_eq!(tilde("fr:windows"), Some(vec![vec![Key(0xb8), Key(0x03)], vec![Key(0x39)]]));
    assert_eq!(tilde("it:windows"), None);
}
