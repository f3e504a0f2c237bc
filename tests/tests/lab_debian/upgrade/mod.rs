//! A running cluster moves from the first release to this build, one node at a time.
//!
//! The VMs use a `shared-dir` pool on NFS, which both releases support. `second.rs` starts from
//! release 0.2.0 instead.

mod features;
mod install;
mod level;
mod rollout;
pub(crate) mod second;

use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use tests::lab::debian::{Release, SERVER, host_name};
use tests::lab::exec::Output;
use tests::lab::{Lab, Options};

use crate::site::{Pool, Site, ha, plain};
use rollout::Rollout;

const OLD_VERSION: &str = "0.1.0";
/// No node passes a dead node's disk lock until the upgrade is finished, and the first release gives
/// up on a locked disk. So the server must drop the lock before the node's lease expires.
const NFS_LEASE_S: u64 = 20;
/// The limit for a change to become visible. It is short because the run goes on after a failed check.
const CHECK_LIMIT: Duration = Duration::from_secs(60);
/// The limit for a command that runs restic, LVM or `rbd` several times on a node with guests. It is
/// longer than the 300 s that `clusterctl` itself waits for a new pool or repository.
const SLOW_LIMIT: Duration = Duration::from_secs(900);
/// Lines of each machine's journal in a failure's message.
const JOURNAL_LINES: usize = 40;

pub(crate) fn run(release: Release, lease_ms: u64) -> anyhow::Result<()> {
    let old_release = install::build_release("9e770f0")?;
    let options = Options { lease_ms, agent: false, ..Options::crowded(3) };
    let mut site = Site::boot_machines(release, &options)?;
    install::publish(&site, &old_release)?;
    play(&mut site).map_err(|error| anyhow!("{error:#}\n{}", journals(&site.lab)))?;
    site.lab.down()
}

fn play(site: &mut Site) -> anyhow::Result<()> {
    shorten_nfs_lease(site)?;
    for node in site.lab.numbers() {
        site.say(&format!("install {OLD_VERSION} on node{node} by hand"));
        install::old_by_hand(site, node)?;
    }
    site.form_cluster()?;
    let mut rollout = Rollout::start(site, Pool::SharedDir, ha("web"))?;
    let outcome = upgrade_the_leader(&mut rollout)
        .and_then(|()| under_an_old_leader(&mut rollout))
        .and_then(|()| under_a_new_leader(&mut rollout))
        .and_then(|()| finish(&mut rollout))
        .and_then(|()| rollout.end());
    rollout.report(outcome)
}

fn upgrade_the_leader(rollout: &mut Rollout<'_>) -> anyhow::Result<()> {
    let batch = rollout.step("start a VM without HA on node1", |it| {
        it.site.start(Pool::SharedDir, plain("batch"), 1)
    })?;
    rollout.lead(1)?;
    rollout.step("upgrade node1, which leads and runs two VMs", |it| it.upgrade(1))?;
    rollout.check("all VMs have an old VMM", |it| it.wait_old_vmm(&[&it.web, &batch, &it.db]))?;
    rollout.check("stop an old VM process", |it| it.site.finish(&batch))?;
    rollout.check("new features wait for node2 and node3", |it| level::check_held(it.site, &[2, 3]))
}

/// Only node1 is upgraded.
fn under_an_old_leader(rollout: &mut Rollout<'_>) -> anyhow::Result<()> {
    rollout.lead(3)?;
    rollout.check("write configuration through both releases", |it| it.write_configuration(2))?;
    rollout.check("hot-plug a NIC into an old VM process", |it| it.plug_nic(1))?;
    rollout.check("outlive the lease of the replaced agent", |it| it.outlive_lease())?;
    rollout.check("migrate from new node1 to old node2 and back", |it| {
        it.migrate(&it.web, 2)?;
        it.migrate(&it.web, 1)?;
        it.wait_old_vmm(&[&it.db])
    })?;
    rollout.lead(3)?;
    rollout.step("cut the power of new node1", |it| it.cut_power(1, 3))
}

