//! The life of one VM in one pool, through `clusterctl`. The guest writes numbered records throughout.

use std::ops::RangeInclusive;

use anyhow::{Context, ensure};
use tests::guest::client::Status;
use tests::lab::debian::SERVER;
use tests::lab::guest::Guest;
use tests::lab::wait_until;

use super::backends::{Driver, guest_lvm_image};
use super::{disks, fencing, mounted, refused};
use crate::operations::migrate;
use crate::site::{LIMIT, Pool, Site, Spec, Vm, ha};

/// No multiple of LVM's extents or Ceph's objects.
const GROWTH_KIB: usize = 1028;

pub(super) fn run(site: &mut Site, driver: Driver) -> anyhow::Result<()> {
    let step = |site: &Site, name: &str| site.say(&format!("{driver:?}: {name}"));
    let is_shared = !matches!(driver, Driver::LvmThin | Driver::Zfs);
    step(site, "create the pool and import the kernel");
    let pool = driver.provide(site)?;
    let other = if driver == Driver::Nfs { Pool::Nfs3 } else { Pool::Nfs };
    site.provide(other)?;

    step(site, "start a VM on a new disk");
    let is_unfenced = matches!(pool, Pool::Mounted(_));
    let spec = Spec { ha: is_shared && !is_unfenced, cmdline: "probe.announce=1", ..ha("web") };
    let mut vm = site.start(pool, spec, 1)?;
    check_new_disk(site, &vm)?;
    step(site, "refuse to delete what it uses");
    refuse_deletion(site, &vm)?;

    step(site, "migrate to both other nodes");
    if is_shared {
        for target in [2, 3] {
            let source = site.lab.owner(target, vm.name())?;
            let since = site.lab.log_length(source)?;
            migrate(site, &vm, target)?;
            site.lab.wait_log(source, since, "was handed over to")?;
            site.wait_ready()?;
        }
    } else {
        super::local_migration::there_and_back(site, &vm)?;
    }

    step(site, "hot-plug an imported disk that holds the guest's own LVM");
    let mut content = hot_plug(site, &vm)?;
    // A replicated disk does not grow while its second copy is being made.
    site.wait_ready()?;
    check_guest_lvm_is_left_alone(site, driver)?;
    step(site, "grow it");
    site.lab.ctl(1, &["vm", "disk", "resize", vm.name(), "1", &format!("+{GROWTH_KIB}KiB")])?;
    content.resize(content.len() + (GROWTH_KIB << 10), 0);
    wait_second_disk(site, &vm, Some(&content))?;
    step(site, "unplug and delete it");
    unplug(site, &vm)?;

    for target in [other, pool] {
        step(site, &format!("move the disk to pool {}", target.name()));
        move_disk(site, &mut vm, target)?;
    }

    step(site, "take a snapshot and a clone of the running VM");
    let name = format!("{}-copy", vm.name());
    // All shared block pools keep memory in the same way, and copying it to the other nodes is slow.
    let with_memory = matches!(driver, Driver::Replicated | Driver::LvmThin | Driver::Zfs);
    let mut create = vec!["vm", "snapshot", "create", vm.name(), "early"];
    create.extend(with_memory.then_some("--memory"));
    let (snapshot, cloned) = copy_and_stop(site, driver, &vm, &create, &name)?;
    step(site, "start the clone");
    let guest = Guest { name, ..vm.guest.clone() };
    let mut clone = Vm { guest, pool, boot_id: vm.boot_id.clone() };
    start_from(site, &mut clone, cloned)?;
    site.discard(&clone)?;
    if with_memory {
        step(site, "resume from the snapshot's memory");
        resume(site, &vm, "early")?;
    }
    step(site, "restore the snapshot's disk");
    site.lab.ctl(1, &["vm", "snapshot", "restore", vm.name(), "early", "--disks-only"])?;
    start_from(site, &mut vm, snapshot)?;
    site.lab.ctl(1, &["vm", "snapshot", "delete", vm.name(), "early"])?;

    if is_unfenced {
        step(site, "refuse HA, and lose the session");
        mounted::lose_session(site, driver, &mut vm)?;
    } else if is_shared {
        step(site, "fail over");
        fencing::fail_over(site, driver, &mut vm)?;
    }
    step(site, "delete the VM and its disk");
    site.discard(&vm)?;
    check_nothing_is_left(site, driver)
}

