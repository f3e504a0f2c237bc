//! Migrations that give the VM away with one message, and what breaks before and after it.

use std::fs;
use std::process::Command;
use std::thread::JoinHandle;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{HA, PRECOPY, QUIET, process_on, start_web, wait_phase};
use crate::machines::Machines;
use crate::rig::{Ran, ran, wait};

const DISK: &str = "[[disks]]\nimage = \"shared/web.img\"\n";
/// The message as an IP packet: IP and TCP headers with timestamps, a TLS record, a frame header, and 8 bytes.
const MESSAGE_BYTES: u32 = 52 + 22 + 12 + 8;

/// `web` runs on `n1`, with a disk in the shared pool.
fn with_web(machines: Option<Machines>, more: &str) -> Option<Machines> {
    let machines = machines?;
    machines.node("n1").write("web.img", &vec![1; 1 << 20]);
    machines.ctl("image import web.img --pool shared --kind disk").good();
    Some(start_web(machines, QUIET, &format!("{DISK}{more}")))
}

fn migrate(machines: &Machines, options: &str) -> JoinHandle<Ran> {
    let mut command = machines.node("n1").command();
    command.args(format!("vm migrate web n2 --bandwidth 1MiB {options}").split(' '));
    std::thread::spawn(move || ran(&mut command))
}

/// A migration to `n2` whose handover is open. The guest is paused, and the message is some seconds away.
struct Open {
    said: JoinHandle<Ran>,
    source: Pid,
    target: Pid,
}

fn open(machines: &Machines) -> Open {
    let said = migrate(machines, "--limit 1s --on-timeout force -o json");
    wait_phase(machines, "stop-and-copy");
    Open { said, source: process_on(machines, "n1"), target: process_on(machines, "n2") }
}

fn has_resumed(machines: &Machines) -> bool {
    let log = fs::read_to_string(machines.node("n2").path("run/vms/web/process.log"));
    log.is_ok_and(|log| log.contains("resumed the migrated VM"))
}

/// The VM ends up on this node, in this process.
fn assert_keeps_running(machines: &Machines, node: &str, process: Pid) {
    machines.wait_runs("web", |at| at == node);
    assert_eq!(process_on(machines, node), process, "the VM was restarted");
}

