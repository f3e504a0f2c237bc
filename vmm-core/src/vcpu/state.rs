//! The complete state of a vCPU, and the order in which it is read and written.
//!
//! Order when reading: mp_state first (reading it makes KVM act on a pending INIT or SIPI; an INIT
//! that is still among the events would be acted on a second time, without its SIPI), then events
//! (reading them may write a pending exception's payload to CR2 or DR6), then the registers.
//!
//! Order when writing: CPUID, TSC frequency, SREGS, REGS, XCRS, XSAVE, LAPIC, MSRs with the TSC
//! first and TSC_DEADLINE last (it is dropped if the LAPIC's timer is not yet in that mode; a 0
//! stays a 0: no timer was armed), debug registers, events, mp_state. Nested state comes last: KVM
//! checks it against EFER, the VMX capabilities and system management mode.
//!
//! The offsets between the vCPUs' TSCs are kept exactly, see [`VcpuState::restore_tsc_offset`].

use std::io;

use kvm_bindings::{
    KVM_MP_STATE_INIT_RECEIVED, Msrs, kvm_debugregs, kvm_lapic_state, kvm_mp_state, kvm_msr_entry,
    kvm_regs, kvm_sregs, kvm_vcpu_events, kvm_xcrs,
};
use kvm_ioctls::{Kvm, VcpuFd};
use serde::{Deserialize, Serialize};

use super::{hyperv, msr, nested};
use crate::cpuid::{CpuidError, CpuidList};
use crate::kvm_ext;

const MSR_TSC: u32 = 0x10;
const MSR_TSC_DEADLINE: u32 = 0x6e0;
/// Names of the KVM clock before 0x4b564d00; the same values as the new ones.
const MSR_OLD_KVMCLOCK: [u32; 2] = [0x11, 0x12];
/// KVM's own MSRs: clock, steal time, asynchronous page faults, ... They have their numbers in turn, and there are nine
/// (Documentation/virt/kvm/x86/msr.rst).
const MSR_KVM: std::ops::RangeInclusive<u32> = 0x4b56_4d00..=0x4b56_4d0f;
/// Where KVM tells a guest that a page is not there yet, and that it need not signal the end of an interrupt. One that is not
/// told waits for the page, and signals it.
const MSR_KVM_HINTS: [u32; 2] = [0x4b56_4d02, 0x4b56_4d04];
/// The memory types that firmware sets (MTRRs), which KVM's list leaves out.
const MSR_MEMORY_TYPES: [std::ops::RangeInclusive<u32>; 5] =
    [0x200..=0x20f, 0x250..=0x250, 0x258..=0x259, 0x268..=0x26f, 0x2ff..=0x2ff];
/// Long mode is active.
const EFER_LMA: u64 = 1 << 10;
/// TSC rates that differ by no more count as equal: NTP corrects a clock by this much.
const TSC_TOLERANCE_PPM: u64 = 500;
/// MSRs in one ioctl.
const BATCH: usize = 128;
/// Most MSRs that a saved state may have.
const MSRS_MAX: usize = 4096;

/// Why a vCPU's state cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum VcpuStateError {
    /// One part failed.
    #[error("cannot {action} the {what} of a vCPU")]
    Part {
        /// "save" or "restore".
        action: &'static str,
        /// Which part.
        what: &'static str,
        /// What the ioctl said.
        #[source]
        source: io::Error,
    },
    /// An MSR that this host does not take.
    #[error(
        "this host's KVM refuses MSR {index:#x} = {value:#x}: the VM needs a CPU model that both \
         hosts have"
    )]
    Msr {
        /// Which one.
        index: u32,
        /// The saved value.
        value: u64,
    },
    /// The CPU model.
    #[error("the CPU model cannot be set")]
    Cpuid(#[from] CpuidError),
    /// Nonsense.
    #[error("the saved state of a vCPU has {0} MSRs, more than there can be")]
    TooManyMsrs(usize),
}

fn part<E: Into<io::Error>>(
    action: &'static str,
    what: &'static str,
) -> impl FnOnce(E) -> VcpuStateError {
    move |source| VcpuStateError::Part { action, what, source: source.into() }
}

