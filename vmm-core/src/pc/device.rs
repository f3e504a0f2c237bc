//! The life of a device of the Q35 machine.
//!
//! ```text
//! new ─► [restore] ─► start_threads ─► resume ⇄ pause ─► save | reset | drop
//! ```
//! A new device is paused and has no thread. `restore` may come before or after `start_threads`.
//! No vCPU runs during any of these calls, except when a device is hot-plugged or removed.
//!
//! Each call holds the lock that guest accesses take. A worker thread that `pause` or `drop` waits
//! for must therefore never take that lock: it shares an inner state with the device.

use std::fmt::Debug;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::gate::WriteGate;
use crate::interrupt::Platform;
use crate::memory::GuestMemory;
use crate::virtio::{
    Backing, DeviceError, DiskHealth, EventSink, Image, ImageError, NicStatus, RateLimits,
};

/// What a device may use of its machine.
#[derive(Clone)]
pub struct Resources {
    /// All guest memory, for DMA.
    pub memory: GuestMemory,
    /// MSI vectors and doorbells.
    pub platform: Arc<dyn Platform>,
    /// Every write to a disk or a state file passes it.
    pub gate: WriteGate,
    /// Where failures are reported.
    pub events: EventSink,
}

impl Debug for Resources {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Resources").finish_non_exhaustive()
    }
}

/// The saved state of one device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceState {
    /// The version of `bytes`; the first is 1.
    pub version: u16,
    /// The state.
    pub bytes: Vec<u8>,
}

impl DeviceState {
    /// Encodes the state of `device` with postcard.
    ///
    /// # Errors
    /// [`DeviceError::State`] if the encoder refuses the value.
    pub fn encode<T: Serialize>(
        device: &str,
        version: u16,
        value: &T,
    ) -> Result<Self, DeviceError> {
        let bytes = postcard::to_vec(value).map_err(|error| Self::invalid(device, error))?;
        Ok(Self { version, bytes })
    }

    /// Decodes a state of exactly this version. The caller checks every index and length in it.
    ///
    /// # Errors
    /// [`DeviceError::State`] for another version, or bytes that are not a `T`.
    pub fn decode<T: DeserializeOwned>(
        &self,
        device: &str,
        version: u16,
    ) -> Result<T, DeviceError> {
        if self.version != version {
            let reason = format!(
                "it has version {}, but this release reads version {version}; use a node with the \
                 release that saved it",
                self.version
            );
            return Err(Self::invalid(device, reason));
        }
        match crate::decode::first(&self.bytes) {
            Ok((value, [])) => Ok(value),
            Ok((_, rest)) => Err(Self::invalid(device, format!("{} bytes too many", rest.len()))),
            Err(error) => Err(Self::invalid(device, error)),
        }
    }

    /// The error for a state that does not fit `device`.
    #[must_use]
    pub fn invalid(device: &str, reason: impl std::fmt::Display) -> DeviceError {
        DeviceError::State { device: device.to_owned(), reason: reason.to_string() }
    }
}

/// A device of the Q35 machine. Dropping it ends its threads.
pub trait Device: Send + Debug {
    /// Its kind in one word, such as `ahci`. Saved states contain it.
    fn name(&self) -> &'static str;

    /// Starts its threads, which wait for [`Self::resume`]. Called once, before the first `resume`.
    ///
    /// # Errors
    /// [`DeviceError::Worker`].
    fn start_threads(&mut self) -> Result<(), DeviceError> {
        Ok(())
    }

    /// Finishes the I/O in flight. Afterwards the device does not write to guest memory or disks
    /// and raises no interrupt, whatever the host sends it. May be called while it is paused.
    fn pause(&mut self) {}

    /// Lets it run. May be called while it runs.
    ///
    /// # Errors
    /// [`DeviceError`]; the machine stays paused.
    fn resume(&mut self) -> Result<(), DeviceError> {
        Ok(())
    }

    /// Returns to the power-on state and lowers its interrupt lines. It is paused and stays so.
    fn reset(&mut self);

    /// Why a machine with this device cannot be migrated or saved, with the remedy.
    fn unsaveable(&self) -> Option<String> {
        None
    }

    /// Its state. It is paused.
    ///
    /// # Errors
    /// [`DeviceError`] if the state cannot be read.
    fn save(&self) -> Result<DeviceState, DeviceError>;

    /// Takes a saved state, which is untrusted, and sets its interrupt lines as they were. It is
    /// paused and stays so. It should not touch guest memory, which may not have arrived.
    ///
    /// # Errors
    /// [`DeviceError::State`]; the machine is dropped then.
    fn restore(&mut self, state: &DeviceState) -> Result<(), DeviceError>;
}

/// A disk, CD-ROM drive or NIC as the host manages it, whatever its bus. Calls come while the
/// machine runs, under the lock of the PCI bus.
pub trait Backend {
    /// What identifies it. `None` for a device that is none of the three.
    fn backing(&self) -> Option<Backing>;

    /// The image of a disk. The bus flushes it after each pause. `None` for a CD-ROM drive.
    fn image(&self) -> Option<Arc<Image>> {
        None
    }

    /// Replaces [`Self::image`] by its copy. The machine is paused.
    fn replace_image(&mut self, _image: Arc<Image>) {}

    /// Tells the guest that [`Self::image`] has grown.
    fn announce_size(&mut self) {}

    /// Inserts a disc, which is locked already. An image with an empty path means no disc.
    ///
    /// # Errors
    /// [`DeviceError`] if the drive does not run again.
    fn change_disc(&mut self, _disc: Image) -> Result<(), DeviceError> {
        Ok(())
    }

    /// How the host's storage serves the image.
    fn health(&self) -> Option<Arc<DiskHealth>> {
        None
    }

    /// Sets its rate limits.
    fn limit(&self, _limits: RateLimits) {}

    /// Connects or disconnects a NIC, and tells the guest.
    fn set_link(&mut self, _is_up: bool) {}

    /// How often a NIC's frames had to wait for its limits.
    fn limits_reached(&self) -> u64 {
        0
    }

    /// How a NIC is served. Never waits.
    fn nic(&self) -> Option<NicStatus> {
        None
    }

    /// Announces a NIC on its network after a migration.
    fn announce(&mut self) {}

    /// Locks its image.
    ///
    /// # Errors
    /// [`ImageError`] if another process holds the lock.
    fn lock(&mut self) -> Result<(), ImageError> {
        Ok(())
    }

    /// Unlocks its image.
    ///
    /// # Errors
    /// [`ImageError`].
    fn unlock(&mut self) -> Result<(), ImageError> {
        Ok(())
    }
}
