//! Pending changes of a running VM, checked against the document that its process was given.

use serde_json::Value;

use super::machines::Machines;

fn pending(machines: &Machines, vm: &str) -> Vec<String> {
    machines.vm(vm).pending.into_iter().map(|change| change.key).collect()
}

/// The document in the launch file of the VM's process.
fn running(machines: &Machines, vm: &str) -> Value {
    let node = machines.wait_runs(vm, |_| true);
    let launch = std::fs::read(machines.node(&node).path(&format!("run/vms/{vm}/launch.json")));
    serde_json::from_slice::<Value>(&launch.unwrap()).unwrap()["spec"].take()
}

#[test]
fn pending_changes_wait_for_a_cold_start() {
    let Some(machines) = Machines::up() else { return };
    let document = "name = 'web'\nmemory = '64MiB' # small\n[boot]\nfirmware = 'shared/idle.bin'\n";
    machines.node("n1").write("vm.toml", document.as_bytes());
    machines.ctl("vm create vm.toml --node n1 --start").good();
    machines.ctl("vm set web memory=96MiB").refused(4, &["stop it first", "--pending"]);
    machines.ctl("vm set web memory=96MiB --pending --dry-run").good();
    assert_ne!(machines.ctl("vm set web boot.firmware=shared/none --pending").exit, Some(0));
    assert!(pending(&machines, "web").is_empty());

    machines.ctl("vm set web memory=96MiB cpu=host description=live --pending").good();
    machines.ctl("vm set web protected=true").good();
    assert_eq!(pending(&machines, "web"), ["cpu", "memory"]);
    assert_eq!(machines.vm("web").description, "live");
    // `cpu = "host"` would forbid this.
    machines.ctl("vm migrate web n2").good();
    assert_eq!(running(&machines, "web")["memory"], "64MiB");
    assert_ne!(machines.ctl("vm revert web cpus").exit, Some(0));
    assert!(machines.ctl("vm revert web cpu").good().contains("96MiB"));

    machines.ctl("vm reboot web --limit 1s --force").good();
    let spec = running(&machines, "web");
    assert!(
        spec["memory"] == "96MiB" && spec["cpu"].is_null() && spec["protected"] == true,
        "{spec}"
    );
    let vm = machines.vm("web");
    assert!(
        vm.pending.is_empty() && vm.memory_bytes == 96 << 20 && vm.document.contains("# small")
    );

    // Only the VM's node knows that it cannot have less memory than at its start.
    machines.ctl("vm set web memory=80MiB memory_max=96MiB --pending").good();
    assert_eq!(pending(&machines, "web"), ["memory"]);
    machines.ctl("vm stop web").good();
    machines.ctl("vm rename web shop").good();
    machines.ctl("vm create vm.toml").good();
    assert!(pending(&machines, "web").is_empty());
    machines.ctl("vm migrate shop n3").good();
    machines.ctl("vm start shop").good();
    assert_eq!(machines.vm("shop").node, "n3");
    assert_eq!(running(&machines, "shop")["memory"], "80MiB");

    // A change that has become impossible does not keep the VM from starting.
    machines.node("n1").write("next.bin", &tests::guest::idle_firmware());
    machines.ctl("image import next.bin --pool shared --kind firmware").good();
    machines.ctl("vm set shop boot.firmware=shared/next.bin --pending").good();
    machines.ctl("image delete shared/next.bin").good();
    machines.ctl("vm reboot shop --limit 1s --force").good();
    assert_eq!(running(&machines, "shop")["boot"]["firmware"], "shared/idle.bin");
    assert!(machines.vm("shop").events.iter().any(|it| it.contains("were not applied")));
    assert_eq!(pending(&machines, "shop"), ["boot.firmware"]);
    machines.ctl("vm revert shop").good();
    assert!(pending(&machines, "shop").is_empty());
}
