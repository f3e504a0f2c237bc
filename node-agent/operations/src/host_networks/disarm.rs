//! Disarms HA for the time of a change, because a lease ends long before any rollback.
//!
//! The record names the node, which makes it the cluster's lock on network changes. HA that an
//! operator has disarmed is left to the operator. In both cases, [`keys::network_change`] makes
//! `ha arm` fail until the change has ended.

use std::time::Duration;

use cluster::{Consistency, Txn};
use proto::record::{Disarm, DisarmedRecord, UnarmedRecord};
use proto::{NodeId, Reason, keys};
use tokio::time::{Instant, sleep};

use super::{Membership, POLL, SETTLE_LIMIT, STARTING, inspect, trial};
use crate::failure::Failure;
use crate::host::clock::unix_ms;
use crate::store::json;

const AUTHOR: &str = "a network change of node ";
const TICK: Duration = Duration::from_secs(1);

fn author(node: &Membership) -> String {
    format!("{AUTHOR}{}", node.id)
}

/// Returns when no lease can stop a VM or reset a node. After an error, [`arm_after_changes`] cleans up.
pub(super) async fn for_change(node: &Membership) -> Result<(), Failure> {
    let at = Consistency::Linearizable;
    let present = node.store.record::<DisarmedRecord>(keys::HA_DISARMED, at).await?;
    let record =
        DisarmedRecord { mode: Disarm::Freeze, by: author(node), since_unix_ms: unix_ms() };
    let disarm = |guard: Txn| guard.put(keys::HA_DISARMED, json(&record));
    let txn = match present {
        None => disarm(Txn::new().if_absent(keys::HA_DISARMED)),
        // A new revision, so that a delayed attempt to arm HA after the last change fails.
        Some(own) if own.value.by == author(node) => {
            disarm(Txn::new().if_revision(keys::HA_DISARMED, own.revision))
        }
        Some(other) if other.value.by.starts_with(AUTHOR) => {
            let cause = format!("{} is in progress", other.value.by);
            return Err(Failure::new(Reason::WrongState, cause).with_remedy(
                "confirm it or roll it back; if that node is lost, see `clusterctl ha arm`",
            ));
        }
        Some(by_hand) => Txn::new().if_revision(keys::HA_DISARMED, by_hand.revision),
    };
    if !node.cluster().txn(txn.put(keys::network_change(node.id), "{}")).await?.committed() {
        return Err(Failure::contended("the state of HA"));
    }
    // The other nodes too: they may need this one for their quorum.
    let end = Instant::now() + SETTLE_LIMIT;
    let mut members = node.cluster().members();
    members.retain(|member| !member.witness);
    for member in members {
        while !is_lifted(node, member.node_id).await? {
            if member.node_id != node.id && !inspect::reaches(&member).await {
                break;
            }
            if Instant::now() > end {
                let cause = format!("{} has not confirmed that HA is disarmed", member.name);
                return Err(Failure::new(Reason::WrongState, cause)
                    .with_remedy("see `clusterctl ha status`"));
            }
            sleep(POLL).await;
        }
    }
    Ok(())
}

async fn is_lifted(node: &Membership, id: NodeId) -> Result<bool, Failure> {
    let key = keys::unarmed(id);
    let record = node.store.record::<UnarmedRecord>(&key, Consistency::Linearizable).await?;
    Ok(record.is_some_and(|record| record.value.done))
}

/// Arms HA again when this node's change has ended, also by a reboot. Never returns.
pub async fn arm_after_changes(node: Membership) {
    loop {
        sleep(TICK).await;
        allow_arming(&node).await;
        let read = node.store.record::<DisarmedRecord>(keys::HA_DISARMED, Consistency::Stale).await;
        let Ok(Some(record)) = read else { continue };
        if record.value.by != author(&node) {
            continue;
        }
        let _starting = STARTING.lock().await;
        if trial::state().is_open() {
            continue;
        }
        let txn =
            Txn::new().if_revision(keys::HA_DISARMED, record.revision).delete(keys::HA_DISARMED);
        if node.cluster().txn(txn).await.is_ok_and(|outcome| outcome.committed()) {
            tracing::warn!("HA is armed again after the change of the host's network");
        }
    }
}

/// Deletes the record of this node's change, if that has ended.
pub(super) async fn allow_arming(node: &Membership) {
    let key = keys::network_change(node.id);
    let Ok((Some(record), _)) = node.cluster().get(&key, Consistency::Stale).await else { return };
    let _starting = STARTING.lock().await;
    if trial::state().is_open() {
        return;
    }
    let txn = Txn::new().if_revision(key.clone(), record.mod_revision).delete(key);
    if let Err(error) = node.cluster().txn(txn).await {
        tracing::debug!("cannot record the end of the network change: {error}");
    }
}
