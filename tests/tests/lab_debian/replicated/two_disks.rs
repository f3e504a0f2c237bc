//! A VM with two disks, whose copies and snapshots must stay together.

use anyhow::ensure;
use tests::guest::extents::{Action, Extents};
use tests::lab::replicated::{current_nodes, is_settled};

use crate::site::{LIMIT, Pool, Site};

const DISKS: [&str; 2] = ["data/twin-a.raw", "data/twin-b.raw"];
/// The seeds of the data in the snapshot, and of the data that overwrites it.
const EARLIER: u64 = 10;
const LATER: u64 = 20;

/// The running VM migrates to the third node, is renamed, and is rolled back there.
pub(super) fn migrate_and_rename(site: &mut Site) -> anyhow::Result<()> {
    site.provide(Pool::Replicated)?;
    std::fs::write(site.lab.shared().join("twin.bin"), tests::guest::idle_firmware())?;
    site.ctl(1, "image import /shared/twin.bin --pool data --name twin.bin --kind firmware")?;
    let mut document =
        "name = 'twin'\nmemory = '64MiB'\nboot.firmware = 'data/twin.bin'\nha.enabled = true\n"
            .to_owned();
    for image in DISKS {
        document += &format!("[[disks]]\nimage = '{image}'\nsize = '64MiB'\n");
    }
    site.lab.create_vm(1, "twin", &document, Some(1))?;
    let pair = site.lab.wait_in_sync(1, "twin", LIMIT)?;
    let (old, new) = ([pair.primary, pair.secondary], [pair.primary, pair.third()]);
    on_copies(site, "twin", old, Action::Write, EARLIER)?;
    site.ctl(1, "vm snapshot create twin before")?;
    on_copies(site, "twin", old, Action::Write, LATER)?;

    site.lab.bring(1, "twin", pair.third())?;
    on_copies(site, "twin", new, Action::Check, LATER)?;
    let vm = site.lab.vm(1, "twin")?;
    ensure!(vm.phase == "started" && vm.node == format!("node{}", pair.third()), "{vm:?}");
    if vm.replicated_disks.iter().all(|disk| disk.thin) {
        // One event stands for one transaction.
        let names_both = |event: &String| DISKS.iter().all(|image| event.contains(image));
        ensure!(vm.events.iter().any(names_both), "the disks moved one by one: {:?}", vm.events);
    }

    site.ctl(1, "vm stop twin")?;
    site.lab.wait_vm(1, "twin", LIMIT, "the VM is stopped", |vm| vm.phase == "stopped")?;
    // At the owner, which knows the new name first.
    site.ctl(pair.third(), "vm rename twin gemini")?;
    site.ctl(pair.third(), "vm snapshot restore gemini before")?;
    on_copies(site, "gemini", new, Action::Check, EARLIER)?;
    site.ctl(1, "vm snapshot delete gemini before")?;
    site.ctl(1, "vm delete gemini --with-disks")?;
    site.ctl(1, "image delete data/twin.bin").map(drop)
}

/// Waits until both disks are in sync on `nodes`, and works on their copies below DRBD. The guest never
/// writes, so the copies stay identical.
fn on_copies(
    site: &Site,
    vm: &str,
    nodes: [u32; 2],
    action: Action,
    seed: u64,
) -> anyhow::Result<()> {
    site.lab.wait_vm(1, vm, LIMIT, &format!("both disks are in sync on {nodes:?}"), |vm| {
        let settled = vm.replicated_disks.iter().filter(|disk| {
            is_settled(disk) && current_nodes(disk).iter().all(|node| nodes.contains(node))
        });
        settled.count() == DISKS.len()
    })?;
    for (image, seed) in DISKS.into_iter().zip(seed..) {
        site.lab.extents_of_copies(&nodes, image, action, Extents::contiguous(seed, 32, 2))?;
    }
    Ok(())
}
