//! Lists the machine's watchdog devices without opening them: opening one starts it.

use std::fs;
use std::path::{Path, PathBuf};

use super::limits::SOFTDOG;
use super::{WDIOF_CARDRESET, WatchdogError};

/// A device that exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    pub path: PathBuf,
    /// The driver's identity; empty if sysfs does not have the device (`ipmi_watchdog`).
    pub identity: String,
    /// It is running, or the kernel does not say.
    pub may_be_armed: bool,
}

impl Candidate {
    pub fn is_softdog(&self) -> bool {
        self.identity == SOFTDOG
    }
}

/// `device` if it exists; without one, all devices, softdog last.
pub fn candidates(device: Option<&Path>) -> Vec<Candidate> {
    list(Path::new("/dev"), Path::new("/sys/class/watchdog"), device)
}

fn list(dev: &Path, sys: &Path, device: Option<&Path>) -> Vec<Candidate> {
    let mut paths = device.map_or_else(|| device_nodes(dev), |path| vec![path.to_owned()]);
    paths.retain(|path| path.exists());
    let mut found: Vec<_> = paths.into_iter().map(|path| describe(sys, path)).collect();
    found.sort_by_key(Candidate::is_softdog);
    found
}

fn device_nodes(dev: &Path) -> Vec<PathBuf> {
    let names = fs::read_dir(dev).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let mut numbers: Vec<u32> =
        names.filter_map(|name| name.to_str()?.strip_prefix("watchdog")?.parse().ok()).collect();
    numbers.sort_unstable();
    // /dev/watchdog is an alias of watchdog0, unless a driver outside the watchdog core owns it.
    // The core then numbers its devices from 1.
    let legacy = (!numbers.contains(&0)).then(|| dev.join("watchdog"));
    legacy.into_iter().chain(numbers.iter().map(|n| dev.join(format!("watchdog{n}")))).collect()
}

fn describe(sys: &Path, path: PathBuf) -> Candidate {
    let target = fs::canonicalize(&path).unwrap_or_else(|_| path.clone());
    let name = target.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let directory = sys.join(if name == "watchdog" { "watchdog0" } else { name });
    let read = |file| fs::read_to_string(directory.join(file)).unwrap_or_default();
    let identity = read("identity").trim().to_owned();
    Candidate { path, identity, may_be_armed: read("state").trim() != "inactive" }
}

/// Whether a driver says that its watchdog caused this boot. Many cannot tell, softdog among them.
pub fn reports_reset() -> bool {
    fs::read_dir("/sys/class/watchdog").into_iter().flatten().flatten().any(|device| {
        let status = fs::read_to_string(device.path().join("bootstatus")).unwrap_or_default();
        status.trim().parse::<libc::c_int>().is_ok_and(|status| status & WDIOF_CARDRESET != 0)
    })
}

/// Runs `modprobe softdog`. Blocks.
pub fn load_softdog() -> Result<(), WatchdogError> {
    Err(WatchdogError::None(match subprocess::modprobe(&["softdog"]).output() {
        Ok(output) if output.code == Some(0) => return Ok(()),
        Ok(output) => format!("failed: {}", output.stderr.trim()),
        Err(error) => format!("could not be run: {error}"),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_device_is_listed_once_and_softdog_last() {
        let (dev, sys) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let add = |name: &str, identity: &str, state: &str| {
            fs::write(dev.path().join(name), "").unwrap();
            let directory = sys.path().join(name);
            fs::create_dir(&directory).unwrap();
            fs::write(directory.join("identity"), format!("{identity}\n")).unwrap();
            fs::write(directory.join("state"), format!("{state}\n")).unwrap();
        };
        let listed = |device: Option<&Path>| -> Vec<String> {
            let show = |found: Candidate| {
                let name = found.path.file_name().unwrap().display();
                format!("{name} {}", found.may_be_armed)
            };
            list(dev.path(), sys.path(), device).into_iter().map(show).collect()
        };
        assert!(listed(None).is_empty());
        // ipmi_watchdog owns /dev/watchdog and has no sysfs directory.
        fs::write(dev.path().join("watchdog"), "").unwrap();
        add("watchdog1", "iTCO_wdt", "inactive");
        assert_eq!(listed(None), ["watchdog true", "watchdog1 false"]);
        add("watchdog0", SOFTDOG, "active");
        assert_eq!(listed(None), ["watchdog1 false", "watchdog0 true"]);
        assert_eq!(listed(Some(&dev.path().join("watchdog1"))), ["watchdog1 false"]);
        assert!(listed(Some(&dev.path().join("watchdog7"))).is_empty());
    }
}
