//! Guests of several shapes on one node, and what holds their processes in.

mod agent;
mod cloud;
mod confinement;
mod firmware;
mod imported;
mod memory;
mod uefi;
mod vmm;
mod vsock;

use std::time::Duration;

use anyhow::{Context, ensure};
use tests::guest::client::SecondDisk;
use tests::lab::guest::Guest;
use tests::lab::scenario::{Scenario, Stage, play_abreast, requested};
use tests::lab::{Lab, Options, qemu, wait_until};

const BOOT: Duration = Duration::from_secs(240);

/// The longest first, so that all nodes are done at about the same time.
const SCENARIOS: &[Scenario<OneNode>] = &[
    ("eight small VMs, each confined to what is its own, one without a network", eight_small_vms),
    ("an installed Debian starts by UEFI, whose boot entries last", uefi::an_installed_debian),
    ("a guest with its distribution's agent", |stage| agent::check(&stage.lab)),
    (
        "a running VM is given CPUs, a disk and a card, keeps them, and loses them",
        more_cpus_and_a_disk,
    ),
    ("a disk boots by its own boot loader", firmware::a_disk_with_a_boot_loader),
    ("guests with four and eight CPUs, PVH and a bzImage, two disks, the power button", many_cpus),
    ("a running VM is copied, and goes back to a snapshot", back_to_a_snapshot),
    ("a VM with an empty disk starts from its CD-ROM", firmware::an_installers_cdrom),
    ("the VMM's own tests pass on a node's KVM", vmm::the_vmms_own_tests),
    ("a guest that hangs is started again", a_guest_that_hangs),
    ("a guest's memory grows, and what it frees goes back", |stage| memory::check(&stage.lab)),
    ("a guest with the real-time kernel of another Debian release", |stage| {
        another_kernel(stage, "rt", &["rt-amd64", "other"])
    }),
    ("a guest with Debian's regular kernel", |stage| another_kernel(stage, "regular", &["amd64"])),
    ("a saved guest goes on where it stopped", vmm::a_saved_guest),
];

/// Its node has more memory than others.
const LARGE: &str = "a large guest: 8 GiB and eight CPUs";

/// Played only where they are named (`HOLDFAST_SCENARIOS`).
const ON_REQUEST: &[Scenario<OneNode>] = &[
    ("Debian's installer comes up from a CD-ROM", firmware::debians_installer),
    ("a whole Debian is set up by cloud-init", cloud::a_debian_with_cloud_init),
    (LARGE, a_large_guest),
    // With those that are always played: all three kinds, of Debian 12 (Linux 6.1) and 13 (6.12).
    ("more-kernels: real-time", |stage| another_kernel(stage, "ownrt", &["rt-amd64"])),
    ("more-kernels: regular, of another release", |stage| {
        another_kernel(stage, "otherregular", &["amd64", "other"])
    }),
    ("more-kernels: cloud, of another release", |stage| {
        another_kernel(stage, "othercloud", &["cloud-amd64", "other"])
    }),
];

/// An emulated node has one processor, and keeps one of this machine's busy: two of them take half the time. They know
/// nothing of each other.
#[test]
fn guests_of_several_shapes_run_on_one_node() -> anyhow::Result<()> {
    let scenarios = [SCENARIOS, &requested(ON_REQUEST)[..]].concat();
    let has_large = scenarios.iter().any(|(name, _)| *name == LARGE);
    // Before the nodes start. Only the UEFI scenario depends on the result.
    let _ = qemu::use_patched();
    play_abreast(2, &scenarios, |number, program| {
        let mut options = Options::patient(1).numbered(number);
        if has_large {
            options.memory_mib = 10 << 10;
        }
        let lab = Lab::cluster(&options)?;
        let mut stage = OneNode { lab };
        program.play(&mut stage)?;
        stage.lab.down()
    })
}

/// A node without VMs.
struct OneNode {
    lab: Lab,
}

impl Stage for OneNode {
    fn check_whole(&mut self) -> anyhow::Result<()> {
        self.lab.wait_healthy(1)?;
        let left = self.lab.vm_pids(1)?;
        ensure!(left.is_empty(), "VM processes are left: {left:?}");
        Ok(())
    }
}

