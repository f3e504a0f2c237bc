//! Holdfast as it is installed: Debian nodes with systemd and the holdfast package, and a
//! kernel NFS server at its defaults. Each test boots one site and plays its scenarios
//! there. `HOLDFAST_SCENARIOS` selects scenarios by parts of their names.

mod cached_names;
mod conformance;
mod delegations;
mod failover;
mod growing;
mod lab_install;
mod lab_outages;
mod lab_sizes;
mod operations;
mod outages;
mod replicated;
mod site;
mod storage;
mod tenants;
mod upgrade;

use site::{Pool, Site};
use tests::lab::debian::Release;
use tests::lab::scenario::{CHOICE_VARIABLE, Scenario, play, requested};
use tests::lab::{LEASE_MS, Options};

/// On two slow cores, emulated nodes stall for longer than the default lease allows, and their
/// watchdogs reset them. Three nodes that all set up iSCSI and LVM stall the longest, so two join afterwards.
#[test]
fn smoke() -> anyhow::Result<()> {
    let mut site = Site::boot_one_member(Release::oldest_usable(), 3 * LEASE_MS)?;
    let mut vm = site.start(Pool::Nfs, site::ha("web"), 1)?;
    cached_names::deleted_image_is_gone(&site)?;
    cached_names::new_image_is_found(&site)?;
    conformance::smoke::run(&site, &vm)?;
    // An emulated guest would take CPU time from the new members.
    site.lab.ctl(1, &["vm", "pause", vm.name()])?;
    site.join_others()?;
    site.lab.ctl(1, &["vm", "resume", vm.name()])?;
    operations::migrate(&site, &vm, 2)?;
    let cut = failover::cut_owner(&mut site, &vm)?;
    failover::check_recovery(&site, &mut vm, &cut)?;
    site.lab.down()
}

#[test]
fn block_pools_on_three_nodes() -> anyhow::Result<()> {
    let mut site = Site::boot(Release::oldest_usable(), 3 * LEASE_MS)?;
    let vm = site.start(Pool::Nfs, site::ha("web"), 1)?;
    conformance::smoke::run(&site, &vm)?;
    site.lab.down()
}

#[test]
fn thin_smoke() -> anyhow::Result<()> {
    lab_sizes::smoke()
}

#[test]
fn full_debian_12() -> anyhow::Result<()> {
    run(
        Release::Bookworm,
        LEASE_MS,
        &[
            ("node-check", operations::node_check),
            ("migration-nfs", |site| operations::migration(site, Pool::Nfs)),
            ("partition", |site| failover::partition(site, Pool::Nfs)),
            ("failover-nfs3", |site| failover::power_cuts(site, Pool::Nfs3, 1)),
            ("migration-shared-dir", |site| operations::migration(site, Pool::SharedDir)),
            ("failover-median-shared-dir", |site| failover::power_cuts(site, Pool::SharedDir, 5)),
            ("server-restart", outages::server_restart),
            ("site-power-cut", outages::site_power_cut),
            ("leader-reboot", outages::leader_reboot),
            ("paused-owner", failover::paused_owner),
        ],
    )
}

#[test]
fn full_debian_13() -> anyhow::Result<()> {
    run(
        Release::Trixie,
        LEASE_MS,
        &[
            ("node-check", operations::node_check),
            ("delegations", delegations::declined_and_recalled),
            ("failover-median-nfs", |site| failover::power_cuts(site, Pool::Nfs, 5)),
            ("migration-shared-dir", |site| operations::migration(site, Pool::SharedDir)),
            ("failover-shared-dir", |site| failover::power_cuts(site, Pool::SharedDir, 1)),
        ],
    )
}

/// On an emulated node, restarting the agent takes longer than the default lease allows.
#[test]
fn full_long_lease() -> anyhow::Result<()> {
    run(
        Release::oldest_usable(),
        4 * LEASE_MS,
        &[
            ("package", operations::package),
            ("storage-nfs4", |site| storage::thin_disk(site, Pool::Nfs)),
            ("storage-nfs3", |site| storage::thin_disk(site, Pool::Nfs3)),
            ("growing-qcow2-nfs4", |site| growing::qcow2(site, Pool::Nfs)),
        ],
    )
}

#[test]
fn a_guest_behind_nat_cannot_mount_the_pool() -> anyhow::Result<()> {
    let options = Options { lease_ms: 4 * LEASE_MS, ..Options::crowded(1) };
    let mut site = Site::boot_machines(Release::oldest_usable(), &options)?;
    site.form_cluster()?;
    tenants::nat_and_nfs(&mut site)?;
    site.lab.down()
}

#[test]
fn rolling_upgrade() -> anyhow::Result<()> {
    upgrade::run(Release::oldest_usable(), 4 * LEASE_MS)
}

#[test]
fn rolling_upgrade_from_0_2() -> anyhow::Result<()> {
    upgrade::second::run(Release::oldest_usable(), 4 * LEASE_MS)
}

fn run(release: Release, lease_ms: u64, scenarios: &[Scenario<Site>]) -> anyhow::Result<()> {
    if release < Release::oldest_usable() {
        tests::skip::this_test(&format!("programs built here do not run on Debian {release}"));
        return Ok(());
    }
    let has_choice = std::env::var(CHOICE_VARIABLE).is_ok_and(|choice| !choice.is_empty());
    if has_choice && requested(scenarios).is_empty() {
        tests::skip::this_test(&format!("{CHOICE_VARIABLE} selects none of its scenarios"));
        return Ok(());
    }
    let mut site = Site::boot(release, lease_ms)?;
    play(&mut site, scenarios)?;
    site.lab.down()
}
