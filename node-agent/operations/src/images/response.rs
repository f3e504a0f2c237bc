//! Reads the HTTP headers that curl prints.

use std::io::{self, BufRead};

/// The headers of a successful response.
#[derive(Debug, Default)]
pub(super) struct Head {
    /// The offset of the body in the file.
    pub(super) start: u64,
    /// The length of the file.
    pub(super) total: Option<u64>,
    pub(super) etag: Option<String>,
    pub(super) modified: Option<String>,
}

impl Head {
    /// Reads curl's standard error up to the end of a successful response's headers, past those of
    /// redirects. `None`: curl ended first. Its error message goes to `message`.
    pub(super) fn read(from: &mut impl BufRead, message: &mut String) -> io::Result<Option<Self>> {
        let (mut head, mut status) = (Self::default(), String::new());
        for line in from.split(b'\n') {
            let line = String::from_utf8_lossy(&line?).trim().to_owned();
            if line.starts_with("HTTP/") {
                head = Self::default();
                line.split(' ').nth(1).unwrap_or_default().clone_into(&mut status);
            } else if line.is_empty() && status.starts_with('2') {
                return Ok(Some(head));
            }
            let Some((name, value)) = line.split_once(':') else { continue };
            let value = value.trim();
            match name.to_ascii_lowercase().as_str() {
                "content-length" if status != "206" => head.total = value.parse().ok(),
                "content-range" if status == "206" => {
                    let mut numbers = value.split([' ', '-', '/']).map(|it| it.parse::<u64>().ok());
                    head.start = numbers.nth(1).flatten().unwrap_or(u64::MAX);
                    head.total = numbers.nth(1).flatten();
                }
                "etag" => head.etag = Some(value.to_owned()),
                "last-modified" => head.modified = Some(value.to_owned()),
                "curl" => {
                    let text = value.split_once(") ").map_or(value, |(_, text)| text);
                    *message = text.chars().filter(|it| !it.is_control()).take(300).collect();
                }
                _ => {}
            }
        }
        Ok(None)
    }

    pub(super) fn has_version(&self) -> bool {
        self.etag.is_some() || self.modified.is_some()
    }
}
