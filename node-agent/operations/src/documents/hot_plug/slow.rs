//! Hot-plugs whose storage is not ready in time. A block pool copies an imported image to a volume at
//! its first use, which takes minutes for a large one.

use std::time::Duration;

use proto::{Name, Reason};

use super::{HotPlug, give};
use crate::failure::Failure;

/// Between two tries, in which the VM is free for other operations.
const PAUSE: Duration = Duration::from_secs(10);

/// Whether a later try may succeed by itself.
pub(crate) fn waits_for_storage(failure: &Failure) -> bool {
    failure.reason() == Reason::StorageUnavailable
}

/// Gives the VM what its document has more, once the storage is ready. Ends when the VM has left this
/// node, or its document no longer has those devices.
pub(super) async fn give_later(hot_plug: HotPlug, vm: Name) {
    let given = retry(PAUSE, || async {
        let _job = hot_plug.jobs.begin(&vm).await;
        let has = hot_plug.supervisor.launch_of(&vm).await?;
        give(&hot_plug, &has).await
    });
    if let Err(failure) = given.await {
        tracing::warn!(%vm, "hot-plug failed; the change takes effect at the next start: {failure}");
    }
}

async fn retry<F: Future<Output = Result<(), Failure>>>(
    pause: Duration,
    attempt: impl Fn() -> F,
) -> Result<(), Failure> {
    loop {
        tokio::time::sleep(pause).await;
        match attempt().await {
            Err(failure) if waits_for_storage(&failure) => {}
            outcome => return outcome,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn only_a_wait_for_storage_is_retried() {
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
