//! Slows all clocks of a lab's machines by one factor. To the machines, a slow host then looks that much faster, and
//! their software keeps its own timeouts. libfaketime does this in each QEMU.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, ensure};
use serde::{Deserialize, Serialize};

use super::host::Accel;

const VARIABLE: &str = "HOLDFAST_LAB_SLOWDOWN";
const LIBRARY: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";

/// The time of a lab's machines. `tests/month/clock.py` computes the same.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Slowdown {
    /// The host's seconds for each second of a machine.
    pub factor: u32,
    /// When both clocks were equal, in seconds since 1970.
    pub since: f64,
}

impl Slowdown {
    /// What `HOLDFAST_LAB_SLOWDOWN` asks for, from now on.
    ///
    /// # Errors
    /// If its value is no factor, or this host cannot apply it.
    pub fn from_environment() -> anyhow::Result<Option<Self>> {
        let Some(factor) = parse(&std::env::var(VARIABLE).unwrap_or_default())? else {
            return Ok(None);
        };
        ensure!(
            matches!(Accel::detect(), Accel::Tcg),
            "only emulated nodes can be slowed, and this host's KVM nests: unset {VARIABLE}"
        );
        ensure!(Path::new(LIBRARY).exists(), "{VARIABLE} needs Debian's package libfaketime");
        Ok(Some(Self { factor, since: now() }))
    }

    /// Makes a QEMU that starts now continue at the lab's time.
    pub(super) fn apply(self, qemu: &mut Command) {
        remove_stale_files();
        qemu.env("LD_PRELOAD", LIBRARY).env("FAKETIME", self.setting(now()));
        // The library would convert the file times of only some calls.
        qemu.env("NO_FAKE_STAT", "1");
    }

    /// The offset from the host's time, and the rate.
    fn setting(self, now: f64) -> String {
        let rate = 1.0 / f64::from(self.factor);
        format!("-{:.3} x{rate:.9}", (now - self.since).max(0.0) * (1.0 - rate))
    }
}

/// How long a time of the machines lasts on the host, if this process starts their lab.
#[must_use]
pub fn host_time(duration: Duration) -> Duration {
    // `from_environment` reports a bad value.
    let factor = parse(&std::env::var(VARIABLE).unwrap_or_default()).ok().flatten();
    duration * factor.unwrap_or(1)
}

fn parse(value: &str) -> anyhow::Result<Option<u32>> {
    if value.is_empty() {
        return Ok(None);
    }
    // From 6 on, a command's signs of life would be too rare for a process without the variable: see `exec`.
    let factor = value.parse().ok().filter(|factor| (1..=5).contains(factor));
    let factor = factor.with_context(|| format!("{VARIABLE} is `{value}`: use 1 to 5"))?;
    Ok((factor > 1).then_some(factor))
}

fn now() -> f64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64()
}

/// libfaketime names two files after its process, and cannot remove them when that is killed.
fn remove_stale_files() {
    for file in std::fs::read_dir("/dev/shm").into_iter().flatten().flatten() {
        let name = file.file_name().to_string_lossy().into_owned();
        let pid =
            ["faketime_shm_", "sem.faketime_sem_"].iter().find_map(|it| name.strip_prefix(it));
        if pid.is_some_and(|pid| !Path::new("/proc").join(pid).exists()) {
            let _ = std::fs::remove_file(file.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_that_starts_late_lags_like_the_others() {
        let slowdown = Slowdown { factor: 4, since: 1000.0 };
        assert_eq!(slowdown.setting(1000.0), "-0.000 x0.250000000");
        assert_eq!(slowdown.setting(1100.0), "-75.000 x0.250000000");
    }

    #[test]
    fn only_small_whole_factors_are_accepted() {
        assert_eq!(["", "1", "3"].map(|it| parse(it).unwrap()), [None, None, Some(3)]);
        assert!(["0", "6", "2.5", "x"].iter().all(|it| parse(it).is_err()));
    }
}
