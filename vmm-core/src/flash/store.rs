//! EDK2's store of authenticated variables, as it lies at the start of the flash
//! (`MdeModulePkg/Include/Guid/VariableFormat.h`): variables are appended, and a state byte, whose
//! bits are cleared one by one, says which are valid.

use uuid::{Uuid, uuid};

const AUTHENTICATED_STORE: Uuid = uuid!("aaf32c78-947b-439a-a180-2e144ec37792");
const STORE_HEADER_BYTES: usize = 28;
const HEADER_BYTES: usize = 60;
const START: [u8; 2] = [0xaa, 0x55];

const HEADER_VALID: u8 = 0x7f;
const ADDED: u8 = 0x3f;
const BEING_REPLACED: u8 = 0x3e;
const DELETED: u8 = 0x3c;

/// Non-volatile, and visible to boot services only.
pub(super) const BOOT_ONLY: u32 = 0x03;
/// Also visible at run time, and changed only by signed updates with a later time.
pub(super) const SIGNED: u32 = 0x27;
/// 2010-01-01 as an `EFI_TIME`: earlier than any update that Microsoft has signed.
const SIGNED_AT: [u8; 16] = [0xda, 0x07, 1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// A variable's vendor and name.
pub(super) type Key = (Uuid, &'static str);

/// Bytes for an offset of the flash.
pub(super) type Patch = (usize, Vec<u8>);

struct Variable<'a> {
    offset: usize,
    header: &'a [u8],
    name: &'a [u8],
    data: &'a [u8],
}

/// A store as it was found, and the writes that change it.
pub(super) struct Store<'a> {
    content: &'a [u8],
    variables: Vec<Variable<'a>>,
    free: usize,
    /// In the firmware's order, so that a power cut after any of them leaves a valid store.
    pub(super) patches: Vec<Patch>,
}

pub(super) fn length_at(bytes: &[u8], offset: usize) -> Option<usize> {
    Some(u32::from_le_bytes(*bytes.get(offset..)?.first_chunk()?) as usize)
}

fn utf16(name: &str) -> Vec<u8> {
    name.encode_utf16().chain([0]).flat_map(u16::to_le_bytes).collect()
}

impl<'a> Store<'a> {
    /// `None`: the flash holds no such store.
    pub(super) fn parse(flash: &'a [u8]) -> Option<Self> {
        let start = usize::from(u16::from_le_bytes(*flash.get(48..)?.first_chunk()?));
        if flash.get(start..start + 16)? != AUTHENTICATED_STORE.to_bytes_le() {
            return None;
        }
        let content = flash.get(..start + length_at(flash, start + 16)?)?;
        let (mut variables, mut offset) = (Vec::new(), start + STORE_HEADER_BYTES);
        while let Some(header) = content.get(offset..offset + HEADER_BYTES) {
            if !header.starts_with(&START) {
                break;
            }
            // The lengths in a header that was not completed do not count.
            let length = |at| if header[2] == 0xff { Some(0) } else { length_at(header, at) };
            let (name, rest) = content[offset + HEADER_BYTES..].split_at_checked(length(36)?)?;
            let data = rest.get(..length(40)?)?;
            if [ADDED, BEING_REPLACED].contains(&header[2]) {
                variables.push(Variable { offset, header, name, data });
            }
            offset = (offset + HEADER_BYTES + name.len() + data.len()).next_multiple_of(4);
        }
        Some(Self { content, variables, free: offset, patches: Vec::new() })
    }

    /// The valid copies of a variable. The last one counts.
    fn copies(&self, (vendor, name): Key) -> Vec<&Variable<'a>> {
        let (vendor, name) = (vendor.to_bytes_le(), utf16(name));
        self.variables.iter().filter(|it| it.header[44..] == vendor && it.name == name).collect()
    }

    /// A variable's value before any [`set`](Self::set).
    pub(super) fn get(&self, key: Key) -> Option<&'a [u8]> {
        self.copies(key).last().map(|variable| variable.data)
    }

    /// Sets a variable, at most once. `None`: the store is full.
    pub(super) fn set(&mut self, key: Key, attributes: u32, data: &[u8]) -> Option<()> {
        if self.get(key) == Some(data) {
            return Some(());
        }
        let (name, copies) = (utf16(key.1), self.copies(key));
        let mut header = vec![0; HEADER_BYTES];
        header[..3].copy_from_slice(&[START[0], START[1], 0xff]);
        header[4..8].copy_from_slice(&attributes.to_le_bytes());
        match copies.last() {
            Some(old) => header[16..32].copy_from_slice(&old.header[16..32]),
            None if attributes == SIGNED => header[16..32].copy_from_slice(&SIGNED_AT),
            None => {}
        }
        header[36..40].copy_from_slice(&u32::try_from(name.len()).ok()?.to_le_bytes());
        header[40..44].copy_from_slice(&u32::try_from(data.len()).ok()?.to_le_bytes());
        header[44..].copy_from_slice(&key.0.to_bytes_le());
        let states: Vec<usize> = copies.iter().map(|old| old.offset + 2).collect();
        let (at, end) = (self.free, self.free + HEADER_BYTES + name.len() + data.len());
        if self.content.get(at..end)?.iter().any(|byte| *byte != 0xff) {
            return None;
        }
        self.patches.extend(states.iter().map(|state| (*state, vec![BEING_REPLACED])));
        self.patches.extend([
            (at, header),
            (at + 2, vec![HEADER_VALID]),
            (at + HEADER_BYTES, [name.as_slice(), data].concat()),
            (at + 2, vec![ADDED]),
        ]);
        self.patches.extend(states.iter().map(|state| (*state, vec![DELETED])));
        self.free = end.next_multiple_of(4);
        Some(())
    }
}

/// A flash whose store has `bytes` and no variables.
#[cfg(test)]
pub(super) fn empty(bytes: u32) -> Vec<u8> {
    let mut flash = vec![0xff; 72 + bytes as usize];
    flash[48..50].copy_from_slice(&[72, 0]);
    flash[72..88].copy_from_slice(&AUTHENTICATED_STORE.to_bytes_le());
    flash[88..92].copy_from_slice(&bytes.to_le_bytes());
    flash
}
