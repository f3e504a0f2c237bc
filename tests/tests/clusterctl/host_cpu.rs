//! VMs with `cpu = "host"`, a CPU level or CPU flags, among nodes that have the same CPU.

use super::machines::Machines;

#[test]
fn a_vm_with_the_host_cpu_migrates_live_by_hand_and_in_a_drain() {
    let Some(machines) = Machines::up() else { return };
    machines.create("web", "n1", "64MiB", "");
    machines.ctl("vm set web cpu=host").good();
    machines.ctl("vm start web").good();
    machines.ctl("vm migrate web n2").good();
    a_level_and_flags_apply(&machines);
    machines.ctl("node drain n2").good();
    machines.wait_runs("web", |node| node != "n2");
    let events = machines.events("web");
    assert!(events.contains("migrated from n2 to"), "{events}");
}

/// Part of the test above, to share its nodes.
fn a_level_and_flags_apply(machines: &Machines) {
    machines.create("db", "n1", "64MiB", "");
    // Only Xeon Phi has this feature.
    machines.ctl("vm set db --cpu x86-64-v2 --cpu-flags +avx512_4fmaps").good();
    machines.ctl("vm start db").refused(4, &["n3: the node's CPU lacks", "avx512_4fmaps"]);

    // The CPU of an emulated node has no level.
    machines.ctl("vm set db --cpu baseline --cpu-flags +cx16,-popcnt").good();
    machines.ctl("vm start db").good();
    let target = if machines.wait_runs("db", |_| true) == "n3" { "n1" } else { "n3" };
    machines.ctl(&format!("vm migrate db {target}")).good();
    let launch = std::fs::read(machines.node(target).path("run/vms/db/launch.json")).unwrap();
    let launch: serde_json::Value = serde_json::from_slice(&launch).unwrap();
    let leaves = launch["launch"]["cpuid"].as_array().unwrap();
    let ecx = leaves.iter().find(|leaf| leaf["function"] == 1).unwrap()["ecx"].as_u64().unwrap();
    let (cx16, popcnt) = (1_u64 << 13, 1_u64 << 23);
    assert_eq!(ecx & (cx16 | popcnt), cx16);
}
