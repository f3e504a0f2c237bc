//! Backs up the VMs of a run side by side, one at a time on each node.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::try_join_all;
use proto::{Level, Name, NodeId};

use super::Action;
use super::run::Run;
use crate::failure::Failure;
use crate::store::backups::JobRun;
use crate::task::TaskError;

/// Does the steps of all VMs, or none if they must run in turn. Returns the run's record.
pub(super) async fn back_up(run: &Run, record: JobRun, vms: &[Name]) -> Result<JobRun, TaskError> {
    let store = &run.jobs.backups.store;
    // A bandwidth limit is for the whole job.
    let is_allowed = run.action == Action::Backup
        && run.job.bandwidth.is_none()
        && store.cluster().level() >= Level::TWO;
    if !is_allowed && record.begun.is_empty() {
        return Ok(record);
    }
    let begun = record.begun.keys().filter_map(|vm| vm.parse::<Name>().ok());
    let all: BTreeSet<Name> = begun.chain(vms.iter().cloned()).collect();
    let mut lanes: BTreeMap<Option<NodeId>, Vec<Name>> = BTreeMap::new();
    for vm in &all {
        let owner = store.placement(vm).await.map_err(Failure::from)?.map(|it| it.value.owner);
        lanes.entry(owner).or_default().push(vm.clone());
    }
    if lanes.len() < 2 && record.begun.is_empty() {
        return Ok(record);
    }
    let total = all.len() as u64;
    run.task.progress("VMs", record.succeeded_steps + record.failed_steps, total);
    let work: Vec<_> = lanes.into_values().map(|vms| lane(run, &record, vms, total)).collect();
    try_join_all(work).await?;
    let last = all.last().map(Name::to_string).unwrap_or_default();
    let end = |record: &mut JobRun| {
        (record.step, record.step_ended) = (last.clone(), true);
        record.begun.clear();
    };
    run.note(end).await
}

async fn lane(run: &Run, before: &JobRun, vms: Vec<Name>, total: u64) -> Result<(), TaskError> {
    for vm in vms {
        let outcome = match before.begun.get(vm.as_str()) {
            Some(None) => continue,
            Some(Some(task_id)) => run.resume(vm.as_str(), task_id).await?,
            None if run.task.cancel().is_cancelled() => continue,
            None => {
                run.note(|record| drop(record.begun.insert(vm.to_string(), Some(String::new()))))
                    .await?;
                run.vm_step(&vm).await?
            }
        };
        let record = run.end_step(vm.as_str(), outcome).await?;
        run.task.progress("VMs", record.succeeded_steps + record.failed_steps, total);
    }
    Ok(())
}