/// Upgrades node2, and rolls it back.
fn under_a_new_leader(rollout: &mut Rollout<'_>) -> anyhow::Result<()> {
    rollout.lead(1)?;
    rollout.check("bring the HA VM to node2", |it| {
        match it.site.lab.owner(1, it.web.name())? {
            2 => Ok(()),
            _ => it.migrate(&it.web, 2),
        }
    })?;
    rollout.step("upgrade node2, which runs the HA VM", |it| it.upgrade(2))?;
    rollout.check("both VMs have an old VMM", |it| it.wait_old_vmm(&[&it.web, &it.db]))?;
    rollout.check("new features wait for node3", |it| level::check_held(it.site, &[3]))?;
    rollout.check("write configuration through both releases", |it| it.write_configuration(3))?;
    rollout.check("hot-plug a disk into an old VM process", |it| it.plug_disk(2))?;
    rollout.check("migrate from new node2 to old node3 and back", |it| {
        it.migrate(&it.web, 3)?;
        it.migrate(&it.web, 2)
    })?;

    let app = rollout.step("start a VM without HA on new node2", |it| {
        it.site.start(Pool::SharedDir, plain("app"), 2)
    })?;
    rollout.step("roll node2 back under two new VM processes", |it| it.roll_back(2))?;
    rollout.check("new features wait for node2 again", |it| level::check_held(it.site, &[2, 3]))?;
    rollout.check("the old agent moves a VM of the new one", |it| it.migrate(&app, 3))?;
    rollout.check("stop that VM", |it| it.site.finish(&app))?;
    rollout.check("outlive the lease of the replaced agent", |it| it.outlive_lease())?;
    rollout.lead(1)?;
    rollout.step("cut the power of old node2", |it| it.cut_power(2, 1))
}

fn finish(rollout: &mut Rollout<'_>) -> anyhow::Result<()> {
    rollout.step("upgrade node2 again", |it| it.upgrade(2))?;
    rollout.step("upgrade node3", |it| it.upgrade(3))?;
    let web_on_node3 = rollout.site.lab.owner(1, rollout.web.name())? == 3;
    rollout.check("only the VMs of node3 have an old VMM", |it| match web_on_node3 {
        true => it.wait_old_vmm(&[&it.web, &it.db]),
        false => it.wait_old_vmm(&[&it.db]),
    })?;
    rollout.check("drain node3 to renew its old VM processes", |it| {
        println!("{}", it.site.lab.ctl(1, &["node", "drain", "node3"])?.trim_end());
        it.wait_old_vmm(&[])
    })?;
    rollout.check("the level has not risen by itself", |it| level::check_not_raised(it.site))?;
    rollout.step("finish the upgrade", |it| level::raise(it.site))?;
    rollout.check("every node migrates its database", |it| level::check_raised(it.site))?;
    rollout.check("the old release refuses the migrated database", |it| {
        level::check_no_way_back(it.site, 3)
    })?;
    rollout.step("resume node3", |it| {
        it.site.lab.ctl(1, &["node", "resume", "node3"])?;
        it.site.lab.wait_healthy(3)
    })?;
    if web_on_node3 {
        // The return must not overlap with the final stop of the VM.
        rollout.check("the HA VM returns to node3", |it| it.wait_web_on(3))?;
    }
    rollout.check("the members' copies agree", |it| {
        it.site.lab.ctl(3, &["cluster", "verify"]).map(drop)
    })?;
    rollout.check("an old node cannot join", |it| level::check_old_node_cannot_join(it.site))?;
    rollout.check("run a VM on an nfs pool", |it| {
        let vm = it.site.start(Pool::Nfs, plain("nas"), 2)?;
        it.site.wait_writes(&vm, 1)?;
        it.site.finish(&vm)
    })
}

fn shorten_nfs_lease(site: &Site) -> anyhow::Result<()> {
    let commands = format!(
        "set -e
        mkdir -p /etc/nfs.conf.d
        printf '%s\\n' '[nfsd]' lease-time={NFS_LEASE_S} grace-time={NFS_LEASE_S} >/etc/nfs.conf.d/lease.conf
        systemctl restart nfs-server
        cat /proc/fs/nfsd/nfsv4leasetime"
    );
    let lease = site.sh(SERVER, &commands)?;
    ensure!(lease.trim() == NFS_LEASE_S.to_string(), "the NFS lease is {} s", lease.trim());
    Ok(())
}

/// As [`Site::ctl`], with [`SLOW_LIMIT`].
fn slow_ctl(site: &Site, node: u32, line: &str) -> anyhow::Result<()> {
    site.say(&format!("  node{node}: clusterctl {line}"));
    let argv: Vec<&str> = std::iter::once("clusterctl").chain(line.split(' ')).collect();
    let output = site.lab.run(node, &argv, b"", SLOW_LIMIT).and_then(Output::ok);
    output.with_context(|| format!("node{node}: clusterctl {line}")).map(drop)
}

/// The end of each machine's journal, from the host's copy: a machine may be off or hung.
fn journals(lab: &Lab) -> String {
    let tail = |machine: u32| {
        let log = lab.folder().join(format!("{machine}/agent.log"));
        let log = std::fs::read(log).unwrap_or_else(|error| error.to_string().into_bytes());
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = log.lines().collect();
        let last = lines[lines.len().saturating_sub(JOURNAL_LINES)..].join("\n");
        format!("--- journal of {}\n{last}", host_name(machine))
    };
    lab.machines().into_iter().map(tail).collect::<Vec<_>>().join("\n")
}
