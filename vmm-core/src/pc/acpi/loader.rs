//! The commands that place and link the tables. Firmware runs them; for a direct kernel boot [`Tables::link`] does.
//!
//! Facts: the `etc/table-loader` format, as SeaBIOS's and OVMF's loaders read it.

use std::collections::BTreeMap;

use crate::legacy::fw_cfg::padded;

const COMMAND_BYTES: usize = 128;
const ZONE_HIGH: u8 = 1;
const ZONE_F_SEGMENT: u8 = 2;

type Name = &'static str;

#[derive(Debug, Clone, Copy)]
pub(super) enum Command {
    /// Loads a file into reserved memory: below 1 MiB if `is_low`, else below 4 GiB.
    Allocate { file: Name, align: u32, is_low: bool },
    /// Adds the address of `target` to the number of `bytes` at `offset` of `file`.
    Pointer { file: Name, offset: usize, bytes: u8, target: Name },
    /// Sets the byte at `offset`, which is 0, so that `length` bytes from `start` add up to 0.
    Checksum { file: Name, offset: usize, start: usize, length: usize },
    /// Writes the address of `target` to the fw_cfg file `file`, which tells the VMM.
    Report { file: Name, target: Name },
}

/// The files with the tables, and how to link them.
#[derive(Debug, Default)]
pub(in crate::pc) struct Tables {
    pub(in crate::pc) files: BTreeMap<Name, Vec<u8>>,
    pub(super) commands: Vec<Command>,
}

impl Tables {
    /// The content of `etc/table-loader`.
    pub(in crate::pc) fn loader(&self) -> Vec<u8> {
        let name = padded::<56>;
        let number = |value: usize| u32::try_from(value).unwrap_or(u32::MAX).to_le_bytes();
        let encode = |command: &Command| {
            let mut bytes = match *command {
                Command::Allocate { file, align, is_low } => {
                    let zone = if is_low { ZONE_F_SEGMENT } else { ZONE_HIGH };
                    [&number(1)[..], &name(file), &align.to_le_bytes(), &[zone]].concat()
                }
                Command::Pointer { file, offset, bytes, target } => {
                    [&number(2)[..], &name(file), &name(target), &number(offset), &[bytes]].concat()
                }
                Command::Checksum { file, offset, start, length } => {
                    [&number(3)[..], &name(file), &number(offset), &number(start), &number(length)]
                        .concat()
                }
                // Both offsets are 0, and the address has 8 bytes.
                Command::Report { file, target } => {
                    [&number(4)[..], &name(file), &name(target), &[0; 8], &[8]].concat()
                }
            };
            bytes.resize(COMMAND_BYTES, 0);
            bytes
        };
        self.commands.iter().flat_map(encode).collect()
    }

    /// Links the files for the addresses that `place` gives them.
    pub(in crate::pc) fn link(&mut self, place: impl Fn(&str) -> u64) {
        for command in &self.commands {
            match *command {
                Command::Pointer { file, offset, bytes, target } => {
                    let Some(file) = self.files.get_mut(file) else { continue };
                    let field = &mut file[offset..offset + usize::from(bytes)];
                    let value =
                        field.iter().rev().fold(0_u64, |sum, byte| (sum << 8) | u64::from(*byte));
                    let linked = (value + place(target)).to_le_bytes();
                    field.copy_from_slice(&linked[..usize::from(bytes)]);
                }
                Command::Checksum { file, offset, start, length } => {
                    let Some(file) = self.files.get_mut(file) else { continue };
                    file[offset] = checksum(&file[start..start + length]);
                }
                Command::Allocate { .. } | Command::Report { .. } => {}
            }
        }
    }
}

/// The byte that makes `bytes` add up to 0.
pub(in crate::pc) fn checksum(bytes: &[u8]) -> u8 {
    bytes.iter().fold(0, |sum: u8, byte| sum.wrapping_sub(*byte))
}
