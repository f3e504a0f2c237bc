//! What `vm start` comes to, of clusters in words.

use ha_manager::{Admission, Admitted, Disarm, admit, admit_memory};

use crate::common::{Cluster, id, name};

/// Where it starts and what is said of that, or why it does not.
fn start(cluster: &Cluster, vm: &str) -> (String, String) {
    let view = &cluster.state.vms[&name(vm)];
    let admitted = admit(&cluster.state, &cluster.observations, &cluster.policy, &name(vm), view);
    match admitted {
        Ok(Admitted { to, warning }) => (format!("node{to}"), warning.unwrap_or_default()),
        Err(denied) => (String::new(), denied.to_string()),
    }
}

fn on(node: &str) -> (String, String) {
    (node.to_owned(), String::new())
}

#[test]
fn a_start_that_takes_the_reserve_is_told_or_refused() {
    let mut cluster = Cluster::new(
        "node1 alive\nnode2 alive\nnode3 alive
         vm a on node1 started ha 600MiB\nvm b on node2 started ha 600MiB
         vm c on node3 stopped down ha 600MiB\nvm plain on node3 stopped down 600MiB",
    );
    let short = "the loss of node1 would leave no place for a";
    assert_eq!(start(&cluster, "c"), ("node3".to_owned(), short.to_owned()));
    cluster.policy.admission = Admission::Refuse;
    assert_eq!(
        start(&cluster, "c"),
        (String::new(), format!("is not started: afterwards, {short}"))
    );
    // Neither does a VM without HA count, nor one that HA would not recover.
    assert_eq!(start(&cluster, "plain"), on("node3"));
    cluster.state.disarmed = Some(Disarm::Freeze);
    assert_eq!(start(&cluster, "c"), on("node3"));
    cluster.state.disarmed = None;
    cluster.policy.reserve = 0;
    assert_eq!(start(&cluster, "c"), on("node3"));
}

#[test]
fn a_vm_starts_where_it_was_or_where_the_policy_wants_it() {
    let mut cluster = Cluster::new(
        "node1 alive\nnode2 alive\nnode3 alive
         vm a on node1 started ha\nvm b on node2 started ha
         vm c on node1 error ha failed=2 disks-failed=node1\nvm plain on node1 stopped down",
    );
    assert_eq!(start(&cluster, "c"), on("node1"), "who asks begins anew");
    cluster.policy.rebalance_on_start = true;
    assert_eq!(start(&cluster, "c"), on("node3"));
    assert_eq!(start(&cluster, "plain"), on("node1"));
    cluster.policy.rebalance_on_start = false;
    cluster.rules(&["nodes c @ node2"]);
    assert_eq!(start(&cluster, "c"), on("node2"), "which it prefers");
    cluster.state.nodes.remove(&id("node1"));
    assert_eq!(start(&cluster, "plain"), on("node3"));
}

#[test]
fn files_that_are_on_one_node_alone_are_named() {
    let cluster = Cluster::new("node1 alive drained\nnode2 alive\nvm a on node1 stopped ha local");
    let (_, why) = start(&cluster, "a");
    assert!(why.starts_with("cannot start on node1, where its files are: the node is dr"), "{why}");
}

#[test]
fn a_running_vm_grows_into_what_is_free_and_not_into_the_reserve() {
    let mut cluster = Cluster::new(
        "node1 alive\nnode2 alive\nnode3 alive
         vm a on node1 started ha 300MiB\nvm b on node2 started ha 300MiB
         vm c on node3 started ha 300MiB\nvm plain on node1 started 300MiB",
    );
    let grow = |cluster: &Cluster, vm: &str, mib: u64| {
        let (state, observations) = (&cluster.state, &cluster.observations);
        let vms = [(&name(vm), mib << 20)];
        let admitted = admit_memory(state, observations, &cluster.policy, &vms);
        admitted.map(Option::unwrap_or_default).map_err(|denied| denied.to_string())
    };
    // 1024 MiB a node, and 48 beside the memory of each guest.
    assert_eq!(grow(&cluster, "a", 600), Ok(String::new()));
    let full = "400 MiB more are needed, and node1 has 328 MiB left for VMs";
    assert_eq!(grow(&cluster, "a", 700), Err(full.to_owned()));
    let short = "the loss of node2 would leave no place for b";
    assert_eq!(grow(&cluster, "b", 900), Ok(short.to_owned()));
    cluster.policy.admission = Admission::Refuse;
    assert_eq!(grow(&cluster, "b", 900), Err(format!("afterwards, {short}")));
    assert_eq!(grow(&cluster, "b", 200), Ok(String::new()));
    assert_eq!(grow(&cluster, "plain", 600), Ok(String::new()), "nobody starts it elsewhere");
}
