//! Live migrations between whole agents, where the cluster around them breaks, or a VM loses one of the two processes
//! that have its memory. What else can break is tried at each moment in `node-agent`'s tests, and with Linux in the lab.

#[allow(dead_code, reason = "the benchmark needs more of it")]
#[path = "../../benches/bench/migration/guest.rs"]
mod guest;
mod handover;

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::v1::ListTasksResponse;
use tests::lab::LEASE_MS;

use super::machines::Machines;
use super::rig::{Ran, ran, wait};
use guest::Work;

/// Its memory takes six seconds.
const QUIET: Work = Work { filled_mib: 6, ..Work::NONE };
/// All of that is left for post-copy, where it takes seconds again.
const BUSY: Work = Work { rewritten_mib: 6, rate_mib_s: Some(2), ..QUIET };

/// Phases, as `clusterctl` shows them.
const DISKS: &str = "disks";
const PRECOPY: &str = "precopy";
const POST_COPY: &str = "post-copy";

/// `n3` leads, and `web` runs on `n1`. `more`: tables of its document.
fn with_web(work: Work, more: &str) -> Option<Machines> {
    Some(start_web(Machines::up()?, work, more))
}

fn start_web(machines: Machines, work: Work, more: &str) -> Machines {
    let firmware = guest::firmware(work).unwrap();
    machines.node("n1").write("filled.bin", &firmware);
    machines.ctl("image import filled.bin --pool shared --kind firmware").good();
    machines.ctl("network create lan --bridge br0 --uplink eth1").good();
    let document = format!(
        "name = \"web\"\ncpus = 1\nmemory = \"64MiB\"\n[boot]\nfirmware = \"shared/filled.bin\"\n{more}"
    );
    machines.node("n1").write("vm.toml", document.as_bytes());
    machines.ctl("vm create vm.toml --node n1").good();
    machines.ctl("vm start web").good();
    wait_filled(&machines, "n1");
    lead(&machines, "n3");
    machines
}

const HA: &str = "[ha]\nenabled = true\n";

/// It begins to tick when it has filled its memory.
fn wait_filled(machines: &Machines, node: &str) {
    machines.wait_runs("web", |at| at == node);
    let console = machines.node(node).path("run/vms/web/console.log");
    wait("the guest has filled its memory", || fs::read(&console).is_ok_and(|it| !it.is_empty()));
}

fn lead(machines: &Machines, node: &str) {
    wait("it leads", || {
        machines.ctl(&format!("cluster transfer-leader {node}"));
        machines.ha().leader == node
    });
}

/// Moves `web` to a node, which options may follow, and does something at a moment of that; what `clusterctl` said in the end.
fn move_and(
    machines: &mut Machines,
    to: &str,
    phase: &str,
    then: impl FnOnce(&mut Machines),
) -> Ran {
    let mut command = machines.node("n1").command();
    command.args(format!("vm migrate web {to} --bandwidth 1MiB --post-copy").split(' '));
    let moving = std::thread::spawn(move || ran(&mut command));
    wait_phase(machines, phase);
    then(machines);
    moving.join().unwrap()
}

fn wait_phase(machines: &Machines, phase: &str) {
    wait(&format!("it is in {phase}"), || {
        let listed = serde_json::from_value(machines.ctl("task list -o json").json());
        let ListTasksResponse { tasks, .. } = listed.unwrap();
        let running = tasks.into_iter().filter(|task| task.state == "running");
        running.filter_map(|task| task.progress).any(|now| now.text.starts_with(phase))
    });
}

fn process_on(machines: &Machines, node: &str) -> Pid {
    machines.processes("web").into_iter().find(|(at, _)| *at == node).unwrap().1
}

#[test]
fn a_vm_moves_on_while_the_leader_dies() {
    let Some(mut machines) = with_web(BUSY, HA) else { return };
    for (moment, to) in [(PRECOPY, "n2"), (POST_COPY, "n1")] {
        let mut coming = None;
        let said = move_and(&mut machines, to, moment, |machines| {
            coming = Some(process_on(machines, to));
            machines.cut_power("n3");
        });
        assert_eq!(said.exit, Some(0), "{moment}: {said:?}");
        machines.wait_runs("web", |node| node == to);
        assert_eq!(Some(process_on(&machines, to)), coming, "{moment}: it was started anew");
        machines.power_on("n3");
        lead(&machines, "n3");
    }
}

