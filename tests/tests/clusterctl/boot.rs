//! Agents that start before KVM or the network, and machines that shut down.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use nix::sys::signal::{Signal, kill};

use super::machines::Machines;
use super::rig::{Node, can_run, wait};

/// A flat firmware that enables the ACPI power button, prints `+`, and powers off when it is pressed.
fn acpi_firmware() -> Vec<u8> {
    #[rustfmt::skip]
    let code = [
        0xba, 0x02, 0x06, 0xb8, 0x00, 0x01, 0xef, // PM1 enable = power button
        0xba, 0xf8, 0x03, 0xb0, b'+', 0xee,       // to the serial port
        0xba, 0x00, 0x06, 0xed, 0xf6, 0xc4, 0x01, 0x74, 0xfa, // poll PM1 status
        0xba, 0x04, 0x06, 0xb8, 0x00, 0x34, 0xef, // PM1 control = enter S5
        0xf4,
    ];
    let mut image = vec![0xf4; 64 << 10];
    image[..code.len()].copy_from_slice(&code);
    // The reset vector: a near jump to the start of the image.
    image[0xfff0..0xfff3].copy_from_slice(&[0xe9, 0x0d, 0x00]);
    image
}

fn log(node: &Node) -> String {
    std::fs::read_to_string(node.path("log")).unwrap()
}

/// Starts a VM without HA on n3. `acpi`: its guest obeys the power button.
pub(crate) fn start_plain(machines: &Machines, name: &str, acpi: bool) {
    let n1 = machines.node("n1");
    let firmware = if acpi { acpi_firmware() } else { tests::guest::idle_firmware() };
    n1.write(name, &firmware);
    machines.ctl(&format!("image import {name} --pool shared --kind firmware")).good();
    let document = format!(
        "name = \"{name}\"\ncpus = 1\nmemory = \"64MiB\"\n[boot]\nfirmware = \"shared/{name}\"\n"
    );
    n1.write("vm.toml", document.as_bytes());
    machines.ctl("vm create vm.toml --node n3").good();
    machines.ctl(&format!("vm start {name}")).good();
    machines.wait_runs(name, |node| node == "n3");
}

/// Sends SIGTERM to the agent of `vm` on n3 while a mock systemd has these jobs, and waits for its end.
fn terminate_n3(machines: &mut Machines, vm: &str, jobs: &str) {
    std::fs::create_dir_all(machines.path_on("n3", Path::new("/run/systemd/system"))).unwrap();
    let script = format!("#!/bin/sh\necho '{jobs}'\n");
    let systemctl = machines.node("n3").write("bin/systemctl", script.as_bytes());
    std::fs::set_permissions(systemctl, std::fs::Permissions::from_mode(0o755)).unwrap();
    kill(Machines::agent_of(machines.processes(vm)[0].1), Signal::SIGTERM).unwrap();
    machines.wait_off("n3");
}

const REBOOT: &str = "7 reboot.target start waiting\n8 holdfast-node-agent.service stop running";

#[test]
fn the_leader_reboots_and_its_guests_shut_down_and_return() {
    let Some(mut machines) = Machines::up() else { return };
    start_plain(&machines, "plain", true);
    machines.start("moves", "n3", "");
    machines.start("bystander", "n2", "");
    let bystander = machines.processes("bystander");
    wait("n3 leads", || machines.ctl("cluster transfer-leader n3").exit == Some(0));

    terminate_n3(&mut machines, "plain", REBOOT);
    let log = log(machines.node("n3"));
    let at = |words: &str| log.rfind(words).unwrap_or_else(|| panic!("no `{words}`"));
    assert!(at("transferring leadership") < at("shutting down plain"));
    assert!(at("shutting down plain") < at("the guest powered off"));
    assert_eq!(machines.vm("plain").requested, "started");
    machines.wait_runs("moves", |node| node != "n3");

    machines.power_on("n3");
    machines.wait_runs("plain", |node| node == "n3");
    assert_eq!(machines.processes("bystander"), bystander);
    let events = machines.events("n3");
    assert!(!events.contains("fenced"), "{events}");
}

#[test]
fn guests_shut_down_without_a_quorum_and_a_deaf_one_is_stopped() {
    let Some(mut machines) = Machines::up() else { return };
    let config = std::fs::read_to_string(machines.node("n3").path("agent.toml")).unwrap();
    let config = format!("{config}[timing]\nguest_shutdown_ms = 3000\n");
    machines.node("n3").write("agent.toml", config.as_bytes());
    machines.go_down("reboot", "n3");
    machines.power_on("n3");
    start_plain(&machines, "plain", true);
    start_plain(&machines, "deaf", false);

    let others = ["n1", "n2"].map(|node| machines.node(node).pid());
    let others = others.map(|pid| format!("nsenter --net --target {pid} ip link set eth0"));
    others.iter().for_each(|ip| shell(&format!("{ip} down")));
    terminate_n3(&mut machines, "plain", REBOOT);
    let log = log(machines.node("n3"));
    assert!(log.contains("plain was shut down") && log.contains("the guest powered off"));
    assert!(log.contains("deaf did not power off in time and was stopped"));

    others.iter().for_each(|ip| shell(&format!("{ip} up")));
    machines.power_on("n3");
    for vm in ["plain", "deaf"] {
        machines.wait_runs(vm, |node| node == "n3");
    }
}

