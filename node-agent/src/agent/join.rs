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
use proto::Name;
use proto::record::Phase;
use proto::v1::{Brought, JoinResponse};
use tokio::sync::mpsc::UnboundedSender;
use tonic::Status;

use super::Ended;
use crate::api::{join_status, parse_name};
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
) -> Result<JoinResponse, Status> {
    let members = node.cluster().members().len();
    if members > 1 {
        let name = node.name();
        return Err(Status::failed_precondition(format!(
            "this node is one of {members} members of the cluster `{}`, and only one that is alone brings its VMs along. To have it leave: `clusterctl node drain {name}`, then, on another member, `clusterctl cluster remove {name}`; empty its data folder, and join without --with-vms",
            node.cluster().cluster_name()
        )));
    }
    let held = at_rest(node, &brings.vms).await?;
    let joined = node.cluster().join_another(token, node_name, brings).await;
    let (cluster_id, node_id) = joined.map_err(|error| join_status(&error))?;
    tracing::warn!(%cluster_id, id = %node_id, "joined another cluster: the agent starts again as its member");
    tokio::spawn(async move {
        tokio::time::sleep(ANSWER_TIME).await;
        // Nobody listens any more where the agent is ending already.
        drop(ended.send(Ended::Moved));
        std::future::pending::<()>().await;
        drop(held);
    });
    Ok(JoinResponse { cluster_id, node_id: node_id.0, caught_up: false })
}

/// Makes sure that these are all VMs and that none runs. None does while their jobs are held.
async fn at_rest(node: &Node, vms: &[String]) -> Result<BTreeMap<Name, Job>, Status> {
    let refuse = |why: String| Err(Status::failed_precondition(why));
    let mut held = BTreeMap::new();
    for vm in vms {
        let vm = parse_name(vm)?;
        let Some(job) = node.jobs.try_begin(&vm) else {
            return refuse(format!(
                "something is being done with VM `{vm}`: see `clusterctl task list`, then try again"
            ));
        };
        held.insert(vm, job);
    }
    let placements = node.store.placements(Consistency::Linearizable).await?;
    if !placements.keys().eq(held.keys()) {
        return refuse("VMs were made or deleted meanwhile: try again".to_owned());
    }
    for (vm, placement) in &placements {
        let phase = placement.value.phase;
        if !matches!(phase, Phase::Stopped | Phase::Error | Phase::Unplaceable)
            || node.supervisor.is_busy(vm)
        {
            return refuse(format!(
                "VM `{vm}` is {}: VMs come along stopped; stop it first (`clusterctl vm shutdown {vm}`)",
                phase.word()
            ));
        }
        // So there is none either whose disks are only half put back to one.
        if !node.store.snapshots(vm).await?.is_empty() {
            return refuse(format!(
                "VM `{vm}` has snapshots, which do not come along: delete them first (`clusterctl vm snapshot list {vm}`)"
            ));
        }
    }
    Ok(held)
}
