//! The kernel's side of VFIO: a type 1 container, its groups, and a device's regions and interrupts.

use std::ffi::{CString, c_void};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, RawFd};
use std::os::unix::fs::FileExt;

use kvm_bindings::{
    KVM_DEV_VFIO_GROUP, KVM_DEV_VFIO_GROUP_ADD, kvm_create_device, kvm_device_attr,
    kvm_device_type_KVM_DEV_TYPE_VFIO,
};
use kvm_ioctls::{DeviceFd, VmFd};
use vfio_bindings::bindings::vfio::{
    VFIO_DMA_MAP_FLAG_READ, VFIO_DMA_MAP_FLAG_WRITE, VFIO_GROUP_FLAGS_VIABLE,
    VFIO_IRQ_SET_ACTION_TRIGGER, VFIO_IRQ_SET_DATA_EVENTFD, VFIO_IRQ_SET_DATA_NONE,
    VFIO_REGION_INFO_FLAG_MMAP, VFIO_TYPE1v2_IOMMU, vfio_group_status, vfio_iommu_type1_dma_map,
    vfio_region_info,
};
use vm_memory::{GuestMemoryBackend, GuestMemoryRegion};

use super::{VfioConfig, VfioGroup};
use crate::memory::GuestMemory;

// linux/vfio.h
const SET_IOMMU: libc::c_ulong = 0x3b66;
const GROUP_GET_STATUS: libc::c_ulong = 0x3b67;
const GROUP_SET_CONTAINER: libc::c_ulong = 0x3b68;
const GROUP_GET_DEVICE_FD: libc::c_ulong = 0x3b6a;
pub(super) const DEVICE_GET_REGION_INFO: libc::c_ulong = 0x3b6c;
const DEVICE_SET_IRQS: libc::c_ulong = 0x3b6e;
const DEVICE_RESET: libc::c_ulong = 0x3b6f;
const IOMMU_MAP_DMA: libc::c_ulong = 0x3b71;

/// The ioctls of VFIO that a machine makes after it was created.
pub const IOCTLS: [u64; 2] = [DEVICE_SET_IRQS, DEVICE_RESET];

/// `VFIO_DEVICE_PCI_HOT_RESET`, which a machine also makes after it was created. On a container, the
/// same number maps memory for DMA. A machine therefore closes its container while it is created.
pub const BUS_RESET_IOCTL: u64 = 0x3b71;

/// The region of configuration space. Those from 0 to 5 are the BARs, and 6 is the option ROM.
pub(super) const CONFIG: usize = 7;

/// # Safety
/// `argument` is what `request` takes, and valid for the size that it declares.
pub(super) unsafe fn ioctl(
    file: &File,
    request: libc::c_ulong,
    argument: *mut c_void,
) -> io::Result<i32> {
    // SAFETY: by the caller's promise.
    match unsafe { libc::ioctl(file.as_raw_fd(), request, argument) } {
        -1 => Err(io::Error::last_os_error()),
        answer => Ok(answer),
    }
}

fn size<T>() -> u32 {
    u32::try_from(size_of::<T>()).unwrap_or_default()
}

fn explained(what: impl std::fmt::Display) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::other(format!("{what}: {error}"))
}

/// Puts the groups into the container, and lets their devices reach the guest's RAM and nothing else.
/// Below 4 GiB, they reach only what is below `low_end`.
pub(super) fn set_up(config: &VfioConfig, ram: &GuestMemory, low_end: u64) -> io::Result<()> {
    for group in &config.groups {
        let device = group.devices.first().map_or("a device", |(_, address)| address.as_str());
        let mut status = vfio_group_status { argsz: size::<vfio_group_status>(), flags: 0 };
        // SAFETY: it takes this struct.
        unsafe { ioctl(&group.file, GROUP_GET_STATUS, (&raw mut status).cast()) }?;
        if status.flags & VFIO_GROUP_FLAGS_VIABLE == 0 {
            let why = format!("the host uses another device in the IOMMU group of {device}");
            return Err(io::Error::other(why));
        }
        let mut container = config.container.as_raw_fd();
        // SAFETY: it takes a pointer to a descriptor.
        unsafe { ioctl(&group.file, GROUP_SET_CONTAINER, (&raw mut container).cast()) }
            .map_err(explained(device))?;
    }
    let kind = std::ptr::without_provenance_mut(VFIO_TYPE1v2_IOMMU as usize);
    // SAFETY: it takes a number.
    unsafe { ioctl(&config.container, SET_IOMMU, kind) }.map_err(explained(
        "the IOMMU is unusable (it needs interrupt remapping and the module vfio_iommu_type1; see \
         `dmesg`)",
    ))?;
    for region in ram.iter() {
        let iova = region.start_addr().0;
        let most = if iova < 1 << 32 { low_end.saturating_sub(iova) } else { u64::MAX };
        if most == 0 {
            continue;
        }
        let mut map = vfio_iommu_type1_dma_map {
            argsz: size::<vfio_iommu_type1_dma_map>(),
            flags: VFIO_DMA_MAP_FLAG_READ | VFIO_DMA_MAP_FLAG_WRITE,
            vaddr: region.as_ptr() as u64,
            iova,
            size: region.len().min(most),
        };
        // SAFETY: it takes this struct. The memory is the guest's, and the kernel pins its pages.
        unsafe { ioctl(&config.container, IOMMU_MAP_DMA, (&raw mut map).cast()) }.map_err(
            explained("cannot pin the VM's memory (it must be free, and within the IOMMU's reach)"),
        )?;
    }
    Ok(())
}

