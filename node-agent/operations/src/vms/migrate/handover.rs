//! The source's transactions for a migration that gives the VM away with one message; see [`ha_manager::handover`].

use std::time::Duration;

use async_trait::async_trait;
use cluster::{Consistency, Txn};
use ha_manager::handover::{self, Message};
use proto::record::{Placement, Requested};
use proto::{Name, parse_image};

use super::{Told, commit};
use crate::host::telemetry::LastFailure;
use crate::migration::{CommitOutcome, Handover};
use crate::store::events::stamped;
use crate::store::{UpdateError, giving_to};
use crate::task::TaskContext;
use crate::vms::Vms;

const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Whether the VM is handed over. Every other migration commits in its pause.
///
/// A handover can end with a boot on the target, so the VM must be one that HA does not ignore, and its disks must be
/// files that both nodes share. Block pools change a volume's writer by the commit.
pub(super) async fn is_allowed(
    vms: &Vms,
    vm: &Name,
    placement: &Placement,
    post_copy: bool,
) -> bool {
    let is_first_release = vms.store.cluster().level().is_first_release();
    if is_first_release || post_copy || placement.requested == Requested::Ignored {
        return false;
    }
    let Ok(launch) = vms.supervisor.launch_of(vm).await else { return false };
    let Ok(pools) = vms.store.open_pools(Consistency::Stale).await else { return false };
    launch.images().all(|(_, disk)| {
        pools.is_shared(&disk.image).is_ok_and(|is_shared| is_shared)
            && parse_image(&disk.image).is_ok_and(|(pool, _)| pools.block(&pool).is_none())
    })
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
}

impl Record<'_> {
    fn is_this_migration(&self, placement: &Placement) -> bool {
        let identity = |it: &Placement| (it.vm_id, it.owner, it.generation, it.phase);
        identity(placement) == identity(self.migrating)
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
        let base = || giving_to(Txn::new(), self.committed.owner);
        match self.vms.store.update_placement_if(self.vm, open, base).await {
            Ok(_) => {
                self.task.log(format!("the handover to {} is open", self.told.to));
                Ok(())
            }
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
