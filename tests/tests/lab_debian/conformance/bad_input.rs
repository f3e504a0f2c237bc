//! Mistakes of an operator. Each gets an error that names the cause, and no data is touched.

use anyhow::ensure;
use proto::v1::PoolStatus;
use tests::lab::debian::SERVER;
use tests::lab::wait_until;

use super::backends::{
    CHAP_PASSWORD, CHAP_USER, Driver, SECRET_FILE, ceph_flags, guest_lvm_image, lun_file,
    start_ceph, store_secret, target,
};
use super::{refused, suite};
use crate::site::{LIMIT, Site, plain};

/// `storage create` with these flags fails, and leaves no pool. Returns what it printed.
fn refuse_pool(site: &Site, flags: &str, reason: &str, words: &str) -> anyhow::Result<String> {
    let line = format!("storage create mistake {flags}");
    let said = refused(site, &line.split(' ').collect::<Vec<_>>(), reason, words)?;
    let pools = site.lab.ctl(1, &["storage", "list"])?;
    ensure!(!pools.contains("mistake"), "the pool was created:\n{pools}");
    Ok(said)
}

pub(super) fn missing_module(site: &mut Site) -> anyhow::Result<()> {
    const BLOCK: &str = "/etc/modprobe.d/missing.conf";
    let flags = target(site, "blank", false)?;
    site.sh(1, &format!("echo 'install iscsi_tcp /bin/false' >{BLOCK} && modprobe -r iscsi_tcp"))?;
    refuse_pool(site, &flags, "package-missing", "iscsi_tcp")?;
    site.sh(1, &format!("rm {BLOCK}")).map(drop)
}

pub(super) fn missing_package(site: &mut Site) -> anyhow::Result<()> {
    for (programs, flags, package) in [
        ("/usr/sbin/lvm", "--kind lvm-thin --vg none --thin-pool none", "lvm2"),
        (
            "/usr/sbin/drbdmeta /usr/sbin/drbdsetup /lib/drbd/drbdsetup-84",
            "--kind replicated",
            "drbd-utils",
        ),
    ] {
        site.sh(1, &format!("for file in {programs}; do mv $file $file.away || exit; done"))?;
        refuse_pool(site, flags, "package-missing", package)?;
        site.sh(1, &format!("for file in {programs}; do mv $file.away $file || exit; done"))?;
    }
    Ok(())
}

/// The LUNs are not reserved either: that would lock their users out.
pub(super) fn device_holds_data(site: &mut Site) -> anyhow::Result<()> {
    guest_lvm_image(site)?;
    for (name, fill, words) in [
        ("filesystem", "mkfs.ext4 -q $file", "ext4"),
        ("unknown", "echo precious | dd of=$file bs=512 seek=65000 conv=notrunc", "unknown type"),
        ("foreign", "dd if=/shared/guest-lvm.raw of=$file bs=1M conv=notrunc", "`guest`"),
    ] {
        let file = lun_file(name);
        site.sh(
            SERVER,
            &format!("file={file}; mkdir -p /srv/iscsi && truncate -s 32M $file && {fill}"),
        )?;
        let before = site.sh(SERVER, &format!("cksum {file}"))?;
        refuse_pool(site, &target(site, name, false)?, "device-holds-data", words)?;
        ensure!(site.sh(SERVER, &format!("cksum {file}"))? == before, "{file} was changed");
        site.sh(1, "udevadm settle")?;
        let keys = site.sh(1, &format!("sg_persist -n -k /dev/disk/by-path/*:{name}-lun-1"))?;
        ensure!(keys.contains("NO registered"), "the LUN has keys:\n{keys}");
        // udev may have activated the foreign volume group, as on any disk that is connected.
        site.sh(
            1,
            &format!("vgchange -an guest; iscsiadm -m node -T iqn.2026-01.test.holdfast:{name} -u"),
        )?;
    }
    Ok(())
}

/// tgt always has reservations, so the device is a loop device.
pub(super) fn no_reservations(site: &mut Site) -> anyhow::Result<()> {
    let device =
        site.sh(1, "truncate -s 32M /var/tmp/plain.img && losetup -f --show /var/tmp/plain.img")?;
    let device = device.trim();
    let flags = format!("--kind lvm --vg plain --device {device}");
    refuse_pool(site, &flags, "no-reservations", "persistent reservations")?;
    site.sh(1, &format!("cmp -n 33554432 {device} /dev/zero && losetup -d {device}")).map(drop)
}