/// Tells KVM of the groups, for as long as the result is open. If their DMA bypasses the CPU's
/// caches, KVM then honours the guest's memory types and cache flushes. The groups must be in their
/// container, and none of their devices open.
pub(super) fn register_with_kvm(vm: &VmFd, groups: &[VfioGroup]) -> io::Result<DeviceFd> {
    let failed = |error: kvm_ioctls::Error| {
        io::Error::other(format!("KVM refuses the IOMMU group (it needs CONFIG_KVM_VFIO): {error}"))
    };
    let mut request =
        kvm_create_device { type_: kvm_device_type_KVM_DEV_TYPE_VFIO, fd: 0, flags: 0 };
    let device = vm.create_device(&mut request).map_err(failed)?;
    for group in groups {
        let descriptor = group.file.as_raw_fd();
        let attribute = kvm_device_attr {
            flags: 0,
            group: KVM_DEV_VFIO_GROUP,
            attr: KVM_DEV_VFIO_GROUP_ADD.into(),
            addr: (&raw const descriptor).expose_provenance() as u64,
        };
        device.set_device_attr(&attribute).map_err(failed)?;
    }
    Ok(device)
}

/// A part of a device's file.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Region {
    pub(super) offset: u64,
    pub(super) bytes: u64,
    pub(super) is_mappable: bool,
}

#[derive(Debug)]
pub(super) struct HostFunction {
    pub(super) address: String,
    pub(super) file: File,
    pub(super) regions: [Region; CONFIG + 1],
}

impl HostFunction {
    /// Opening resets the device.
    pub(super) fn open(group: &File, address: &str) -> io::Result<Self> {
        let name = CString::new(address)?;
        // SAFETY: it only reads a string.
        let opened = unsafe { ioctl(group, GROUP_GET_DEVICE_FD, name.as_ptr().cast_mut().cast()) };
        let descriptor = opened.map_err(explained(address))?;
        // SAFETY: the descriptor is new, and nothing else owns it.
        let file = unsafe { File::from_raw_fd(descriptor) };
        let mut regions = [Region::default(); CONFIG + 1];
        for (index, region) in (0..).zip(&mut regions) {
            let argsz = size::<vfio_region_info>();
            let mut info = vfio_region_info { argsz, index, ..Default::default() };
            // SAFETY: it takes this struct, and appends nothing beyond `argsz`.
            unsafe { ioctl(&file, DEVICE_GET_REGION_INFO, (&raw mut info).cast()) }
                .map_err(explained(address))?;
            let is_mappable = info.flags & VFIO_REGION_INFO_FLAG_MMAP != 0;
            *region = Region { offset: info.offset, bytes: info.size, is_mappable };
        }
        Ok(Self { address: address.to_owned(), file, regions })
    }

    fn position(&self, region: usize, offset: u64, length: usize) -> Option<u64> {
        let region = self.regions.get(region)?;
        (offset.checked_add(length as u64)? <= region.bytes).then(|| region.offset + offset)
    }

    /// An access that fails reads as all ones, as on a bus.
    pub(super) fn read(&self, region: usize, offset: u64, data: &mut [u8]) {
        let position = self.position(region, offset, data.len());
        if position.is_none_or(|at| self.file.read_exact_at(data, at).is_err()) {
            data.fill(0xff);
        }
    }

    pub(super) fn write(&self, region: usize, offset: u64, data: &[u8]) {
        if let Some(at) = self.position(region, offset, data.len()) {
            let _ = self.file.write_all_at(data, at);
        }
    }

    pub(super) fn config_word(&self, offset: usize) -> u32 {
        let mut data = [0; 4];
        self.read(CONFIG, offset as u64, &mut data);
        u32::from_le_bytes(data)
    }

    pub(super) fn reset(&self) -> io::Result<()> {
        // SAFETY: it takes nothing.
        unsafe { ioctl(&self.file, DEVICE_RESET, std::ptr::null_mut()) }.map(drop)
    }

    /// Resets all functions on its bus of the host. `groups` are their IOMMU groups.
    pub(super) fn reset_bus(&self, groups: &[RawFd]) -> io::Result<()> {
        let count = u32::try_from(groups.len()).map_err(io::Error::other)?;
        // `struct vfio_pci_hot_reset`: argsz, flags, count, group_fds.
        let mut words = vec![4 * (3 + count), 0, count];
        words.extend(groups.iter().map(|group| group.cast_unsigned()));
        // SAFETY: `words` is that struct, of `argsz` bytes.
        unsafe { ioctl(&self.file, BUS_RESET_IOCTL, words.as_mut_ptr().cast()) }.map(drop)
    }

    /// Connects eventfds to the interrupts of kind `index`. If the host has too few vectors, nothing
    /// changes and their number is returned; otherwise 0.
    pub(super) fn set_irqs(&self, index: u32, action: u32, events: &[RawFd]) -> io::Result<usize> {
        let count = u32::try_from(events.len()).map_err(io::Error::other)?;
        let data = if count == 0 { VFIO_IRQ_SET_DATA_NONE } else { VFIO_IRQ_SET_DATA_EVENTFD };
        // `struct vfio_irq_set`: argsz, flags, index, start, count, data.
        let mut words = vec![4 * (5 + count), data | action, index, 0, count];
        words.extend(events.iter().map(|event| event.cast_unsigned()));
        // SAFETY: `words` is that struct, of `argsz` bytes.
        let answer = unsafe { ioctl(&self.file, DEVICE_SET_IRQS, words.as_mut_ptr().cast()) }?;
        Ok(usize::try_from(answer).unwrap_or_default())
    }

    pub(super) fn disable_irqs(&self, index: u32) {
        // It fails only if they are not enabled.
        let _ = self.set_irqs(index, VFIO_IRQ_SET_ACTION_TRIGGER, &[]);
    }
}
