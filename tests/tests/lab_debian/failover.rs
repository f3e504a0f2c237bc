//! The owner of an HA VM loses power, loses its network, or is paused.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tests::lab::cluster::Roles;
use tests::lab::handover::Start;
use tests::lab::slowdown::host_time;
use tests::lab::wait_until;

use crate::site::{LIMIT, Pool, Site, Vm, ha, next};

/// The promised median time from a power cut until the VM runs on another node.
const MEDIAN_LIMIT: Duration = Duration::from_secs(15);

pub(crate) const ELECTED: &str = "this node leads the cluster and its HA";
pub(crate) const FENCED: &str = "HA: fenced";
/// The steps of a failover, each with the text that an agent logs for it.
pub(crate) const STEPS: [(&str, &str); 4] = [
    ("leader ready", ELECTED),
    ("node fenced", FENCED),
    ("start begun", "starting vm="),
    ("old copy stale", "the other copy is recorded as stale"),
];
/// The last step, from the log of the VM's process.
pub(crate) const RUNNING: &str = "guest running";

/// The steps that a failover had, with their times since the failure.
pub(crate) type Steps = Vec<(&'static str, Duration)>;

/// A failover that takes this long has waited for the NFS server's lease of 90 s.
fn single_limit(site: &Site) -> Duration {
    site.lease * 3 / 2 + host_time(Duration::from_secs(25))
}

/// A failure of a VM's owner, after which the VM has started on another node.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) owner: u32,
    /// The number of a record that the guest had synced before the failure.
    pub(crate) synced: u64,
    /// From the failure until the guest's vCPUs ran on another node.
    pub(crate) took: Duration,
}

fn log_lengths(site: &Site) -> anyhow::Result<Vec<(u32, u64)>> {
    site.lab.numbers().into_iter().map(|node| Ok((node, site.lab.log_length(node)?))).collect()
}

/// A node's clock showed `unix_s` at `at` or a little earlier, so converted times are late rather than early.
struct Clock {
    unix_s: f64,
    at: Instant,
}

impl Clock {
    /// The reading whose answer was delayed least.
    fn read(site: &Site, node: u32) -> anyhow::Result<Self> {
        let begin = Instant::now();
        let once = |_| {
            let unix_s = site.lab.exec(node, &["date", "+%s.%N"])?.trim().parse()?;
            Ok(Self { unix_s, at: Instant::now() })
        };
        let readings = (0..5).map(once).collect::<anyhow::Result<Vec<_>>>()?;
        let lag = |clock: &Self| (clock.at - begin).as_secs_f64() - clock.unix_s;
        readings.into_iter().min_by(|a, b| lag(a).total_cmp(&lag(b))).context("no reading")
    }

    fn instant(&self, unix_s: f64) -> anyhow::Result<Instant> {
        Ok(self.at + host_time(Duration::try_from_secs_f64(unix_s - self.unix_s)?))
    }
}

/// The node's Unix time in the last line with `text` after the first `offset` bytes of its log.
fn logged_at(site: &Site, node: u32, offset: u64, text: &str) -> anyhow::Result<Option<f64>> {
    let log = std::fs::read(site.lab.folder().join(format!("{node}/agent.log")))?;
    let log = String::from_utf8_lossy(&log[usize::try_from(offset)?..]);
    log.lines().rfind(|line| line.contains(text)).map(unix_time).transpose()
}

/// The time stamp of a log line. The host parses it, because the nodes are busy.
fn unix_time(line: &str) -> anyhow::Result<f64> {
    let stamp = line.split(' ').find(|word| word.starts_with("20") && word.ends_with('Z'));
    let stamp = stamp.with_context(|| format!("no time stamp in {line:?}"))?;
    let output = Command::new("date").args(["-d", stamp, "+%s.%N"]).output()?;
    Ok(String::from_utf8(output.stdout)?.trim().parse()?)
}

/// Injects a fault into the VM's owner, and waits until another node runs the VM.
pub(crate) fn fail_owner(
    site: &mut Site,
    vm: &Vm,
    fault: impl FnOnce(&mut Site, u32) -> anyhow::Result<()>,
) -> anyhow::Result<Failure> {
    Ok(time_failure(site, vm, fault)?.0)
}

