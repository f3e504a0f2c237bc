//! What the loss of nodes would mean, of clusters in words.

use std::collections::BTreeSet;

use ha_manager::reserve::{loss, shortfall};

use crate::common::{Cluster, id, name};

/// The VMs that would be left without a place, and for which nodes.
fn left(cluster: &Cluster, failures: usize) -> Option<String> {
    let found = shortfall(&cluster.state, &cluster.observations, &cluster.policy, failures);
    found.map(|(lost, left)| {
        let lost: Vec<String> = lost.iter().map(|node| format!("node{node}")).collect();
        let left: Vec<String> = left.iter().map(ToString::to_string).collect();
        format!("{}: {}", lost.join(" "), left.join(" "))
    })
}

#[test]
fn a_vm_that_does_not_answer_yet_is_no_shortage() {
    for db in ["ha", ""] {
        for phase in ["started", "starting"] {
            let cluster = Cluster::new(&format!(
                "node1 alive\nnode2 alive\nnode3 alive
                 vm db on node2 {phase} unready {db}\nvm web on node1 started ha after=db"
            ));
            assert_eq!(left(&cluster, 1), None);
        }
    }
}

#[test]
fn an_empty_node_that_is_lost_as_well_takes_room_away() {
    let cluster = Cluster::new(
        "node1 alive 1024MiB\nnode2 alive 1024MiB\nnode3 alive 512MiB\nnode4 alive witness
         vm a on node1 started ha\nvm b on node1 started ha",
    );
    assert_eq!(left(&cluster, 1), None);
    assert_eq!(left(&cluster, 2), Some("node1 node2: b".to_owned()));
}

#[test]
fn nothing_is_lost_with_a_vm_that_has_no_place_but_that_vm() {
    let cluster = Cluster::new(
        "node1 alive\nnode2 alive 400MiB
         vm db on node1 started ha 512MiB\nvm web on node1 started ha after=db
         vm plain on node1 started\nvm left on node1 started ha ignored\nvm off on node1 stopped down",
    );
    let lost = BTreeSet::from([id("node1")]);
    let loss = loss(&cluster.state, &cluster.observations, &cluster.policy, &lost);
    assert_eq!((loss.unplaceable, loss.restart), (vec![name("db")], vec![name("web")]));
    assert_eq!(loss.wait, ["left", "plain"].map(name));
}
