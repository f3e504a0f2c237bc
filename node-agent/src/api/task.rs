//! `Tasks`: each task lives on the node that its ID names. The store answers for a node that
//! has restarted or is lost.

use futures::StreamExt as _;
use proto::documents::Role;
use proto::v1::task_update::Update;
use proto::v1::tasks_client::TasksClient;
use proto::v1::tasks_server::Tasks;
use proto::v1::{self, GetTaskRequest, ListTasksRequest, ListTasksResponse, Task, TaskUpdate};
use proto::{NodeId, Reason};
use std::sync::Arc;
use std::time::Duration;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::{Answers, Api, visible};
use crate::access::Caller;
use crate::access::may_cancel;
use crate::node::Node;
use crate::peers::is_transport_error;
use crate::task::history::StoredTask;
use crate::task::parse_id;

/// How long another node has to list its tasks.
const LIST_LIMIT: Duration = Duration::from_secs(2);
const STORED_POLL: Duration = Duration::from_millis(250);

fn unknown(id: &str) -> Status {
    Reason::TaskNotFound.status(format!(
        "no task `{id}`: each node keeps only its newest tasks; see `clusterctl task list`"
    ))
}

/// Where a task is: `None` if here, or if its node was removed.
fn home(node: &Node, id: &str) -> Result<Option<(NodeId, Channel)>, Status> {
    let (of, _) = parse_id(id).ok_or_else(|| {
        Status::invalid_argument(format!("`{id}` is not a task id, such as 1-42"))
    })?;
    if of == node.id {
        return Ok(None);
    }
    Ok(node.peers().channel(of).ok().map(|channel| (of, channel)))
}

/// Waits until a task of any node has ended, or that node is lost.
pub(super) async fn wait(node: &Node, caller: &Caller, task_id: String) -> Result<(), Status> {
    let Some((_, channel)) = home(node, &task_id)? else {
        node.tasks.wait(&task_id).await;
        return Ok(());
    };
    let request = caller.request(GetTaskRequest { task_id })?;
    let mut updates = TasksClient::new(channel).follow(request).await?.into_inner();
    while updates.message().await?.is_some() {}
    Ok(())
}

/// A task in this node's memory or in the store, if the caller may see it.
async fn own_task(node: &Node, caller: &Caller, id: &str) -> Result<Task, Status> {
    let sight = caller.sight(&node.store).await?;
    let found = match node.tasks.get(id) {
        Some(task) => Some((task, node.tasks.began_at(id))),
        None => node.operations.stored_task(id).await?.map(|it| (it.task, it.began_at)),
    };
    let found = found.filter(|(task, began_at)| visible::task(caller, &sight, *began_at, task));
    found.map(|(task, _)| task).ok_or_else(|| unknown(id))
}

/// The node to ask for a task. A lost node is not asked for one that the store has.
async fn live_home(node: &Node, id: &str) -> Result<Option<(NodeId, Channel)>, Status> {
    let Some((of, channel)) = home(node, id)? else { return Ok(None) };
    let is_stored =
        node.operations.is_lost(of).await? && node.operations.stored_task(id).await?.is_some();
    Ok((!is_stored).then_some((of, channel)))
}

/// Passes on another node's error, unless the node is unreachable and the store has the task's end.
async fn fall_back(node: &Node, of: NodeId, id: &str, status: Status) -> Result<(), Status> {
    let has_ended = is_transport_error(&status)
        && node.operations.stored_task(id).await?.is_some_and(|stored| stored.has_ended());
    if has_ended { Ok(()) } else { Err(node.peers().unreachable(of, &status)) }
}

/// Waits for the end of a stored task, then sends its log and the task.
fn follow_stored(node: &Arc<Node>, id: String) -> Answers<TaskUpdate> {
    let operations = node.operations.clone();
    let ended = async move {
        loop {
            match operations.stored_task(&id).await {
                Ok(Some(stored)) if !stored.has_ended() => tokio::time::sleep(STORED_POLL).await,
                Ok(Some(StoredTask { task, log, .. })) => {
                    let all = log.into_iter().map(Update::Log).chain([Update::Ended(task)]);
                    return all.map(|it| Ok(TaskUpdate { update: Some(it) })).collect::<Vec<_>>();
                }
                Ok(None) => return vec![Err(unknown(&id))],
                Err(failure) => return vec![Err(Status::from(failure))],
            }
        }
    };
    futures::stream::once(ended).flat_map(futures::stream::iter).boxed()
}

/// What a task is, where it is.
async fn kind_of(
    node: &Node,
    caller: &Caller,
    home: Option<&(NodeId, Channel)>,
    wanted: &GetTaskRequest,
) -> Result<String, Status> {
    let Some((of, channel)) = home else {
        return Ok(own_task(node, caller, &wanted.task_id).await?.kind);
    };
    let answer = TasksClient::new(channel.clone()).get(caller.request(wanted.clone())?).await;
    Ok(answer.map_err(|status| node.peers().unreachable(*of, &status))?.into_inner().kind)
}

