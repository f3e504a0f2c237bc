//! The Q35 VM `win` that release 0.2.0 saved. Its devices need a KVM machine. Its vCPUs are decoded
//! but not loaded, because they belong to the CPU model of the machine that saved them.

use std::fs::File;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use kvm_ioctls::Kvm;
use vm_memory::{Bytes, GuestAddress};

use super::archive::{self, pattern};
use super::{MEMORY_BYTES, describe, snapshot_file};
use crate::boot::BootSource;
use crate::machine::life::{SECTION_VCPU, VERSION};
use crate::machine::{Machine, MachineConfig};
use crate::pc::layout::{VIDEO_RAM_HOME, section};
use crate::pc::{DriveBus, NicModel, PcConfig};
use crate::pci::SECTION_ROOT;
use crate::saved::{MEMORY_FILES, Saved, SavedMemory};
use crate::state::{Section, find_section, read_sections};
use crate::vcpu::VcpuState;
use crate::virtio::{BalloonControl, BlockConfig, ConsolePort, Image, NetConfig, Tap, VsockHost};

/// The machine as the VM's process builds it.
fn machine(kvm: &Kvm, pool: &Path) -> Machine {
    let firmware = BootSource::Firmware(File::open(pool.join("q35.bin")).unwrap());
    let mut config = MachineConfig::new(2, MEMORY_BYTES, firmware);
    config.vcpus_max = 8;
    config.balloon = Some(BalloonControl::new().unwrap());
    config.vsock = Some(VsockHost::new().unwrap());
    config.guest_agent = Some(ConsolePort::new().unwrap());
    for (index, name) in ["win.raw", "sata.raw", "scsi.raw"].into_iter().enumerate() {
        let image = Image::open(&pool.join(name), false).unwrap();
        config.disks.push(BlockConfig { image, serial: format!("disk{index}") });
    }
    config.cdroms.push(Image::open(&pool.join("disc.iso"), true).unwrap());
    let tap = Tap::stand_in(vec![UnixDatagram::unbound().unwrap().into()]);
    config.nics.push(NetConfig {
        tap,
        vhost: Vec::new(),
        mac: [0x52, 0x54, 0, 0, 0, 3],
        mtu: None,
    });
    let mut pc = PcConfig {
        disk_buses: vec![DriveBus::Virtio, DriveBus::Sata, DriveBus::Scsi],
        cdrom_buses: vec![DriveBus::Sata],
        nic_models: vec![NicModel::E1000],
        display: true,
        tablet: true,
        ..PcConfig::default()
    };
    pc.platform.generation_id = Some(Default::default());
    Machine::create_pc_incoming(kvm, config, pc).unwrap().0
}

/// The timers' state ends with a running clock, as a varint.
fn without_clock(section: &Section) -> Section {
    let mut section = section.clone();
    if [section::POWER, section::RTC, section::HPET].contains(&section.kind) {
        section.bytes.pop();
        while section.bytes.pop_if(|byte| *byte >= 0x80).is_some() {}
    }
    section
}

#[test]
fn golden_q35_machine_is_restored_and_saves_the_same_devices() {
    let Ok(kvm) = Kvm::new() else {
        crate::skip::this_test("needs /dev/kvm");
        return;
    };
    let golden = archive::unpack("8b4ac98");
    let pool = golden.path().join("pool");
    let machine = machine(&kvm, &pool);
    let memory = machine.memory();
    let open = |suffix: &str| File::open(snapshot_file(&pool, "win", suffix)).unwrap();
    let saved = Saved::read(&open(".state"), memory).unwrap();
    let sections = read_sections(&saved.state).unwrap();
    let files = (0..MEMORY_FILES).map(|number| open(&format!(".memory-{number}"))).collect();
    SavedMemory::open(saved, files, memory).unwrap().load(memory).unwrap();
    for (address, seed) in [(8 << 21, 8), (VIDEO_RAM_HOME, 35)] {
        let mut page = vec![0; 4096];
        memory.read_slice(&mut page, GuestAddress(address)).unwrap();
        assert_eq!(page, pattern(seed), "{address:#x}");
    }
    let vcpu = describe::<VcpuState>(find_section(&sections, SECTION_VCPU, 0).unwrap(), VERSION);
    assert!(vcpu.contains(&format!("rsi: {}", 0x5151_5151_u32)));

    let pc = machine.pc.as_ref().unwrap();
    machine.check_shape(&sections).unwrap();
    machine.legacy.restore(&sections).unwrap();
    pc.restore(&sections).unwrap();
    machine.pci.restore(&sections).unwrap();
    let again = [pc.save().unwrap(), machine.pci.save().unwrap()].concat();
    let devices = sections.iter().filter(|it| it.kind >= SECTION_ROOT);
    assert_eq!(again.len(), devices.clone().count());
    for saved in devices {
        let again = find_section(&again, saved.kind, saved.instance).unwrap();
        assert_eq!(without_clock(again), without_clock(saved));
    }
    // VGA, xHCI, e1000 and two AHCI controllers, besides the chipset's functions.
    assert!(again.iter().filter(|it| it.kind == section::PCI_FUNCTION).count() >= 5);
}
