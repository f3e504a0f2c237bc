//! Whether the host needs a reboot, and whether its next kernel has the DKMS modules.

use std::collections::BTreeMap;
use std::path::Path;

use super::{QUERY_LIMIT, run, run_if_installed};

/// Debian's convention. The file is gone after a reboot.
pub(super) const MARKER: &str = "/run/reboot-required";

/// Whether a package, given as `NAME[:ARCHITECTURE][=VERSION]`, takes full effect only after a reboot.
pub fn is_needed_by(package: &str) -> bool {
    let name = package.split([':', '=']).next().unwrap_or(package);
    ["libc6", "systemd", "dbus"].contains(&name)
        || ["linux-image-", "firmware-"].iter().any(|it| name.starts_with(it))
        || ["-microcode", "-dkms"].iter().any(|it| name.ends_with(it))
}

/// Why the installed packages need a reboot.
pub async fn reason() -> Result<Option<String>, String> {
    let next = next_kernel().await?;
    Ok(if next != running_kernel() {
        Some(format!("kernel {next} is not running yet"))
    } else {
        Path::new(MARKER).exists().then(|| format!("{MARKER} exists"))
    })
}

fn running_kernel() -> String {
    std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned()
}

/// The newest installed kernel, which GRUB boots by default. Without one of Debian's, the running one.
async fn next_kernel() -> Result<String, String> {
    let listed = run_if_installed("linux-version", &["list"], QUERY_LIMIT).await?;
    let mut arguments = vec!["sort"];
    arguments.extend(listed.as_deref().unwrap_or_default().split_whitespace());
    if arguments.len() == 1 {
        return Ok(running_kernel());
    }
    let sorted = run("linux-version", &arguments, QUERY_LIMIT).await?;
    Ok(sorted.split_whitespace().next_back().map_or_else(running_kernel, str::to_owned))
}

/// Fails if a DKMS module, such as ZFS, would be missing after a reboot.
pub async fn check_modules() -> Result<(), String> {
    let Some(status) = run_if_installed("dkms", &["status"], QUERY_LIMIT).await? else {
        return Ok(());
    };
    let kernel = next_kernel().await?;
    let missing = missing_modules(&status, &kernel);
    if missing.is_empty() {
        return Ok(());
    }
    Err(format!(
        "DKMS has not built {} for kernel {kernel}, so the node was not rebooted: install \
         linux-headers-{kernel} and run `dkms autoinstall -k {kernel}`, or remove an unused \
         module with `dkms remove`",
        missing.join(", ")
    ))
}

/// Reads the lines `MODULE/VERSION, KERNEL, ARCHITECTURE: STATE` and `MODULE/VERSION: added`.
fn missing_modules<'a>(status: &'a str, kernel: &str) -> Vec<&'a str> {
    let mut modules: BTreeMap<&str, bool> = BTreeMap::new();
    for (subject, state) in status.lines().filter_map(|line| line.split_once(": ")) {
        let Some((module, rest)) = subject.split_once('/') else { continue };
        let is_ready = state.starts_with("installed") && rest.split(", ").any(|it| it == kernel);
        *modules.entry(module).or_default() |= is_ready;
    }
    modules.into_iter().filter(|(_, is_ready)| !is_ready).map(|(module, _)| module).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_module_must_be_installed_for_the_next_kernel() {
        let status = "drbd/9.2.8, 6.1.0-27-amd64, x86_64: installed\n\
                      drbd/9.2.8, 6.1.0-28-amd64, x86_64: installed (original_module exists)\n\
                      nvidia/535.1: added\n\
                      zfs/2.1.11, 6.1.0-27-amd64, x86_64: installed\n\
                      zfs/2.1.11, 6.1.0-28-amd64, x86_64: built\n";
        assert_eq!(missing_modules(status, "6.1.0-28-amd64"), ["nvidia", "zfs"]);
        assert_eq!(missing_modules(status, "6.1.0-27-amd64"), ["nvidia"]);
        assert!(missing_modules("", "6.1.0-28-amd64").is_empty());
    }

    #[test]
    fn kernels_and_their_modules_need_a_reboot_and_holdfast_does_not() {
        for package in ["linux-image-amd64=6.1.119-1", "libc6:amd64=2.36", "zfs-dkms"] {
            assert!(is_needed_by(package), "{package}");
        }
        assert!(!is_needed_by("holdfast=0.3.1") && !is_needed_by("libc6-dev=2.36"));
    }
}
