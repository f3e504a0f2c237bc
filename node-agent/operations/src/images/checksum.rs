//! Checksums of downloads, and the files in which distributions publish them.

use std::fmt;

use ring::digest::{Algorithm, Context, SHA256, SHA512};

/// A SHA-256 or SHA-512 digest in lowercase hexadecimal. Its length tells which.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Checksum(String);

impl Checksum {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let valid = matches!(text.len(), 64 | 128) && text.bytes().all(|it| it.is_ascii_hexdigit());
        valid.then(|| Self(text.to_ascii_lowercase()))
    }

    /// Finds the checksum of `file` in the output of `sha256sum` or `sha512sum`, with or without
    /// `--tag`. Other lines, such as comments and a PGP signature, are skipped.
    pub(super) fn find(list: &str, file: &str) -> Option<Self> {
        let list = list.trim_start_matches('\u{feff}').trim();
        let of_line = |line: &str| {
            let (name, digest) = match line.split_once(") = ") {
                Some((head, digest)) => (head.split_once('(')?.1, digest),
                None => {
                    let (digest, name) = line.split_once(char::is_whitespace)?;
                    (name.trim_start().trim_start_matches('*'), digest)
                }
            };
            Self::parse(digest).filter(|_| name.rsplit('/').next() == Some(file))
        };
        Self::parse(list).or_else(|| list.lines().map(str::trim).find_map(of_line))
    }

    pub(crate) fn of(context: Context) -> Self {
        let digest = context.finish();
        let digits: Vec<_> = digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        Self(digits.concat())
    }

    pub(super) fn algorithm(&self) -> &'static Algorithm {
        if self.0.len() == 64 { &SHA256 } else { &SHA512 }
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SHA-{} {}", self.0.len() * 4, self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checksum_is_found_in_each_published_format() {
        let (short, long, other) = ("a".repeat(64), "b".repeat(128), "c".repeat(64));
        let signed = format!(
            "-----BEGIN PGP SIGNED MESSAGE-----\nHash: SHA256\n\n# d.img: 5 bytes\n\
             SHA256 (old-d.img) = {other}\nSHA256 (d.img) = {short}\n-----BEGIN PGP SIGNATURE-----\n"
        );
        for (list, expected) in [
            (format!("{other}  d.img.json\n{long}  d.img\n"), &long),
            (format!("\u{feff}{} *d.img\r\n", short.to_uppercase()), &short),
            (format!("{short}  images/d.img"), &short),
            (format!("{short}\n"), &short),
            (signed, &short),
        ] {
            assert_eq!(Checksum::find(&list, "d.img").unwrap().as_str(), expected, "{list}");
        }
        for list in [format!("{short}  e.img"), "abc  d.img".to_owned(), "<html>".to_owned()] {
            assert_eq!(Checksum::find(&list, "d.img"), None, "{list}");
        }
    }
}
