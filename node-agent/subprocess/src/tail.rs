//! What a program printed: the end of it, without secrets and without what could fool a terminal.

/// How much of a program's words is kept, in bytes.
pub const KEPT_BYTES: usize = 4096;

/// The last bytes of a stream, however long it is.
#[derive(Debug)]
pub struct Tail {
    bytes: Vec<u8>,
    limit_bytes: usize,
    /// Earlier bytes are gone.
    begins_late: bool,
    /// More might have come: it was not read up to its end.
    pub(crate) ends_early: bool,
}

impl Tail {
    /// `limit_bytes` is no less than the longest secret, lest only its middle be kept, which nothing
    /// tells from other words.
    pub(crate) fn new(limit_bytes: usize) -> Self {
        Self { bytes: Vec::new(), limit_bytes, begins_late: false, ends_early: true }
    }

    pub(crate) fn push(&mut self, more: &[u8]) {
        self.bytes.extend_from_slice(more);
        let excess = self.bytes.len().saturating_sub(self.limit_bytes);
        if excess > 0 {
            self.bytes.drain(..excess);
            self.begins_late = true;
        }
    }

    /// The kept bytes as they were printed.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.bytes).into_owned()
    }

    /// One line, its own lines separated by ` / `; each secret is `***`, also where only a part of
    /// it was kept. At most [`KEPT_BYTES`].
    ///
    /// A secret is recognised as it was given: one that a program prints in another encoding
    /// (base64, quoted for a shell) is not.
    pub fn redacted(&self, secrets: &[&str]) -> String {
        let text = String::from_utf8_lossy(&self.bytes).replace('\r', "\n");
        let lines = text.lines().map(|line| line.replace(is_unprintable, ""));
        let lines = lines.map(|line| line.trim().to_owned()).filter(|line| !line.is_empty());
        let text = lines.collect::<Vec<_>>().join(" / ");
        let mut text = text.as_str();
        if self.begins_late {
            // A character that was cut, then a secret that was.
            text = text.trim_start_matches('\u{fffd}');
            let ends = secrets.iter().flat_map(|secret| ends_of(secret));
            let left = ends.filter_map(|end| text.strip_prefix(end)).min_by_key(|left| left.len());
            text = left.unwrap_or(text);
        }
        if self.ends_early {
            text = text.trim_end_matches('\u{fffd}');
            let begins = secrets.iter().flat_map(|secret| begins_of(secret));
            let left = begins.filter_map(|begin| text.strip_suffix(begin));
            text = left.min_by_key(|left| left.len()).unwrap_or(text);
        }
        last_bytes(&without(text, secrets), KEPT_BYTES).to_owned()
    }
}

/// Characters that move a cursor, split a line or reorder text. No option may hold them, so that
/// removing them never makes a secret of what was none.
pub fn is_unprintable(c: char) -> bool {
    let reorders = matches!(c,
        '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}');
    c.is_control() || reorders
}

/// The last bytes of `text`, from a whole character on.
pub fn last_bytes(text: &str, limit_bytes: usize) -> &str {
    let mut start = text.len().saturating_sub(limit_bytes);
    while !text.is_char_boundary(start) {
        start += 1;
    }
    &text[start..]
}

fn without(text: &str, secrets: &[&str]) -> String {
    let mut secrets: Vec<&str> = secrets.iter().copied().filter(|one| !one.is_empty()).collect();
    // A secret may be a part of another one.
    secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    secrets.into_iter().fold(text.to_owned(), |text, secret| text.replace(secret, "***"))
}

/// What is left of `secret` when its beginning is missing.
fn ends_of(secret: &str) -> impl Iterator<Item = &str> {
    secret.char_indices().skip(1).map(|(at, _)| &secret[at..])
}

/// What is left of `secret` when its end is missing.
fn begins_of(secret: &str) -> impl Iterator<Item = &str> {
    secret.char_indices().skip(1).map(|(at, _)| &secret[..at])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tail(text: &[u8], limit_bytes: usize, ends_early: bool) -> Tail {
        let mut tail = Tail::new(limit_bytes);
        text.chunks(7).for_each(|chunk| tail.push(chunk));
        Tail { ends_early, ..tail }
    }

    #[test]
    fn what_could_fool_a_terminal_is_gone() {
        let words = b"one\x1b[31m red\r\n\x07\r\n  two\xff\x00 \xe2\x80\xaethree \n";
        assert_eq!(tail(words, 99, false).redacted(&[]), "one[31m red / two\u{fffd} three");
    }

    #[test]
    fn a_secret_is_not_told() {
        let told =
            |text: &str, secrets: &[&str]| tail(text.as_bytes(), 999, false).redacted(secrets);
        assert_eq!(told("passwd=hunter2x hunter2", &["hunter2", "hunter2x"]), "passwd=*** ***");
        assert_eq!(told("hun\x1bter2", &["hunter2"]), "***");
        assert_eq!(told("said", &["", "nothing"]), "said");
        // Of a stream that was read to its end, nothing is cut.
        assert_eq!(told("ends in hunt", &["hunter2"]), "ends in hunt");
    }

    #[test]
    fn a_secret_that_was_cut_is_not_told_either() {
        let secret = "hünter2-öther";
        let text = format!("some words before {secret} and after {secret}");
        // As many bytes as a secret has are always kept, see `Tail::new`.
        for limit in secret.len()..=text.len() {
            for end in 0..=text.len() {
                let told = tail(&text.as_bytes()[..end], limit, true).redacted(&[secret]);
                for part in ["nter", "ünt", "ter2", "2-ö", "ther", "hü"] {
                    assert!(!told.contains(part), "{limit} {end}: {told}");
                }
            }
        }
    }

    #[test]
    fn it_is_bounded() {
        let long = "é".repeat(KEPT_BYTES * 5);
        let told = tail(long.as_bytes(), KEPT_BYTES + 99, false).redacted(&[]);
        assert!(told.len() <= KEPT_BYTES && told.starts_with('é'));
        let told = tail(&[0xff; KEPT_BYTES * 3], KEPT_BYTES, false).redacted(&["x"]);
        assert!(told.len() <= KEPT_BYTES);
        assert_eq!(
            (last_bytes("aé", 1), last_bytes("aé", 2), last_bytes("aé", 9)),
            ("", "é", "aé")
        );
    }
}
