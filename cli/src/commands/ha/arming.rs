//! `ha disarm`, `ha arm`: asks, and waits for what the nodes say.

use std::time::Duration;

use proto::ha::NodeState;
use proto::v1;
use proto::v1::ha_client::HaClient;

use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::output;
use crate::wait::interrupt;

const LOOK_EVERY: Duration = Duration::from_millis(500);

pub(super) async fn disarm(session: &Session, mode: String) -> Result<(), Failure> {
    let mut client = HaClient::new(session.channel.clone());
    session.call("disarm HA", client.disarm(v1::DisarmRequest { mode })).await?;
    finish(session, "disarm HA", "its lease may still be enforced", |node| node.lifted).await
}

pub(super) async fn arm(session: &Session) -> Result<(), Failure> {
    let mut client = HaClient::new(session.channel.clone());
    session.call("arm HA", client.arm(v1::ArmRequest {})).await?;
    finish(session, "arm HA", "its lease may not be enforced yet", |node| !node.unarmed).await
}

/// Waits until all nodes that are up have done it, and prints the status.
async fn finish(
    session: &Session,
    what: &str,
    missing: &str,
    done: fn(&v1::HaNode) -> bool,
) -> Result<(), Failure> {
    let mut last = v1::HaStatus::default();
    let waiting = async {
        let mut said = String::new();
        loop {
            last = status(session).await?;
            let left = left(&last, done);
            if session.global.no_wait || left.is_empty() {
                return Ok(());
            }
            let now = format!("{}: {missing}", left.join(", "));
            if now != said {
                eprintln!("{now}");
                said = now;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    tokio::select! {
        waited = session.within(what, waiting) => waited?,
        () = interrupt() => {
            return Err(Failure::new(Exit::Interrupted, "stopped waiting")
                .why(format!("not all nodes have confirmed yet; the request to {what} stays in effect"))
                .remedy("see `clusterctl ha status`"));
        }
    }
    for node in last.nodes.iter().filter(|node| !done(node)) {
        eprintln!(
            "warning: {} is {} and has not confirmed the change: {missing}",
            node.name, node.state
        );
    }
    output::print(session.global.output, &last, super::table)
}

async fn status(session: &Session) -> Result<v1::HaStatus, Failure> {
    let mut client = HaClient::new(session.channel.clone());
    session.call("get the HA status", client.status(v1::HaStatusRequest {})).await
}

/// The nodes that are waited for: those that are not up say nothing.
fn left(status: &v1::HaStatus, done: fn(&v1::HaNode) -> bool) -> Vec<&str> {
    let up = |node: &&v1::HaNode| {
        matches!(node.node_state(), NodeState::Online | NodeState::Maintenance)
    };
    let silent_ms = u64::from(status.lease_ms) * 3 / 10;
    let heard = |node: &&v1::HaNode| node.lease_age_ms.is_some_and(|ms| ms < silent_ms);
    let missing = status.nodes.iter().filter(up).filter(heard).filter(|node| !done(node));
    missing.map(|node| node.name.as_str()).collect()
}

/// For the head of `ha status`.
pub(super) fn disarmed_line(status: &v1::HaStatus) -> String {
    let what = match status.disarmed.as_str() {
        "ignore" => "ignore: HA VMs are treated as non-HA VMs",
        _ => "freeze: HA VMs keep their current state",
    };
    format!(
        "DISARMED ({what}) by {}, {}; run `clusterctl ha arm` when maintenance is done",
        status.disarmed_by,
        output::ago(status.disarmed_unix_ms)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, state: &str, age_ms: Option<u64>, lifted: bool) -> v1::HaNode {
        v1::HaNode {
            name: name.to_owned(),
            state: state.to_owned(),
            lease_age_ms: age_ms,
            lifted,
            unarmed: lifted,
            ..v1::HaNode::default()
        }
    }

    #[test]
    fn who_is_not_up_is_not_waited_for() {
        let nodes = vec![
            node("node1", "online", Some(100), true),
            node("node2", "online", Some(200), false),
            node("node3", "unknown", Some(9_000), false),
            node("node4", "maintenance", None, false),
        ];
        let status = v1::HaStatus { nodes, lease_ms: 10_000, ..v1::HaStatus::default() };
        assert_eq!(left(&status, |node| node.lifted), ["node2"]);
        assert_eq!(left(&status, |node| !node.unarmed), ["node1"]);
    }
}
