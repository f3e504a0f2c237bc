//! Fills memory with a pattern and finds it again, round after round, at a steady rate: a page that
//! a migration loses or sends too old is an error here.

use std::hint::black_box;
use std::sync::PoisonError;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use crate::{Shared, setting};

/// Words checked and rewritten in one go: 64 KiB.
const STEP: usize = 8192;
/// Of a page of 4 KiB.
const PAGE_WORDS: usize = 512;

/// All that the guest has, by its kernel; 0: it does not say.
pub(crate) fn total_mib() -> u64 {
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = total.and_then(|total| total.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0) >> 10
}

/// Uses so much memory from now on, in place of what was asked for before, which must be as it was left.
pub(crate) fn hold(shared: &Shared, mib: u64) {
    let mut held = shared.held.lock().unwrap_or_else(PoisonError::into_inner);
    let pages = (1..).zip(held.chunks(PAGE_WORDS));
    let errors = pages.filter(|(number, page)| black_box(page[0]) != *number).count();
    shared.memory_errors.fetch_add(u64::try_from(errors).unwrap_or(u64::MAX), Ordering::Relaxed);
    // Never both at once.
    *held = Vec::new();
    *held = vec![0; usize::try_from(mib << 17).unwrap_or(0)];
    (1..).zip(held.chunks_mut(PAGE_WORDS)).for_each(|(number, page)| page[0] = number);
}

/// How much is checked, MiB.
pub(crate) fn checked_mib() -> u64 {
    setting("probe.memory-mib", 64)
}

/// Has all of it looked at without a pause; returns when that was done.
pub(crate) fn check_at_once(shared: &Shared) {
    if checked_mib() == 0 {
        return;
    }
    // The round that is under way has looked at a part of it before.
    let wanted = shared.memory_rounds.load(Ordering::Relaxed) + 2;
    shared.memory_rounds_wanted.fetch_max(wanted, Ordering::Relaxed);
    while shared.memory_rounds.load(Ordering::Relaxed) < wanted {
        thread::sleep(Duration::from_millis(20));
    }
}

/// What word `index` holds after round `round`.
fn pattern(round: u64, index: u64) -> u64 {
    (round.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ index).wrapping_mul(0xbf58_476d_1ce4_e5b9)
}

/// For ever: checks each step's words, then writes the next round's.
pub(crate) fn keep_checking(shared: &Shared, rate_mib_s: u64) {
    let words = usize::try_from(checked_mib() << 17).unwrap_or(0);
    let mut memory: Vec<u64> = (0..).take(words).map(|index| pattern(0, index)).collect();
    let pause = Duration::from_micros((1_000_000 / 16) / rate_mib_s.max(1)); // 16 steps are a MiB
    for round in 0..=u64::MAX {
        let mut index = 0;
        for step in memory.chunks_mut(STEP) {
            let mut errors = 0;
            for word in step.iter_mut() {
                errors += u64::from(black_box(*word) != pattern(round, index));
                *word = black_box(pattern(round + 1, index));
                index += 1;
            }
            shared.memory_errors.fetch_add(errors, Ordering::Relaxed);
            if round >= shared.memory_rounds_wanted.load(Ordering::Relaxed) {
                thread::sleep(pause);
            }
        }
        shared.memory_rounds.store(round + 1, Ordering::Relaxed);
    }
}
