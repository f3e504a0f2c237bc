//! Which devices the VM processes have open. Asks neither the processes nor any storage.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// For each device, the `/proc/PID/fd/N` at which it was last found.
#[derive(Debug, Default)]
pub(super) struct OpenDevices(BTreeMap<PathBuf, PathBuf>);

impl OpenDevices {
    /// Whether the descriptor that [`Self::find`] found is still the device.
    pub(super) fn is_still_open(&self, device: &Path) -> bool {
        self.0.get(device).is_some_and(|descriptor| is_device(descriptor, device))
    }

    /// Whether one of these processes has the device open.
    pub(super) fn find(&mut self, device: &Path, pids: impl Iterator<Item = u32>) -> bool {
        let tables = pids.filter_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")).ok());
        let mut descriptors = tables.flatten().flatten().map(|entry| entry.path());
        let Some(found) = descriptors.find(|descriptor| is_device(descriptor, device)) else {
            return false;
        };
        self.0.insert(device.to_owned(), found);
        true
    }

    pub(super) fn retain(&mut self, is_attached: impl Fn(&Path) -> bool) {
        self.0.retain(|device, _| is_attached(device));
    }
}

fn is_device(descriptor: &Path, device: &Path) -> bool {
    // The name first: the status of another descriptor may wait for an NFS server. The process has its
    // own root directory, so the rest of the link means nothing here.
    let has_name =
        fs::read_link(descriptor).is_ok_and(|link| link.file_name() == device.file_name());
    let identity = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    has_name && identity(descriptor).is_some_and(|found| Some(found) == identity(device))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_open_until_its_process_closes_it() {
        let directory = tempfile::tempdir().unwrap();
        let (device, other) = (directory.path().join("drbd1000"), directory.path().join("other"));
        fs::create_dir(&other).unwrap();
        fs::write(&device, "").unwrap();
        let _namesake = fs::File::create(other.join("drbd1000")).unwrap();
        let me = || std::iter::once(std::process::id());
        let mut open = OpenDevices::default();
        assert!(!open.find(&device, me()));
        let file = fs::File::open(&device).unwrap();
        assert!(open.find(&device, me()) && open.is_still_open(&device));
        drop(file);
        assert!(!open.is_still_open(&device) && !open.find(&device, me()));
    }
}
