//! Guest accesses of any size to a block of 32-bit registers.

/// Fills `data` from `offset` on. Each register that it touches is read once.
pub(super) fn read(offset: u64, data: &mut [u8], mut register: impl FnMut(u64) -> u32) {
    let mut value: u32 = 0;
    for (at, byte) in (offset..).zip(data) {
        if at == offset || at.is_multiple_of(4) {
            value = register(at & !3);
        }
        *byte = (value >> (8 * (at % 4))).to_le_bytes()[0];
    }
}

/// The whole, aligned registers that a write covers, with their values. Other writes are ignored.
pub(super) fn written(offset: u64, data: &[u8]) -> impl Iterator<Item = (u64, u32)> {
    let aligned: &[u8] = if offset.is_multiple_of(4) { data } else { &[] };
    let (words, _) = aligned.as_chunks::<4>();
    (offset..).step_by(4).zip(words.iter().copied().map(u32::from_le_bytes))
}