pub(super) fn iscsi_credentials(site: &mut Site) -> anyhow::Result<()> {
    const WRONG: &str = "not-the-password";
    let anonymous = target(site, "guarded", true)?;
    let flags = format!("{anonymous} --user {CHAP_USER} --password-file {SECRET_FILE}");
    refuse_pool(site, &anonymous, "bad-credentials", "without CHAP")?;
    store_secret(site, WRONG)?;
    let said = refuse_pool(site, &flags, "bad-credentials", CHAP_USER)?;
    let kept = site.sh(1, "journalctl -u holdfast-node-agent -u iscsid; grep -r . /etc/iscsi")?;
    ensure!(!said.contains(WRONG) && !kept.contains(WRONG), "the password was shown or kept");

    site.say("the same command succeeds with the right password");
    store_secret(site, CHAP_PASSWORD)?;
    let line = format!("storage create mistake {flags}");
    site.lab.ctl(1, &line.split(' ').collect::<Vec<_>>())?;
    site.lab.ctl(1, &["storage", "delete", "mistake"])?;
    // A later pool of this name could not store another secret.
    site.lab.ctl(1, &["node", "secret", "delete", "pool-mistake"]).map(drop)
}

/// Node 3 was cloned from node 1. It stays out of the pool until it has its own name.
pub(super) fn initiator_names(site: &mut Site) -> anyhow::Result<()> {
    const FILE: &str = "/etc/iscsi/initiatorname.iscsi";
    let flags = target(site, "twins", false)?;
    let name = site.sh(1, &format!("grep ^InitiatorName= {FILE}"))?;
    site.sh(3, &format!("cp {FILE} {FILE}.own && echo {} >{FILE}", name.trim()))?;
    let line = format!("storage create twins {flags}");
    site.lab.ctl(1, &line.split(' ').collect::<Vec<_>>())?;
    let wait_for = |what: &str, is_expected: &dyn Fn(&str) -> bool| {
        wait_until(LIMIT, what, || {
            let pool: PoolStatus = site.lab.ctl_json(1, &["storage", "show", "twins"])?;
            Ok(pool.nodes.iter().any(|it| it.node == "node3" && is_expected(&it.unavailable)))
        })
    };
    wait_for("node3 reports the name", &|why| why.contains("same iSCSI initiator name"))?;
    site.sh(3, "! grep -s twins /sys/class/iscsi_session/*/targetname")?;
    site.sh(3, &format!("mv {FILE}.own {FILE}"))?;
    wait_for("node3 uses the pool", &|why| why.is_empty())?;
    site.lab.ctl(1, &["storage", "delete", "twins"]).map(drop)
}

pub(super) fn ceph_credentials(site: &mut Site) -> anyhow::Result<()> {
    start_ceph(site)?;
    let wrong = site.sh(SERVER, "ceph-authtool --gen-print-key")?;
    store_secret(site, &wrong)?;
    let said = refuse_pool(site, &ceph_flags(), "bad-credentials", "holdfast")?;
    ensure!(!said.contains(wrong.trim()), "the key was shown");
    Ok(())
}

/// The conformance suite checks the same in every kind of pool.
pub(super) fn guest_lvm(site: &mut Site) -> anyhow::Result<()> {
    let pool = Driver::Lvm.provide(site)?;
    let vm = site.start(pool, plain("nested"), 1)?;
    suite::hot_plug(site, &vm)?;
    suite::check_guest_lvm_is_left_alone(site, Driver::Lvm)?;
    suite::unplug(site, &vm)?;
    site.finish(&vm)
}

/// A replicated pool is the only record of its files, so it cannot be deleted even when no VM uses them.
pub(super) fn pool_in_use(site: &mut Site) -> anyhow::Result<()> {
    let pool = Driver::Replicated.provide(site)?;
    let vm = site.start(pool, plain("tenant"), 1)?;
    suite::refuse_deletion(site, &vm)?;
    site.finish(&vm)?;
    refused(site, &["storage", "delete", pool.name()], "pool-not-empty", pool.name()).map(drop)
}
