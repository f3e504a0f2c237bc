//! The storage behind each driver, and its pool.

use std::time::Duration;

use anyhow::Context;
use tests::lab::debian::SERVER;
use tests::lab::exec::Output;
use tests::lab::qemu;

use crate::site::{Pool, Site};

const ISCSI_SERVER: &str = include_str!("../../../../deploy/debian/iscsi-server");
pub(super) const CEPH_SERVER: &str = include_str!("../../../../deploy/debian/ceph-server");
pub(super) const CHAP_USER: &str = "holdfast";
pub(super) const CHAP_PASSWORD: &str = "lab-chap-secret";
/// On node 1.
pub(super) const SECRET_FILE: &str = "/root/pool-secret";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Driver {
    Nfs,
    Smb,
    Cephfs,
    Replicated,
    ReplicatedVg,
    Rbd,
    Lvm,
    LvmThin,
    Zfs,
}

impl Driver {
    /// An LVM pool's volume group has the pool's name.
    pub(super) fn pool(self) -> Pool {
        match self {
            Self::Nfs => Pool::Nfs,
            Self::Smb => Pool::Mounted("smb"),
            Self::Cephfs => Pool::Mounted("cephfs"),
            Self::Replicated => Pool::Replicated,
            Self::ReplicatedVg => Pool::Block("mirrored"),
            Self::Rbd => Pool::Block("ceph"),
            Self::Lvm => Pool::Block("san"),
            Self::LvmThin => Pool::Block("thin"),
            Self::Zfs => Pool::Block("zvols"),
        }
    }

    pub(super) fn uses_lvm(self) -> bool {
        matches!(self, Self::ReplicatedVg | Self::Lvm | Self::LvmThin)
    }

    /// Sets the storage up, creates the pool and imports the guest's kernel, unless that was done.
    pub(super) fn provide(self, site: &mut Site) -> anyhow::Result<Pool> {
        let (pool, name) = (self.pool(), self.pool().name());
        let flags = match self {
            Self::Nfs | Self::Replicated => return site.provide(pool).map(|()| pool),
            Self::Smb | Self::Cephfs => return super::mounted::provide(site, self),
            Self::ReplicatedVg => {
                volume_groups(site, name, "true")?;
                format!("--kind replicated --vg {name}")
            }
            Self::LvmThin => {
                let thin_pool = format!(
                    "lvcreate --type thin-pool -L 96M -n data {name} && lvchange --errorwhenfull y {name}/data"
                );
                volume_groups(site, name, &thin_pool)?;
                format!("--kind lvm-thin --vg {name} --thin-pool data")
            }
            Self::Zfs => super::zfs::provide(site)?,
            Self::Lvm => {
                let file = lun_file(name);
                site.sh(SERVER, &format!("test -e {file} || {{ {}; }}", used_disk(&file)))?;
                let flags = target(site, name, true)?;
                store_secret(site, CHAP_PASSWORD)?;
                format!("{flags} --user {CHAP_USER} --password-file {SECRET_FILE}")
            }
            Self::Rbd => {
                store_secret(site, &start_ceph(site)?)?;
                ceph_flags()
            }
        };
        site.create_pool(pool, &flags.split(' ').collect::<Vec<_>>())?;
        Ok(pool)
    }
}

/// A command that makes a file of 256 MiB. Its ends are blank, and its first extents hold old data that no
/// new disk may show.
fn used_disk(file: &str) -> String {
    format!(
        "mkdir -p $(dirname {file}) && truncate -s 256M {file} && yes old | dd of={file} bs=1M seek=4 count=48 \
         iflag=fullblock conv=notrunc,fsync status=none"
    )
}

/// Gives each node a volume group on a loop device, and runs `then` there if the group is new.
fn volume_groups(site: &Site, vg: &str, then: &str) -> anyhow::Result<()> {
    let file = format!("/var/tmp/{vg}.img");
    let attach = format!("losetup --find --show --nooverlap --direct-io=on {file}");
    let line = format!(
        "if [ -e {file} ]; then {attach}; else {} && vgcreate {vg} $({attach}) && {then}; fi",
        used_disk(&file)
    );
    site.lab.numbers().into_iter().try_for_each(|node| site.sh(node, &line).map(drop))
}

pub(super) fn serve(
    site: &Site,
    name: &str,
    script: &str,
    arguments: &str,
) -> anyhow::Result<String> {
    std::fs::write(site.lab.shared().join(name), script)?;
    let line = format!("bash /shared/{name} {arguments}");
    let output = site.lab.run(SERVER, &["sh", "-c", &line], b"", Duration::from_secs(600));
    output.and_then(Output::ok).with_context(|| format!("the server: {line}"))
}

/// The file on the server that holds a target's LUN.
pub(super) fn lun_file(name: &str) -> String {
    format!("/srv/iscsi/{name}.img")
}

/// Serves an iSCSI target. Returns the flags of `storage create` for it, without credentials.
pub(crate) fn target(site: &Site, name: &str, chap: bool) -> anyhow::Result<String> {
    let credentials = if chap { format!("{CHAP_USER} {CHAP_PASSWORD}") } else { String::new() };
    serve(site, "iscsi-server", ISCSI_SERVER, &format!("{name} 32M {credentials}"))?;
    let portal = qemu::address(SERVER);
    Ok(format!(
        "--kind lvm --vg {name} --portal {portal} --target iqn.2026-01.test.holdfast:{name} --lun 1"
    ))
}

/// Returns the key of the user in [`ceph_flags`].
pub(crate) fn start_ceph(site: &Site) -> anyhow::Result<String> {
    site.say("starting Ceph");
    serve(site, "ceph-server", CEPH_SERVER, &format!("start {}", qemu::address(SERVER)))
}

pub(super) fn stop_ceph(site: &Site) -> anyhow::Result<()> {
    serve(site, "ceph-server", CEPH_SERVER, "stop").map(drop)
}

pub(crate) fn ceph_flags() -> String {
    let monitor = qemu::address(SERVER);
    format!(
        "--kind rbd --monitors {monitor} --ceph-pool vms --user holdfast --key-file {SECRET_FILE}"
    )
}

/// Writes [`SECRET_FILE`].
pub(crate) fn store_secret(site: &Site, secret: &str) -> anyhow::Result<()> {
    site.sh(1, &format!("echo '{}' >{SECRET_FILE}", secret.trim())).map(drop)
}

/// A disk image on which a guest has made the volume group `guest`, with the logical volume `root`.
pub(super) fn guest_lvm_image(site: &Site) -> anyhow::Result<Vec<u8>> {
    let path = site.lab.shared().join("guest-lvm.raw");
    if !path.exists() {
        site.sh(
            SERVER,
            "truncate -s 5M /tmp/guest.img && loop=$(losetup --find --show /tmp/guest.img) \
             && vgcreate -s 1M guest $loop && lvcreate -an -Zn -l 1 -n root guest && udevadm settle \
             && vgchange -an guest && losetup -d $loop && cp /tmp/guest.img /shared/guest-lvm.raw",
        )?;
    }
    Ok(std::fs::read(path)?)
}
