//! Reads what the plan looks at: all of `status/` as of one revision, and which VMs can move.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster::{Confirmed, Consistency};
use ha_manager::{ClusterState, Mobility, NodeView, Policy, Rules, VmView, Wishes};
use proto::document::parse;
use proto::documents::RulesDocument;
use proto::record::{
    DisarmedRecord, FailuresRecord, NodeRecord, Placement, PoolRecord, UnarmedRecord,
};
use proto::{CpuModel, Name, NodeId, Revision, VmSpec, keys, parse_image};

use crate::node::Node;
use crate::storage::Pools;
use crate::store::RecordError;

/// The configuration as the decisions see it.
#[derive(Debug, Clone)]
pub struct Snapshot {
    /// For `ha-manager`.
    pub state: ClusterState,
    /// The documents, by VM.
    pub documents: BTreeMap<Name, String>,
    /// Storage pools.
    pub pools: Vec<PoolRecord>,
    /// What the cluster's document says of HA.
    pub policy: Policy,
    /// Who disarmed HA, if it is.
    pub disarmed: Option<DisarmedRecord>,
    /// What nodes whose lease does not bind say of that, and the revision at which they do.
    pub unarmed: BTreeMap<NodeId, (Revision, UnarmedRecord)>,
}

/// Whether everything a VM needs is in shared pools, so that it can run on any node.
#[must_use]
pub fn movable(spec: &VmSpec, pools: &[PoolRecord]) -> bool {
    images(spec).all(|image| {
        let Ok((pool, _)) = parse_image(&image) else { return false };
        pools.iter().any(|record| record.name == pool && record.kind.capabilities().shared)
    })
}

/// All its images, as `pool/name`.
fn images(spec: &VmSpec) -> impl Iterator<Item = Cow<'_, str>> {
    crate::storage::image_uses(spec).map(|used| used.image)
}

/// How a VM can leave its owner, and the nodes that it can go to if these are not all. A bound VM
/// gets no set: a migration that copies its disks may take it to any node.
fn mobility(spec: &VmSpec, owner: NodeId, pools: &Pools) -> (Mobility, Option<BTreeSet<NodeId>>) {
    let eligible = pools.eligible_nodes(spec, owner);
    if eligible.as_ref().is_some_and(|nodes| nodes.iter().all(|node| *node == owner)) {
        return (Mobility::Bound, None);
    }
    match spec.cpu {
        // Another processor may lack what the guest has found.
        CpuModel::Host => (Mobility::Cold, eligible),
        CpuModel::Baseline => (Mobility::Live, eligible),
    }
}

fn wishes(spec: &VmSpec) -> Wishes {
    let ha = &spec.ha;
    Wishes {
        priority: ha.priority,
        after: ha.after.clone(),
        max_restarts: ha.max_restarts,
        max_relocations: ha.max_relocations,
        failback: ha.failback,
        pools: images(spec).filter_map(|image| Some(parse_image(&image).ok()?.0)).collect(),
        networks: spec.nics.iter().map(|nic| nic.network.clone()).collect(),
    }
}

/// What the document of rules comes to. One that does not hold (older agents may have let it be
/// written) is no rule at all, rather than no HA at all.
fn rules(text: Option<&[u8]>) -> Rules {
    let text = String::from_utf8_lossy(text.unwrap_or_default());
    let document = parse::<RulesDocument>(&text).unwrap_or_else(|error| {
        tracing::warn!("{} does not hold, and has no effect: {error}", keys::RULES_DOCUMENT);
        RulesDocument::default()
    });
    Rules::unchecked(ha_manager::rules::of_document(&document))
}

/// Reads it all, confirmed with a quorum.
///
/// # Errors
/// [`RecordError`].
pub async fn observe(node: &Node) -> Result<Snapshot, RecordError> {
    observe_at(node, Consistency::Linearizable).await
}

/// What was observed last, as long as it holds: in a quiet cluster it is the same each second.
#[derive(Debug, Default)]
pub(super) struct Seen(Option<(Revision, Vec<NodeId>, Arc<Snapshot>)>);

impl Seen {
    /// Reads it all on the node that confirmed its leadership, unless nothing has changed.
    pub(super) async fn observe(
        &mut self,
        node: &Node,
        confirmed: Confirmed,
    ) -> Result<Arc<Snapshot>, RecordError> {
        let at = Consistency::Since(confirmed);
        let (_, revision) = node.cluster().get(keys::HA_LEADER, at).await?;
        let members = members(node);
        if let Some((then, of, snapshot)) = &self.0
            && (*then, of) == (revision, &members)
        {
            return Ok(snapshot.clone());
        }
        // What is read may be later than the revision, and is read again then.
        let snapshot = Arc::new(observe_at(node, at).await?);
        self.0 = Some((revision, members, snapshot.clone()));
        Ok(snapshot)
    }
}

fn members(node: &Node) -> Vec<NodeId> {
    node.cluster().members().iter().map(|member| member.node_id).collect()
}

