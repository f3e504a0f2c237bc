//! What the kernel and udev need from this machine: the modules, DRBD's usermode helper, a udev rule.
//!
//! The helper is a shell script that decides nothing. It succeeds only if the agent has left a
//! permit, so without an agent I/O stays frozen and no resync starts.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use nix::sys::statvfs::{FsFlags, statvfs};
use proto_internal::Reason;

use super::{RUN_DIR, Result, drbdsetup, lock, remove_file, replace_file};
use crate::StorageError;
use crate::block::{Program, load_module};

/// One helper serves all resources of the kernel.
const PARAMETER: &str = "/sys/module/drbd/parameters/usermode_helper";
/// The script goes to the first of these that is not mounted `noexec`.
const SCRIPTS: [(&str, &str); 2] = [
    ("/run", "/run/holdfast-storage/drbd-helper"),
    ("/var/lib", "/var/lib/holdfast-storage/drbd-helper"),
];

/// Keeps udev from probing a guest's disk, which would activate its LVM and RAID on the host.
const UDEV_RULE_FILE: &str = "/run/udev/rules.d/58-holdfast-replicated.rules";
const UDEV_RULE: &str = r#"SUBSYSTEM!="block", GOTO="holdfast_end"
KERNEL=="drbd1[0-9][0-9][0-9]", GOTO="holdfast_guest"
KERNEL=="loop*", ATTR{loop/backing_file}=="*/.copies/*", GOTO="holdfast_guest"
KERNEL=="loop*", ATTR{loop/backing_file}=="*/.thin/*", GOTO="holdfast_guest"
KERNEL=="loop*", ATTR{loop/backing_file}=="/dev/dm-*", ATTR{loop/sizelimit}!="0", GOTO="holdfast_guest"
ENV{DM_LV_NAME}=="holdfast-*", GOTO="holdfast_guest"
GOTO="holdfast_end"
LABEL="holdfast_guest"
ENV{UDEV_DISABLE_PERSISTENT_STORAGE_RULES_FLAG}="1", ENV{DM_UDEV_DISABLE_DISK_RULES_FLAG}="1"
ENV{DM_UDEV_DISABLE_OTHER_RULES_FLAG}="1", ENV{UDISKS_IGNORE}="1", OPTIONS:="nowatch"
LABEL="holdfast_end"
"#;

/// The script that this agent has installed.
static INSTALLED: Mutex<Option<&str>> = Mutex::new(None);

/// Prepares this machine for DRBD. Cheap once it has succeeded.
pub(super) fn install() -> Result<()> {
    drbdsetup::check_installed()?;
    load_module("drbd")?;
    let mut installed = lock(&INSTALLED);
    let present =
        std::fs::read_to_string(PARAMETER).map_err(StorageError::io("reading", PARAMETER))?;
    let present = present.trim();
    // The kernel treats a helper that it cannot start as one that succeeded.
    if *installed == Some(present) && Path::new(present).exists() {
        return Ok(());
    }
    check_version()?;
    if !Path::new("/dev/loop-control").exists() {
        load_module("loop")?;
    }
    install_udev_rule()?;
    let directory = Path::new(RUN_DIR);
    let requests = directory.join("requests");
    std::fs::create_dir_all(&requests).map_err(StorageError::io("creating", &requests))?;
    if SCRIPTS.iter().all(|(_, script)| *script != present) {
        replace_file(&directory.join("former-helper"), format!("{present}\n").as_bytes(), 0o600)?;
    }
    let path = script_path()?;
    let script = script(directory);
    if std::fs::read_to_string(path).ok().as_ref() != Some(&script) {
        replace_file(Path::new(path), script.as_bytes(), 0o700)?;
    }
    std::fs::write(PARAMETER, path).map_err(StorageError::io("writing", PARAMETER))?;
    *installed = Some(path);
    Ok(())
}

fn check_version() -> Result<()> {
    let text =
        std::fs::read_to_string("/proc/drbd").map_err(StorageError::io("reading", "/proc/drbd"))?;
    if text.starts_with("version: 8.4.") {
        return Ok(());
    }
    let message = format!(
        "the loaded `drbd` module has {}, but replicated pools need 8.4: remove the package \
         drbd-dkms and reboot",
        text.lines().next().unwrap_or("no version")
    );
    Err(StorageError::refused(Reason::StorageMisconfigured, message))
}

fn script_path() -> Result<&'static str> {
    let allows =
        |mount: &str| statvfs(mount).is_ok_and(|it| !it.flags().contains(FsFlags::ST_NOEXEC));
    SCRIPTS.into_iter().find(|(mount, _)| allows(mount)).map(|(_, path)| path).ok_or_else(|| {
        let message = "DRBD's helper cannot be installed, because /run and /var/lib are mounted \
                       `noexec`: allow programs on one of them";
        StorageError::refused(Reason::StorageMisconfigured, message)
    })
}

fn install_udev_rule() -> Result<()> {
    let is_installed = std::fs::read_to_string(UDEV_RULE_FILE).is_ok_and(|it| it == UDEV_RULE);
    if is_installed || !Path::new("/run/udev/control").exists() {
        return Ok(());
    }
    replace_file(Path::new(UDEV_RULE_FILE), UDEV_RULE.as_bytes(), 0o644)?;
    Program::new("udevadm", "udev").args(["control", "--reload"]).run().map(drop)
}

