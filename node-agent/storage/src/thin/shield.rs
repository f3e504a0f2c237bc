//! A device between a pool and the loop device of its data file, which keeps that file allocated.
//!
//! The kernel zeroes a new chunk before a partial write. It prefers a write-zeroes request, which a loop
//! device turns into a hole. A table supports those only if each of its targets does, and `error` does not.

use std::path::{Path, PathBuf};

use super::dm::{Device, Target};
use super::{Result, ThinPool, parts};
use crate::loop_device;

/// The `error` target lies beyond the whole MiB that the pool uses.
fn table(loop_device: &Path) -> Result<[Target; 2]> {
    let parameters = format!("{} 0", loop_device.display());
    Ok([
        Target { kind: "linear", size_bytes: parts::usable_size(loop_device)?, parameters },
        Target { kind: "error", size_bytes: 4096, parameters: String::new() },
    ])
}

impl ThinPool {
    pub(super) fn shield(&self) -> Device {
        let name = format!("{}-shield", self.prefix);
        Device { uuid: format!("LVM-{name}"), name }
    }

    pub(super) fn create_shield(&self, loop_device: &Path) -> Result<PathBuf> {
        Ok(self.shield().create(&table(loop_device)?)?.path())
    }

    /// Adopts the size of the data file.
    pub(super) fn enlarge_shield(&self) -> Result<()> {
        let (_state, shield) = (self.enter()?, self.shield());
        let below = shield.lower(0)?;
        loop_device::update_size(&below)?;
        self.or_recover(shield.reload(&table(&below)?))
    }
}
