//! Nodes, agents and links break when a migration's handover opens, and while the cluster records the new owner after
//! it. The leader is lost at earlier moments, too. What else breaks sooner is in `at_once`, and, with processes in place of
//! nodes, at each moment in `node-agent`'s tests.

use anyhow::{Context, ensure};
use tests::guest::client::Status;
use tests::lab::Lab;
use tests::lab::exec::{ExecError, Output};
use tests::lab::migration::HASTY;
use tests::lab::scenario::Scenario;

use super::{BOOT, Moves, Roles};

/// What breaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    SourceLosesPower,
    TargetLosesPower,
    LeaderLosesPower,
    SourceAndTargetCutApart,
    /// The agent's process is killed; its node and its VMs run on.
    SourceAgentKilled,
    TargetAgentKilled,
}

/// When it breaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Moment {
    /// The migration is in the configuration, and the target makes a process for it.
    Prepare,
    /// The handover record is committed, and the message may be sent at any time.
    Handover,
    /// The guest stands still for the rest of its memory.
    StopAndCopy,
    /// The message is sent, and the source is still the owner.
    Commit,
}

impl Moment {
    /// What the source logs when it begins, and when the next one does.
    fn between(self) -> (&'static str, Option<&'static str>) {
        match self {
            Self::Prepare => ("moving web from", Some("precopy, round")),
            Self::Handover => ("the handover to", None),
            Self::StopAndCopy => ("stop-and-copy, round", Some("committing")),
            Self::Commit => ("committing", None),
        }
    }

    /// For `vm migrate`.
    fn options(self) -> &'static [&'static str] {
        match self {
            Self::Prepare | Self::Handover | Self::Commit => &HASTY,
            // Half of what the guest holds is left for it, or more: seconds, however fast the machine is.
            Self::StopAndCopy => &["--bandwidth", "8MiB", "--limit", "4s", "--on-timeout", "force"],
        }
    }
}

pub(super) const SCENARIOS: &[Scenario<Moves>] = &[
    ("the source's agent is killed when the handover opens", |stage| {
        break_migration(stage, Moment::Handover, Fault::SourceAgentKilled)
    }),
    ("the source loses power when the handover opens", |stage| {
        break_migration(stage, Moment::Handover, Fault::SourceLosesPower)
    }),
    ("the source's agent is killed at the commit", |stage| {
        break_migration(stage, Moment::Commit, Fault::SourceAgentKilled)
    }),
    ("the target's agent is killed at the commit", |stage| {
        break_migration(stage, Moment::Commit, Fault::TargetAgentKilled)
    }),
    ("source and target are cut apart at the commit", |stage| {
        break_migration(stage, Moment::Commit, Fault::SourceAndTargetCutApart)
    }),
    ("the source loses power at the commit", |stage| {
        break_migration(stage, Moment::Commit, Fault::SourceLosesPower)
    }),
    ("the target loses power at the commit", |stage| {
        break_migration(stage, Moment::Commit, Fault::TargetLosesPower)
    }),
    ("the leader loses power at the commit", |stage| {
        break_migration(stage, Moment::Commit, Fault::LeaderLosesPower)
    }),
    ("the leader loses power while the target is prepared", |stage| {
        break_migration(stage, Moment::Prepare, Fault::LeaderLosesPower)
    }),
    ("the leader loses power while the guest stands still", |stage| {
        break_migration(stage, Moment::StopAndCopy, Fault::LeaderLosesPower)
    }),
];

impl Fault {
    /// The node without power.
    fn dead_node(self, roles: Roles) -> Option<u32> {
        match self {
            Self::SourceLosesPower => Some(roles.source),
            Self::TargetLosesPower => Some(roles.target),
            Self::LeaderLosesPower => Some(roles.watcher),
            Self::SourceAndTargetCutApart | Self::SourceAgentKilled | Self::TargetAgentKilled => {
                None
            }
        }
    }

    /// Whom to ask meanwhile.
    fn asked(self, roles: Roles) -> u32 {
        if self == Self::LeaderLosesPower { roles.source } else { roles.watcher }
    }

    /// Only the loss of a node that may have owned the guest by then may restart it.
    fn may_restart_guest(self) -> bool {
        matches!(self, Self::SourceLosesPower | Self::TargetLosesPower)
    }
}