/// Status 4 of `fence-peer` means that the peer is outdated; 1 leaves I/O frozen.
fn script(directory: &Path) -> String {
    format!(
        r#"#!/bin/sh
# Written by the Holdfast node agent. The kernel calls it as: drbd-helper EVENT DEVICE
directory='{}'
case $2 in
holdfast-*|minor-*) minor=${{2#*-}} ;;
*) minor=none ;;
esac
if [ ! -e "$directory/$minor.json" ]; then
    read -r former < "$directory/former-helper" || former=/sbin/drbdadm
    exec "$former" "$@"
fi
case $1 in
fence-peer)
    [ -e "$directory/$minor.alone" ] && exit 4
    exit 1 ;;
before-resync-source)
    request=$directory/requests/$minor.$$
    [ -e "$request.allowed" ] && rm -f "$request.allowed"
    : > "$request" || exit 1
    waits=0
    while [ -e "$request" ] && [ $waits -lt 50 ]; do
        sleep 0.1
        waits=$((waits + 1))
    done
    status=1
    [ -e "$request.allowed" ] && status=0
    rm -f "$request" "$request.allowed"
    exit $status ;;
esac
exit 0
"#,
        directory.display()
    )
}

fn permit(minor: u32) -> PathBuf {
    Path::new(RUN_DIR).join(format!("{minor}.alone"))
}

/// Lets `fence-peer` succeed during `promote`. The peer must be recorded as stale.
pub(super) fn with_permit(minor: u32, promote: impl FnOnce() -> Result<()>) -> Result<()> {
    let path = permit(minor);
    std::fs::write(&path, "").map_err(StorageError::io("writing", &path))?;
    let promoted = promote();
    revoke_permit(minor).and(promoted)
}

pub(super) fn revoke_permit(minor: u32) -> Result<()> {
    remove_file(&permit(minor))
}

/// A `before-resync-source` helper that waits for an answer. It blocks DRBD's receiver meanwhile.
#[derive(Debug)]
pub(super) struct ResyncRequest {
    minor: u32,
    path: PathBuf,
}

impl ResyncRequest {
    fn all_in(directory: &Path) -> impl Iterator<Item = Self> + use<> {
        let entries = std::fs::read_dir(directory.join("requests")).into_iter().flatten().flatten();
        entries.filter_map(|entry| {
            let name = entry.file_name();
            let (minor, pid) = name.to_str()?.split_once('.')?;
            pid.parse::<u32>().ok()?;
            Some(Self { minor: minor.parse().ok()?, path: entry.path() })
        })
    }

    pub(super) fn of(minor: u32) -> Option<Self> {
        Self::all_in(Path::new(RUN_DIR)).find(|request| request.minor == minor)
    }

    pub(super) fn waiting_minors() -> BTreeSet<u32> {
        Self::all_in(Path::new(RUN_DIR)).map(|request| request.minor).collect()
    }

    /// A helper that has given up is not told, and DRBD drops the connection.
    pub(super) fn allow(&self) {
        drop(std::fs::rename(&self.path, self.path.with_added_extension("allowed")));
    }

    pub(super) fn refuse(&self) {
        drop(std::fs::remove_file(&self.path));
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Command};

    use super::*;

    fn machine() -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("requests")).unwrap();
        std::fs::write(directory.path().join("1000.json"), "").unwrap();
        std::fs::write(directory.path().join("former-helper"), "true\n").unwrap();
        directory
    }

    fn call(directory: &Path, event: &str, device: &str) -> Child {
        let script = script(directory);
        Command::new("sh").args(["-c", &script, "helper", event, device]).spawn().unwrap()
    }

    fn status(mut helper: Child) -> Option<i32> {
        helper.wait().unwrap().code()
    }

    #[test]
    fn io_stays_frozen_without_a_permit_and_other_resources_keep_their_helper() {
        let machine = machine();
        let directory = machine.path();
        assert_eq!(status(call(directory, "fence-peer", "holdfast-1000")), Some(1));
        assert_eq!(status(call(directory, "before-resync-target", "minor-1000")), Some(0));
        assert_eq!(status(call(directory, "fence-peer", "r0")), Some(0));
        std::fs::write(directory.join("1000.alone"), "").unwrap();
        assert_eq!(status(call(directory, "fence-peer", "holdfast-1000")), Some(4));
    }

    #[test]
    fn a_resync_starts_only_if_the_agent_allows_it() {
        let machine = machine();
        for (allowed, expected) in [(true, 0), (false, 1)] {
            let mut helper = call(machine.path(), "before-resync-source", "minor-1000");
            let request = loop {
                if let Some(request) = ResyncRequest::all_in(machine.path()).next() {
                    break request;
                }
                assert_eq!(helper.try_wait().unwrap(), None, "the helper did not ask");
                std::thread::yield_now();
            };
            assert_eq!(request.minor, 1000);
            if allowed {
                request.allow()
            } else {
                request.refuse()
            }
            assert_eq!(status(helper), Some(expected));
        }
    }
}
