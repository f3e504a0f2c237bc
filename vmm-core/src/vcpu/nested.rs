//! The state of a vCPU whose guest may run VMs of its own.
//!
//! Facts: KVM_GET_NESTED_STATE in the kernel's Documentation/virt/kvm/api.rst.

use std::io;
use std::ops::RangeInclusive;

use kvm_bindings::{KVMIO, kvm_nested_state};
use kvm_ioctls::VcpuFd;
use vmm_sys_util::ioctl::{ioctl_with_mut_ptr, ioctl_with_ptr};
use vmm_sys_util::{ioctl_iow_nr, ioctl_iowr_nr};

use super::{VcpuStateError, msr};

ioctl_iowr_nr!(KVM_GET_NESTED_STATE, KVMIO, 0xbe, kvm_nested_state);
ioctl_iow_nr!(KVM_SET_NESTED_STATE, KVMIO, 0xbf, kvm_nested_state);

const HEADER_BYTES: usize = size_of::<kvm_nested_state>();
/// More than the header and two control structures of 4 KiB, which is the most today.
const STATE_BYTES_MAX: u32 = 16 << 10;
/// Where the header has the size of the whole state.
const SIZE: std::ops::Range<usize> = 4..8;

const FEATURE_CONTROL: u32 = 0x3a;
const LOCKED_WITH_VMX: u64 = 0b101;
/// The MSRs that describe VMX to the guest.
const VMX_CAPABILITIES: RangeInclusive<u32> = 0x480..=0x493;

/// Enables VMX, as firmware does on a real machine.
pub(crate) fn enable_vmx(vcpu: &VcpuFd) -> Result<(), VcpuStateError> {
    msr::write(vcpu, FEATURE_CONTROL, LOCKED_WITH_VMX)
}

/// Whether a restore leaves the MSR alone. A reset keeps the VMX capabilities, which belong to the
/// CPU model. KVM derives some of them from the others, and takes no value for those.
pub(super) fn keeps_msr(index: u32, reset: bool) -> bool {
    matches!(index, 0x481..=0x484 | 0x487 | 0x489) || reset && VMX_CAPABILITIES.contains(&index)
}

fn stated_bytes(state: &[u8]) -> Option<usize> {
    usize::try_from(u32::from_ne_bytes(state.get(SIZE)?.try_into().ok()?)).ok()
}

pub(super) fn save(vcpu: &VcpuFd) -> io::Result<Vec<u8>> {
    let mut state = vec![0_u8; STATE_BYTES_MAX as usize];
    state[SIZE].copy_from_slice(&STATE_BYTES_MAX.to_ne_bytes());
    // SAFETY: the kernel writes no more than the size in the header, which is that of the buffer.
    if unsafe { ioctl_with_mut_ptr(vcpu, KVM_GET_NESTED_STATE(), state.as_mut_ptr()) } < 0 {
        return Err(io::Error::last_os_error());
    }
    state.truncate(stated_bytes(&state).unwrap_or(0));
    Ok(state)
}

fn check(state: &[u8]) -> io::Result<()> {
    if state.len() >= HEADER_BYTES && stated_bytes(state) == Some(state.len()) {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, "its length differs from that in its header"))
}

pub(super) fn restore(vcpu: &VcpuFd, state: &[u8]) -> io::Result<()> {
    check(state)?;
    // SAFETY: the kernel reads the header and no more than the size in it, which was checked.
    if unsafe { ioctl_with_ptr(vcpu, KVM_SET_NESTED_STATE(), state.as_ptr()) } < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_the_kernels() {
        assert_eq!([KVM_GET_NESTED_STATE(), KVM_SET_NESTED_STATE()], [0xc080_aebe, 0x4080_aebf]);
    }

    #[test]
    fn a_state_is_as_long_as_its_header_says() {
        let state = |bytes: usize, stated: u32| {
            let mut state = vec![0; bytes];
            state[SIZE].copy_from_slice(&stated.to_ne_bytes());
            check(&state).is_ok()
        };
        assert!(state(128, 128) && state(4224, 4224));
        assert!(!state(128, 4224) && !state(8, 8) && check(&[]).is_err());
    }
}
