//! Starting a lab: its folder, its switch, its nodes, until each answers.

use std::fs::File;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};

use super::debian::{self, Debian, SERVER};
use super::process::{self, Lifetime};
use super::state::{self, Backend, NodeState, State};
use super::{Lab, Machines, Options, assets, disks, host, loopback, qemu, switch, wait_until};

impl Lab {
    /// Starts a lab and waits until every node answers.
    ///
    /// # Errors
    /// If one runs in that folder already, or something is missing; what was started is ended.
    pub fn up(options: &Options, say: &mut dyn FnMut(&str)) -> anyhow::Result<Self> {
        Self::up_machines(options, &Machines::default(), say)
    }

    /// Starts Debian nodes and an NFS server, and waits until all have booted.
    ///
    /// # Errors
    /// As [`Self::up`]. Building the images needs root.
    pub fn up_debian(
        options: &Options,
        debian: &Debian,
        say: &mut dyn FnMut(&str),
    ) -> anyhow::Result<Self> {
        let machines = Machines { debian: Some(debian.clone()), ..Machines::default() };
        Self::up_machines(options, &machines, say)
    }

    /// Starts light or Debian machines, and waits until all have booted.
    ///
    /// # Errors
    /// As [`Self::up`] and [`Self::up_debian`].
    pub fn up_machines(
        options: &Options,
        machines: &Machines,
        say: &mut dyn FnMut(&str),
    ) -> anyhow::Result<Self> {
        ensure!((1..=9).contains(&options.nodes), "a lab has 1 to 9 nodes");
        if machines.volatile_disks {
            disks::fetch_server()?;
        }
        let slowdown = super::slowdown::Slowdown::from_environment()?;
        state::sweep(&state::cache().join("labs"));
        let lock = state::claim(&options.folder)?;
        let mut lab = Self {
            folder: std::fs::canonicalize(&options.folder)?,
            state: State {
                backend: Backend::Qemu,
                qemu: qemu::program(),
                token: token()?,
                memory_mib: options.memory_mib,
                cpus: options.cpus,
                agent: options.agent,
                lease_ms: options.lease_ms,
                raft_heartbeat_ms: options.raft_heartbeat_ms,
                switch: None,
                nodes: Vec::new(),
                debian: machines.debian.clone(),
                server: None,
                volatile_disks: machines.volatile_disks,
                pc: machines.pc,
                slowdown,
            },
            lifetime: options.lifetime,
            _lock: Some(lock),
        };
        match lab.start(options, say) {
            Ok(()) => Ok(lab),
            Err(error) => {
                lab.lifetime = Lifetime::WithUs; // so that it is taken down whole
                Err(error)
            }
        }
    }

    /// Starts agents as plain processes on this machine; no root is needed, nor QEMU.
    ///
    /// # Errors
    /// As [`Self::up`].
    pub fn up_processes(options: &Options, say: &mut dyn FnMut(&str)) -> anyhow::Result<Self> {
        ensure!((1..=9).contains(&options.nodes), "a lab has 1 to 9 nodes");
        state::sweep(&state::cache().join("labs"));
        let lock = state::claim(&options.folder)?;
        let mut lab = Self {
            folder: std::fs::canonicalize(&options.folder)?,
            state: State {
                backend: Backend::Process,
                qemu: PathBuf::new(),
                token: String::new(),
                memory_mib: 0,
                cpus: 0,
                agent: true,
                lease_ms: super::LEASE_MS,
                raft_heartbeat_ms: super::RAFT_HEARTBEAT_MS,
                switch: None,
                nodes: Vec::new(),
                debian: None,
                server: None,
                volatile_disks: false,
                pc: false,
                slowdown: None,
            },
            lifetime: Lifetime::WithUs, // until all is up
            _lock: Some(lock),
        };
        say(loopback::LIMITS);
        let mut ports = free_ports(3 * options.nodes)?.into_iter();
        for number in 1..=options.nodes {
            let (Some(api), Some(enrol), web) = (ports.next(), ports.next(), ports.next()) else {
                bail!("no free ports on the loopback address");
            };
            let lifetime = options.lifetime;
            let id = loopback::start_with(&lab.folder, number, api, enrol, web, lifetime, false)?;
            let process = Some(id);
            let node = NodeState { number, softdog: false, process, exec: enrol, api, web };
            lab.state.nodes.push(node);
            lab.save()?;
        }
        for number in 1..=options.nodes {
            lab.wait_agent(number)?;
            say(&format!("node{number}'s agent answers"));
        }
        lab.lifetime = options.lifetime;
        Ok(lab)
    }

