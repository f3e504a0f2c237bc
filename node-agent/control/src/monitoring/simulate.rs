//! `ha simulate --live`: reads the cluster, and lets the simulator play the events.

use std::sync::Arc;
use std::time::Duration;

use cluster::Consistency;
use ha_simulator::live::{self, Present};
use proto::v1::{Forecast, SimulateRequest};
use proto::{Reason, keys};

use super::Monitor;
use crate::access::Caller;
use crate::failure::Failure;
use crate::ha::status::leader_status;
use crate::node::Node;

/// How long a simulation waits for the one before it.
const QUEUE_LIMIT: Duration = Duration::from_secs(10);

/// One simulation runs at a time, on a thread of low priority, so that none delays the node's lease.
pub async fn run(
    node: &Node,
    monitor: &Monitor,
    caller: &Caller,
    request: SimulateRequest,
) -> Result<Forecast, Failure> {
    live::check(&request).map_err(invalid)?;
    let turn = Arc::clone(&monitor.simulation).lock_owned();
    let turn = tokio::time::timeout(QUEUE_LIMIT, turn).await.map_err(|_| {
        Failure::new(Reason::ResourceExhausted, "this node is running another simulation")
            .with_remedy("try again later, or ask another node")
    })?;
    let status = leader_status(node, caller, true).await?;
    if !status.quorum {
        return Err(Failure::new(Reason::NoQuorum, status.report.join("; ")));
    }
    let cluster = node.cluster();
    let (_, revision) = cluster.get(keys::CLUSTER_DOCUMENT, Consistency::Linearizable).await?;
    let mut files = Vec::new();
    for prefix in live::PREFIXES {
        let range = cluster.range_at(prefix, "", 0, revision).await;
        let range = range.map_err(|error| Failure::new(Reason::Unavailable, error))?;
        files.extend(range.kvs.into_iter().map(|kv| (kv.key, kv.value)));
    }
    let (sender, outcome) = tokio::sync::oneshot::channel();
    let work = move || {
        // SAFETY: nice takes no pointer. On Linux it changes only the calling thread.
        unsafe { libc::nice(19) };
        let present = Present::of(&files, &status, revision.0);
        drop(sender.send(live::forecast(present, &request)));
        drop(turn);
    };
    std::thread::Builder::new().name("simulation".into()).spawn(work).map_err(Failure::internal)?;
    outcome.await.map_err(Failure::internal)?.map_err(invalid)
}

fn invalid(error: live::Invalid) -> Failure {
    Failure::new(Reason::InvalidArgument, error)
}