#[test]
fn a_stopped_agent_hands_over_its_ha_vms_and_shuts_no_guest_down() {
    let Some(mut machines) = Machines::up() else { return };
    start_plain(&machines, "plain", true);
    machines.start("moves", "n3", "");
    terminate_n3(&mut machines, "plain", "8 holdfast-node-agent.service stop running");
    let log = log(machines.node("n3"));
    assert!(log.contains("no HA VM is here any more") && !log.contains("shutting down plain"));
    machines.wait_runs("moves", |node| node != "n3");
}

#[test]
fn guests_reboot_and_follow_their_startup_settings_when_the_node_boots() {
    let Some(mut machines) = Machines::up() else { return };
    for vm in ["a-last", "manual", "z-first"] {
        start_plain(&machines, vm, true);
    }
    // A guest that has not enabled its power button yet would miss the press.
    wait("the guest is up", || machines.ctl("vm log a-last").stdout.contains('+'));
    let process = machines.processes("a-last");
    machines.ctl("vm reboot a-last").good();
    machines.wait_runs("a-last", |node| node == "n3");
    assert_ne!(machines.processes("a-last"), process);
    machines.ctl("vm rename a-last other").refused(4, &["stop it first"]);

    machines.ctl("vm set a-last startup.order=2").good();
    machines.ctl("vm set manual startup.on_boot=false").good();
    machines.ctl("vm set z-first startup.on_boot=true startup.order=1 startup.delay=1h").good();
    machines.ctl("vm stop z-first").good();
    machines.cut_power("n3");
    machines.power_on("n3");
    machines.wait_runs("z-first", |node| node == "n3");
    let manual = machines.vm("manual");
    assert_eq!((manual.phase.as_str(), manual.requested.as_str()), ("stopped", "stopped"));
    // A user's start does not wait for the delay; the next VM in the order does.
    machines.ctl("vm start manual").good();
    assert_eq!(machines.processes("a-last"), []);

    machines.ctl("vm set z-first --unset startup.delay").good();
    machines.cut_power("n3");
    machines.power_on("n3");
    for vm in ["z-first", "a-last"] {
        machines.wait_runs(vm, |node| node == "n3");
    }
}

fn shell(line: &str) {
    assert!(Command::new("sh").args(["-ec", line]).status().unwrap().success(), "{line}");
}

/// Runs a shell script in the mount and network namespaces of an agent.
fn inside(node: &Node, script: &str) {
    shell(&format!("nsenter --mount --net --target {} sh -ec '{script}'", node.pid()));
}

/// An agent with a network and mounts of its own, which starts after `setup`, without `modprobe`.
fn isolated(address: &str, setup: &str) -> Node {
    let script = format!("ip link set lo up; {setup}; PATH=/nonexistent exec \"$@\"");
    let within = move |_| {
        let mut command = Command::new("unshare");
        command.args(["--net", "--mount", "sh", "-ec", &script, "sh"]);
        command
    };
    Node::within("n1", address, "", Some(Box::new(within)))
}

fn shown(node: &Node, field: &str) -> String {
    let show = node.ctl(&["node", "show", "n1", "-o", "json"]);
    let show: serde_json::Value = serde_json::from_str(&show.stdout).unwrap_or_default();
    show[field].as_str().unwrap_or_default().to_owned()
}

#[test]
fn kvm_is_published_when_it_becomes_usable() {
    if !nix::unistd::geteuid().is_root() || !Path::new("/dev/kvm").exists() {
        return tests::skip::this_test("needs root and /dev/kvm");
    }
    let node = isolated("127.0.0.1", "mount --bind /dev/null /dev/kvm");
    let check = node.ctl(&["node", "check"]);
    assert_eq!(check.exit, Some(1), "{check:?}");
    assert!(check.stdout.contains("/dev/kvm is not a KVM device"), "{check:?}");
    node.ctl(&["cluster", "init", "--name", "test"]).good();
    wait("the node reports no KVM", || shown(&node, "kvm") == "none");

    inside(&node, "umount /dev/kvm");
    let begin = std::time::Instant::now();
    wait("the node reports KVM", || ["svm", "vmx", "pvm"].contains(&shown(&node, "kvm").as_str()));
    assert!(begin.elapsed().as_secs() < 15, "it waited for the periodic refresh of its record");
}

const NETWORK_UP: &str = "ip link add eth0 type veth peer name cable; ip link set cable up; \
    ip address add 192.0.2.7/24 dev eth0; ip link set eth0 up; ip route add default dev eth0";

#[test]
fn the_address_follows_a_late_network_and_is_kept_over_a_reboot() {
    if !can_run("the_address_follows_a_late_network_and_is_kept_over_a_reboot") {
        return;
    }
    let mut node = isolated("0.0.0.0", "true");
    node.ctl(&["cluster", "init", "--name", "test"]).good();
    assert!(shown(&node, "api_address").starts_with("127.0.0.1:"));
    inside(&node, NETWORK_UP);
    wait("it advertises its address", || shown(&node, "api_address").starts_with("192.0.2.7:"));

    // The next start is again without a network.
    node.kill();
    node.start_again();
    assert!(log(&node).contains("no default route: advertising 192.0.2.7:"));

    // So is this one, which listens on that address alone.
    let config = std::fs::read_to_string(node.path("agent.toml")).unwrap();
    node.write("agent.toml", config.replace("0.0.0.0", "192.0.2.7").as_bytes());
    node.kill();
    node.start_again();
    let address = shown(&node, "api_address").replace(':', "/");
    inside(&node, &format!("{NETWORK_UP}; bash -c \": </dev/tcp/{address}\""));
}
