//! Saved VMs and qcow2 disks that each release wrote, opened without KVM. The expected values
//! are those of `tests/golden/guest.c` and of the VM document in `tests/golden/write`.

#[path = "../../../../tests/golden/archive.rs"]
mod archive;
mod q35;

use std::fmt::Debug;
use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proto_types::DiskFormat;
use serde::Serialize;
use serde::de::DeserializeOwned;
use vm_memory::{Bytes, GuestAddress};

use self::archive::pattern;
use super::{ChipState, SHAPE_VERSION, Shape, VERSION};
use crate::flash::Commands;
use crate::gate::WriteGate;
use crate::interrupt::fake::FakePlatform;
use crate::legacy::fw_cfg::SavedFwCfg;
use crate::legacy::i8042::SavedI8042;
use crate::legacy::power::SavedPower;
use crate::legacy::processors::Processors;
use crate::legacy::rtc::Rtc;
use crate::legacy::serial::SavedSerial;
use crate::legacy::slots::Slots;
use crate::legacy::watchdog::Watchdog;
use crate::memory::hotplug::HotplugRegion;
use crate::memory::{self, GuestMemory};
use crate::pci::{PciLayout, PciRoot, SECTION_ROOT, SECTION_TRANSPORT};
use crate::saved::{MEMORY_FILES, Saved, SavedMemory};
use crate::state::{Section, find_section, read_sections, write_sections};
use crate::vcpu::VcpuState;
use crate::virtio::{
    BalloonControl, BlockConfig, ConsolePort, Image, MemControl, NetConfig, Tap, TransportState,
    VsockHost, no_events,
};

/// Each VM's name, and the last octet of its MAC address.
const VMS: [(&str, u8); 2] = [("bios", 1), ("uefi", 2)];
const MEMORY_BYTES: u64 = 64 << 20;
const DISK_BYTES: usize = 8 << 20;

/// A snapshot with memory, loaded.
struct Snapshot {
    memory: GuestMemory,
    region: HotplugRegion,
    sections: Vec<Section>,
    disk: PathBuf,
}

impl Snapshot {
    fn load(pool: &Path, vm: &str) -> Self {
        let region = HotplugRegion::new(MEMORY_BYTES, 256 << 20).unwrap().unwrap();
        let memory = region.add_to(&memory::create(MEMORY_BYTES, 64 << 10).unwrap()).unwrap();
        let open = |suffix: &str| File::open(snapshot_file(pool, vm, suffix)).unwrap();
        let saved = Saved::read(&open(".state"), &memory).unwrap();
        let sections = read_sections(&saved.state).unwrap();
        assert!(write_sections(&sections).unwrap() == saved.state);
        let files = (0..MEMORY_FILES).map(|number| open(&format!(".memory-{number}"))).collect();
        SavedMemory::open(saved, files, &memory).unwrap().load(&memory).unwrap();
        Self { memory, region, sections, disk: snapshot_file(pool, vm, "") }
    }

    fn read(&self, address: u64, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.memory.read_slice(&mut bytes, GuestAddress(address)).unwrap();
        bytes
    }
}

/// The file of a VM's snapshot whose name is that of the disk's copy, followed by `suffix`.
fn snapshot_file(pool: &Path, vm: &str, suffix: &str) -> PathBuf {
    let directory = pool.join(".snapshots");
    let names = fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names = names.map(|name| name.into_string().unwrap());
    let state = names.find(|name| name.starts_with(vm) && name.ends_with(".state")).unwrap();
    directory.join(state.replace(".state", suffix))
}

fn qcow2(path: &Path) -> Image {
    Image::open(path, false).unwrap().with_format(DiskFormat::Qcow2).unwrap()
}

/// Decodes a section to its last byte, checks that it encodes to the same bytes, and describes it.
fn describe<T: Serialize + DeserializeOwned + Debug>(section: &Section, version: u16) -> String {
    let value: T = section.decode_exact(version).unwrap();
    assert_eq!(&Section::encode(section.kind, section.instance, version, &value).unwrap(), section);
    format!("{value:?}")
}

#[test]
fn golden_memory_holds_what_the_guest_wrote() {
    for golden in archive::each() {
        for (vm, _) in VMS {
            let snapshot = Snapshot::load(&golden.path().join("pool"), vm);
            for span in 8..12_u8 {
                let address = u64::from(span) << 21;
                assert_eq!(snapshot.read(address, 4096), pattern(span.into()), "{vm}: span {span}");
                assert_eq!(snapshot.read(address + 4096, 4096), [0; 4096], "{vm}: span {span}");
            }
            let firmware = fs::read(golden.path().join("pool/guest.bin")).unwrap();
            assert!(snapshot.read(0xffff_0000, firmware.len()) == firmware, "{vm}");
        }
    }
}