/// The disk has the size of its document, and is zero beyond the records.
fn check_new_disk(site: &Site, vm: &Vm) -> anyhow::Result<()> {
    let written = site.wait_writes(vm, 1)?;
    let records = site.records(1, vm)?.len();
    ensure!(records as u64 >= written, "the disk has {records} of {written} records");
    let disk = std::fs::read(site.lab.shared().join("pool").join(format!("{}.raw", vm.name())))?;
    ensure!(disk.len() == 16 << 20, "the disk has {} bytes", disk.len());
    let dirty = disk[records * 512..].iter().position(|byte| *byte != 0);
    ensure!(dirty.is_none(), "the new disk holds data {dirty:?} bytes after the records");
    Ok(())
}

pub(super) fn refuse_deletion(site: &Site, vm: &Vm) -> anyhow::Result<()> {
    refused(site, &["storage", "delete", vm.pool.name()], "in-use", vm.name())?;
    refused(site, &["image", "delete", &vm.disk()], "in-use", vm.name())?;
    site.wait_writes(vm, 1).map(drop)
}

/// It has the longest name that an image may have, with a word that LVM reserves.
fn second_disk(vm: &Vm) -> String {
    format!("{:x<124}.raw", format!("{}_tmeta.", vm.name()))
}

/// Imports a second disk and gives it to the running VM. Returns its content.
pub(super) fn hot_plug(site: &Site, vm: &Vm) -> anyhow::Result<Vec<u8>> {
    let content = add_second_disk(site, vm)?;
    wait_second_disk(site, vm, Some(&content))?;
    Ok(content)
}

/// The same, without waiting for the guest, which may be paused.
pub(super) fn add_second_disk(site: &Site, vm: &Vm) -> anyhow::Result<Vec<u8>> {
    let (content, name, pool) = (guest_lvm_image(site)?, second_disk(vm), vm.pool.name());
    let import = ["image", "import", "/shared/guest-lvm.raw", "--kind", "disk", "--pool", pool];
    site.lab.ctl(1, &[&import[..], &["--name", name.as_str()]].concat())?;
    let disk = format!("disks[+].image={pool}/{name}");
    site.lab.ctl(1, &["vm", "set", vm.name(), &disk, "--timeout", "2m"])?;
    Ok(content)
}

pub(super) fn unplug(site: &Site, vm: &Vm) -> anyhow::Result<()> {
    site.lab.ctl(1, &["vm", "set", vm.name(), "--unset", "disks[1]"])?;
    wait_second_disk(site, vm, None)?;
    let image = format!("{}/{}", vm.pool.name(), second_disk(vm));
    site.lab.ctl(1, &["image", "delete", &image]).map(drop)
}

/// Waits until the guest reads exactly this from its second disk, and can write to it.
pub(super) fn wait_second_disk(
    site: &Site,
    vm: &Vm,
    content: Option<&Vec<u8>>,
) -> anyhow::Result<()> {
    let wanted = content.map(|bytes| (bytes.len() as u64, crc32fast::hash(bytes), String::new()));
    let mut seen = None;
    let waited = wait_until(LIMIT, "the guest sees the second disk as it is", || {
        let answer = site.sh(SERVER, &format!("lab-node ask {} look", vm.guest.address()))?;
        let status: Status = serde_json::from_str(&answer).with_context(|| answer.clone())?;
        seen = status.second_disk.map(|disk| (disk.bytes, disk.crc, disk.write_error));
        Ok(seen == wanted)
    });
    waited.with_context(|| format!("size, checksum and write error: {seen:?}, not {wanted:?}"))
}

/// udev probes every device again, as at boot. No node may then activate the guest's volumes. On the
/// devices of LVM and ZFS pools, an administrator's LVM commands do not find them either.
pub(super) fn check_guest_lvm_is_left_alone(site: &Site, driver: Driver) -> anyhow::Result<()> {
    let probe = "rm -f /run/lvm/vgs_online/guest && systemctl reset-failed \
                 && udevadm trigger --settle --subsystem-match=block --action=add \
                 && systemctl list-units --all --plain --no-legend 'lvm-activate-guest*' && dmsetup ls";
    for node in site.lab.numbers() {
        let mut found = site.sh(node, probe)?;
        if matches!(driver, Driver::Lvm | Driver::LvmThin | Driver::Zfs) {
            found += &site.sh(node, "pvs")?;
        }
        ensure!(!found.contains("guest"), "node{node} uses the guest's volume group:\n{found}");
    }
    Ok(())
}

