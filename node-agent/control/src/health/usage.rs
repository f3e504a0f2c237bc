//! What the VM processes here take of processors and memory, by `/proc/PID/stat` (proc(5)).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use proto::Name;

use crate::host::counters::process_stat as parse;
use crate::node::health::VmUsage;
use crate::supervisor::RunningVm;

/// Clock ticks a second in `/proc`, whatever the kernel's own rate is: part of the interface.
const TICKS_PER_S: u128 = 100;
const PAGE_BYTES: u64 = 4096;
/// New figures count by a quarter: a load that lasts for seconds moves no VM.
const WEIGHT: u32 = 4;
/// A VM's figures count from so many on: until then it takes what its document says.
const READINGS: u32 = 8;

/// One process as it was last read.
#[derive(Debug, Clone, Copy)]
struct Reading {
    pid: u32,
    at: Instant,
    ticks: u64,
    readings: u32,
    used: VmUsage,
}

/// Remembers what it read last.
#[derive(Debug, Default)]
pub(super) struct Meter(BTreeMap<Name, Reading>);

impl Meter {
    /// Reads what each process has taken since it was last read.
    pub(super) fn look(&mut self, running: &[RunningVm], now: Instant) -> BTreeMap<Name, VmUsage> {
        let mut next = BTreeMap::new();
        for vm in running {
            let stat = std::fs::read_to_string(format!("/proc/{}/stat", vm.pid));
            let Some((ticks, pages)) = stat.ok().as_deref().and_then(parse) else { continue };
            let before = self.0.get(&vm.name).filter(|before| before.pid == vm.pid);
            let memory_bytes = pages.saturating_mul(PAGE_BYTES);
            let memory_bytes = before
                .map_or(memory_bytes, |before| settled(before.used.memory_bytes, memory_bytes));
            let cpu_milli = before.map_or(0, |before| {
                let since = now.saturating_duration_since(before.at);
                smoothed(
                    before.used.cpu_milli,
                    cpu_milli(ticks.saturating_sub(before.ticks), since),
                )
            });
            let used = VmUsage { cpu_milli, memory_bytes };
            let readings = before.map_or(1, |before| before.readings.saturating_add(1));
            next.insert(vm.name.clone(), Reading { pid: vm.pid, at: now, ticks, readings, used });
        }
        self.0 = next;
        let known = self.0.iter().filter(|(_, reading)| reading.readings >= READINGS);
        known.map(|(name, reading)| (name.clone(), reading.used)).collect()
    }
}

fn cpu_milli(ticks: u64, since: Duration) -> u32 {
    let ms = since.as_millis().max(1);
    u32::try_from(u128::from(ticks) * 1_000_000 / TICKS_PER_S / ms).unwrap_or(u32::MAX)
}

fn smoothed(before: u32, now: u32) -> u32 {
    let sum = u64::from(before) * u64::from(WEIGHT - 1) + u64::from(now);
    u32::try_from(sum / u64::from(WEIGHT)).unwrap_or(u32::MAX)
}

/// More memory counts at once. What a guest gives back it may soon take again.
fn settled(before: u64, now: u64) -> u64 {
    now.max(before - before.saturating_sub(now) / u64::from(WEIGHT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_processor_that_is_busy_for_the_whole_time_is_a_thousand() {
        assert_eq!(cpu_milli(500, Duration::from_secs(5)), 1_000);
        assert_eq!(cpu_milli(250, Duration::from_secs(5)), 500);
        assert_eq!(cpu_milli(u64::MAX, Duration::ZERO), u32::MAX);
        assert_eq!(smoothed(0, 1_000), 250);
        assert_eq!(smoothed(1_000, 1_000), 1_000);
    }

    #[test]
    fn memory_that_is_given_back_counts_for_a_while() {
        assert_eq!(settled(100, 180), 180);
        assert_eq!([100, 85, 73].map(|before| settled(before, 40)), [85, 74, 65]);
    }

    #[test]
    fn this_process_has_memory_and_rubbish_has_none() {
        let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
        assert!(parse(&stat).is_some_and(|(_, pages)| pages > 0));
        for rubbish in ["", "7 (a", "7 (a) S 1 2 3"] {
            assert_eq!(parse(rubbish), None);
        }
    }
}