#[test]
fn a_move_that_no_majority_can_commit_leaves_the_vm_where_it_is() {
    let Some(mut machines) = with_web(QUIET, "") else { return };
    let before = machines.processes("web");
    // Its process there takes all of the VM meanwhile.
    let mut agent = None;
    let said = move_and(&mut machines, "n2", PRECOPY, |machines| {
        agent = Some(Machines::agent_of(process_on(machines, "n2")));
        kill(agent.unwrap(), Signal::SIGSTOP).unwrap();
        machines.cut_power("n3");
    });
    assert_ne!(said.exit, Some(0), "{said:?}");
    assert!(
        said.stderr.contains("still running on the source") && said.stderr.contains("quorum"),
        "{said:?}"
    );
    kill(agent.unwrap(), Signal::SIGCONT).unwrap();
    machines.wait_runs("web", |node| node == "n1");
    assert_eq!(machines.processes("web"), before);
    machines.wait_state("n2", "online");
    machines.ctl("vm migrate web n2").good();
}

#[test]
fn a_move_that_no_disk_has_room_to_commit_leaves_the_vm_where_it_is() {
    let Some(machines) = Machines::without_reserves() else { return };
    let mut machines = start_web(machines, QUIET, HA);
    let before = machines.processes("web");
    // Less than members keep free, more than they need to stay in touch.
    let (nodes, little_mib) = (["n1", "n2", "n3"], 16);
    let said = move_and(&mut machines, "n2", PRECOPY, |machines| {
        nodes.iter().for_each(|node| machines.leave_room(node, little_mib));
    });
    assert_ne!(said.exit, Some(0), "{said:?}");
    assert!(
        said.stderr.contains("still running on the source") && said.stderr.contains("full"),
        "{said:?}"
    );
    wait("it has its one process", || machines.processes("web") == before);
    // Nor does it end with the leader's agent: the next one renews its lease.
    let agent = machines.node("n3").pid();
    let agent = fs::read_to_string(format!("/proc/{agent}/task/{agent}/children")).unwrap();
    let agent = Pid::from_raw(agent.trim().parse().unwrap());
    kill(agent, Signal::SIGSTOP).unwrap();
    let stopped = Instant::now();
    wait("a whole lease has passed", || {
        assert_eq!(machines.processes("web"), before, "it has lost its lease");
        assert!(!machines.was_isolated("web", before[0].0), "it has lost its lease");
        stopped.elapsed() > Duration::from_millis(LEASE_MS)
    });
    kill(agent, Signal::SIGCONT).unwrap();
    nodes.iter().for_each(|node| machines.leave_room(node, 400));
    machines.wait_online();
    machines.wait_runs("web", |node| node == "n1");
    assert_eq!(machines.processes("web"), before);

    // The others do without one.
    lead(&machines, "n3");
    let said =
        move_and(&mut machines, "n2", PRECOPY, |machines| machines.leave_room("n3", little_mib));
    assert_eq!(said.exit, Some(0), "{said:?}");
    machines.wait_runs("web", |node| node == "n2");
}

