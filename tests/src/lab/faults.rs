//! What the lab breaks and mends: a node's power, a node, an agent or a disk that hangs, links.

use anyhow::{Context, bail, ensure};
use nix::sys::signal::Signal;
use serde_json::json;

use super::cluster::SETTLE;
use super::state::Backend;
use super::{Lab, assets, debian, qemu, switch, wait_until};

/// WireGuard's UDP port between the nodes, and the TCP ports of DRBD behind it.
const REPLICATION_PORTS: (u16, u16) = (7799, 8799);

impl Lab {
    /// Cuts a node's power.
    ///
    /// # Errors
    /// If its QEMU does not end.
    pub fn power_off(&mut self, number: u32) -> anyhow::Result<()> {
        self.needs_machines("power")?;
        if let Some(process) = self.state.node(number)?.process {
            ensure!(process.kill_and_wait(), "node{number}'s QEMU does not end");
        }
        self.set_process(number, None)
    }

    /// Cuts a node's power without noting it: for a thread that holds the lab shared. Call
    /// [`Self::power_off`] afterwards.
    ///
    /// # Errors
    /// If its QEMU does not end.
    pub fn cut_power(&self, number: u32) -> anyhow::Result<()> {
        self.needs_machines("power")?;
        let process = self.state.node(number)?.process;
        ensure!(process.is_none_or(|p| p.kill_and_wait()), "node{number}'s QEMU does not end");
        Ok(())
    }

    /// Powers a node on again; it comes up with its old disk. Does not wait for it.
    ///
    /// # Errors
    /// If it is on already, or QEMU does not start.
    pub fn power_on(&mut self, number: u32) -> anyhow::Result<()> {
        self.needs_machines("power")?;
        if self.is_on(number)? {
            bail!("node{number} is powered on already");
        }
        let boot = match self.state.debian {
            Some(_) => debian::boot_files(&self.folder, number),
            None => assets::node_image()?,
        };
        self.launch(number, &boot)
    }

    /// Whether a node has power.
    ///
    /// # Errors
    /// If there is no such node.
    pub fn is_on(&self, number: u32) -> anyhow::Result<bool> {
        Ok(self.state.node(number)?.process.is_some_and(|process| process.is_alive()))
    }

    /// Stops a whole node as it stands (its clock sees the lost time when it goes on).
    ///
    /// # Errors
    /// If there is no such node.
    pub fn freeze(&self, number: u32) -> anyhow::Result<()> {
        self.signal_node(number, Signal::SIGSTOP)
    }

    /// Lets a frozen node go on.
    ///
    /// # Errors
    /// If there is no such node.
    pub fn unfreeze(&self, number: u32) -> anyhow::Result<()> {
        self.signal_node(number, Signal::SIGCONT)
    }

    /// Pauses a node as a hypervisor does: its clock stands still with it, and knows nothing of the lost
    /// time when it goes on.
    ///
    /// # Errors
    /// If its QEMU does not take it.
    pub fn pause(&self, number: u32) -> anyhow::Result<()> {
        self.needs_machines("clock")?;
        qemu::monitor(&self.folder, number, "stop", &json!({}))
    }

    /// Resumes a node after [`Self::pause`].
    ///
    /// # Errors
    /// If its QEMU refuses.
    pub fn resume(&self, number: u32) -> anyhow::Result<()> {
        self.needs_machines("clock")?;
        qemu::monitor(&self.folder, number, "cont", &json!({}))
    }

    /// A node's disk takes no writes any more: who writes waits. It can be read, and is whole.
    ///
    /// # Errors
    /// If its QEMU does not take it.
    pub fn hang_disk(&self, number: u32) -> anyhow::Result<()> {
        self.limit_disk_writes(number, 1)
    }

    /// A node's disk takes writes again, first those that waited.
    ///
    /// # Errors
    /// If its QEMU does not take it.
    pub fn thaw_disk(&self, number: u32) -> anyhow::Result<()> {
        self.limit_disk_writes(number, 0)
    }

    /// Limits the writes to a node's disk to so many bytes a second; 0: no limit.
    ///
    /// # Errors
    /// If its QEMU refuses.
    pub fn limit_disk_writes(&self, number: u32, limit: u64) -> anyhow::Result<()> {
        self.needs_machines("disk")?;
        // QEMU wants all of them said; 0 is no limit.
        let arguments = json!({
            "device": "data",
            "bps": 0, "bps_rd": 0, "bps_wr": limit,
            "iops": 0, "iops_rd": 0, "iops_wr": 0,
        });
        qemu::monitor(&self.folder, number, "block_set_io_throttle", &arguments)
    }

    /// Turns a node's clock on by so many seconds, or back; exact to some milliseconds.
    ///
    /// # Errors
    /// If the node does not answer.
    pub fn turn_clock(&self, number: u32, seconds: i64) -> anyhow::Result<()> {
        self.needs_machines("clock")?;
        // `date` sets whole seconds: it does so when one begins.
        let line = format!(
            "s=$(date +%s); while [ $(date +%s) = $s ]; do :; done; date -s @$((s + 1 + {seconds}))"
        );
        self.sh(number, &line).map(drop)
    }

    fn needs_machines(&self, what: &str) -> anyhow::Result<()> {
        ensure!(
            self.state.backend == Backend::Qemu,
            "plain processes have no {what} to cut: start the lab with `--backend qemu`"
        );
        Ok(())
    }

    fn signal_node(&self, number: u32, signal: Signal) -> anyhow::Result<()> {
        let process = self.state.node(number)?.process;
        process.with_context(|| format!("node{number} is powered off"))?.signal(signal);
        Ok(())
    }

