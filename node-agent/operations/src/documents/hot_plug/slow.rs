//! Hot-plugs whose storage is not ready in time. A block pool copies an imported image to a volume at
//! its first use, which takes minutes for a large one.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proto::{Name, NodeId, Reason};

use super::{HotPlug, give};
use crate::failure::Failure;

/// Between two tries, in which the VM is free for other operations.
const PAUSE: Duration = Duration::from_secs(30);

/// The VMs that are being retried. A try takes the VM's job, so several loops would leave it no gap.
static WAITING: Mutex<BTreeSet<(NodeId, Name)>> = Mutex::new(BTreeSet::new());

/// Whether a later try may succeed by itself.
pub(crate) fn waits_for_storage(failure: &Failure) -> bool {
    failure.reason() == Reason::StorageUnavailable
}

fn waiting() -> MutexGuard<'static, BTreeSet<(NodeId, Name)>> {
    WAITING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Refuses a VM whose hot-plug is being retried: no other node would finish it.
pub(crate) fn check_none_pending(node: NodeId, vm: &Name) -> Result<(), Failure> {
    if !waiting().contains(&(node, vm.clone())) {
        return Ok(());
    }
    let cause = format!("VM `{vm}` has a hot-plug that is waiting for its storage");
    Err(Failure::new(Reason::VmBusy, cause)
        .with_remedy("try again when the device is plugged in, or remove it from the VM"))
}

/// Gives the VM what its document has more, once the storage is ready. Ends when the VM has left this
/// node, or its document no longer has those devices. The caller holds the VM's job, so the next
/// holder sees that the hot-plug is pending.
pub(super) fn give_later(hot_plug: HotPlug, vm: Name) {
    let key = (hot_plug.node_id, vm.clone());
    if !waiting().insert(key.clone()) {
        return;
    }
    tokio::spawn(async move {
        let given = retry(PAUSE, || async {
            let _job = hot_plug.jobs.begin(&vm).await;
            let has = hot_plug.supervisor.launch_of(&vm).await?;
            give(&hot_plug, &has).await
        });
        if let Err(failure) = given.await {
            tracing::warn!(%vm, "hot-plug failed; the change takes effect at the next start: {failure}");
        }
        waiting().remove(&key);
    });
}

async fn retry<F: Future<Output = Result<(), Failure>>>(
    pause: Duration,
    attempt: impl Fn() -> F,
) -> Result<(), Failure> {
    loop {
        tokio::time::sleep(pause).await;
        match attempt().await {
            Err(failure) if waits_for_storage(&failure) => {}
            Err(failure)
                if matches!(
                    failure.reason(),
                    Reason::NoQuorum | Reason::LeaderChanging | Reason::OutcomeUnknown
                ) => {}
            outcome => return outcome,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn only_the_vm_that_is_retried_is_refused() {
        let (node, vm) = (NodeId(1), "slow-plug".parse::<Name>().unwrap());
        waiting().insert((node, vm.clone()));
        assert_eq!(check_none_pending(node, &vm).unwrap_err().reason(), Reason::VmBusy);
        check_none_pending(node, &"other".parse().unwrap()).unwrap();
        waiting().remove(&(node, vm.clone()));
        check_none_pending(node, &vm).unwrap();
    }

    #[tokio::test]
    async fn a_wait_for_storage_is_retried_and_a_refusal_is_not() {
        for last in [None, Some(Reason::WrongState)] {
            let tries = Cell::new(0);
            let outcome = retry(Duration::ZERO, || {
                tries.set(tries.get() + 1);
                let reason = if tries.get() < 4 { Some(Reason::StorageUnavailable) } else { last };
                std::future::ready(reason.map_or(Ok(()), |it| Err(Failure::new(it, "not now"))))
            });
            assert_eq!(outcome.await.err().map(|failure| failure.reason()), last);
            assert_eq!(tries.get(), 4);
        }
    }
}