/// As [`fail_owner`], and also returns the steps.
pub(crate) fn time_failure(
    site: &mut Site,
    vm: &Vm,
    fault: impl FnOnce(&mut Site, u32) -> anyhow::Result<()>,
) -> anyhow::Result<(Failure, Steps)> {
    let owner = site.lab.owner(1, vm.name())?;
    let synced = site.wait_writes(vm, 5)?;
    let logs = log_lengths(site)?;
    let others = site.lab.numbers().into_iter().filter(|node| *node != owner);
    let clocks: BTreeMap<_, _> =
        others.map(|node| Ok((node, Clock::read(site, node)?))).collect::<anyhow::Result<_>>()?;
    let failed = Instant::now();
    fault(site, owner)?;
    let shown = |error: anyhow::Error| {
        let shown = site.lab.ctl(next(owner), &["vm", "show", vm.name()]);
        error.context(shown.unwrap_or_else(|error| format!("{error:#}")))
    };
    site.lab.wait_starts(owner, &[vm.name().to_owned()], &logs).map_err(shown)?;
    let seen = failed.elapsed().as_secs_f64();
    // The agent's line comes through the journal, which competes with the booting guest for the node's one CPU.
    let node = site.lab.owner(next(owner), vm.name())?;
    let log = format!("/run/holdfast/vms/{}/process.log", vm.name());
    let ran = site.sh(node, &format!("grep 'the guest is running' {log} | tail -n 1"))?;
    let clock = clocks.get(&node).context("the VM did not leave its node")?;
    let took = clock.instant(unix_time(&ran)?)?.duration_since(failed);
    println!(
        "node{owner} failed; {} ran on node{node} after {:.1} s, and the journal showed it after {seen:.1} s",
        vm.name(),
        took.as_secs_f64()
    );
    println!("{}", site.sh(node, &format!("tail -n 5 {log}"))?);
    let mut steps = Steps::new();
    for (step, text) in STEPS {
        let mut last: Option<Instant> = None;
        for (node, offset) in logs.iter().filter(|(node, _)| *node != owner) {
            // A line from before the clock was read is not of this failover.
            let logged = logged_at(site, *node, *offset, text)?;
            last = last.max(logged.and_then(|unix_s| clocks[node].instant(unix_s).ok()));
        }
        steps.extend(last.map(|at| (step, at.duration_since(failed))));
    }
    steps.push((RUNNING, took));
    for (step, time) in &steps {
        println!("  {time:5.1?} {step}");
    }
    Ok((Failure { owner, synced, took }, steps))
}

/// Makes the VM's owner the leader or a follower.
pub(crate) fn assign_roles(site: &Site, vm: &Vm, is_leader: bool) -> anyhow::Result<Roles> {
    // Beside a running guest, an emulated node can take longer to become leader than its lease allows.
    site.lab.ctl(1, &["vm", "pause", vm.name()])?;
    let roles = site.lab.roles(vm.name(), is_leader)?;
    site.lab.ctl(1, &["vm", "resume", vm.name()])?;
    Ok(roles)
}

/// Cuts the owner's power and waits until another node runs the VM.
pub(crate) fn cut_owner(site: &mut Site, vm: &Vm) -> anyhow::Result<Failure> {
    let cut = fail_owner(site, vm, |site, owner| site.lab.power_off(owner))?;
    ensure!(cut.took < single_limit(site), "the failover took {:.1} s", cut.took.as_secs_f64());
    Ok(cut)
}

/// Checks that the guest boots again and continues after the records that it had synced.
pub(crate) fn check_recovery(site: &Site, vm: &mut Vm, failure: &Failure) -> anyhow::Result<()> {
    let old_boot = vm.boot()?;
    site.wait_new_boot(vm)?;
    let records = site.records(next(failure.owner), vm)?;
    let synced = records.iter().find(|record| record.number == failure.synced);
    ensure!(
        synced.is_some_and(|record| record.boot_id == old_boot),
        "record {} was synced before the failure and is lost",
        failure.synced
    );
    let new_boot = vm.boot()?;
    ensure!(records.last().is_some_and(|last| last.boot_id == new_boot), "no new record arrived");
    Ok(())
}

