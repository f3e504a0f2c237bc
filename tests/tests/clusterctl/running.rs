//! Running VMs: their usage, memory overcommit, CD-ROM changes and guest commands. The guests do nothing, so the lab
//! covers what needs a driver or a guest agent.

use std::fs;

use proto::v1::{ListNodesResponse, ListVmsResponse, ResourceUsage};

use super::machines::Machines;
use super::rig::wait;

fn listed_usage(machines: &Machines, name: &str) -> Option<ResourceUsage> {
    let listed: ListVmsResponse =
        serde_json::from_value(machines.ctl("vm list -o json").json()).unwrap();
    listed.vms.into_iter().find(|vm| vm.name == name).unwrap().usage
}

fn nodes(machines: &Machines) -> ListNodesResponse {
    serde_json::from_value(machines.ctl("node list -o json").json()).unwrap()
}

#[test]
fn every_node_shows_the_usage_of_the_others() {
    let Some(machines) = Machines::up() else { return };
    wait("n3 leads", || machines.ctl("cluster transfer-leader n3").exit == Some(0));
    // A new leader takes requests only after its TLS handshakes, which last seconds on an emulated CPU.
    machines.wait_online();
    wait("all nodes have reported", || {
        let has_worked = |it: ResourceUsage| it.cpu_time_ms > 0 && it.memory_used_bytes > 0;
        nodes(&machines).nodes.iter().all(|node| node.usage.is_some_and(has_worked))
    });
    machines.start("web", "n2", "");
    wait("the VM has an uptime", || {
        listed_usage(&machines, "web").is_some_and(|it| it.uptime_s > 0)
    });
    let used_bytes = machines.vm("web").usage.unwrap().memory_used_bytes;
    assert!(((1 << 20)..(112 << 20)).contains(&used_bytes), "{used_bytes}");

    let top = machines.ctl("top -o json").json();
    assert_eq!(top["vms"][0]["node"], "n2", "{top}");
    assert_eq!(top["nodes"].as_array().unwrap().len(), 3);
    assert!(machines.ctl("top --node n2").good().contains("web"));
    assert!(!machines.ctl("top --node n1").good().contains("web"));
    for line in ["vm show web", "node show n2"] {
        assert!(machines.ctl(line).good().contains("network i/o"), "{line}");
    }

    machines.ctl("vm exec web -- true").refused(4, &["qemu-guest-agent"]);
    machines.ctl("vm stop web").good();
    machines.ctl("vm exec web -- true").refused(4, &["is not running"]);
    wait("a stopped VM has no usage", || listed_usage(&machines, "web").is_none());
}

#[test]
fn overcommit_makes_room_for_starts_and_failovers() {
    let Some(mut machines) = Machines::up() else { return };
    // Each node has room for one of the VMs, and for two with overcommit.
    for node in nodes(&machines).nodes {
        let reserved_mib = (node.memory_bytes >> 20) - 200;
        machines
            .ctl(&format!("config set nodes/{} reserved_memory={reserved_mib}MiB", node.name))
            .good();
    }
    machines.create("extra", "n1", "64MiB", "");
    machines.ctl("vm set extra ha.enabled=false").good();
    for (vm, node) in [("a", "n1"), ("b", "n2"), ("c", "n3")] {
        machines.start(vm, node, "");
    }
    machines.ctl("vm start extra").refused(4, &["not have enough free memory"]);

    machines.ctl("config set cluster memory.overcommit=150").good();
    machines.ctl("vm start extra").good();
    machines.ctl("vm stop extra").good();
    machines.cut_power("n3");
    machines.wait_runs("c", |node| node != "n3");
    assert!(machines.ctl("node show n1").good().contains("150%"));
}

/// The ISO images that the VM's only process has open.
fn open_discs(machines: &Machines) -> Vec<String> {
    let pid = machines.processes("web")[0].1;
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten();
    let paths = descriptors.filter_map(|entry| fs::read_link(entry.path()).ok());
    let discs = paths.filter(|path| path.extension().is_some_and(|it| it == "iso"));
    discs.map(|path| path.file_name().unwrap().to_str().unwrap().to_owned()).collect()
}

/// The guest handles no hot-unplug requests, as an installer's boot menu does not.
#[test]
fn discs_change_without_the_guest_and_an_empty_drive_migrates() {
    let Some(machines) = Machines::up() else { return };
    for (name, blocks) in [("one.iso", 20), ("two.iso", 30)] {
        machines.node("n1").write(name, &vec![7; blocks * 2048]);
        machines.ctl(&format!("image import {name} --pool shared --kind disk")).good();
    }
    machines.create("web", "n2", "64MiB", "");
    machines.ctl("vm cdrom eject web").refused(3, &["no CD-ROM drive 0"]);
    machines.ctl("vm cdrom insert web shared/one.iso").good();
    machines.ctl("vm start web").good();
    machines.wait_runs("web", |node| node == "n2");

    assert_ne!(machines.ctl("vm cdrom insert web shared/missing.iso").exit, Some(0));
    assert_eq!(open_discs(&machines), ["one.iso"]);
    machines.ctl("vm cdrom insert web shared/two.iso").good();
    assert_eq!(open_discs(&machines), ["two.iso"]);
    machines.ctl("vm migrate web n1").good();
    machines.wait_runs("web", |node| node == "n1");

    machines.ctl("vm cdrom eject web").good();
    assert!(open_discs(&machines).is_empty());
    machines.ctl("image delete shared/two.iso").good();
    machines.ctl("vm migrate web n3").good();
    machines.wait_runs("web", |node| node == "n3");
    machines.ctl("vm cdrom insert web shared/one.iso").good();
    assert_eq!(open_discs(&machines), ["one.iso"]);
}
