//! What the agent asks of systemd. Without systemd, all of this does nothing.
//!
//! `systemctl` run by root uses systemd's private socket, so it works after D-Bus has stopped.

use std::path::Path;
use std::time::Duration;

use proto::record::AbsenceKind;

use crate::host::telemetry;

const UNIT: &str = "holdfast-node-agent.service";
/// Generous: during a shutdown, systemd is busy stopping all other units.
const SYSTEMCTL_LIMIT: Duration = Duration::from_secs(30);
const LIST_JOBS_ATTEMPTS: usize = 3;
const EXTEND_INTERVAL: Duration = Duration::from_secs(5);
const EXTEND_BY: Duration = Duration::from_secs(90);

/// Why the agent was told to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopReason {
    /// The machine reboots or powers off.
    Machine(AbsenceKind),
    /// `systemctl stop`: no agent follows.
    Stop,
    /// `systemctl restart`, or a signal from somebody else: another agent follows.
    Restart,
}

/// Whether systemd manages this machine (sd_booted(3)).
pub fn is_running() -> bool {
    Path::new("/run/systemd/system").exists()
}

async fn systemctl(arguments: &[&str]) -> Result<String, String> {
    let mut command = std::process::Command::new("systemctl");
    command.args(["--no-legend", "--plain", "--full"]).args(arguments);
    command.env_remove("NOTIFY_SOCKET");
    let output = subprocess::run(command, &[], SYSTEMCTL_LIMIT, usize::MAX).await;
    let output = output.map_err(|error| error.to_string())?;
    match output.status {
        Some(status) if status.success() => Ok(output.stdout.text()),
        Some(_) => Err(output.stderr.text().trim().to_owned()),
        None => Err(format!("no answer within {} s", SYSTEMCTL_LIMIT.as_secs())),
    }
}

/// Reads the reason from systemd's job queue.
pub async fn stop_reason() -> StopReason {
    if is_running() {
        for _ in 0..LIST_JOBS_ATTEMPTS {
            match systemctl(&["list-jobs"]).await {
                Ok(jobs) => return reason_in(&jobs),
                Err(error) => tracing::warn!("`systemctl list-jobs` failed: {error}"),
            }
        }
    }
    StopReason::Restart
}

/// Each line is `JOB UNIT TYPE STATE`. The targets are those of systemd.special(7).
fn reason_in(jobs: &str) -> StopReason {
    let has = |units: &[&str], job_type: &str| {
        jobs.lines().any(|line| {
            let mut words = line.split_whitespace().skip(1);
            words.next().is_some_and(|unit| units.contains(&unit)) && words.next() == Some(job_type)
        })
    };
    if has(&["reboot.target", "kexec.target", "soft-reboot.target"], "start") {
        StopReason::Machine(AbsenceKind::Reboot)
    } else if has(&["poweroff.target", "halt.target", "shutdown.target"], "start") {
        StopReason::Machine(AbsenceKind::Shutdown)
    } else if has(&[UNIT], "stop") {
        StopReason::Stop
    } else {
        StopReason::Restart
    }
}

/// Keeps systemd from killing the agent until its runtime ends. Each step of a shutdown has a limit of
/// its own.
pub fn extend_stop_timeout() {
    tokio::spawn(async {
        loop {
            telemetry::notify_longer(EXTEND_BY);
            tokio::time::sleep(EXTEND_INTERVAL).await;
        }
    });
}

/// Starts the failed mount units of these directories again. A share that an operator has unmounted
/// is inactive, not failed, and stays so.
pub async fn start_failed_mounts(paths: &[String]) {
    let Ok(failed) = systemctl(&["list-units", "--type=mount", "--state=failed"]).await else {
        return;
    };
    for unit in failed.lines().filter_map(|line| line.split_whitespace().next()) {
        if paths.iter().any(|path| is_mounted_by(path, unit))
            && let Err(error) = systemctl(&["start", "--no-block", "--", unit]).await
        {
            tracing::debug!("cannot start {unit}: {error}");
        }
    }
}

/// Whether `unit` is the mount unit of `path` or of a directory above it (systemd.unit(5), "String
/// escaping").
fn is_mounted_by(path: &str, unit: &str) -> bool {
    let mut name = String::new();
    path.split('/').filter(|part| !part.is_empty()).any(|part| {
        if !name.is_empty() {
            name.push('-');
        }
        for byte in part.bytes() {
            let inner_dot = byte == b'.' && !name.is_empty();
            if byte.is_ascii_alphanumeric() || b":_".contains(&byte) || inner_dot {
                name.push(byte.into());
            } else {
                name += &format!("\\x{byte:02x}");
            }
        }
        unit.strip_suffix(".mount") == Some(name.as_str())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_job_queue_tells_a_restart_from_a_stop_and_a_shutdown() {
        assert_eq!(reason_in(""), StopReason::Restart);
        let restart =
            "412 holdfast-node-agent.service restart running\n9 cron.service stop running\n";
        assert_eq!(reason_in(restart), StopReason::Restart);
        let stop = "412 holdfast-node-agent.service stop running\n";
        assert_eq!(reason_in(stop), StopReason::Stop);
        let reboot =
            format!("{stop}  77 reboot.target start waiting\n78 shutdown.target start waiting");
        assert_eq!(reason_in(&reboot), StopReason::Machine(AbsenceKind::Reboot));
        let off =
            format!("{stop}12 shutdown.target start waiting\n13 poweroff.target start waiting");
        assert_eq!(reason_in(&off), StopReason::Machine(AbsenceKind::Shutdown));
    }

    #[test]
    fn a_pool_belongs_to_the_mount_units_above_it() {
        assert!(is_mounted_by("/srv/vm-pool/a.b", "srv-vm\\x2dpool-a.b.mount"));
        assert!(is_mounted_by("/srv/vm-pool/a.b/", "srv.mount"));
        assert!(!is_mounted_by("/srv/vm-pool", "srv-vm.mount"));
        assert!(!is_mounted_by("/srv", "srv-vm.mount"));
    }
}
