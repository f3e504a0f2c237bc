//! Sets of guest pages, as bitmaps: one bit a page, region by region. Disks are large and often sparse, so a set has
//! bitmaps only for those spans of a disk that hold one of its pages.

use vm_memory::{Address, GuestMemoryBackend, GuestMemoryRegion, MmapRegion};

use crate::memory::{GuestMemory, PAGE_SIZE};

/// Neighbouring pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PageRun {
    /// Guest frame number of the first: guest-physical address / [`PAGE_SIZE`].
    pub first: u64,
    /// How many pages.
    pub count: u64,
}

impl PageRun {
    /// The frame number after the last page; saturates.
    #[must_use]
    pub fn end(self) -> u64 {
        self.first.saturating_add(self.count)
    }
}

/// Pages of a span: 2 MiB, in which a huge page lies whole.
const SPAN_PAGES: u64 = 512;
const SPAN_WORDS: usize = 8;

/// One memory region's bitmap.
///
/// Invariant: `words.len() == pages.div_ceil(64)`, and no bit at or beyond `pages` is set.
#[derive(Debug, Clone, PartialEq, Eq)]
struct RegionBitmap {
    first: u64,
    pages: u64,
    words: Vec<u64>,
}

impl RegionBitmap {
    fn runs(&self, next: u64, end: u64) -> Runs<'_> {
        Runs { first: self.first, words: &self.words, next, end }
    }
}

/// The bitmap of one span that lies in no region.
#[derive(Debug, Clone, PartialEq, Eq)]
struct SparseSpan {
    /// A multiple of [`SPAN_PAGES`].
    first: u64,
    words: [u64; SPAN_WORDS],
}

impl SparseSpan {
    fn runs(&self) -> Runs<'_> {
        Runs { first: self.first, words: &self.words, next: 0, end: SPAN_PAGES }
    }
}

/// A set of guest pages.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DirtyPages {
    regions: Vec<RegionBitmap>,
    /// They count after the regions. Invariant: strictly ascending.
    sparse: Vec<SparseSpan>,
}

impl DirtyPages {
    /// Adds the bitmap of a region of `pages` pages whose first is frame `first`: bit `i` of word `w`
    /// is page `64 w + i`, as KVM's log and [`vm_memory::bitmap::AtomicBitmap`] have it. Words that are missing
    /// count as clean; bits beyond the region are dropped. A region that is there already (same `first`
    /// and size) is merged. Regions must not overlap otherwise.
    pub fn add_region(&mut self, first: u64, pages: u64, mut words: Vec<u64>) {
        words.resize(usize::try_from(pages.div_ceil(64)).unwrap_or(usize::MAX), 0);
        if let (Some(last), tail @ 1..) = (words.last_mut(), pages % 64) {
            *last &= (1 << tail) - 1;
        }
        let same = |region: &&mut RegionBitmap| region.first == first && region.pages == pages;
        match self.regions.iter_mut().find(same) {
            Some(region) => {
                for (mine, new) in region.words.iter_mut().zip(words) {
                    *mine |= new;
                }
            }
            None => self.regions.push(RegionBitmap { first, pages, words }),
        }
    }

    /// Adds pages outside the regions, at a cost that follows their number. `words` has the index and the bits of each
    /// word that is not zero, ascending. Word 0 begins with frame `first`, a multiple of 512.
    pub(super) fn add_sparse(&mut self, first: u64, words: impl Iterator<Item = (u64, u64)>) {
        let mut spans: Vec<SparseSpan> = Vec::new();
        for (index, bits) in words {
            let frame = first + index * 64;
            let begin = frame - frame % SPAN_PAGES;
            if spans.last().is_none_or(|span| span.first != begin) {
                spans.push(SparseSpan { first: begin, words: [0; SPAN_WORDS] });
            }
            if let (Some(span), Ok(word)) =
                (spans.last_mut(), usize::try_from((frame - begin) / 64))
            {
                span.words[word] = bits;
            }
        }
        self.merge_sparse(spans);
    }

