//! What the guest's firmware and drivers get with a function: its option ROM, and the OpRegion of
//! Intel's integrated GPU. Both are copied when the machine is created.
//!
//! Facts: PCI Firmware Specification 3.2 section 5.1; QEMU's docs/igd-assign.txt.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;

use super::host::{CONFIG, HostFunction, Region};
use crate::pci::ROM_BAR;

/// Firmware copies this file of fw_cfg into RAM, and writes its address to [`OPREGION_ADDRESS`].
pub(super) const OPREGION_FILE: &str = "etc/igd-opregion";
/// The register ASLS in configuration space.
pub(super) const OPREGION_ADDRESS: usize = 0xfc;

const BYTES_MAX: u64 = 4 << 20;
const SIGNATURE: [u8; 2] = [0x55, 0xaa];
/// Device and vendor ID of Broadcom's BCM57810, whose ROM is known to hang the card in a guest.
const BCM57810: u32 = 0x168e_14e4;

/// What a function has in place of its own option ROM.
#[derive(Debug)]
#[non_exhaustive]
pub enum Rom {
    /// No ROM.
    Off,
    /// The content of a file.
    File(File),
}

fn buffer(region: Region) -> Vec<u8> {
    vec![0; usize::try_from(region.bytes.min(BYTES_MAX)).unwrap_or_default()]
}

/// The option ROM for the guest; empty for none. The integrated GPU's own ROM is left out: it works
/// only at 00:02.0, and with the host's chipset.
pub(super) fn rom(
    host: &HostFunction,
    choice: Option<Rom>,
    is_integrated_gpu: bool,
) -> io::Result<Vec<u8>> {
    match choice {
        Some(Rom::File(file)) => rom_of_file(&host.address, file),
        None if !is_integrated_gpu && host.config_word(0) != BCM57810 => Ok(rom_of_device(host)),
        Some(Rom::Off) | None => Ok(Vec::new()),
    }
}

fn rom_of_file(address: &str, file: File) -> io::Result<Vec<u8>> {
    let mut rom = Vec::new();
    file.take(BYTES_MAX + 1).read_to_end(&mut rom)?;
    if rom.starts_with(&SIGNATURE) && rom.len() as u64 <= BYTES_MAX {
        return Ok(rom);
    }
    Err(io::Error::other(format!(
        "the `rom` of {address} is not a PCI option ROM: use a file of at most 4 MiB that begins \
         with the bytes 55 aa"
    )))
}

fn rom_of_device(host: &HostFunction) -> Vec<u8> {
    let mut rom = buffer(host.regions[ROM_BAR]);
    if rom.is_empty() {
        return rom;
    }
    // The ROM answers only while the function decodes memory.
    let [low, high, ..] = host.config_word(4).to_le_bytes();
    host.write(CONFIG, 4, &[low | 2, high]);
    host.read(ROM_BAR, 0, &mut rom);
    host.write(CONFIG, 4, &[low, high]);
    if rom.starts_with(&SIGNATURE) {
        return rom;
    }
    tracing::warn!(device = %host.address, "cannot read the option ROM: if the guest needs it, set \
        `rom` to a file");
    Vec::new()
}

pub(super) fn opregion(host: &HostFunction, region: Region) -> io::Result<Vec<u8>> {
    let mut content = buffer(region);
    host.file.read_exact_at(&mut content, region.offset).map_err(|error| {
        io::Error::other(format!("cannot read the OpRegion of {}: {error}", host.address))
    })?;
    Ok(content)
}
