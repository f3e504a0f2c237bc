//! Whether KVM is usable. Its module can be loaded, or unloaded, after the agent has started.

use std::sync::Arc;
use std::time::Duration;

use kvm_ioctls::Kvm;
use tokio::sync::watch;

use crate::config::Config;
use crate::host::hardware::{Hardware, cpu_has};

/// The only version of the KVM API (Documentation/virt/kvm/api.rst).
const API_VERSION: i32 = 12;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the start of the agent waits for `modprobe`, which carries on afterwards.
const MODPROBE_WAIT: Duration = Duration::from_secs(1);

/// Why no VM can run here.
#[derive(Debug, thiserror::Error)]
pub enum Unusable {
    #[error("/dev/kvm cannot be opened: {0}")]
    Open(kvm_ioctls::Error),
    #[error("/dev/kvm is not a KVM device")]
    NotKvm,
    #[error("KVM cannot create a VM: {0}")]
    CreateVm(kvm_ioctls::Error),
}

fn open() -> Result<Kvm, Unusable> {
    let kvm = Kvm::new().map_err(Unusable::Open)?;
    if kvm.get_api_version() == API_VERSION { Ok(kvm) } else { Err(Unusable::NotKvm) }
}

/// Creates an empty VM. That fails, for example, while another hypervisor uses the CPU's extensions.
pub fn probe() -> Result<(), Unusable> {
    let kvm = open()?;
    loop {
        match kvm.create_vm() {
            Err(error) if error.errno() == libc::EINTR => {}
            created => return created.map(drop).map_err(Unusable::CreateVm),
        }
    }
}

/// The KVM module for this CPU; `None` if the CPU offers no hardware virtualization.
pub fn module() -> Option<&'static str> {
    let modules = [("svm", "kvm_amd"), ("vmx", "kvm_intel")];
    modules.into_iter().find(|(flag, _)| cpu_has(flag)).map(|(_, module)| module)
}

/// Loads the KVM module if udev has not done so yet. A blacklisted module is left alone.
pub async fn load_module() {
    let Some(module) = open().is_err().then(module).flatten() else { return };
    let loading = tokio::task::spawn_blocking(move || {
        if let Err(error) = subprocess::modprobe(&["--use-blacklist", module]).run() {
            tracing::warn!("cannot load {module}: {error}");
        }
    });
    drop(tokio::time::timeout(MODPROBE_WAIT, loading).await);
}

/// Keeps the node's hardware description current, for the agent's life.
///
/// The hardware is probed again only when KVM comes or goes: KVM's CPUID list contains the APIC id of
/// the CPU that asks, so two probes of the same machine differ.
pub async fn follow(
    config: Arc<Config>,
    probed: watch::Sender<Hardware>,
    describe: fn(&Config) -> Hardware,
) {
    let mut usable = probed.borrow().kvm != "none";
    if !usable {
        tracing::warn!(
            "KVM is not usable: no VM runs here until it is; see `clusterctl node check`"
        );
    }
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let config = config.clone();
        let changed = tokio::task::spawn_blocking(move || {
            let changed = if usable { open().is_err() } else { probe().is_ok() };
            changed.then(|| describe(&config))
        });
        let Ok(Some(hardware)) = changed.await else { continue };
        if usable == (hardware.kvm != "none") {
            continue;
        }
        usable = !usable;
        if usable {
            tracing::info!("KVM is usable now ({})", hardware.kvm);
        } else {
            tracing::warn!("KVM is no longer usable; see `clusterctl node check`");
        }
        probed.send_replace(hardware);
    }
}
