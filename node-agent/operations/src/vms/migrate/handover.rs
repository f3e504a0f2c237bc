//! The source's transactions for a migration that gives the VM away with one message; see [`ha_manager::handover`].

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use async_trait::async_trait;
use cluster::{Consistency, Txn};
use ha_manager::handover::{self, Message};
use ha_manager::transition;
use proto::record::{Placement, PoolKind, Requested};
use proto::{Level, Name, parse_image};
use tokio::sync::Notify;

use super::{Told, commit};
use crate::host::telemetry::LastFailure;
use crate::migration::{CommitOutcome, Handover, MigrationError, Moved};
use crate::store::events::stamped;
use crate::store::{UpdateError, giving_to};
use crate::task::TaskContext;
use crate::vms::Vms;
use crate::volumes::Disk;
use crate::volumes::handover::{obstacle, while_current};

const RETRY_AFTER: Duration = Duration::from_millis(200);
/// A guest whose replicated disk loses its peer during a handover stalls this much longer, and for one more commit.
const WATCH_EVERY: Duration = Duration::from_millis(250);

/// The VM's replicated disks if it is handed over. `None`: the migration commits in its pause.
///
/// A handover can end with a boot on the target, so the VM must be one that HA does not ignore, and both nodes must
/// have its disks.
pub(super) async fn plan(
    vms: &Vms,
    vm: &Name,
    placement: &Placement,
    post_copy: bool,
) -> Option<Vec<Disk>> {
    let level = vms.store.cluster().level();
    if level.is_first_release() || post_copy || placement.requested == Requested::Ignored {
        return None;
    }
    let launch = vms.supervisor.launch_of(vm).await.ok()?;
    let pools = vms.store.open_pools(Consistency::Stale).await.ok()?;
    let mut written = BTreeSet::new();
    for (_, disk) in launch.images() {
        let kind = pools.block(&parse_image(&disk.image).ok()?.0).map(|pool| pool.spec.kind);
        // The block drivers of an older agent know nothing of an open handover.
        if !pools.is_shared(&disk.image).ok()? || (kind.is_some() && level < Level::TWO) {
            return None;
        }
        if kind == Some(PoolKind::Replicated) && !disk.readonly {
            written.insert(disk.image.as_str());
        }
    }
    // The driver follows the placement only of a VM that writes the disk, and that the disk's record names.
    let disks = vms.replication().disks_of(vm).await.ok()?;
    let is_followed =
        |it: &Disk| it.record.vm.as_ref() == Some(vm) && written.contains(it.image.as_str());
    (disks.len() == written.len() && disks.iter().all(is_followed)).then_some(disks)
}

/// The handover of one migration.
pub(super) struct Record<'a> {
    pub(super) vms: &'a Vms,
    pub(super) task: &'a TaskContext,
    pub(super) vm: &'a Name,
    pub(super) told: &'a Told,
    /// The placement when the migration began, and after its commit.
    pub(super) migrating: &'a Placement,
    pub(super) committed: Placement,
    /// Notified before the record is committed.
    pub(super) opening: Notify,
}