    fn merge_sparse(&mut self, mut spans: Vec<SparseSpan>) {
        if self.sparse.is_empty() {
            self.sparse = spans;
        } else if !spans.is_empty() {
            self.sparse.append(&mut spans);
            self.sparse.sort_unstable_by_key(|span| span.first);
            self.sparse.dedup_by(|span, kept| {
                let is_same = span.first == kept.first;
                if is_same {
                    kept.words.iter_mut().zip(span.words).for_each(|(mine, new)| *mine |= new);
                }
                is_same
            });
        }
    }

    /// Every page of `memory`.
    #[must_use]
    pub fn all(memory: &GuestMemory) -> Self {
        let mut all = Self::default();
        for region in memory.iter() {
            let pages = region.len() / PAGE_SIZE;
            let words = usize::try_from(pages.div_ceil(64)).unwrap_or(usize::MAX);
            all.add_region(
                region.start_addr().raw_value() / PAGE_SIZE,
                pages,
                vec![u64::MAX; words],
            );
        }
        all
    }

    /// The pages that the VMM itself wrote through vm-memory since this was last called, and forgets
    /// them. vm-memory marks a page after it wrote, so a write that races with this is seen now or next time.
    #[must_use]
    pub fn take_vmm_writes(memory: &GuestMemory) -> Self {
        let mut dirty = Self::default();
        for region in memory.iter() {
            let words = MmapRegion::bitmap(region).get_and_reset();
            let first = region.start_addr().raw_value() / PAGE_SIZE;
            dirty.add_region(first, region.len() / PAGE_SIZE, words);
        }
        dirty
    }

    /// Adds all pages of `other`.
    pub fn merge(&mut self, other: Self) {
        for RegionBitmap { first, pages, words } in other.regions {
            self.add_region(first, pages, words);
        }
        self.merge_sparse(other.sparse);
    }

    /// Takes out the pages of the regions of `other`, which are the same.
    pub(crate) fn remove(&mut self, other: &Self) {
        for region in &mut self.regions {
            let words = other.words(region.first).unwrap_or_default();
            for (mine, gone) in region.words.iter_mut().zip(words) {
                *mine &= !gone;
            }
        }
    }

    /// How many pages.
    #[must_use]
    pub fn count(&self) -> u64 {
        let ones = |word: &u64| u64::from(word.count_ones());
        let sparse = self.sparse.iter().flat_map(|span| &span.words);
        self.regions.iter().flat_map(|region| &region.words).chain(sparse).map(ones).sum()
    }

    /// The bitmap of the region that begins with frame `first`.
    pub(super) fn words(&self, first: u64) -> Option<&[u64]> {
        let region = self.regions.iter().find(|region| region.first == first)?;
        Some(&region.words)
    }

    /// Takes out the pages of all regions and sparse spans whose first frames are `among` those wanted.
    pub(super) fn split_off(&mut self, among: impl Fn(u64) -> bool) -> Self {
        let regions = std::mem::take(&mut self.regions).into_iter();
        let (out, left) = regions.partition(|region| among(region.first));
        self.regions = left;
        // Usually all of them go, and then they need no second copy.
        let mut sparse = std::mem::take(&mut self.sparse);
        self.sparse = sparse.extract_if(.., |span| !among(span.first)).collect();
        Self { regions: out, sparse }
    }