#[test]
fn golden_vcpus_and_legacy_devices_decode_whole() {
    for golden in archive::each() {
        for (vm, _) in VMS {
            let sections = Snapshot::load(&golden.path().join("pool"), vm).sections;
            let mut described = String::new();
            for section in sections.iter().filter(|section| section.kind < SECTION_ROOT) {
                described += &match section.kind {
                    0x01 => describe::<Shape>(section, SHAPE_VERSION),
                    0x10 => describe::<ChipState>(section, VERSION),
                    0x20 => describe::<VcpuState>(section, VERSION),
                    0x30 => describe::<SavedSerial>(section, 1),
                    0x31 => describe::<Rtc>(section, 1),
                    0x32 => describe::<SavedI8042>(section, 1),
                    0x33 => describe::<SavedPower>(section, 1),
                    0x34 => describe::<Watchdog>(section, 1),
                    0x35 => describe::<SavedFwCfg>(section, 1),
                    0x36 => describe::<Slots>(section, 1),
                    0x37 => describe::<Commands>(section, 1),
                    0x38 => describe::<Processors>(section, 1),
                    kind => panic!("{vm} has a section of kind {kind:#x}"),
                };
            }
            for expected in [
                "vcpus: 2, memory_bytes: 67108864, vcpus_max: 8".to_owned(),
                format!("rsi: {}, rdi: {}", 0x5151_5151_u32, 0xd1d1_d1d1_u32),
                format!("scratch: {}", 0x5a),
                format!("index: {}, stored: [{}{}", 0x40, "0, ".repeat(0x40), 0xc5),
                "present: 3".to_owned(),
            ] {
                assert!(described.contains(&expected), "{vm} lacks `{expected}`");
            }
            assert_eq!(described.matches("VcpuState {").count(), 2, "{vm}");
            assert_eq!(described.contains("Commands {"), vm == "uefi", "{vm}");
        }
    }
}

/// The VM's PCI bus, as its process builds it.
fn bus(snapshot: &Snapshot, pool: &Path, vm: &str, octet: u8) -> PciRoot {
    let (memory, platform) = (snapshot.memory.clone(), Arc::new(FakePlatform::default()));
    let gate = WriteGate::default();
    let pci = PciRoot::new(PciLayout::default(), memory.clone(), platform, gate, no_events());
    if vm == "uefi" {
        pci.use_pc_chipset();
    }
    let queues = (0..2).map(|_| OwnedFd::from(UnixDatagram::unbound().unwrap())).collect();
    let (tap, mac) = (Tap::stand_in(queues), [0x52, 0x54, 0, 0, 0, octet]);
    pci.add_net(NetConfig { tap, vhost: Vec::new(), mac, mtu: None }).unwrap();
    pci.add_block(BlockConfig { image: qcow2(&snapshot.disk), serial: String::new() }).unwrap();
    pci.add_rng().unwrap();
    pci.add_console(None, Some(ConsolePort::new().unwrap())).unwrap();
    pci.add_cdrom(Image::open(&pool.join("disc.iso"), true).unwrap()).unwrap();
    pci.add_balloon(BalloonControl::new().unwrap()).unwrap();
    pci.add_mem(MemControl::new(snapshot.region, memory, Box::new(|_, _| Ok(())))).unwrap();
    pci.add_vsock(VsockHost::new().unwrap()).unwrap();
    let seed = tempfile::tempfile().unwrap();
    seed.set_len(4 << 20).unwrap();
    let image = Image::from_file(seed, Path::new("cloud-init"), true).unwrap();
    pci.add_last_block(BlockConfig { image, serial: String::new() }).unwrap();
    pci
}

#[test]
fn golden_virtio_devices_are_restored_and_save_the_same_state() {
    for golden in archive::each() {
        let pool = golden.path().join("pool");
        for (vm, octet) in VMS {
            let snapshot = Snapshot::load(&pool, vm);
            let pci = bus(&snapshot, &pool, vm, octet);
            pci.restore(&snapshot.sections).unwrap();
            let again = pci.save().unwrap();
            let saved = snapshot.sections.iter().filter(|section| section.kind >= SECTION_ROOT);
            assert_eq!(again.len(), saved.clone().count(), "{vm}");
            for section in saved {
                assert_eq!(
                    find_section(&again, section.kind, section.instance),
                    Ok(section),
                    "{vm}"
                );
            }
            let transports = again.iter().filter(|section| section.kind == SECTION_TRANSPORT);
            let transports: Vec<_> =
                transports.map(|it| describe::<TransportState>(it, 1)).collect();
            assert_eq!(transports.len(), 9, "{vm}");
            assert!(transports.iter().all(|it| it.contains("status: 15")), "{vm}: {transports:?}");
            // The NIC sent one frame, and the disk took two writes.
            assert!(transports[0].contains("next_available: 1, next_used: 1"), "{}", transports[0]);
            assert!(transports[1].contains("next_available: 2, next_used: 2"), "{}", transports[1]);
        }
    }
}

#[test]
fn golden_qcow2_disks_hold_what_the_guest_wrote() {
    for golden in archive::each() {
        let pool = golden.path().join("pool");
        let expected = archive::written_disk();
        for (vm, _) in VMS {
            for path in [pool.join(format!("{vm}.qcow2")), snapshot_file(&pool, vm, "")] {
                let image = qcow2(&path);
                image.lock().unwrap();
                assert_eq!(image.sectors() * 512, DISK_BYTES as u64);
                let mut content = vec![0xee; DISK_BYTES];
                image.read_at(0, &mut content).unwrap();
                assert!(content == expected, "{}", path.display());
            }
        }
    }
}