fn many_cpus(stage: &mut OneNode) -> anyhow::Result<()> {
    let OneNode { lab } = stage;
    lab.put_unpacked_kernel()?;
    let content: Vec<u8> =
        (0..1_u32 << 17).flat_map(|n| n.wrapping_mul(n | 1).to_le_bytes()).collect();
    lab.import_image("second.raw", "disk", &content)?;
    let written = SecondDisk {
        bytes: content.len().try_into()?,
        crc: crc32fast::hash(&content),
        readonly: true,
        write_error: String::new(),
    };
    for (cpus, kernel, second_disk) in [(4, "vmlinux", None), (8, "vmlinuz", Some("second.raw"))] {
        let name = format!("cpus{cpus}");
        let guest = Guest { cpus, kernel, second_disk, ha: false, ..Guest::new(&name, 100) };
        lab.create_guest(1, &guest, None)?;
        let status = lab.await_guest(1, &guest, BOOT)?;
        ensure!(status.cpus == u64::from(cpus), "it sees {} CPUs of {cpus}", status.cpus);
        let found = status.second_disk;
        ensure!(found.is_some() == second_disk.is_some(), "its second disk: {found:?}");
        if let Some(found) = found {
            ensure!(found.write_error.contains("not permitted"), "it can be written: {found:?}");
            ensure!(
                SecondDisk { write_error: String::new(), ..found.clone() } == written,
                "{found:?}"
            );
        }
        lab.ctl(1, &["vm", "shutdown", &guest.name])?;
        let phase = lab.vm(1, &guest.name)?.phase;
        ensure!(phase == "stopped", "it is {phase}");
        ensure!(!lab.records(&guest)?.is_empty(), "it has written nothing");
        lab.ctl(1, &["vm", "delete", &guest.name])?;
    }
    Ok(())
}

/// Most of its memory lies above 4 GiB, and Linux gives that out first.
fn a_large_guest(stage: &mut OneNode) -> anyhow::Result<()> {
    let OneNode { lab } = stage;
    let large = Guest::new("large", 100);
    let guest = Guest { cpus: 8, memory_mib: 8 << 10, checked_mib: 64, ha: false, ..large };
    // It would write to all of its memory first.
    lab.create_vm(1, &guest.name, &guest.document().replace("init_on_free=1 ", ""), None)?;
    lab.await_guest(1, &guest, 2 * BOOT)?;
    let status = lab.check_memory(1, &guest)?;
    println!("{status:?}");
    ensure!(status.cpus == 8 && status.memory_mib > 7800, "it sees less: {status:?}");
    ensure!(status.memory_errors == 0, "{status:?}");
    lab.stop_and_check(1, &guest)?;
    lab.ctl(1, &["vm", "delete", &guest.name]).map(drop)
}

/// All other guests have the cloud kernel, whose drivers are few.
fn another_kernel(stage: &mut OneNode, name: &str, kernel: &[&str]) -> anyhow::Result<()> {
    const CPUS: u32 = 2;
    let OneNode { lab } = stage;
    lab.put_guest_with(name, kernel)?;
    let guest = Guest { cpus: CPUS, memory_mib: 256, ha: false, ..Guest::new(name, 100) };
    let (kernel, initrd) = (format!("shared/{name}.vmlinuz"), format!("shared/{name}.cpio"));
    let document = guest.document().replace("shared/vmlinuz", &kernel);
    lab.create_vm(1, name, &document.replace("shared/guest.cpio", &initrd), None)?;
    let status = lab.await_guest(1, &guest, BOOT)?;
    ensure!(status.cpus == u64::from(CPUS), "it sees {} CPUs of {CPUS}", status.cpus);
    lab.ctl(1, &["vm", "shutdown", name])?;
    ensure!(!lab.records(&guest)?.is_empty(), "it has written nothing");
    lab.ctl(1, &["vm", "delete", name])?;
    for image in [kernel, initrd] {
        lab.ctl(1, &["image", "delete", &image])?;
    }
    Ok(())
}