    /// How many bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.count().saturating_mul(PAGE_SIZE)
    }

    /// Whether the page is in the set.
    #[must_use]
    pub fn contains(&self, frame: u64) -> bool {
        let in_region = self.regions.iter().any(|region| {
            let offset = frame.checked_sub(region.first).filter(|offset| *offset < region.pages);
            let word = |offset: u64| {
                usize::try_from(offset / 64).ok().and_then(|word| region.words.get(word))
            };
            offset.is_some_and(|offset| {
                word(offset).is_some_and(|word| word >> (offset % 64) & 1 == 1)
            })
        });
        let page = frame % SPAN_PAGES;
        in_region
            || self
                .sparse
                .binary_search_by_key(&(frame - page), |span| span.first)
                .is_ok_and(|at| self.sparse[at].runs().find_bit(page, true) == page)
    }

    /// Whether one region has all pages of the run.
    pub(super) fn region_contains(&self, run: PageRun) -> bool {
        self.regions.iter().any(|region| {
            run.first.checked_sub(region.first).is_some_and(|next| {
                let end = next.saturating_add(run.count);
                end <= region.pages && region.runs(next, end).find_bit(next, false) == end
            })
        })
    }

    /// The set as maximal runs, region by region, rising within each. Those of disks follow, span by span.
    pub fn runs(&self) -> impl Iterator<Item = PageRun> + '_ {
        let regions = self.regions.iter().flat_map(|region| region.runs(0, region.pages));
        regions.chain(self.sparse.iter().flat_map(SparseSpan::runs))
    }

    /// The runs within one of the spans that the regions are cut into, for threads that share the work:
    /// together they are the set. `None`: there are not so many spans.
    pub(crate) fn span(&self, mut index: u64) -> Option<impl Iterator<Item = PageRun> + '_> {
        for region in &self.regions {
            let spans = region.pages.div_ceil(SPAN_PAGES);
            if index < spans {
                let next = index * SPAN_PAGES;
                let end = (next + SPAN_PAGES).min(region.pages);
                return Some(region.runs(next, end));
            }
            index -= spans;
        }
        self.sparse.get(usize::try_from(index).ok()?).map(SparseSpan::runs)
    }

    /// Takes out the pages of the [`span`](Self::span)s before this one.
    pub(crate) fn remove_spans_before(&mut self, mut index: u64) {
        for region in &mut self.regions {
            let spans = region.pages.div_ceil(SPAN_PAGES).min(index);
            let words = usize::try_from(spans * (SPAN_PAGES / 64)).unwrap_or(usize::MAX);
            region.words.iter_mut().take(words).for_each(|word| *word = 0);
            index -= spans;
        }
        let sparse = usize::try_from(index).unwrap_or(usize::MAX).min(self.sparse.len());
        self.sparse.drain(..sparse);
    }
}

/// The runs of one bitmap from page `next` on, as far as `end`, which is not beyond its last page.
struct Runs<'a> {
    /// The frame of its page 0.
    first: u64,
    words: &'a [u64],
    next: u64,
    end: u64,
}

impl Runs<'_> {
    /// The first page at or after `from` whose bit is `set`; the end if there is none.
    fn find_bit(&self, from: u64, set: bool) -> u64 {
        let mut at = from;
        while at < self.end {
            let Some(word) = usize::try_from(at / 64).ok().and_then(|w| self.words.get(w)) else {
                break;
            };
            let wanted = if set { *word } else { !*word } >> (at % 64);
            if wanted != 0 {
                return (at + u64::from(wanted.trailing_zeros())).min(self.end);
            }
            at = (at / 64 + 1) * 64;
        }
        self.end
    }
}