/// Which MSRs are saved: those of KVM's list that can be read on this host.
#[derive(Debug, Clone, Default)]
pub struct MsrIndices(Vec<u32>);

impl MsrIndices {
    /// Finds out with a vCPU that has its CPUID.
    ///
    /// # Errors
    /// [`VcpuStateError::Part`] if KVM does not list its MSRs, or reads none.
    pub fn probe(kvm: &Kvm, vcpu: &VcpuFd) -> Result<Self, VcpuStateError> {
        let list = kvm.get_msr_index_list().map_err(part("save", "list of MSRs"))?;
        let mut indices: Vec<u32> = list.as_slice().to_vec();
        indices.extend(MSR_KVM);
        indices.extend(MSR_MEMORY_TYPES.into_iter().flatten());
        indices.retain(|index| !MSR_OLD_KVMCLOCK.contains(index));
        indices.sort_unstable_by_key(|index| msr_order(*index));
        indices.dedup();
        let readable = get_msrs(vcpu, &Self(indices))?;
        Ok(Self(readable.into_iter().map(|(index, _)| index).collect()))
    }

    /// These, and those that only a vCPU with this CPUID has.
    fn for_cpu(&self, cpuid: &CpuidList) -> Self {
        let mut indices = self.0.clone();
        if cpuid.has_hyperv() {
            indices.extend(hyperv::SYNIC_MSRS.into_iter().flatten());
            indices.sort_unstable_by_key(|index| msr_order(*index));
            indices.dedup();
        }
        Self(indices)
    }
}

/// The TSC first, its deadline last.
fn msr_order(index: u32) -> (u8, u32) {
    match index {
        MSR_TSC => (0, index),
        MSR_TSC_DEADLINE => (2, index),
        _ => (1, index),
    }
}

/// All state of a vCPU.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct VcpuState {
    cpuid: CpuidList,
    tsc_khz: Option<u32>,
    tsc_offset: Option<u64>,
    events: kvm_vcpu_events,
    mp_state: kvm_mp_state,
    regs: kvm_regs,
    sregs: kvm_sregs,
    xcrs: Option<kvm_xcrs>,
    xsave: Vec<u8>,
    lapic: kvm_lapic_state,
    msrs: Vec<(u32, u64)>,
    debug_regs: kvm_debugregs,
    /// Of a vCPU with VMX or SVM. It is saved in a section of its own.
    #[serde(skip)]
    pub(crate) nested: Option<Vec<u8>>,
}

impl VcpuState {
    /// Reads the state of a vCPU that is not in the guest. `cpuid` is what it was given,
    /// `xsave_size` what KVM_CAP_XSAVE2 says.
    ///
    /// # Errors
    /// [`VcpuStateError::Part`] with what failed.
    pub fn save(
        vcpu: &VcpuFd,
        cpuid: &CpuidList,
        indices: &MsrIndices,
        xsave_size: usize,
    ) -> Result<Self, VcpuStateError> {
        let failed = |what| move |source: kvm_ioctls::Error| part("save", what)(source);
        let mp_state = vcpu.get_mp_state().map_err(failed("run state"))?;
        let events = vcpu.get_vcpu_events().map_err(failed("events"))?;
        let regs = vcpu.get_regs().map_err(failed("registers"))?;
        let sregs = vcpu.get_sregs().map_err(failed("system registers"))?;
        let debug_regs = vcpu.get_debug_regs().map_err(failed("debug registers"))?;
        // A host without XSAVE has none, and takes none.
        let xcrs = vcpu.get_xcrs().ok().filter(|xcrs| xcrs.nr_xcrs > 0);
        let xsave = kvm_ext::get_xsave(vcpu, xsave_size).map_err(part("save", "XSAVE area"))?;
        let lapic = vcpu.get_lapic().map_err(failed("local APIC"))?;
        let msrs = get_msrs(vcpu, &indices.for_cpu(cpuid))?;
        let nested = cpuid.has_nested().then(|| nested::save(vcpu));
        let nested = nested.transpose().map_err(part("save", "nested state"))?;
        let tsc_offset = kvm_ext::tsc_offset(vcpu).map_err(part("save", "TSC offset"))?;
        let tsc_khz = vcpu.get_tsc_khz().ok();
        let cpuid = cpuid.clone();
        Ok(Self {
            cpuid,
            tsc_khz,
            tsc_offset,
            events,
            mp_state,
            regs,
            sregs,
            xcrs,
            xsave,
            lapic,
            msrs,
            debug_regs,
            nested,
        })
    }

