//! `cluster join --with-vms`: the only member of a cluster leaves it for another one.
//!
//! What becomes of the data folder is `cluster`'s (`Cluster::join_another`); the VMs are made in the
//! other cluster by whoever asked, from their documents.
//!
//! Invariant: from the look at the VMs to the agent's end none of them is started here: their jobs
//! are held.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::Consistency;
use proto::record::Phase;
use proto::v1::{Brought, JoinResponse};
use proto::{Name, Reason, keys};
use tokio::sync::mpsc::UnboundedSender;

use super::Ended;
use crate::api::parse_name;
use crate::failure::Failure;
use crate::node::Node;
use crate::task::vm_lock::Job;

/// The answer is on its way for so long before the agent ends.
const ANSWER_TIME: Duration = Duration::from_millis(200);

/// Has the node join, then the agent end: it is a member of the other cluster when it starts again.
///
/// # Errors
/// `FAILED_PRECONDITION`, and those of joining: nothing was given up.
pub(crate) async fn join_another(
    node: &Node,
    token: &str,
    node_name: &str,
    brings: Brought,
    ended: UnboundedSender<Ended>,
) -> Result<JoinResponse, Failure> {
    let members = node.cluster().members().len();
    if members > 1 {
        let name = node.name();
        let cause = format!(
            "this node is one of {members} members of the cluster `{}`, and --with-vms works only for a cluster's sole member",
            node.cluster().cluster_name()
        );
        let remedy = format!(
            "To move the node: run `clusterctl node drain {name}`, then `clusterctl cluster remove {name}` on another member; empty its data directory except `pools/`, and join without --with-vms"
        );
        return Err(Failure::new(Reason::FailedPrecondition, cause).with_remedy_after(". ", remedy));
    }
    check_block_pools(node).await?;
    let held = at_rest(node, &brings.vms).await?;
    let (cluster_id, node_id) = node.cluster().join_another(token, node_name, brings).await?;
    tracing::warn!(%cluster_id, id = %node_id, "joined another cluster: the agent restarts as its member");
    tokio::spawn(async move {
        tokio::time::sleep(ANSWER_TIME).await;
        // Nobody listens any more where the agent is ending already.
        drop(ended.send(Ended::Moved));
        std::future::pending::<()>().await;
        drop(held);
    });
    Ok(JoinResponse { cluster_id, node_id: node_id.0, caught_up: false })
}

/// The records of replicated disks and of copied files stay in the old cluster, so their data would be
/// unreachable in the new one.
async fn check_block_pools(node: &Node) -> Result<(), Failure> {
    for prefix in [keys::VOLUMES, keys::POOL_FILES] {
        let range = node.cluster().range(prefix, "", 1, Consistency::Linearizable).await?;
        if let Some(image) = range.kvs.first().and_then(|kv| kv.key.strip_prefix(prefix)) {
            let cause = format!("`{image}` is in a pool that cannot move to another cluster");
            let remedy = "move the disks to a local-dir pool (`clusterctl vm disk move`), and delete \
                          the pool's images";
            return Err(Failure::new(Reason::UnsupportedByPool, cause).with_remedy(remedy));
        }
    }
    Ok(())
}

/// Makes sure that these are all VMs and that none runs. None does while their jobs are held.
async fn at_rest(node: &Node, vms: &[String]) -> Result<BTreeMap<Name, Job>, Failure> {
    let mut held = BTreeMap::new();
    for vm in vms {
        let vm = parse_name(vm)?;
        let Some(job) = node.jobs.try_begin(&vm) else {
            let cause = format!("another operation on VM `{vm}` is in progress");
            return Err(Failure::new(Reason::VmBusy, cause)
                .with_remedy("see `clusterctl task list`, then try again"));
        };
        held.insert(vm, job);
    }
    let placements = node.store.placements(Consistency::Linearizable).await?;
    if !placements.keys().eq(held.keys()) {
        let cause = "VMs were created or deleted during the join";
        return Err(Failure::new(Reason::FailedPrecondition, cause).with_remedy("try again"));
    }
    for (vm, placement) in &placements {
        let phase = placement.value.phase;
        if !matches!(phase, Phase::Stopped | Phase::Error | Phase::Unplaceable)
            || node.supervisor.is_busy(vm)
        {
            let word = phase.word();
            let cause =
                format!("VM `{vm}` is {word}: only stopped VMs can move to another cluster");
            let remedy = format!("stop it first (`clusterctl vm shutdown {vm}`)");
            return Err(Failure::new(Reason::WrongState, cause).with_remedy_after("; ", remedy));
        }
        // So there is none either whose disks are only half put back to one.
        if !node.store.snapshots(vm).await?.is_empty() {
            let cause = format!("VM `{vm}` has snapshots, which cannot move to another cluster");
            let remedy = format!("delete them first (`clusterctl vm snapshot list {vm}`)");
            return Err(Failure::new(Reason::FailedPrecondition, cause).with_remedy(remedy));
        }
    }
    Ok(held)
}
