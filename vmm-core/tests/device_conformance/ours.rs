//! Our devices on the buses of a Q35 machine without KVM.

use std::num::NonZeroU64;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::{Arc, Mutex};

use vm_memory::{Bytes, GuestAddress};
use vmm_core::bus::{Bus, BusDevice};
use vmm_core::pc::fake::FakeBoard;
use vmm_core::pc::platform::Timers;
use vmm_core::pc::ps2::{Input, Ps2};
use vmm_core::pc::usb::Xhci;
use vmm_core::pc::vga::{LegacyRange, Vga};
use vmm_core::pc::{Device, DriveBus, NicModel, Version, layout};
use vmm_core::pci::{NewDevice, PciRoot};
use vmm_core::rfb::Tablet;
use vmm_core::virtio::{BlockConfig, Image, NetConfig, RateLimits, Tap};

use crate::guest::{Hardware, MAC, Machine, RAM_BYTES, SLOT, open};

const HPET_BYTES: u64 = 0x400;
const TAP_HEADER_BYTES: usize = 12;

pub(crate) struct Ours {
    ports: Bus,
    mmio: Bus,
    board: FakeBoard,
    wire: UnixDatagram,
}

/// The host's end of the devices.
pub(crate) struct Host {
    pub(crate) pci: PciRoot,
    pub(crate) keyboard: Arc<Input>,
    pub(crate) tablet: Option<Arc<dyn Tablet>>,
}

impl Host {
    /// While this is on, the disk or the NIC serves one more request and then none, which lets a driver time out.
    pub(crate) fn throttle(&self, is_on: bool) {
        let limits = RateLimits { iops: None, bandwidth: NonZeroU64::new(is_on.into()) };
        assert!(self.pci.limit(&self.pci.backings()[0].1, limits));
    }
}

/// The RTC's ports, which follow the HPET's registers in their device.
struct RtcPorts(Arc<Mutex<Timers>>);

impl BusDevice for RtcPorts {
    fn read(&mut self, offset: u64, data: &mut [u8]) {
        self.0.lock().unwrap().read(HPET_BYTES + offset, data);
    }

    fn write(&mut self, offset: u64, data: &[u8]) {
        self.0.lock().unwrap().write(HPET_BYTES + offset, data);
    }
}

impl Ours {
    pub(crate) fn start(version: Version, hardware: Hardware, directory: &Path) -> (Self, Host) {
        let board = FakeBoard::new(RAM_BYTES.into()).unwrap();
        let (pci, ports, mmio) = board.pci_bus(version).unwrap();
        let (nic, wire) = UnixDatagram::pair().unwrap();
        let mut ours = Self { ports, mmio, board, wire };
        let keyboard = ours.add_platform();
        let mut host = Host { pci, keyboard, tablet: None };
        ours.add(hardware, &mut host, &directory.join("disk"), nic);
        host.pci.resume().unwrap();
        (ours, host)
    }

    fn add_platform(&mut self) -> Arc<Input> {
        let mut timers = Timers::new(&self.board.lines, 0);
        timers.start_threads().unwrap();
        timers.resume().unwrap();
        let timers = Arc::new(Mutex::new(timers));
        self.ports.insert(0x70, 2, Arc::new(Mutex::new(RtcPorts(Arc::clone(&timers))))).unwrap();
        self.mmio.insert(layout::HPET_START, HPET_BYTES, timers).unwrap();

        let mut ps2 = Ps2::new(&self.board.lines, self.board.notify());
        ps2.resume().unwrap();
        let input = ps2.input();
        self.ports.insert(0x60, 5, Arc::new(Mutex::new(ps2))).unwrap();
        input
    }

    fn add(&mut self, hardware: Hardware, host: &mut Host, disk: &Path, nic: UnixDatagram) {
        let image = |readonly: bool| Image::from_file(open(disk), disk, readonly).unwrap();
        let block = || NewDevice::Disk(BlockConfig { image: image(false), serial: "disk0".into() });
        let (device, bus) = match hardware {
            Hardware::SataDisk => (block(), DriveBus::Sata),
            Hardware::SataCdrom => (NewDevice::Cdrom(image(true)), DriveBus::Sata),
            Hardware::VirtioDisk => (block(), DriveBus::Virtio),
            Hardware::E1000 => {
                nic.set_nonblocking(true).unwrap();
                let tap = Tap::stand_in(vec![nic.into()]);
                let config = NetConfig { tap, vhost: Vec::new(), mac: MAC, mtu: None };
                (NewDevice::Nic(config), DriveBus::Virtio)
            }
            Hardware::Xhci => {
                let xhci = Xhci::with_tablet(&self.board.resources).unwrap();
                host.tablet = Some(xhci.tablet());
                host.pci.add_function(SLOT, 0, Box::new(xhci)).unwrap();
                return;
            }
            Hardware::Vga => return self.add_vga(&host.pci),
            Hardware::Platform => return,
        };
        assert_eq!(host.pci.add_on(device, bus, NicModel::E1000).unwrap(), SLOT);
    }

    fn add_vga(&mut self, pci: &PciRoot) {
        let video = self.board.device_ram(layout::VIDEO_RAM_BYTES).unwrap();
        let vga = Vga::new(video, self.board.resources.memory.clone());
        let legacy = |range: LegacyRange| Arc::new(Mutex::new(vga.legacy(range)));
        self.mmio.insert(0xa_0000, 0x1_0000, legacy(LegacyRange::Window)).unwrap();
        self.ports.insert(0x3b0, 0x30, legacy(LegacyRange::Ports)).unwrap();
        self.ports.insert(0x1ce, 4, legacy(LegacyRange::Dispi)).unwrap();
        pci.add_function(SLOT, 0, Box::new(vga)).unwrap();
    }

    fn bus(&self, is_port: bool) -> &Bus {
        if is_port { &self.ports } else { &self.mmio }
    }
}

impl Machine for Ours {
    fn read(&self, is_port: bool, address: u32, bytes: usize) -> u32 {
        let mut data = [0; 4];
        self.bus(is_port).read(address.into(), &mut data[..bytes]);
        u32::from_le_bytes(data)
    }

    fn write(&self, is_port: bool, address: u32, bytes: usize, value: u32) {
        self.bus(is_port).write(address.into(), &value.to_le_bytes()[..bytes]);
    }

    fn load(&self, address: u32, data: &mut [u8]) {
        self.board.resources.memory.read_slice(data, GuestAddress(address.into())).unwrap();
    }

    fn store(&self, address: u32, data: &[u8]) {
        self.board.resources.memory.write_slice(data, GuestAddress(address.into())).unwrap();
    }

    fn line(&self, gsi: u32) -> (bool, u64) {
        (self.board.is_high(gsi), self.board.edges(gsi))
    }

    fn wire(&self) -> (&UnixDatagram, usize) {
        (&self.wire, TAP_HEADER_BYTES)
    }
}
