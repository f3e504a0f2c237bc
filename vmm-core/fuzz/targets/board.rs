//! A PCI bus with virtio devices and without KVM.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::num::NonZeroU64;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::{Arc, Mutex};

use libfuzzer_sys::arbitrary::{self, Arbitrary};
use proto::DiskFormat;
use vm_memory::GuestAddress;
use vmm_core::bus::Bus;
use vmm_core::gate::{NO_DEADLINE, WriteGate};
use vmm_core::interrupt::{InterruptError, MsiVector, Platform};
use vmm_core::memory::GuestMemory;
use vmm_core::memory::hotplug::HotplugRegion;
use vmm_core::pc::fake::FakeBoard;
use vmm_core::pc::layout::ECAM_START;
use vmm_core::pc::{Resources, Version};
use vmm_core::pci::{PciLayout, PciRoot};
use vmm_core::virtio::{
    Backing, BalloonControl, BlockConfig, ConsolePort, Image, MemControl, NetConfig, Qcow2Header,
    RateLimits, Tap, VsockHost, no_events,
};
use vmm_sys_util::eventfd::EventFd;

use crate::file;

pub const MEMORY_BYTES: u64 = 1 << 20;
pub const RAW_BYTES: u64 = 64 << 10;
/// It ends within its second cluster.
const QCOW2_BYTES: u64 = (1 << 20) + RAW_BYTES;
/// The legacy interface of a transitional device.
pub const LEGACY_PORT: u64 = 0xc000;
const DISK: &str = "disk";
const MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];
/// Pairs of queues of the network card.
const PAIRS: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Arbitrary)]
pub enum Device {
    RawDisk,
    ReadOnlyDisk,
    Qcow2Disk,
    Cdrom,
    Rng,
    Balloon,
    Console,
    Mem,
    Vsock,
    Nic,
}

/// What is on the bus. One device at a time: to start the threads of all would take longer than all else.
#[derive(Debug, Clone, Copy, Arbitrary)]
pub struct Parts {
    pub device: Device,
    /// Its low bits: 3 is the bus of `q35-2`; otherwise 1 is the chipset of UEFI firmware.
    chipset: u8,
    /// A disk without a driver, in the slot behind the device.
    neighbour: bool,
}

impl Parts {
    fn is_q35(self) -> bool {
        self.chipset % 4 == 3
    }
}

/// Doorbells by address; interrupts go nowhere.
#[derive(Debug, Default)]
pub struct Bells(Mutex<BTreeMap<u64, EventFd>>);

#[derive(Debug)]
struct Vector;

impl MsiVector for Vector {
    fn route(&mut self, _: u64, _: u32) -> Result<(), InterruptError> {
        Ok(())
    }
    fn signal(&self) -> Result<(), InterruptError> {
        Ok(())
    }
}

impl Platform for Bells {
    fn new_vector(&self) -> Result<Box<dyn MsiVector>, InterruptError> {
        Ok(Box::new(Vector))
    }
    fn add_doorbell(&self, address: u64, event: &EventFd) -> Result<(), InterruptError> {
        let event = event.try_clone().map_err(InterruptError::EventFd)?;
        // As KVM does when a guest has put one device on another: EEXIST.
        let taken = InterruptError::Ioeventfd { address, source: kvm_ioctls::Error::new(17) };
        match self.0.lock().unwrap().entry(address) {
            Entry::Vacant(place) => place.insert(event),
            Entry::Occupied(_) => return Err(taken),
        };
        Ok(())
    }
    fn remove_doorbell(&self, address: u64, _: &EventFd) -> Result<(), InterruptError> {
        assert!(self.0.lock().unwrap().remove(&address).is_some(), "no such doorbell");
        Ok(())
    }
}

impl Bells {
    /// Rings one of those there are.
    pub fn ring(&self, number: usize) {
        let bells = self.0.lock().unwrap();
        if let Some(bell) = bells.values().nth(number % bells.len().max(1)) {
            bell.write(1).unwrap();
        }
    }
}

/// The host's end of the device.
pub enum Behind {
    Nothing,
    File(File),
    Balloon(Arc<BalloonControl>),
    Console([Arc<ConsolePort>; 2]),
    Mem(Arc<MemControl>),
    Vsock(Arc<VsockHost>),
    /// Behind each queue of the tap.
    Wires(Vec<UnixDatagram>),
}

/// The bus, and what reaches it.
pub struct Board {
    pub root: PciRoot,
    pub ports: Bus,
    pub mmio: Bus,
    pub memory: GuestMemory,
    pub bells: Arc<Bells>,
    pub gate: WriteGate,
    pub behind: Behind,
    /// Where the device's configuration space is.
    pub configuration: u64,
    pub layout: PciLayout,
    pub parts: Parts,
    ram: GuestMemory,
}

impl Board {
    pub fn new(parts: Parts) -> Self {
        let ram = GuestMemory::from_ranges(&[(GuestAddress(0), MEMORY_BYTES as usize)]).unwrap();
        Self::with(parts, ram)
    }

    /// One that this could move to: the same parts, and the same in its memory.
    pub fn elsewhere(&self) -> Self {
        Self::with(self.parts, self.ram.clone())
    }

