//! Which VM has which of the node's devices.
//!
//! A VM's claim is a file in the run directory, so it survives the agent. It counts while the VM has a
//! process or is being started. As a second guard, the kernel lets only one process open a VFIO
//! group, and VM processes lock their USB devices.

use std::fs;
use std::sync::{Mutex, PoisonError};

use proto::{Name, v1};
use vm_process::{HostDevice, Passthrough, ReservedByNode};

use super::{Launch, StartError, Supervisor};
use crate::host::passthrough::{Holders, Host};

/// The claims' directory in the run directory.
pub(super) const CLAIMS: &str = "passthrough";

/// Held from reading the claims until the chosen devices are claimed and bound.
static CLAIMING: Mutex<()> = Mutex::new(());

impl Supervisor {
    /// Chooses, claims and binds the devices that the launch wants.
    pub(super) async fn claim_devices(&self, launch: &mut Launch) -> Result<(), StartError> {
        if launch.passthrough.wanted.is_empty() {
            return Ok(());
        }
        let (supervisor, name) = (self.clone(), launch.name.clone());
        let request = launch.passthrough.clone();
        let claim = tokio::task::spawn_blocking(move || supervisor.claim(&name, &request));
        let claimed = match tokio::time::timeout(self.shared.config.start_timeout, claim).await {
            Ok(done) => done.unwrap_or_else(|error| Err(format!("internal error: {error}"))),
            Err(_) => Err("a device does not leave its driver: see `dmesg` on the node".to_owned()),
        };
        let name = launch.name.clone();
        launch.passthrough.devices =
            claimed.map_err(|reason| StartError::Refused { name, reason })?;
        Ok(())
    }

    fn claim(&self, name: &Name, request: &Passthrough) -> Result<Vec<HostDevice>, String> {
        let _alone = CLAIMING.lock().unwrap_or_else(PoisonError::into_inner);
        let (host, mut holders) = (Host::this(), self.holders());
        holders.retain(|_, vm| vm != name);
        let devices = host.choose(request, &holders)?;
        let directory = self.shared.config.run_dir.join(CLAIMS);
        let addresses: Vec<&str> = devices.iter().map(HostDevice::address).collect();
        fs::create_dir_all(&directory)
            .and_then(|()| fs::write(directory.join(name.as_str()), addresses.join("\n")))
            .map_err(|error| format!("cannot write to {}: {error}", directory.display()))?;
        for device in &devices {
            if let HostDevice::Pci { address, .. } = device {
                host.bind(address)?;
            }
        }
        Ok(devices)
    }

    fn holders(&self) -> Holders {
        let mut holders = Holders::new();
        let claims = fs::read_dir(self.shared.config.run_dir.join(CLAIMS));
        for claim in claims.into_iter().flatten().flatten() {
            let vm = claim.file_name().to_str().and_then(|name| name.parse::<Name>().ok());
            let Some(vm) = vm.filter(|vm| self.vms().contains_key(vm)) else { continue };
            let addresses = fs::read_to_string(claim.path()).unwrap_or_default();
            holders.extend(addresses.lines().map(|address| (address.to_owned(), vm.clone())));
        }
        holders
    }

    /// The node's PCI and USB devices. Blocks.
    pub fn host_devices(&self, reserved: &ReservedByNode) -> Vec<v1::HostDevice> {
        // Both open disks exclusively, and would take each other for a user.
        let _alone = CLAIMING.lock().unwrap_or_else(PoisonError::into_inner);
        Host::this().list(reserved, &self.holders())
    }
}
