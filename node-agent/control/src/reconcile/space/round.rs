//! The pools during one round of checks. A pool is measured at most once in a round, however many disks it has, and
//! only when a VM asks. So a hung pool delays only its own VMs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use proto::record::PoolKind;
use proto::{Name, parse_image};
use tokio::sync::OnceCell;
use tokio::task::{JoinError, spawn_blocking};

use crate::storage::replicated::link::Lack;
use crate::storage::{Pools, space};

#[derive(Default)]
pub(super) struct Round {
    pub(super) pools: Arc<Pools>,
    measured: BTreeMap<Name, Measured>,
}

#[derive(Default)]
struct Measured {
    /// Of a pool that is not replicated: the same for all its disks.
    shortage: OnceCell<Option<String>>,
    /// What a replicated pool lacks on this node.
    lacks: Arc<OnceLock<BTreeSet<Lack>>>,
}

impl Round {
    pub(super) fn new(pools: Pools) -> Self {
        let measured = pools.records().map(|it| (it.name.clone(), Measured::default())).collect();
        Self { pools: Arc::new(pools), measured }
    }

    /// As [`Pools::shortage`].
    pub(super) async fn shortage(&self, image: &str) -> Result<Option<String>, JoinError> {
        let Ok((pool, volume)) = parse_image(image) else { return Ok(None) };
        let Some(measured) = self.measured.get(&pool) else { return Ok(None) };
        let block = self.pools.block(&pool);
        // ZFS has a cache of its own, which answers the others while one caller waits for `zfs`.
        let is_cached = block.as_ref().is_some_and(|it| it.spec.kind == PoolKind::Zfs);
        let Some(context) = block.filter(|it| it.spec.kind == PoolKind::Replicated) else {
            let (pools, image) = (Arc::clone(&self.pools), image.to_owned());
            let measure = move || pools.shortage(&image);
            return if is_cached {
                spawn_blocking(measure).await
            } else {
                measured.shortage_by(measure).await
            };
        };
        let (volume, lacks) = (volume.to_owned(), Arc::clone(&measured.lacks));
        let check = move || {
            let own = || lacks.get_or_init(|| space::own_shortage(&context)).clone();
            space::replicated_shortage(&context, &volume, own)
        };
        spawn_blocking(check).await
    }
}

impl Measured {
    /// Only the first caller takes a blocking thread.
    async fn shortage_by(
        &self,
        measure: impl FnOnce() -> Option<String> + Send + 'static,
    ) -> Result<Option<String>, JoinError> {
        self.shortage.get_or_try_init(move || spawn_blocking(measure)).await.cloned()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn many_vms_share_one_measurement_of_their_pool() {
        static MEASUREMENTS: AtomicUsize = AtomicUsize::new(0);
        fn measure() -> Option<String> {
            MEASUREMENTS.fetch_add(1, Ordering::SeqCst);
            Some("full".to_owned())
        }
        let measured = Measured::default();
        let answers = futures::future::join_all((0..50).map(|_| measured.shortage_by(measure)));
        for answer in answers.await {
            assert_eq!(answer.unwrap().as_deref(), Some("full"));
        }
        assert_eq!(MEASUREMENTS.load(Ordering::SeqCst), 1);
    }
}
