//! A running cluster moves from the first release to this build, one node at a time.
//!
//! The VMs use a `shared-dir` pool on NFS, which both releases support.

mod install;
mod level;
mod rollout;

use anyhow::{anyhow, ensure};
use tests::lab::debian::{Release, SERVER, host_name};
use tests::lab::{Lab, Options};

use crate::site::{Pool, Site, plain};
use rollout::Rollout;

const OLD_VERSION: &str = "0.1.0";
/// No node passes a dead node's disk lock until the upgrade is finished, and the first release gives
/// up on a locked disk. So the server must drop the lock before the node's lease expires.
const NFS_LEASE_S: u64 = 20;
/// Lines of each machine's journal in a failure's message.
const JOURNAL_LINES: usize = 40;

pub(crate) fn run(release: Release, lease_ms: u64) -> anyhow::Result<()> {
    let old_release = install::build_old_release()?;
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
    let mut rollout = Rollout::start(site)?;
    upgrade_the_leader(&mut rollout)?;
    under_an_old_leader(&mut rollout)?;
    under_a_new_leader(&mut rollout)?;
    finish(&mut rollout)?;
    rollout.end()
}

fn upgrade_the_leader(rollout: &mut Rollout<'_>) -> anyhow::Result<()> {
    let batch = rollout.step("start a VM without HA on node1", |it| {
        it.site.start(Pool::SharedDir, plain("batch"), 1)
    })?;
    rollout.lead(1)?;
    rollout.step("upgrade node1, which leads and runs two VMs", |it| {
        it.upgrade(1)?;
        it.wait_old_vmm(&[&it.web, &batch, &it.db])
    })?;
    rollout.step("stop an old VM process", |it| it.site.finish(&batch))?;
    rollout.step("new features wait for node2 and node3", |it| level::check_held(it.site, &[2, 3]))
}

/// Only node1 is upgraded.
fn under_an_old_leader(rollout: &mut Rollout<'_>) -> anyhow::Result<()> {
    rollout.lead(3)?;
    rollout.step("write configuration through both releases", |it| it.write_configuration(2))?;
    rollout.step("hot-plug a NIC into an old VM process", |it| it.plug_nic(1))?;
    rollout.step("outlive the lease of the replaced agent", |it| it.outlive_lease())?;
    rollout.step("migrate from new node1 to old node2 and back", |it| {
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
    rollout.step("upgrade node2, which runs the HA VM", |it| {
        if it.site.lab.owner(1, it.web.name())? != 2 {
            it.migrate(&it.web, 2)?;
        }
        it.upgrade(2)?;
        it.wait_old_vmm(&[&it.web, &it.db])
    })?;
    rollout.step("new features wait for node3", |it| level::check_held(it.site, &[3]))?;
    rollout.step("write configuration through both releases", |it| it.write_configuration(3))?;
    rollout.step("hot-plug a disk into an old VM process", |it| it.plug_disk(2))?;
    rollout.step("migrate from new node2 to old node3 and back", |it| {
        it.migrate(&it.web, 3)?;
        it.migrate(&it.web, 2)
    })?;

    let app = rollout.step("start a VM without HA on new node2", |it| {
        it.site.start(Pool::SharedDir, plain("app"), 2)
    })?;
    rollout.step("roll node2 back under two new VM processes", |it| it.roll_back(2))?;
    rollout.step("new features wait for node2 again", |it| level::check_held(it.site, &[2, 3]))?;
    rollout.step("the old agent moves the VM that the new one started", |it| {
        it.migrate(&app, 3)?;
        it.site.finish(&app)
    })?;
    rollout.step("outlive the lease of the replaced agent", |it| it.outlive_lease())?;
    rollout.lead(1)?;
    rollout.step("cut the power of old node2", |it| it.cut_power(2, 1))
}

fn finish(rollout: &mut Rollout<'_>) -> anyhow::Result<()> {
    rollout.step("upgrade node2 again", |it| it.upgrade(2))?;
    rollout.step("upgrade node3", |it| it.upgrade(3))?;
    rollout.step("drain node3 to renew its old VM processes", |it| {
        match it.site.lab.owner(1, it.web.name())? {
            3 => it.wait_old_vmm(&[&it.web, &it.db])?,
            _ => it.wait_old_vmm(&[&it.db])?,
        }
        println!("{}", it.site.lab.ctl(1, &["node", "drain", "node3"])?.trim_end());
        it.wait_old_vmm(&[])
    })?;
    rollout.step("finish the upgrade", |it| level::raise(it.site))?;
    rollout.step("the old release refuses the migrated database", |it| {
        level::check_no_way_back(it.site, 3)
    })?;
    rollout.step("an old node cannot join", |it| level::check_old_node_cannot_join(it.site))?;
    rollout.step("run a VM on an nfs pool", |it| {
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
