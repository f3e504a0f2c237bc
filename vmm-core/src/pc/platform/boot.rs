//! The boot order and the option ROMs, as firmware reads them from fw_cfg.
//!
//! Facts: the Open Firmware paths that both SeaBIOS and OVMF match; PCI Firmware Specification 3.2 section 5.1.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use super::BootDevice;
use crate::pc::Version;
use crate::pci::{self, Attachment};
use crate::virtio::Backing;

const ROM_BYTES_MAX: u64 = 1 << 20;

/// The content of the file `bootorder`: the paths of those of `order` that are among `devices`.
pub(super) fn boot_order(order: &[BootDevice], devices: &[pci::BootDevice]) -> Vec<u8> {
    let find = |wanted: &BootDevice| {
        let (BootDevice::Disk(index) | BootDevice::Cdrom(index) | BootDevice::Nic(index)) = *wanted;
        let is_of_kind = |device: &&pci::BootDevice| {
            matches!(
                (wanted, &device.backing),
                (BootDevice::Disk(_), Backing::Disk(_))
                    | (BootDevice::Cdrom(_), Backing::Cdrom(_))
                    | (BootDevice::Nic(_), Backing::Nic(_))
            )
        };
        devices.iter().filter(is_of_kind).nth(index).map(path)
    };
    let paths: Vec<String> = order.iter().filter_map(find).collect();
    if paths.is_empty() { Vec::new() } else { (paths.join("\n") + "\0").into_bytes() }
}

fn path(device: &pci::BootDevice) -> String {
    let (name, below) = match (&device.backing, &device.attachment) {
        (Backing::Nic(_), _) => ("ethernet", "ethernet-phy@0"),
        (_, Attachment::Sata) => ("pci8086,2922", "drive@0/disk@0"),
        (_, Attachment::Scsi) => ("scsi", "channel@0/disk@0,0"),
        _ => ("scsi", "disk@0,0"),
    };
    format!("/pci@i0cf8/{name}@{:x}/{below}", device.slot)
}

/// An option ROM, with the vendor and device ID in its header.
pub(super) fn option_rom(file: &File) -> io::Result<((u16, u16), Vec<u8>)> {
    let invalid = || {
        let text = "it is not a PCI option ROM of at most 1 MiB; reinstall the package ipxe-qemu";
        io::Error::new(io::ErrorKind::InvalidData, text)
    };
    let size = Some(file.metadata()?.len()).filter(|size| *size <= ROM_BYTES_MAX);
    let mut rom = vec![0; size.and_then(|size| usize::try_from(size).ok()).ok_or_else(invalid)?];
    file.read_exact_at(&mut rom, 0)?;
    Ok((pci_ids(&rom).ok_or_else(invalid)?, rom))
}

/// The IDs of the NICs that a ROM with these IDs is for. iPXE's virtio ROM drives both kinds of virtio NIC.
pub(super) fn served_ids(rom: (u16, u16), version: Version) -> (u16, u16) {
    let (modern, transitional) = ((0x1af4, 0x1041), (0x1af4, 0x1000));
    if rom == modern && version >= Version::V2 { transitional } else { rom }
}

fn pci_ids(rom: &[u8]) -> Option<(u16, u16)> {
    let word = |at: usize| Some(u16::from_le_bytes([*rom.get(at)?, *rom.get(at + 1)?]));
    let data = usize::from(word(0x18)?);
    let is_rom = word(0)? == 0xaa55 && rom.get(data..data + 4)? == b"PCIR";
    is_rom.then_some((word(data + 4)?, word(data + 6)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_virtio_rom_follows_the_id_of_the_nic() {
        let (virtio, e1000) = ((0x1af4, 0x1041), (0x8086, 0x100e));
        let roms = [(virtio, Version::V1), (virtio, Version::V2), (e1000, Version::V2)];
        let served = roms.map(|(rom, version)| served_ids(rom, version));
        assert_eq!(served, [virtio, (0x1af4, 0x1000), e1000]);
    }
}
