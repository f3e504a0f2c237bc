//! Random faults on real nodes, one after the other, for as long as is asked for: two HA guests write
//! numbered records all the while, and no two copies of one ever do at once. So do clients of the
//! configuration on each node, and none of their acknowledged writes is lost. What others ask of it and hear, by
//! its API, is linearizable. The nodes' clocks differ by minutes. Emulated nodes have twice the default's lease, and
//! Raft's times.
//!
//! `HOLDFAST_SOAK_MINUTES`: for how long (3); `tests/run --soak MINUTES`. `HOLDFAST_SOAK_SEED`: which
//! faults; the machines' own timing is not repeated with them.

#[path = "../consistency/check.rs"]
mod check;
mod clients;
#[path = "../consistency/history.rs"]
mod history;
#[path = "../consistency/rng.rs"]
mod rng;
#[path = "../../benches/bench/tls.rs"]
mod tls;
#[path = "../consistency/wishes.rs"]
mod wishes;

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, anyhow, ensure};
use clients::Clients;
use rng::Rng;
use tests::lab::guest::Guest;
use tests::lab::host::Accel;
use tests::lab::written::Writers;
use tests::lab::{Lab, Options, wait_until};

/// On a slow machine an emulated node boots its guest in up to four minutes, beside its clients.
const BOOT: Duration = Duration::from_secs(480);
/// The first fault, and each that comes after so many, is a power cut of all nodes.
const TOGETHER: usize = 12;
/// By how much the clocks of nodes are ahead of this machine's, seconds. Nodes may differ by five minutes.
const CLOCKS_S: [(u32, i64); 2] = [(2, 100), (3, -100)];

/// What can happen to a node.
#[derive(Debug, Clone, Copy)]
enum Fault {
    /// Its power is cut, and comes back after so many seconds.
    PowerCut(u64),
    /// All nodes' power is cut at the same moment, and comes back.
    PowerCutOfAll,
    /// It stands still for so many seconds, its clock does not.
    Hang(u64),
    /// It hears nobody for so many seconds.
    Isolation(u64),
    /// It and one other node do not hear each other for so many seconds; the third hears both.
    LinkCut(u64),
    /// All links lose frames and hold others back, for so many seconds.
    BadNetwork(u64),
    /// Its disk takes no writes for so many seconds.
    DiskHangs(u64),
    /// The processes of all VMs are killed.
    VmsKilled,
    /// Its power is cut so many milliseconds after a VM began to move to it, or away from it.
    PowerCutInMigration(u64),
    /// Its agent is killed, and is started again.
    AgentKilled,
    /// Its agent hangs for so many seconds.
    AgentHangs(u64),
    /// It is drained, and taken back.
    Drain,
    /// It reboots as planned.
    Reboot,
}

struct Soak {
    lab: Lab,
    guests: Vec<Guest>,
    writers: Writers,
    rng: Rng,
}

