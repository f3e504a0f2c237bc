//! What a GPU needs on `q35-2`. Each function is a file.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

use super::word;
use crate::pc::fake::FakeBoard;
use crate::pc::vfio::host::{CONFIG, HostFunction, Region};
use crate::pc::vfio::{Rom, Vfio, VfioGroup, cards, link_of};
use crate::pc::{Version, layout};
use crate::pci::{Link, PciFunction, ROM_BAR};

const MULTI_FUNCTION: (u64, u32) = (0x0c, 0x0080_0000);
const FLR: (u64, u32) = (0x44, 1 << 28);
const OWN_ROM: (u64, u32) = (0x1000, 0x0701_aa55);
/// An endpoint with 16 lanes at 16 GT/s.
const EXPRESS: [(u64, u32); 5] =
    [(0x00, 0x73bf_1002), (0x04, 0x0010_0000), (0x34, 0x40), (0x40, 0x0002_0010), (0x4c, 0x0104)];

fn file(words: impl IntoIterator<Item = (u64, u32)>, bytes: u64) -> File {
    let file = tempfile::tempfile().unwrap();
    file.set_len(bytes).unwrap();
    for (offset, value) in words {
        file.write_all_at(&value.to_le_bytes(), offset).unwrap();
    }
    file
}

/// Configuration space, 4 KiB of ROM, and 8 KiB for an OpRegion.
fn host(address: &str, more: &[(u64, u32)]) -> HostFunction {
    let mut regions = [Region::default(); CONFIG + 1];
    regions[CONFIG].bytes = 0x1000;
    regions[ROM_BAR] = Region { offset: 0x1000, bytes: 0x1000, is_mappable: false };
    let file = file(EXPRESS.iter().chain(more).copied(), 0x4000);
    HostFunction { address: address.to_owned(), file, regions }
}

fn vfio(more: &[(u64, u32)]) -> Vfio {
    Vfio::new(&FakeBoard::new(1 << 20).unwrap().resources, host("0000:01:00.0", more)).unwrap()
}

fn with_rom(more: &[(u64, u32)], rom: Option<Rom>) -> Box<dyn PciFunction> {
    let mut function = vfio(more);
    assert_eq!(function.add_firmware(rom, None).unwrap(), None);
    Box::new(function)
}

/// What firmware reads when it sizes the ROM's BAR.
fn rom_mask(function: &mut dyn PciFunction) -> u32 {
    function.bus_write_config(0x30, &0xffff_f800_u32.to_le_bytes());
    word(|data| function.read_config(0x30, data))
}

#[test]
fn the_rom_is_the_devices_or_a_file_or_absent() {
    let mut own = with_rom(&[OWN_ROM], None);
    own.bus_write(ROM_BAR, 0, &[0; 4]);
    assert_eq!(rom_mask(&mut *own), 0xffff_f000);
    assert_eq!(word(|data| own.bus_read(ROM_BAR, 0, data)), OWN_ROM.1);

    let mut other = with_rom(&[OWN_ROM], Some(Rom::File(file([(0, 0x0902_aa55)], 0x1802))));
    assert_eq!(rom_mask(&mut *other), 0xffff_e000);
    let read = [0, 0x1800, 0x1ffc].map(|at| word(|data| other.bus_read(ROM_BAR, at, data)));
    assert_eq!(read, [0x0902_aa55, 0xffff_0000, u32::MAX]);

    assert_eq!(rom_mask(&mut *with_rom(&[OWN_ROM], Some(Rom::Off))), 0);
    assert_eq!(rom_mask(&mut *with_rom(&[], None)), 0, "it has no signature");
    assert_eq!(rom_mask(&mut *with_rom(&[OWN_ROM, (0, 0x168e_14e4)], None)), 0, "a BCM57810");
}

#[test]
fn a_file_that_is_no_rom_is_refused() {
    for bad in [file([], 0), file([(0, 0x4947_564e)], 512), file([(0, 0xaa55)], (4 << 20) + 1)] {
        let error = vfio(&[]).add_firmware(Some(Rom::File(bad)), None).unwrap_err().to_string();
        assert!(error.starts_with("the `rom` of 0000:01:00.0 is not a PCI option ROM"), "{error}");
    }
}