    /// The CPU model that the vCPU had.
    #[must_use]
    pub fn cpuid(&self) -> &CpuidList {
        &self.cpuid
    }

    /// Writes the state to a vCPU that has not run yet, or, with `reset`, to one that has and keeps
    /// its CPUID (KVM takes no other then).
    ///
    /// # Errors
    /// [`VcpuStateError`] with what this host refuses; the vCPU is not usable then.
    pub fn restore(
        &self,
        vcpu: &VcpuFd,
        xsave_size: usize,
        reset: bool,
    ) -> Result<(), VcpuStateError> {
        let failed = |what| move |source: kvm_ioctls::Error| part("restore", what)(source);
        if !reset {
            let cpuid = self.cpuid.to_kvm()?;
            vcpu.set_cpuid2(&cpuid).map_err(failed("CPUID"))?;
            // Logged, and no reason to lose the VM: earlier releases showed every guest an invariant TSC.
            let _ = set_tsc_frequency(vcpu, self.tsc_khz);
            if self.cpuid.has_hyperv() {
                hyperv::enable(vcpu)?;
            }
        } else {
            // An SMI that the vCPU has not seen yet would outlive the reset. Reading makes it an event, which is replaced below.
            vcpu.get_vcpu_events().map_err(failed("events"))?;
            // KVM refuses the power-on registers until the vCPU has left VMX operation.
            self.restore_nested(vcpu)?;
        }
        vcpu.set_sregs(&self.valid_sregs()).map_err(failed("system registers"))?;
        vcpu.set_regs(&self.regs).map_err(failed("registers"))?;
        if let Some(xcrs) = &self.xcrs {
            vcpu.set_xcrs(xcrs).map_err(failed("extended control registers"))?;
        }
        kvm_ext::set_xsave(vcpu, xsave_size, &self.xsave).map_err(part("restore", "XSAVE area"))?;
        vcpu.set_lapic(&self.lapic).map_err(failed("local APIC"))?;
        self.restore_msrs(vcpu, reset)?;
        vcpu.set_debug_regs(&self.debug_regs).map_err(failed("debug registers"))?;
        vcpu.set_vcpu_events(&self.valid_events()).map_err(failed("events"))?;
        vcpu.set_mp_state(self.mp_state).map_err(failed("run state"))?;
        self.restore_nested(vcpu)
    }

    fn restore_nested(&self, vcpu: &VcpuFd) -> Result<(), VcpuStateError> {
        let Some(state) = &self.nested else { return Ok(()) };
        nested::restore(vcpu, state).map_err(part("restore", "nested state"))
    }

    /// The state for a VM without memory, in which KVM refuses the pages of Hyper-V.
    pub(crate) fn without_hyperv_msrs(mut self) -> Self {
        self.msrs.retain(|(index, _)| !hyperv::MSRS.contains(index));
        self
    }

    /// Outside long mode a guest can load a code segment with the bit L, which means nothing there. KVM reports it, but
    /// does not take it.
    fn valid_sregs(&self) -> kvm_sregs {
        let mut sregs = self.sregs;
        if sregs.efer & EFER_LMA == 0 {
            sregs.cs.l = 0;
        }
        sregs
    }

    /// A guest can send an SMI to a vCPU that waits for its SIPI. KVM reports both, but does not take them together. The
    /// SMI is dropped: firmware does not wait for such a vCPU for long.
    fn valid_events(&self) -> kvm_vcpu_events {
        let mut events = self.events;
        if self.mp_state.mp_state == KVM_MP_STATE_INIT_RECEIVED {
            events.smi.pending = 0;
        }
        events
    }

