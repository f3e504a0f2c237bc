//! The taps of VM processes.

use vm_process::TapFiles;

use super::{Launch, StartError, Supervisor};
use crate::network::{Networks, taps};

impl Supervisor {
    pub fn networks(&self) -> &Networks {
        &self.shared.networks
    }

    /// Sets up the VM's networks and creates a tap for each NIC. Dropping a tap deletes it, so a start
    /// that fails or is cancelled leaves none behind.
    pub(super) async fn create_taps(&self, launch: &Launch) -> Result<Vec<TapFiles>, StartError> {
        let name = || launch.name.clone();
        let nics: Vec<_> = (0..).map(|index| network_of(launch, index)).zip(&launch.nics).collect();
        let ensured = self.networks().ensure_all(&nics).await;
        ensured.map_err(|source| StartError::Network { name: name(), source })?;
        let taps = self.networks().create_taps(&launch.name, &nics).await;
        taps.map_err(|error| StartError::Refused { name: name(), reason: error.to_string() })
    }

    /// Checks that the VM's networks can be set up.
    pub(crate) async fn check_networks(&self, launch: &Launch) -> Result<(), StartError> {
        for (index, nic) in launch.nics.iter().enumerate() {
            let checked = self.networks().check(&network_of(launch, index), nic).await;
            checked.map_err(|source| StartError::Network { name: launch.name.clone(), source })?;
        }
        Ok(())
    }

    /// Labels the taps of the VMs that an agent of release 0.1.0 started, so that rules apply to them.
    /// Returns whether it labelled any.
    pub async fn label_old_taps(&self) -> bool {
        let mut is_any = false;
        for vm in self.running().into_iter().filter(|vm| self.runs_old_vmm(&vm.name)) {
            let pid = vm.pid;
            let found = tokio::task::spawn_blocking(move || taps::unlabelled_of(pid)).await;
            let found = found.unwrap_or_default();
            if found.is_empty() || vm.state == super::VmState::Unknown {
                continue;
            }
            let launch = self.launch_of(&vm.name).await.ok();
            let Some(launch) = launch.filter(|it| it.nics.len() == found.len()) else { continue };
            for (index, (tap, nic)) in found.iter().zip(&launch.nics).enumerate() {
                match taps::set_label(tap, &vm.name, &network_of(&launch, index), nic).await {
                    Ok(()) => is_any = true,
                    Err(error) => tracing::warn!(vm = %vm.name, "no rules apply to a NIC: {error}"),
                }
            }
        }
        is_any
    }
}

/// The network of a NIC. The VM's name stands in where a launch was not resolved from its document.
fn network_of(launch: &Launch, index: usize) -> proto::Name {
    launch.spec.nics.get(index).map_or(&launch.name, |nic| &nic.network).clone()
}
