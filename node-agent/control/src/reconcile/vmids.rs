//! Gives numeric IDs to the VMs that were created before the cluster reached feature level 1.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster::{Consistency, Txn};
use proto::keys;
use proto::record::Phase;

use crate::store::{RecordError, Store, json, taking_vmid, vmid_in};

const RETRY_AFTER: Duration = Duration::from_secs(1);
/// VMs in one transaction.
const BATCH: usize = 100;

/// Returns once every VM has an ID. From level 1 on, a VM gets its ID when it is created.
pub async fn assign_missing(store: Store) {
    loop {
        if !store.cluster().level().is_first_release() {
            match pass(&store).await {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => tracing::debug!("cannot assign numeric VM IDs: {error}"),
            }
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}

/// True if no VM lacked an ID. Only the leader assigns them, in the order of the names.
async fn pass(store: &Store) -> Result<bool, RecordError> {
    let (placements, _) = store.readable_placements(Consistency::Linearizable).await?;
    let mut missing: Vec<_> =
        placements.into_iter().filter(|(_, placement)| placement.value.vmid.is_none()).collect();
    let cluster = store.cluster();
    if missing.is_empty() || cluster.leader() != Some(cluster.node_id()) {
        return Ok(missing.is_empty());
    }
    // A write of the placement would make the migration's commit fail.
    missing.retain(|(_, placement)| !matches!(placement.value.phase, Phase::Migrating { .. }));
    for batch in missing.chunks_mut(BATCH) {
        let free = store.reserve_vmids(batch.len(), &BTreeSet::new()).await?;
        let mut txn = Txn::new();
        let mut unused = 0;
        for (name, placement) in batch {
            let id = match vmid_in(name) {
                Some(own) if store.vmid_holder(own).await?.is_none() => own,
                _ => {
                    let Some(&id) = free.ids().get(unused) else { break };
                    unused += 1;
                    id
                }
            };
            placement.value.vmid = Some(id);
            let key = keys::placement(name);
            txn = txn.if_revision(key.clone(), placement.revision).put(key, json(&placement.value));
            txn = taking_vmid(txn, id, name);
        }
        cluster.txn(txn).await?;
    }
    Ok(false)
}