fn move_disk(site: &Site, vm: &mut Vm, target: Pool) -> anyhow::Result<()> {
    let source = vm.pool;
    site.lab.ctl(1, &["vm", "disk", "move", vm.name(), "0", target.name(), "--delete-source"])?;
    vm.pool = target;
    let written = site.wait_writes(vm, 2)?;
    let records = site.records(1, vm)?.len() as u64;
    ensure!(records >= written, "the moved disk has {records} of {written} records");
    let left = disks(site, source)?;
    ensure!(!left.iter().any(|disk| disk.contains(vm.name())), "the source is left: {left:?}");
    site.wait_ready()
}

/// Takes a snapshot and a clone, and stops the VM. Returns how many records each may have.
fn copy_and_stop(
    site: &Site,
    driver: Driver,
    vm: &Vm,
    snapshot: &[&str],
    clone_name: &str,
) -> anyhow::Result<(RangeInclusive<u64>, RangeInclusive<u64>)> {
    let (clone, stop) = (["vm", "clone", vm.name(), clone_name], ["vm", "stop", vm.name()]);
    if driver != Driver::Smb {
        let records = (while_writing(site, vm, snapshot)?, while_writing(site, vm, &clone)?);
        site.lab.ctl(1, &stop)?;
        return Ok(records);
    }
    refused(site, snapshot, "unsupported-by-pool", "stop the VM")?;
    site.wait_writes(vm, 1)?;
    for command in [&stop[..], snapshot, &clone[..]] {
        site.lab.ctl(1, command)?;
    }
    let records = site.read_records(vm)?.len() as u64;
    Ok((records..=records, records..=records))
}

/// Runs a command that copies the disk. Returns how many records the copy may have, after the guest has written
/// more than that.
pub(super) fn while_writing(
    site: &Site,
    vm: &Vm,
    command: &[&str],
) -> anyhow::Result<RangeInclusive<u64>> {
    let before = site.status(vm)?.last_record;
    site.lab.ctl(1, command)?;
    // One record may be on the disk and not yet acknowledged.
    let after = site.status(vm)?.last_record + 1;
    site.wait_writes(vm, 3)?;
    Ok(before..=after)
}

/// The guest of a stopped VM writes on in the same boot, with its records in order. Stops it again.
fn resume(site: &Site, vm: &Vm, snapshot: &str) -> anyhow::Result<()> {
    site.lab.ctl(1, &["vm", "snapshot", "restore", vm.name(), snapshot])?;
    site.lab.ctl(1, &["vm", "start", vm.name()])?;
    site.sh(SERVER, "ip neighbour flush all")?;
    site.wait_writes(vm, 2)?;
    site.records(1, vm)?;
    site.lab.ctl(1, &["vm", "stop", vm.name()]).map(drop)
}

/// Starts a VM whose disk should have so many records of the boot `vm.boot_id`.
pub(super) fn start_from(
    site: &Site,
    vm: &mut Vm,
    expected: RangeInclusive<u64>,
) -> anyhow::Result<()> {
    let old_boot = vm.boot()?;
    site.lab.ctl(1, &["vm", "start", vm.name()])?;
    // A clone has the IP address of its original, and another MAC address.
    site.sh(SERVER, "ip neighbour flush all")?;
    site.wait_new_boot(vm)?;
    let records = site.records(1, vm)?;
    let kept = records.iter().filter(|record| record.boot_id == old_boot).count() as u64;
    ensure!(expected.contains(&kept), "{} began with {kept} records, not {expected:?}", vm.name());
    site.wait_ready()
}

/// No image, device or logical volume remains. A thin pool stays, with its shield and the one chunk that it keeps
/// for itself.
fn check_nothing_is_left(site: &Site, driver: Driver) -> anyhow::Result<()> {
    let left = disks(site, driver.pool())?;
    ensure!(left.is_empty(), "the pool still has {left:?}");
    let mut line = "ls /sys/block | grep -E '^(drbd|rbd)'; \
                    cat /sys/block/*/dm/name | grep ^holdfast | grep -v -e -pool$ -e -shield$; \
                    dmsetup status | grep '^holdfast.* thin-pool ' | grep -v ' 1/'"
        .to_owned();
    if driver.uses_lvm() {
        let vg = driver.pool().name();
        line += &format!("; lvs --noheadings -o lv_name {vg} | grep -vw -e data -e metadata");
    }
    for node in site.lab.numbers() {
        let mut left = String::new();
        let waited = wait_until(LIMIT / 4, "the devices are removed", || {
            left = site.sh(node, &format!("{line}; true"))?;
            Ok(left.trim().is_empty())
        });
        waited.with_context(|| format!("node{node} still has {left}"))?;
    }
    if driver == Driver::Zfs {
        super::zfs::check_datasets(site)?;
    }
    Ok(())
}
