//! Installs a release on a machine, with the commands that its manual gives.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use tests::lab::assets;
use tests::lab::exec::Output;

use crate::site::Site;

/// The directory in which the machines find the old release, laid out as its README expects.
pub(super) const OLD: &str = "/shared/old";
pub(super) const UNIT: &str = "holdfast-node-agent.service";
pub(super) const ROLLBACK: &str = "/usr/libexec/holdfast/rollback";
const CONFIG: &str = "/etc/holdfast/node-agent.toml";
/// dpkg shares the node's one emulated CPU with the guests.
const INSTALL_LIMIT: Duration = Duration::from_secs(600);

/// Builds an old release unless it is cached, and returns its directory.
pub(super) fn build_release(commit: &str) -> anyhow::Result<PathBuf> {
    Ok(PathBuf::from(script("deploy/release", &[OsStr::new(commit)])?.trim_end()))
}

/// Puts the old release and this build's package into the machines' shared directory.
pub(super) fn publish(site: &Site, old_release: &Path) -> anyhow::Result<()> {
    let shared = site.lab.shared();
    for (from, to) in [
        ("bin/node-agent", "target/dist/node-agent"),
        ("bin/holdfast-vm", "target/dist/holdfast-vm"),
        ("bin/clusterctl", "target/dist/clusterctl"),
        ("src/README.md", "README.md"),
        ("src/deploy/node-agent.toml", "deploy/node-agent.toml"),
        (
            "src/deploy/systemd/holdfast-node-agent.service",
            "deploy/systemd/holdfast-node-agent.service",
        ),
    ] {
        let (from, to) = (old_release.join(from), shared.join("old").join(to));
        std::fs::create_dir_all(to.parent().context("a file without a directory")?)?;
        std::fs::copy(&from, to).with_context(|| format!("copying {}", from.display()))?;
    }
    // The lab has written its timing to the file that the installation overwrites.
    std::fs::write(shared.join("old/timing.toml"), site.sh(1, &format!("cat {CONFIG}"))?)?;
    publish_package(site)
}

/// As [`publish`], for an old release that builds its own package.
pub(super) fn publish_packages(site: &Site, old_release: &Path) -> anyhow::Result<()> {
    let (programs, out) = (old_release.join("bin"), site.lab.shared().join("old"));
    let arguments = [
        OsStr::new("--fast"),
        OsStr::new("--programs"),
        programs.as_os_str(),
        OsStr::new("--out"),
        out.as_os_str(),
    ];
    script(&old_release.join("src/deploy/deb").to_string_lossy(), &arguments)?;
    publish_package(site)
}

fn publish_package(site: &Site) -> anyhow::Result<()> {
    let shared = site.lab.shared();
    let agent = assets::program("node-agent")?;
    let programs = agent.parent().context("node-agent has no directory")?;
    let arguments = [
        OsStr::new("--fast"),
        OsStr::new("--no-guest"),
        OsStr::new("--programs"),
        programs.as_os_str(),
        OsStr::new("--out"),
        shared.as_os_str(),
    ];
    script("deploy/deb", &arguments).map(drop)
}

/// Installs the old release by its README, and adds the lab's timing to the configuration.
pub(super) fn old_by_hand(site: &Site, machine: u32) -> anyhow::Result<()> {
    let commands = format!(
        "set -e
        cd {OLD}
        install target/dist/node-agent target/dist/holdfast-vm target/dist/clusterctl /usr/bin/
        install -D -m 644 deploy/node-agent.toml /etc/holdfast/node-agent.toml
        install -D -m 644 README.md /usr/share/doc/holdfast/README.md
        install -m 644 deploy/systemd/holdfast-node-agent.service /etc/systemd/system/
        apt-get install --no-install-recommends seabios ovmf
        cat timing.toml >>{CONFIG}
        systemctl daemon-reload
        systemctl enable --now holdfast-node-agent
        sync"
    );
    site.sh(machine, &commands).map(drop)
}

