//! Three agents that are as good as three machines, on this one's KVM: each has a network, processes and sensors of its
//! own (`machine.sh`), and its VMs end with it. They have no watchdog, and their guests do nothing; the lab has those.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sched::{CloneFlags, unshare};
use nix::sys::statvfs::statvfs;
use nix::unistd::Pid;
use proto::v1::{ClusterStatus, HaStatus, Vm};
use serde::de::DeserializeOwned;

use super::rig::{Node, Ran, wait};

/// Where the machines reach the test.
pub(crate) const SWITCH: &str = "192.0.2.254";
pub(crate) const NAMESPACES: &str = "exec unshare --net --mount --pid --kill-child --mount-proc \
    sh -c \"$@\" 3</proc/self/ns/net";

/// The variables that tell `machine.sh` what kind of disk to make.
type Disk = &'static [(&'static str, &'static str)];

/// A cluster of `n1`, `n2` and `n3`. `n1` is the one that is asked, and stays up.
pub(crate) struct Machines {
    nodes: [Node; 3],
}

impl Machines {
    /// `None` where it cannot be, which is said. The calling thread has a network of its own from then on.
    pub(crate) fn up() -> Option<Self> {
        Self::with_disks(&[])
    }

    /// The same with disks that can be [made full](Self::leave_room), and do not outlast their power.
    pub(crate) fn with_small_disks() -> Option<Self> {
        Self::with_disks(&[("SMALL_DISK", "512m")])
    }

    /// The same with stores that have no reserve, so that a disk is full as soon as the test says so.
    pub(crate) fn without_reserves() -> Option<Self> {
        Self::with_disks(&[("SMALL_DISK", "512m"), ("NO_RESERVE", "1")])
    }

    /// The same with agents that restart when they are killed, while their VMs keep running.
    pub(crate) fn with_restarting_agents() -> Option<Self> {
        Self::with_disks(&[("RESTART_AGENT", "1")])
    }

    /// The same with agents that crash at the point that their machine's `/run/crash` names.
    pub(crate) fn with_crash_points() -> Option<Self> {
        Self::with_disks(&[("RESTART_AGENT", "1"), ("HOLDFAST_CRASH_FILE", "/run/crash")])
    }

    /// The same with restarting agents of another release; see `machine.sh`.
    pub(crate) fn with_old_agents(program: String) -> Option<Self> {
        Self::with_disks(vec![("OLD_AGENT", &*program.leak())].leak())
    }

    /// The same with disks that can be frozen, and do not outlast their power.
    pub(crate) fn with_loop_disks() -> Option<Self> {
        if !Path::new("/dev/loop-control").exists() {
            tests::skip::this_test("needs loop devices");
            return None;
        }
        Self::with_disks(&[("LOOP_DISK", "512M")])
    }

    fn with_disks(disk: Disk) -> Option<Self> {
        if !nix::unistd::geteuid().is_root() || !Path::new("/dev/kvm").exists() {
            tests::skip::this_test("needs root and /dev/kvm");
            return None;
        }
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        run(&["ip", "link", "set", "lo", "up"]);
        run(&["ip", "link", "add", "switch", "address", "02:00:00:00:00:fe", "type", "bridge"]);
        run(&["ip", "address", "add", &format!("{SWITCH}/24"), "dev", "switch"]);
        run(&["ip", "link", "set", "switch", "up"]);
        let this = Self { nodes: [1, 2, 3].map(|number| machine(number, disk)) };
        let [first, others @ ..] = &this.nodes;
        first.form("idle.bin", "firmware", &tests::guest::idle_firmware());
        others.iter().for_each(|other| first.admit(other));
        this.wait_online();
        wait("all vote", || this.ask::<ClusterStatus>("cluster status").failures_tolerated == 1);
        Some(this)
    }

    pub(crate) fn node(&self, name: &str) -> &Node {
        &self.nodes[index(name)]
    }

    pub(crate) fn ctl(&self, line: &str) -> Ran {
        self.nodes[0].ctl(&line.split(' ').collect::<Vec<_>>())
    }

    fn ask<T: DeserializeOwned>(&self, line: &str) -> T {
        let mut answer = None;
        wait(line, || {
            let ran = self.ctl(&format!("{line} -o json"));
            answer = (ran.exit == Some(0)).then_some(ran.stdout);
            answer.is_some()
        });
        serde_json::from_str(&answer.unwrap()).unwrap()
    }

    /// A leader's word.
    pub(crate) fn ha(&self) -> HaStatus {
        let mut status = HaStatus::default();
        wait("there is a quorum", || {
            status = self.ask("ha status");
            status.quorum
        });
        status
    }

    pub(crate) fn vm(&self, name: &str) -> Vm {
        self.ask(&format!("vm show {name}"))
    }

    pub(crate) fn wait_state(&self, node: &str, state: &str) {
        wait(&format!("{node} is {state}"), || {
            self.ha().nodes.iter().any(|it| it.name == node && it.state == state)
        });
    }

    pub(crate) fn wait_online(&self) {
        ["n1", "n2", "n3"].iter().for_each(|node| self.wait_state(node, "online"));
    }

