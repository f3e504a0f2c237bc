//! A guest moves between nodes while it works and a client talks to it; strangers call at the port
//! it comes in by; things break on the way. Whatever happens, one copy runs, its disk is in order,
//! and it was not restarted unless its node was lost.

mod at_once;
mod faults;
mod memory;
mod memtest;
mod postcopy;
mod strangers;
mod vhost;
mod vsock;

use std::time::Duration;

use anyhow::{Context, ensure};
use tests::guest::client::Status;
use tests::lab::guest::Guest;
use tests::lab::scenario::{Scenario, Stage, play};
use tests::lab::{Lab, Options};

const BOOT: Duration = Duration::from_secs(240);
/// Slow enough that a round of precopy can be met: what the guest holds takes several seconds.
const SLOW: [&str; 2] = ["--bandwidth", "8MiB"];

#[test]
fn a_guest_moves_there_and_back_and_strangers_get_nothing() -> anyhow::Result<()> {
    let lab = Lab::cluster(&Options::patient(3))?;
    // Much to send, for the moves that count; the others look at what goes wrong, with less. Its disk has tables that each
    // node has to see as the one before has left them.
    let big = Guest { checked_mib: 64, format: "qcow2", ..Guest::new("big", 101) };
    let big = Guest { memory_mib: 192, memory_max_mib: 320, ..big };
    let scenarios: &[Scenario<Moves>] = &[
        ("a move that is cancelled leaves the guest where it is", a_cancelled_move),
        ("four moves, there and back, lose nothing", four_moves),
        ("memtest86+ finds no error in memory that moves", memtest::finds_no_error),
    ];
    let lab = play_with(lab, big, scenarios)?;
    let hasty = Guest { checked_mib: 24, checked_mib_s: 12, ..Guest::new("hasty", 102) };
    let lab = play_with(lab, hasty, postcopy::SCENARIOS)?;
    let web = Guest { cpus: 2, ..Guest::new("web", 100) };
    play_and_end(stage(lab, web)?, &[vhost::SCENARIOS, strangers::SCENARIOS].concat())
}

#[test]
fn a_guest_moves_whatever_breaks_on_the_way() -> anyhow::Result<()> {
    let (lab, web) = at_once::play_on(Lab::cluster(&Options::crowded(3))?)?;
    let status = lab.await_guest(1, &web, BOOT)?;
    play_and_end(Moves { lab, web, status }, faults::SCENARIOS)
}

/// Plays with one guest, whose disk is in order in the end; the lab is without it then.
fn play_with(lab: Lab, guest: Guest, scenarios: &[Scenario<Moves>]) -> anyhow::Result<Lab> {
    let mut stage = stage(lab, guest)?;
    play(&mut stage, scenarios)?;
    let Moves { lab, web, .. } = stage;
    remove(&lab, &web)?;
    Ok(lab)
}

/// Plays with one guest, whose disk is in order in the end.
fn play_and_end(mut stage: Moves, scenarios: &[Scenario<Moves>]) -> anyhow::Result<()> {
    play(&mut stage, scenarios)?;
    let records = stage.lab.stop_and_check(1, &stage.web)?;
    println!("{} records, all in order", records.len());
    stage.lab.down()
}

/// The guest is made, and serves from node 1.
fn stage(lab: Lab, web: Guest) -> anyhow::Result<Moves> {
    lab.create_guest(1, &web, Some(1))?;
    let status = lab.await_guest(1, &web, BOOT)?;
    Ok(Moves { lab, web, status })
}

/// A guest's disk is in order, and the guest is deleted.
fn remove(lab: &Lab, guest: &Guest) -> anyhow::Result<()> {
    lab.stop_and_check(1, guest)?;
    lab.ctl(1, &["vm", "delete", &guest.name]).map(drop)
}

/// The lab, and its guest as it was last seen.
struct Moves {
    lab: Lab,
    web: Guest,
    status: Status,
}

/// Who does what in a scenario.
#[derive(Debug, Clone, Copy)]
struct Roles {
    source: u32,
    target: u32,
    /// Neither of both, and the Raft leader; it is asked.
    watcher: u32,
}

impl Stage for Moves {
    fn check_whole(&mut self) -> anyhow::Result<()> {
        let found = whole(&self.lab, std::slice::from_ref(&self.web))?;
        self.status = found.into_iter().next().context("no guest was looked at")?;
        Ok(())
    }
}

