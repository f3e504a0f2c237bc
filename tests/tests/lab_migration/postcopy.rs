//! A guest that writes more than the link carries moves without the memory it writes to, and fetches it.

use std::time::Duration;

use anyhow::ensure;
use tests::lab::exec::Output;
use tests::lab::scenario::Scenario;
use tests::lab::{Lab, wait_until};

use super::{Moves, Roles};

/// Less bandwidth than the guest's writes take.
const OUTRUN: [&str; 3] = ["--post-copy", "--bandwidth", "4MiB"];
/// How long either side may take to give up connections that are cut.
const NOTICE: Duration = Duration::from_secs(60);

pub(super) const SCENARIOS: &[Scenario<Moves>] =
    &[("a guest runs ahead of its memory, also while source and target are cut apart", run_ahead)];

/// It goes on as if nothing had happened.
fn run_ahead(stage: &mut Moves) -> anyhow::Result<()> {
    let roles = stage.roles()?;
    let Roles { source, target, watcher } = roles;
    let Moves { lab, web, .. } = &*stage;
    let before = lab.await_guest(watcher, web, super::BOOT)?;
    let (since, to) = (lab.log_length(source)?, format!("node{target}"));
    let arguments = [&["vm", "migrate", &web.name, &to], &OUTRUN[..]].concat();
    let said: Output = std::thread::scope(|scope| {
        let migration = scope.spawn(|| lab.ctl_output(watcher, &arguments));
        lab.wait_log(source, since, "post-copy: ")?;
        cut_apart(lab, roles, &web.name)?;
        let said =
            migration.join().map_err(|_| anyhow::anyhow!("the migration's watcher broke"))?;
        anyhow::Ok(said?)
    })?;
    println!("clusterctl said: {said:?}");
    ensure!(said.code == 0, "{said:?}");
    ensure!(lab.owner(watcher, &web.name)? == target, "it has another owner");
    lab.check_memory(watcher, web)?;
    let after = lab.wait_single_copy(watcher, web)?;
    ensure!(after.memory_errors == 0, "the guest lost memory: {after:?}");
    ensure!(after.boot_id == before.boot_id, "the guest was restarted");
    ensure!(after.last_record > before.last_record, "no record was written since");
    Ok(())
}

/// Until both sides have noticed. Some of the guest's memory is missing meanwhile.
fn cut_apart(lab: &Lab, roles: Roles, vm: &str) -> anyhow::Result<()> {
    let Roles { source, target, watcher } = roles;
    let command =
        format!("grep -c 'lost the connection to' /run/holdfast/vms/{vm}/process.log; true");
    let noticed = |node| Ok::<u32, anyhow::Error>(lab.sh(node, &command)?.trim().parse()?);
    let before = [noticed(source)?, noticed(target)?];
    lab.partition(source, target)?;
    wait_until(NOTICE, "both sides notice that they are cut apart", || {
        Ok(noticed(source)? > before[0] && noticed(target)? > before[1])
    })?;
    let waits = lab.migration_task(watcher, vm)?.is_some();
    ensure!(waits, "all memory was there before they were cut apart");
    lab.heal()
}
