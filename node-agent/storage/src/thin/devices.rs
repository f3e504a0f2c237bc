//! The block devices of thin volumes. Their names keep LVM and udev away, as in `lvm/mapper.rs`.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use proto_internal::Reason;

use super::dm::{self, Device, Target};
use super::{Result, ThinPool, lock, parts};

/// DRBD releases a device late, and a process that is starting has a copy of the agent's descriptors.
const CLOSE_LIMIT: Duration = Duration::from_secs(2);
/// The part of a flushing device that leads to the volume.
const TAIL_BYTES: u64 = 4096;

impl ThinPool {
    /// Gives a volume a device of exactly this size. Resizes an existing one, also while it is open.
    pub fn device(&self, name: &str, size_bytes: u64) -> Result<PathBuf> {
        if size_bytes == 0 || !size_bytes.is_multiple_of(512) {
            let problem = format!("cannot give `{name}` {size_bytes} bytes: use a multiple of 512");
            return Err(self.error(Reason::InvalidArgument, problem));
        }
        let state = self.enter()?;
        let table = [self.thin_target(self.id(&state.names, name)?, size_bytes)?];
        let device = self.volume_device(name);
        let Some(info) = device.info()?.filter(|info| info.has_table) else {
            return Ok(device.create(&table)?.path());
        };
        if device.table()?.0 != size_bytes {
            self.or_recover(device.reload(&table))?;
        }
        Ok(info.path())
    }

    /// The volume's device, if it has one.
    pub fn active(&self, name: &str) -> Option<PathBuf> {
        let info = self.volume_device(name).info().ok()??;
        info.has_table.then(|| info.path())
    }

    /// A device with the content of `inner`, whose flushes also make the volume's data and mappings
    /// durable. Replaces an earlier one.
    ///
    /// Its last 4 KiB belong to the volume, and must not be used. They are not appended, because DRBD
    /// marks every block as changed if its metadata device has another size than at `create-md`.
    pub fn flushing_device(&self, name: &str, inner: &Path) -> Result<PathBuf> {
        let device = self.named_device(name, "flush");
        wait_until_closed(&device);
        let state = self.enter()?;
        let size_bytes = parts::size_of(inner)?.saturating_sub(TAIL_BYTES);
        let parameters = format!("{} 0", inner.display());
        let linear = Target { kind: "linear", size_bytes, parameters };
        let thin = self.thin_target(self.id(&state.names, name)?, TAIL_BYTES)?;
        Ok(device.create(&[linear, thin])?.path())
    }

    /// Idempotent.
    pub fn remove_flushing_device(&self, name: &str) -> Result<()> {
        let device = self.named_device(name, "flush");
        wait_until_closed(&device);
        let _state = lock(&self.shared.state);
        device.remove()
    }

    /// The space that an active volume has, including what it shares with others.
    pub fn mapped_bytes(&self, name: &str) -> Result<u64> {
        let status = self.volume_device(name).status()?;
        let sectors = status.split(' ').next().and_then(|word| word.parse::<u64>().ok());
        sectors.map(|sectors| sectors * 512).ok_or_else(|| self.damaged())
    }

    pub(super) fn volume_device(&self, name: &str) -> Device {
        self.named_device(name, "thin")
    }

    pub(super) fn named_device(&self, name: &str, role: &str) -> Device {
        let uuid = format!("LVM-{}.{name}-{role}", self.prefix);
        Device { name: format!("holdfast-{name}-{role}"), uuid }
    }

    /// The devices of all volumes.
    pub(super) fn devices(&self) -> Vec<Device> {
        dm::list(&format!("LVM-{}.", self.prefix))
    }

    pub(super) fn wait_until_closed(&self, name: &str) {
        if wait_until_closed(&self.volume_device(name)) {
            wait_until_closed(&self.named_device(name, "flush"));
        }
    }

    pub(super) fn remove_devices(&self, name: &str) -> Result<()> {
        self.volume_device(name).remove()?;
        self.named_device(name, "flush").remove()
    }

    /// Fails on a pool that waits for its repair, which a new user would delay.
    pub(super) fn thin_target(&self, id: usize, size_bytes: u64) -> Result<Target> {
        let is_sound = !self.read_report()?.needs_repair();
        let pool = self.pool_device().info()?.filter(|_| is_sound).ok_or_else(|| self.damaged())?;
        Ok(Target {
            kind: "thin",
            size_bytes,
            parameters: format!("{} {id}", dm::number(pool.dev)),
        })
    }
}

pub(super) fn is_open(device: &Device) -> bool {
    matches!(device.info(), Ok(Some(info)) if info.is_open)
}

/// Returns false if the device stays open.
pub(super) fn wait_until_closed(device: &Device) -> bool {
    let start = Instant::now();
    while is_open(device) {
        if start.elapsed() > CLOSE_LIMIT {
            return false;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    true
}
