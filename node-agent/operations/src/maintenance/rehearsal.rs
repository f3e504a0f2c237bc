//! `ha rehearse`: resets another node, and records how its HA VMs recover.
//!
//! [`proto::ha::rehearsal`] decides. The reset and the wait are one task, so a client that disconnects
//! loses nothing.

use std::time::{Duration, Instant};

use proto::ha::rehearsal::{DEFAULT_LIMIT, Denied, POLL_INTERVAL, Progress, check};
use proto::v1::RehearseRequest;
use tokio::sync::oneshot;

use super::{Rehearsal, crash};
use crate::access::Caller;
use crate::failure::Failure;
use crate::task::{TaskContext, TaskError, TaskResult};

/// Returns the task's ID once the node has accepted the reset.
pub async fn start(
    rehearsal: &Rehearsal,
    caller: &Caller,
    request: &RehearseRequest,
) -> Result<String, Failure> {
    let name = request.node.as_str();
    let before = rehearsal.status.ha(caller).await?;
    let cluster = rehearsal.status.cluster(caller).await?;
    check(request, &before, &cluster).map_err(refused)?;
    let target = rehearsal.peers.find(name).ok_or_else(|| Failure::node_not_found(name))?;
    let limit = request.limit_ms.map_or(DEFAULT_LIMIT, Duration::from_millis);
    let progress = Progress::new(name, &before);
    let (report_reset, reset) = oneshot::channel();
    let task_id = rehearsal.tasks.start("ha.rehearse", name, &caller.user, |task| {
        let (rehearsal, caller, name) = (rehearsal.clone(), caller.clone(), name.to_owned());
        async move {
            let outcome = crash::reset(&rehearsal.reset, &caller, target).await;
            drop(report_reset.send(outcome.clone()));
            outcome?;
            task.log(format!("{name} is reset"));
            watch(&rehearsal, &caller, &task, progress, limit).await
        }
    })?;
    reset.await.map_err(Failure::internal)??;
    Ok(task_id)
}

/// Ends with the report even if the limit passes, because a failed task has no result.
async fn watch(
    rehearsal: &Rehearsal,
    caller: &Caller,
    task: &TaskContext,
    mut progress: Progress,
    limit: Duration,
) -> TaskResult {
    let begin = Instant::now();
    let recovery = async {
        while !progress.is_complete() {
            tokio::time::sleep(POLL_INTERVAL).await;
            // If the reset node was the leader, there is no answer until the next election.
            let Ok(status) = rehearsal.status.ha(caller).await else { continue };
            for line in progress.observe(&status, begin.elapsed()) {
                task.log(line);
            }
        }
    };
    tokio::select! {
        _ = tokio::time::timeout(limit, recovery) => {}
        () = task.cancel().cancelled() => return Err(TaskError::Cancelled),
    }
    Ok(Some(serde_json::to_value(progress.into_report()).map_err(Failure::internal)?))
}

fn refused(denied: Denied) -> Failure {
    let cause = [vec![denied.summary], denied.obstacles].concat().join("; ");
    Failure::new(denied.reason, cause).with_remedy_after("; ", denied.remedy)
}