/// Cuts the owner's power `count` times. Every second time, the owner is also the leader.
pub(crate) fn power_cuts(site: &mut Site, pool: Pool, count: usize) -> anyhow::Result<()> {
    let mut vm = site.start(pool, ha("web"), 1)?;
    let mut times = Vec::new();
    for round in 0..count {
        assign_roles(site, &vm, round % 2 == 1)?;
        let cut = cut_owner(site, &vm)?;
        site.lab.power_on(cut.owner)?;
        check_recovery(site, &mut vm, &cut)?;
        site.wait_ready()?;
        times.push(cut.took);
    }
    times.sort_unstable();
    let median = times[count / 2];
    println!("pool {}: median failover {median:.1?} of {times:.1?}", pool.name());
    ensure!(
        count == 1 || median <= host_time(MEDIAN_LIMIT),
        "the median failover took {median:.1?}"
    );
    // A node that was fenced three times is quarantined, and the next scenario's HA VM would start elsewhere.
    for node in site.lab.numbers() {
        site.lab.ctl(1, &["node", "resume", &format!("node{node}")])?;
    }
    site.finish(&vm)
}

/// Checks that the previous boot wrote nothing beyond the `before` records that it had on the server.
fn check_no_late_write(site: &Site, vm: &Vm, before: usize) -> anyhow::Result<()> {
    site.wait_ready()?;
    site.lab.wait_single_copy(1, &vm.guest)?;
    site.wait_writes(vm, 20)?;
    let start = Start { node: site.lab.owner(1, vm.name())?, records: before };
    let (last, first) = start.check(&site.records(1, vm)?, vm.boot()?)?;
    println!("the old boot ends at record {}; the new one starts at {}", last.number, first.number);
    Ok(())
}

/// The owner is cut off from the nodes and the server while it writes. Its hard mount retransmits
/// the pending write for as long as its kernel runs.
pub(crate) fn partition(site: &mut Site, pool: Pool) -> anyhow::Result<()> {
    let mut vm = site.start(pool, ha("web"), 1)?;
    site.lab.roles(vm.name(), false)?;
    let old_boot = vm.boot()?;
    let failure = fail_owner(site, &vm, |site, owner| site.lab.isolate(owner))?;
    let records = site.read_records(&vm)?;
    let before = records.iter().filter(|record| record.boot_id == old_boot).count();
    // At once: a late write is most likely to survive in the old kernel now.
    site.lab.heal()?;
    check_recovery(site, &mut vm, &failure)?;
    check_no_late_write(site, &vm, before)?;
    site.finish(&vm)
}

/// A node that is a VM can be paused together with its watchdog, so its lock must not be passed.
/// The HA VM waits until the server expires the lock.
pub(crate) fn paused_owner(site: &mut Site) -> anyhow::Result<()> {
    const OWNER: u32 = 3;
    power_cycle(site, OWNER, true)?;
    let mut vm = site.start(Pool::Nfs, ha("web"), OWNER)?;
    ensure!(site.lab.owner(1, vm.name())? == OWNER, "{} started on another node", vm.name());
    let watcher = site.lab.roles(vm.name(), false)?.watcher;
    let synced = site.wait_writes(&vm, 5)?;
    site.lab.pause(OWNER)?;
    let paused = Instant::now();
    let mut reason = None;
    wait_until(LIMIT, "the VM runs on another node", || {
        let shown = site.lab.vm(watcher, vm.name())?;
        ensure!(shown.phase != "error", "the wait ended in `error`: {}", shown.message);
        if matches!(&*shown.phase, "starting" | "unplaceable") && shown.message.contains("lock") {
            reason = Some(shown.message);
        }
        Ok(shown.phase == "started" && shown.node != format!("node{OWNER}"))
    })?;
    let took = paused.elapsed();
    let reason = reason.context("the VM was never shown as waiting for the lock")?;
    println!("{} waited {took:.1?}: {reason}", vm.name());
    ensure!(took > single_limit(site), "the lock of a paused node was passed after {took:.1?}");
    let old_boot = vm.boot()?;
    check_recovery(site, &mut vm, &Failure { owner: OWNER, synced, took })?;
    let records = site.records(watcher, &vm)?;
    site.lab.resume(OWNER)?;
    let before = records.iter().filter(|record| record.boot_id == old_boot).count();
    check_no_late_write(site, &vm, before)?;
    site.finish(&vm)?;
    power_cycle(site, OWNER, false)
}

fn power_cycle(site: &mut Site, node: u32, is_virtual: bool) -> anyhow::Result<()> {
    site.lab.power_off(node)?;
    site.lab.set_virtual(node, is_virtual)?;
    site.lab.power_on(node)?;
    site.wait_ready()
}
