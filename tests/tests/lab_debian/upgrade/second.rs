//! A running cluster of release 0.2.0 moves to this build by apt, and one node goes back on the way.
//!
//! The HA VM's disk is replicated between node1 and node2.

use std::time::Duration;

use anyhow::{anyhow, ensure};
use proto::Level;
use tests::lab::Options;
use tests::lab::debian::Release;

use super::features::{self, Features, HOME};
use super::rollout::Rollout;
use super::{install, journals, level, slow_ctl};
use crate::replicated::snapshot::Snapshot;
use crate::replicated::subject::Subject;
use crate::site::{LIMIT, Pool, Site, Spec, Vm, ha};

const COMMIT: &str = "8b4ac98";
const VERSION: &str = "0.2.0";
/// From "Roll a node back" in docs/how-to/upgrading.md.
const DELETE_LIMITS: &str = "nft delete table inet holdfast_connections \
    && nft delete table bridge holdfast_connections && nft delete table bridge holdfast_requests";

pub(crate) fn run(release: Release, lease_ms: u64) -> anyhow::Result<()> {
    let old_release = install::build_release(COMMIT)?;
    let options = Options { lease_ms, agent: false, ..Options::crowded(3) };
    let mut site = Site::boot_machines(release, &options)?;
    install::publish_packages(&site, &old_release)?;
    play(&mut site).map_err(|error| anyhow!("{error:#}\n{}", journals(&site.lab)))?;
    site.lab.down()
}

fn play(site: &mut Site) -> anyhow::Result<()> {
    for node in site.lab.numbers() {
        site.say(&format!("install {VERSION} on node{node}"));
        install::old_package(site, node, VERSION)?;
    }
    site.form_cluster()?;
    site.create_pool(Pool::Replicated, &["--kind", "replicated", "--nodes", "node1,node2"])?;
    let features = Features::set_up(site)?;
    let web = Spec { cmdline: "probe.announce=1", ..ha("web") };
    let mut rollout = Rollout::start(site, Pool::Replicated, web)?;
    let outcome = upgrade(&mut rollout, &features);
    rollout.report(outcome)
}

fn upgrade(rollout: &mut Rollout<'_>, features: &Features) -> anyhow::Result<()> {
    check(rollout, features, "before the upgrade")?;
    let snapshot = rollout.step("verify the replicated disk and take a snapshot", |it| {
        it.site.ctl(1, &format!("storage copy verify {}", it.web.disk()))?;
        Snapshot::take(it.site, &subject(it)?, "old")
    })?;
    upgrade_one_node(rollout, features)?;
    roll_it_back(rollout, features)?;
    finish(rollout, features)?;

    rollout.site.say("restore the old release's snapshot, and check the records");
    rollout.site.wait_writes(&rollout.db, 1)?;
    rollout.site.finish(&rollout.db)?;
    let mut web = subject(rollout)?;
    rollout.site.ctl(1, &format!("vm stop {}", web.vm.name()))?;
    snapshot.restore(rollout.site, &web)?;
    snapshot.finish(rollout.site, &mut web)?;
    web.finish(rollout.site)
}

/// Leaves new processes of three VMs on node2.
fn upgrade_one_node(rollout: &mut Rollout<'_>, features: &Features) -> anyhow::Result<()> {
    rollout.lead(3)?;
    rollout.step("upgrade node2", |it| it.upgrade(HOME))?;
    check(rollout, features, "under an old leader")?;
    rollout.check("restore an old backup, and back up an old VM process", |it| {
        features::restore_and_back_up(it.site)
    })?;
    rollout.check("migrate the idle VMs to old node3 and back", |it| {
        features::migrate(it.site, 3)?;
        features::migrate(it.site, HOME)
    })?;
    rollout.step("migrate the HA VM to new node2", |it| it.migrate(&it.web, HOME))?;
    rollout.lead(HOME)?;
    check(rollout, features, "under a new leader")
}

/// Leaves only node1 upgraded.
fn roll_it_back(rollout: &mut Rollout<'_>, features: &Features) -> anyhow::Result<()> {
    rollout.step("roll node2 back under new VM processes", |it| it.downgrade(HOME, VERSION))?;
    rollout.check("outlive the lease of the replaced agent", |it| it.outlive_lease())?;
    check(rollout, features, "after the rollback")?;
    rollout.check("delete the new release's nftables tables", |it| {
        it.site.sh(HOME, DELETE_LIMITS).map(drop)
    })?;
    rollout.check("restore a new backup, and back up a new VM process", |it| {
        features::restore_and_back_up(it.site)
    })?;
    rollout.check("migrate new VM processes into old ones", |it| features::migrate(it.site, 3))?;
    rollout.step("migrate the HA VM to old node1", |it| it.migrate(&it.web, 1))?;
    rollout.step("upgrade node1, which runs the HA VM", |it| it.upgrade(1))?;
    rollout.check("outlive the lease of the replaced agent", |it| it.outlive_lease())?;
    rollout.lead(3)?;
    rollout.step("cut the power of new node1", |it| it.cut_power(1, 3))?;
    check(rollout, features, "after the failover to an old node")
}

fn finish(rollout: &mut Rollout<'_>, features: &Features) -> anyhow::Result<()> {
    rollout.step("upgrade node2 again", |it| it.upgrade(HOME))?;
    rollout.step("upgrade node3", |it| it.upgrade(3))?;
    rollout.check("the level has not risen by itself", |it| level::wait_all(it.site, Level(1)))?;
    rollout.step("finish the upgrade", |it| level::raise(it.site))?;
    rollout.check("every node shows the new level", |it| level::wait_all(it.site, Level::MAX))?;
    rollout.check("outlive the lease of the replaced agent", |it| it.outlive_lease())?;
    check(rollout, features, "with old VM processes at the new level")?;
    rollout.check("refresh the VM processes", |it| {
        for vm in features::VMS.into_iter().chain([it.web.name(), it.db.name()]) {
            slow_ctl(it.site, 1, &format!("vm refresh {vm}"))?;
        }
        it.wait_old_vmm(&[])
    })?;
    rollout.check("convert the replicated pool", |it| {
        slow_ctl(it.site, 1, &format!("storage convert {}", it.web.pool.name()))?;
        ensure!(it.site.lab.replicated_disk(1, it.web.name())?.thin, "the disk is not thin");
        Ok(())
    })?;
    rollout.check("restore and back up", |it| features::restore_and_back_up(it.site))?;
    rollout.check("clone the old release's template", |it| features::clone_template(it.site))?;
    rollout.check("the members' copies agree", |it| it.site.ctl(3, "cluster verify").map(drop))?;
    check(rollout, features, "after the upgrade")
}

fn check(rollout: &mut Rollout<'_>, features: &Features, when: &str) -> anyhow::Result<()> {
    rollout.check(&format!("check the features {when}"), |it| features.check(it.site))?;
    rollout.step(&format!("compare the replicated disk's copies {when}"), |it| {
        subject(it)?.check(it.site).map(drop)
    })
}

/// The HA VM, once its copies are in sync.
fn subject(rollout: &Rollout<'_>) -> anyhow::Result<Subject> {
    let web = &rollout.web;
    let pair = rollout.site.lab.wait_in_sync(1, web.name(), LIMIT)?;
    let vm = Vm { guest: web.guest.clone(), pool: web.pool, boot_id: web.boot_id.clone() };
    Ok(Subject { vm, pair, promised_since: Duration::ZERO })
}
