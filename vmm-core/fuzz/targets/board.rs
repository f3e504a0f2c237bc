//! A PCI bus with virtio devices and without KVM.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::num::NonZeroU64;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::{Arc, Mutex};

use vm_memory::GuestAddress;
use vmm_core::bus::Bus;
use vmm_core::gate::{NO_DEADLINE, WriteGate};
use vmm_core::interrupt::{InterruptError, MsiVector, Platform};
use vmm_core::memory::GuestMemory;
use vmm_core::memory::hotplug::HotplugRegion;
use vmm_core::pci::{PciLayout, PciRoot};
use vmm_core::virtio::{
    Backing, BalloonControl, BlockConfig, ConsolePort, Image, MemControl, NetConfig, RateLimits,
    Tap, VsockHost, no_events,
};
use vmm_sys_util::eventfd::EventFd;

pub const MEMORY_BYTES: usize = 1 << 20;
pub const DEVICES: u64 = 8;
const BALLOON: u64 = 3;
const CONSOLE: u64 = 4;
pub const MEM: u64 = 6;
pub const VSOCK: u64 = 7;
const NIC: u64 = 8;
/// Queues of the device that has most: the console.
pub const QUEUES: u64 = 6;
const DISK: &str = "disk";
const MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];
/// Pairs of queues of the network card.
const PAIRS: usize = 2;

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
        assert!(self.0.lock().unwrap().insert(address, event).is_none(), "two doorbells");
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

/// The bus, and what reaches it.
pub struct Board {
    pub root: PciRoot,
    pub ports: Bus,
    pub mmio: Bus,
    pub memory: GuestMemory,
    pub bells: Arc<Bells>,
    pub layout: PciLayout,
    /// The host's ends of the balloon, of the memory device, of the console's ports, and of the socket device.
    pub balloon: Arc<BalloonControl>,
    pub mem: Arc<MemControl>,
    pub consoles: [Arc<ConsolePort>; 2],
    pub vsock: Arc<VsockHost>,
    /// Behind each queue of the network card's tap.
    pub wires: Vec<UnixDatagram>,
}

impl Board {
    /// Where a device's registers are: slots count from 1.
    pub fn registers(&self, slot: u64) -> u64 {
        let mut base = [0; 4];
        self.mmio.read(self.layout.ecam_start + (slot << 15) + 0x10, &mut base);
        u64::from(u32::from_le_bytes(base) & !0xf)
    }

    /// What a driver does until its device runs (virtio 1.2, 4.1.4.3): queue `n` of each has its rings at
    /// 0x1000 n of 64 KiB that are the device's. `shrewd`: with indirect descriptors and event indices.
    pub fn drive(&self, shrewd: bool) {
        for slot in 1..=DEVICES {
            let base = self.registers(slot);
            let set = |at: u64, value: u64, bytes: usize| {
                self.mmio.write(base + at, &value.to_le_bytes()[..bytes]);
            };
            for status in [0, 1, 3] {
                set(0x14, status, 1);
            }
            // A balloon with statistics and reports, a console with several ports, a network card with several queues
            // and one for control, and frames in several buffers.
            let features = match slot {
                BALLOON => 1 << 1 | 1 << 5,
                CONSOLE => 1 << 1,
                NIC => 1 << 15 | 1 << 17 | 1 << 22,
                _ => 0,
            };
            set(0x0c, features | if shrewd { 1 << 28 | 1 << 29 } else { 0 }, 4);
            set(0x08, 1, 4);
            set(0x0c, 1, 4);
            set(0x14, 11, 1);
            for queue in 0..QUEUES {
                let rings = (slot << 16) + (queue << 12);
                set(0x16, queue, 2);
                set(0x18, 16, 2);
                for (at, ring) in [(0x20, rings), (0x28, rings + 0x400), (0x30, rings + 0x800)] {
                    set(at, ring, 4);
                    set(at + 4, 0, 4);
                }
                set(0x1c, 1, 2);
            }
            set(0x14, 15, 1);
        }
    }

    /// Has the disk and the network card do so much in a second; 0: as much as they can.
    pub fn limit(&self, iops: u64, bandwidth: u64) {
        let [iops, bandwidth] = [iops, bandwidth].map(NonZeroU64::new);
        for device in [Backing::Disk(DISK.into()), Backing::Nic(MAC)] {
            assert!(self.root.limit(&device, RateLimits { iops, bandwidth }));
        }
    }

    /// A disk, an entropy source, a balloon, a console, a CD-ROM, memory, a socket device and a network card, in slots 1
    /// to 8.
    pub fn new() -> Self {
        let ram = GuestMemory::from_ranges(&[(GuestAddress(0), MEMORY_BYTES)]).unwrap();
        let ram_bytes = MEMORY_BYTES as u64;
        let region = HotplugRegion::new(ram_bytes, ram_bytes + (200 << 20)).unwrap().unwrap();
        let memory = region.add_to(&ram).unwrap();
        let (bells, layout) = (Arc::new(Bells::default()), PciLayout::default());
        let gate = WriteGate::new(NO_DEADLINE);
        let root = PciRoot::new(layout, memory.clone(), bells.clone(), gate, no_events());
        let (mut ports, mut mmio) = (Bus::default(), Bus::default());
        root.attach(&mut ports, &mut mmio, Arc::new(|_| ())).unwrap();
        let disk = in_memory(&[0; 64 << 10]);
        let image = Image::from_file(disk, Path::new(DISK), false).unwrap();
        root.add_block(BlockConfig { image, serial: "disk0".into() }).unwrap();
        root.add_rng().unwrap();
        let balloon = BalloonControl::new().unwrap();
        root.add_balloon(balloon.clone()).unwrap();
        let consoles = [(); 2].map(|()| ConsolePort::new().unwrap());
        let [console, guest_agent] = consoles.clone();
        root.add_console(Some(console), Some(guest_agent)).unwrap();
        let disc = in_memory(&[0; 64 << 10]);
        root.add_cdrom(Image::from_file(disc, Path::new("disc"), true).unwrap()).unwrap();
        let mem = MemControl::new(region, memory.clone(), Box::new(|_, _| Ok(())));
        root.add_mem(mem.clone()).unwrap();
        let vsock = VsockHost::new().unwrap();
        root.add_vsock(vsock.clone()).unwrap();
        let pairs = (0..PAIRS).map(|_| UnixDatagram::pair().unwrap());
        let (wires, taps): (Vec<_>, Vec<_>) = pairs.unzip();
        wires.iter().chain(&taps).for_each(|wire| wire.set_nonblocking(true).unwrap());
        let tap = Tap::stand_in(taps.into_iter().map(Into::into).collect());
        root.add_net(NetConfig { tap, vhost: Vec::new(), mac: MAC, mtu: None }).unwrap();
        Self { root, ports, mmio, memory, bells, layout, balloon, mem, consoles, vsock, wires }
    }
}

/// A file that holds `bytes`, in memory.
pub fn in_memory(bytes: &[u8]) -> File {
    let mut file = tempfile::tempfile_in("/dev/shm").unwrap();
    file.write_all(bytes).unwrap();
    file
}
