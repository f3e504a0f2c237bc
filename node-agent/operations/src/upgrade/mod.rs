//! Rolling upgrades: which feature level each member supports, and raising the cluster's level.
//!
//! Invariant: the level rises only if every enrolled node has published support for it and has just
//! confirmed it on request. The transaction fails if a node's record changed or a node joined since.

mod error;
mod members;

use std::time::Duration;

use cluster::{Cluster, Consistency, StoreError, Txn, WatchEvent};
use futures::StreamExt as _;
use proto::record::LevelRecord;
use proto::{Level, Revision, keys, v1};
use tokio::time::Instant;

pub(crate) use self::error::FinishError;
pub(crate) use self::members::Published;
pub use self::members::published;
use self::members::{Surveyed, survey};
use crate::peers::Peers;
use crate::store::{RecordError, Store, Versioned};

/// The command that raises the level, as messages quote it.
const FINISH: &str = "`clusterctl cluster upgrade finish`";
/// How long `finish` waits for a restarted agent to publish its level.
const SETTLE_LIMIT: Duration = Duration::from_secs(5);
/// The most bytes of node names in a message. A document's refusal is cut off at 400 characters.
const NAMES_MAX: usize = 120;

/// The release of this agent.
pub fn own_release() -> v1::AgentRelease {
    v1::AgentRelease { version: env!("CARGO_PKG_VERSION").to_owned(), max_level: Level::MAX.0 }
}

/// The cluster's level, with the revision of its record (0: there is none).
pub async fn level(
    store: &Store,
    consistency: Consistency,
) -> Result<Versioned<Level>, RecordError> {
    Ok(match store.record::<LevelRecord>(keys::LEVEL, consistency).await? {
        Some(record) => Versioned { value: record.value.level, revision: record.revision },
        None => Versioned { value: Level::FIRST_RELEASE, revision: Revision(0) },
    })
}

/// `cluster upgrade status`. Without a quorum it shows the level that this node has applied.
pub async fn status(store: &Store, peers: &Peers) -> Result<v1::UpgradeStatus, RecordError> {
    let current = match level(store, Consistency::Linearizable).await {
        Err(RecordError::Store(_)) => level(store, Consistency::Stale).await?,
        confirmed => confirmed?,
    };
    let nodes = survey(store.cluster(), peers).await?;
    Ok(v1::UpgradeStatus {
        level: current.value.0,
        max_level: Level::MAX.0,
        next_step: next_step(current.value, &nodes),
        nodes: nodes.iter().map(Surveyed::message).collect(),
    })
}

/// `cluster upgrade finish`. Changes nothing if the level is already the highest.
pub async fn finish(
    store: &Store,
    peers: &Peers,
    author: &str,
) -> Result<v1::FinishUpgradeResponse, FinishError> {
    let deadline = Instant::now() + SETTLE_LIMIT;
    loop {
        match try_finish(store, peers, author).await {
            Err(error) if error.is_transient() && Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            outcome => return outcome,
        }
    }
}

async fn try_finish(
    store: &Store,
    peers: &Peers,
    author: &str,
) -> Result<v1::FinishUpgradeResponse, FinishError> {
    // Before the survey, so that a node that it misses makes the transaction fail.
    let joins = store.cluster().joins().await?;
    let current = level(store, Consistency::Linearizable).await?;
    let nodes = survey(store.cluster(), peers).await?;
    let (previous_level, target) = (current.value.0, highest_level(&nodes));
    if target <= current.value {
        return Ok(v1::FinishUpgradeResponse { previous_level, level: previous_level });
    }
    check_ready(target, &nodes)?;
    let mut txn = Txn::new().by(author);
    for Surveyed { published, .. } in &nodes {
        txn = txn.if_revision(keys::node(published.id), published.revision);
    }
    match store.cluster().raise_level(target, joins, txn).await {
        Ok(outcome) if outcome.committed() => {}
        // `Invalid`: a concurrent request has raised the level, which the next try finds.
        Ok(_) | Err(StoreError::Invalid(_)) => return Err(FinishError::Conflict),
        Err(error) => return Err(error.into()),
    }
    tracing::info!(level = %target, user = %author, "feature level raised");
    Ok(v1::FinishUpgradeResponse { previous_level, level: target.0 })
}

/// The level that the upgrade leads to.
fn highest_level(nodes: &[Surveyed]) -> Level {
    nodes.iter().map(Surveyed::max_level).fold(Level::MAX, Level::max)
}

fn check_ready(target: Level, nodes: &[Surveyed]) -> Result<(), FinishError> {
    let names = |wanted: &dyn Fn(&Surveyed) -> bool| {
        let found = nodes.iter().filter(|node| wanted(node));
        list(found.map(|node| node.published.name.as_str()))
    };
    if let Some(nodes) = names(&|node| node.max_level() < target) {
        return Err(FinishError::TooOld { nodes, target });
    }
    if let Some(nodes) = names(&|node| node.live.is_none()) {
        return Err(FinishError::Offline(nodes));
    }
    // A rollback of such a node would not change its record, so the transaction would not notice it.
    match names(&|node| node.published.max_level < target) {
        Some(nodes) => Err(FinishError::Unpublished(nodes)),
        None => Ok(()),
    }
}

