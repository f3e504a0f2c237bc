//! Nodes lose power, their network, or their wits: HA VMs come back elsewhere, never twice. One lab
//! and one HA guest for all: each scenario begins where the last one left the guest. Nodes that lose power as
//! such are in `lab_demo`, with the default lease, in `lab_migration` and in `lab_soak`.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use proto::v1::{ClusterStatus, HaStatus};
use tests::guest::client::Status;
use tests::lab::cluster::Roles;
use tests::lab::guest::Guest;
use tests::lab::handover::{Start, StartWatch};
use tests::lab::scenario::{Stage, play};
use tests::lab::{Lab, Options, wait_until};

const BOOT: Duration = Duration::from_secs(120);
/// A node with a hardware watchdog (i6300esb), and the one that has only the kernel's.
const HARDWARE_WATCHDOG: u32 = 2;
const SOFTDOG: u32 = 3;

#[test]
fn ha_vms_come_back_elsewhere_and_never_twice() -> anyhow::Result<()> {
    let lab = Lab::cluster(&Options { softdog: vec![SOFTDOG], ..Options::patient(3) })?;
    let web = Guest::new("web", 100);
    lab.create_guest(1, &web, None)?;
    let status = lab.await_guest(1, &web, BOOT)?;
    let mut stage = Failover { lab, web, status };
    play(
        &mut stage,
        &[
            ("what passes costs no node anything, and no VM", what_passes),
            ("a partitioned owner stops its VM before another node starts it", a_partition),
            ("a hung agent costs its node the VM", |stage| {
                a_hung_agent(stage, HARDWARE_WATCHDOG, "i6300ESB timer")
            }),
            ("softdog resets a node with a hung agent", |stage| {
                a_hung_agent(stage, SOFTDOG, "Software Watchdog")
            }),
            ("a hung node is reset or writes nothing more", a_hung_node),
            (
                "HA is switched on while a VM runs, and a failure of its node is rehearsed, and reported",
                a_rehearsal,
            ),
            ("a paused node is switched off by its BMC, and its VM starts at once", power_fencing),
            ("without a quorum changes are refused and other VMs run on", no_quorum),
        ],
    )?;
    stage.lab.down()
}

/// The lab, and its HA guest as it was last seen.
struct Failover {
    lab: Lab,
    web: Guest,
    status: Status,
}

impl Stage for Failover {
    /// All nodes are up and online, and one copy of the guest runs.
    fn check_whole(&mut self) -> anyhow::Result<()> {
        for number in self.lab.numbers() {
            self.lab.wait_up(number, BOOT)?;
        }
        self.lab.wait_healthy(1)?;
        let now = self.lab.wait_single_copy(1, &self.web)?;
        ensure!(now.boot_id == self.status.boot_id, "the guest was restarted once more");
        Ok(())
    }
}

impl Failover {
    /// The guest is (or is not) on the Raft leader's node.
    fn roles(&self, on_leader: bool) -> anyhow::Result<Roles> {
        self.lab.roles(&self.web.name, on_leader)
    }

    /// The guest is on a node of our choice, which does not lead; both are moved if need be.
    fn owned_by(&self, owner: u32) -> anyhow::Result<Roles> {
        let Self { lab, web, .. } = self;
        let others = || lab.numbers().into_iter().filter(|number| *number != owner);
        let watcher = others().next().context("a cluster of one")?;
        if lab.leader(watcher)? == owner {
            lab.set_leader(watcher, watcher)?;
        }
        lab.bring(watcher, &web.name, owner)?;
        Ok(Roles { owner, watcher })
    }

    /// Waits until the guest runs on another node, booted anew.
    fn wait_recovered(&mut self, Roles { owner, watcher }: Roles) -> anyhow::Result<()> {
        let Self { lab, web, .. } = self;
        let elsewhere = format!("it runs on another node than node{owner}");
        let owner_name = format!("node{owner}");
        lab.wait_vm(watcher, &web.name, BOOT, &elsewhere, |vm| {
            vm.phase == "started" && vm.node != owner_name && !vm.node.is_empty()
        })?;
        let after = lab.await_guest(watcher, web, BOOT)?;
        ensure!(after.boot_id != self.status.boot_id, "the old copy answers");
        self.status = after;
        Ok(())
    }

