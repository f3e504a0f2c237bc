//! What the cluster's feature level refuses, before and after it is raised. node1 is upgraded.

use anyhow::{Context, ensure};
use proto::Level;
use proto::v1::{CreateTokenResponse, UpgradeStatus};
use tests::lab::debian::{EXPORT, SERVER};
use tests::lab::exec::Output;
use tests::lab::{qemu, wait_until};

use super::install::{self, OLD, ROLLBACK, UNIT};
use super::{CHECK_LIMIT, OLD_VERSION};
use crate::site::{LIMIT, Site};

/// An `nfs` pool and `cluster upgrade finish` are refused, and both refusals name the old nodes.
pub(super) fn check_held(site: &Site, old: &[u32]) -> anyhow::Result<()> {
    wait_status(site, 1, Level::FIRST_RELEASE, old)?;
    let server = qemu::address(SERVER);
    let pool =
        ["storage", "create", "early", "--kind", "nfs", "--server", &server, "--export", EXPORT];
    let pool = refusal(site.lab.ctl_output(1, &[&["-o", "json"], &pool[..]].concat())?)?;
    for text in ["feature-level-too-low", "cluster upgrade finish"] {
        ensure!(pool.contains(text), "the refusal of an nfs pool lacks `{text}`: {pool}");
    }
    let finish = refusal(site.lab.ctl_output(1, &["cluster", "upgrade", "finish", "--yes"])?)?;
    for said in [&pool, &finish] {
        let mut named = site.lab.numbers();
        named.retain(|node| said.contains(&format!("node{node}")));
        ensure!(named == old, "the refusal should name the nodes {old:?}: {said}");
    }
    let pools = site.lab.ctl(3, &["config", "get", "storage.toml"])?;
    ensure!(!pools.contains("early"), "the refused pool was written:\n{pools}");
    wait_status(site, 1, Level::FIRST_RELEASE, old)
}

/// Upgrading every node neither raises the level nor migrates a database.
pub(super) fn check_not_raised(site: &Site) -> anyhow::Result<()> {
    wait_status(site, 1, Level::FIRST_RELEASE, &[])?;
    for node in site.lab.numbers() {
        ensure!(!has_migrated(site, node)?, "node{node} has migrated its database too early");
    }
    Ok(())
}

/// Waits until every node shows this level, and all nodes as upgraded and online.
pub(super) fn wait_all(site: &Site, level: Level) -> anyhow::Result<()> {
    site.lab.numbers().into_iter().try_for_each(|node| wait_status(site, node, level, &[]))
}

pub(super) fn raise(site: &Site) -> anyhow::Result<()> {
    println!("{}", site.lab.ctl(1, &["cluster", "upgrade", "finish", "--yes"])?.trim_end());
    Ok(())
}

/// Every node shows the new level, and migrates its database.
pub(super) fn check_raised(site: &Site) -> anyhow::Result<()> {
    for node in site.lab.numbers() {
        wait_status(site, node, Level::MAX, &[])?;
        let what = format!("node{node} has migrated its database");
        wait_until(CHECK_LIMIT, &what, || has_migrated(site, node))?;
    }
    Ok(())
}

fn has_migrated(site: &Site, node: u32) -> anyhow::Result<bool> {
    let journal = site.sh(node, &format!("journalctl --output cat --unit {UNIT}"))?;
    Ok(journal.contains("the database is migrated"))
}

/// The rollback script refuses, and so does the old agent when it is run on the node's data
/// directory. The node must be drained. Its own agent is started again afterwards.
pub(super) fn check_no_way_back(site: &Site, node: u32) -> anyhow::Result<()> {
    let said = refusal(site.lab.run(node, &[ROLLBACK], b"", LIMIT)?)?;
    ensure!(said.contains("level"), "the rollback was refused for another reason: {said}");
    wait_until(CHECK_LIMIT, "the node runs no VM", || Ok(site.lab.vm_pids(node)?.is_empty()))?;
    site.sh(node, &format!("systemctl stop {UNIT}"))?;
    let agent = format!("{OLD}/target/dist/node-agent");
    let old = ["timeout", "60", &agent, "--watchdog", "none"];
    let output = site.lab.run(node, &old, b"", LIMIT);
    site.sh(node, &format!("systemctl start {UNIT}"))?;
    site.lab.wait_agent(node)?;
    let said = refusal(output?)?;
    ensure!(said.contains("the database has format"), "the old agent said: {said}");
    Ok(())
}

/// The NFS server's machine plays the old node.
pub(super) fn check_old_node_cannot_join(site: &Site) -> anyhow::Result<()> {
    install::old_by_hand(site, SERVER)?;
    let token: CreateTokenResponse = site.lab.ctl_json(1, &["cluster", "token", "create"])?;
    let output = site.lab.ctl_output(SERVER, &["cluster", "join", &token.token]);
    site.sh(SERVER, &format!("systemctl stop {UNIT}"))?;
    let said = refusal(output?)?;
    ensure!(said.contains("feature level"), "the old node was not told why: {said}");
    wait_status(site, 1, Level::MAX, &[])
}

/// Waits until `cluster upgrade status` shows this level and three online nodes, with `old` on the old release.
fn wait_status(site: &Site, asked: u32, level: Level, old: &[u32]) -> anyhow::Result<()> {
    let release = |node: u32| {
        let (version, max_level) = match old.contains(&node) {
            true => (OLD_VERSION, Level::FIRST_RELEASE),
            false => (env!("CARGO_PKG_VERSION"), Level::MAX),
        };
        (format!("node{node}"), version.to_owned(), max_level.0, true)
    };
    let expected: Vec<_> = site.lab.numbers().into_iter().map(release).collect();
    let mut status = UpgradeStatus::default();
    let waited =
        wait_until(CHECK_LIMIT, &format!("level {level} and the nodes {expected:?}"), || {
            // The request may fail during an election.
            let answer =
                site.lab.ctl_json::<UpgradeStatus>(asked, &["cluster", "upgrade", "status"]);
            let Ok(answer) = answer.inspect_err(|error| println!("{error:#}")) else {
                return Ok(false);
            };
            status = answer;
            let nodes = status.nodes.iter().cloned();
            let mut nodes: Vec<_> =
                nodes.map(|node| (node.name, node.version, node.max_level, node.online)).collect();
            nodes.sort_unstable();
            Ok(status.level == level.0 && nodes == expected)
        });
    waited.with_context(|| format!("node{asked} shows {status:?}"))?;
    println!("next step: {}", status.next_step);
    Ok(())
}

/// Prints and returns the output of a command that must fail.
fn refusal(output: Output) -> anyhow::Result<String> {
    let said = output.stdout + &output.stderr;
    ensure!(output.code != 0, "a command that must be refused succeeded: {said}");
    println!("{}", said.trim_end());
    Ok(said)
}