/// Installs the old release's package on a node without Holdfast.
pub(super) fn old_package(site: &Site, node: u32, version: &str) -> anyhow::Result<()> {
    run_installer(site, node, &format!("apt-get install -y {OLD}/holdfast_*.deb"))?;
    site.lab.wait_agent(node)?;
    check_running_version(site, node, version)
}

/// Returns a node from the package to the old release's package.
pub(super) fn downgrade(site: &Site, node: u32, version: &str) -> anyhow::Result<()> {
    let command = format!("apt-get install -y --allow-downgrades {OLD}/holdfast_*.deb");
    replace_agent(site, node, &command)?;
    check_running_version(site, node, version)
}

/// Installs the package, and checks that its agent runs under its unit.
pub(super) fn package(site: &Site, node: u32) -> anyhow::Result<()> {
    // Standard input is empty, so a question from dpkg fails the installation.
    replace_agent(site, node, "cd /shared && apt-get install -y ./holdfast_*.deb")?;
    let unit = site.sh(node, &format!("systemctl show --property=FragmentPath --value {UNIT}"))?;
    ensure!(unit.contains("/lib/systemd/system/"), "{} shadows the packaged unit", unit.trim());
    check_running_version(site, node, env!("CARGO_PKG_VERSION"))
}

/// Returns a node from the package to the old release.
pub(super) fn roll_back(site: &Site, node: u32) -> anyhow::Result<()> {
    let refused =
        format!("sed -i '1i web_listen = \"off\"' {CONFIG}; ({ROLLBACK}) 2>&1; sed -i 1d {CONFIG}");
    let said = site.sh(node, &refused)?;
    ensure!(said.contains("line 1: unknown field `web_listen`"), "the rollback said: {said}");
    replace_agent(site, node, ROLLBACK)?;
    check_running_version(site, node, super::OLD_VERSION)
}

/// Runs commands that must restart the agent, and keep the VM processes and the configuration.
fn replace_agent(site: &Site, node: u32, commands: &str) -> anyhow::Result<()> {
    let config = || site.sh(node, &format!("cat {CONFIG}"));
    let (agent, processes, before) =
        (site.lab.agent_pid(node)?, site.lab.vm_pids(node)?, config()?);
    run_installer(site, node, commands)?;
    site.lab.wait_agent(node)?;
    ensure!(site.lab.agent_pid(node)? != agent, "the agent of node{node} was not restarted");
    site.lab.wait_healthy(node)?;
    let now = site.lab.vm_pids(node)?;
    ensure!(now == processes, "the VM processes changed from {processes:?} to {now:?}");
    ensure!(config()? == before, "{CONFIG} has changed");
    site.sh(node, &format!("systemctl is-enabled {UNIT}")).map(drop)
}

fn run_installer(site: &Site, node: u32, commands: &str) -> anyhow::Result<()> {
    let line = format!("({commands}) 2>&1 && sync");
    let said = site.lab.run(node, &["sh", "-c", &line], b"", INSTALL_LIMIT).and_then(Output::ok);
    println!("{}", said.with_context(|| format!("node{node}: {commands}"))?.trim_end());
    Ok(())
}

fn check_running_version(site: &Site, node: u32, version: &str) -> anyhow::Result<()> {
    let agent = format!("/proc/{}/exe", site.lab.agent_pid(node)?);
    let found = site.lab.exec(node, &[&agent, "--version"])?;
    let runs = found.split_whitespace().any(|word| word == version);
    ensure!(runs, "node{node} should run {version}, but runs {}", found.trim());
    Ok(())
}

/// Runs a script and returns its standard output. A relative path starts in the repository.
pub(super) fn script(name: &str, arguments: &[&OsStr]) -> anyhow::Result<String> {
    let mut command = Command::new(assets::repository().join(name));
    let output = command.args(arguments).stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("cannot run {name}"))?;
    ensure!(output.status.success(), "{name} failed ({})", output.status);
    Ok(String::from_utf8(output.stdout)?)
}