impl Iterator for Runs<'_> {
    type Item = PageRun;

    fn next(&mut self) -> Option<PageRun> {
        let begin = self.find_bit(self.next, true);
        if begin >= self.end {
            return None;
        }
        self.next = self.find_bit(begin, false);
        Some(PageRun { first: self.first + begin, count: self.next - begin })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use vm_memory::{Bytes, GuestAddress};

    use super::*;

    proptest! {
        #[test]
        fn runs_are_the_set_bits(pages in 0..300_u64, words in proptest::collection::vec(any::<u64>(), 0..6)) {
            let mut dirty = DirtyPages::default();
            dirty.add_region(1000, pages, words.clone());
            let is_set = |page: u64| usize::try_from(page / 64).ok().and_then(|word| words.get(word)).is_some_and(|word| word >> (page % 64) & 1 == 1);
            let expected: Vec<u64> = (0..pages).filter(|page| is_set(*page)).map(|page| 1000 + page).collect();
            let found: Vec<u64> = dirty.runs().flat_map(|run| run.first..run.end()).collect();
            prop_assert_eq!(dirty.count(), expected.len() as u64);
            prop_assert!((0..pages).all(|page| dirty.contains(1000 + page) == is_set(page)));
            prop_assert_eq!(found, expected);
            let runs: Vec<PageRun> = dirty.runs().collect();
            prop_assert!(runs.windows(2).all(|pair| pair[0].end() < pair[1].first), "runs are maximal");
        }

        #[test]
        fn the_spans_together_are_the_set(pages in 1..3000_u64, words in proptest::collection::vec(any::<u64>(), 0..48)) {
            let mut dirty = DirtyPages::default();
            dirty.add_region(1000, pages, words.clone());
            dirty.add_region(9000, pages, words);
            let whole: Vec<u64> = dirty.runs().flat_map(|run| run.first..run.end()).collect();
            let spans = (0..).map_while(|index| dirty.span(index)).flatten();
            prop_assert_eq!(spans.flat_map(|run| run.first..run.end()).collect::<Vec<_>>(), whole);
        }

        #[test]
        fn later_spans_are_left(pages in 1..3000_u64, words in proptest::collection::vec(any::<u64>(), 0..48), first in 0..14_u64) {
            let mut dirty = DirtyPages::default();
            dirty.add_region(1000, pages, words.clone());
            dirty.add_region(9000, pages, words);
            let later = (first..).map_while(|index| dirty.span(index)).flatten();
            let later: Vec<u64> = later.flat_map(|run| run.first..run.end()).collect();
            dirty.remove_spans_before(first);
            prop_assert_eq!(dirty.runs().flat_map(|run| run.first..run.end()).collect::<Vec<_>>(), later);
        }
    }

    #[test]
    fn the_vmms_own_writes_are_seen_once() {
        let ranges = [(GuestAddress(0), 0x4000), (GuestAddress(0x10_0000), 0x4000)];
        let memory = GuestMemory::from_ranges(&ranges).unwrap();
        memory.write_slice(&[1; 2], GuestAddress(0x1fff)).unwrap();
        memory.write_slice(&[1; 2], GuestAddress(0x10_3000)).unwrap();
        let runs: Vec<PageRun> = DirtyPages::take_vmm_writes(&memory).runs().collect();
        assert_eq!(runs, [PageRun { first: 1, count: 2 }, PageRun { first: 0x103, count: 1 }]);
        assert_eq!(DirtyPages::take_vmm_writes(&memory).count(), 0);
        assert_eq!(DirtyPages::all(&memory).count(), 8);
    }

    #[test]
    fn sparse_pages_are_merged_and_follow_the_regions() {
        const DISK: u64 = 1 << 48;
        let firsts = |pages: &DirtyPages| pages.runs().map(|run| run.first).collect::<Vec<_>>();
        let (mut dirty, mut other) = (DirtyPages::default(), DirtyPages::default());
        dirty.add_sparse(DISK, [(1, 0b1), (1 << 24, 0b1)].into_iter());
        other.add_region(0, 3, vec![0b110]);
        other.add_sparse(DISK, [(1, 0b101), (8, 0b10)].into_iter());
        dirty.merge(other);
        let all = [1, DISK + 64, DISK + 66, DISK + 513, DISK + (1 << 30)];
        assert_eq!((firsts(&dirty), dirty.count()), (all.to_vec(), 6));
        let spans = (0..).map_while(|index| dirty.span(index)).map(Iterator::count);
        assert_eq!(spans.collect::<Vec<_>>(), [1, 2, 1, 1]);
        assert!(dirty.contains(DISK + 66) && !dirty.contains(DISK + 65));
        let has = |first, count| dirty.region_contains(PageRun { first, count });
        assert!(has(1, 2) && !has(0, 2) && !has(1, 3));

        let mut memory = dirty.clone();
        assert_eq!(firsts(&memory.split_off(|first| first >= DISK)), all[1..]);
        assert_eq!(firsts(&memory), [1]);
        dirty.remove_spans_before(2);
        assert_eq!(firsts(&dirty), all[3..]);
    }

    #[test]
    fn sets_are_merged_and_taken_out() {
        let mut dirty = DirtyPages::default();
        dirty.add_region(0, 3, vec![0b001]);
        let mut other = DirtyPages::default();
        other.add_region(0, 3, vec![0b1100]);
        dirty.merge(other);
        assert_eq!(dirty.runs().map(|run| run.first).collect::<Vec<_>>(), [0, 2]);
        let mut gone = DirtyPages::default();
        gone.add_region(0, 3, vec![0b011]);
        gone.add_region(64, 3, vec![0b111]);
        dirty.remove(&gone);
        assert_eq!(dirty.runs().map(|run| run.first).collect::<Vec<_>>(), [2]);
    }
}
