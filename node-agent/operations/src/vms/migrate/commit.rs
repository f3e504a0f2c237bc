//! The transaction that makes the target the VM's owner, and how its outcome is determined.

use std::time::Duration;

use cluster::{Consistency, StoreError, Txn, TxnOutcome};
use proto::record::Placement;
use proto::{Name, NodeId, keys};

use crate::host::telemetry::LastFailure;
use crate::lease::Lease;
use crate::migration::CommitOutcome;
use crate::store::Store;

/// The commit: asks until the outcome is known. The VM stays paused meanwhile, as it must: whether
/// it is this node's or the target's is not known.
pub(super) async fn commit(
    store: &Store,
    lease: &Lease,
    me: NodeId,
    vm: &Name,
    txn: Txn,
    committed: &Placement,
) -> CommitOutcome {
    let cluster = store.cluster();
    // What is sent to a leader that has fallen silent may be written or not, and nobody knows before a majority is back.
    // A read that fails leaves no such doubt.
    let missed_ms = 2 * lease.timing().heartbeat_interval_ms();
    if lease.age_ms().is_none_or(|age_ms| age_ms > missed_ms)
        && let Err(error) = cluster.get(&keys::placement(vm), Consistency::Linearizable).await
    {
        return CommitOutcome::Refused(error.to_string());
    }
    let (mut may_be_written, mut failure) = (false, LastFailure::default());
    loop {
        let why = match cluster.txn(txn.clone()).await {
            Ok(TxnOutcome::Committed { .. }) => {
                return CommitOutcome::Committed(committed.generation);
            }
            // It can no longer be written; what is written tells whose the VM is.
            Ok(TxnOutcome::Conflict { .. }) | Err(StoreError::Forgotten { .. }) => {
                match store.placement(vm).await {
                    Ok(present) => {
                        return settled(present.map(|p| p.value).as_ref(), committed, me);
                    }
                    Err(error) => format!("the outcome cannot be read yet: {error}"),
                }
            }
            Err(StoreError::Invalid(why) | StoreError::TooLarge(why)) => {
                return CommitOutcome::Refused(why);
            }
            // Nothing of it is in any log: the VM can go on here.
            Err(
                error @ (StoreError::NoQuorum { .. }
                | StoreError::DiskFull { .. }
                | StoreError::NoSpace { .. }),
            ) if !may_be_written => {
                return CommitOutcome::Refused(error.to_string());
            }
            Err(error) => {
                may_be_written = true;
                error.to_string()
            }
        };
        if failure.note(&why) {
            tracing::warn!(%vm, "committing the migration: {why}; retrying until the outcome is known");
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// What became of a commit that can no longer be written, by the placement that was read after.
/// Anything but this node's VM at the old generation must not run on here.
pub(super) fn settled(
    present: Option<&Placement>,
    committed: &Placement,
    me: NodeId,
) -> CommitOutcome {
    let Some(present) = present.filter(|present| present.vm_id == committed.vm_id) else {
        return CommitOutcome::Gone("the VM was deleted during the migration".to_owned());
    };
    if present.owner == committed.owner && present.generation == committed.generation {
        return CommitOutcome::Committed(committed.generation);
    }
    if present.owner == me && present.generation.next() == committed.generation {
        return CommitOutcome::Refused(
            "its placement or document changed during the migration, a replicated disk lost a copy, \
             or the target was fenced"
                .to_owned(),
        );
    }
    CommitOutcome::Gone(format!(
        "this node no longer owns the VM (it is {}, generation {})",
        present.phase.word(),
        present.generation
    ))
}

#[cfg(test)]
mod tests {
    use proto::record::{Phase, Requested};
    use proto::{Generation, VmId};

    use super::*;

    const ME: NodeId = NodeId(1);
    const TARGET: NodeId = NodeId(2);

    fn placement(owner: NodeId, generation: u64, phase: Phase) -> Placement {
        Placement {
            generation: Generation(generation),
            phase,
            requested: Requested::Started,
            ha: true,
            ..Placement::new(VmId(uuid::Uuid::from_u128(7)), owner)
        }
    }

    #[test]
    fn after_a_conflict_the_vm_runs_on_here_only_as_this_nodes_at_the_old_generation() {
        let committed = placement(TARGET, 5, Phase::Started);
        let after = |present: Option<&Placement>| settled(present, &committed, ME);
        // The answer was lost, and a repetition met its own effect.
        assert_eq!(after(Some(&committed)), CommitOutcome::Committed(Generation(5)));
        let mine = placement(ME, 4, Phase::Migrating { target: TARGET });
        assert!(matches!(after(Some(&mine)), CommitOutcome::Refused(_)));
        // This node was fenced; the target was fenced right after the commit; started elsewhere.
        let mut another = placement(ME, 4, Phase::Started);
        another.vm_id = VmId(uuid::Uuid::from_u128(8));
        for gone in [
            placement(ME, 5, Phase::Recovering),
            placement(TARGET, 6, Phase::Recovering),
            placement(NodeId(3), 6, Phase::Starting),
            another,
        ] {
            assert!(matches!(after(Some(&gone)), CommitOutcome::Gone(_)), "{gone:?}");
        }
        assert!(matches!(after(None), CommitOutcome::Gone(_)));
    }
}
