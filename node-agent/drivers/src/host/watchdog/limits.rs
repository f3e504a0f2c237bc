//! Drivers that reset the machine later than their timeout says, or not at all.
//!
//! The facts are from Linux 6.1: drivers/watchdog/{iTCO_wdt,softdog}.c and
//! drivers/char/ipmi/ipmi_watchdog.c.

use std::fs;

use ha_manager::Timing;

/// Identity of softdog.
pub const SOFTDOG: &str = "Software Watchdog";
/// Identity of `ipmi_watchdog`.
pub(super) const IPMI: &str = "IPMI";

/// The TCO timer takes at least four ticks of 0.6 s.
const TCO_MIN_S: u64 = 3;
const WDIOF_MAGICCLOSE: u32 = 0x0100;
const WDIOF_ALARMONLY: u32 = 0x0400;
const MODPROBE_DIRECTORIES: [&str; 5] = [
    "/etc/modprobe.d",
    "/run/modprobe.d",
    "/usr/local/lib/modprobe.d",
    "/usr/lib/modprobe.d",
    "/lib/modprobe.d",
];

/// How many timeouts can pass before the reset. Intel's TCO timer resets at its second expiry,
/// unless the firmware does so at the first. On Intel boards the ACPI WDAT table usually describes
/// that same timer.
pub(super) fn expiries(identity: &str) -> u64 {
    if matches!(identity, "iTCO_wdt" | "wdat_wdt") { 2 } else { 1 }
}

/// Whether the driver's shortest timeout fits the lease. Needs no open device.
pub fn check_shortest_timeout(identity: &str, timing: Timing) -> Result<(), String> {
    if expiries(identity) == 1 || 2 * TCO_MIN_S <= timing.watchdog_timeout_s() {
        return Ok(());
    }
    Err(format!(
        "it can take two timeouts of at least {TCO_MIN_S} s to reset the machine, and a lease of {} ms \
         allows {} s in all; to use it, set `[timing] lease_ms` to {} on all nodes",
        timing.lease_ms(),
        timing.watchdog_timeout_s(),
        2 * TCO_MIN_S * 2_500
    ))
}

/// Whether the driver is configured to stop the machine when the timeout expires.
pub(super) fn check_action(identity: &str, options: u32) -> Result<(), String> {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    match identity {
        _ if options & WDIOF_ALARMONLY != 0 => {
            Err("it only raises an alarm and does not reset the machine".to_owned())
        }
        IPMI => check_ipmi_action(&read("/sys/module/ipmi_watchdog/parameters/action")),
        SOFTDOG => check_softdog(&kernel_log(), || read("/proc/cmdline") + &modprobe_config()),
        _ if options & WDIOF_MAGICCLOSE == 0 => {
            Err("its driver stops it whenever the agent dies (no magic close)".to_owned())
        }
        _ => Ok(()),
    }
}

fn check_ipmi_action(action: &str) -> Result<(), String> {
    let action = match action.trim() {
        "reset" | "power_cycle" | "power_off" => return Ok(()),
        "" => "unknown",
        other => other,
    };
    Err(format!("its timeout action is `{action}`; load ipmi_watchdog with `action=reset`"))
}

/// softdog's parameters are not in sysfs. It logs them when it is loaded; once those lines have left
/// the kernel's log, `config` (the kernel command line and modprobe.d) is all there is.
fn check_softdog(log: &str, config: impl FnOnce() -> String) -> Result<(), String> {
    let text;
    let parameters: Vec<&str> = if let Some((_, since)) = log.rsplit_once("softdog: initialized.") {
        let mut lines = since.lines();
        let first = lines.next();
        let rest = lines.filter(|line| line.contains("softdog:"));
        first.into_iter().chain(rest).flat_map(str::split_whitespace).collect()
    } else {
        text = config().replace("\\\n", " ");
        text.lines().flat_map(softdog_options).collect()
    };
    for (name, value) in parameters.iter().filter_map(|word| word.split_once('=')) {
        let effect = match name.replace('-', "_").as_str() {
            "soft_noboot" if value != "0" => "does not reset the machine",
            // The log has "<not set>".
            "soft_reboot_cmd" if value != "<not" => "can take 60 s longer to reset the machine",
            _ => continue,
        };
        return Err(format!("with {name}={value} it {effect}; reload softdog without that option"));
    }
    Ok(())
}

