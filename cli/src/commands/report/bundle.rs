//! The files of a support bundle, what is missing from it, and its deadline.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use flate2::Compression;
use flate2::write::GzEncoder;
use tokio::time::Instant;

use super::filter;

/// Clones share their contents.
#[derive(Debug, Clone)]
pub(super) struct Bundle {
    deadline: Instant,
    contents: Arc<Mutex<Contents>>,
}

#[derive(Debug, Default)]
struct Contents {
    files: BTreeMap<String, String>,
    /// The cause, by the name of the file or directory.
    missing: BTreeMap<String, String>,
}

impl Bundle {
    pub(super) fn new(limit: Duration) -> Self {
        Self { deadline: Instant::now() + limit, contents: Arc::default() }
    }

    fn contents(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `filtered` must come from [`filter`].
    pub(super) fn add(&self, name: &str, filtered: String) {
        self.contents().files.insert(name.to_owned(), filtered);
    }

    pub(super) fn miss(&self, name: &str, why: &str) {
        self.contents().missing.insert(name.to_owned(), filter::message(why.trim()));
    }

    pub(super) fn missing(&self) -> BTreeMap<String, String> {
        self.contents().missing.clone()
    }

    /// Lists `name` as missing if `work` fails or does not end before the deadline.
    pub(super) async fn attempt<T>(
        &self,
        name: &str,
        work: impl Future<Output = Result<T, String>>,
    ) -> Option<T> {
        let ended = tokio::time::timeout_at(self.deadline, work).await;
        let result = ended.unwrap_or_else(|_| Err("no answer within the time limit".to_owned()));
        result.inspect_err(|why| self.miss(name, why)).ok()
    }

    /// Writes a .tar.gz with all files in `directory`.
    pub(super) fn write(&self, file: &File, directory: &str, now: SystemTime) -> io::Result<()> {
        let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
        let contents = self.contents();
        for (name, text) in &contents.files {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(tar::EntryType::Regular);
            header.set_size(text.len() as u64);
            header.set_mode(0o600);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs());
            archive.append_data(&mut header, format!("{directory}/{name}"), text.as_bytes())?;
        }
        archive.into_inner()?.finish()?.sync_all()
    }
}
