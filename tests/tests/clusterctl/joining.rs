//! A node that is alone in a cluster of its own joins another one, and brings its VMs.

use super::rig::{Node, can_run};

/// One with a disk that only its node has, started after `web`.
const DB: &str = "name = \"db\"\nmemory = \"64MiB\"\n[boot]\nkernel = \"shared/vmlinuz\"\n[[disks]]\nimage = \"own/db.raw\"\n[[nics]]\nnetwork = \"lan\"\n[ha]\nafter = [\"web\"]\n";

#[test]
fn the_only_member_of_a_cluster_brings_its_vms_into_another_one() {
    if !can_run("the_only_member_of_a_cluster_brings_its_vms_into_another_one") {
        return;
    }
    let (node, other) = (Node::with_vm(), Node::with_vm());
    let (own, disk) = (node.path("own"), node.write("db", &[7; 4096]));
    let (own, disk) = (own.to_str().unwrap(), disk.to_str().unwrap());
    let create = ["storage", "create", "own", "--kind", "local-dir", "--create", "--path", own];
    node.ctl(&create).good();
    let import = ["image", "import", disk, "--pool", "own", "--name", "db.raw", "--kind", "disk"];
    node.ctl(&import).good();
    node.ctl(&["network", "create", "lan", "--bridge", "hf-test"]).good();
    node.ctl(&["vm", "create", node.write("db.toml", DB.as_bytes()).to_str().unwrap()]).good();
    let show = |of: &Node, vm: &str| of.ctl(&["vm", "show", vm, "-o", "json"]).json();
    let status = |of: &Node| of.ctl(&["cluster", "status", "-o", "json"]).json();
    let (db, web, old) = (show(&node, "db"), show(&node, "web"), status(&node));

    let token = other.ctl(&["cluster", "token", "create"]).good();
    let join = ["cluster", "join", token.trim(), "--with-vms", "--node-name", "n2"];
    // Both have a pool and a VM of one name, which are not the same.
    node.ctl(&join).refused(4, &["pool `shared`", "VM `web` already exists", "the same token"]);
    assert_eq!(status(&node)["cluster_id"], old["cluster_id"]);
    assert_eq!((show(&node, "db"), show(&node, "web")), (db.clone(), web.clone()));

    other.ctl(&["vm", "delete", "web"]).good();
    other.ctl(&["storage", "delete", "shared"]).good();
    let joined = node.ctl(&join).good();
    assert!(joined.contains("with 2 VMs"), "{joined}");
    for before in [db, web] {
        let now = show(&other, before["name"].as_str().unwrap());
        let state = (now["node"].as_str(), now["phase"].as_str());
        assert_eq!(state, (Some("n2"), Some("stopped")), "{now}");
        assert_eq!((&now["id"], &now["document"]), (&before["id"], &before["document"]));
    }
    assert_eq!(status(&node)["cluster_id"], status(&other)["cluster_id"]);

    // What was given up is kept, and what has been made is not made twice.
    let kept = format!("before-join-{}", old["cluster_id"].as_str().unwrap());
    assert!(node.path("data").join(&kept).join("identity.json").is_file());
    assert!(node.path(&kept).join("vms/web.toml").is_file());
    node.ctl(&["cluster", "bring", &kept]).good();
}

#[test]
fn a_node_that_is_not_alone_brings_nothing() {
    if !can_run("a_node_that_is_not_alone_brings_nothing") {
        return;
    }
    let first = Node::first("");
    let second = first.join("n2");
    let join = ["cluster", "join", "any", "--with-vms"];
    second.ctl(&join).refused(4, &["one of 2 members", "clusterctl node drain n2"]);
    second.ctl(&join[..3]).refused(4, &["already belongs", "--with-vms"]);
    second.ctl(&["cluster", "status"]).good();
}
