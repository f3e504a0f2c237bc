//! Sets of byte ranges. Each set is ascending, and its ranges do not overlap.

use std::ops::Range;

pub(super) type Ranges = Vec<Range<u64>>;

pub(super) fn bytes(ranges: &[Range<u64>]) -> u64 {
    ranges.iter().map(|range| range.end - range.start).sum()
}

/// Adds a range that starts at or after the start of the last one.
pub(super) fn push(ranges: &mut Ranges, range: Range<u64>) {
    match ranges.last_mut() {
        Some(last) if last.end >= range.start => last.end = last.end.max(range.end),
        _ if range.is_empty() => {}
        _ => ranges.push(range),
    }
}

pub(super) fn union(one: &[Range<u64>], other: &[Range<u64>]) -> Ranges {
    let (mut all, mut merged) = ([one, other].concat(), Vec::new());
    all.sort_by_key(|range| range.start);
    all.into_iter().for_each(|range| push(&mut merged, range));
    merged
}

pub(super) fn without(ranges: &[Range<u64>], holes: &[Range<u64>]) -> Ranges {
    let mut rest = Vec::new();
    for range in ranges {
        let (first, mut start) = (holes.partition_point(|it| it.end <= range.start), range.start);
        for hole in holes[first..].iter().take_while(|hole| hole.start < range.end) {
            rest.push(start..hole.start);
            start = hole.end;
        }
        rest.push(start..range.end);
    }
    rest.retain(|range| !range.is_empty());
    rest
}

/// The first `most_bytes` of the set at or after the offset `from`.
pub(super) fn batch(ranges: &[Range<u64>], from: u64, mut most_bytes: u64) -> Ranges {
    let mut batch = Vec::new();
    for range in &ranges[ranges.partition_point(|range| range.end <= from)..] {
        if most_bytes == 0 {
            break;
        }
        let start = range.start.max(from);
        let length = most_bytes.min(range.end - start);
        batch.push(start..start + length);
        most_bytes -= length;
    }
    batch
}

/// The part of the set below the offset `end`.
pub(super) fn below(ranges: &[Range<u64>], end: u64) -> Ranges {
    without(ranges, std::slice::from_ref(&(end..u64::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(bits: u8) -> Ranges {
        let mut ranges = Vec::new();
        (0..8).filter(|at| bits >> at & 1 == 1).for_each(|at| push(&mut ranges, at..at + 1));
        ranges
    }

    #[test]
    fn the_operations_agree_with_those_on_bits() {
        assert_eq!(set(0b1101), [0..1, 2..4]);
        for one in 0..=u8::MAX {
            for other in 0..=u8::MAX {
                assert_eq!(union(&set(one), &set(other)), set(one | other));
                assert_eq!(without(&set(one), &set(other)), set(one & !other));
            }
            assert_eq!(below(&set(one), 3), set(one & 7));
            let (mut seen, mut from) = (Vec::new(), 0);
            while let part @ [.., last] = &batch(&set(one), from, 3)[..] {
                assert!(bytes(part) <= 3 && part[0].start >= from);
                (seen, from) = (union(&seen, part), last.end);
            }
            assert_eq!(seen, set(one));
        }
    }
}