/// softdog's options in a line of modprobe.d or in the kernel command line.
fn softdog_options(line: &str) -> Vec<&str> {
    match line.split_whitespace().collect::<Vec<_>>().as_slice() {
        ["options", "softdog", options @ ..] => options.to_vec(),
        [first, ..] if first.starts_with('#') => Vec::new(),
        words => words.iter().filter_map(|word| word.strip_prefix("softdog.")).collect(),
    }
}

fn modprobe_config() -> String {
    let entries = MODPROBE_DIRECTORIES.iter().flat_map(fs::read_dir).flatten().flatten();
    let files = entries.map(|entry| entry.path());
    let files = files.filter(|path| path.extension().is_some_and(|ending| ending == "conf"));
    files.flat_map(fs::read_to_string).collect::<Vec<_>>().join("\n")
}

/// The end of the kernel's log; empty if it cannot be read.
fn kernel_log() -> String {
    const SYSLOG_ACTION_READ_ALL: libc::c_int = 3;
    const BYTES: libc::c_int = 1 << 20;
    let mut log = vec![0_u8; BYTES as usize];
    // SAFETY: the kernel writes at most BYTES bytes, which is the length of `log`.
    let length = unsafe { libc::klogctl(SYSLOG_ACTION_READ_ALL, log.as_mut_ptr().cast(), BYTES) };
    log.truncate(usize::try_from(length).unwrap_or(0));
    String::from_utf8_lossy(&log).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loaded(noboot: u8, command: &str) -> String {
        format!(
            "<6>[ 1.0] softdog: initialized. soft_noboot={noboot} soft_margin=60 sec soft_panic=0 (nowayout=0)\n\
             <6>[ 1.0] softdog:              soft_reboot_cmd={command} soft_active_on_boot=0\n"
        )
    }

    #[test]
    fn softdog_is_judged_by_its_latest_load() {
        let check = |log: &str| check_softdog(log, || "options softdog soft_noboot=1".to_owned());
        let (good, bad) = (loaded(0, "<not set>"), loaded(1, "<not set>"));
        assert_eq!(check(&format!("{bad}{good}")), Ok(()));
        assert!(check(&format!("{good}{bad}")).unwrap_err().contains("soft_noboot=1"));
        assert!(check(&loaded(0, "warm")).unwrap_err().contains("60 s longer"));
    }

    #[test]
    fn softdog_is_judged_by_its_configuration_once_the_log_has_wrapped() {
        for (config, is_fit) in [
            ("", true),
            ("# options softdog soft_noboot=1\noptions other soft_noboot=1", true),
            ("options softdog soft_noboot=0 soft_panic=1", true),
            ("options softdog soft_margin=5 \\\n soft_noboot=1", false),
            ("quiet softdog.soft-noboot=1 ro", false),
        ] {
            assert_eq!(check_softdog("", || config.to_owned()).is_ok(), is_fit, "{config}");
        }
    }

    #[test]
    fn a_watchdog_that_does_not_stop_the_machine_is_refused() {
        assert_eq!(check_ipmi_action("power_cycle\n"), Ok(()));
        assert!(check_ipmi_action("none\n").unwrap_err().contains("action=reset"));
        assert!(check_ipmi_action("").is_err());
        assert!(check_action("iamt_wdt", WDIOF_ALARMONLY).unwrap_err().contains("alarm"));
        assert!(check_action("other", 0).unwrap_err().contains("magic close"));
        assert_eq!(check_action("other", WDIOF_MAGICCLOSE), Ok(()));
    }
}
