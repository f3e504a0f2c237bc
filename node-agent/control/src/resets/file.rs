//! The file that carries evidence across a reset: JSON, padded to one block.
//!
//! It is overwritten in place, which takes no free space on ext4 and XFS. A torn write loses only
//! the evidence.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::evidence::Evidence;

pub(super) const NAME: &str = "boots.json";
const BLOCK: u16 = 4096;
/// So many fit in the block.
const UNREPORTED_MAX: usize = 6;

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Boots {
    pub(super) current: Evidence,
    /// Earlier boots that have no event yet, oldest first.
    pub(super) unreported: Vec<Evidence>,
}

impl Boots {
    /// An agent starts. In a series of resets the first ones are kept, and the latest.
    pub(super) fn begin(&mut self, boot_id: String, driver_reports_reset: bool) {
        if self.current.boot_id == boot_id {
            self.current.exit = None;
            return;
        }
        let last =
            std::mem::replace(&mut self.current, Evidence { boot_id, ..Evidence::default() });
        if !last.boot_id.is_empty() {
            self.unreported.truncate(UNREPORTED_MAX - 1);
            self.unreported.push(Evidence { driver_reports_reset, ..last });
        }
    }

    pub(super) fn save(&self, file: &File) -> io::Result<()> {
        let mut block = serde_json::to_vec(self)?;
        block.resize(BLOCK.into(), b' ');
        file.write_all_at(&block, 0)?;
        file.sync_data()
    }
}

/// Opens or creates the file, and reads it.
pub(super) fn open(data_dir: &Path) -> io::Result<(File, Boots)> {
    let path = data_dir.join(NAME);
    let mut options = File::options();
    let file =
        options.read(true).write(true).create(true).truncate(false).mode(0o600).open(&path)?;
    let mut block = Vec::new();
    if (&file).take(BLOCK.into()).read_to_end(&mut block)? == 0 {
        File::open(data_dir)?.sync_all()?;
        return Ok((file, Boots::default()));
    }
    let boots = serde_json::from_slice(&block).unwrap_or_else(|error| {
        tracing::warn!("replacing the damaged {}: {error}", path.display());
        Boots::default()
    });
    Ok((file, boots))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boots_stay_until_they_are_reported_and_an_agent_restart_is_no_boot() {
        let directory = tempfile::tempdir().unwrap();
        let start = |boot: u32| -> Vec<u32> {
            let (file, mut boots) = open(directory.path()).unwrap();
            boots.begin(format!("{boot:036}"), false);
            boots.current.watchdog = "w".repeat(32);
            boots.current.saved_unix_ms = u64::MAX;
            boots.save(&file).unwrap();
            boots.unreported.iter().map(|it| it.boot_id.parse().unwrap()).collect()
        };
        assert!(start(1).is_empty());
        assert!(start(1).is_empty());
        assert_eq!(start(2), [1]);
        (2..20).for_each(|boot| drop(start(boot)));
        assert_eq!(start(20), [1, 2, 3, 4, 5, 19]);
        std::fs::write(directory.path().join(NAME), [0xff; 5000]).unwrap();
        assert!(start(21).is_empty());
        assert_eq!(start(22), [21]);
    }
}
