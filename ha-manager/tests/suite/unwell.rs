//! Nodes that overheat, VMs whose disks fail and power fencing that would, in words, and what the plan makes of them.

use ha_manager::{Attempts, DiskFault, FencingCheck, Heat};

use crate::common::{Cluster, id, name};

fn overheats(cluster: &mut Cluster, node: &str, cools: bool) {
    let heat =
        Heat { since_ms: 1_000, sensor: "cpu".to_owned(), celsius: 97, limit_celsius: 100, cools };
    cluster.observations.hot.insert(id(node), heat);
}

fn disk_fails(cluster: &mut Cluster, vm: &str, full: bool, lasts_ms: u64) {
    let (pool, image, error) = (name("shared"), format!("shared/{vm}.raw"), "EIO".to_owned());
    let fault = DiskFault { pool, image, full, error, lasts_ms };
    cluster.observations.disk_faults.insert(name(vm), fault);
}

/// What an operator is told of this.
fn told(cluster: &Cluster, of: &str) -> Vec<String> {
    cluster.degraded().into_iter().filter(|said| said.contains(of)).collect()
}

#[test]
fn what_moves_while_it_runs_leaves_a_node_that_overheats_for_a_cooler_one() {
    let mut cluster = Cluster::new(
        "node1 alive\nnode2 alive\nnode3 alive
         vm a on node1 started ha\nvm b on node1 started
         vm cold on node1 started ha cold\nvm ignored on node1 started ha ignored",
    );
    overheats(&mut cluster, "node1", false);
    cluster.now.boottime_ms = 12_999;
    assert!(cluster.actions().is_empty(), "it may be over in a moment");
    cluster.now.boottime_ms = 13_000;
    let moves = ["migrate a g3 r40 node1 -> node2", "migrate b g3 r40 node1 -> node3"];
    assert_eq!(cluster.actions(), moves);
    let said = told(&cluster, "node1 overheats: cpu is at 97 °C, its limit is 100 °C. VMs");
    assert_eq!(said.len(), 1, "{:?}", cluster.degraded());
    overheats(&mut cluster, "node2", false);
    let moves = ["migrate a g3 r40 node1 -> node3", "migrate b g3 r40 node1 -> node3"];
    assert_eq!(cluster.actions(), moves);
    overheats(&mut cluster, "node3", false);
    assert!(cluster.actions().is_empty(), "nowhere is it better");
    assert_eq!(told(&cluster, "no VM is moved").len(), 3);
    cluster.observations.hot.clear();
    overheats(&mut cluster, "node1", true);
    assert!(cluster.actions().is_empty(), "enough has left it");
}

#[test]
fn nothing_is_stopped_for_heat_to_follow_another() {
    let leaves = |b: &str| {
        let mut cluster = Cluster::new(&format!(
            "node1 alive\nnode2 alive\nvm a on node1 started ha\nvm b on node1 started ha {b}"
        ));
        cluster.rules(&["together! a b"]);
        cluster.now.boottime_ms = 60_000;
        overheats(&mut cluster, "node1", false);
        cluster.actions().len()
    };
    assert_eq!((leaves(""), leaves("cold")), (2, 0));
}

#[test]
fn a_node_that_overheats_takes_what_no_other_can_and_nothing_returns_to_it() {
    let mut cluster = Cluster::new("node1 alive\nnode2 alive\nvm a on node1 recovering ha");
    overheats(&mut cluster, "node1", true);
    assert_eq!(cluster.actions(), ["start a g3 r40 on node2"]);
    cluster.add("node2 alive drained");
    assert_eq!(cluster.actions(), ["start a g3 r40 on node1"]);

    let returns = ["migrate a g3 r40 node2 -> node1"];
    let mut left = Cluster::new("node1 alive\nnode2 alive\nvm a on node2 started ha home=node1");
    let mut prefers = Cluster::new("node1 alive\nnode2 alive\nvm a on node2 started ha");
    prefers.rules(&["nodes a @ node1=1"]);
    for cluster in [&mut left, &mut prefers] {
        assert_eq!(cluster.actions(), returns);
        overheats(cluster, "node1", true);
        assert!(cluster.actions().is_empty());
    }
}

#[test]
fn a_vm_whose_disk_fails_leaves_its_node_once() {
    let mut cluster = Cluster::new(
        "node1 alive\nnode2 alive\nnode3 alive\nvm a on node1 started ha\nvm b on node2 started ha",
    );
    disk_fails(&mut cluster, "a", false, 29_999);
    assert!(cluster.actions().is_empty());
    let why = cluster.explain("a").why;
    assert_eq!(
        why,
        "its disk shared/a.raw fails on node1 (EIO): the VM will be moved if this persists"
    );
    disk_fails(&mut cluster, "a", false, 30_000);
    assert_eq!(cluster.actions(), ["disks of a g3 r40 failed on node1"]);
    cluster.add("vm a on node1 started ha disks-failed=node1");
    assert_eq!(cluster.actions(), ["migrate a g3 r40 node1 -> node3"]);
    // The last of it could not be written, say.
    let attempts = Attempts { failures: 3, last_ms: 0 };
    cluster.observations.failed_migrations.insert(name("a"), attempts);
    cluster.now.boottime_ms = 60_000;
    assert_eq!(cluster.actions(), ["relocate a g3 r40 node1 -> node3"]);

    cluster.add("vm a on node3 started ha disks-failed=node1");
    assert!(cluster.actions().is_empty(), "it was not the node");
    assert_eq!(told(&cluster, "a: its disk shared/a.raw fails on node3 (EIO), as it did").len(), 1);
    cluster.observations.disk_faults.clear();
    cluster.now.unix_ms = cluster.policy.quarantine_ms - 1;
    assert!(cluster.actions().is_empty());
    cluster.now.unix_ms = cluster.policy.quarantine_ms;
    assert_eq!(cluster.actions(), ["forget failed disks of a g3 r40"]);
}

