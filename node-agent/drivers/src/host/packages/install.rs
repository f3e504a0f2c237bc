//! Runs apt in a systemd unit of its own, because the package `holdfast` restarts the agent. The unit
//! leaves its exit status in a file, where the next agent finds it.

use std::path::Path;
use std::time::{Duration, Instant};

use super::{INSTALL, QUERY_LIMIT, last_lines, output, reboot, run};

const UNIT: &str = "holdfast-update.service";
const INSTALL_LIMIT: Duration = Duration::from_secs(2 * 3600);
const POLL: Duration = Duration::from_millis(500);

/// Installs the `NAME=VERSION` that `versions` yields, once for each `id`: a further call waits for the
/// same installation and returns its result. One that a power cut has interrupted is started again,
/// unless it has left unmet dependencies. Dropping the future does not stop apt.
pub async fn install(
    directory: &Path,
    id: &str,
    versions: impl Future<Output = Result<Vec<String>, String>>,
) -> Result<(), String> {
    wait_for_unit().await?;
    if let Some(result) = result(directory, id) {
        return result;
    }
    let path = directory.join("install.sh");
    let text = script(id, &versions.await?)?;
    std::fs::create_dir_all(directory)
        .and_then(|()| std::fs::write(&path, text))
        .map_err(|error| format!("cannot write {}: {error}", path.display()))?;
    let (unit, path) = (format!("--unit={UNIT}"), path.display().to_string());
    let arguments = [unit.as_str(), "--collect", "--quiet", "/bin/sh", path.as_str()];
    run("systemd-run", &arguments, QUERY_LIMIT).await?;
    wait_for_unit().await?;
    result(directory, id).unwrap_or_else(|| {
        Err(format!("the installation ended without a result: see `journalctl -u {UNIT}`"))
    })
}

async fn wait_for_unit() -> Result<(), String> {
    let until = Instant::now() + INSTALL_LIMIT;
    while Instant::now() < until {
        let answer = output("systemctl", &["is-active", UNIT], QUERY_LIMIT).await?;
        let state = answer.ok_or("the program systemctl is missing")?.stdout.text();
        // There is no answer while systemd itself is being upgraded.
        if matches!(state.trim(), "inactive" | "failed") {
            return Ok(());
        }
        tokio::time::sleep(POLL).await;
    }
    Err(format!("the installation still runs after 2 hours: see `systemctl status {UNIT}`"))
}

/// `None`: no installation with this ID has ended.
fn result(directory: &Path, id: &str) -> Option<Result<(), String>> {
    let status = std::fs::read_to_string(directory.join("status")).ok()?;
    let code = status.strip_prefix(id)?.strip_prefix(' ')?.trim();
    if code == "0" {
        return Some(Ok(()));
    }
    let log = directory.join("log");
    let said = last_lines(&String::from_utf8_lossy(&std::fs::read(&log).unwrap_or_default()));
    Some(Err(format!("apt failed with exit status {code}: {said} (see {})", log.display())))
}

fn script(id: &str, versions: &[String]) -> Result<String, String> {
    let is_plain = |word: &str| {
        word.starts_with(|c: char| c.is_ascii_alphanumeric())
            && word.chars().all(|c| c.is_ascii_alphanumeric() || "+-.:=~".contains(c))
    };
    if let Some(word) = versions.iter().map(String::as_str).chain([id]).find(|it| !is_plain(it)) {
        return Err(format!("{word:?} is not a package name with a version"));
    }
    // First, for the packages that an earlier attempt has left unconfigured.
    let mut commands =
        vec!["dpkg --force-confdef --force-confold --configure --pending".to_owned()];
    if versions.iter().any(|it| reboot::is_needed_by(it)) {
        // Before apt, which may install such a package and then fail at another.
        commands.push(format!(": >>{}", reboot::MARKER));
    }
    if !versions.is_empty() {
        let keep_files = "-o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold";
        commands.push(format!("apt-get {} {keep_files} {}", INSTALL.join(" "), versions.join(" ")));
    }
    Ok(format!(
        "cd \"${{0%/*}}\" || exit\n\
         export DEBIAN_FRONTEND=noninteractive APT_LISTCHANGES_FRONTEND=none NEEDRESTART_MODE=l LC_ALL=C\n\
         {{ {}; }} >log 2>&1\n\
         echo \"{id} $?\" >status\n",
        commands.join(" && ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_and_versions_reach_the_shell() {
        let script = |version: &str| script("1", &[version.to_owned()]);
        assert!(script("g++=4:12.2~rc1-3").unwrap().contains("confold g++=4:12.2~rc1-3; }"));
        for bad in ["a=1; b", "a=$(b)", "--purge", ""] {
            assert!(script(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_result_of_another_installation_does_not_count() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        assert_eq!(result(directory, "12"), None);
        std::fs::write(directory.join("status"), "12 0\n").unwrap();
        assert_eq!((result(directory, "12"), result(directory, "1")), (Some(Ok(())), None));
    }
}