    fn start(&mut self, options: &Options, say: &mut dyn FnMut(&str)) -> anyhow::Result<()> {
        let nodes = options.nodes;
        let started = Instant::now();
        say(&format!("{}", host::Accel::detect()));
        for folder in ["shared", "switch", "programs"] {
            std::fs::create_dir_all(self.folder.join(folder))?;
        }
        let socket = self.folder.join("switch/control.sock");
        ensure!(
            socket.as_os_str().len() < 100,
            "{} is too long for a socket's name: give a shorter --dir",
            self.folder.display()
        );
        // For another clone, which has not built one.
        std::os::unix::fs::symlink(assets::program("lab")?, self.folder.join("lab"))?;
        let server = self.state.debian.is_some().then_some(SERVER);
        self.start_switch(server.unwrap_or(nodes))?;
        let mut ports = free_ports(3 * (nodes + 1))?.into_iter();
        for number in (1..=nodes).chain(server) {
            let (Some(exec), Some(api)) = (ports.next(), ports.next()) else {
                bail!("no free ports on the loopback address");
            };
            let softdog = options.softdog.contains(&number);
            let web = ports.next().filter(|_| number != SERVER);
            let machine = NodeState { number, softdog, process: None, exec, api, web };
            match number {
                SERVER => self.state.server = Some(machine),
                _ => self.state.nodes.push(machine),
            }
        }
        if let Some(debian) = self.state.debian.clone() {
            return self.start_debian(&debian, say);
        }
        let boot = assets::node_image()?;
        let agent: &[&str] =
            if self.state.agent { &["node-agent", "holdfast-vm", "clusterctl"] } else { &[] };
        let programs = self.folder.join("programs");
        assets::collect_programs(&programs, &[&["lab-node"], agent].concat())?;
        assets::collect_firmware(&programs)?;
        assets::collect_converters(&programs)?;
        assets::collect_manual(&programs)?;
        self.write_node_files()?;
        if self.state.pc {
            let last = nodes.to_string();
            assets::run_script("deploy/node/pc", &[self.folder.as_os_str(), last.as_ref()])?;
        }
        for number in 1..=nodes {
            qemu::prepare(&self.folder, number)?;
            self.launch(number, &boot)?;
        }
        say(&format!("{nodes} nodes are powered on"));
        for number in 1..=nodes {
            self.wait_up(number, Duration::from_secs(120))?;
            let ms = started.elapsed().as_millis();
            say(&format!("node{number} is up ({ms} ms)"));
        }
        Ok(())
    }

    fn start_debian(&mut self, debian: &Debian, say: &mut dyn FnMut(&str)) -> anyhow::Result<()> {
        self.create_debian_machines(debian)?;
        if self.state.pc {
            let last = self.state.nodes.len().to_string();
            let arguments = [self.folder.as_os_str(), last.as_ref(), "debian".as_ref()];
            assets::run_script("deploy/node/pc", &arguments)?;
        }
        for number in self.machines() {
            self.launch(number, &debian::boot_files(&self.folder, number))?;
        }
        let Debian { nodes, server, .. } = debian;
        say(&format!("Debian {nodes} nodes and a Debian {server} NFS server are powered on"));
        for number in self.machines() {
            self.wait_booted(number)?;
            say(&format!("{} has booted", debian::host_name(number)));
        }
        Ok(())
    }

