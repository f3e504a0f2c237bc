//! Averages of usage over fixed steps of time, of which the newest are kept.

use std::collections::VecDeque;

use proto::v1::{ResourceUsage, UsagePoint};

/// The step and length of a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Range {
    pub(super) step_s: u32,
    points: usize,
}

impl Range {
    pub(super) const HOUR: Self = Self { step_s: 30, points: 120 };
    pub(super) const DAY: Self = Self { step_s: 900, points: 96 };

    fn length_s(self) -> u64 {
        u64::from(self.step_s) * self.points as u64
    }
}

#[derive(Debug, Default)]
pub(super) struct Ring {
    /// Oldest first. The last one is the average of `samples` samples so far.
    points: VecDeque<UsagePoint>,
    sums: [u64; 6],
    samples: u64,
}

impl Ring {
    pub(super) fn add(&mut self, range: Range, now_unix_s: u64, usage: &ResourceUsage) {
        let at_unix_s = now_unix_s - now_unix_s % u64::from(range.step_s);
        if self.points.back().is_none_or(|last| last.at_unix_s != at_unix_s) {
            (self.sums, self.samples) = ([0; 6], 0);
        }
        // This replaces the current step, and drops the future if the clock was set back.
        while self.points.back().is_some_and(|last| last.at_unix_s >= at_unix_s) {
            self.points.pop_back();
        }
        if self.points.len() >= range.points {
            self.points.pop_front();
        }
        let sample = [
            usage.cpu_milli,
            usage.memory_used_bytes,
            usage.disk_read_bytes_s,
            usage.disk_written_bytes_s,
            usage.network_received_bytes_s,
            usage.network_sent_bytes_s,
        ];
        self.samples += 1;
        for (sum, value) in self.sums.iter_mut().zip(sample) {
            *sum = sum.saturating_add(value);
        }
        let [cpu, memory, read, written, received, sent] = self.sums.map(|sum| sum / self.samples);
        self.points.push_back(UsagePoint {
            at_unix_s,
            cpu_milli: cpu,
            memory_used_bytes: memory,
            disk_read_bytes_s: read,
            disk_written_bytes_s: written,
            network_received_bytes_s: received,
            network_sent_bytes_s: sent,
        });
    }

    /// The points within the range that ends now.
    pub(super) fn points(&self, range: Range, now_unix_s: u64) -> Vec<UsagePoint> {
        let oldest = now_unix_s.saturating_sub(range.length_s());
        self.points.iter().filter(|point| point.at_unix_s > oldest).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ring(samples: impl IntoIterator<Item = (u64, u64)>) -> Ring {
        let mut ring = Ring::default();
        for (at, cpu_milli) in samples {
            ring.add(Range::HOUR, at, &ResourceUsage { cpu_milli, ..ResourceUsage::default() });
        }
        ring
    }

    fn load(ring: &Ring, now: u64) -> Vec<(u64, u64)> {
        ring.points(Range::HOUR, now).iter().map(|it| (it.at_unix_s, it.cpu_milli)).collect()
    }

    #[test]
    fn samples_are_averaged_by_step_and_gaps_stay_gaps() {
        let ring = ring([(30, 100), (59, 300), (60, 7), (150, 9)]);
        assert_eq!(load(&ring, 150), [(30, 200), (60, 7), (150, 9)]);
        assert_eq!(load(&ring, 3700), [(150, 9)]);
    }

    #[test]
    fn the_ring_is_bounded_and_stays_in_order_when_the_clock_is_set_back() {
        let full = ring((1..1000).map(|step| (step * 30, step)));
        assert_eq!((full.points.len(), full.points[0].cpu_milli), (120, 880));
        assert_eq!(load(&ring([(30, 1), (60, 2), (90, 3), (61, 4)]), 61), [(30, 1), (60, 4)]);
    }
}
