//! One suite that every storage driver passes against a real server, and the bad input that
//! drivers must refuse without touching data.

pub(crate) mod backends;
mod bad_input;
mod fencing;
mod full;
mod local_migration;
mod mounted;
pub(crate) mod smoke;
mod suite;
mod whole_disk;
mod zfs;

use std::time::Duration;

use anyhow::ensure;
use tests::lab::debian::{Debian, Release};
use tests::lab::exec::Output;
use tests::lab::guest::Guest;
use tests::lab::scenario::{CHOICE_VARIABLE, Scenario, play, requested};
use tests::lab::{LEASE_MS, Machines, Options};

use self::backends::Driver;
use crate::site::{Pool, Site};

/// Emulated nodes that run storage programs beside a guest stall for longer than the default lease allows.
const LEASE: u64 = 3 * LEASE_MS;
/// Outlasts the restart of an agent.
const LONG_LEASE: u64 = 4 * LEASE_MS;

/// Ceph comes last, because its daemons keep a core busy.
#[test]
fn every_driver() -> anyhow::Result<()> {
    crate::run(
        Release::oldest_usable(),
        LEASE,
        &[
            ("conformance-nfs", |site| suite::run(site, Driver::Nfs)),
            ("conformance-replicated-files", |site| suite::run(site, Driver::Replicated)),
            ("conformance-replicated-vg", |site| suite::run(site, Driver::ReplicatedVg)),
            ("conformance-lvm-thin", |site| suite::run(site, Driver::LvmThin)),
            ("conformance-lvm-iscsi", |site| suite::run(site, Driver::Lvm)),
            ("conformance-rbd", |site| suite::run(site, Driver::Rbd)),
        ],
    )
}

#[test]
fn local_volumes_migrate() -> anyhow::Result<()> {
    crate::run(
        Release::oldest_usable(),
        LONG_LEASE,
        &[("local-migration-lvm-thin", |site| {
            local_migration::run(site, local_migration::LVM_THIN)
        })],
    )
}

/// It has a site of its own, like the next test: each fetches its server, which the lab's image lacks.
#[test]
fn smb_on_samba() -> anyhow::Result<()> {
    let release = Release::oldest_usable();
    crate::run(release, LEASE, &[("conformance-smb", |site| suite::run(site, Driver::Smb))])
}

#[test]
fn cephfs_on_ceph() -> anyhow::Result<()> {
    let release = Release::oldest_usable();
    crate::run(release, LEASE, &[("conformance-cephfs", |site| suite::run(site, Driver::Cephfs))])
}

/// Apart from the other drivers, because its nodes need an image for which ZFS is compiled.
#[test]
fn zfs_pools() -> anyhow::Result<()> {
    let scenarios: &[Scenario<Site>] = &[
        ("conformance-zfs", |site| suite::run(site, Driver::Zfs)),
        ("local-migration-zfs", |site| local_migration::run(site, local_migration::ZFS)),
        ("zfs-restores", zfs::restores),
        ("zfs-whole-disk", zfs::whole_disk),
        ("zfs-quota", zfs::quota),
    ];
    let has_choice = std::env::var(CHOICE_VARIABLE).is_ok_and(|choice| !choice.is_empty());
    if has_choice && requested(scenarios).is_empty() {
        tests::skip::this_test(&format!("{CHOICE_VARIABLE} selects none of its scenarios"));
        return Ok(());
    }
    let debian = Some(Debian { zfs: true, ..Debian::new(Release::oldest_usable()) });
    let options = Options { lease_ms: LONG_LEASE, ..Options::crowded(3) };
    let mut site = Site::boot_with(&Machines { debian, ..Machines::default() }, &options)?;
    site.form_cluster()?;
    play(&mut site, scenarios)?;
    site.lab.down()
}

/// The module can be taken away only before a node has logged in to a target. The power cut comes before the
/// volume groups on loop devices, which no boot attaches again.
#[test]
fn bad_input_and_failures() -> anyhow::Result<()> {
    crate::run(
        Release::oldest_usable(),
        LEASE,
        &[
            ("bad-input-missing-module", bad_input::missing_module),
            ("bad-input-missing-package", bad_input::missing_package),
            ("bad-input-device-holds-data", bad_input::device_holds_data),
            ("bad-input-no-reservations", bad_input::no_reservations),
            ("bad-input-iscsi-credentials", bad_input::iscsi_credentials),
            ("bad-input-initiator-names", bad_input::initiator_names),
            ("bad-input-guest-lvm", bad_input::guest_lvm),
            ("lvm-lock-holder-dies", fencing::lock_holder_dies),
            ("bad-input-pool-in-use", bad_input::pool_in_use),
            ("bad-input-full-lvm", |site| full::disk_too_large(site, Driver::Lvm)),
            ("bad-input-full-replicated", |site| full::disk_too_large(site, Driver::ReplicatedVg)),
            ("bad-input-full-thin-pool", full::thin_pool),
            ("bad-input-full-in-resync", full::during_resync),
            ("bad-input-ceph-credentials", bad_input::ceph_credentials),
        ],
    )
}

/// Runs `clusterctl` on node 1. It must fail with this reason code and mention `words`. Returns what it printed.
fn refused(site: &Site, arguments: &[&str], reason: &str, words: &str) -> anyhow::Result<String> {
    let output = site.lab.ctl_output(1, &[&["-o", "json"], arguments].concat())?;
    let (line, said) = (arguments.join(" "), output.stdout + &output.stderr);
    println!("clusterctl {line}\n{}", said.trim_end());
    ensure!(output.code != 0, "`{line}` succeeded: {said}");
    ensure!(said.contains(&format!("\"{reason}\"")), "`{line}` lacks the reason {reason}: {said}");
    ensure!(said.contains(words), "`{line}` does not mention `{words}`: {said}");
    Ok(said)
}

/// Creates and starts a VM without HA whose start may fail. Does not wait for its guest.
fn try_vm(
    site: &Site,
    (pool, node): (Pool, u32),
    guest: &Guest,
    disk_size: &str,
    flags: &str,
) -> anyhow::Result<Output> {
    let document = Guest { ha: false, checked_mib: 0, ..guest.clone() }
        .document_in(pool.name(), "")
        .replace("size = \"16MiB\"", &format!("size = \"{disk_size}\""));
    let file = format!("/tmp/{}.toml", guest.name);
    let line =
        format!("cat >{file} && clusterctl {flags} vm create -f {file} --start --node node{node}");
    let limit = Duration::from_secs(300);
    let output = site.lab.run(node, &["sh", "-c", &line], document.as_bytes(), limit)?;
    println!("{}{}", output.stdout, output.stderr);
    Ok(output)
}

/// The names of a pool's images, besides the guest's kernel and initramfs.
fn disks(site: &Site, pool: Pool) -> anyhow::Result<Vec<String>> {
    let listing = site.lab.ctl(1, &["image", "list", "--pool", pool.name()])?;
    ensure!(listing.contains("vmlinuz"), "the kernel is not listed: {listing}");
    let names = listing.split_whitespace().filter(|word| word.ends_with(".raw"));
    Ok(names.map(str::to_owned).collect())
}
