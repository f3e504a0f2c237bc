//! The one guest memory type. KVM's dirty log does not see the VMM's own writes; the bitmap that
//! vm-memory keeps does. Both are merged when dirty pages are taken, with what the kernel's own devices wrote.
//!
//! Invariant: every byte that a guest can write lies in a region of [`GuestMemory`], so that a
//! migration that copies all regions has copied all memory.

pub mod dirty;
pub mod fault;
pub mod hotplug;
mod kernel_writes;
pub mod layout;
mod unused;

pub use kernel_writes::KernelWrites;
pub(crate) use unused::{discard, release};

use vm_memory::{GuestAddress, GuestMemoryBackend, GuestMemoryRegion};

/// Guest memory with a dirty bitmap (one bit a page) of the VMM's own writes.
pub type GuestMemory = vm_memory::GuestMemoryMmap<vm_memory::bitmap::AtomicBitmap>;

/// Bytes in a page: the unit of dirty tracking and of migration.
pub const PAGE_SIZE: u64 = 4096;

/// Why guest memory cannot be made.
#[derive(Debug, thiserror::Error)]
pub enum MemoryError {
    /// The size is not one that a VM can have.
    #[error(
        "a VM cannot have {0} bytes of memory: it must be a multiple of 4096 and at least {min}",
        min = layout::MIN_MEMORY
    )]
    Size(u64),
    /// The firmware image does not fit.
    #[error(
        "a firmware image of {0} bytes cannot be mapped: it must be a multiple of 4096 and at \
         most {max} bytes",
        max = layout::MAX_FIRMWARE
    )]
    Firmware(u64),
    /// The firmware's variables do not fit it.
    #[error(
        "firmware of {firmware_bytes} bytes cannot have its variables in {variables_bytes}: they are of another \
         build; give the VM the firmware that they were made for, or begin with new ones"
    )]
    Variables {
        /// Bytes of the firmware.
        firmware_bytes: u64,
        /// Bytes of the image with the variables.
        variables_bytes: u64,
    },
    /// The host did not give the address space.
    #[error("cannot map {bytes} bytes of guest memory")]
    Map {
        /// Bytes asked for.
        bytes: u64,
        /// What mmap said.
        #[source]
        source: vm_memory::mmap::FromRangesError,
    },
}

/// Maps the memory of a VM: RAM below and above the hole for devices, and, if there is a flat
/// firmware image, `firmware_bytes` that end at 4 GiB. Nothing is touched, so it costs nothing yet.
///
/// # Errors
/// [`MemoryError`] if a size is impossible or the host refuses.
pub fn create(memory_bytes: u64, firmware_bytes: u64) -> Result<GuestMemory, MemoryError> {
    let mut ranges = Vec::new();
    for (start, length) in layout::ram_ranges(memory_bytes)? {
        ranges.push((GuestAddress(start), to_usize(length, memory_bytes)?));
    }
    if let Some((start, length)) = layout::firmware_range(firmware_bytes)? {
        let length = usize::try_from(length).map_err(|_| MemoryError::Firmware(firmware_bytes))?;
        ranges.push((GuestAddress(start), length));
    }
    ranges.sort_unstable_by_key(|(start, _)| start.0);
    let memory = GuestMemory::from_ranges(&ranges).map_err(|source| MemoryError::Map {
        bytes: memory_bytes.saturating_add(firmware_bytes),
        source,
    })?;
    prefer_huge_pages(&memory);
    Ok(memory)
}

/// Asks for transparent huge pages, which many hosts give only on request: fewer faults while the memory is
/// filled, and shorter walks for the guest. A kernel without them refuses, and nothing is lost. None is made before it is
/// needed, at the target of a migration either: only the source knows what its guest has ever used, and the threads that
/// receive it make it side by side, as fast as with one more ahead of them (`tests/bench prefault`).
fn prefer_huge_pages(memory: &GuestMemory) {
    for region in memory.iter() {
        let length = usize::try_from(region.len()).unwrap_or(0);
        // SAFETY: the range is this region's own mapping, which lives for as long as `memory`; the advice
        // changes the size of its pages and nothing that is in them.
        unsafe { libc::madvise(region.as_ptr().cast(), length, libc::MADV_HUGEPAGE) };
    }
}

fn to_usize(length: u64, memory_bytes: u64) -> Result<usize, MemoryError> {
    usize::try_from(length).map_err(|_| MemoryError::Size(memory_bytes))
}