    /// The node that lost the guest is well again, and has no copy of it.
    fn wait_back(&self, Roles { owner, watcher }: Roles) -> anyhow::Result<()> {
        self.lab.wait_up(owner, BOOT)?;
        self.lab.wait_healthy(watcher)?;
        self.lab.wait_single_copy(watcher, &self.web).map(drop)
    }

    /// Looks for another node than the owner that starts the guest.
    fn watch(&self, Roles { owner, .. }: Roles) -> anyhow::Result<StartWatch> {
        let others: Vec<u32> = self.lab.numbers().into_iter().filter(|n| *n != owner).collect();
        self.lab.watch_start(&self.web, &others)
    }

    /// The former copy had written its last record when another node began to start the guest; all
    /// records are in order.
    fn check_handover(&self, watcher: u32, watch: StartWatch) -> anyhow::Result<()> {
        self.check_start(watcher, watch.seen()?)
    }

    /// The same, of a start that was seen.
    fn check_start(&self, watcher: u32, start: Start) -> anyhow::Result<()> {
        let records = self.lab.pause_and_check(watcher, &self.web)?;
        let (last, first) = start.check(&records, boot_id(&self.status)?)?;
        ensure!(first.wall_ns > last.wall_ns, "both wrote at once: {last:?}, {first:?}");
        println!(
            "{} records when node{} began to start it, none of the former copy after; {} ms \
             between its last and the new copy's first",
            start.records,
            start.node,
            (first.wall_ns - last.wall_ns) / 1_000_000
        );
        Ok(())
    }

    /// [`Self::machine_boot`] of each node.
    fn machine_boots(&self) -> anyhow::Result<Vec<String>> {
        self.lab.numbers().into_iter().map(|number| self.machine_boot(number)).collect()
    }

    /// Tells one start of a node's machine from another.
    fn machine_boot(&self, number: u32) -> anyhow::Result<String> {
        self.lab.exec(number, &["cat", "/proc/sys/kernel/random/boot_id"])
    }
}

/// A boot id as records have it.
fn boot_id(status: &Status) -> anyhow::Result<[u8; 16]> {
    let digits: String = status.boot_id.chars().filter(|c| *c != '-').collect();
    Ok(u128::from_str_radix(&digits, 16)?.to_be_bytes())
}

/// Meanwhile clients write the configuration on each node.
fn what_passes(stage: &mut Failover) -> anyhow::Result<()> {
    let roles = stage.roles(true)?;
    let Failover { lab, web, .. } = &*stage;
    let (boots, before) = (stage.machine_boots()?, lab.vm(roles.watcher, &web.name)?);
    let mut logs = Vec::new();
    for number in lab.numbers() {
        logs.push((number, lab.log_length(number)?));
    }
    let writers = lab.write_everywhere()?;
    disturb(lab, roles)?;
    println!("{} acknowledged writes, all there, in order", writers.check(lab)?);
    for (number, since) in logs {
        for text in ["HA: fenced: ", "ending HA VMs"] {
            ensure!(!lab.has_logged(number, since, text)?, "node{number} logged `{text}`");
        }
    }
    ensure!(stage.machine_boots()? == boots, "a machine was reset");
    let now = lab.vm(roles.watcher, &web.name)?;
    let stayed = now.generation == before.generation && now.node == before.node;
    ensure!(stayed, "the VM was moved, or started anew: {before:?}, {now:?}");
    Ok(())
}

/// All of it happens to the node that leads and has the guest, one after the other: each stall is for a quarter of
/// the lease, and over before the next. Its disk hangs for longer than the lease; then once more, with another leader
/// elected meanwhile.
fn disturb(lab: &Lab, Roles { owner, watcher }: Roles) -> anyhow::Result<()> {
    const HANG_S: u64 = 5;
    const DISK_HANGS: Duration = Duration::from_secs(30);
    /// By then its VM would have ended: that does so 0.6 L after the last answer.
    const LEASE_BINDS: Duration = Duration::from_secs(15);
    const HOUR_S: i64 = 3600;
    lab.network(|rules| (rules.jitter_ms, rules.lost_one_in) = (50, 100))?;
    let agent = lab.agent_pid(owner)?;
    lab.sh(owner, &format!("kill -STOP {agent}; sleep {HANG_S}; kill -CONT {agent}"))?;
    lab.wait_healthy(watcher)?;
    lab.set_leader(watcher, owner)?;
    lab.freeze(owner)?;
    std::thread::sleep(Duration::from_secs(HANG_S));
    lab.unfreeze(owner)?;
    lab.wait_healthy(watcher)?;
    // Another node led meanwhile.
    lab.set_leader(watcher, owner)?;
    for seconds in [HOUR_S, -2 * HOUR_S, HOUR_S] {
        lab.turn_clock(owner, seconds)?;
        lab.wait_healthy(watcher)?;
    }
    lab.hang_disk(owner)?;
    std::thread::sleep(DISK_HANGS);
    lab.thaw_disk(owner)?;
    lab.wait_healthy(watcher)?;
    let third = lab.numbers().into_iter().find(|number| ![owner, watcher].contains(number));
    lab.set_leader(watcher, watcher)?;
    lab.hang_disk(owner)?;
    lab.set_leader(watcher, third.context("a cluster of two")?)?;
    std::thread::sleep(LEASE_BINDS);
    lab.thaw_disk(owner)?;
    lab.heal()?;
    lab.wait_healthy(watcher)
}