    /// Makes an HA VM that is off. `more`: lines of its `[ha]`, and tables after it.
    pub(crate) fn create(&self, name: &str, node: &str, memory: &str, more: &str) {
        let document = format!(
            "name = \"{name}\"\ncpus = 1\nmemory = \"{memory}\"\n[boot]\n\
             firmware = \"shared/idle.bin\"\n[ha]\nenabled = true\n{more}"
        );
        self.nodes[0].write("vm.toml", document.as_bytes());
        self.ctl(&format!("vm create vm.toml --node {node}")).good();
    }

    /// The same, a small one that runs.
    pub(crate) fn start(&self, name: &str, node: &str, more: &str) {
        self.create(name, node, "64MiB", more);
        self.ctl(&format!("vm start {name}")).good();
        assert_eq!(self.wait_runs(name, |_| true), node);
    }

    /// Waits until it runs on a node that is wanted, by the cluster's word, and its only process is there; gives the node.
    pub(crate) fn wait_runs(&self, name: &str, wanted: impl Fn(&str) -> bool) -> String {
        let mut node = String::new();
        wait(&format!("{name} runs where it should"), || {
            let vm = self.vm(name);
            node = vm.node;
            let processes = self.processes(name);
            let is_there = matches!(processes[..], [(at, _)] if at == node);
            vm.phase == "started" && wanted(&node) && is_there
        });
        node
    }

    /// The processes of a VM, as this machine's kernel has them, with their nodes.
    pub(crate) fn processes(&self, vm: &str) -> Vec<(&'static str, Pid)> {
        let all = fs::read_dir("/proc").unwrap().flatten().filter_map(|entry| {
            let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?);
            let root = fs::read_link(entry.path().join("root")).ok()?;
            let jail = |node: &&str| self.node(node).path(&format!("run/vms/{vm}/root")) == root;
            Some((["n1", "n2", "n3"].into_iter().find(jail)?, pid))
        });
        all.collect()
    }

    /// Whether the VM has ever outlived its lease on this node.
    pub(crate) fn was_isolated(&self, vm: &str, node: &str) -> bool {
        let log = self.node(node).path(&format!("run/vms/{vm}/process.log"));
        fs::read_to_string(log).unwrap().contains("isolated: the node's lease has ended")
    }

    /// What happened to a VM or node, as `ha events` tells it.
    pub(crate) fn events(&self, name: &str) -> String {
        self.ctl(&format!("ha events {name}")).good()
    }

    pub(crate) fn cut_power(&mut self, node: &str) {
        self.nodes[index(node)].kill();
    }

    /// `node reboot` or `node shutdown`, until the machine is off.
    pub(crate) fn go_down(&mut self, how: &str, node: &str) {
        self.ctl(&format!("node {how} {node}")).good();
        self.wait_off(node);
    }

    pub(crate) fn wait_off(&mut self, node: &str) {
        wait("its machine is off", || self.nodes[index(node)].has_ended());
    }

    pub(crate) fn power_on(&mut self, node: &str) {
        self.nodes[index(node)].start_again();
        self.wait_state(node, "online");
    }

    /// A path as that machine has it.
    pub(crate) fn path_on(&self, node: &str, path: &Path) -> PathBuf {
        format!("/proc/{}/root{}", self.node(node).pid(), path.display()).into()
    }

    /// Resizes its small disk so that so much is free, MiB.
    pub(crate) fn leave_room(&self, node: &str, mib: u64) {
        let (data, pid) = (self.node(node).path("data"), self.node(node).pid());
        let disk = statvfs(&self.path_on(node, &data)).unwrap();
        let bytes = (disk.blocks() - disk.blocks_free()) * disk.fragment_size() + (mib << 20);
        let line = format!(
            "nsenter --mount --target {pid} mount --options-source=disable -o remount,size={bytes} tmpfs {}",
            data.display()
        );
        run(&line.split(' ').collect::<Vec<_>>());
    }

    /// Takes the carrier from its `eth1`.
    pub(crate) fn pull_cable(&self, node: &str) {
        self.ip(node, "link set cable down");
    }

    /// Runs `ip` in its network.
    pub(crate) fn ip(&self, node: &str, line: &str) {
        let line = format!("nsenter --net --target {} ip {line}", self.node(node).pid());
        run(&line.split(' ').collect::<Vec<_>>());
    }

    /// The agent that a VM's process is a child of.
    pub(crate) fn agent_of(process: Pid) -> Pid {
        let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap();
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:")).unwrap();
        Pid::from_raw(parent.trim().parse().unwrap())
    }
}

fn index(node: &str) -> usize {
    ["n1", "n2", "n3"].iter().position(|name| *name == node).unwrap()
}

fn machine(number: u8, disk: Disk) -> Node {
    let within = move |folder: PathBuf| {
        let mut command = Command::new("sh");
        command.args(["-c", NAMESPACES, "sh", include_str!("machine.sh"), "machine.sh"]);
        command.arg(number.to_string()).arg(folder).envs(disk.iter().copied());
        command
    };
    Node::within(&format!("n{number}"), &format!("192.0.2.{number}"), "", Some(Box::new(within)))
}

pub(crate) fn run(line: &[&str]) {
    assert!(Command::new(line[0]).args(&line[1..]).status().unwrap().success(), "{line:?}");
}