/// One migration, one fault; the lab is whole again afterwards.
fn break_migration(stage: &mut Moves, moment: Moment, fault: Fault) -> anyhow::Result<()> {
    let roles = stage.roles()?;
    let asked = fault.asked(roles);
    println!("{fault:?}, {moment:?}, {roles:?}");
    let lab = &stage.lab;
    let before = lab.await_guest(asked, &stage.web, BOOT)?;
    let events_before = lab.vm(asked, "web")?.events;
    let said = meet(lab, roles, moment, fault)??;
    println!("clusterctl said: {said:?}");
    ensure!(said.code == 0 || said.stderr.len() > 20, "no reason was given: {}", said.stderr);
    if fault == Fault::LeaderLosesPower {
        // Only an election that takes too long is a reason to give it up.
        let is_excused = ["quorum", "leader"].iter().any(|word| said.stderr.contains(word));
        ensure!(said.code == 0 || is_excused, "it has failed for another reason: {}", said.stderr);
    }

    if let Some(node) = fault.dead_node(roles) {
        stage.lab.power_off(node)?; // for the books: it has none already
        // If it owned the VM, that is another node's first.
        let dead = format!("node{node}");
        stage.lab.wait_vm(asked, "web", BOOT, "it runs on a node that is on", |vm| {
            vm.phase == "started" && vm.node != dead && !vm.node.is_empty()
        })?;
        stage.lab.power_on(node)?;
        stage.lab.wait_up(node, BOOT)?;
    }
    let lab = &stage.lab;
    let after = lab.wait_single_copy(asked, &stage.web)?;
    let restarted = before.boot_id != after.boot_id;
    ensure!(!restarted || fault.may_restart_guest(), "{fault:?} restarted the guest");
    // What it was told to be is so, unless a node that was lost later took it away.
    let moved = lab.owner(asked, "web")? == roles.target;
    let lost = fault == Fault::TargetLosesPower;
    ensure!(said.code != 0 || moved || lost, "it was said to be moved, and is not: {said:?}");
    lab.heal()?;
    check_told(lab, asked, "web", &events_before)?;
    if matches!(fault, Fault::SourceAgentKilled | Fault::TargetAgentKilled) {
        lab.wait_healthy(asked)?;
        check_adopted(stage, asked, &before)?;
    }
    Ok(())
}

/// `vm show` says what happened since these events: more than what was asked for.
pub(super) fn check_told(lab: &Lab, asked: u32, vm: &str, before: &[String]) -> anyhow::Result<()> {
    let events = lab.vm(asked, vm)?.events;
    println!("the last events of {vm}: {:#?}", events.iter().rev().take(3).collect::<Vec<_>>());
    let told = events.iter().any(|event| !before.contains(event) && !event.contains("asked by"));
    ensure!(told, "`vm show {vm}` does not say what happened");
    Ok(())
}

/// Migrates, and breaks it at a moment; what `clusterctl` said in the end.
fn meet(
    lab: &Lab,
    roles: Roles,
    moment: Moment,
    fault: Fault,
) -> anyhow::Result<Result<Output, ExecError>> {
    let Roles { source, target, .. } = roles;
    let asked = fault.asked(roles);
    let agents = (lab.agent_pid(source)?, lab.agent_pid(target)?);
    let target_name = format!("node{target}");
    let arguments = [&["vm", "migrate", "web", &target_name], moment.options()].concat();
    let (begins, ends) = moment.between();
    let since = lab.log_length(source)?;
    std::thread::scope(|scope| {
        let migration = scope.spawn(|| lab.ctl_output(asked, &arguments));
        lab.wait_log(source, since, begins)?;
        if let Some(ends) = ends {
            ensure!(!lab.has_logged(source, since, ends)?, "{moment:?} was over before the fault");
        }
        match fault {
            Fault::SourceLosesPower | Fault::TargetLosesPower | Fault::LeaderLosesPower => {
                lab.cut_power(fault.dead_node(roles).context("whose power?")?)?;
            }
            Fault::SourceAndTargetCutApart => lab.partition(source, target)?,
            Fault::SourceAgentKilled => {
                lab.exec(source, &["kill", "-KILL", &agents.0]).map(drop)?
            }
            Fault::TargetAgentKilled => {
                lab.exec(target, &["kill", "-KILL", &agents.1]).map(drop)?
            }
        }
        migration.join().map_err(|_| anyhow::anyhow!("the migration's watcher broke"))
    })
}

/// The agents know their VMs again: the guest can be moved, from whichever has it to the other.
fn check_adopted(stage: &Moves, asked: u32, before: &Status) -> anyhow::Result<()> {
    let Moves { lab, web, .. } = stage;
    let owner = lab.owner(asked, &web.name)?;
    let elsewhere = lab.numbers().into_iter().find(|number| *number != owner && *number != asked);
    lab.bring(asked, &web.name, elsewhere.context("three nodes are needed")?)?;
    let after = lab.await_guest(asked, web, BOOT)?;
    ensure!(after.boot_id == before.boot_id, "the guest was restarted");
    Ok(())
}
