//! The one transaction of a disk move: document, claims and placement.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::{Consistency, Txn};
use proto::record::{Placement, PoolKind};
use proto::{Level, Reason, Revision, keys, parse_image};

use super::copy::{Target, check_unused};
use super::plan::Plan;
use super::{Subject, contended};
use crate::documents::image_locks;
use crate::failure::Failure;
use crate::operation::Operation;
use crate::reconcile::disk_moves::{MoveClaim, former_images, is_committed, outcome};
use crate::storage::replicated::record::{CopyRecord, VOLUMES, VolumeRecord};
use crate::store::events::stamped;
use crate::store::{Versioned, json};
use crate::task::{TaskContext, TaskError};
use crate::vms::Vms;
use crate::vms::copying::blocking;

/// How long the copies of a new replicated volume may take to connect.
const CONNECT_LIMIT: Duration = Duration::from_secs(120);
const SYNC_POLL: Duration = Duration::from_millis(200);
/// How many earlier images of a disk its claim keeps.
const EARLIER_MAX: usize = 32;

/// Everything that a move's commit depends on.
#[derive(Debug)]
pub(super) struct Move {
    pub(super) subject: Subject,
    pub(super) plan: Plan,
    pub(super) user: String,
    /// The keys of the originals' claims, and their revisions before the copy: no other VM may have had them since.
    pub(super) claims: Vec<(String, Revision)>,
    pub(super) delete_source: bool,
}

/// Why a move was not committed.
#[derive(Debug)]
pub(super) enum NotCommitted {
    /// And never will be.
    Refused(Failure),
    /// It may have been, or may still be.
    Unknown(Failure),
}

impl Move {
    /// Commits, given complete copies that nothing writes to. The disk's copy comes first.
    pub(super) async fn commit(
        &self,
        vms: &Vms,
        op: &Operation,
        targets: &[Arc<Target>],
    ) -> Result<(), NotCommitted> {
        let (vm, store) = (&self.subject.vm, &vms.store);
        let Some(disk) = targets.first().map(|target| &target.moved) else {
            return Err(NotCommitted::Refused(Failure::internal("no disk was copied")));
        };
        cluster::retry_cas!(NotCommitted::Refused(contended(vm)), {
            let txn = self.transaction(vms, targets).await.map_err(NotCommitted::Refused)?;
            // The claims decide the outcome, because below feature level 2 the ticket is empty.
            let txn = op.ticket().join(txn);
            let committed = match store.cluster().txn(txn).await.map_err(Failure::from) {
                Ok(done) if done.committed() => Ok(true),
                // A transaction that was delivered twice conflicts with itself.
                Ok(_) => match store.placement(vm).await {
                    Ok(_) => is_committed(store, vm, disk).await,
                    Err(error) => Err(error.into()),
                },
                Err(failure)
                    if matches!(failure.reason(), Reason::NoQuorum | Reason::StoreFull) =>
                {
                    return Err(NotCommitted::Refused(failure));
                }
                Err(_) => outcome(store, vm, disk).await,
            };
            if committed.map_err(NotCommitted::Unknown)? {
                return Ok(());
            }
        })
    }

    async fn transaction(&self, vms: &Vms, targets: &[Arc<Target>]) -> Result<Txn, Failure> {
        let (vm, plan) = (&self.subject.vm, &self.plan);
        let Versioned { value: mut placement, revision } = self.subject.confirm(vms).await?;
        let document = self.subject.document(vms).await?;
        let storage = vms.store.text(keys::STORAGE_DOCUMENT, Consistency::Stale).await?;
        if !vms.store.pools(Consistency::Stale).await?.contains(&plan.pool) {
            let cause = format!("pool `{}` was changed or deleted during the move", plan.pool.name);
            return Err(Failure::new(Reason::Conflict, cause));
        }
        let (from, to, user) = (&plan.from.image, &plan.to.image, &self.user);
        placement.note(stamped(&format!("disk {from} moved to {to} by {user}")));
        let mut txn = Txn::new()
            .by(user)
            .if_revision(keys::STORAGE_DOCUMENT, storage.map_or(Revision(0), |it| it.revision))
            .if_revision(keys::vm_document(vm), document.revision)
            .put(keys::vm_document(vm), plan.document(&document.value)?)
            .if_revision(keys::placement(vm), revision)
            .put(keys::placement(vm), json(&placement));
        txn = self.move_claims(vms, txn, &placement).await?;
        for target in targets {
            if plan.pool.kind == PoolKind::Replicated {
                let image = &target.moved.to_image;
                let revision = in_sync(vms, image).await?.ok_or_else(|| degraded(image))?;
                txn = txn.if_revision(volume_key(image), revision);
            }
            // First, so that a deletion after the check below makes the transaction fail.
            txn = image_locks::guard_txn(&vms.store, &target.moved.to_image, txn).await?;
            let target = Arc::clone(target);
            blocking(move || target.check_exists()).await??;
        }
        Ok(txn)
    }

