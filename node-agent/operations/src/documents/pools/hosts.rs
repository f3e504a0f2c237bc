//! The nodes that use a block pool: finds one for a request, and waits for all of them.

use std::time::{Duration, Instant};

use cluster::{Consistency, Member};
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use proto::record::PoolKind;
use proto::v1::pool_peer_client::PoolPeerClient;
use proto::{Name, NodeId, Reason, v1};

use crate::documents::Documents;
use crate::failure::Failure;
use crate::peers::is_transport_error;
use crate::storage::block::{Context, catalog};
use crate::storage::replicated::link;

/// For one report. The other node may have to run a program.
const REPORT_LIMIT: Duration = Duration::from_secs(10);
/// For a node to load modules, log in and publish its keys.
const ACTIVATION_LIMIT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(500);
/// An import waits this long for its copies to make progress. A node that checks its copy is silent,
/// so each 32 MiB add a second.
const COPY_LIMIT: Duration = Duration::from_secs(30);

fn hosts(documents: &Documents, pool: &v1::Pool) -> Vec<Member> {
    let mut members = documents.store.cluster().members();
    members.retain(|it| !it.witness && (pool.nodes.is_empty() || pool.nodes.contains(&it.name)));
    members
}

/// Why a node cannot use a pool, or an empty text if it can. `None`: the node does not answer.
async fn report(documents: &Documents, node: NodeId, pool: &str) -> Option<String> {
    let mut client = PoolPeerClient::new(documents.peers.channel(node).ok()?);
    let request = v1::ReportPoolRequest { pool: pool.to_owned() };
    match tokio::time::timeout(REPORT_LIMIT, client.report_pool(request)).await.ok()? {
        Ok(report) => Some(report.into_inner().space.unwrap_or_default().unavailable),
        Err(status) if is_transport_error(&status) => None,
        Err(status) => Some(status.message().to_owned()),
    }
}

/// The node that should handle a request about a block pool. `None`: this node uses the pool itself.
pub async fn other_host(documents: &Documents, pool: &v1::Pool) -> Result<Option<NodeId>, Failure> {
    let hosts = hosts(documents, pool);
    if hosts.iter().any(|host| host.node_id == documents.node_id) {
        return Ok(None);
    }
    let mut answers = FuturesUnordered::new();
    for host in &hosts {
        answers.push(async move {
            report(documents, host.node_id, &pool.name).await.map(|_| host.node_id)
        });
    }
    while let Some(answer) = answers.next().await {
        if answer.is_some() {
            return Ok(answer);
        }
    }
    let cause = format!("no node of pool `{}` answers", pool.name);
    Err(Failure::new(Reason::NodeUnreachable, cause).with_remedy("see `clusterctl node list`"))
}

/// Waits until the other nodes can use a new pool. Returns a line for each that cannot.
pub(super) async fn await_usable(
    documents: &Documents,
    name: &Name,
    pool: &v1::Pool,
) -> Vec<String> {
    let pools = documents.store.open_pools(Consistency::Stale).await.ok();
    let context = pools.and_then(|pools| pools.block(name));
    let replicated = context.filter(|context| context.spec.kind == PoolKind::Replicated);
    let hosts = hosts(documents, pool);
    let mut waits = Vec::new();
    for host in &hosts {
        waits.push(await_host(documents, host, name, replicated.as_ref()));
    }
    join_all(waits).await.into_iter().flatten().collect()
}

async fn await_host(
    documents: &Documents,
    host: &Member,
    pool: &Name,
    replicated: Option<&Context>,
) -> Option<String> {
    let (node, until) = (&host.name, Instant::now() + ACTIVATION_LIMIT);
    loop {
        let problem = match host.node_id == documents.node_id {
            true => Some(String::new()),
            false => report(documents, host.node_id, pool.as_str()).await,
        };
        let Some(mut problem) = problem else {
            return Some(format!(
                "node {node} does not answer; it sets the pool up when it returns"
            ));
        };
        if let Some(context) = replicated
            && problem.is_empty()
            && !takes_copies(context.clone(), host.node_id).await
        {
            problem = format!("its replication link is not up: run `clusterctl node check {node}`");
        }
        if problem.is_empty() {
            return None;
        }
        if Instant::now() >= until {
            return Some(format!("node {node} cannot use the pool yet: {problem}"));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// A new disk gets copies only on nodes that have published their address and free space.
async fn takes_copies(context: Context, node: NodeId) -> bool {
    let published = move || {
        link::members(&context)
            .is_ok_and(|members| members.get(&node).is_some_and(|it| it.free_bytes.is_some()))
    };
    tokio::task::spawn_blocking(published).await.unwrap_or(false)
}

/// Waits until the online nodes of a shared block pool have an imported file.
pub(crate) async fn await_copies(
    context: Context,
    file: String,
    size_bytes: u64,
) -> Result<(), Failure> {
    let image = context.reference(&file);
    let remedy = format!("copying continues; see `clusterctl storage show {}`", context.name);
    let limit = COPY_LIMIT + Duration::from_secs(size_bytes >> 25);
    let wait = move || catalog::wait_while_copying(&context, &file, size_bytes, limit);
    let why = match tokio::task::spawn_blocking(wait).await? {
        Ok(true) => return Ok(()),
        Ok(false) => format!("not all nodes have it after {} s without progress", limit.as_secs()),
        Err(error) => format!("its copies cannot be checked: {error}"),
    };
    let cause = format!("image `{image}` was imported, but {why}");
    Err(Failure::new(Reason::CopyFailed, cause).with_remedy_after("; ", remedy))
}
