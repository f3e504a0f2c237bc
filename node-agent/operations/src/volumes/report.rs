//! What each node knows about a pool: this node's answer, and asking the others.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster::Consistency;
use proto::record::PoolKind;
use proto::v1::pool_peer_client::PoolPeerClient;
use proto::v1::{DiskCopyStatus, PoolNode, PoolReport, ReportPoolRequest};
use proto::{Name, NodeId, Reason};
use tonic::Request;
use tonic::metadata::MetadataValue;

use super::{Disk, Replication};
use crate::failure::Failure;
use crate::health::pool_space::{Images, PoolSpace};
use crate::storage::block::{Context, catalog};
use crate::storage::replicated;

/// Request metadata that asks `PoolPeer.ReportPool` not to measure the pool, which can be slow.
pub const COPIES_ONLY: &str = "holdfast-copies-only";

/// How much of a report is wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    Copies,
    CopiesAndSpace,
}

impl Detail {
    /// How long a node has to answer.
    fn limit(self) -> Duration {
        match self {
            Self::Copies => Duration::from_secs(2),
            // Longer than the node itself waits for its storage.
            Self::CopiesAndSpace => Duration::from_secs(17),
        }
    }
}

/// The nodes' answers by pool and node. The error says why there is none.
#[derive(Debug)]
pub(super) struct Reports(BTreeMap<(Name, NodeId), Result<PoolReport, String>>);

impl Reports {
    pub(super) fn of(&self, pool: &Name, node: NodeId) -> Result<&PoolReport, String> {
        match self.0.get(&(pool.clone(), node)) {
            Some(answer) => answer.as_ref().map_err(Clone::clone),
            None => Err("the node was not asked".to_owned()),
        }
    }

    /// A node's view of its copy of the disk.
    pub(super) fn copy(&self, disk: &Disk, node: NodeId) -> DiskCopyStatus {
        self.find(disk, node, &disk.name)
    }

    pub(super) fn retired(&self, disk: &Disk, node: NodeId) -> DiskCopyStatus {
        self.find(disk, node, &replicated::retired_key(&disk.name))
    }

    fn find(&self, disk: &Disk, node: NodeId, key: &str) -> DiskCopyStatus {
        let without = |state: &str, problem: String| DiskCopyStatus {
            state: state.to_owned(),
            problem,
            ..DiskCopyStatus::default()
        };
        match self.of(&disk.pool, node) {
            Ok(report) => report.copies.get(key).cloned().unwrap_or_else(|| {
                let why = report.space.as_ref().map(|space| space.unavailable.clone());
                without("missing", why.unwrap_or_default())
            }),
            Err(why) => without("unreachable", why),
        }
    }
}

/// This node's report.
pub async fn own(
    handles: &Replication,
    pool: &Name,
    detail: Detail,
) -> Result<PoolReport, Failure> {
    let pools = handles.store.open_pools(Consistency::Stale).await?;
    let context = pools.block(pool);
    let mut space = PoolNode { node: handles.peers.own_name(), ..PoolNode::default() };
    let mut image_bytes = Images::new();
    if detail == Detail::CopiesAndSpace {
        let spec = handles.pool(pool).await?;
        match PoolSpace::here(&handles.store, pool, &spec).measure(&pools).await {
            Ok((measured, images)) => {
                space = PoolNode { node: space.node, ..measured };
                image_bytes = images;
                if let Some(context) = context.clone() {
                    let found = tokio::task::spawn_blocking(move || problem(&context)).await?;
                    space.unavailable = found.unwrap_or_default();
                }
            }
            Err(error) => space.unavailable = error.to_string(),
        }
    }
    let mut report = PoolReport { space: Some(space), image_bytes, ..PoolReport::default() };
    if let Some(context) = context.filter(|context| context.spec.kind == PoolKind::Replicated) {
        if detail == Detail::CopiesAndSpace
            && let Err(error) =
                tokio::task::spawn_blocking(crate::storage::thin::check_installed).await?
        {
            report.thin_problem = error.to_string();
        }
        let states = tokio::task::spawn_blocking(move || replicated::copy_states(&context));
        report.copies.extend(states.await?);
    }
    Ok(report)
}

/// Why this node cannot take part in a block pool although its storage works. Blocks.
fn problem(context: &Context) -> Option<String> {
    if context.spec.kind == PoolKind::Replicated
        && let Ok(members) = replicated::link::members(context)
        && let Some(member) = members.get(&context.me()).filter(|it| !it.problem.is_empty())
    {
        return Some(member.problem.clone());
    }
    catalog::problem(context)
}

/// Asks these nodes about these pools, all at once. Fenced nodes are not waited for.
pub(super) async fn collect(
    handles: &Replication,
    wanted: BTreeSet<(Name, NodeId)>,
    detail: Detail,
) -> Reports {
    let fenced = handles.store.fenced(Consistency::Stale).await.unwrap_or_default();
    let mut questions = Vec::new();
    for (pool, node) in wanted {
        let is_fenced = fenced.contains_key(&node);
        questions.push(async move {
            let answer = if !handles.is_member(node) {
                Err("the node is not a member of the cluster".to_owned())
            } else if is_fenced {
                Err("the node is fenced".to_owned())
            } else {
                ask(handles, &pool, node, detail).await.map_err(|failure| failure.to_string())
            };
            ((pool, node), answer)
        });
    }
    Reports(futures::future::join_all(questions).await.into_iter().collect())
}

/// Asks the nodes that have copies of these disks.
pub(super) async fn about(handles: &Replication, disks: &[Disk]) -> Reports {
    let mut wanted = BTreeSet::new();
    for disk in disks {
        let copies = disk.record.copies.iter().chain(&disk.record.retired);
        wanted.extend(copies.map(|copy| (disk.pool.clone(), copy.node)));
    }
    collect(handles, wanted, Detail::Copies).await
}

async fn ask(
    handles: &Replication,
    pool: &Name,
    node: NodeId,
    detail: Detail,
) -> Result<PoolReport, Failure> {
    let answer = async {
        if node == handles.store.cluster().node_id() {
            return own(handles, pool, detail).await;
        }
        let mut request = Request::new(ReportPoolRequest { pool: pool.to_string() });
        if detail == Detail::Copies {
            request.metadata_mut().insert(COPIES_ONLY, MetadataValue::from_static("1"));
        }
        let mut client = PoolPeerClient::new(handles.peers.channel(node)?);
        match client.report_pool(request).await {
            Ok(answer) => Ok(answer.into_inner()),
            Err(status) => Err(Failure::from(handles.peers.unreachable(node, &status))),
        }
    };
    tokio::time::timeout(detail.limit(), answer).await.unwrap_or_else(|_| {
        let cause = format!("the node did not answer within {} s", detail.limit().as_secs());
        Err(Failure::new(Reason::NodeUnreachable, cause))
    })
}