impl Record<'_> {
    fn is_this_migration(&self, placement: &Placement) -> bool {
        let identity = |it: &Placement| (it.vm_id, it.owner, it.generation, it.phase);
        identity(placement) == identity(self.migrating)
    }

    /// Runs the migration, and revokes its handover if the VM is isolated or one of the replicated `disks` loses a copy.
    ///
    /// The migration would not fail by itself: it waits for I/O that stays frozen while the handover is open.
    pub(super) async fn watching(
        &self,
        disks: &[Disk],
        migration: impl Future<Output = Result<Moved, MigrationError>>,
    ) -> Result<Moved, MigrationError> {
        let mut cause = None;
        let moved = tokio::select! {
            moved = migration => moved,
            never = self.watch(disks, &mut cause) => match never {},
        };
        match (moved, cause) {
            (Err(MigrationError::Failed { name, .. }), Some(reason)) => {
                Err(MigrationError::Failed { name, reason })
            }
            (moved, _) => moved,
        }
    }

    async fn watch(&self, disks: &[Disk], cause: &mut Option<String>) -> Infallible {
        self.opening.notified().await;
        loop {
            tokio::time::sleep(WATCH_EVERY).await;
            let why = match self.vms.supervisor.is_isolated(self.vm) {
                true => Some("the node's lease has ended".to_owned()),
                false => obstacle(disks).await,
            };
            let Some(why) = why else { continue };
            let why = cause.insert(why);
            // Refused after the message. The target then writes alone once it is the owner.
            if self.vms.supervisor.forbid_handover(self.vm).await.is_ok() {
                self.revoke(why).await;
                std::future::pending::<()>().await;
            }
        }
    }

    /// Ends the migration in the placement, so that the handover cannot be opened again.
    async fn revoke(&self, why: &str) {
        self.task.log(format!("revoking the handover: {why}"));
        let abort = |placement: &mut Placement| {
            if !self.is_this_migration(placement) {
                return Err(String::new());
            }
            transition::abort_migration(placement);
            placement.note(stamped(&format!("migration failed: {why}")));
            Ok(())
        };
        let mut failure = LastFailure::default();
        loop {
            let error = match self.vms.store.update_placement(self.vm, abort).await {
                Ok(_) | Err(UpdateError::Refused(_) | UpdateError::Unknown(_)) => return,
                Err(error) => error.to_string(),
            };
            if failure.note(&error) {
                self.task.log(format!("cannot revoke the handover yet: {error}; retrying"));
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }
}

#[async_trait]
impl Handover for Record<'_> {
    async fn open(&self) -> Result<(), String> {
        let open = |placement: &mut Placement| {
            if !self.is_this_migration(placement) {
                return Err(format!("the VM is now {}", placement.phase.word()));
            }
            handover::open(placement, &self.told.by);
            Ok(())
        };
        let target = self.committed.owner;
        let disks = self.vms.replication().disks_of(self.vm).await;
        let disks = disks.map_err(|error| format!("cannot read the disks' records: {error}"))?;
        let txn = while_current(giving_to(Txn::new(), target), &disks, target)?;
        self.opening.notify_one();
        match self.vms.store.update_placement_if(self.vm, open, || txn.clone()).await {
            Ok(_) => {
                self.task.log(format!("the handover to {} is open", self.told.to));
                Ok(())
            }
            Err(UpdateError::Contended(_)) if !disks.is_empty() => Err(format!(
                "a replicated disk's copies changed, or {} was fenced or is leaving; try again",
                self.told.to
            )),
            Err(UpdateError::Contended(_)) => {
                Err(format!("{} was fenced or is leaving the cluster", self.told.to))
            }
            Err(error) => Err(format!("cannot commit the handover record: {error}")),
        }
    }

    async fn close(&self) -> CommitOutcome {
        let (Self { vms, vm, committed, .. }, Told { from, to, .. }) = (self, self.told);
        self.task.log(format!("{vm} was handed over to {to}; committing"));
        let mut failure = LastFailure::default();
        loop {
            let mut present = None;
            let close = |placement: &mut Placement| {
                if !self.is_this_migration(placement) || placement.handed_to().is_none() {
                    // The target, a fencing or an earlier attempt has closed it.
                    present = Some(placement.clone());
                    return Err(String::new());
                }
                let event = handover::close(placement, Message::Sent, from, to);
                placement.note(stamped(&event));
                Ok(())
            };
            let closed = vms.store.update_placement(vm, close).await;
            let why = match closed {
                Ok(_) => return CommitOutcome::Committed(committed.generation),
                Err(UpdateError::Refused(_) | UpdateError::Unknown(_)) => {
                    return commit::settled(present.as_ref(), committed, vms.node_id);
                }
                Err(error) => error.to_string(),
            };
            if failure.note(&why) {
                self.task.log(format!("cannot record the new owner yet: {why}; retrying"));
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }
}