fn a_partition(stage: &mut Failover) -> anyhow::Result<()> {
    let roles = stage.roles(false)?;
    let watch = stage.watch(roles)?;
    stage.lab.isolate(roles.owner)?;
    stage.wait_recovered(roles)?;
    stage.lab.heal()?;
    stage.wait_back(roles)?;
    stage.check_handover(roles.watcher, watch)
}

fn a_hung_agent(stage: &mut Failover, node: u32, watchdog: &str) -> anyhow::Result<()> {
    let roles = stage.owned_by(node)?;
    let identity = stage.lab.sh(node, "cat /sys/class/watchdog/watchdog0/identity")?;
    ensure!(identity.trim() == watchdog, "node{node}'s watchdog is {identity}");
    let watch = stage.watch(roles)?;
    let machine = stage.machine_boot(roles.owner)?;
    stage.lab.hang_agent(roles.owner)?;
    stage.wait_recovered(roles)?;
    stage.wait_back(roles)?;
    stage.check_handover(roles.watcher, watch)?;
    // Nobody petted the watchdog.
    ensure!(stage.machine_boot(roles.owner)? != machine, "the watchdog did not reset the node");
    Ok(())
}

/// It hangs for a minute, in which its VM comes to run elsewhere; its clock goes on.
fn a_hung_node(stage: &mut Failover) -> anyhow::Result<()> {
    const HANGS: Duration = Duration::from_secs(60);
    let roles = stage.roles(false)?;
    let watch = stage.watch(roles)?;
    let begin = Instant::now();
    stage.lab.freeze(roles.owner)?;
    stage.wait_recovered(roles)?;
    std::thread::sleep(HANGS.saturating_sub(begin.elapsed()));
    stage.lab.unfreeze(roles.owner)?;
    stage.wait_back(roles)?;
    stage.check_handover(roles.watcher, watch)
}

/// `clusterctl ha rehearse` says the same that the lab sees. The VM was not highly available a moment ago.
fn a_rehearsal(stage: &mut Failover) -> anyhow::Result<()> {
    let roles = stage.roles(false)?;
    for enabled in [false, true] {
        let set = format!("ha.enabled={enabled}");
        stage.lab.ctl(roles.watcher, &["config", "set", "vms/web", &set])?;
        let vm = stage.lab.vm(roles.watcher, "web")?;
        ensure!(vm.ha == enabled && vm.phase == "started", "after {set}: {vm:?}");
    }
    let guest = stage.lab.await_guest(roles.watcher, &stage.web, BOOT)?;
    ensure!(guest.boot_id == stage.status.boot_id, "the guest was restarted for that");
    let watch = stage.watch(roles)?;
    let machine = stage.machine_boot(roles.owner)?;
    let owner = format!("node{}", roles.owner);
    let refused = stage.lab.ctl_output(roles.owner, &["ha", "rehearse", &owner, "--yes"])?;
    ensure!(refused.code == 2, "a node was to report its own failure: {refused:?}");
    let report: serde_json::Value =
        stage.lab.ctl_json(roles.watcher, &["ha", "rehearse", &owner, "--yes"])?;
    println!("{report}");
    ensure!(stage.machine_boot(roles.owner)? != machine, "its machine was not reset");
    let vm = &report["vms"][0];
    let runs_on = format!("node{}", stage.lab.owner(roles.watcher, &stage.web.name)?);
    ensure!(vm["vm"] == "web" && vm["node"] == runs_on.as_str(), "{report}");
    stage.wait_recovered(roles)?;
    stage.wait_back(roles)?;
    stage.check_handover(roles.watcher, watch)
}

