//! HA's policy from the documents to the VMs' processes, with whole agents. What is decided in each case, and when, is in
//! `tests/scenarios/`; these see to it that agents do as the simulator does.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};

use super::machines::{Machines, SWITCH};
use super::rig::wait;

fn assert_says(text: &str, words: &str) {
    assert!(text.contains(words), "no `{words}`: {text}");
}

#[test]
fn a_start_that_eats_the_reserve_is_refused_or_warned_of() {
    let Some(machines) = Machines::up() else { return };
    let offered = machines.ctl("node show n1 -o json").json()["memory_bytes"].as_u64().unwrap();
    for (vm, node) in [("a", "n1"), ("b", "n2"), ("c", "n3")] {
        // Room for one of them.
        let reserved = format!("reserved_memory = \"{}MiB\"\n", (offered >> 20) - 1408);
        machines.node("n1").write("node.toml", reserved.as_bytes());
        machines.ctl(&format!("config put nodes/{node} -f node.toml")).good();
        machines.create(vm, node, "1GiB", "");
    }
    machines.ctl("config set cluster ha.admission=refuse").good();
    machines.ctl("vm start a").good();
    machines.ctl("vm start b").good();
    machines.ctl("vm start c").refused(4, &["ha.reserve"]);
    assert_eq!(machines.processes("c"), []);

    machines.ctl("config set cluster ha.admission=warn").good();
    let started = machines.ctl("vm start c");
    assert_says(&format!("{}{}", started.stdout, started.stderr), "warning: ");
    machines.wait_runs("c", |node| node == "n3");
    // A node more is what it lacks.
    let down = |more: &str| {
        let forecast = machines.ctl(&format!("ha simulate --live --fail n3 {more}-o json")).json();
        forecast["down"].as_array().unwrap().iter().map(|it| it["vm"].clone()).collect::<Vec<_>>()
    };
    assert_eq!(down(""), ["c"]);
    assert_eq!(down("--add-node n4 "), [""; 0]);
}

#[test]
fn vms_come_back_in_their_order_and_where_it_was_foretold() {
    let Some(mut machines) = Machines::up() else { return };
    let database = TcpListener::bind((SWITCH, 5432)).unwrap();
    machines.start("db", "n3", &format!("ready = \"{SWITCH}:5432\"\n"));
    machines.start("web", "n3", "after = [\"db\"]\n");
    machines.start("other", "n1", "");
    let forecast = machines.ctl("ha simulate --live --fail n3 -o json").json();
    let foretold = |vm: &str| {
        let mut moves = forecast["moves"].as_array().unwrap().iter();
        moves.find(|it| it["vm"] == vm).unwrap()["to"].as_str().unwrap().to_owned()
    };

    drop(database);
    machines.cut_power("n3");
    assert_eq!(machines.wait_runs("db", |node| node != "n3"), foretold("db"));
    wait("it is said what web waits for", || {
        machines.ha().resources.iter().any(|it| it.vm == "web" && it.reason.contains("db"))
    });
    assert_eq!(machines.processes("web"), []);

    let _database = TcpListener::bind((SWITCH, 5432)).unwrap();
    assert_eq!(machines.wait_runs("web", |node| node != "n3"), foretold("web"));
    let events = machines.ctl("ha events").good();
    let last =
        |words: &str| events.rfind(words).unwrap_or_else(|| panic!("no `{words}`: {events}"));
    assert!(last("fenced") < last(&format!("answers at {SWITCH}:5432")), "{events}");
    assert!(last(&format!("answers at {SWITCH}:5432")) < last("started on"), "{events}");
}

#[test]
fn a_machine_goes_down_as_the_policy_says() {
    let Some(mut machines) = Machines::up() else { return };
    for (policy, how, is_frozen) in [
        ("freeze", "shutdown", true),
        ("failover", "reboot", false),
        ("conditional", "reboot", true),
        ("conditional", "shutdown", false),
    ] {
        let vm = format!("{policy}-{how}");
        machines.ctl(&format!("config set cluster ha.shutdown={policy}")).good();
        machines.start(&vm, "n3", "");
        machines.go_down(how, "n3");
        if is_frozen {
            assert_eq!(machines.vm(&vm).phase, "frozen", "{vm}");
            machines.power_on("n3");
            machines.wait_runs(&vm, |node| node == "n3");
            let events = machines.events(&vm);
            let starts = |words: &str| events.matches(words).count();
            assert_eq!((starts("started on"), starts("started on n3")), (2, 2), "{events}");
        } else {
            machines.wait_runs(&vm, |node| node != "n3");
            machines.power_on("n3");
        }
        machines.ctl(&format!("vm stop {vm}")).good();
    }
    let events = machines.events("n3");
    assert!(!events.contains("fenced"), "{events}");
}

#[test]
fn load_is_evened_out_but_not_against_a_rule() {
    let Some(machines) = Machines::up() else { return };
    let vms = ["a", "b", "c", "d"];
    vms.iter().for_each(|vm| machines.start(vm, "n1", ""));
    machines.ctl("ha rules set stay --kind node-affinity --vms a,b --nodes n1 --strict").good();
    let drained = machines.ctl("ha simulate --live --drain n1 -o json").json();
    // The forecast lists the moves in the order in which they end.
    let names = |list: &str| {
        let vms = drained[list].as_array().unwrap().iter().map(|it| it["vm"].as_str().unwrap());
        let mut names: Vec<_> = vms.collect();
        names.sort_unstable();
        names
    };
    assert_eq!(names("stay"), ["a", "b"], "{drained}");
    assert_eq!(names("moves"), ["c", "d"], "{drained}");

    let before = ["a", "b"].map(|vm| machines.processes(vm));
    machines.ctl("config set cluster ha.auto_rebalance=true ha.rebalance_hold=10s").good();
    let [c, d] = ["c", "d"].map(|vm| machines.wait_runs(vm, |node| node != "n1"));
    assert_ne!(c, d);
    assert_says(&machines.events("c"), "load");
    assert_eq!(["a", "b"].map(|vm| machines.processes(vm)), before);
}

