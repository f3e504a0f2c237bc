//! An SMI for all vCPUs at once.
//!
//! OVMF runs its SMI handlers on the first vCPU. Without a broadcast, an SMI on another vCPU waits for a timeout before it
//! calls the first one in, and the remaining vCPUs run on while the handler does.

use std::sync::atomic::{AtomicBool, Ordering};

use kvm_bindings::kvm_msi;
use kvm_ioctls::VmFd;

/// Physical destination 0xff. KVM also delivers it to local APICs in x2APIC mode.
const ALL_APICS: u32 = 0xfeef_f000;
const DELIVERY_MODE_SMI: u32 = 2 << 8;

/// Whether firmware has negotiated the broadcast. fw_cfg has the state, and saves it.
#[derive(Debug, Default)]
pub(crate) struct SmiBroadcast(AtomicBool);

impl SmiBroadcast {
    pub(crate) fn set(&self, is_on: bool) {
        self.0.store(is_on, Ordering::Release);
    }

    pub(crate) fn is_on(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    /// The SMIs are pending in KVM when this returns, so a pause saves them with the vCPUs.
    pub(super) fn send(&self, vm: &VmFd) {
        if !self.is_on() {
            return;
        }
        let message =
            kvm_msi { address_lo: ALL_APICS, data: DELIVERY_MODE_SMI, ..Default::default() };
        // It fails if the guest has disabled every local APIC.
        if let Err(error) = vm.signal_msi(message) {
            tracing::debug!(%error, "cannot broadcast an SMI");
        }
    }
}
