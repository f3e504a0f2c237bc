//! The steps of a run. A VM's backup or verification is a task of its own, usually on another node.

use std::time::{Duration, Instant};

use cluster::Consistency;
use futures::TryStreamExt as _;
use proto::record::Phase;
use proto::v1::backups_client::BackupsClient;
use proto::v1::tasks_client::TasksClient;
use proto::{Generation, Name, NodeId, Reason, v1};
use tonic::{Response, Status};

use super::run::{Run, SCHEDULER};
use super::{Action, BackupJobs, settings};
use crate::access::Caller;
use crate::backups::repo::Repo;
use crate::backups::{create, maintain, verify};
use crate::failure::Failure;
use crate::task::parse_id;

const POLL: Duration = Duration::from_millis(250);
/// How long a node has to start a task, and to answer a question about one.
const START_LIMIT: Duration = Duration::from_secs(120);
const ANSWER_LIMIT: Duration = Duration::from_secs(3);
/// A task whose node is silent for this long counts as failed.
const SILENCE_LIMIT: Duration = Duration::from_secs(30);

async fn ask<T>(
    jobs: &BackupJobs,
    node: NodeId,
    limit: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Failure> {
    let answer = tokio::time::timeout(limit, call).await;
    // `unreachable` takes a status without a message for a failure in transit.
    let answer = answer.unwrap_or_else(|_| Err(Status::unavailable("")));
    let peers = &jobs.backups.peers;
    answer.map(Response::into_inner).map_err(|status| peers.unreachable(node, &status).into())
}

/// Starts the backup or the verification of one VM. Returns the task's ID.
pub(super) async fn start(run: &Run, vm: &Name) -> Result<String, Failure> {
    let (backups, job) = (&run.jobs.backups, settings::to_message(&run.job));
    let placement = backups.store.placement(vm).await?.ok_or_else(|| {
        Failure::new(Reason::VmNotFound, "it does not exist")
            .with_remedy("restore it, or remove it from the job's `vms` in backups.toml")
    })?;
    if run.action == Action::Backup {
        let request = v1::CreateBackupRequest {
            vm: vm.to_string(),
            repo: job.repo,
            bandwidth_bytes_s: job.bandwidth_bytes_s,
            job: run.name.to_string(),
            ..v1::CreateBackupRequest::default()
        };
        let owner = placement.value.owner;
        if owner == backups.node_id {
            return create::start(backups, &run.caller, vm, request).await;
        }
        let mut client = BackupsClient::new(backups.peers.channel(owner)?);
        let call = client.create(run.caller.request(request)?);
        return Ok(ask(&run.jobs, owner, START_LIMIT, call).await?.task_id);
    }
    let request = v1::VerifyBackupRequest {
        vm: vm.to_string(),
        repo: job.repo,
        pool: job.verify_pool,
        timeout_s: job.verify_timeout_s,
        console_text: job.verify_console_text,
        bandwidth_bytes_s: job.bandwidth_bytes_s,
        ..v1::VerifyBackupRequest::default()
    };
    let Some(host) = verify::host(&run.jobs.restores, &request).await? else {
        return verify::start(&run.jobs.restores, &run.caller, request).await;
    };
    let mut client = BackupsClient::new(backups.peers.channel(host)?);
    let call = client.verify(run.caller.request(request)?);
    Ok(ask(&run.jobs, host, START_LIMIT, call).await?.task_id)
}

/// Changes when the VM starts, stops or moves. `None`: it is moving now, or its placement cannot be read.
pub(super) async fn resting_place(run: &Run, vm: &Name) -> Option<(Generation, Phase)> {
    let placement = run.jobs.backups.store.placement(vm).await.ok()??.value;
    let is_moving = matches!(placement.phase, Phase::Migrating { .. } | Phase::Relocating { .. });
    (!is_moving).then_some((placement.generation, placement.phase))
}

/// A task of any node.
pub(super) async fn get_task(jobs: &BackupJobs, id: &str) -> Result<v1::Task, Failure> {
    at_task(jobs, id, false).await
}

async fn at_task(jobs: &BackupJobs, id: &str, cancel: bool) -> Result<v1::Task, Failure> {
    let backups = &jobs.backups;
    let gone = || Failure::new(Reason::TaskNotFound, format!("no task `{id}`"));
    let (node, _) = parse_id(id).ok_or_else(gone)?;
    if node == backups.node_id {
        let task = if cancel { backups.tasks.cancel(id) } else { backups.tasks.get(id) };
        return match task {
            Some(task) => Ok(task),
            None => backups.operations.stored_task(id).await?.map(|it| it.task).ok_or_else(gone),
        };
    }
    let request = Caller::local(SCHEDULER).request(v1::GetTaskRequest { task_id: id.into() })?;
    let mut client = TasksClient::new(backups.peers.channel(node)?);
    match cancel {
        true => ask(jobs, node, ANSWER_LIMIT, client.cancel(request)).await,
        false => ask(jobs, node, ANSWER_LIMIT, client.get(request)).await,
    }
}

/// Waits for a step's task, and cancels it if the run is cancelled.
pub(super) async fn follow(run: &Run, id: &str) -> Result<(), Failure> {
    let mut heard = Instant::now();
    loop {
        match at_task(&run.jobs, id, run.task.cancel().is_cancelled()).await {
            Ok(task) if task.ended_unix_ms.is_none() => heard = Instant::now(),
            Ok(task) if task.state == "done" => return Ok(()),
            Ok(task) => {
                let reason = Reason::from_name(&task.reason).unwrap_or(Reason::Unknown);
                let cause = if task.error.is_empty() { task.state } else { task.error };
                return Err(Failure::new(reason, cause));
            }
            Err(failure) if failure.reason() == Reason::TaskNotFound => {
                let cause = format!("task {id} was interrupted by a restart of its node's agent");
                return Err(Failure::new(Reason::Aborted, cause));
            }
            Err(failure) if heard.elapsed() > SILENCE_LIMIT => {
                let cause = format!("the outcome of task {id} is unknown: {failure}");
                return Err(Failure::new(Reason::OutcomeUnknown, cause));
            }
            Err(_) => {}
        }
        tokio::time::sleep(POLL).await;
    }
}

pub(super) async fn configuration(run: &Run) -> Result<(), Failure> {
    let backups = &run.jobs.backups;
    let pieces = backups.store.cluster().backup(Consistency::Linearizable).await?;
    let file: Vec<u8> = pieces.try_concat().await?;
    create::configuration(backups, &run.task, &run.job.repo, &run.name, file).await
}

pub(super) async fn retention(run: &Run) -> Result<(), Failure> {
    let job = settings::to_message(&run.job);
    let request = v1::PruneBackupsRequest {
        repo: job.repo,
        job: run.name.to_string(),
        keep: job.keep,
        ..v1::PruneBackupsRequest::default()
    };
    let repo = Repo::open(&run.jobs.backups, &run.job.repo).await?.limited(job.bandwidth_bytes_s);
    maintain::prune_now(&run.jobs.backups, &repo, &run.task, &request).await.map(drop)
}
