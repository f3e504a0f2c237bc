//! Full disks, full pools and overcommit, on small file systems.

use std::fs::{self, File};
use std::path::PathBuf;

use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statvfs::statvfs;
use proto::v1::{PoolNode, PoolStatus};

use super::machines::Machines;
use super::rig::{Ran, wait};

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const RESERVE_BYTES: u64 = 128 << 20;

fn data(machines: &Machines, node: &str) -> PathBuf {
    machines.path_on(node, &machines.node(node).path("data"))
}

fn reserve_bytes(machines: &Machines, node: &str) -> u64 {
    fs::metadata(data(machines, node).join("reserve")).map_or(0, |file| file.len())
}

fn await_reserves(machines: &Machines) {
    wait("all nodes have their reserves", || {
        NODES.iter().all(|node| reserve_bytes(machines, node) == RESERVE_BYTES)
    });
}

/// Also takes the blocks that are reserved for root.
fn fill(machines: &Machines, node: &str, left_bytes: u64) {
    let directory = data(machines, node);
    let file = File::create(directory.join("filler")).unwrap();
    let disk = statvfs(&directory).unwrap();
    let bytes = i64::try_from(disk.blocks_free() * disk.fragment_size() - left_bytes).unwrap();
    // ext4 keeps what it could allocate.
    let filled = fallocate(&file, FallocateFlags::empty(), 0, bytes);
    assert!(matches!(filled, Ok(()) | Err(nix::errno::Errno::ENOSPC)), "{filled:?}");
}

/// The pool `own`, which on `n2` is beside the store.
fn create_pool(machines: &Machines, flags: &str) {
    let path = machines.node("n2").path("data/pools/own");
    let line = format!("storage create own --kind local-dir --create --path {}", path.display());
    machines.ctl(format!("{line} {flags}").trim()).good();
}

fn create_vm(machines: &Machines, name: &str, size: &str) -> Ran {
    let document = format!(
        "name = '{name}'\nmemory = '64MiB'\n[boot]\nfirmware = 'shared/idle.bin'\n\
         [[disks]]\nimage = 'own/{name}.raw'\nsize = '{size}'\n"
    );
    machines.node("n1").write("vm.toml", document.as_bytes());
    machines.ctl("vm create vm.toml --node n2")
}

fn space_on(machines: &Machines, node: &str) -> PoolNode {
    let shown = machines.ctl("storage show own -o json").json();
    let pool: PoolStatus = serde_json::from_value(shown).unwrap();
    pool.nodes.into_iter().find(|it| it.node == node).unwrap()
}

fn problems(machines: &Machines) -> String {
    machines.ha().degraded.join("\n")
}

#[test]
fn with_all_disks_full_vms_keep_running_and_deleting_works() {
    run_and_delete_with_full_disks(&NODES);
}

#[test]
fn with_only_its_nodes_disk_full_a_vm_can_be_deleted() {
    run_and_delete_with_full_disks(&["n2"]);
}

fn run_and_delete_with_full_disks(full: &[&str]) {
    let Some(machines) = Machines::with_loop_disks() else { return };
    create_pool(&machines, "");
    machines.start("web", "n3", "");
    let web = machines.processes("web");
    create_vm(&machines, "old", "8MiB").good();
    machines.ctl("vm start old").good();
    machines.ctl("vm snapshot create old before").good();
    machines.ctl("image import idle.bin --pool shared --kind firmware --name spare.bin").good();
    await_reserves(&machines);

    full.iter().for_each(|node| fill(&machines, node, 0));
    wait("the status names the full disks", || {
        let texts = [problems(&machines), machines.ctl("cluster status").stdout];
        let names = |text: &String, node| text.contains(&format!("disk of node {node} is full"));
        texts.iter().all(|text| full.iter().all(|node| names(text, node)))
    });
    wait("the guest that shares the store's disk is paused", || machines.vm("old").paused);
    wait("the store takes changes", || machines.ctl("vm stop old").exit == Some(0));
    machines.ctl("vm snapshot delete old before").good();
    machines.ctl("vm delete old --with-disks").good();
    machines.ctl("image delete shared/spare.bin").good();
    assert!(!data(&machines, "n2").join("pools/own/old.raw").exists());
    assert!(full.iter().all(|node| reserve_bytes(&machines, node) < RESERVE_BYTES));

    full.iter().for_each(|node| fs::remove_file(data(&machines, node).join("filler")).unwrap());
    await_reserves(&machines);
    wait("the disks have room", || !problems(&machines).contains("disk of node"));
    assert_eq!(machines.processes("web"), web);
}

#[test]
fn a_pool_shows_warns_of_and_limits_what_it_promises() {
    let Some(machines) = Machines::with_small_disks() else { return };
    machines
        .ctl("storage create bad --kind local-dir --path /run/bad --create --overcommit-limit 0")
        .refused(2, &["overcommit_limit"]);
    create_pool(&machines, "--overcommit-limit 150");
    // Of 512 MiB, 768 may be promised. A disk counts before its first start.
    assert!(!create_vm(&machines, "a", "600MiB").stderr.contains("overcommitted"));
    create_vm(&machines, "b", "200MiB").refused(4, &["own/b.raw", "800 MiB", "overcommit_limit"]);
    machines.ctl("vm disk resize a a.raw +200MiB").refused(4, &["800 MiB"]);
    machines.ctl("vm disk resize a a.raw 700MiB").good();
    machines.ctl("vm clone a c").refused(4, &["1400 MiB"]);
    assert_eq!(space_on(&machines, "n2").promised_bytes, Some(700 << 20));
    assert_eq!(space_on(&machines, "n3").promised_bytes, Some(0));

    machines.node("n1").edit("sed -i /overcommit_limit/d \"$1\"", "storage").good();
    let overcommitted = "pool `own` on node n2 is overcommitted";
    let created = create_vm(&machines, "b", "200MiB");
    assert!(created.exit == Some(0) && created.stderr.contains(overcommitted), "{created:?}");
    assert!(machines.node("n2").ctl(&["storage", "list"]).good().contains(overcommitted));
    await_reserves(&machines);
    fill(&machines, "n2", 80 << 20);
    wait("both are problems of the cluster", || {
        let problems = problems(&machines);
        let is_full = |line: &str| line.contains("`own` on node n2") && line.contains("% full");
        problems.contains(overcommitted) && problems.lines().any(is_full)
    });
}