/// The guest writes numbered records all the time: the copy has them in order, up to the moment when it was
/// taken, and the guest that goes back to it goes on from there.
fn back_to_a_snapshot(stage: &mut OneNode) -> anyhow::Result<()> {
    let OneNode { lab } = stage;
    let guest = Guest { ha: false, ..Guest::new("snapped", 100) };
    let snapshot = |verb: &str| lab.ctl(1, &["vm", "snapshot", verb, &guest.name, "before"]);
    lab.create_guest(1, &guest, None)?;
    let written = |least: u64| {
        wait_until(BOOT, "it has written some records", || {
            Ok(lab.await_guest(1, &guest, BOOT)?.last_record >= least)
        })
    };
    written(5)?;
    let at_least = lab.await_guest(1, &guest, BOOT)?.last_record;
    snapshot("create")?;
    let at_most = lab.await_guest(1, &guest, BOOT)?.last_record;
    written(at_most + 5)?;
    let twin = Guest { ha: false, ..Guest::new("twin", 101) };
    lab.ctl(1, &["vm", "clone", &guest.name, &twin.name])?;
    let cloned = u64::try_from(lab.records(&twin)?.len())?;
    ensure!(cloned >= at_most + 5, "the clone has {cloned} records, there were {at_most} before");
    lab.ctl(1, &["vm", "delete", &twin.name])?;
    lab.ctl(1, &["image", "delete", "shared/twin.raw"])?;
    let refused = snapshot("restore");
    ensure!(refused.is_err(), "it was put back while it runs");
    let later = lab.stop_and_check(1, &guest)?.len();
    snapshot("restore")?;
    let restored = lab.records(&guest)?.len();
    println!("{restored} records of {later}; there were {at_least} to {at_most}");
    ensure!((usize::try_from(at_least)?..later).contains(&restored), "not those of that moment");
    lab.ctl(1, &["vm", "start", &guest.name])?;
    written(u64::try_from(restored)? + 3)?;
    back_to_its_memory(lab, &guest)?;
    lab.stop_and_check(1, &guest)?;
    snapshot("delete")?;
    let list = lab.ctl(1, &["vm", "snapshot", "list", &guest.name])?;
    ensure!(!list.contains("before"), "{list}");
    lab.ctl(1, &["vm", "delete", &guest.name]).map(drop)
}

/// With its memory it goes on in the middle of what it did, and does not notice that its records of after that are gone.
fn back_to_its_memory(lab: &Lab, guest: &Guest) -> anyhow::Result<()> {
    let name = guest.name.as_str();
    let before = lab.await_guest(1, guest, BOOT)?;
    lab.ctl(1, &["vm", "snapshot", "create", name, "busy", "--memory"])?;
    lab.ctl(1, &["vm", "stop", name])?;
    lab.ctl(1, &["vm", "snapshot", "restore", name, "busy"])?;
    lab.ctl(1, &["vm", "start", name])?;
    let after = lab.await_guest(1, guest, BOOT)?;
    ensure!(after.boot_id == before.boot_id, "it booted: {before:?}, then {after:?}");
    wait_until(BOOT, "it goes on writing records", || {
        Ok(lab.await_guest(1, guest, BOOT)?.last_record > after.last_record)
    })?;
    lab.ctl(1, &["vm", "snapshot", "delete", name, "busy"]).map(drop)
}

/// Its kernel hears of them by ACPI. It starts the CPUs and drives the disk, also a slower one, and the card; lets
/// go of the last ones when asked; and finds what it has again at its next start.
fn more_cpus_and_a_disk(stage: &mut OneNode) -> anyhow::Result<()> {
    const MAC: &str = "02:00:00:00:77:02";
    let OneNode { lab } = stage;
    let guest = Guest { ha: false, ..Guest::new("plugged", 100) };
    let name = &guest.name;
    let content = vec![0x5a; 1 << 20];
    lab.import_image("more.raw", "disk", &content)?;
    let wanted = Some((u64::try_from(content.len())?, crc32fast::hash(&content)));
    lab.create_guest(1, &guest, None)?;
    let first = lab.await_guest(1, &guest, BOOT)?;
    ensure!(first.second_disk.is_none() && first.cpus == 1, "it begins with more: {first:?}");
    let look = format!("echo look | timeout 5 nc {}", guest.address().replace(':', " "));
    let sees = |cpus: u64, wanted: Option<(u64, u32)>| {
        wait_until(BOOT, &format!("it sees {cpus} CPUs and {wanted:?}"), || {
            // What it answers does not matter, nor how nc ends: its status has the same.
            let _ = lab.sh(1, &look);
            let now = lab.await_guest(1, &guest, BOOT)?;
            let disk = now.second_disk.map(|disk| (disk.bytes, disk.crc));
            Ok((now.cpus, disk) == (cpus, wanted))
        })
    };
    let set = |arguments: &[&str]| lab.ctl(1, &[&["vm", "set", name.as_str()], arguments].concat());
    for cpus in [3, 2] {
        set(&[&format!("cpus={cpus}")])?;
        sees(cpus, None)?;
    }
    set(&["disks[+].image=shared/more.raw"])?;
    sees(2, wanted)?;
    set(&["disks[0].iops=500", "disks[1].bandwidth=1MiB"])?;
    sees(2, wanted)?;
    set(&["--unset", "disks[1]"])?;
    sees(2, None)?;
    let has_card = |wanted: bool| {
        wait_until(BOOT, &format!("it has its second network card: {wanted}"), || {
            let cards = lab.await_guest(1, &guest, BOOT)?.cards;
            Ok(cards.len() == 1 + usize::from(wanted) && cards.contains(&MAC.to_owned()) == wanted)
        })
    };
    set(&["nics[+].network=lan", &format!("nics[1].mac={MAC}")])?;
    has_card(true)?;
    set(&["--unset", "nics[1]"])?;
    has_card(false)?;
    let now = lab.await_guest(1, &guest, BOOT)?;
    ensure!(now.boot_id == first.boot_id, "it was started anew");

    set(&["disks[+].image=shared/more.raw"])?;
    lab.ctl(1, &["vm", "reset", name])?;
    wait_until(BOOT, "it has booted anew", || {
        Ok(lab.await_guest(1, &guest, BOOT)?.boot_id != first.boot_id)
    })?;
    sees(2, wanted)?;
    ensure!(!lab.stop_and_check(1, &guest)?.is_empty(), "it has written nothing to its disk");
    lab.ctl(1, &["vm", "start", name])?;
    sees(2, wanted)?;
    lab.ctl(1, &["vm", "stop", name])?;
    lab.ctl(1, &["vm", "delete", name])?;
    lab.ctl(1, &["image", "delete", "shared/more.raw"]).map(drop)
}

