//! Reads the small files that commands take. A disk image given by mistake is refused, not loaded.
//!
//! The path `-` is standard input.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use proto::ByteSize;

use crate::failure::{Exit, Failure};
use crate::output;

/// The limit for a document, and for any other file that the cluster stores, in bytes.
pub(crate) const FILE_MAX: u64 = 1 << 20;
/// The limit for a file with keys, certificates or a password, in bytes.
pub(crate) const KEY_MAX: u64 = 64 << 10;
/// What an error quotes: characters of a line, and lines.
const LINE_MAX: usize = 400;
const LINES_MAX: usize = 12;

/// The content of a file of at most `limit` bytes.
pub(crate) fn bytes(path: &Path, limit: u64) -> Result<Vec<u8>, Failure> {
    if path.as_os_str() == "-" {
        return bounded(io::stdin().lock(), path, limit);
    }
    let failed = |error: io::Error| Failure::file("read", path, &error);
    let file = File::open(path).map_err(failed)?;
    let found = file.metadata().map_err(failed)?;
    if found.is_file() && found.len() > limit {
        return Err(too_large(path, &found.len().to_string(), limit));
    }
    // Pipes and devices have no length.
    bounded(file, path, limit)
}

/// The text of a file of at most `limit` bytes: UTF-8, or UTF-16 with a byte order mark. The mark is
/// dropped. Line endings are kept.
pub(crate) fn text(path: &Path, limit: u64) -> Result<String, Failure> {
    decode(&bytes(path, limit)?).ok_or_else(|| {
        Failure::new(Exit::Failed, format!("cannot read {}", output::source(path)))
            .why("it is not text in UTF-8 or UTF-16")
            .remedy("check that this is the right file, and save it as UTF-8")
    })
}

/// As [`text`], for content that is already read. `None`: it is not text.
pub(crate) fn decode(content: &[u8]) -> Option<String> {
    let utf16 = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        let units = rest.chunks(2).map(|pair| <[u8; 2]>::try_from(pair).ok().map(unit));
        String::from_utf16(&units.collect::<Option<Vec<u16>>>()?).ok()
    };
    match content {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] => String::from_utf8(rest.to_vec()).ok(),
        _ => String::from_utf8(content.to_vec()).ok(),
    }
}

/// A parser's message, with the quoted input cut short and its control characters replaced.
pub(crate) fn excerpt(message: &str) -> String {
    let short = |line: &str| {
        let shown = |letter: char| if letter.is_control() { ' ' } else { letter };
        let mut short: String = line.chars().take(LINE_MAX).map(shown).collect();
        if line.chars().nth(LINE_MAX).is_some() {
            short.push_str("...");
        }
        short
    };
    message.lines().take(LINES_MAX).map(short).collect::<Vec<_>>().join("\n")
}

fn bounded(source: impl Read, path: &Path, limit: u64) -> Result<Vec<u8>, Failure> {
    let mut content = Vec::new();
    source.take(limit + 1).read_to_end(&mut content).map_err(|error| {
        Failure::new(Exit::Failed, format!("cannot read {}", output::source(path)))
            .why(error.to_string())
    })?;
    if content.len() as u64 > limit {
        return Err(too_large(path, &format!("more than {limit}"), limit));
    }
    Ok(content)
}

fn too_large(path: &Path, size: &str, limit: u64) -> Failure {
    let stated = ByteSize(limit).to_string().replace("MiB", " MiB").replace("KiB", " KiB");
    Failure::new(Exit::Usage, format!("cannot read {}", output::source(path)))
        .why(format!("its size is {size} bytes; the limit for a file is {stated} ({limit} bytes)"))
        .remedy("check that this is the right file; `clusterctl image import` takes disk images")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_holds_for_files_and_endless_streams() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(FILE_MAX).unwrap();
        assert_eq!(bytes(file.path(), FILE_MAX).unwrap().len(), 1 << 20);
        file.as_file().set_len(8 << 30).unwrap();
        let refused = bytes(file.path(), FILE_MAX).unwrap_err().to_string();
        assert!(refused.contains("8589934592 bytes") && refused.contains("1 MiB"), "{refused}");
        let refused = bounded(io::repeat(0), Path::new("-"), KEY_MAX).unwrap_err().to_string();
        assert!(refused.contains("standard input") && refused.contains("64 KiB"), "{refused}");
    }

    #[test]
    fn an_error_quotes_little_of_a_long_line() {
        let error = "\0".repeat(100_000).parse::<toml::Table>().unwrap_err().to_string();
        let shown = excerpt(&error);
        assert!(shown.contains("line 1") && shown.len() < 2000 && !shown.contains('\0'), "{shown}");
    }

    #[test]
    fn text_is_read_as_editors_save_it() {
        let text = "name = \"caf\u{e9}\"\r\n";
        let marked = format!("\u{feff}{text}");
        let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for saved in [text.as_bytes(), marked.as_bytes(), little.as_slice(), big.as_slice()] {
            assert_eq!(decode(saved).as_deref(), Some(text));
        }
        assert_eq!(decode(&little[..little.len() - 1]), None);
        assert_eq!(decode(b"caf\xe9"), None);
    }
}
