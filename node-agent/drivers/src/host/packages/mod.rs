//! The host's Debian packages: pending updates, their installation, and whether they need a reboot.
//!
//! Programs are searched only in `PATH`. Errors are messages for the operator.

mod install;
pub mod reboot;

use std::io::ErrorKind;
use std::process::Command;
use std::time::Duration;

use proto::v1::PendingPackage;

pub use self::install::install;

const QUERY_LIMIT: Duration = Duration::from_secs(60);
const REFRESH_LIMIT: Duration = Duration::from_secs(120);
const DOWNLOAD_LIMIT: Duration = Duration::from_secs(3600);
/// Without `--mark-auto`, apt marks each named package as manually installed, and never autoremoves it.
/// With it, an upgraded package keeps its mark.
const INSTALL: [&str; 7] = [
    "install",
    "--yes",
    "--only-upgrade",
    "--mark-auto",
    "--no-remove",
    "-o",
    "DPkg::Lock::Timeout=300",
];

/// `None`: the program is not installed.
async fn output(
    program: &str,
    arguments: &[&str],
    limit: Duration,
) -> Result<Option<subprocess::Output>, String> {
    let mut command = Command::new(program);
    command.args(arguments).env("LC_ALL", "C").env_remove("NOTIFY_SOCKET");
    match subprocess::run(command, &[], limit, usize::MAX).await {
        Ok(output) => Ok(Some(output)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("cannot run {program}: {error}")),
    }
}

/// The standard output of a program that succeeded. `None`: it is not installed.
async fn run_if_installed(
    program: &str,
    arguments: &[&str],
    limit: Duration,
) -> Result<Option<String>, String> {
    let Some(output) = output(program, arguments, limit).await? else { return Ok(None) };
    let call = format!("{program} {}", arguments.first().unwrap_or(&""));
    match output.status {
        Some(status) if status.success() => Ok(Some(output.stdout.text())),
        Some(_) => Err(format!("`{call}` failed: {}", last_lines(&output.stderr.text()))),
        None => Err(format!("`{call}` did not finish within {} s", limit.as_secs())),
    }
}

async fn run(program: &str, arguments: &[&str], limit: Duration) -> Result<String, String> {
    let stdout = run_if_installed(program, arguments, limit).await?;
    stdout.ok_or_else(|| format!("the program {program} is missing: updates need apt and systemd"))
}

fn last_lines(text: &str) -> String {
    let text = subprocess::last_bytes(text, 1000);
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|it| !it.is_empty()).collect();
    lines[lines.len().saturating_sub(4)..].join("; ")
}

/// Downloads the package lists. A source that does not answer is an error.
pub async fn refresh() -> Result<(), String> {
    run("apt-get", &["update", "--error-on=any"], REFRESH_LIMIT).await.map(drop)
}

/// What `apt upgrade` would install. That leaves out held packages, and updates that remove a package.
pub async fn pending() -> Result<Vec<PendingPackage>, String> {
    let arguments = ["upgrade", "--simulate", "--with-new-pkgs"];
    Ok(parse_simulation(&run("apt-get", &arguments, QUERY_LIMIT).await?))
}

/// Reads the lines `Inst NAME [INSTALLED] (AVAILABLE ORIGIN [ARCHITECTURE])`.
fn parse_simulation(text: &str) -> Vec<PendingPackage> {
    let package = |line: &str| {
        let (head, tail) = line.strip_prefix("Inst ")?.split_once(" (")?;
        let (name, installed) = head.split_once(' ').unwrap_or((head, ""));
        Some(PendingPackage {
            name: name.to_owned(),
            installed: installed.trim_matches(['[', ']']).to_owned(),
            available: tail.split([' ', ')']).next()?.to_owned(),
        })
    };
    text.lines().filter_map(package).collect()
}

/// Fills apt's cache with these `NAME=VERSION` and their dependencies.
pub async fn download(versions: &[String]) -> Result<(), String> {
    if versions.is_empty() {
        return Ok(());
    }
    let mut arguments = INSTALL.to_vec();
    arguments.push("--download-only");
    arguments.extend(versions.iter().map(String::as_str));
    run("apt-get", &arguments, DOWNLOAD_LIMIT).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_simulation_lists_upgrades_and_new_dependencies() {
        let text = "Reading package lists...\n\
            Inst libc6:i386 [2.36-9] (2.36-9+deb12u1 Debian:12.5/stable, Debian-Security:12 [i386]) []\n\
            Inst linux-image-6.1.0-28-amd64 (6.1.119-1 Debian-Security:12/stable-security [amd64])\n\
            Conf libc6:i386 (2.36-9+deb12u1 Debian:12.5/stable [i386])\n";
        let found: Vec<_> = parse_simulation(text)
            .into_iter()
            .map(|it| format!("{} {}>{}", it.name, it.installed, it.available))
            .collect();
        let expected =
            ["libc6:i386 2.36-9>2.36-9+deb12u1", "linux-image-6.1.0-28-amd64 >6.1.119-1"];
        assert_eq!(found, expected);
    }
}
