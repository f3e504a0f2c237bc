//! An SMI for all vCPUs at once, or for the first one if firmware has not negotiated that.
//!
//! OVMF runs its SMI handlers only on the first vCPU. Another vCPU does not call it in: it waits for 100 ms, and then leaves
//! SMM with the request undone. So every SMI must reach the first vCPU. Without the broadcast, the remaining vCPUs run on while
//! the handler does.
//!
//! Facts: `APHandler` in EDK2's UefiCpuPkg/PiSmmCpuDxeSmm/MpService.c, and OvmfPkg/Library/SmmCpuPlatformHookLibQemu.

use std::sync::atomic::{AtomicBool, Ordering};

use kvm_bindings::kvm_msi;
use kvm_ioctls::VmFd;

/// Physical destination 0xff. KVM also delivers it to local APICs in x2APIC mode.
const ALL_APICS: u32 = 0xfeef_f000;
/// Physical destination 0.
const FIRST_APIC: u32 = 0xfee0_0000;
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
        // Firmware that expects no broadcast does not wait for the other vCPUs, and each late one would stall for 100 ms.
        let address_lo = if self.is_on() { ALL_APICS } else { FIRST_APIC };
        let message = kvm_msi { address_lo, data: DELIVERY_MODE_SMI, ..Default::default() };
        // It can fail if the guest has disabled the local APICs.
        if let Err(error) = vm.signal_msi(message) {
            tracing::debug!(%error, "cannot send an SMI");
        }
    }
}