    /// The state as that of a vCPU that joins others: whenever it is restored, its TSC goes on with theirs. KVM sees to
    /// that where 0 is written. The Hyper-V MSRs that all vCPUs share are left to the first one.
    #[must_use]
    pub fn joining(mut self) -> Self {
        let tsc = self.msrs.iter_mut().filter(|(index, _)| *index == MSR_TSC);
        tsc.for_each(|(_, value)| *value = 0);
        self.msrs.retain(|(index, _)| !hyperv::is_shared(*index));
        self
    }

    fn restore_msrs(&self, vcpu: &VcpuFd, reset: bool) -> Result<(), VcpuStateError> {
        if self.msrs.len() > MSRS_MAX {
            return Err(VcpuStateError::TooManyMsrs(self.msrs.len()));
        }
        let mut ordered = self.msrs.clone();
        // There is no PMU for the first to describe. The second belongs to the CPU model, which a
        // reset keeps.
        ordered.retain(|(index, _)| {
            *index != msr::PERF_CAPABILITIES && !(reset && *index == msr::ARCH_CAPABILITIES)
        });
        ordered.retain(|(index, _)| !nested::keeps_msr(*index, reset));
        ordered.sort_by_key(|(index, _)| msr_order(*index));
        let mut rest = ordered.as_slice();
        while !rest.is_empty() {
            let batch = &rest[..rest.len().min(BATCH)];
            let entries: Vec<kvm_msr_entry> = batch
                .iter()
                .map(|(index, data)| kvm_msr_entry {
                    index: *index,
                    data: *data,
                    ..Default::default()
                })
                .collect();
            let msrs = Msrs::from_entries(&entries)
                .map_err(|_| VcpuStateError::TooManyMsrs(entries.len()))?;
            let done = vcpu.set_msrs(&msrs).map_err(part("restore", "MSRs"))?.min(batch.len());
            rest = &rest[done..];
            if let (true, Some(((index, value), after))) = (done < batch.len(), rest.split_first())
            {
                skip_msr(vcpu, *index, *value)?;
                rest = after;
            }
        }
        Ok(())
    }

    /// Makes the TSC of this vCPU differ from the first one's by as much as when they were saved:
    /// usually by nothing. Call it for all vCPUs after all were restored.
    ///
    /// # Errors
    /// [`VcpuStateError::Part`].
    pub fn restore_tsc_offset(
        &self,
        vcpu: &VcpuFd,
        first_saved: &Self,
        first: &VcpuFd,
    ) -> Result<(), VcpuStateError> {
        let failed = part("restore", "TSC offset");
        let now = kvm_ext::tsc_offset(first).map_err(part("restore", "TSC offset"))?;
        let (Some(now), Some(own), Some(base)) = (now, self.tsc_offset, first_saved.tsc_offset)
        else {
            return Ok(());
        };
        kvm_ext::set_tsc_offset(vcpu, now.wrapping_add(own.wrapping_sub(base))).map_err(failed)
    }

    /// Whether a new vCPU can run at the TSC rate that this one's guest relies on.
    pub(crate) fn try_tsc_rate(&self, vcpu: &VcpuFd) -> Result<(), VcpuStateError> {
        restore_tsc_frequency(vcpu, self.tsc_khz, &self.cpuid)
    }
}

/// A guest without an invariant TSC keeps time by kvm-clock, which follows each host's rate. A guest
/// with one needs the rate that it has calibrated.
fn restore_tsc_frequency(
    vcpu: &VcpuFd,
    wanted: Option<u32>,
    cpuid: &CpuidList,
) -> Result<(), VcpuStateError> {
    match set_tsc_frequency(vcpu, wanted) {
        Err(error) if cpuid.has_invariant_tsc() => Err(error),
        _ => Ok(()),
    }
}

/// Without TSC scaling, KVM refuses a rate below the host's (`set_tsc_khz`).
fn set_tsc_frequency(vcpu: &VcpuFd, wanted: Option<u32>) -> Result<(), VcpuStateError> {
    let (Some(guest_khz), Ok(host_khz)) = (wanted, vcpu.get_tsc_khz()) else { return Ok(()) };
    if guest_khz == host_khz
        || vcpu.set_tsc_khz(guest_khz).is_ok()
        || is_same_rate(guest_khz, host_khz)
    {
        return Ok(());
    }
    tracing::warn!(guest_khz, host_khz, "this host cannot run the TSC at the guest's rate");
    let source = io::Error::other(format!(
        "the guest keeps time by a {guest_khz} kHz TSC, and this host cannot scale its {host_khz} kHz \
         TSC to that: choose another node, or stop and start the VM with cpu = \"baseline\""
    ));
    Err(VcpuStateError::Part { action: "restore", what: "TSC rate", source })
}

