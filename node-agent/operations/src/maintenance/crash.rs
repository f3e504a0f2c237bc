//! Resets this machine for a rehearsal, as a crash would: nothing is written out, no VM is told.

use std::time::Duration;

use proto::v1::ResetNodeRequest;
use proto::v1::nodes_client::NodesClient;
use proto::{NodeId, Reason};

use super::Reset;
use crate::access::Caller;
use crate::failure::Failure;

/// The answer to whoever asked gets out in this time.
const FAREWELL: Duration = Duration::from_millis(300);

/// Has `target`, which may be this node, reset its machine.
pub async fn reset(handles: &Reset, caller: &Caller, target: NodeId) -> Result<(), Failure> {
    if target == handles.node_id {
        return soon(handles, &caller.user);
    }
    let peers = &handles.peers;
    let mut client = NodesClient::new(peers.channel(target)?);
    let request = caller.request(ResetNodeRequest { node: target.to_string() })?;
    client.reset(request).await.map_err(|status| peers.unreachable(target, &status))?;
    Ok(())
}

/// Resets the machine in a moment.
///
/// # Errors
/// Why it is not: this agent guards no machine of its own, as one of several on a host does not.
fn soon(handles: &Reset, user: &str) -> Result<(), Failure> {
    if handles.watchdog.borrow().is_empty() {
        let name = handles.peers.own_name();
        let cause = format!(
            "no watchdog guards node {name}: its agent may share the machine with other agents, \
             so the machine is not reset"
        );
        let failure = Failure::new(Reason::NoWatchdog, cause);
        return Err(failure.with_remedy_after(". ", "Cut its power by hand instead"));
    }
    tracing::warn!(user, "resetting this machine for a failover rehearsal");
    tokio::spawn(async {
        tokio::time::sleep(FAREWELL).await;
        // Documentation/admin-guide/sysrq.rst: reboots at once, without syncing or unmounting.
        if let Err(error) = std::fs::write("/proc/sysrq-trigger", "b") {
            tracing::error!("cannot reset this machine: /proc/sysrq-trigger: {error}");
        }
    });
    Ok(())
}