/// Runs a program in a node's network, and returns its output.
fn in_network(machines: &Machines, node: &str, line: &str) -> String {
    let mut command = Command::new("nsenter");
    command.args(["--net", "--target", &machines.node(node).pid().to_string()]);
    let output = command.args(line.split(' ')).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Drops the message, and returns when that has happened.
fn lose_message(machines: &Machines, target: Pid) {
    let listeners = in_network(machines, "n2", "ss -Hltnp");
    let listener = listeners.lines().find(|line| line.contains(&format!("pid={target},"))).unwrap();
    let port = listener.split_whitespace().nth(3).unwrap().rsplit(':').next().unwrap();
    let rule = format!("-p tcp --dport {port} -m length --length {MESSAGE_BYTES} -j DROP");
    in_network(machines, "n1", &format!("iptables -A OUTPUT {rule}"));
    wait("the message is dropped", || {
        let rules = in_network(machines, "n1", "iptables -nvxL OUTPUT");
        rules.lines().any(|line| line.contains("DROP") && !line.trim_start().starts_with("0 "))
    });
}

#[test]
fn operators_are_refused_while_a_handover_is_open() {
    let Some(machines) = with_web(Machines::up(), "") else { return };
    let Open { said, target, .. } = open(&machines);
    kill(target, Signal::SIGSTOP).unwrap();
    for (line, words) in [
        ("vm start web", "already runs"),
        ("vm stop web", "being migrated"),
        ("vm migrate web n3", "already being migrated"),
        ("vm delete web --with-disks", "web"),
        ("image delete shared/web.img", "web"),
    ] {
        let refused = machines.ctl(line);
        assert!(refused.exit == Some(4) && refused.stderr.contains(words), "{line}: {refused:?}");
    }
    kill(target, Signal::SIGCONT).unwrap();
    let result = said.join().unwrap().json();
    let steps = result["pause_steps"].as_array().unwrap().iter();
    let names: Vec<_> = steps.map(|step| step["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["stop", "save", "copy", "restore", "handover", "resume"]);
    assert_keeps_running(&machines, "n2", target);
}

#[test]
fn a_source_agent_that_is_killed_before_the_message_leaves_the_vm_there() {
    let Some(machines) = with_web(Machines::with_restarting_agents(), "") else { return };
    let Open { source, .. } = open(&machines);
    kill(Machines::agent_of(source), Signal::SIGKILL).unwrap();
    assert_keeps_running(&machines, "n1", source);
    assert!(!has_resumed(&machines));
}

#[test]
fn a_target_agent_that_is_killed_before_the_message_adopts_the_vm() {
    let Some(machines) = with_web(Machines::with_restarting_agents(), "") else { return };
    let Open { said, target, .. } = open(&machines);
    kill(Machines::agent_of(target), Signal::SIGKILL).unwrap();
    said.join().unwrap().good();
    assert_keeps_running(&machines, "n2", target);
}

/// Both agents are stopped in the pause, so nothing is committed when they get these signals.
fn signal_agents_after_the_message(signals: [Signal; 2]) {
    let Some(machines) = with_web(Machines::with_restarting_agents(), "") else { return };
    let Open { source, target, .. } = open(&machines);
    let agents = [source, target].map(Machines::agent_of);
    agents.iter().for_each(|agent| kill(*agent, Signal::SIGSTOP).unwrap());
    wait("the guest resumes without the agents", || has_resumed(&machines));
    for (agent, signal) in agents.into_iter().zip(signals) {
        kill(agent, signal).unwrap();
    }
    assert_keeps_running(&machines, "n2", target);
}

#[test]
fn the_vm_survives_its_source_agent_after_the_message() {
    signal_agents_after_the_message([Signal::SIGKILL, Signal::SIGCONT]);
}

#[test]
fn the_vm_survives_its_target_agent_after_the_message() {
    signal_agents_after_the_message([Signal::SIGCONT, Signal::SIGKILL]);
}

#[test]
fn a_lost_message_is_replaced_by_the_commit() {
    let Some(machines) = with_web(Machines::up(), HA) else { return };
    let Open { said, target, .. } = open(&machines);
    lose_message(&machines, target);
    said.join().unwrap().good();
    assert_keeps_running(&machines, "n2", target);
}

#[test]
fn a_vm_whose_target_is_fenced_after_the_message_boots_afresh() {
    let Some(mut machines) = with_web(Machines::up(), HA) else { return };
    let Open { source, target, .. } = open(&machines);
    lose_message(&machines, target);
    machines.cut_power("n2");
    machines.wait_state("n2", "fenced");
    let node = machines.wait_runs("web", |node| node != "n2");
    assert_ne!(process_on(&machines, &node), source, "the source has resumed");
}

#[test]
fn a_vm_whose_target_dies_before_the_message_runs_on() {
    let Some(mut machines) = with_web(Machines::up(), HA) else { return };
    let Open { said, source, .. } = open(&machines);
    machines.cut_power("n2");
    let said = said.join().unwrap();
    assert!(said.stderr.contains("still running on the source"), "{said:?}");
    assert_keeps_running(&machines, "n1", source);
}

#[test]
fn a_vm_whose_source_dies_in_an_open_handover_boots_on_the_target() {
    let Some(machines) = with_web(Machines::up(), "") else { return };
    let Open { said, source, target } = open(&machines);
    kill(source, Signal::SIGKILL).unwrap();
    assert_ne!(said.join().unwrap().exit, Some(0));
    machines.wait_runs("web", |node| node == "n2");
    assert_ne!(process_on(&machines, "n2"), target, "an incomplete copy runs");
}

#[test]
fn the_guest_resumes_without_a_quorum_and_the_owner_is_recorded_later() {
    let Some(mut machines) = with_web(Machines::up(), "") else { return };
    let Open { said, target, .. } = open(&machines);
    let agent = Machines::agent_of(target);
    kill(agent, Signal::SIGSTOP).unwrap();
    machines.cut_power("n3");
    wait("the guest resumes", || has_resumed(&machines));
    wait("the source's process exits", || machines.processes("web") == [("n2", target)]);
    assert!(!said.is_finished(), "the migration has ended without a commit");
    kill(agent, Signal::SIGCONT).unwrap();
    said.join().unwrap().good();
    assert_keeps_running(&machines, "n2", target);
}

#[test]
fn without_a_quorum_no_handover_opens() {
    let Some(mut machines) = with_web(Machines::up(), "") else { return };
    let said = migrate(&machines, "--on-timeout force");
    wait_phase(&machines, PRECOPY);
    let source = process_on(&machines, "n1");
    let agent = Machines::agent_of(process_on(&machines, "n2"));
    kill(agent, Signal::SIGSTOP).unwrap();
    machines.cut_power("n3");
    let said = said.join().unwrap();
    assert!(said.stderr.contains("cannot commit the handover record"), "{said:?}");
    kill(agent, Signal::SIGCONT).unwrap();
    assert_keeps_running(&machines, "n1", source);
    assert!(!has_resumed(&machines));
}
