//! A set of a disk's pages whose size follows its members, not the disk.

use std::collections::BTreeMap;
use std::ops::Range;

use super::copy::set_range;
use crate::memory::PAGE_SIZE;

/// A block covers 16 MiB of the disk with 512 bytes.
const BLOCK_WORDS: usize = 64;
const BLOCK_PAGES: u64 = 64 * BLOCK_WORDS as u64;

/// A bitmap that has only the blocks with a bit set.
#[derive(Debug, Default)]
pub(super) struct PageSet(BTreeMap<u64, Box<[u64; BLOCK_WORDS]>>);

impl PageSet {
    /// Adds the pages that a range of bytes touches.
    pub(super) fn add(&mut self, offset: u64, length: u64) {
        if length == 0 {
            return;
        }
        let (first, end) = (offset / PAGE_SIZE, offset.saturating_add(length).div_ceil(PAGE_SIZE));
        for block in first / BLOCK_PAGES..end.div_ceil(BLOCK_PAGES) {
            let words = self.0.entry(block).or_insert_with(|| Box::new([0; BLOCK_WORDS]));
            let base = block * BLOCK_PAGES;
            set_range(words.as_mut_slice(), first.saturating_sub(base), end - base);
        }
    }

    /// The words that are not zero, with their indexes, ascending.
    pub(super) fn into_words(self) -> impl Iterator<Item = (u64, u64)> {
        let blocks = self.0.into_iter();
        let words = blocks.flat_map(|(block, words)| (block * BLOCK_WORDS as u64..).zip(*words));
        words.filter(|(_, word)| *word != 0)
    }

    /// The runs of pages, ascending and merged.
    pub(super) fn into_runs(self) -> Vec<Range<u64>> {
        let mut runs: Vec<Range<u64>> = Vec::new();
        for (index, mut word) in self.into_words() {
            while word != 0 {
                let skip = word.trailing_zeros();
                let stop = skip + (word >> skip).trailing_ones();
                word &= u64::MAX.checked_shl(stop).unwrap_or(0);
                let run = index * 64 + u64::from(skip)..index * 64 + u64::from(stop);
                match runs.last_mut() {
                    Some(last) if last.end == run.start => last.end = run.end,
                    _ => runs.push(run),
                }
            }
        }
        runs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_are_exact_and_only_written_blocks_take_memory() {
        let mut set = PageSet::default();
        set.add(1 << 50, 1);
        set.add(PAGE_SIZE - 1, 2);
        set.add(3 * PAGE_SIZE + 7, 0);
        set.add(5 * PAGE_SIZE, (2 * BLOCK_PAGES) * PAGE_SIZE);
        assert_eq!(set.0.len(), 4);
        assert_eq!(set.into_runs(), [0..2, 5..2 * BLOCK_PAGES + 5, 1 << 38..(1 << 38) + 1]);
    }
}
