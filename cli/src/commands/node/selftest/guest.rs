//! One test VM: its boot, its migrations, and the checks that follow each.

use std::net::Ipv4Addr;
use std::time::Duration;

use proto::v1;
use proto::v1::vms_client::VmsClient;
use serde::Deserialize;
use tokio::time::Instant;

use super::clock::{self, Reading};
use super::console::Console;
use super::report::Step;
use super::{elapsed_ms, finish};
use crate::connect::Session;
use crate::failure::{Exit, Failure};

/// Both limits allow for a node that is itself emulated.
const BOOT_LIMIT: Duration = Duration::from_secs(300);
const ANSWER_LIMIT: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, Copy)]
enum Check {
    Boot,
    Migration,
    Disk,
    Network,
    Clock,
}

/// Of a migration task's result.
#[derive(Debug, Deserialize)]
struct Moved {
    total_ms: u64,
    downtime_ms: u64,
}

#[derive(Debug)]
pub(super) struct Guest<'a> {
    session: &'a Session,
    vm: String,
    machine: &'static str,
    has_network: bool,
    pub(super) address: Option<Ipv4Addr>,
    /// The node that it should be on.
    node: String,
    commands: u32,
    /// The zero of the local times in clock readings.
    epoch: Instant,
    last_clock: Option<Reading>,
    paused_ms: u64,
}

impl<'a> Guest<'a> {
    pub(super) fn new(
        session: &'a Session,
        vm: String,
        machine: &'static str,
        has_network: bool,
    ) -> Self {
        Self {
            session,
            vm,
            machine,
            has_network,
            address: None,
            node: String::new(),
            commands: 0,
            epoch: Instant::now(),
            last_clock: None,
            paused_ms: 0,
        }
    }

    /// `peer` is the address of another guest.
    pub(super) async fn boot(
        &mut self,
        node: &str,
        peer: Option<Ipv4Addr>,
    ) -> Result<Step, Failure> {
        eprintln!("booting the {} guest on {node}", self.machine);
        self.node = node.to_owned();
        let what = format!("start the {} guest on {node}", self.machine);
        let mut vms = VmsClient::new(self.session.channel.clone());
        let began = Instant::now();
        let task = self.session.call(&what, vms.start(self.request())).await?;
        finish(self.session, &what, task).await?;
        let mut console = self.attach(Check::Boot).await?;
        console.answer(0, BOOT_LIMIT).await.map_err(|why| self.failed(Check::Boot, why))?;
        let step = Step { action: "boot", total_ms: elapsed_ms(began), ..Step::default() };
        self.check(&mut console, step, peer).await
    }

    pub(super) async fn migrate(
        &mut self,
        from: &str,
        to: &str,
        peer: Option<Ipv4Addr>,
    ) -> Result<Step, Failure> {
        eprintln!("migrating the {} guest from {from} to {to}", self.machine);
        self.node = to.to_owned();
        let what = format!("migrate the {} guest from {from} to {to}", self.machine);
        let mut vms = VmsClient::new(self.session.channel.clone());
        let (vm, target) = (self.vm.clone(), to.to_owned());
        let request = v1::MigrateVmRequest { vm, target, ..v1::MigrateVmRequest::default() };
        let task = self.session.call(&what, vms.migrate(request)).await?;
        let task = finish(self.session, &what, task).await?;
        let moved: Moved = serde_json::from_str(&task.result).map_err(|_| {
            self.failed(Check::Migration, format!("task {} reports no figures", task.task_id))
        })?;
        self.paused_ms += moved.downtime_ms;
        let mut console = self.attach(Check::Migration).await?;
        // What the guest wrote on the previous node.
        self.ask(&mut console, Check::Disk, "verify").await?;
        let step = Step {
            action: "migrate",
            from: Some(from.to_owned()),
            total_ms: moved.total_ms,
            downtime_ms: Some(moved.downtime_ms),
            ..Step::default()
        };
        self.check(&mut console, step, peer).await
    }

    async fn attach(&self, check: Check) -> Result<Console, Failure> {
        let mut vms = VmsClient::new(self.session.channel.clone());
        let request = v1::ShowVmRequest { vm: self.vm.clone() };
        let vm = self.session.call("show the test VM", vms.show(request)).await?;
        if vm.node != self.node {
            return Err(self.failed(check, format!("the VM is {} on `{}`", vm.phase, vm.node)));
        }
        Console::attach(self.session, &self.vm).await
    }

