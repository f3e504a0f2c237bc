//! Reads the header of a qcow2 image.

use super::format::big_endian;

/// The header, its extensions and the backing file's name lie in the first cluster.
pub(super) const HEADER_MAX: u64 = 2 << 20;
/// Incompatible features.
pub(super) const DIRTY: u64 = 1;
pub(super) const CORRUPT: u64 = 2;
pub(super) const DATA_FILE: u64 = 4;

/// What a qcow2 image needs besides itself. `Staged::check_qcow2` refuses a damaged header.
///
/// Facts: QEMU's docs/interop/qcow2.txt, "Header" and "Header extensions".
#[derive(Debug, Default)]
pub(super) struct Qcow2Header {
    pub(super) size_bytes: u64,
    pub(super) features: u64,
    pub(super) backing_file: Option<String>,
    pub(super) backing_format: String,
    pub(super) data_file: String,
}

impl Qcow2Header {
    pub(super) fn parse(bytes: &[u8]) -> Self {
        let index = |at: usize, length: usize| {
            usize::try_from(big_endian(bytes, at, length).min(HEADER_MAX)).unwrap_or(0)
        };
        let text = |at: usize, length: usize| {
            String::from_utf8_lossy(bytes.get(at..at + length).unwrap_or_default()).into_owned()
        };
        let mut header = Self {
            size_bytes: big_endian(bytes, 24, 8),
            backing_file: (index(8, 8) != 0).then(|| text(index(8, 8), index(16, 4))),
            ..Self::default()
        };
        let mut at = 72;
        if big_endian(bytes, 4, 4) > 2 {
            (header.features, at) = (big_endian(bytes, 72, 8), index(100, 4));
        }
        loop {
            let length = index(at + 4, 4);
            match big_endian(bytes, at, 4) {
                0 => return header,
                0xe279_2aca => header.backing_format = text(at + 8, length),
                0x4441_5441 => header.data_file = text(at + 8, length),
                _ => {}
            }
            at += 8 + length.next_multiple_of(8);
        }
    }
}
