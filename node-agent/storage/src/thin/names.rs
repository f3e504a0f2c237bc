//! The file `volumes`, which names the kernel's numbered thin volumes.
//!
//! Line N, counted from 0, describes volume N. It is blank, a name, or `?` while the volume is being
//! created or deleted. Lines have 128 bytes and are overwritten in place, so a change is atomic, and
//! a deletion needs no free space.
//!
//! Invariant: the kernel has every named volume, and none whose line is blank.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use super::Result;
use crate::StorageError;

const LINE_BYTES: usize = 128;
const UNFINISHED: &str = "?";

pub(super) fn is_valid(name: &str) -> bool {
    let is_allowed = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'z' | b'.');
    (1..=80).contains(&name.len()) && name.bytes().all(is_allowed)
}

#[derive(Debug, Default)]
pub(super) struct Names {
    path: PathBuf,
    lines: Vec<String>,
}

impl Names {
    pub(super) fn load(path: PathBuf) -> Result<Self> {
        let read = || {
            // An agent that was killed may have written a line without flushing it.
            File::open(&path)?.sync_data()?;
            parse(&std::fs::read(&path)?)
        };
        let lines = read().map_err(StorageError::io("reading", &path))?;
        Ok(Self { path, lines })
    }

    pub(super) fn all(&self) -> Vec<String> {
        self.lines.iter().filter(|line| is_valid(line)).cloned().collect()
    }

    pub(super) fn id(&self, name: &str) -> Option<usize> {
        self.position(name).filter(|_| is_valid(name))
    }

    /// A volume that must be deleted, if the kernel has it.
    pub(super) fn unfinished(&self) -> Option<usize> {
        self.position(UNFINISHED)
    }

    /// Takes a free number and marks it as unfinished.
    pub(super) fn reserve(&mut self) -> Result<usize> {
        let id = self.position("").unwrap_or(self.lines.len());
        self.abandon(id).map(|()| id)
    }

    pub(super) fn abandon(&mut self, id: usize) -> Result<()> {
        self.set(id, UNFINISHED)
    }

    pub(super) fn release(&mut self, id: usize) -> Result<()> {
        self.set(id, "")
    }

    /// Durable. After an error, the file may have either text.
    pub(super) fn set(&mut self, id: usize, text: &str) -> Result<()> {
        let line = format!("{text:width$}\n", width = LINE_BYTES - 1);
        let write = || {
            let file = File::options().write(true).open(&self.path)?;
            file.write_all_at(line.as_bytes(), (id * LINE_BYTES) as u64)?;
            file.sync_data()
        };
        write().map_err(StorageError::io("writing", &self.path))?;
        self.lines.resize(self.lines.len().max(id + 1), String::new());
        text.clone_into(&mut self.lines[id]);
        Ok(())
    }

    fn position(&self, text: &str) -> Option<usize> {
        self.lines.iter().position(|line| line == text)
    }
}

/// A power cut while a line is appended may leave zeros, or a part of the line.
fn parse(bytes: &[u8]) -> io::Result<Vec<String>> {
    let lines = bytes.as_chunks::<LINE_BYTES>().0.iter().enumerate().map(|(id, line)| {
        let line = String::from_utf8_lossy(line);
        let text = line.trim_end_matches([' ', '\n', '\0']);
        if text.is_empty() || text == UNFINISHED || is_valid(text) {
            return Ok(text.to_owned());
        }
        Err(io::Error::other(format!("line {} is damaged: check the disk", id + 1)))
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_reused_only_after_its_deletion_has_finished() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let restarted = || Names::load(file.path().to_owned()).unwrap();
        assert_eq!(restarted().reserve().unwrap(), 0);
        assert_eq!((restarted().unfinished(), restarted().id("?")), (Some(0), None));
        restarted().set(0, "a.1").unwrap();
        assert_eq!((restarted().unfinished(), restarted().id("a.1")), (None, Some(0)));
        restarted().abandon(0).unwrap();
        assert!(restarted().all().is_empty());
        assert_eq!(restarted().reserve().unwrap(), 1);
        restarted().release(0).unwrap();
        assert_eq!(restarted().reserve().unwrap(), 0);
    }

    #[test]
    fn an_interrupted_append_is_harmless_and_garbage_is_an_error() {
        let text = format!("{:127}\n{}?  ", "a.1", "\0".repeat(128));
        assert_eq!(parse(text.as_bytes()).unwrap(), ["a.1", ""]);
        assert!(parse(format!("{:127}\n", "a.1\nb.1").as_bytes()).is_err());
    }
}
