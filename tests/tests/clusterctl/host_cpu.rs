//! A VM with `cpu = "host"` among nodes that have the same CPU.

use super::machines::Machines;

#[test]
fn a_vm_with_the_host_cpu_migrates_live_by_hand_and_in_a_drain() {
    let Some(machines) = Machines::up() else { return };
    machines.create("web", "n1", "64MiB", "");
    machines.ctl("vm set web cpu=host").good();
    machines.ctl("vm start web").good();
    machines.ctl("vm migrate web n2").good();
    machines.ctl("node drain n2").good();
    machines.wait_runs("web", |node| node != "n2");
    let events = machines.events("web");
    assert!(events.contains("migrated from n2 to"), "{events}");
}