/// All nodes are up and online, and one copy of each guest runs, with its disk in order: what they say of themselves.
fn whole(lab: &Lab, guests: &[Guest]) -> anyhow::Result<Vec<Status>> {
    for number in lab.numbers() {
        lab.wait_up(number, BOOT)?;
    }
    lab.heal()?;
    lab.wait_healthy(1)?;
    let found = lab.wait_single_copies(1, guests, BOOT)?;
    for (guest, status) in guests.iter().zip(&found) {
        ensure!(status.memory_errors == 0, "{} lost memory: {status:?}", guest.name);
        ensure!(status.disk_error.is_empty(), "{} lost its disk: {status:?}", guest.name);
        lab.pause_and_check(1, guest)?;
    }
    Ok(found)
}

impl Moves {
    /// The guest is on a node that does not lead.
    fn roles(&self) -> anyhow::Result<Roles> {
        let Self { lab, web, .. } = self;
        let roles = lab.roles(&web.name, false)?;
        let (source, watcher) = (roles.owner, roles.watcher);
        let target = lab.numbers().into_iter().find(|n| *n != source && *n != watcher);
        Ok(Roles { source, target: target.context("three nodes are needed")?, watcher })
    }
}

fn a_cancelled_move(stage: &mut Moves) -> anyhow::Result<()> {
    let Roles { source, target, watcher } = stage.roles()?;
    let Moves { lab, web, status: before } = stage;
    let (pids, target) = (lab.vm_pids(source)?, format!("node{target}"));
    let arguments = [&["vm", "migrate", &web.name, &target], &SLOW[..]].concat();
    let output = std::thread::scope(|scope| {
        let migration = scope.spawn(|| lab.ctl_output(watcher, &arguments));
        lab.wait_precopy(watcher, &web.name)?;
        let task = lab.migration_task(watcher, &web.name)?.context("it is over already")?;
        lab.ctl(watcher, &["task", "cancel", &task.task_id])?;
        let output = migration.join().map_err(|_| anyhow::anyhow!("its watcher broke"))?;
        anyhow::Ok(output?)
    })?;
    println!("clusterctl said: {output:?}");
    ensure!(output.code != 0 && output.stderr.contains("cancel"), "{output:?}");
    let after = lab.wait_single_copy(watcher, web)?;
    ensure!(after.boot_id == before.boot_id, "the guest was restarted");
    ensure!(lab.owner(watcher, &web.name)? == source, "it has another owner");
    ensure!(lab.vm_pids(source)? == pids, "it is another process");
    Ok(())
}

/// On the first way somebody is connected to it without a network; on the second one, there and back, its programs use
/// memory that has come since it began.
fn four_moves(stage: &mut Moves) -> anyhow::Result<()> {
    let Moves { lab, web, status: first } = stage;
    let home = lab.owner(3, &web.name)?;
    let away = lab.numbers().into_iter().find(|n| *n != home && *n != 3);
    let away = away.context("three nodes are needed")?;
    let talk = lab.talk(3, web)?;
    let go = |target: u32| {
        let figures = lab.migrate(3, &web.name, target)?;
        println!("to node{target}: {figures:?}");
        ensure!(lab.owner(3, &web.name)? == target, "it has another owner");
        ensure!(figures.bytes > 0 && figures.rounds >= 1, "{figures:?}");
        anyhow::Ok(())
    };
    vsock::break_off(lab, 3, web, || go(away))?;
    go(home)?;
    lab.check_no_thread_spins(home)?;
    memory::comes(lab, 3, web)?;
    go(away)?;
    go(home)?;
    memory::goes(lab, 3, web)?;
    lab.check_memory(3, web)?;
    let last = lab.wait_single_copy(3, web)?;
    println!("memory: {} rounds, {} errors", last.memory_rounds, last.memory_errors);
    ensure!(last.memory_errors == 0, "the guest lost memory: {last:?}");
    ensure!(last.boot_id == first.boot_id, "the guest was restarted");
    ensure!(last.last_record > first.last_record, "no record was written meanwhile");
    let report = talk.finish()?;
    println!("the client: {report:?}");
    ensure!(report.connections == 1 && report.wrong_answers == 0, "{report:?}");

    let records = lab.pause_and_check(3, web)?;
    let boots = records.last().map(|record| record.boots_before);
    ensure!(boots == Some(0), "more than one boot wrote");
    ensure!(u64::try_from(records.len())? >= last.last_record, "a record that was synced is gone");
    Ok(())
}