    fn start_switch(&mut self, nodes: u32) -> anyhow::Result<()> {
        let folder = self.folder.join("switch");
        let mut command = Command::new(assets::program("lab")?);
        command.arg("switch").arg(&folder).arg(nodes.to_string());
        command.stdin(std::process::Stdio::null()).stdout(File::create(folder.join("log"))?);
        command.stderr(File::create(folder.join("log"))?);
        let (_child, id) = process::spawn(&mut command, self.lifetime)?;
        self.state.switch = Some(id);
        self.save()?;
        let control = folder.join("control.sock");
        wait_until(Duration::from_secs(10), "the switch serves", || {
            ensure!(id.is_alive(), "the lab's switch ended: see {}", folder.join("log").display());
            Ok(switch::control(&control, &switch::Command::Get).is_ok())
        })
    }

    /// The files that each node copies to /etc.
    fn write_node_files(&self) -> anyhow::Result<()> {
        let programs = self.folder.join("programs");
        let mut hosts = String::from("127.0.0.1 localhost\n");
        for node in &self.state.nodes {
            let (number, address) = (node.number, qemu::address(node.number));
            hosts.push_str(&format!("{address} node{number}\n"));
            let own = programs.join(format!("nodes/{number}"));
            std::fs::create_dir_all(&own)?;
            std::fs::write(own.join("lab-token"), &self.state.token)?;
            std::fs::write(own.join("node-agent.toml"), agent_config(node, &address, &self.state))?;
        }
        std::fs::write(programs.join("hosts"), hosts)?;
        Ok(())
    }

    pub(super) fn launch(&mut self, number: u32, boot: &assets::BootFiles) -> anyhow::Result<()> {
        let node = self.state.node(number)?.clone();
        let (_child, id) = qemu::power_on(&self.folder, &self.state, &node, boot, self.lifetime)?;
        self.set_process(number, Some(id))
    }

    pub(super) fn set_process(
        &mut self,
        number: u32,
        id: Option<process::ProcessId>,
    ) -> anyhow::Result<()> {
        let machines = self.state.nodes.iter_mut().chain(&mut self.state.server);
        for node in machines.filter(|node| node.number == number) {
            node.process = id;
        }
        self.save()
    }

    fn save(&self) -> anyhow::Result<()> {
        self.state.save(&self.folder)
    }
}

/// A secret for this lab.
pub(super) fn token() -> anyhow::Result<String> {
    use std::io::Read;
    let mut bytes = [0; 16];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Ports of the loopback address that are free now, all different.
fn free_ports(count: u32) -> anyhow::Result<Vec<SocketAddr>> {
    let held: Result<Vec<_>, _> = (0..count).map(|_| TcpListener::bind(("127.0.0.1", 0))).collect();
    Ok(held?.iter().map(TcpListener::local_addr).collect::<Result<_, _>>()?)
}

/// The agent's configuration in a node.
fn agent_config(node: &NodeState, address: &str, state: &State) -> String {
    let number = node.number;
    // Login links must work in the host's browser.
    let url = node.web.map(|web| format!("web.url = \"https://{web}\"\n")).unwrap_or_default();
    format!(
        "node_name = \"node{number}\"\nadvertise = \"{address}:7400\"\n\
         enrol_advertise = \"{address}:7401\"\nmigration_address = \"{address}\"\n{url}{}",
        timing_config(state)
    )
}

/// The `[timing]` table of the agent's configuration.
pub(super) fn timing_config(state: &State) -> String {
    let State { lease_ms, raft_heartbeat_ms, .. } = state;
    // As the agent's defaults are to each other.
    let [election_min_ms, election_max_ms, quorum_wait_ms] =
        [2, 4, 14].map(|heartbeats| heartbeats * raft_heartbeat_ms);
    format!(
        "[timing]\nlease_ms = {lease_ms}\nraft_heartbeat_ms = {raft_heartbeat_ms}\n\
         election_min_ms = {election_min_ms}\nelection_max_ms = {election_max_ms}\n\
         quorum_wait_ms = {quorum_wait_ms}\n"
    )
}
