//! The lines of a journal, from which `vms/journal.rs` removes the images of an unfinished operation.

use std::fs::{self, File, Metadata};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

/// A file that is to become an image. It is recorded before it gets its name.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Made {
    /// `pool/name`.
    pub(crate) image: String,
    /// The unique names that the file may have in the pool's directory until it is published.
    pub(crate) hidden: Vec<PathBuf>,
    inode: u64,
    modified: SystemTime,
    /// The identity of a volume, which is recorded after it got its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) volume: Option<String>,
}

impl Made {
    /// Appends a line for `file` to `journal`, durably.
    pub(crate) fn record(
        journal: &Path,
        image: &str,
        hidden: Vec<PathBuf>,
        file: &Metadata,
    ) -> io::Result<()> {
        let (inode, modified) = (file.ino(), file.modified()?);
        Self { image: image.to_owned(), hidden, inode, modified, volume: None }.append(journal)
    }

    pub(super) fn record_volume(journal: &Path, image: String, identity: String) -> io::Result<()> {
        let (modified, volume) = (SystemTime::UNIX_EPOCH, Some(identity));
        Self { image, hidden: Vec::new(), inode: 0, modified, volume }.append(journal)
    }

    fn append(&self, journal: &Path) -> io::Result<()> {
        let line = serde_json::to_string(self)?;
        journal.parent().map_or(Ok(()), fs::create_dir_all)?;
        let mut journal = File::options().create(true).append(true).open(journal)?;
        journal.write_all(format!("{line}\n").as_bytes())?;
        journal.sync_all()
    }

    /// False for another file with the image's name, and once a guest has written to it.
    pub(crate) fn is_at(&self, path: &Path) -> bool {
        fs::metadata(path).is_ok_and(|found| {
            found.ino() == self.inode && found.modified().is_ok_and(|it| it == self.modified)
        })
    }
}
