//! A cluster whose nodes have no IPv4 address, not even on loopback.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sched::{CloneFlags, unshare};

use super::machines::{NAMESPACES, run};
use super::rig::{Node, Ran, wait};

const PREFIX: &str = "fd68:6600::";

/// A node with the default listen addresses, and `line` in its configuration.
fn node(number: u8, router: &str, line: String) -> Node {
    let router = router.to_owned();
    let within = move |folder: PathBuf| {
        let file = folder.join("agent.toml");
        let text = fs::read_to_string(&file).unwrap();
        let kept: Vec<&str> = text.lines().filter(|it| !it.contains("listen = ")).collect();
        fs::write(&file, format!("{line}\n{}\n", kept.join("\n"))).unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", NAMESPACES, "sh", include_str!("ipv6.sh"), "ipv6.sh"]);
        command.arg(format!("{PREFIX}{number}")).arg(&router);
        command
    };
    Node::within(&format!("n{number}"), "[::1]", "", Some(Box::new(within)))
}

fn ctl(node: &Node, line: &str) -> Ran {
    node.ctl(&line.split(' ').collect::<Vec<_>>())
}

#[test]
fn an_ipv6_only_cluster_forms_and_migrates() {
    if !nix::unistd::geteuid().is_root() || !Path::new("/dev/kvm").exists() {
        return tests::skip::this_test("needs root and /dev/kvm");
    }
    unshare(CloneFlags::CLONE_NEWNET).unwrap();
    let switch = format!("{PREFIX}fe");
    run(&["ip", "link", "set", "lo", "up"]);
    run(&["ip", "link", "add", "switch", "address", "02:00:00:00:00:fe", "type", "bridge"]);
    run(&["ip", "link", "set", "switch", "up"]);
    run(&["ip", "address", "add", &format!("{switch}/64"), "dev", "switch", "nodad"]);

    // The three ways in which a node learns its address.
    let n1 = node(1, "none", format!("advertise = \"[{PREFIX}1]:7400\""));
    let n2 = node(2, "none", format!("listen = \"[{PREFIX}2]:7400\""));
    let n3 = node(3, &switch, String::new());
    n1.form("idle.bin", "firmware", &tests::guest::idle_firmware());
    n1.admit(&n2);
    n2.admit(&n3);
    wait("all nodes are online", || {
        ctl(&n1, "node list -o json").stdout.matches("\"online\"").count() == 3
    });
    let listed = ctl(&n1, "node list -o json").good();
    for number in 1..=3 {
        assert!(listed.contains(&format!("\"[{PREFIX}{number}]:7400\"")), "{listed}");
    }

    let document =
        "name = \"web\"\ncpus = 2\nmemory = \"64MiB\"\n[boot]\nfirmware = \"shared/idle.bin\"\n";
    n1.write("vm.toml", document.as_bytes());
    ctl(&n1, "vm create vm.toml --node n1").good();
    ctl(&n1, "vm start web").good();

    // From here on clusterctl connects over TCP, to the addresses that the cluster has told it.
    ctl(&n1, "context create-admin remote --client-name ann").good();
    let remote = |line: &str| {
        let mut command = n1.command();
        command.env_remove("HOLDFAST_SOCKET").env("HOLDFAST_CONTEXT", "remote");
        super::rig::ran(command.args(line.split(' ')))
    };
    for target in ["n2", "n3", "n1"] {
        let checks = remote(&format!("vm migrate web {target} --dry-run")).good();
        assert!(checks.contains("KVM accepts the vCPU state"), "{checks}");
        remote(&format!("vm migrate web {target}")).good();
        let vm = remote("vm show web -o json").json();
        assert_eq!((vm["node"].as_str(), vm["phase"].as_str()), (Some(target), Some("started")));
    }
}