fn next_step(current: Level, nodes: &[Surveyed]) -> String {
    let target = highest_level(nodes);
    if target <= current {
        return "none: the cluster is at the highest level that its nodes support".to_owned();
    }
    match check_ready(target, nodes) {
        Err(FinishError::TooOld { nodes, .. }) => format!("upgrade {nodes}, then run {FINISH}"),
        Err(FinishError::Offline(nodes)) => format!("bring {nodes} online, then run {FINISH}"),
        _ => format!("run {FINISH}"),
    }
}

/// What to do before a feature of level `needed` can be used.
pub fn remedy(needed: Level, members: &[Published]) -> String {
    let behind = members.iter().filter(|member| member.max_level < needed);
    match list(behind.map(|member| member.name.as_str())) {
        Some(nodes) => format!("upgrade {nodes}, then run {FINISH}"),
        None => format!("all nodes are upgraded, so run {FINISH}"),
    }
}

/// `node a`, `nodes a, b` or `nodes a, b and 7 more`. `None` if there are no names.
fn list<'a>(mut names: impl Iterator<Item = &'a str>) -> Option<String> {
    let mut text = names.next()?.to_owned();
    let (mut noun, mut omitted) = ("node", 0_usize);
    for name in names {
        noun = "nodes";
        if omitted == 0 && text.len() + name.len() <= NAMES_MAX {
            text.push_str(", ");
            text.push_str(name);
        } else {
            omitted += 1;
        }
    }
    Some(match omitted {
        0 => format!("{noun} {text}"),
        _ => format!("{noun} {text} and {omitted} more"),
    })
}

/// Resolves when this node's record is next written without its `max_level`, as the first release
/// does when it drains the node. The watch starts with this call, not with the first poll.
pub fn max_level_dropped(cluster: &Cluster) -> impl Future<Output = ()> + Send + use<> {
    let watch = cluster.watch(&keys::node(cluster.node_id()), Revision(0));
    let drops = |event: &WatchEvent| match event {
        WatchEvent::Put(kv) => members::release_in(kv).max_level < Level::MAX,
        WatchEvent::Deleted { .. } => false,
    };
    async move {
        if let Ok(mut watch) = watch {
            while let Some(Ok(batch)) = watch.next().await {
                if batch.events.iter().any(drops) {
                    return;
                }
            }
        }
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node with the level in its record, and the level that it answers with.
    fn node(name: &str, recorded: u32, live: Option<u32>) -> Surveyed {
        let published = Published {
            id: proto::NodeId(1),
            name: name.to_owned(),
            version: String::new(),
            max_level: Level(recorded),
            revision: Revision(1),
        };
        let live = live.map(|max_level| v1::AgentRelease { version: String::new(), max_level });
        Surveyed { published, live }
    }

    #[test]
    fn a_node_is_ready_only_if_its_record_and_its_answer_agree() {
        let max = Level::MAX.0;
        for (recorded, live, refusal, step) in [
            (max, Some(max), None, "run `"),
            (0, Some(0), Some("not supported by node b"), "upgrade node b, then"),
            (0, None, Some("not supported by node b"), "upgrade node b, then"),
            // Rolled back, and its record is not rewritten yet.
            (max, Some(0), Some("not supported by node b"), "upgrade node b, then"),
            (max, None, Some("no answer from node b"), "bring node b online"),
            (0, Some(max), Some("not published yet by node b"), "run `"),
            (max + 1, Some(max + 1), Some("not supported by node a"), "upgrade node a, then"),
        ] {
            let nodes = [node("a", max, Some(max)), node("b", recorded, live)];
            let error = check_ready(highest_level(&nodes), &nodes).err().map(|it| it.to_string());
            assert_eq!(error.is_some(), refusal.is_some(), "{nodes:?}: {error:?}");
            assert!(error.unwrap_or_default().contains(refusal.unwrap_or_default()), "{nodes:?}");
            assert!(next_step(Level(0), &nodes).starts_with(step), "{nodes:?}");
        }
        assert!(next_step(Level::MAX, &[node("a", max, None)]).starts_with("none"));
    }

    #[test]
    fn a_long_list_of_nodes_is_counted() {
        assert_eq!(list(["a", "b"].into_iter()).unwrap(), "nodes a, b");
        let long = "n".repeat(50);
        let listed = list(std::iter::repeat_n(long.as_str(), 9)).unwrap();
        assert_eq!(listed, format!("nodes {long}, {long} and 7 more"));
    }
}
