//! The release of each member: what its record says, and what its agent answers now.

use std::time::Duration;

use cluster::{Cluster, Consistency, KeyValue, Member, StoreError};
use proto::v1::upgrades_client::UpgradesClient;
use proto::{Level, NodeId, Revision, keys, v1};
use serde::Deserialize;
use tonic::Code;

use crate::peers::{Peers, is_transport_error};

/// A member that takes longer to answer counts as offline.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);
/// The version of the only release without `Upgrades.GetRelease`.
const FIRST_VERSION: &str = "0.1.0";

/// A member's release according to its record. Without a readable record, its level is 0.
#[derive(Debug, Clone)]
pub struct Published {
    pub id: NodeId,
    pub name: String,
    pub version: String,
    pub(crate) max_level: Level,
    /// Of the record; 0: there is none.
    pub revision: Revision,
}

/// The fields of a node's record that must stay readable whichever release wrote the rest.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Release {
    version: String,
    pub(super) max_level: Level,
}

pub(super) fn release_in(record: &KeyValue) -> Release {
    serde_json::from_slice(&record.value).unwrap_or_default()
}

/// All members by name, learners and witnesses too, as this node has applied them.
pub async fn published(cluster: &Cluster) -> Result<Vec<Published>, StoreError> {
    let records = cluster.range(keys::NODES, "", 0, Consistency::Stale).await?.kvs;
    let of = |member: Member| {
        let key = keys::node(member.node_id);
        let record = records.iter().find(|record| record.key == key);
        let Release { version, max_level } = record.map(release_in).unwrap_or_default();
        let revision = record.map_or(Revision(0), |record| record.mod_revision);
        Published { id: member.node_id, name: member.name, version, max_level, revision }
    };
    let mut members: Vec<Published> = cluster.members().into_iter().map(of).collect();
    members.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(members)
}

/// A member's record and its answer.
#[derive(Debug)]
pub(super) struct Surveyed {
    pub(super) published: Published,
    /// `None`: it did not answer.
    pub(super) live: Option<v1::AgentRelease>,
}

impl Surveyed {
    /// The answer takes precedence: the record of a node that was just rolled back is out of date.
    pub(super) fn max_level(&self) -> Level {
        self.live.as_ref().map_or(self.published.max_level, |live| Level(live.max_level))
    }

    pub(super) fn message(&self) -> v1::NodeRelease {
        let version = self.live.as_ref().map_or(&self.published.version, |live| &live.version);
        v1::NodeRelease {
            name: self.published.name.clone(),
            version: version.clone(),
            max_level: self.max_level().0,
            online: self.live.is_some(),
        }
    }
}

/// Reads the records, and then asks all members at once.
pub(super) async fn survey(cluster: &Cluster, peers: &Peers) -> Result<Vec<Surveyed>, StoreError> {
    let mut answers = Vec::new();
    for member in published(cluster).await? {
        answers.push(ask(member, cluster.node_id(), peers));
    }
    Ok(futures::future::join_all(answers).await)
}

async fn ask(published: Published, own_id: NodeId, peers: &Peers) -> Surveyed {
    let live = if published.id == own_id {
        Some(super::own_release())
    } else {
        tokio::time::timeout(ANSWER_LIMIT, release_of(published.id, peers)).await.ok().flatten()
    };
    Surveyed { published, live }
}

async fn release_of(node: NodeId, peers: &Peers) -> Option<v1::AgentRelease> {
    // Not the shared channel: its connection may still lead to an agent that has just been replaced.
    let mut client = UpgradesClient::new(peers.own_channel(node).ok()?);
    match client.get_release(v1::GetReleaseRequest {}).await {
        Ok(response) => Some(response.into_inner()),
        Err(status) if status.code() == Code::Unimplemented && !is_transport_error(&status) => {
            let max_level = Level::FIRST_RELEASE.0;
            Some(v1::AgentRelease { version: FIRST_VERSION.to_owned(), max_level })
        }
        Err(_) => None,
    }
}