#[tonic::async_trait]
impl Tasks for Api {
    async fn list(
        &self,
        request: Request<ListTasksRequest>,
    ) -> Result<Response<ListTasksResponse>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let limit = match request.into_inner().limit {
            0 => 50,
            limit => usize::try_from(limit).unwrap_or(usize::MAX).min(1_000),
        };
        let sight = caller.sight(&node.store).await?;
        let mut tasks = node.tasks.list(if sight.is_all() { limit } else { usize::MAX });
        tasks.retain(|task| {
            visible::task(&caller, &sight, node.tasks.began_at(&task.task_id), task)
        });
        let mut from_store = vec![node.id];
        if !caller.is_forwarded() {
            let others = node.cluster().members().into_iter().filter(|m| m.node_id != node.id);
            let others: Vec<NodeId> = others.map(|member| member.node_id).collect();
            let lists = others.clone().into_iter().map(|member| {
                let (node, caller) = (node.clone(), caller.clone());
                async move {
                    let channel = node.peers().channel(member)?;
                    let message = ListTasksRequest { limit: u32::try_from(limit).unwrap_or(0) };
                    let mut client = TasksClient::new(channel);
                    let list = client.list(caller.request(message)?);
                    let answer = tokio::time::timeout(LIST_LIMIT, list).await;
                    answer.map_err(|_| Status::deadline_exceeded(""))?.map(Response::into_inner)
                }
            });
            let lists: Vec<Result<ListTasksResponse, Status>> =
                futures::future::join_all(lists).await;
            for (member, list) in others.into_iter().zip(lists) {
                match list {
                    Ok(list) => tasks.extend(list.tasks),
                    Err(_) => from_store.push(member),
                }
            }
        }
        for member in from_store {
            for (id, stored) in node.operations.stored_tasks(member).await? {
                if node.tasks.get(&id).is_none()
                    && visible::task(&caller, &sight, stored.began_at, &stored.task)
                {
                    tasks.push(stored.task);
                }
            }
        }
        tasks.sort_by_key(|task| std::cmp::Reverse(task.started_unix_ms));
        tasks.truncate(limit);
        Ok(Response::new(ListTasksResponse { tasks }))
    }

    async fn get(&self, request: Request<GetTaskRequest>) -> Result<Response<Task>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let message = request.into_inner();
        if let Some((of, channel)) = live_home(&node, &message.task_id).await? {
            match TasksClient::new(channel).get(caller.request(message.clone())?).await {
                Ok(answer) => return Ok(answer),
                Err(status) => fall_back(&node, of, &message.task_id, status).await?,
            }
        }
        own_task(&node, &caller, &message.task_id).await.map(Response::new)
    }

    type FollowStream = Answers<TaskUpdate>;

    async fn follow(
        &self,
        request: Request<GetTaskRequest>,
    ) -> Result<Response<Self::FollowStream>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let message = request.into_inner();
        if let Some((of, channel)) = live_home(&node, &message.task_id).await? {
            match TasksClient::new(channel).follow(caller.request(message.clone())?).await {
                Ok(updates) => {
                    return Ok(Response::new(node.peers().relayed(of, updates.into_inner())));
                }
                Err(status) => fall_back(&node, of, &message.task_id, status).await?,
            }
        }
        own_task(&node, &caller, &message.task_id).await?;
        Ok(Response::new(match node.tasks.follow(&message.task_id) {
            Some(updates) => updates.map(Ok).boxed(),
            None => follow_stored(&node, message.task_id),
        }))
    }

    async fn cancel(&self, request: Request<GetTaskRequest>) -> Result<Response<Task>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let message = request.into_inner();
        let home = home(&node, &message.task_id)?;
        if caller.role < Role::Admin {
            may_cancel(&caller, &kind_of(&node, &caller, home.as_ref(), &message).await?)?;
        }
        if let Some((of, channel)) = home {
            let answer = TasksClient::new(channel).cancel(caller.request(message)?).await;
            return answer.map_err(|status| node.peers().unreachable(of, &status));
        }
        let task = own_task(&node, &caller, &message.task_id).await?;
        if caller.scope().is_some() && task.user != caller.user {
            caller.require(&node.store, &super::parse_name(&task.subject)?, Role::Operator).await?;
        }
        tracing::info!(task = %message.task_id, user = %caller.user, "asked to cancel");
        Ok(Response::new(node.tasks.cancel(&message.task_id).unwrap_or(task)))
    }

    async fn list_unfinished(
        &self,
        request: Request<v1::ListUnfinishedRequest>,
    ) -> Result<Response<v1::ListUnfinishedResponse>, Status> {
        Caller::of(&request)?;
        let operations = self.node()?.operations.unfinished().await?;
        Ok(Response::new(v1::ListUnfinishedResponse { operations }))
    }

    async fn resolve(
        &self,
        request: Request<v1::ResolveTaskRequest>,
    ) -> Result<Response<v1::ResolveTaskResponse>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let v1::ResolveTaskRequest { id, forget } = request.into_inner();
        node.operations.resolve(&id, forget).await?;
        tracing::info!(task = %id, user = %caller.user, forget, "resolved");
        Ok(Response::new(v1::ResolveTaskResponse {}))
    }
}