    /// Stops the agent's process inside a node, and nothing else.
    ///
    /// # Errors
    /// If there is none.
    pub fn hang_agent(&self, number: u32) -> anyhow::Result<()> {
        self.signal_agent(number, Signal::SIGSTOP)
    }

    /// Lets a hung agent go on.
    ///
    /// # Errors
    /// If there is none.
    pub fn thaw_agent(&self, number: u32) -> anyhow::Result<()> {
        self.signal_agent(number, Signal::SIGCONT)
    }

    /// Kills the agent's process inside a node; it is started again, its VMs run on.
    ///
    /// # Errors
    /// If there is none.
    pub fn kill_agent(&self, number: u32) -> anyhow::Result<()> {
        self.signal_agent(number, Signal::SIGKILL)
    }

    /// Ends the agent inside a node, as its service manager does; its VMs run on. Gives what
    /// [`Self::start_agent`] needs: until then nothing starts it again.
    ///
    /// # Errors
    /// If there is none, or it does not end.
    pub fn stop_agent(&self, number: u32) -> anyhow::Result<String> {
        self.needs_machines("service manager")?;
        ensure!(self.state.debian.is_none(), "on a Debian node, stop the agent with systemctl");
        let pid = self.agent_pid(number)?;
        // Who would start it again (`deploy/node/main`) is held still.
        let service = self.sh(number, &format!("grep ^PPid: /proc/{pid}/status | tr -dc 0-9"))?;
        self.sh(number, &format!("kill -STOP {service} && kill -TERM {pid}"))?;
        wait_until(SETTLE, &format!("node{number}'s agent has ended"), || {
            Ok(self.processes(number, "node-agent")?.is_empty())
        })?;
        Ok(service)
    }

    /// Has an agent started again that [`Self::stop_agent`] has ended.
    ///
    /// # Errors
    /// If the node does not answer.
    pub fn start_agent(&self, number: u32, service: &str) -> anyhow::Result<()> {
        self.sh(number, &format!("kill -CONT {service}")).map(drop)
    }

    /// The id, in its node, of the agent's process.
    ///
    /// # Errors
    /// If there is none.
    pub fn agent_pid(&self, number: u32) -> anyhow::Result<String> {
        let pids = self.processes(number, "node-agent")?;
        pids.into_iter().next().with_context(|| format!("node{number} runs no agent"))
    }

    fn signal_agent(&self, number: u32, signal: Signal) -> anyhow::Result<()> {
        if self.state.backend == Backend::Process {
            return self.signal_node(number, signal);
        }
        let signal = signal.as_str().trim_start_matches("SIG");
        let pid = self.agent_pid(number)?;
        self.sh(number, &format!("kill -{signal} {pid}")).map(drop)
    }

    /// The ids, in a node, of the processes of a program.
    pub(crate) fn processes(&self, number: u32, program: &str) -> anyhow::Result<Vec<String>> {
        // BusyBox as Debian builds it has no pgrep. One that has ended has no command line.
        let line = format!(
            "for p in /proc/[0-9]*; do read -r comm 2>/dev/null <$p/comm || continue; \
             [ \"$comm\" = {program} ] || continue; \
             [ -z \"$(tr -d '\\0' 2>/dev/null <$p/cmdline)\" ] || echo ${{p##*/}}; done; true"
        );
        Ok(self.sh(number, &line)?.lines().map(str::to_owned).collect())
    }

    /// Changes the network's rules.
    ///
    /// # Errors
    /// If the switch does not answer.
    pub fn network(&self, change: impl FnOnce(&mut switch::Rules)) -> anyhow::Result<()> {
        let mut rules = self.network_rules()?;
        change(&mut rules);
        let control = self.folder.join("switch/control.sock");
        switch::control(&control, &switch::Command::Set(rules)).map(drop)
    }

    /// The network's rules.
    ///
    /// # Errors
    /// If the switch does not answer.
    pub fn network_rules(&self) -> anyhow::Result<switch::Rules> {
        self.needs_machines("network")?;
        let control = self.folder.join("switch/control.sock");
        Ok(serde_json::from_str(&switch::control(&control, &switch::Command::Get)?)?)
    }

    /// Cuts the link between two nodes.
    ///
    /// # Errors
    /// If the switch does not answer.
    pub fn partition(&self, a: u32, b: u32) -> anyhow::Result<()> {
        self.network(|rules| rules.cut_pair(a, b))
    }

    /// Cuts a node off from all others.
    ///
    /// # Errors
    /// If the switch does not answer.
    pub fn isolate(&self, number: u32) -> anyhow::Result<()> {
        self.network(|rules| rules.isolate(number, self.machines()))
    }

    /// Drops the traffic of replicated pools between all nodes, and nothing else.
    ///
    /// # Errors
    /// If the switch does not answer.
    pub fn cut_replication(&self) -> anyhow::Result<()> {
        self.network(|rules| rules.dropped_ports.extend([REPLICATION_PORTS]))
    }

    /// How many frames have contained [`switch::Rules::counted_text`] since the lab started.
    ///
    /// # Errors
    /// If the switch does not answer.
    pub fn counted_frames(&self) -> anyhow::Result<u64> {
        let control = self.folder.join("switch/control.sock");
        Ok(switch::control(&control, &switch::Command::Count)?.parse()?)
    }

    /// Takes all cuts, delays and limits back.
    ///
    /// # Errors
    /// If the switch does not answer.
    pub fn heal(&self) -> anyhow::Result<()> {
        self.network(|rules| *rules = switch::Rules::default())
    }
}
