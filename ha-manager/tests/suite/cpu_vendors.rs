//! Placement in a cluster whose nodes have CPUs of different vendors or models.

use std::sync::Arc;

use ha_manager::rules::Kind;
use ha_manager::{Attempts, Denied, HostCpus, Rule, Rules, check_target, place};
use proto_types::record::CpuidRecord;

use crate::common::{Cluster, id, name};

/// node1 and node3 have Intel CPUs, node2 has an AMD CPU.
fn mixed(text: &str) -> Cluster {
    let mut cluster = Cluster::new(text);
    let (intel, amd) = ([b"Genu", b"ineI", b"ntel"], [b"Auth", b"enti", b"cAMD"]);
    for (node, vendor) in [("node1", intel), ("node2", amd), ("node3", intel)] {
        let [ebx, edx, ecx] = vendor.map(|part| u32::from_le_bytes(*part));
        let leaf = CpuidRecord { leaf: 0, subleaf: None, eax: 0x10, ebx, ecx, edx };
        cluster.state.nodes.get_mut(&id(node)).unwrap().record.cpuid = vec![leaf];
    }
    cluster
}

#[test]
fn only_a_live_migration_is_limited_to_the_same_vendor() {
    let cluster = mixed(
        "node1 alive\nnode2 alive\nnode3 alive\nvm runs on node1 started\nvm off on node1 stopped",
    );
    let Cluster { state, observations, policy, .. } = &cluster;
    let to_amd = |vm| {
        check_target(state, observations, policy, &name(vm), &state.vms[&name(vm)], id("node2"))
    };
    assert_eq!(to_amd("runs"), Err(Denied::OtherVendor));
    assert_eq!(to_amd("off"), Ok(()));
    let runs = name("runs");
    assert_eq!(place(state, observations, policy, &runs, &state.vms[&runs], true), Ok(id("node3")));
}

#[test]
fn a_drain_migrates_within_the_vendor_and_else_restarts_only_ha_vms() {
    let vms = "vm a on node1 started ha home=node1\nvm b on node1 started";
    let cluster = mixed(&format!("node1 alive drained\nnode2 alive\nnode3 alive\n{vms}"));
    let live = ["migrate a g3 r40 node1 -> node3", "migrate b g3 r40 node1 -> node3"];
    assert_eq!(cluster.actions(), live);

    let cluster = mixed(&format!("node1 alive drained\nnode2 alive\nnode3 alive drained\n{vms}"));
    assert_eq!(cluster.actions(), ["relocate a g3 r40 node1 -> node2"]);
}

#[test]
fn a_drain_migrates_a_host_cpu_where_it_can_and_else_restarts_only_ha_vms() {
    let with_node3 = |node3: &str| {
        let vms = "vm a on node1 started ha home=node1\nvm b on node1 started";
        let mut cluster =
            Cluster::new(&format!("node1 alive drained\nnode2 alive\nnode3 {node3}\n{vms}"));
        cluster.state.rules = Arc::new(Rules::default().with_host_cpus(HostCpus {
            vms: [name("a"), name("b")].into(),
            models: [(id("node1"), 1), (id("node2"), 0), (id("node3"), 1)].into(),
            compatible: [(0, 0), (0, 1), (1, 1)].into(),
        }));
        cluster
    };
    let mut cluster = with_node3("alive");
    let live = ["migrate a g3 r40 node1 -> node3", "migrate b g3 r40 node1 -> node3"];
    assert_eq!(cluster.actions(), live);
    assert_eq!(with_node3("alive drained").actions(), ["relocate a g3 r40 node1 -> node2"]);

    let (Cluster { state, observations, policy, .. }, a) = (&cluster, name("a"));
    let by_hand = check_target(state, observations, policy, &a, &state.vms[&a], id("node2"));
    assert_eq!(by_hand, Err(Denied::OtherVendor));

    cluster.observations.failed_migrations.insert(a, Attempts { failures: 3, last_ms: 0 });
    cluster.now.boottime_ms = 3_600_000;
    assert!(cluster.actions().iter().any(|it| it == "relocate a g3 r40 node1 -> node3"));
}

#[test]
fn a_vm_goes_only_where_the_host_cpu_of_its_bundle_can_follow() {
    let vms = "vm a on node1 started ha home=node1\nvm b on node1 started ha home=node1";
    let mut cluster =
        Cluster::new(&format!("node1 alive drained\nnode2 alive\nnode3 alive\n{vms}"));
    let resources = vec![name("a"), name("b")];
    let rule = Rule { name: None, kind: Kind::Affinity, resources, nodes: [].into(), strict: true };
    cluster.state.rules = Arc::new(Rules::unchecked(vec![rule]).with_host_cpus(HostCpus {
        vms: [name("b")].into(),
        models: [(id("node1"), 0), (id("node3"), 0)].into(),
        compatible: [(0, 0)].into(),
    }));
    assert_eq!(cluster.actions()[0], "migrate a g3 r40 node1 -> node3");
    let (Cluster { state, observations, policy, .. }, a) = (&cluster, name("a"));
    let unforced = check_target(state, observations, policy, &a, &state.vms[&a], id("node2"));
    assert_eq!(unforced, Err(Denied::OtherVendor));
}