/// Neither the watchdog's time nor the lease's is waited for. The node is paused, its clock with it: no
/// lease of its own could hold it, which is said as long as nothing can switch it off.
fn power_fencing(stage: &mut Failover) -> anyhow::Result<()> {
    let roles = stage.roles(false)?;
    let names_the_gap = |lab: &Lab| -> anyhow::Result<bool> {
        let ha: HaStatus = lab.ctl_json(roles.watcher, &["ha", "status"])?;
        Ok(ha.degraded.iter().any(|said| said.contains("a pause longer than the lease")))
    };
    wait_until(BOOT, "it is said that nothing can switch the nodes off", || {
        names_the_gap(&stage.lab)
    })?;
    let bmc = stage.lab.bmc(roles.watcher)?;
    wait_until(BOOT, "the gap is closed", || Ok(!names_the_gap(&stage.lab)?))?;
    wait_until(BOOT, "it is known that all can be switched off", || {
        let ha: HaStatus = stage.lab.ctl_json(roles.watcher, &["ha", "status"])?;
        Ok(ha.nodes.iter().all(|node| node.protection.ends_with(", power fencing")))
    })?;
    let owner = format!("node{}", roles.owner);
    let tested = stage.lab.ctl(roles.watcher, &["node", "fence", &owner, "--test"])?;
    ensure!(tested.contains("fence_lab, plug node") && tested.contains(" on "), "{tested}");
    // Whoever leads by then must be able to; it never is the node itself.
    for number in stage.lab.numbers() {
        let asked = tested.lines().any(|line| line.starts_with(&format!("node{number} ")));
        ensure!(asked == (number != roles.owner), "node{number}: {tested}");
    }
    let watch = stage.watch(roles)?;
    let since = stage.lab.log_length(roles.watcher)?;
    stage.lab.pause(roles.owner)?;
    let begin = Instant::now();
    wait_until(BOOT, "its power is gone", || Ok(!stage.lab.is_on(roles.owner)?))?;
    let off = begin.elapsed();
    let started = watch.wait()?;
    let took = begin.elapsed();
    println!("node{} paused: off after {off:?}, started elsewhere after {took:?}", roles.owner);
    // For that, not for the end of its lease.
    let why = "is confirmed powered off";
    stage.lab.wait_log(roles.watcher, since, why)?;
    stage.lab.power_off(roles.owner)?;
    stage.wait_recovered(roles)?;
    stage.check_start(roles.watcher, started)?;
    wait_until(BOOT, "`node show` tells what was done to it", || {
        let shown = stage.lab.ctl(roles.watcher, &["node", "show", &owner])?;
        let told = [
            "ms: powering it off",
            "switched off from outside: confirmed by level 1 (fence_lab, plug node",
            "fenced: ",
            "stays off, as its document says",
        ];
        Ok(told.iter().all(|told| shown.contains(told)))
    })?;
    stage.lab.power_on(roles.owner)?;
    stage.wait_back(roles)?;
    for number in stage.lab.numbers() {
        stage.lab.ctl(roles.watcher, &["config", "rm", &format!("nodes/node{number}")])?;
    }
    drop(bmc);
    Ok(())
}