fn is_same_rate(guest_khz: u32, host_khz: u32) -> bool {
    u64::from(guest_khz.abs_diff(host_khz)) * 1_000_000 <= u64::from(guest_khz) * TSC_TOLERANCE_PPM
}

/// Has the TSC of a vCPU that joins others run as fast as the first one's. To be called before its state is restored:
/// only then do they go on together.
pub fn join_tsc(vcpu: &VcpuFd, first: &VcpuFd) {
    // If this fails, it has failed for the first vCPU too, and both run at the host's rate.
    let _ = set_tsc_frequency(vcpu, first.get_tsc_khz().ok());
}

/// An MSR that cannot be written is no loss if it has the value already, or had none. Nor are [`MSR_KVM_HINTS`], which
/// KVM refuses where they point at memory that came and is gone, or is to go: a guest could keep itself from moving so.
fn skip_msr(vcpu: &VcpuFd, index: u32, value: u64) -> Result<(), VcpuStateError> {
    let current = msr::read(vcpu, index);
    if value == 0 || current == Some(value) || MSR_KVM_HINTS.contains(&index) {
        tracing::debug!(index, value, "MSR not restored: it is not writable");
        return Ok(());
    }
    Err(VcpuStateError::Msr { index, value })
}

fn get_msrs(vcpu: &VcpuFd, indices: &MsrIndices) -> Result<Vec<(u32, u64)>, VcpuStateError> {
    let mut values = Vec::with_capacity(indices.0.len());
    for batch in indices.0.chunks(BATCH) {
        let mut rest = batch;
        while !rest.is_empty() {
            let entries: Vec<kvm_msr_entry> = rest
                .iter()
                .map(|index| kvm_msr_entry { index: *index, ..Default::default() })
                .collect();
            let mut msrs = Msrs::from_entries(&entries)
                .map_err(|_| VcpuStateError::TooManyMsrs(entries.len()))?;
            let done = vcpu.get_msrs(&mut msrs).map_err(part("save", "MSRs"))?.min(rest.len());
            values.extend(msrs.as_slice().iter().take(done).map(|entry| (entry.index, entry.data)));
            // One that could be read when the machine was made and no more is one that the guest
            // gave up; it has no value to keep.
            rest = rest.get(done + 1..).unwrap_or(&[]);
            if done < entries.len() {
                tracing::debug!(index = entries[done].index, "MSR not saved: it cannot be read");
            }
        }
    }
    Ok(values)
}

#[cfg(test)]
#[path = "restore_tests.rs"]
mod restore_tests;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tsc_comes_first_and_its_deadline_last() {
        let mut indices = [MSR_TSC_DEADLINE, 0xc000_0080, 0x4b56_4d01, MSR_TSC, 1];
        indices.sort_unstable_by_key(|index| msr_order(*index));
        assert_eq!(indices, [MSR_TSC, 1, 0x4b56_4d01, 0xc000_0080, MSR_TSC_DEADLINE]);
    }

    #[test]
    fn the_synic_is_saved_between_the_hypercall_page_and_the_timers() {
        let listed = vec![MSR_TSC, 0x4000_0000, 0x4000_0001, 0x4000_00b0, MSR_TSC_DEADLINE];
        let listed = MsrIndices(listed);
        assert_eq!(listed.for_cpu(&CpuidList::default()).0, listed.0);
        let all = listed.for_cpu(&CpuidList::default().with_hyperv()).0;
        assert_eq!(all[2..7], [0x4000_0001, 0x4000_0080, 0x4000_0082, 0x4000_0083, 0x4000_0090]);
        assert_eq!(all[21..24], [0x4000_009f, 0x4000_00b0, 0x4000_00b1]);
        assert_eq!(all[29..], [0x4000_00b7, MSR_TSC_DEADLINE]);
    }
}