#[test]
fn random_faults_never_make_two_of_one() -> anyhow::Result<()> {
    let number = |variable: &str| -> anyhow::Result<Option<u64>> {
        let Ok(text) = std::env::var(variable) else { return Ok(None) };
        text.parse().map(Some).with_context(|| format!("{variable}={text} is no number"))
    };
    let asked = number("HOLDFAST_SOAK_MINUTES")?;
    let minutes = asked.unwrap_or(3);
    // The same faults in each run of all tests; others each time that somebody asks for a soak.
    let by_clock = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let seed = number("HOLDFAST_SOAK_SEED")?.unwrap_or(if asked.is_some() { by_clock } else { 1 });
    println!("{minutes} min, HOLDFAST_SOAK_SEED={seed}");
    let lab = Lab::cluster(&match Accel::detect() {
        Accel::Kvm => Options::temporary(3),
        Accel::Tcg => Options::crowded(3),
    })?;
    let guests = vec![Guest::new("web", 100), Guest::new("db", 101)];
    for guest in &guests {
        lab.create_guest(1, guest, None)?;
    }
    for guest in &guests {
        lab.await_guest(1, guest, BOOT)?;
        // Each kill is a failure, and so many may come within minutes that it would be given up.
        let document = format!("vms/{}", guest.name);
        lab.ctl(1, &["config", "set", &document, "ha.max_restarts=10"])?;
    }
    let clients = Clients::start(&lab, seed)?;
    let writers = lab.write_everywhere()?;
    let mut soak = Soak { lab, guests, writers, rng: Rng::new(seed) };
    soak.await_writes(10)?;
    let begin = Instant::now();
    let mut faults: usize = 0;
    while faults == 0 || begin.elapsed() < Duration::from_secs(60 * minutes) {
        let node = u32::try_from(soak.rng.between(1, 3))?;
        let together = faults.is_multiple_of(TOGETHER);
        let fault = if together { Fault::PowerCutOfAll } else { soak.fault() };
        let at = begin.elapsed();
        soak.set_clocks()?;
        soak.cause(node, fault).with_context(|| format!("node{node}: {fault:?} after {at:?}"))?;
        let healed = soak.check_whole();
        healed.with_context(|| format!("after node{node}: {fault:?} at {at:?}"))?;
        faults += 1;
        println!(
            "[{:6.1} s] node{node}: {fault:?}, all whole again",
            begin.elapsed().as_secs_f64()
        );
    }
    let Soak { lab, guests, writers, .. } = soak;
    println!("{} acknowledged writes, all there, in order", writers.check(&lab)?);
    println!("{} operations of others, which one store could have done", clients.check()?);
    for guest in &guests {
        let records = lab.stop_and_check(1, guest)?;
        let boots = records.last().map_or(0, |record| record.boots_before + 1);
        println!("{}: {} records of {boots} boots, all in order", guest.name, records.len());
    }
    println!("{faults} faults, none of them made two copies of one VM");
    lab.down()
}

impl Soak {
    fn fault(&mut self) -> Fault {
        // From what nobody need notice to what a node is fenced for.
        let lease_s = self.lab.state().lease_ms / 1000;
        let seconds = self.rng.between(lease_s / 5, 3 * lease_s);
        match self.rng.between(0, 11) {
            0 => Fault::PowerCut(seconds),
            1 => Fault::Hang(seconds),
            2 => Fault::Isolation(seconds),
            3 => Fault::AgentKilled,
            4 => Fault::AgentHangs(seconds),
            5 => Fault::Drain,
            6 => Fault::LinkCut(seconds),
            7 => Fault::BadNetwork(seconds),
            8 => Fault::DiskHangs(seconds),
            9 => Fault::VmsKilled,
            10 => Fault::PowerCutInMigration(self.rng.between(0, 5000)),
            _ => Fault::Reboot,
        }
    }