fn no_quorum(stage: &mut Failover) -> anyhow::Result<()> {
    stage.lab.bring(1, &stage.web.name, 1)?;
    let Failover { lab, web, .. } = stage;
    let plain = Guest { ha: false, ..Guest::new("plain", 101) };
    lab.create_guest(1, &plain, Some(1))?;
    let before = lab.await_guest(1, &plain, BOOT)?;
    let web_before = lab.vm(1, &web.name)?;

    // The harder case: with its power, the leader is gone whom node 1 asks.
    lab.set_leader(1, 2)?;
    lab.power_off(2)?;
    to_a_node_that_has_just_died(lab, &plain, &before)?;
    lab.power_off(3)?;
    minority_refuses(lab)?;
    let during = lab.await_guest(1, &plain, BOOT)?;
    ensure!(during.boot_id == before.boot_id, "the VM did not run on");
    // The HA VM may be started by others, for all that this node knows: it must not run here.
    lab.wait_vm(1, &web.name, BOOT, "the HA VM is isolated", |vm| vm.isolated)?;
    std::thread::sleep(Duration::from_secs(1));
    let written = lab.records(web)?.len();
    std::thread::sleep(Duration::from_secs(5));
    ensure!(lab.records(web)?.len() == written, "the isolated VM writes");

    for number in [2, 3] {
        lab.power_on(number)?;
    }
    for number in [2, 3] {
        lab.wait_up(number, BOOT)?;
    }
    lab.wait_healthy(1)?;
    lab.ctl(1, &["network", "create", "late0", "--bridge", "late0"])?;
    let after = lab.await_guest(1, &plain, BOOT)?;
    ensure!(after.boot_id == before.boot_id, "the VM did not run on");
    lab.stop_and_check(1, &plain)?;
    lab.ctl(1, &["vm", "delete", &plain.name])?;
    lab.wait_vm(1, &web.name, BOOT, "the HA VM runs again", |vm| {
        vm.phase == "started" && !vm.isolated && vm.generation == web_before.generation
    })?;
    let again = lab.await_guest(1, web, BOOT)?;
    ensure!(again.boot_id == stage.status.boot_id, "the HA VM was restarted");
    stage.status = again;
    let records = stage.lab.pause_and_check(1, &stage.web)?;
    ensure!(records.len() > written, "the resumed VM does not write");
    Ok(())
}

/// Node 2 has lost its power a moment ago; nobody can know that yet.
fn to_a_node_that_has_just_died(lab: &Lab, plain: &Guest, before: &Status) -> anyhow::Result<()> {
    let started = Instant::now();
    let output = lab.ctl_output(1, &["vm", "migrate", &plain.name, "node2"])?;
    println!("after {:?}, {}: {}", started.elapsed(), output.code, output.stderr.trim());
    ensure!(output.code != 0, "a VM was moved to a node without power");
    // By what the other nodes see, or by the attempt to reach it.
    let said = output.stderr.contains("node2") && output.stderr.contains("does not answer");
    ensure!(said, "that is not why: {}", output.stderr);
    ensure!(lab.owner(1, &plain.name)? == 1, "the VM has another owner");
    lab.wait_vm(1, &plain.name, BOOT, "it is started, not migrating", |vm| vm.phase == "started")?;
    let after = lab.await_guest(1, plain, BOOT)?;
    ensure!(after.boot_id == before.boot_id, "the VM did not run on");
    Ok(())
}

/// A write that is under way as the majority goes may have reached it: its outcome is unknown, and
/// that is said in time. Once the leader has noticed, writes are refused before they begin.
fn minority_refuses(lab: &Lab) -> anyhow::Result<()> {
    let refused = |bridge: &str, words: &[&str]| -> anyhow::Result<i32> {
        let started = Instant::now();
        let output = lab.ctl_output(1, &["network", "create", bridge, "--bridge", bridge])?;
        let took = started.elapsed();
        println!("answered after {took:?} with {}: {}", output.code, output.stderr);
        ensure!(output.code != 0, "a minority accepted a change");
        ensure!(took < Duration::from_secs(5), "it took {took:?}");
        let said = &output.stderr;
        ensure!(words.iter().any(|word| said.contains(word)), "it does not say why: {said}");
        Ok(output.code)
    };
    refused("early0", &["majority", "quorum", "outcome is unknown"])?;
    wait_until(BOOT, "the node knows that there is no quorum", || {
        let status = lab.ctl_json::<ClusterStatus>(1, &["cluster", "status"]);
        Ok(status.is_ok_and(|status| !status.quorum))
    })?;
    let code = refused("late0", &["majority", "quorum"])?;
    ensure!(code == 5, "the exit code for no quorum is 5, not {code}");

    // So are the files: they can be read, and are a read-only file system to who writes.
    let file = "/etc/holdfast/cluster/vms/plain.toml";
    let save = format!("cat {file} >/tmp/plain.toml && dd if=/tmp/plain.toml of={file} conv=fsync");
    let started = Instant::now();
    let output = lab.run(1, &["sh", "-c", &save], b"", Duration::from_secs(20))?;
    println!("the file: after {:?}, {output:?}", started.elapsed());
    ensure!(output.code != 0, "a minority saved a file");
    ensure!(output.stderr.contains("Read-only file system"), "{output:?}");
    ensure!(started.elapsed() < Duration::from_secs(5), "it took too long");
    Ok(())
}