    async fn move_claims(
        &self,
        vms: &Vms,
        mut txn: Txn,
        placement: &Placement,
    ) -> Result<Txn, Failure> {
        for (key, revision) in &self.claims {
            txn = txn.if_revision(key.clone(), *revision).delete(key.clone());
        }
        for (from, image) in self.plan.images() {
            let (vm_id, vm) = (placement.vm_id, self.subject.vm.clone());
            let mut earlier = former_images(&vms.store, &from).await?;
            earlier.truncate(if vms.store.cluster().level() >= Level::TWO {
                EARLIER_MAX
            } else {
                0
            });
            let claim = MoveClaim { vm_id, vm, moved_from: Some(from), earlier };
            check_unused(vms, &image).await?;
            let key = keys::disk_claim(&image);
            txn = txn.if_absent(key.clone()).put(key, json(&claim));
        }
        Ok(txn)
    }

    /// Waits until both copies of each new replicated volume are current.
    pub(super) async fn wait_in_sync(
        &self,
        vms: &Vms,
        task: &TaskContext,
        targets: &[Arc<Target>],
    ) -> Result<(), TaskError> {
        for target in targets {
            wait_for_copies(vms, task, &target.moved.to_image, target.size_bytes).await?;
        }
        Ok(())
    }
}

/// Waits until both copies of a new disk are current, if it is in a replicated pool.
pub(crate) async fn wait_for_copies(
    vms: &Vms,
    task: &TaskContext,
    image: &str,
    size_bytes: u64,
) -> Result<(), TaskError> {
    let pools = vms.store.open_pools(Consistency::Stale).await?;
    let pool = parse_image(image).ok().and_then(|(pool, _)| pools.block(&pool));
    let pool = pool.filter(|pool| pool.spec.kind == PoolKind::Replicated);
    let Some(rate) = pool.map(|pool| pool.spec.resync_bytes_per_second()) else { return Ok(()) };
    let limit = CONNECT_LIMIT + Duration::from_secs(2 * (size_bytes / rate.max(1)));
    let begin = Instant::now();
    while in_sync(vms, image).await?.is_none() {
        if task.cancel().is_cancelled() {
            return Err(TaskError::Cancelled);
        }
        if begin.elapsed() > limit {
            return Err(degraded(image).into());
        }
        task.progress("waiting for the second copy", 0, 0);
        tokio::time::sleep(SYNC_POLL).await;
    }
    Ok(())
}

fn volume_key(image: &str) -> String {
    format!("{VOLUMES}{image}")
}

/// The revision of a replicated volume's record, if both copies are current.
async fn in_sync(vms: &Vms, image: &str) -> Result<Option<Revision>, Failure> {
    let record = vms.store.record::<VolumeRecord>(&volume_key(image), Consistency::Stale).await?;
    let record = record.filter(|record| record.value.copies.iter().all(CopyRecord::is_current));
    Ok(record.map(|record| record.revision))
}

fn degraded(image: &str) -> Failure {
    let pool = image.split_once('/').map_or(image, |(pool, _)| pool);
    Failure::new(Reason::DiskDegraded, format!("the two copies of `{image}` are not in sync"))
        .with_remedy(format!("check `clusterctl storage show {pool}`, then try again"))
}