#[test]
fn firmware_gets_the_opregion_and_sets_its_address() {
    let mut gpu = vfio(&[OWN_ROM, (0xfc, 0x7a5b_6018), (0x2000, u32::from_le_bytes(*b"Inte"))]);
    let device = gpu.host.file.try_clone().unwrap();
    let region = Region { offset: 0x2000, bytes: 0x2000, is_mappable: false };
    let (name, content) = gpu.add_firmware(None, Some(region)).unwrap().unwrap();
    assert_eq!((name.as_str(), content.len()), ("etc/igd-opregion", 0x2000));
    assert!(content.starts_with(b"Inte"));

    let gpu: &mut dyn PciFunction = &mut gpu;
    assert_eq!(rom_mask(gpu), 0, "its video BIOS cannot run here");
    gpu.bus_write_config(0xfc, &0x7ffd_e000_u32.to_le_bytes());
    assert_eq!(word(|data| gpu.read_config(0xfc, data)), 0x7ffd_e000);
    assert_eq!(word(|data| device.read_exact_at(data, 0xfc).unwrap()), 0x7a5b_6018);
    gpu.bus_reset();
    assert_eq!(word(|data| gpu.read_config(0xfc, data)), 0);
}

#[test]
fn the_functions_of_a_card_share_a_slot_on_q35_2() {
    let slots = |version: Version| {
        let functions = vec![
            host("01:00.1", &[]),
            // Two virtual functions.
            host("02:10.0", &[]),
            host("02:10.2", &[]),
            host("01:00.0", &[MULTI_FUNCTION]),
            host("03:00.0", &[MULTI_FUNCTION]),
        ];
        let mut slots = Vec::new();
        for card in cards::arrange(functions, version) {
            slots.push(card.into_iter().map(|it| it.address).collect::<Vec<_>>().join(" "));
        }
        slots
    };
    assert_eq!(slots(Version::V2), ["01:00.0 01:00.1", "02:10.0", "02:10.2", "03:00.0"]);
    assert_eq!(slots(Version::V1), ["01:00.1", "02:10.0", "02:10.2", "01:00.0", "03:00.0"]);
}

#[test]
fn a_root_port_reports_the_link_of_its_card() {
    assert_eq!(link_of(&host("a", &[])), Link::new(0x0104, 0));
    assert_eq!(link_of(&host("a", &[(0x34, 0)])), Link::SLOWEST, "it is conventional PCI");

    let (root, _, mmio) = FakeBoard::new(1 << 20).unwrap().pci_bus(Version::V2).unwrap();
    let card = vec![with_rom(&[], None), with_rom(&[(0, 0xab28_1002)], None)];
    root.add_behind_root_port(card, Link::new(0x0104, 3)).unwrap();
    root.add_behind_root_port(vec![with_rom(&[], None)], Link::SLOWEST).unwrap();
    root.assign_resources();
    let get = |[bus, slot, function]: [u64; 3], register: u64| {
        let address = layout::ECAM_START + (bus << 20) + (slot << 15) + (function << 12) + register;
        word(|data| {
            mmio.read(address, data);
        })
    };
    assert_eq!([get([1, 0, 0], 0x0c), get([1, 0, 1], 0)], [MULTI_FUNCTION.1, 0xab28_1002]);
    // Link capabilities and status, device capabilities 2, link capabilities 2 and link control 2.
    let port = |number: u64| [0x4c, 0x50, 0x64, 0x6c, 0x70].map(|at| get([0, 30, number], at));
    assert_eq!(port(0), [0x0010_0104, 0x2104_0000, 0x180, 0x1e, 4]);
    assert_eq!(port(1), [0x0100_0011, 0x2011_0000, 0, 2, 0], "as released with q35-1");
}

#[test]
fn a_bus_is_reset_if_a_function_lacks_flr_and_the_vm_has_the_whole_bus() {
    let groups = ["gpu", "audio", "nic"]
        .map(|address| VfioGroup { file: file([], 0), devices: vec![(0, address.to_owned())] });
    let plan = |audio: &[(u64, u32)], scope: &[&str]| {
        let functions =
            [vec![host("gpu", &[FLR]), host("audio", audio)], vec![host("nic", &[FLR])]];
        let scope: Vec<String> = scope.iter().map(ToString::to_string).collect();
        Vec::from_iter(cards::plan_bus_resets(&functions, &groups, |_| scope.clone()))
    };
    let both = vec![groups[0].file.as_raw_fd(), groups[1].file.as_raw_fd()];
    assert_eq!(plan(&[], &["audio", "gpu"]), [("audio".to_owned(), both)]);
    assert!(plan(&[FLR], &["gpu", "audio"]).is_empty());
    assert!(plan(&[(0x40, 0x0306_0013)], &["gpu", "audio"]).is_empty(), "a conventional FLR");
    assert!(plan(&[], &["gpu", "audio", "usb"]).is_empty(), "the VM lacks a function");
    assert!(plan(&[], &[]).is_empty(), "a root bus has no reset");
}
