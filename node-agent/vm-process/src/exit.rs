//! Why the process ended: written to a file that was opened while it still could, because the
//! agent that reads it may be another one than the parent.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use serde::{Deserialize, Serialize};

/// The last word of a VM process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "reason", content = "detail")]
pub enum ExitRecord {
    /// The guest powered off.
    GuestShutdown,
    /// Its agent asked.
    Stop,
    /// Its deadline passed.
    Lease,
    /// The VM runs elsewhere by a commit.
    Migrated,
    /// It was to receive a VM, which did not come.
    IncomingAborted(String),
    /// The guest hung: by what that was seen.
    GuestHung(String),
    /// It could not go on.
    Error(String),
}

impl std::fmt::Display for ExitRecord {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::GuestShutdown => f.write_str("the guest powered off"),
            Self::Stop => f.write_str("it was asked to stop"),
            Self::Lease => f.write_str("its lease deadline passed"),
            Self::Migrated => f.write_str("the VM moved to another node"),
            Self::IncomingAborted(why) => write!(f, "the incoming migration was aborted: {why}"),
            Self::GuestHung(how) => write!(f, "the guest hung: {how}"),
            Self::Error(why) => f.write_str(why),
        }
    }
}

impl ExitRecord {
    /// Writes it. A process that cannot even do this ends all the same.
    pub(super) fn write(&self, mut file: &File) {
        if let Ok(text) = serde_json::to_vec(self) {
            let _ = file.write_all(&text);
        }
    }

    /// Reads what a process left; `None` if it left nothing (it was killed).
    #[must_use]
    pub fn read(path: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(path).ok()?).ok()
    }
}
