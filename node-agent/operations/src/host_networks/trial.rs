//! The directory of `trial.sh`, whose header describes its files. It is on a tmpfs, so no call blocks.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use proto::Reason;
use tokio::time::{Instant, sleep};

use super::{POLL, SETTLE_LIMIT, inspect};
use crate::failure::Failure;
use crate::host::{clock, systemd};

const DIRECTORY: &str = "/run/holdfast-network";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    None,
    Applying,
    Pending,
    /// The verdict is being carried out.
    Finishing,
    Confirmed,
    RolledBack,
}

impl State {
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Applying => "applying",
            Self::Pending => "pending",
            Self::Finishing => "finishing",
            Self::Confirmed => "confirmed",
            Self::RolledBack => "rolled-back",
        }
    }

    pub(super) fn is_open(self) -> bool {
        matches!(self, Self::Applying | Self::Pending | Self::Finishing)
    }
}

/// Empty if the file is missing.
pub(super) fn read(name: &str) -> String {
    let bytes = fs::read(Path::new(DIRECTORY).join(name)).unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

pub(super) fn state() -> State {
    let has = |name: &str| Path::new(DIRECTORY).join(name).symlink_metadata().is_ok();
    match read("result").trim() {
        "confirmed" => State::Confirmed,
        "rolled-back" => State::RolledBack,
        _ if has("verdict") => State::Finishing,
        _ if has("deadline") => State::Pending,
        _ if has("started") => State::Applying,
        _ => State::None,
    }
}

pub(super) fn seconds_left() -> u32 {
    let deadline: u64 = read("deadline").trim().parse().unwrap_or(0);
    u32::try_from(deadline.saturating_sub(clock::boottime_ns() / 1_000_000_000)).unwrap_or(0)
}

/// Returns whether this verdict was the first.
pub(super) fn decide(verdict: &str) -> bool {
    std::os::unix::fs::symlink(verdict, Path::new(DIRECTORY).join("verdict")).is_ok()
}

pub(super) fn require_systemd() -> Result<(), Failure> {
    if systemd::is_running() {
        return Ok(());
    }
    Err(Failure::new(Reason::FailedPrecondition, "this host does not run systemd")
        .with_remedy("use the host's own network configuration"))
}

fn write(files: &BTreeMap<String, String>) -> io::Result<()> {
    match fs::remove_dir_all(DIRECTORY) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    fs::DirBuilder::new().mode(0o700).create(DIRECTORY)?;
    for (name, text) in files {
        let path = Path::new(DIRECTORY).join(name);
        fs::create_dir_all(path.parent().unwrap_or(Path::new(DIRECTORY)))?;
        fs::write(path, text)?;
    }
    Ok(())
}

pub(super) async fn start(files: &BTreeMap<String, String>, seconds: u32) -> Result<(), Failure> {
    write(files)
        .map_err(|error| Failure::internal(format!("cannot write {DIRECTORY}: {error}")))?;
    // A new name each time: a DHCP client that a rollback has started stays in its unit.
    let unit = format!("--unit=holdfast-network-{}", clock::unix_ms());
    let (script, seconds) = (format!("{DIRECTORY}/trial.sh"), seconds.to_string());
    let arguments = [
        unit.as_str(),
        "--description=Holdfast network change",
        "--property=DefaultDependencies=no",
        "--property=KillMode=process",
        "--property=RefuseManualStop=yes",
        "--property=Restart=on-failure",
        "/bin/sh",
        script.as_str(),
        seconds.as_str(),
    ];
    // systemd may have the job even if the command fails. HA is armed again after an error.
    if let Err(failure) = inspect::run("systemd-run", &arguments).await
        && state() == State::None
        && fs::remove_dir_all(DIRECTORY).is_ok()
    {
        return Err(failure);
    }
    let end = Instant::now() + SETTLE_LIMIT;
    while state() == State::None {
        // HA is armed again after this error, so a late start must change nothing.
        if Instant::now() > end && fs::remove_dir_all(DIRECTORY).is_ok() {
            return Err(Failure::internal("systemd did not start the change")
                .with_remedy("see `journalctl -u 'holdfast-network-*'`"));
        }
        sleep(POLL / 4).await;
    }
    Ok(())
}
