//! The backup repository and the JSON output of release 0.2.0; see `tests/golden/README.md`.

#[path = "../../golden/archive.rs"]
mod archive;

use std::fs;

use serde_json::Value;

use super::rig::{Node, Ran, can_run};

fn ctl(node: &Node, line: &str) -> Ran {
    node.ctl(&line.split(' ').collect::<Vec<_>>())
}

#[test]
fn golden_repository_is_listed_and_restored_in_another_cluster() {
    if !can_run("golden_repository_is_listed_and_restored_in_another_cluster") {
        return;
    }
    // The VM's network gets a bridge.
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
    super::machines::run(&["ip", "link", "set", "lo", "up"]);
    let (golden, node) = (archive::unpack("8b4ac98"), Node::first(""));
    let at = golden.path().display();
    ctl(
        &node,
        &format!("backup repo create nas --url {at}/repository --password-file {at}/password"),
    )
    .good();
    let read = |path: &str| fs::read(golden.path().join(path)).unwrap();
    let then: Value = serde_json::from_slice(&read("backups.json")).unwrap();
    let now = ctl(&node, "backup list --repo nas -o json").json();
    let (then, now) = (then["backups"].as_array().unwrap(), now["backups"].as_array().unwrap());
    assert_eq!(now.len(), then.len());
    for (then, now) in then.iter().zip(now) {
        for (field, value) in then.as_object().unwrap() {
            assert_eq!(&now[field], value, "{field}");
        }
    }

    ctl(&node, "network create lan --bridge golden0").good();
    ctl(&node, "backup restore win --repo nas").good();
    let restored = |image: &str| fs::read(node.path("shared").join(image)).unwrap();
    assert!(restored("win.raw") == archive::written_disk());
    for image in ["sata.raw", "scsi.raw", "q35.bin"] {
        assert!(restored(image) == read(&format!("pool/{image}")), "{image}");
    }
    assert!(node.get("vms/win").contains("e1000"));
    assert!(node.get("firewall/vms/win.toml").contains("443"));
}

/// The output that is no protobuf message. The lists are frozen; see docs/reference/compatibility.md.
#[test]
fn commands_print_the_released_fields() {
    if !can_run("commands_print_the_released_fields") {
        return;
    }
    let node = Node::first("");
    node.write("web.raw", &[7; 4096]);
    node.write(
        "web.toml",
        b"name = 'web'\nmemory = '64MiB'\ndisks = [{ image = 'shared/web.raw' }]",
    );
    ctl(&node, "image import web.raw --pool shared --kind disk").good();
    ctl(&node, "vm create web.toml").good();
    let realm = "realm create corp --kind ldap --server ldaps://127.0.0.1 --base-dn dc=test";
    ctl(&node, realm).good();
    for (line, at, fields) in [
        ("top", "", "nodes vms more_vms"),
        ("top", "/nodes/0", "name state cpus memory_bytes usage"),
        ("realm list", "/realms/0", "name kind servers base_dn problem"),
        ("realm delete corp", "", "name"),
        ("vm stop --all", "/results/0", "vm state task_id"),
        ("vm export web web.ova", "", "vm file size_bytes"),
        ("vm show absent", "/error", "reason message cause remedy"),
    ] {
        let ran = ctl(&node, &format!("{line} -o json"));
        let printed: Value = serde_json::from_str(&ran.stdout).expect(line);
        for field in fields.split(' ') {
            assert!(
                printed.pointer(&format!("{at}/{field}")).is_some(),
                "{line}: {field}: {ran:?}"
            );
        }
    }
}