#[test]
fn a_vm_whose_disk_fails_on_a_drained_node_is_stopped_if_it_cannot_move_while_it_runs() {
    let vm = "vm a on node1 started ha home=node1";
    let mut cluster = Cluster::new(&format!("node1 alive drained\nnode2 alive\n{vm}"));
    let attempts = Attempts { failures: 3, last_ms: 0 };
    cluster.observations.failed_migrations.insert(name("a"), attempts);
    cluster.now.boottime_ms = 60_000;
    disk_fails(&mut cluster, "a", false, 29_999);
    assert_eq!(cluster.actions(), ["migrate a g3 r40 node1 -> node2"]);
    disk_fails(&mut cluster, "a", false, 30_000);
    assert_eq!(cluster.actions(), ["disks of a g3 r40 failed on node1"]);
    cluster.add(&format!("{vm} disks-failed=node1"));
    assert_eq!(cluster.actions(), ["relocate a g3 r40 node1 -> node2"]);
}

#[test]
fn whoever_ha_does_not_move_is_not_said_to_leave_its_failing_disk() {
    for flags in ["ha ignored", "cold"] {
        let vm = format!("node1 alive\nnode2 alive\nvm a on node1 started {flags}");
        let mut cluster = Cluster::new(&vm);
        disk_fails(&mut cluster, "a", false, 60_000);
        assert!(cluster.actions().is_empty());
        assert_eq!(told(&cluster, "a: its disk").len(), 1);
        assert_eq!(told(&cluster, "HA does not move this VM").len(), 1, "{:?}", cluster.degraded());
    }
}

#[test]
fn a_vm_stays_where_its_disk_fails_if_no_node_is_to_blame() {
    let text = "node1 alive\nnode2 alive\nnode3 alive\nvm a on node1 started ha\nvm b on";
    let mut full = Cluster::new(&format!("{text} node1 started ha"));
    disk_fails(&mut full, "a", true, 60_000);
    disk_fails(&mut full, "b", true, 0);
    assert!(full.actions().is_empty());
    let said = told(&full, "a, b: storage pool shared is full");
    assert_eq!(said.len(), 1, "{:?}", full.degraded());

    let mut local = Cluster::new("node1 alive\nnode2 alive\nvm a on node1 started ha local");
    disk_fails(&mut local, "a", false, 60_000);
    assert!(local.actions().is_empty());
    assert_eq!(told(&local, "no other node has the disk").len(), 1);

    let mut everywhere = Cluster::new(&format!("{text} node2 started ha"));
    disk_fails(&mut everywhere, "a", false, 60_000);
    disk_fails(&mut everywhere, "b", false, 0);
    assert!(everywhere.actions().is_empty());
    assert_eq!(told(&everywhere, "a, b: storage pool shared fails on several nodes").len(), 1);
    // A damaged image says nothing of its pool.
    everywhere.add("vm b on node2 started ha disks-failed=node3");
    assert_eq!(everywhere.actions(), ["disks of a g3 r40 failed on node1"]);
}

#[test]
fn those_that_must_be_with_it_follow_a_vm_whose_disks_failed() {
    let mut cluster = Cluster::new(
        "node1 alive\nnode2 alive\nvm a on node2 started ha disks-failed=node1
         vm b on node1 started ha",
    );
    cluster.rules(&["together! a b"]);
    assert_eq!(cluster.actions(), ["migrate b g3 r40 node1 -> node2"]);
}

#[test]
fn power_fencing_that_would_fail_is_told_with_what_follows_from_it() {
    let mut cluster = Cluster::new(
        "node1 alive power\nnode2 alive power unguarded\nnode3 alive power\nnode4 alive
         node5 alive power witness\nvm a on node1 started ha",
    );
    let faults = |count: usize| (1..=count).map(|n| format!("fence_x at pdu{n}: no")).collect();
    let found = [
        ("node1", FencingCheck::Fails(faults(5))),
        ("node2", FencingCheck::Fails(faults(1))),
        ("node3", FencingCheck::InPart(faults(3))),
        // Its document names none any more.
        ("node4", FencingCheck::Fails(faults(1))),
        // Nobody would switch it off.
        ("node5", FencingCheck::Fails(faults(1))),
    ];
    cluster.observations.fencing =
        found.into_iter().map(|(node, check)| (id(node), check)).collect();
    let said = told(&cluster, "power fencing of");
    let expected = [
        "node1 would fail: fence_x at pdu1: no; fence_x at pdu2: no; fence_x at pdu3: no; and 2 more. If the \
         node stops responding, its HA VMs wait until",
        "node2 would fail: fence_x at pdu1: no. The node has no watchdog: if it stops responding, its HA VMs are not restarted",
        "node3 would partly fail: fence_x at pdu1: no; fence_x at pdu2: no; fence_x at pdu3: no. Another fencing level",
    ];
    assert_eq!(said.len(), expected.len(), "{said:?}");
    for (said, expected) in said.iter().zip(expected) {
        assert!(said.starts_with(&format!("power fencing of {expected}")), "{said}");
    }
    assert!(said[1].ends_with("`clusterctl node fence node2 --test`"), "{}", said[1]);
    assert!(cluster.actions().is_empty(), "nothing follows from it yet");
    cluster.observations.fencing = [(id("node1"), FencingCheck::Works)].into();
    assert!(told(&cluster, "power fencing of").is_empty());
}