fn eight_small_vms(stage: &mut OneNode) -> anyhow::Result<()> {
    let OneNode { lab } = stage;
    // Two of them have a disk, which is not to be seen by the other one's process; the last one has no network.
    let small = |index: u8| Guest {
        memory_mib: 96,
        checked_mib: 8,
        ha: false,
        disk: index < 2,
        host: (index < 7).then_some(120 + index),
        ..Guest::new(&format!("small{index}"), 120 + index)
    };
    let mut with_disks = Vec::new();
    for index in 0..8 {
        lab.create_guest(1, &small(index), None)?;
        if small(index).disk {
            let new = lab.vm_pids(1)?.into_iter().find(|pid| !with_disks.contains(pid));
            with_disks.push(new.context("it has no process")?);
        }
    }
    let mut boots = std::collections::BTreeSet::new();
    for index in 0..7 {
        // They share the node's one processor, and so the first is hardly done before the last.
        boots.insert(lab.await_guest(1, &small(index), 3 * BOOT)?.boot_id);
    }
    boots.insert(vsock::boot_id(lab, &small(7))?);
    ensure!(boots.len() == 8, "some answer for others: {boots:?}");
    ensure!(lab.vm_processes()?.len() == 8, "not a process each");
    confinement::check(lab, [(&with_disks[0], &small(0)), (&with_disks[1], &small(1))])?;
    for guest in (0..7).map(small) {
        match guest.disk {
            true => drop(lab.stop_and_check(1, &guest)?),
            false => drop(lab.ctl(1, &["vm", "stop", &guest.name])?),
        }
        lab.ctl(1, &["vm", "delete", &guest.name])?;
    }
    vsock::check_and_delete(lab, &small(7))
}

/// Its kernel finds the watchdog by ACPI and drives it; its user space pets it, until it does no more.
fn a_guest_that_hangs(stage: &mut OneNode) -> anyhow::Result<()> {
    let OneNode { lab } = stage;
    let guest = Guest { watchdog_s: 10, ready: true, disk: false, ..Guest::new("hangs", 100) };
    lab.create_guest(1, &guest, None)?;
    let before = lab.await_guest(1, &guest, BOOT)?;
    let address = guest.address().replace(':', " ");
    let said = lab.sh(1, &format!("echo hang | timeout 5 nc {address}"));
    println!("it says: {said:?}");
    wait_until(BOOT, "it has booted anew", || {
        let now = lab.await_guest(1, &guest, BOOT)?;
        Ok(now.boot_id != before.boot_id)
    })?;
    let events = lab.vm(1, &guest.name)?.events;
    println!("{events:?}");
    ensure!(events.iter().any(|event| event.contains("its watchdog expired")), "{events:?}");
    let answers = format!("answers at {}", guest.address());
    wait_until(BOOT, "what waits for it may start", || {
        let events = lab.vm(1, &guest.name)?.events;
        Ok(events.iter().filter(|event| event.contains(&answers)).count() == 2)
    })?;
    lab.ctl(1, &["vm", "stop", &guest.name])?;
    lab.ctl(1, &["vm", "delete", &guest.name]).map(drop)
}
