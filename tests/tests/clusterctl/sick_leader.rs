//! A leader that is slow, half-connected or stalled on its disk ends no VM on another node, at the default lease.

use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use ha_manager::Timing;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::machines::{Machines, run};
use super::rig::wait;

/// A fault lasts for longer than any lease that was granted before it.
const FAULT: Duration = Duration::from_millis(Timing::LEASE_DEFAULT_MS);
const HEALTHY: [&str; 2] = ["n1", "n3"];

/// `n2` leads, and each node runs an HA VM that has the node's name after `on-`.
struct Site {
    machines: Machines,
    processes: Vec<Vec<(&'static str, Pid)>>,
}

impl Site {
    fn of(machines: Machines) -> Self {
        wait("n2 is asked to lead", || machines.ctl("cluster transfer-leader n2").exit == Some(0));
        wait("all nodes vote", || {
            let status = machines.ctl("cluster status -o json").json();
            let members = status["members"].as_array().unwrap();
            members.iter().all(|member| member["member"]["voter"] == true)
        });
        // A new leader takes requests only after its TLS handshakes, which last seconds on an emulated CPU.
        machines.wait_online();
        wait("all nodes have reported", || {
            let listed = machines.ctl("node list -o json");
            let has_usage = |node: &serde_json::Value| node["usage"].is_object();
            listed.exit == Some(0)
                && listed.json()["nodes"].as_array().unwrap().iter().all(has_usage)
        });
        for node in ["n1", "n2", "n3"] {
            machines.start(&format!("on-{node}"), node, "");
        }
        // A node only has a leader replaced that has renewed its lease: the first heartbeat is answered before the second.
        for node in HEALTHY {
            let mut last = None;
            let mut heartbeats = 0;
            wait("n2 gets its heartbeats", || {
                let status = machines.ha();
                let age = status.nodes.iter().find(|it| it.name == node).unwrap().lease_age_ms;
                heartbeats += usize::from(age < last);
                last = age;
                heartbeats >= 2
            });
        }
        assert_eq!(machines.ha().leader, "n2");
        let processes = HEALTHY.map(|node| machines.processes(&format!("on-{node}"))).to_vec();
        Self { machines, processes }
    }

    /// Has a node drop the packets that reach it and match these arguments of `iptables`.
    fn drop_incoming(&self, node: &str, matching: &str) {
        let pid = self.machines.node(node).pid();
        let line = format!("nsenter --net --target {pid} iptables -A INPUT {matching} -j DROP");
        run(&line.split(' ').collect::<Vec<_>>());
    }

    /// Repeats `step` for the length of a fault. The healthy nodes' VMs must keep their processes.
    fn endure(&self, mut step: impl FnMut()) {
        let begin = Instant::now();
        wait("the fault has lasted for a lease", || {
            step();
            begin.elapsed() > FAULT
        });
        let now = HEALTHY.map(|node| self.machines.processes(&format!("on-{node}"))).to_vec();
        assert_eq!(now, self.processes, "a VM on a healthy node has ended");
        for node in HEALTHY {
            assert!(
                !self.machines.was_isolated(&format!("on-{node}"), node),
                "{node} lost its lease"
            );
        }
    }

    fn assert_replaced(&self) {
        let leader = self.machines.ha().leader;
        assert!(HEALTHY.contains(&leader.as_str()), "{leader} leads");
    }
}

#[test]
fn a_leader_that_is_starved_of_cpu() {
    let Some(site) = Machines::up().map(Site::of) else { return };
    let agent = Machines::agent_of(site.machines.processes("on-n2")[0].1);
    // 3 % of a core; then a share that is enough for Raft's heartbeats and for little else.
    for (runs_ms, stands_ms) in [(3, 97), (1, 900)] {
        site.endure(|| {
            kill(agent, Signal::SIGCONT).unwrap();
            std::thread::sleep(Duration::from_millis(runs_ms));
            kill(agent, Signal::SIGSTOP).unwrap();
            std::thread::sleep(Duration::from_millis(stands_ms));
        });
    }
}

#[test]
fn a_leader_that_receives_nothing() {
    let Some(site) = Machines::up().map(Site::of) else { return };
    site.drop_incoming("n2", "-i eth0");
    site.endure(|| {});
    site.assert_replaced();
}

#[test]
fn a_leader_whose_packets_are_lost() {
    let Some(site) = Machines::up().map(Site::of) else { return };
    HEALTHY.iter().for_each(|node| site.drop_incoming(node, "-s 192.0.2.2"));
    site.endure(|| {});
    site.assert_replaced();
}

#[test]
fn a_leader_that_receives_half_of_its_packets() {
    let Some(site) = Machines::up().map(Site::of) else { return };
    site.drop_incoming("n2", "-i eth0 -m statistic --mode random --probability 0.5");
    site.endure(|| {});
}

/// The leader keeps its majority, so Raft sees no reason for an election.
fn one_link_fails(at: &str, from: &str) {
    let Some(site) = Machines::up().map(Site::of) else { return };
    let own = site.machines.processes("on-n2");
    site.drop_incoming(at, &format!("-s {from}"));
    site.endure(|| {});
    assert_eq!(site.machines.ha().leader, "n1", "only n1 reaches both");
    assert_eq!(site.machines.processes("on-n2"), own);
    assert!(!site.machines.was_isolated("on-n2", "n2"));
}

#[test]
fn a_leader_that_does_not_hear_one_node() {
    one_link_fails("n2", "192.0.2.3");
}

#[test]
fn a_leader_that_one_node_does_not_hear() {
    one_link_fails("n3", "192.0.2.2");
}

#[test]
fn a_node_that_is_cut_off_does_not_replace_the_leader() {
    let Some(site) = Machines::up().map(Site::of) else { return };
    site.drop_incoming("n3", "-i eth0");
    wait("its VM runs elsewhere", || {
        let vm = site.machines.vm("on-n3");
        vm.phase == "started" && vm.node != "n3"
    });
    assert!(site.machines.was_isolated("on-n3", "n3"));
    assert_eq!(site.machines.ha().leader, "n2");
}

/// A node's data directory, frozen until this is dropped or the test's process dies.
struct Frozen(Child);

impl Frozen {
    fn new(machines: &Machines, node: &str) -> Self {
        let device = |path: &Path| path.metadata().unwrap().dev();
        let data = machines.node(node).path("data");
        let mounted = machines.path_on(node, &data);
        assert_ne!(device(&mounted), device(&data), "this is the host's file system");
        let mut shell = Command::new("sh");
        shell.args(["-c", "fsfreeze --freeze . && echo frozen && { cat; fsfreeze --unfreeze .; }"]);
        shell.current_dir(mounted);
        let mut shell =
            shell.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(shell.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let frozen = Self(shell);
        assert_eq!(line, "frozen\n");
        frozen
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        // Closes the shell's input first.
        drop(self.0.wait());
    }
}

#[test]
fn a_leader_whose_disk_hangs() {
    let Some(site) = Machines::with_loop_disks().map(Site::of) else { return };
    let _frozen = Frozen::new(&site.machines, "n2");
    site.machines.node("n1").write("note.txt", b"the leader must write this\n");
    site.endure(|| drop(site.machines.ctl("config put note.txt -f note.txt")));
    site.assert_replaced();
}