    fn cause(&mut self, node: u32, fault: Fault) -> anyhow::Result<()> {
        let name = format!("node{node}");
        let other = if node == 1 { 2 } else { 1 };
        match fault {
            Fault::PowerCut(seconds) => {
                self.lab.power_off(node)?;
                last(seconds);
                self.lab.power_on(node)
            }
            Fault::PowerCutOfAll => {
                let lab = &self.lab;
                std::thread::scope(|scope| {
                    let cut = |node| scope.spawn(move || lab.cut_power(node));
                    let cuts: Vec<_> = lab.numbers().into_iter().map(cut).collect();
                    let broken = |_| anyhow!("who cuts a node's power broke");
                    cuts.into_iter().try_for_each(|cut| cut.join().map_err(broken)?)
                })?;
                for node in self.lab.numbers() {
                    self.lab.power_off(node)?; // for the books: it has none already
                    self.lab.power_on(node)?;
                }
                Ok(())
            }
            Fault::Hang(seconds) => {
                self.lab.freeze(node)?;
                last(seconds);
                self.lab.unfreeze(node)
            }
            Fault::Isolation(seconds) => {
                self.lab.isolate(node)?;
                last(seconds);
                self.lab.heal()
            }
            Fault::LinkCut(seconds) => {
                self.lab.partition(node, other)?;
                last(seconds);
                self.lab.heal()
            }
            Fault::BadNetwork(seconds) => {
                self.lab.network(|rules| (rules.jitter_ms, rules.lost_one_in) = (100, 20))?;
                last(seconds);
                self.lab.heal()
            }
            Fault::DiskHangs(seconds) => {
                self.lab.hang_disk(node)?;
                last(seconds);
                self.lab.thaw_disk(node)
            }
            Fault::VmsKilled => {
                for number in self.lab.numbers() {
                    for pid in self.lab.vm_pids(number)? {
                        self.lab.exec(number, &["kill", "-KILL", &pid])?;
                    }
                }
                Ok(())
            }
            Fault::PowerCutInMigration(after_ms) => {
                self.cut_in_migration(node, other, Duration::from_millis(after_ms))?;
                self.lab.power_off(node)?; // for the books
                self.lab.power_on(node)
            }
            Fault::AgentKilled => self.lab.kill_agent(node),
            Fault::AgentHangs(seconds) => {
                self.lab.hang_agent(node)?;
                last(seconds);
                // Where its watchdog has reset the machine meanwhile, another agent runs there.
                drop(self.lab.thaw_agent(node));
                Ok(())
            }
            Fault::Drain => {
                self.lab.ctl(other, &["node", "drain", &name])?;
                self.lab.ctl(other, &["node", "resume", &name]).map(drop)
            }
            Fault::Reboot => {
                let boot = self.lab.sh(node, "cat /proc/sys/kernel/random/boot_id")?;
                self.lab.ctl(other, &["node", "reboot", &name])?;
                wait_until(BOOT, "it has booted anew", || {
                    let now = self.lab.sh(node, "cat /proc/sys/kernel/random/boot_id");
                    Ok(now.is_ok_and(|now| now != boot))
                })
            }
        }
    }

    /// Has a guest moved from `node` to `other`, or from where it is to `node`.
    fn cut_in_migration(&self, node: u32, other: u32, after: Duration) -> anyhow::Result<()> {
        let name = self.guests.first().map(|guest| guest.name.clone()).context("no guest")?;
        let target = if self.lab.owner(other, &name)? == node { other } else { node };
        std::thread::scope(|scope| {
            // Who is asked goes on; it may be done before the cut, or fail by it.
            scope.spawn(|| drop(self.lab.migrate(other, &name, target)));
            std::thread::sleep(after);
            self.lab.cut_power(node)
        })
    }

    /// A node that has booted has this machine's time.
    fn set_clocks(&self) -> anyhow::Result<()> {
        for (node, ahead_s) in CLOCKS_S {
            let now_s = i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs())?;
            self.lab.sh(node, &format!("date -s @{}", now_s + ahead_s))?;
        }
        Ok(())
    }

    /// Waits for so many more acknowledged writes of the configuration.
    fn await_writes(&self, more: usize) -> anyhow::Result<()> {
        let wanted = self.writers.acknowledged() + more;
        wait_until(BOOT, "clients write", || Ok(self.writers.acknowledged() >= wanted))
    }

    /// All nodes are up and online, and the configuration is written; one copy of each guest runs, on its
    /// owner, and serves; its records are in order.
    fn check_whole(&self) -> anyhow::Result<()> {
        let lab = &self.lab;
        for number in lab.numbers() {
            lab.wait_up(number, BOOT)?;
        }
        lab.wait_healthy(1)?;
        self.await_writes(1)?;
        lab.wait_single_copies(1, &self.guests, BOOT)?;
        for guest in &self.guests {
            // It may just return to where it left for a drain, or its agent be starting: nobody has noticed yet
            // that it was killed.
            let asked = |command: &str| lab.ctl(1, &["vm", command, &guest.name]).is_ok();
            wait_until(BOOT, "the guest is paused", || Ok(asked("pause")))?;
            let records = lab.records(guest);
            wait_until(BOOT, "the guest runs on", || Ok(asked("resume")))?;
            ensure!(!records?.is_empty(), "{} has written nothing", guest.name);
        }
        Ok(())
    }
}

/// For so long.
fn last(seconds: u64) {
    std::thread::sleep(Duration::from_secs(seconds));
}
