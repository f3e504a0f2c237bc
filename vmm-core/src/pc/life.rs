//! The devices of a Q35 machine that are no PCI functions, as one.

use std::any::Any;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::board::find_part;
use super::layout::section::MACHINE_TYPE;
use super::{Device, DeviceState, Loader, Version};
use crate::pci::PciError;
use crate::state::{Section, find_section};

/// What a Q35 machine has beside its PCI bus and the parts that every machine has.
pub(crate) struct Pc {
    version: Version,
    /// With the kinds of their sections.
    devices: Vec<(u16, Arc<Mutex<dyn Device>>)>,
    /// How many of them have their threads.
    started: Mutex<usize>,
    parts: Vec<Arc<dyn Any + Send + Sync>>,
    pub(crate) loader: Box<dyn Loader>,
}

fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Pc {
    pub(super) fn new(
        version: Version,
        devices: Vec<(u16, Arc<Mutex<dyn Device>>)>,
        parts: Vec<Arc<dyn Any + Send + Sync>>,
        loader: Box<dyn Loader>,
    ) -> Self {
        Self { version, devices, started: Mutex::new(0), parts, loader }
    }

    pub(crate) fn part<T: Any + Send + Sync>(&self) -> Option<Arc<T>> {
        find_part(&self.parts)
    }

    pub(crate) fn start_threads(&self) -> Result<(), PciError> {
        let mut started = lock(&self.started);
        while let Some((_, device)) = self.devices.get(*started) {
            lock(device).start_threads()?;
            *started += 1;
        }
        Ok(())
    }

    pub(crate) fn pause(&self) {
        self.devices.iter().for_each(|(_, device)| lock(device).pause());
    }

    pub(crate) fn resume(&self) -> Result<(), PciError> {
        Ok(self.devices.iter().try_for_each(|(_, device)| lock(device).resume())?)
    }

    /// They are paused.
    pub(crate) fn reset(&self) {
        self.devices.iter().for_each(|(_, device)| lock(device).reset());
    }

    pub(crate) fn unsaveable(&self) -> Option<String> {
        self.devices.iter().find_map(|(_, device)| lock(device).unsaveable())
    }

    pub(crate) fn save(&self) -> Result<Vec<Section>, PciError> {
        let mut sections = Vec::new();
        for (kind, device) in &self.devices {
            let DeviceState { version, bytes } = lock(device).save()?;
            sections.push(Section { kind: *kind, instance: 0, version, bytes });
        }
        let kinds: Vec<u16> = self.devices.iter().map(|(kind, _)| *kind).collect();
        sections.push(Section::encode(super::layout::section::DEVICES, 0, 1, &kinds)?);
        sections.extend(version_section(self.version)?);
        Ok(sections)
    }

    /// Checks that a saved state is of this version of the machine type.
    pub(crate) fn check_version(&self, sections: &[Section]) -> Result<(), PciError> {
        check_version(self.version, sections)
    }

    pub(crate) fn restore(&self, sections: &[Section]) -> Result<(), PciError> {
        let listed = find_section(sections, super::layout::section::DEVICES, 0)?;
        let kinds: Vec<u16> = listed.decode_exact(1)?;
        // A guest must not lose a device, such as its TPM, without notice.
        if !kinds.iter().eq(self.devices.iter().map(|(kind, _)| kind)) {
            let reason = "it has other platform devices; start the VM with the same settings";
            return Err(DeviceState::invalid("q35", reason).into());
        }
        for (kind, device) in &self.devices {
            let Section { version, bytes, .. } = find_section(sections, *kind, 0)?.clone();
            lock(device).restore(&DeviceState { version, bytes })?;
        }
        Ok(())
    }
}

fn version_section(version: Version) -> Result<Option<Section>, PciError> {
    let encode = || Section::encode(MACHINE_TYPE, 0, 1, &version.name().to_owned());
    Ok((version > Version::V1).then(encode).transpose()?)
}

fn check_version(version: Version, sections: &[Section]) -> Result<(), PciError> {
    let saved: String = match find_section(sections, MACHINE_TYPE, 0) {
        Ok(section) => section.decode_exact(1)?,
        Err(_) => Version::V1.name().to_owned(),
    };
    if saved == version.name() {
        return Ok(());
    }
    let saved: String = saved.escape_default().take(16).collect();
    let reason = format!(
        "it is from the machine type {saved}, but the VM has {}; set `machine = \"{saved}\"`, or \
         start the VM without its saved memory",
        version.name()
    );
    Err(DeviceState::invalid("the machine", reason).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_state_fits_only_its_own_version() {
        let saved = |version| Vec::from_iter(version_section(version).unwrap());
        assert!(saved(Version::V1).is_empty(), "the state of q35-1 is released");
        for (from, to) in [(Version::V1, Version::V2), (Version::V2, Version::V1)] {
            check_version(from, &saved(from)).unwrap();
            let error = format!("{:?}", check_version(to, &saved(from)).unwrap_err());
            let cause = format!("type {}, but the VM has {}", from.name(), to.name());
            assert!(error.contains(&cause), "{error}");
        }
    }
}
