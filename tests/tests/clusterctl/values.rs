//! Values as people write them, from the command line to the stored document.

use super::rig::{Node, WEB, can_run};

#[test]
fn ordinary_values_are_read_or_refused_with_their_cause() {
    if !can_run("ordinary_values_are_read_or_refused_with_their_cause") {
        return;
    }
    let node = Node::with_vm();
    let set = |keys: &[&str]| node.ctl(&[&["config", "set", "vms/web"][..], keys].concat());
    let apply = |content: &[u8]| {
        node.write("db.toml", content);
        node.ctl(&["config", "apply", "-f", "db.toml"])
    };
    let db = WEB.replace("\"web\"", "\"db\"");

    set(&["memory=0.125G"]).good();
    assert_eq!(node.ctl(&["vm", "show", "web", "-o", "json"]).json()["memory_bytes"], 128 << 20);
    set(&["memory=2GB"]).refused(2, &["GB is ambiguous", "2GiB"]);
    set(&["memory=2048"]).refused(2, &["read as bytes; did you mean 2048MiB?"]);
    set(&["disks[+].image=shared/web.raw", "disks[0].size=20480"])
        .refused(2, &["read as bytes; did you mean 20480MiB?"]);
    set(&["cloud_init.ssh_keys=~/.ssh/id_ed25519.pub"]).refused(2, &["is a file name"]);
    set(&["cloud_init.ssh_keys=[\"ssh-ed25519 AAAAC3Nz ann\\n\"]"]).good();

    apply(db.replace("\"64MiB\"", "2GiB").as_bytes()).refused(2, &["db.toml:4:", "memory = 2GiB"]);

    node.ctl(&["config", "set", "networks", "networks.lan.bridge=hf-e2e"]).good();
    set(&["nics[+].network=lan", "nics[0].mac=BC-24-11-AA-BB-CC"]).good();
    let twin = format!("{db}[[nics]]\nnetwork = \"lan\"\nmac = \"bc:24:11:aa:bb:cc\"\n");
    let refused = apply(twin.as_bytes());
    assert_ne!(refused.exit, Some(0), "{refused:?}");
    assert!(refused.stderr.contains("VM `web` also has MAC address"), "{refused:?}");

    let utf16: Vec<u8> =
        format!("\u{feff}{db}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    apply(&utf16).good();
    assert_eq!(node.get("vms/db"), db);
}
