//! The devices of a Q35 machine that are no PCI functions, as one.

use std::any::Any;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::board::find_part;
use super::{Device, DeviceState, Loader};
use crate::pci::PciError;
use crate::state::{Section, find_section};

/// What a Q35 machine has beside its PCI bus and the parts that every machine has.
pub(crate) struct Pc {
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
        devices: Vec<(u16, Arc<Mutex<dyn Device>>)>,
        parts: Vec<Arc<dyn Any + Send + Sync>>,
        loader: Box<dyn Loader>,
    ) -> Self {
        Self { devices, started: Mutex::new(0), parts, loader }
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
        Ok(sections)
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
