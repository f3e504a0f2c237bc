//! A vCPU's side of the Hyper-V enlightenments: the synthetic interrupt controller (SynIC), its
//! MSRs, and the hypercalls that KVM leaves to the VMM.
//!
//! The MSRs are restored in rising order, which is the order that KVM needs: the guest's ID before
//! the hypercall page, the SynIC's control before its pages and sources, and those before the
//! timers. KVM starts the timers when the vCPU next runs, after the VM's clock has been restored.

use std::io;
use std::ops::RangeInclusive;

use kvm_bindings::{
    KVM_CAP_HYPERV_SEND_IPI, KVM_CAP_HYPERV_SYNIC2, KVM_CAP_HYPERV_TIME, KVM_CAP_HYPERV_TLBFLUSH,
    KVM_CAP_HYPERV_VP_INDEX, KVM_EXIT_HYPERV_HCALL, kvm_enable_cap,
};
use kvm_ioctls::{Kvm, VcpuFd};

use super::{VcpuStateError, msr};

/// All Hyper-V MSRs.
pub(super) const MSRS: RangeInclusive<u32> = 0x4000_0000..=0x4000_01ff;
/// SynIC control, its two pages, its 16 sources, and 4 timers. KVM's list has only two of them.
pub(super) const SYNIC_MSRS: [RangeInclusive<u32>; 4] = [
    0x4000_0080..=0x4000_0080,
    0x4000_0082..=0x4000_0083,
    0x4000_0090..=0x4000_009f,
    0x4000_00b0..=0x4000_00b7,
];

/// KVM lists the crash MSRs, so they are saved with the others.
const CRASH_PARAMETERS: [u32; 5] =
    [0x4000_0100, 0x4000_0101, 0x4000_0102, 0x4000_0103, 0x4000_0104];
const CRASH_CONTROL: u32 = 0x4000_0105;
const CRASH_NOTIFY: u64 = 1 << 63;

const POST_MESSAGE: u64 = 0x5c;
const SIGNAL_EVENT: u64 = 0x5d;
const INVALID_HYPERCALL_CODE: u64 = 0x02;
const INVALID_CONNECTION_ID: u64 = 0x12;

/// Whether this host's KVM has all enlightenments that a guest is offered.
#[must_use]
pub fn host_has_hyperv(kvm: &Kvm) -> bool {
    let needed = [
        KVM_CAP_HYPERV_TIME,
        KVM_CAP_HYPERV_SYNIC2,
        KVM_CAP_HYPERV_VP_INDEX,
        KVM_CAP_HYPERV_TLBFLUSH,
        KVM_CAP_HYPERV_SEND_IPI,
    ];
    needed.into_iter().all(|capability| kvm.check_extension_raw(capability.into()) > 0)
}

/// Whether all vCPUs share the MSR: the guest's ID, the hypercall page, the reference time, and
/// those for debugging, crashes and TSC control.
pub(super) fn is_shared(msr: u32) -> bool {
    matches!(msr, 0x4000_0000 | 0x4000_0001 | 0x4000_0020 | 0x4000_0021 | 0x4000_00f0..=0x4000_01ff)
}

/// Turns the SynIC on. Version 2 does not clear its pages when their MSRs are restored.
pub(crate) fn enable(vcpu: &VcpuFd) -> Result<(), VcpuStateError> {
    let synic = kvm_enable_cap { cap: KVM_CAP_HYPERV_SYNIC2, ..Default::default() };
    vcpu.enable_cap(&synic).map_err(|error| VcpuStateError::Part {
        action: "enable",
        what: "Hyper-V enlightenments",
        source: io::Error::other(format!("{error}: use a kernel with CONFIG_KVM_HYPERV")),
    })
}

/// A guest reports a crash only if it reads this bit, which only the host can set.
pub(crate) fn enable_crash_reports(vcpu: &VcpuFd) -> Result<(), VcpuStateError> {
    msr::write(vcpu, CRASH_CONTROL, CRASH_NOTIFY)
}

/// What the guest has reported with KVM_SYSTEM_EVENT_CRASH.
pub(super) fn crash_parameters(vcpu: &VcpuFd) -> [u64; 5] {
    CRASH_PARAMETERS.map(|index| msr::read(vcpu, index).unwrap_or(0))
}

/// Answers KVM_EXIT_HYPERV. There is no VMBus, so messages have no receiver, and changes of the
/// SynIC need no action.
pub(super) fn handle_exit(vcpu: &mut VcpuFd) {
    // SAFETY: called right after KVM_EXIT_HYPERV, so this is the member that KVM filled.
    let exit = unsafe { &mut vcpu.get_kvm_run().__bindgen_anon_1.hyperv };
    if exit.type_ == KVM_EXIT_HYPERV_HCALL {
        // SAFETY: the type names this member.
        let call = unsafe { &mut exit.u.hcall };
        call.result = match call.input & 0xffff {
            POST_MESSAGE | SIGNAL_EVENT => INVALID_CONNECTION_ID,
            _ => INVALID_HYPERCALL_CODE,
        };
    }
}
