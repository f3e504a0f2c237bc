//! A migration's pause: how long it is expected to be, and the steps that it consisted of.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use proto::Name;
use proto::v1::{MigrationDone, MigrationProgress};
use serde::Serialize;

use crate::supervisor::Supervisor;

/// Stopping, restoring and starting a VM, and the calls between the agents and its processes, are assumed to take as
/// long as this many status calls to its process. Both consist of system calls and thread wake-ups.
const STATUS_CALLS: u32 = 10;
/// The same with a handover, which has no such calls.
const STATUS_CALLS_HANDOVER: u32 = 7;
/// How far the last migration's overhead may be from the probes and still be believed.
const TRUSTED_FACTOR: u32 = 3;
/// What the VM process's own estimate already allows for saving, restoring and resuming.
const COUNTED_BY_PROCESS: Duration = Duration::from_millis(2);

/// One step of the pause, as the task's result has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Step {
    name: &'static str,
    us: u64,
}

/// The expected pause without the copying. `commit_takes` is the time of a recent write of the placement;
/// `None` if the VM is handed over.
pub(super) async fn overhead(
    supervisor: &Supervisor,
    vm: &Name,
    commit_takes: Option<Duration>,
) -> Duration {
    let mut calls = [Duration::ZERO; 3];
    for call in &mut calls {
        let begin = Instant::now();
        // If the process is gone, the migration's next step says so.
        let _ = supervisor.status(vm).await;
        *call = begin.elapsed();
    }
    calls.sort_unstable();
    let last = Duration::from_micros(supervisor.pause_overhead_us().load(Ordering::Relaxed));
    let probed = match commit_takes {
        Some(commit_takes) => commit_takes + calls[1] * STATUS_CALLS,
        None => calls[1] * STATUS_CALLS_HANDOVER,
    };
    expected(probed, last).saturating_sub(COUNTED_BY_PROCESS)
}

fn expected(probed: Duration, last: Duration) -> Duration {
    if last.is_zero() {
        return probed;
    }
    last.clamp(probed / TRUSTED_FACTOR, probed * TRUSTED_FACTOR)
}

/// Keeps a completed migration's overhead for the next estimate.
pub fn remember(supervisor: &Supervisor, done: &MigrationDone) {
    // Nothing is known if the VM process is of an earlier release, or has not reported the downtime.
    if done.downtime_us == 0 {
        return;
    }
    let overhead_us = done.downtime_us.saturating_sub(done.pause.unwrap_or_default().copy_us);
    supervisor.pause_overhead_us().store(overhead_us, Ordering::Relaxed);
}

/// Adds the overhead to the VM process's estimate, which covers the copying.
pub(super) fn with_overhead(now: MigrationProgress, overhead: Duration) -> MigrationProgress {
    let overhead_ms = micros(overhead) / 1000;
    let expected_downtime_ms = now.expected_downtime_ms.map(|ms| ms.saturating_add(overhead_ms));
    MigrationProgress { expected_downtime_ms, ..now }
}

/// The steps in order. They add up to the downtime: the last one is the remainder, and those that were measured beyond
/// its end are cut short.
pub fn steps(done: &MigrationDone) -> Vec<Step> {
    let times = done.pause.unwrap_or_default();
    let all = [
        ("stop", times.stop_us),
        ("save", times.save_us),
        ("copy", times.copy_us),
        ("restore", times.restore_us),
        ("notify", times.notify_us),
        ("commit", times.commit_us),
        ("handover", times.handover_us),
        ("resume", u64::MAX),
    ];
    // A VM process of an earlier release measures no steps.
    let few = [("commit", times.commit_us), ("other", u64::MAX)];
    let measured: &[(&'static str, u64)] = if times.asked_ns == 0 { &few } else { &all };
    let mut left = done.downtime_us.max(done.downtime_ms.saturating_mul(1000));
    let mut steps = Vec::new();
    let is_in_pause = |name: &str| !(times.handed_over && ["notify", "commit"].contains(&name));
    for &(name, us) in measured.iter().filter(|(name, _)| is_in_pause(name)) {
        let us = us.min(left);
        left -= us;
        steps.push(Step { name, us });
    }
    steps
}

/// The steps as a line of the task's log.
pub fn describe(done: &MigrationDone) -> String {
    let text = |Step { name, us }: Step| format!("{name} {}.{} ms", us / 1000, us % 1000 / 100);
    let steps: Vec<String> = steps(done).into_iter().map(text).collect();
    format!("pause: {}", steps.join(", "))
}

pub(super) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use proto::v1::PauseTimes;

    use super::*;

    #[test]
    fn the_steps_add_up_to_the_downtime() {
        let times = PauseTimes {
            stop_us: 1000,
            save_us: 200,
            copy_us: 3000,
            restore_us: 400,
            notify_us: 500,
            commit_us: 6000,
            handover_us: 700,
            asked_ns: 1,
            handed_over: false,
        };
        let done = |downtime_us: u64, pause| MigrationDone {
            downtime_ms: downtime_us / 1000,
            downtime_us,
            pause: Some(pause),
            ..MigrationDone::default()
        };
        assert_eq!(
            describe(&done(12_600, times)),
            "pause: stop 1.0 ms, save 0.2 ms, copy 3.0 ms, restore 0.4 ms, notify 0.5 ms, \
             commit 6.0 ms, handover 0.7 ms, resume 0.8 ms"
        );
        let short: Vec<u64> = steps(&done(11_200, times)).iter().map(|step| step.us).collect();
        assert_eq!(short, [1000, 200, 3000, 400, 500, 6000, 100, 0]);
        assert_eq!(
            describe(&done(6100, PauseTimes { handed_over: true, ..times })),
            "pause: stop 1.0 ms, save 0.2 ms, copy 3.0 ms, restore 0.4 ms, handover 0.7 ms, \
             resume 0.8 ms"
        );
        let old = done(9000, PauseTimes { commit_us: 6000, ..PauseTimes::default() });
        let old = MigrationDone { downtime_us: 0, ..old };
        assert_eq!(describe(&old), "pause: commit 6.0 ms, other 3.0 ms");
    }

    #[test]
    fn the_last_migration_corrects_the_estimate_within_bounds() {
        let ms = Duration::from_millis;
        let found = [0, 500, 30_000, 1].map(|last| expected(ms(300), ms(last)));
        assert_eq!(found, [300, 500, 900, 100].map(ms));
        let shown = |expected_downtime_ms| {
            let now = MigrationProgress { expected_downtime_ms, ..MigrationProgress::default() };
            with_overhead(now, ms(120)).expected_downtime_ms
        };
        assert_eq!((shown(None), shown(Some(5))), (None, Some(125)));
    }
}