async fn observe_at(node: &Node, consistency: Consistency) -> Result<Snapshot, RecordError> {
    let documents = node.cluster().range(keys::VMS, "", 0, consistency).await?;
    let status = node.cluster().range("status/", "", 0, consistency).await?;
    let mut fenced: BTreeMap<NodeId, Revision> = BTreeMap::new();
    let mut leaving: BTreeSet<NodeId> = BTreeSet::new();
    let mut unarmed: BTreeMap<NodeId, (Revision, UnarmedRecord)> = BTreeMap::new();
    let mut failures: BTreeMap<NodeId, Vec<u64>> = BTreeMap::new();
    let mut disarmed: Option<DisarmedRecord> = None;
    let mut records: Vec<NodeRecord> = Vec::new();
    let mut placements: Vec<(Name, Placement, Revision)> = Vec::new();
    let pools = node.store.pools(consistency).await?;
    for kv in &status.kvs {
        let malformed = |error: serde_json::Error| RecordError::Malformed {
            key: kv.key.clone(),
            why: error.to_string(),
        };
        if let Some(name) = kv.key.strip_prefix(keys::PLACEMENTS) {
            let Ok(name) = name.parse() else { continue };
            let placement = serde_json::from_slice(&kv.value).map_err(malformed)?;
            placements.push((name, placement, kv.mod_revision));
        } else if kv.key.starts_with(keys::NODES) {
            records.push(serde_json::from_slice(&kv.value).map_err(malformed)?);
        } else if let Some(id) = kv.key.strip_prefix(keys::FENCED) {
            let Ok(id) = id.parse() else { continue };
            fenced.insert(NodeId(id), kv.mod_revision);
        } else if let Some(id) = kv.key.strip_prefix(keys::REMOVALS) {
            let Ok(id) = id.parse() else { continue };
            leaving.insert(NodeId(id));
        } else if let Some(id) = kv.key.strip_prefix(keys::HA_FAILURES) {
            let Ok(id) = id.parse() else { continue };
            let record: FailuresRecord = serde_json::from_slice(&kv.value).map_err(malformed)?;
            failures.insert(NodeId(id), record.at_unix_ms);
        } else if let Some(id) = kv.key.strip_prefix(keys::HA_UNARMED) {
            let Ok(id) = id.parse() else { continue };
            let record = serde_json::from_slice(&kv.value).map_err(malformed)?;
            unarmed.insert(NodeId(id), (kv.mod_revision, record));
        } else if kv.key == keys::HA_DISARMED {
            disarmed = Some(serde_json::from_slice(&kv.value).map_err(malformed)?);
        }
    }
    let documents: BTreeMap<Name, String> = documents
        .kvs
        .iter()
        .filter_map(|kv| {
            let name = kv.key.strip_prefix(keys::VMS)?.strip_suffix(".toml")?.parse().ok()?;
            Some((name, String::from_utf8_lossy(&kv.value).into_owned()))
        })
        .collect();
    let documents_of_nodes = node.store.node_documents(consistency).await?;
    let members = members(node);
    let nodes = records
        .into_iter()
        .filter(|record| members.contains(&record.node_id))
        .map(|mut record| {
            let id = record.node_id;
            // A node that is being removed takes no VMs: no transaction would give it one.
            record.maintenance |= leaving.contains(&id);
            let said = documents_of_nodes.get(&record.name);
            let reserved = said.and_then(|said| said.reserved_memory).unwrap_or_default();
            record.memory_bytes = record.memory_bytes.saturating_sub(reserved.0);
            let fenced = fenced.get(&id).copied();
            let power_fencing = said.is_some_and(|said| !said.fencing.is_empty());
            let unarmed = unarmed.contains_key(&id);
            let failures = failures.remove(&id).unwrap_or_default();
            (id, NodeView { record, fenced, power_fencing, failures, unarmed })
        })
        .collect();
    let storage = Pools::new(pools.clone());
    let mut eligible: BTreeMap<Name, BTreeSet<NodeId>> = BTreeMap::new();
    let vms = placements
        .into_iter()
        .map(|(name, placement, mod_revision)| {
            let spec = documents.get(&name).and_then(|text| VmSpec::parse(text).ok());
            let (mobility, nodes) = match &spec {
                Some(spec) => mobility(spec.get(), placement.owner, &storage),
                None => (Mobility::Bound, None),
            };
            eligible.extend(nodes.map(|nodes| (name.clone(), nodes)));
            let wishes = spec.map(|spec| wishes(spec.get())).unwrap_or_default();
            let wishes = Arc::new(wishes);
            (name, VmView { placement, mod_revision, mobility, wishes })
        })
        .collect();
    let settings = node.store.settings(consistency).await?.ha;
    let policy = Policy::of(&settings, node.lease.timing());
    let (written, _) = node.cluster().get(keys::RULES_DOCUMENT, consistency).await?;
    let rules = rules(written.as_ref().map(|kv| kv.value.as_slice()));
    let rules = Arc::new(rules.with_eligible_nodes(eligible));
    let state =
        ClusterState { nodes, vms, rules, disarmed: disarmed.as_ref().map(|record| record.mode) };
    Ok(Snapshot { state, documents, pools, policy, disarmed, unarmed })
}
