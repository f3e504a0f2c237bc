//! The lines of a VM's or a node's history: when, and what happened. The time is for people only.

use subprocess::is_unprintable;

/// An event with the time in front.
#[must_use]
pub fn stamped(event: &str) -> String {
    let now = humantime::format_rfc3339_seconds(std::time::SystemTime::now());
    format!("{now} {event}")
}

/// What somebody else wrote, as one line of plain text with so many bytes at most.
#[must_use]
pub fn plain(text: &str, bytes_max: usize) -> String {
    let words: Vec<&str> = text.split_whitespace().collect();
    let mut line = words.join(" ").replace(is_unprintable, "");
    if line.len() > bytes_max {
        let cut = '…';
        line.truncate(line.floor_char_boundary(bytes_max.saturating_sub(cut.len_utf8())));
        line.push(cut);
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_becomes_one_line_that_is_bounded() {
        assert_eq!(plain("  node1\nis \x1b[31m\u{202e}drained\t", 99), "node1 is [31mdrained");
        assert_eq!((plain("", 9), plain("\n\0", 9)), (String::new(), String::new()));
        assert_eq!(
            (plain("nine long", 9), plain("nine longer", 9)),
            ("nine long".into(), "nine l…".into())
        );
        assert_eq!(plain("éééééé", 8), "éé…");
    }
}
