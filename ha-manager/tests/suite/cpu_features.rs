//! A VM that requires CPU features runs only on the nodes that have them.

use std::collections::BTreeSet;
use std::sync::Arc;

use ha_manager::reserve::loss;
use ha_manager::{Denied, Rules, admit, check_stopped, check_target, place_stopped};
use proto_types::record::CpuidRecord;
use proto_types::{CpuFeatures, CpuModel};

use crate::common::{Cluster, id, name};

/// node3 has the least memory and the last name, so it is chosen only for lack of another node.
const OTHERS: &str = "node2 alive 4096MiB\nnode3 alive 1024MiB";

/// `vm` needs x86-64-v3. node2 lacks AVX2 and BMI2, and the other nodes have every feature.
fn with_old_node2(text: &str, vm: &str, rules: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(text);
    for (node, view) in &mut cluster.state.nodes {
        let all = u32::MAX;
        let ebx = if *node == id("node2") { !(1 << 5 | 1 << 8) } else { all };
        let leaf = |leaf, subleaf| CpuidRecord { leaf, subleaf, eax: all, ebx, ecx: all, edx: all };
        view.record.cpuid = vec![leaf(1, None), leaf(7, Some(0)), leaf(0x8000_0001, None)];
    }
    cluster.rules(rules);
    let needs = [(name(vm), CpuModel::V3.features())];
    cluster.state.rules = Arc::new(Rules::clone(&cluster.state.rules).with_cpu_features(needs));
    cluster
}

#[test]
fn a_stopped_vm_can_belong_to_any_node_and_starts_on_one_with_its_level() {
    let cluster = with_old_node2(&format!("{OTHERS}\nvm a on node2 stopped down"), "a", &[]);
    let Cluster { state, observations, policy, .. } = &cluster;
    let (a, vm) = (name("a"), &state.vms[&name("a")]);
    assert_eq!(check_stopped(state, observations, policy, &a, vm, id("node2")), Ok(()));
    assert_eq!(place_stopped(state, observations, policy, &a, vm), Ok(id("node3")));
    assert_eq!(admit(state, observations, policy, &a, vm).unwrap().to, id("node3"));
}

#[test]
fn a_failover_skips_the_old_node_and_says_why() {
    let vms = "vm a on node1 recovering ha\nvm b on node1 recovering ha";
    let cluster = with_old_node2(&format!("node1 dead fenced\n{OTHERS}\n{vms}"), "a", &[]);
    assert_eq!(cluster.actions(), ["start a g3 r40 on node3", "start b g3 r40 on node2"]);

    let cluster = with_old_node2(&format!("node1 dead fenced\nnode2 alive\n{vms}"), "a", &[]);
    let mut actions = cluster.actions();
    actions.sort();
    assert_eq!(actions[0], "start b g3 r40 on node2");
    let reason = "node2: the node's CPU lacks features that the VM requires: avx2, bmi2";
    assert!(actions[1].starts_with("unplaceable a ") && actions[1].contains(reason), "{actions:?}");
}

#[test]
fn a_vm_migrates_only_among_the_nodes_with_its_level() {
    let vm = "vm a on node1 started ha home=node1";
    let cluster = with_old_node2(&format!("node1 alive drained\n{OTHERS}\n{vm}"), "a", &[]);
    assert_eq!(cluster.actions(), ["migrate a g3 r40 node1 -> node3"]);
    let (Cluster { state, observations, policy, .. }, a) = (&cluster, name("a"));
    let by_hand = check_target(state, observations, policy, &a, &state.vms[&a], id("node2"));
    assert_eq!(by_hand, Err(Denied::NoCpuFeatures(CpuFeatures::of(["avx2", "bmi2"]))));

    // A restart would not help.
    let cluster = with_old_node2(&format!("node1 alive drained\nnode2 alive\n{vm}"), "a", &[]);
    assert_eq!(cluster.actions(), [""; 0]);
}

#[test]
fn a_bundle_starts_where_all_of_it_can_run() {
    let vms = "vm a on node1 recovering ha\nvm b on node1 recovering ha";
    let text = format!("node1 dead fenced\n{OTHERS}\n{vms}");
    let cluster = with_old_node2(&text, "b", &["together! a b"]);
    assert_eq!(cluster.actions(), ["start a g3 r40 on node3", "start b g3 r40 on node3"]);
}

#[test]
fn the_reserve_counts_only_nodes_with_the_level() {
    let text = format!("node1 alive\n{OTHERS}\nvm a on node1 started ha");
    let Cluster { state, observations, policy, .. } = &with_old_node2(&text, "a", &[]);
    let stranded = |lost: BTreeSet<_>| loss(state, observations, policy, &lost).unplaceable;
    assert!(stranded([id("node1")].into()).is_empty());
    assert_eq!(stranded([id("node1"), id("node3")].into()), [name("a")]);
}
