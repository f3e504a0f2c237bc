//! Live migrations between whole agents, where the cluster around them breaks, or a VM loses one of the two processes
//! that have its memory. What else can break is tried at each moment in `node-agent`'s tests, and with Linux in the lab.

#[allow(dead_code, reason = "the benchmark needs more of it")]
#[path = "../../benches/bench/migration/guest.rs"]
mod guest;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::v1::ListTasksResponse;

use super::machines::Machines;
use super::rig::{Ran, ran, wait};
use guest::Work;

/// Its memory takes six seconds.
const QUIET: Work = Work { filled_mib: 6, ..Work::NONE };
/// All of that is left for post-copy, where it takes seconds again.
const BUSY: Work = Work { rewritten_mib: 6, rate_mib_s: Some(2), ..QUIET };

/// Phases, as `clusterctl` shows them.
const PRECOPY: &str = "precopy";
const POST_COPY: &str = "post-copy";

/// `n3` leads, and `web` runs on `n1`. `more`: tables of its document.
fn with_web(work: Work, more: &str) -> Option<Machines> {
    let machines = Machines::up()?;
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
    Some(machines)
}

const HA: &str = "[ha]\nenabled = true\n";

/// It begins to tick when it has filled its memory.
fn wait_filled(machines: &Machines, node: &str) {
    machines.wait_runs("web", |at| at == node);
    let console = machines.node(node).path("run/vms/web/console.log");
    wait("the guest has filled its memory", || {
        std::fs::read(&console).is_ok_and(|it| !it.is_empty())
    });
}

fn lead(machines: &Machines, node: &str) {
    wait("it leads", || {
        machines.ctl(&format!("cluster transfer-leader {node}"));
        machines.ha().leader == node
    });
}

/// Moves `web`, and does something at a moment of that; what `clusterctl` said in the end.
fn move_and(
    machines: &mut Machines,
    to: &str,
    phase: &str,
    then: impl FnOnce(&mut Machines),
) -> Ran {
    let mut command = machines.node("n1").command();
    command.args(format!("vm migrate web {to} --bandwidth 1MiB --post-copy").split(' '));
    let moving = std::thread::spawn(move || ran(&mut command));
    wait(&format!("it is in {phase}"), || {
        let listed = serde_json::from_value(machines.ctl("task list -o json").json());
        let ListTasksResponse { tasks, .. } = listed.unwrap();
        let running = tasks.into_iter().filter(|task| task.state == "running");
        running.filter_map(|task| task.progress).any(|now| now.text.starts_with(phase))
    });
    then(machines);
    moving.join().unwrap()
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
    assert!(said.stderr.contains("runs on here") && said.stderr.contains("quorum"), "{said:?}");
    kill(agent.unwrap(), Signal::SIGCONT).unwrap();
    machines.wait_runs("web", |node| node == "n1");
    assert_eq!(machines.processes("web"), before);
    machines.wait_state("n2", "online");
    machines.ctl("vm migrate web n2").good();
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