#[test]
fn a_disk_moves_into_another_format_while_the_leader_dies_and_back() {
    let Some(machines) = Machines::up() else { return };
    let content: Vec<u8> = (0..1_u32 << 20).flat_map(u32::to_le_bytes).collect();
    machines.node("n1").write("web.img", &content);
    machines.ctl("storage create own --kind local-dir --path /run/own --create").good();
    machines.ctl("image import web.img --pool own --kind disk").good();
    let mut machines = start_web(machines, Work::NONE, "[[disks]]\nimage = \"own/web.img\"\n");
    let image = |machines: &Machines, node: &str| {
        fs::read(machines.path_on(node, Path::new("/run/own/web.img"))).ok()
    };
    machines.ctl("vm migrate web").refused(4, &["local pool of n1", "--with-disks"]);
    machines.ctl("vm snapshot create web old").good();
    machines.ctl("vm migrate web n2 --disk-format qcow2").refused(4, &["has snapshots"]);
    machines.ctl("vm snapshot delete web old").good();

    let said = move_and(&mut machines, "n2 --disk-format qcow2", DISKS, |machines| {
        let document = machines.ctl("config get vms/web").good();
        machines.node("n1").write("vm.toml", format!("# the shop\n{document}").as_bytes());
        machines.ctl("config apply -f vm.toml").good();
        machines.cut_power("n3");
    });
    assert_eq!(said.exit, Some(0), "{said:?}");
    machines.wait_runs("web", |node| node == "n2");
    assert!(image(&machines, "n2").unwrap().starts_with(b"QFI\xfb"), "it is no qcow2 image");
    wait("the image that was left is deleted", || image(&machines, "n1").is_none());
    // By what its document says now.
    machines.ctl("vm stop web").good();
    machines.ctl("vm start web").good();

    machines.power_on("n3");
    machines.ctl("vm migrate web --with-disks --disk-format raw").good();
    let node = machines.wait_runs("web", |node| node != "n2");
    assert!(image(&machines, &node) == Some(content), "the disk has changed");
    let document = machines.ctl("config get vms/web").good();
    assert!(document.contains("# the shop") && document.contains("format = \"raw\""), "{document}");
}

#[test]
fn a_disk_moves_back_after_its_source_crashed_at_the_commit() {
    let Some(machines) = Machines::with_crash_points() else { return };
    machines.node("n1").write("web.img", &vec![7_u8; 1 << 20]);
    machines.ctl("storage create own --kind local-dir --path /run/own --create").good();
    machines.ctl("image import web.img --pool own --kind disk").good();
    let machines = start_web(machines, Work::NONE, "[[disks]]\nimage = \"own/web.img\"\n");
    let on_source = |path: &str| machines.path_on("n1", Path::new(path));
    fs::write(on_source("/run/crash"), "moved").unwrap();
    machines.ctl("vm migrate web n2");
    wait("the source's agent has crashed", || on_source("/run/crash.hit").exists());
    wait("the image that was left is deleted", || !on_source("/run/own/web.img").exists());
    machines.wait_online();
    wait("the VM has moved back", || machines.ctl("vm migrate web n1").exit == Some(0));
    assert!(fs::read(on_source("/run/own/web.img")).unwrap() == vec![7_u8; 1 << 20]);
}

fn lose_process_in_post_copy(node: &str) {
    let Some(mut machines) = with_web(BUSY, HA) else { return };
    let mut both = Vec::new();
    let said = move_and(&mut machines, "n2", POST_COPY, |machines| {
        both = machines.processes("web");
        kill(process_on(machines, node), Signal::SIGKILL).unwrap();
    });
    assert_ne!(said.exit, Some(0), "{said:?}");
    assert!(said.stderr.contains("but not all of its memory"), "{said:?}");
    wait("it is started anew", || !machines.processes("web").iter().any(|it| both.contains(it)));
    machines.wait_runs("web", |_| true);
}

#[test]
fn an_ha_vm_whose_memory_is_lost_with_its_source_is_started_anew() {
    lose_process_in_post_copy("n1");
}

#[test]
fn the_source_of_a_vm_that_ends_without_its_memory_ends_too() {
    lose_process_in_post_copy("n2");
}

#[test]
fn a_node_that_cannot_give_a_vm_its_network_says_so_before_a_byte_moves() {
    let Some(machines) = with_web(QUIET, "[[nics]]\nnetwork = \"lan\"\n") else { return };
    let before = machines.processes("web");
    machines.ip("n2", "link delete eth1");
    machines.ip("n3", "link add br0 type veth peer name other");
    for (node, words) in [("n2", "uplink `eth1` does not exist"), ("n3", "is not a bridge")] {
        for how in [" --dry-run", ""] {
            let said = machines.ctl(&format!("vm migrate web {node}{how}"));
            assert!(said.exit != Some(0) && said.stderr.contains(words), "{said:?}");
        }
    }
    assert_eq!(machines.processes("web"), before);
}