    async fn check(
        &mut self,
        console: &mut Console,
        mut step: Step,
        peer: Option<Ipv4Addr>,
    ) -> Result<Step, Failure> {
        (step.machine, step.node) = (self.machine, self.node.clone());
        let written = self.ask(console, Check::Disk, "write").await?;
        step.disk_verified_bytes = self.parsed(Check::Disk, &written, written.parse().ok())?;
        if self.has_network {
            let lease = self.ask(console, Check::Network, "dhcp").await?;
            let (address, gateway) = self.parsed(Check::Network, &lease, parse_lease(&lease))?;
            self.address = Some(address);
            step.gateway_ping_ms = Some(self.ping(console, gateway).await?);
            if let Some(peer) = peer {
                step.peer_ping_ms = Some(self.ping(console, peer).await?);
            }
        }

        // The first exchange is often the slower one.
        let (first, second) = (self.own_clock(console).await?, self.own_clock(console).await?);
        let own = if first.error_ms < second.error_ms { first } else { second };
        if let Some(before) = self.last_clock.replace(own) {
            let gained = clock::step(before, own, step.downtime_ms.unwrap_or(0));
            step.clock_step_ms = Some(gained.map_err(|why| self.failed(Check::Clock, why))?.ms);
        }
        let offset = clock::offset(own, self.node_clock().await?, self.paused_ms);
        let offset = offset.map_err(|why| self.failed(Check::Clock, why))?;
        (step.clock_offset_ms, step.clock_error_ms) = (offset.ms, offset.error_ms);
        Ok(step)
    }

    async fn ping(&mut self, console: &mut Console, address: Ipv4Addr) -> Result<f64, Failure> {
        let text = self.ask(console, Check::Network, &format!("ping {address}")).await?;
        self.parsed(Check::Network, &text, text.parse().ok())
    }

    async fn own_clock(&mut self, console: &mut Console) -> Result<Reading, Failure> {
        let asked_ms = elapsed_ms(self.epoch);
        let text = self.ask(console, Check::Clock, "clock").await?;
        let unix_ms = self.parsed(Check::Clock, &text, clock::parse_ms(&text))?;
        Ok(Reading::new(unix_ms, asked_ms, elapsed_ms(self.epoch)))
    }

    /// No call returns a node's time, but a task has the time at which its node accepted it. Resuming
    /// a running VM is a task of its node that changes nothing.
    async fn node_clock(&self) -> Result<Reading, Failure> {
        let what = format!("read the clock of {}", self.node);
        let mut vms = VmsClient::new(self.session.channel.clone());
        let asked_ms = elapsed_ms(self.epoch);
        let task = self.session.call(&what, vms.resume(self.request())).await?;
        let answered_ms = elapsed_ms(self.epoch);
        let task = finish(self.session, &what, task).await?;
        Ok(Reading::new(task.started_unix_ms, asked_ms, answered_ms))
    }

    async fn ask(
        &mut self,
        console: &mut Console,
        check: Check,
        command: &str,
    ) -> Result<String, Failure> {
        self.commands += 1;
        console.send(self.commands, command).await;
        console.answer(self.commands, ANSWER_LIMIT).await.map_err(|why| self.failed(check, why))
    }

    fn parsed<T>(&self, check: Check, text: &str, value: Option<T>) -> Result<T, Failure> {
        value.ok_or_else(|| self.failed(check, format!("the guest answered `{text}`")))
    }

    fn request(&self) -> v1::VmRequest {
        v1::VmRequest { vm: self.vm.clone() }
    }

    fn failed(&self, check: Check, why: String) -> Failure {
        let (name, remedy) = match check {
            Check::Boot => ("boot", "repeat the test with `--cmdline ignore_loglevel`"),
            Check::Migration => ("migration", "see `clusterctl task list`"),
            Check::Disk => ("disk", "check the pool with `clusterctl storage show`"),
            Check::Network => (
                "network",
                "check that the network has DHCP, that the VMs' firewall rules allow ping, and that \
                 its packets pass between the nodes at full size (an overlay uses UDP port 4789)",
            ),
            Check::Clock => ("clock", "synchronize the nodes' clocks (`timedatectl`)"),
        };
        let (machine, node) = (self.machine, &self.node);
        Failure::new(Exit::Failed, format!("the {machine} guest failed the {name} check on {node}"))
            .why(why)
            .remedy(format!(
                "{remedy}\nsee also `clusterctl node check {node}`; `clusterctl report` on that \
                 node collects its logs"
            ))
    }
}

/// The guest's address and its gateway.
fn parse_lease(text: &str) -> Option<(Ipv4Addr, Ipv4Addr)> {
    let (address, gateway) = text.split_once(' ')?;
    Some((address.parse().ok()?, gateway.parse().ok()?))
}
