//! Why a machine cannot do what it is asked.

use std::io;

use super::VcpuCount;
use crate::boot::{BootError, RegistersError};
use crate::bus::RangeTaken;
use crate::cpuid::CpuidError;
use crate::memory::MemoryError;
use crate::memory::dirty::DirtyError;
use crate::pci::PciError;
use crate::state::StateError;
use crate::vcpu::{PauseTimeout, VcpuStateError};
use crate::virtio::ImageError;

/// Why a machine cannot do what it is asked.
#[derive(Debug, thiserror::Error)]
pub enum MachineError {
    /// A number of vCPUs that cannot be.
    #[error(
        "a VM cannot have {0} vCPUs: 1 to {max}, or up to {large} on `q35-2` without vCPU hot-plug",
        max = super::VCPUS_MAX,
        large = super::LARGE_VCPUS_MAX
    )]
    Vcpus(u8),
    /// More vCPUs than a machine that runs can be given.
    #[error(
        "the VM was started with room for {possible} vCPUs and cannot have {wanted}: stop it and \
         start it again with more"
    )]
    VcpuRoom {
        /// So many in all.
        wanted: u8,
        /// So many it can have.
        possible: u8,
    },
    /// More memory than a machine that runs can be given, or less than it can have.
    #[error(
        "the VM was started with {least} bytes of memory and a maximum of {most}, and cannot be \
         resized to {wanted}: stop it and start it again with that size"
    )]
    MemoryRoom {
        /// So many bytes in all.
        wanted: u64,
        /// What it has at least.
        least: u64,
        /// What it can have.
        most: u64,
    },
    /// Memory.
    #[error("cannot create the VM's memory")]
    Memory(#[from] MemoryError),
    /// KVM.
    #[error("KVM cannot {what}")]
    Kvm {
        /// What was tried.
        what: &'static str,
        /// What the ioctl said.
        #[source]
        source: kvm_ioctls::Error,
    },
    /// The operating system.
    #[error("cannot {what}")]
    Os {
        /// What was tried.
        what: &'static str,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// Two devices at one address.
    #[error("two devices of the machine are at the same address")]
    Layout(#[from] RangeTaken),
    /// The CPU model.
    #[error("cannot create the VM's CPU model")]
    Cpuid(#[from] CpuidError),
    /// Boot images.
    #[error("the VM cannot boot")]
    Boot(#[from] BootError),
    /// The firmware's variables.
    #[error("the VM's UEFI variables cannot be used")]
    Variables(#[from] ImageError),
    /// Boot registers.
    #[error("the VM cannot boot")]
    Registers(#[from] RegistersError),
    /// Dirty page tracking.
    #[error("dirty pages cannot be tracked")]
    Dirty(#[from] DirtyError),
    /// vCPUs.
    #[error("the VM cannot be paused")]
    Pause(#[from] PauseTimeout),
    /// vCPU state.
    #[error("the state of vCPU {index} cannot be used")]
    Vcpu {
        /// Which.
        index: usize,
        /// Why.
        #[source]
        source: VcpuStateError,
    },
    /// Saved state.
    #[error("the saved state cannot be used")]
    State(#[from] StateError),
    /// Saved on a different machine.
    #[error(
        "the saved state is from a VM with {saved_vcpus} and {saved_memory} bytes of memory, but \
         this VM has {vcpus} and {memory}: use the same configuration"
    )]
    OtherShape {
        /// vCPUs in the state.
        saved_vcpus: VcpuCount,
        /// Memory in the state.
        saved_memory: u64,
        /// vCPUs here.
        vcpus: VcpuCount,
        /// Memory here.
        memory: u64,
    },
    /// Wrong moment.
    #[error("the VM is {is}; for this operation it must be {wanted}")]
    WrongState {
        /// What it is.
        is: super::RunState,
        /// What it must be.
        wanted: &'static str,
    },
    /// PCI devices.
    #[error("a PCI device failed")]
    Pci(#[from] PciError),
    /// A saved VM's files.
    #[error("the saved VM cannot be {action}")]
    Saved {
        /// "written" or "read".
        action: &'static str,
        /// Why.
        #[source]
        source: io::Error,
    },
}

impl MachineError {
    /// Whether another process has one of the machine's images locked.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        let image = match self {
            Self::Pci(PciError::Image(error)) | Self::Variables(error) => error,
            _ => return false,
        };
        matches!(image, ImageError::InUse { .. })
    }
}

pub(super) fn kvm(what: &'static str) -> impl FnOnce(kvm_ioctls::Error) -> MachineError {
    move |source| MachineError::Kvm { what, source }
}

pub(super) fn os(what: &'static str) -> impl FnOnce(io::Error) -> MachineError {
    move |source| MachineError::Os { what, source }
}
