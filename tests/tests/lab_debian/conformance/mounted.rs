//! Samba and CephFS servers, and what their pools guarantee in place of a failover.

use std::process::Command;

use anyhow::{Context, ensure};
use tests::lab::debian::{Release, SERVER};
use tests::lab::{assets, qemu, wait_until};

use super::backends::{CEPH_SERVER, Driver, SECRET_FILE, serve, store_secret};
use super::refused;
use crate::site::{LIMIT, Pool, Site, Vm};

const SMB_SERVER: &str = include_str!("../../../../deploy/debian/smb-server");
const SHARE: &str = "VM disks, new";
/// Split at its commas, it would make the mount soft.
const PASSWORD: &str = ",lab pass,soft,,%é,";

/// Starts the server and creates the pool, after a wrong secret was refused.
pub(super) fn provide(site: &mut Site, driver: Driver) -> anyhow::Result<Pool> {
    let (pool, server) = (driver.pool(), qemu::address(SERVER));
    let (module, flags, secret, wrong) = if driver == Driver::Smb {
        unpack(site, "samba")?;
        start_samba(site)?;
        let mut flags = vec!["--kind", "smb", "--server", server.as_str(), "--share", SHARE];
        flags.extend(["--user", "holdfast", "--password-file", SECRET_FILE]);
        ("cifs", flags, PASSWORD.to_owned(), "not the password".to_owned())
    } else {
        unpack(site, "ceph-mds")?;
        let key =
            serve(site, "ceph-server", CEPH_SERVER, &format!("fs {server} {}", pool.export()))?;
        let mut flags = vec!["--kind", "cephfs", "--monitors", server.as_str()];
        flags.extend(["--fs-name", "files", "--subdir", "/vms"]);
        flags.extend(["--user", "files", "--key-file", SECRET_FILE]);
        ("ceph", flags, key.trim().to_owned(), format!("AQAAAAAAAAAAABAA{}==", "A".repeat(22)))
    };
    // An emulated node would use up the command's time limit for this.
    for node in site.lab.numbers() {
        site.sh(node, &format!("modprobe {module}"))?;
    }
    store_secret(site, &wrong)?;
    let create = [&["storage", "create", pool.name()][..], flags.as_slice()].concat();
    refused(site, &create, "storage-unavailable", "denies access")?;
    store_secret(site, &secret)?;
    site.create_pool(pool, &flags)?;
    site.wait_ready()?;

    for node in site.lab.numbers() {
        let shown =
            site.sh(node, "journalctl -b && cat /proc/mounts /run/holdfast/*mounts.json")?;
        // The kernel gets the password with its commas doubled.
        let part = secret.split(',').find(|part| !part.is_empty()).context("no secret")?;
        ensure!(!shown.contains(part), "node{node} shows the secret");
    }
    Ok(pool)
}

/// Fetches a package on the host, and unpacks it on the server without running its scripts.
fn unpack(site: &Site, package: &str) -> anyhow::Result<()> {
    site.say(&format!("fetching {package}"));
    let directory = site.lab.shared().join(package);
    std::fs::create_dir_all(&directory)?;
    site.sh(SERVER, &format!("cp /var/lib/dpkg/status /shared/{package}/"))?;
    let mut fetch = Command::new(assets::repository().join("deploy/debian/server-packages"));
    fetch.arg(Release::oldest_usable().to_string()).arg(directory).arg(package);
    let fetched = fetch.output().context("cannot run server-packages")?;
    ensure!(fetched.status.success(), "{}", String::from_utf8_lossy(&fetched.stderr));
    let extract = "dpkg-deb --fsys-tarfile $deb | tar -x --keep-directory-symlink -C /";
    let line = format!("for deb in /shared/{package}/*.deb; do {extract} || exit; done; ldconfig");
    site.sh(SERVER, &line).map(drop)
}

/// Ends all sessions if the server runs.
fn start_samba(site: &Site) -> anyhow::Result<()> {
    std::fs::write(site.lab.shared().join("smb-password"), format!("{PASSWORD}\n"))?;
    let arguments = format!("{} '{SHARE}' </shared/smb-password", Driver::Smb.pool().export());
    serve(site, "smb-server", SMB_SERVER, &arguments).map(drop)
}

/// The running VM cannot become HA. Its node then loses its session, and never shares the disk.
pub(super) fn lose_session(site: &Site, driver: Driver, vm: &mut Vm) -> anyhow::Result<()> {
    refused(site, &["vm", "set", vm.name(), "ha.enabled=true"], "unsupported-by-pool", "fence")?;
    let owner = site.lab.owner(1, vm.name())?;
    let other = owner % 3 + 1;
    ensure!(!can_lock(site, other, vm)?, "node{other} can lock the disk of a running VM");
    if driver == Driver::Smb {
        let other_case = format!("{}/{}.RAW", vm.pool.name(), vm.name());
        refused(site, &["image", "delete", &other_case], "image-not-found", ".RAW")?;
        start_samba(site)?;
        site.wait_writes(vm, 3)?;
        site.wait_ready()?;
        ensure!(!can_lock(site, other, vm)?, "the lock has not come back after the reconnect");
        return site.records(1, vm).map(drop);
    }

    let (old_boot, synced) = (vm.boot()?, site.status(vm)?.last_record);
    serve(site, "ceph-server", CEPH_SERVER, &format!("evict node{owner}"))?;
    wait_until(LIMIT, "the evicted node's guest gets disk errors", || {
        Ok(!site.lab.await_guest(SERVER, &vm.guest, LIMIT)?.disk_error.is_empty())
    })?;
    ensure!(can_lock(site, other, vm)?, "the evicted node still holds the lock");
    site.lab.ctl(1, &["vm", "stop", vm.name()])?;
    // The node's mount recovers by itself.
    site.wait_ready()?;
    site.lab.ctl(1, &["vm", "start", vm.name()])?;
    site.wait_new_boot(vm)?;
    let records = site.records(1, vm)?;
    let is_kept = records.iter().any(|it| it.number == synced && it.boot_id == old_boot);
    ensure!(is_kept, "record {synced} was synced before the eviction and is lost");
    Ok(())
}

/// Whether a program on this node gets an exclusive lock on the VM's disk.
fn can_lock(site: &Site, node: u32, vm: &Vm) -> anyhow::Result<bool> {
    const LOCK: &str = "import fcntl, sys\ndisk = open(sys.argv[1], 'r+b', buffering=0)\n\
                        try: fcntl.lockf(disk, fcntl.LOCK_EX | fcntl.LOCK_NB); print('locked')\n\
                        except (BlockingIOError, PermissionError): pass";
    let said = site.sh(node, &format!("python3 -c \"{LOCK}\" /mnt/holdfast/{}", vm.disk()))?;
    Ok(said.contains("locked"))
}