#[test]
fn a_node_that_fails_again_and_again_gets_nothing_back_until_a_person_says_so() {
    let Some(mut machines) = Machines::up() else { return };
    machines.start("web", "n3", "");
    machines.ctl("ha rules set home --kind node-affinity --vms web --nodes n3").good();
    for _ in 0..3 {
        machines.wait_runs("web", |node| node == "n3");
        machines.cut_power("n3");
        machines.wait_runs("web", |node| node != "n3");
        machines.power_on("n3");
    }
    wait("it is said", || machines.ha().degraded.iter().any(|it| it.contains("in quarantine")));
    // What prefers another node as much goes there meanwhile: HA has looked, and left it.
    machines.start("db", "n1", "");
    machines.ctl("ha rules set near --kind node-affinity --vms db --nodes n2").good();
    machines.wait_runs("db", |node| node == "n2");
    assert_ne!(machines.wait_runs("web", |_| true), "n3");
    machines.ctl("node resume n3").good();
    machines.wait_runs("web", |node| node == "n3");
}

#[test]
fn a_vm_that_ends_while_ha_is_disarmed_waits_or_is_left_to_people() {
    let Some(machines) = Machines::up() else { return };
    machines.start("web", "n2", "");
    let crash = |phase: &str| {
        kill(machines.processes("web")[0].1, Signal::SIGKILL).unwrap();
        wait(phase, || machines.vm("web").phase == phase);
    };
    machines.ctl("ha disarm freeze").good();
    machines.ctl("node drain n2").refused(1, &["HA is disarmed", "web"]);
    machines.ctl("node resume n2").good();
    crash("recovering");
    wait("it is said why it waits", || {
        machines.ha().resources.iter().any(|it| it.reason.contains("disarmed"))
    });
    assert_eq!(machines.processes("web"), []);
    machines.ctl("ha arm").good();
    machines.wait_runs("web", |_| true);

    machines.ctl("ha disarm ignore").good();
    crash("error");
    machines.ctl("vm start web").good();
    machines.wait_runs("web", |_| true);
}

#[test]
fn vms_leave_a_node_whose_uplink_is_down_if_they_use_it() {
    let Some(machines) = Machines::up() else { return };
    machines.ctl("network create lan --bridge br0 --uplink eth1").good();
    machines.start("web", "n2", "[[nics]]\nnetwork = \"lan\"\n");
    machines.start("batch", "n2", "");
    let batch = machines.processes("batch");
    machines.pull_cable("n2");
    machines.wait_runs("web", |node| node != "n2");
    assert_says(&machines.events("web"), "lan");
    let down: Vec<_> = machines.ha().nodes.into_iter().map(|node| node.uplinks_down).collect();
    assert_eq!(down, [vec![], vec!["lan".to_owned()], vec![]]);
    assert_eq!(machines.processes("batch"), batch);
}

#[test]
fn vms_leave_a_node_that_overheats() {
    let Some(machines) = Machines::up() else { return };
    machines.start("web", "n2", "");
    for (file, text) in [
        ("type", "x86_pkg_temp"),
        ("trip_point_0_type", "critical"),
        ("trip_point_0_temp", "100000"),
        ("temp", "97000"),
    ] {
        machines.node("n2").write(&format!("class/thermal/thermal_zone0/{file}"), text.as_bytes());
    }
    machines.wait_runs("web", |node| node != "n2");
    assert_says(&machines.events("web"), "overheats");
    assert_says(&machines.ha().degraded.join("\n"), "x86_pkg_temp");
}

/// With the default lease, which the lab's emulated nodes are too slow for.
#[test]
fn an_agent_that_stands_still_for_three_seconds_costs_no_vm() {
    const STALL: Duration = Duration::from_secs(3);
    let Some(machines) = Machines::up() else { return };
    let vms = [("a", "n1"), ("b", "n2"), ("c", "n3")];
    vms.iter().for_each(|(vm, node)| machines.start(vm, node, ""));
    let before = vms.map(|(vm, _)| machines.processes(vm));
    // Whichever leads is among them.
    for process in &before {
        let agent = Machines::agent_of(process[0].1);
        kill(agent, Signal::SIGSTOP).unwrap();
        std::thread::sleep(STALL);
        kill(agent, Signal::SIGCONT).unwrap();
        // Heard is not yet acknowledged: two stalls in one lease would be one that is twice as long.
        let mut since = Instant::now();
        wait("all are heard again, heartbeat after heartbeat", || {
            let nodes = machines.ha().nodes;
            if !nodes.iter().all(|it| it.lease_age_ms.is_some_and(|ms| ms < 1_500)) {
                since = Instant::now();
            }
            since.elapsed() >= STALL
        });
    }
    assert_eq!(vms.map(|(vm, _)| machines.processes(vm)), before);
    assert!(!vms.iter().any(|(vm, node)| machines.was_isolated(vm, node)));
    let events = machines.ctl("ha events").good();
    assert!(!events.contains("fenced"), "{events}");
}
