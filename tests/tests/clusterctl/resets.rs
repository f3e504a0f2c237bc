//! What status and events say while machines are down, and after they have booted.

use std::fs;

use nix::sys::signal::{Signal, kill};

use super::boot::start_plain;
use super::machines::Machines;
use super::rig::wait;

#[test]
fn an_outage_shows_no_dead_vm_as_started_and_explains_each_boot() {
    let Some(mut machines) = Machines::up() else { return };
    let has = |machines: &Machines, node: &str, file: &str, words: &str| {
        fs::read_to_string(machines.node(node).path(file)).is_ok_and(|it| it.contains(words))
    };
    start_plain(&machines, "plain", true);
    machines.start("web", "n1", "");
    wait("n2 has saved evidence", || has(&machines, "n2", "data/boots.json", "boot_id"));
    machines.go_down("reboot", "n3");
    assert_eq!(machines.vm("plain").phase, "frozen");
    machines.cut_power("n2");

    // Without a quorum, n1 can neither renew its lease nor record the end of the process.
    wait("n1 warns", || has(&machines, "n1", "log", "had a low lease margin"));
    for (_, process) in machines.processes("web") {
        // The lease may have ended it meanwhile.
        let _ = kill(process, Signal::SIGKILL);
    }
    wait("the VM is not shown as started", || {
        let vm = machines.vm("web");
        vm.phase == "recovering" && vm.message.contains("has not recorded it yet")
    });

    // This directory is the machine's /sys/class, and 32 is WDIOF_CARDRESET.
    let watchdog = machines.node("n2").path("class/watchdog/watchdog0");
    fs::create_dir_all(&watchdog).unwrap();
    fs::write(watchdog.join("bootstatus"), "32\n").unwrap();
    for (node, cause) in [("n2", "a watchdog reset"), ("n3", "a clean shutdown")] {
        machines.power_on(node);
        let mut events = String::new();
        wait("the boot is explained", || {
            events = machines.ctl(&format!("ha events {node}")).stdout;
            events.contains("previous boot ended")
        });
        assert!(events.contains(&format!("previous boot ended with {cause}")), "{events}");
        assert_eq!(events.matches("longest stall").count(), 1, "{events}");
    }
    wait("the cluster warns", || {
        machines.ha().degraded.iter().any(|it| it.starts_with("n1 had a low lease margin"))
    });
    machines.wait_runs("web", |_| true);
    machines.wait_runs("plain", |node| node == "n3");
}