    fn with(parts: Parts, ram: GuestMemory) -> Self {
        let region = HotplugRegion::new(MEMORY_BYTES, MEMORY_BYTES + (200 << 20)).unwrap().unwrap();
        let memory = match parts.device {
            Device::Mem | Device::Balloon => region.add_to(&ram).unwrap(),
            _ => ram.clone(),
        };
        let (bells, mut layout) = (Arc::new(Bells::default()), PciLayout::default());
        let gate = WriteGate::new(NO_DEADLINE);
        let (root, ports, mmio) = if parts.is_q35() {
            layout.ecam_start = ECAM_START;
            let mut board = FakeBoard::new(MEMORY_BYTES).unwrap();
            let (memory, gate, events) = (memory.clone(), gate.clone(), no_events());
            board.resources = Resources { memory, platform: bells.clone(), gate, events };
            board.pci_bus(Version::V2).unwrap()
        } else {
            let root =
                PciRoot::new(layout, memory.clone(), bells.clone(), gate.clone(), no_events());
            let (mut ports, mut mmio) = (Bus::default(), Bus::default());
            root.attach(&mut ports, &mut mmio, Arc::new(|_| ())).unwrap();
            if parts.chipset % 2 == 1 {
                root.use_pc_chipset();
            }
            (root, ports, mmio)
        };
        let (slot, behind) = add(&root, parts.device, region, &memory);
        if parts.neighbour {
            let image = Image::from_file(raw(), Path::new("neighbour"), false).unwrap();
            root.add_block(BlockConfig { image, serial: "disk1".into() }).unwrap();
        }
        root.lock_disks().unwrap();
        let configuration = layout.ecam_start + (u64::from(slot) << 15);
        if parts.is_q35() {
            // MSI-X follows the virtio structures, as it does in the one BAR of other machines.
            for (register, value) in
                [(0x10, LEGACY_PORT), (0x14, 0xc000_4000), (0x20, 0xc000_0000), (0x04, 7)]
            {
                mmio.write(configuration + register, &value.to_le_bytes()[..4]);
            }
        }
        Self { root, ports, mmio, memory, bells, gate, behind, configuration, layout, parts, ram }
    }

    /// Where the device's registers are.
    pub fn registers(&self) -> u64 {
        let mut base = [0; 4];
        let bar = if self.parts.is_q35() { 0x20 } else { 0x10 };
        self.mmio.read(self.configuration + bar, &mut base);
        u64::from(u32::from_le_bytes(base) & !0xf)
    }

    /// Has a disk or a network card do so much in a second; 0: as much as it can.
    pub fn limit(&self, iops: u64, bandwidth: u64) {
        let [iops, bandwidth] = [iops, bandwidth].map(NonZeroU64::new);
        for device in [Backing::Disk(DISK.into()), Backing::Nic(MAC)] {
            self.root.limit(&device, RateLimits { iops, bandwidth });
        }
    }
}

/// Gives its slot.
fn add(
    root: &PciRoot,
    device: Device,
    region: HotplugRegion,
    memory: &GuestMemory,
) -> (u8, Behind) {
    let image = |file: &File, readonly| {
        Image::from_file(file.try_clone().unwrap(), Path::new(DISK), readonly).unwrap()
    };
    let disk = |image| root.add_block(BlockConfig { image, serial: "disk0".into() });
    let (slot, behind) = match device {
        Device::RawDisk | Device::ReadOnlyDisk => {
            let file = raw();
            (disk(image(&file, device == Device::ReadOnlyDisk)), Behind::File(file))
        }
        Device::Qcow2Disk => {
            let file = file::holding(&[]);
            Qcow2Header::create(&file, QCOW2_BYTES).unwrap();
            (disk(image(&file, false).with_format(DiskFormat::Qcow2).unwrap()), Behind::File(file))
        }
        Device::Cdrom => {
            let file = raw();
            (root.add_cdrom(image(&file, true)), Behind::File(file))
        }
        Device::Rng => (root.add_rng(), Behind::Nothing),
        Device::Balloon => {
            let balloon = BalloonControl::new().unwrap();
            (root.add_balloon(balloon.clone()), Behind::Balloon(balloon))
        }
        Device::Console => {
            let ports = [(); 2].map(|()| ConsolePort::new().unwrap());
            let [console, guest_agent] = ports.clone();
            (root.add_console(Some(console), Some(guest_agent)), Behind::Console(ports))
        }
        Device::Mem => {
            let mem = MemControl::new(region, memory.clone(), Box::new(|_, _| Ok(())));
            (root.add_mem(mem.clone()), Behind::Mem(mem))
        }
        Device::Vsock => {
            let vsock = VsockHost::new().unwrap();
            (root.add_vsock(vsock.clone()), Behind::Vsock(vsock))
        }
        Device::Nic => {
            let pairs = (0..PAIRS).map(|_| UnixDatagram::pair().unwrap());
            let (wires, taps): (Vec<_>, Vec<_>) = pairs.unzip();
            wires.iter().chain(&taps).for_each(|wire| wire.set_nonblocking(true).unwrap());
            let tap = Tap::stand_in(taps.into_iter().map(Into::into).collect());
            let config = NetConfig { tap, vhost: Vec::new(), mac: MAC, mtu: None };
            (root.add_net(config), Behind::Wires(wires))
        }
    };
    (slot.unwrap(), behind)
}

/// A raw image with something in its first page, so that it shows when that is erased.
fn raw() -> File {
    let file = file::holding(&[7; 4096]);
    file.set_len(RAW_BYTES).unwrap();
    file
}
