//! Runs one attempt to replace a replicated disk by its successor. A running VM's process copies the
//! disk as for `vm disk move`, but the disk keeps its name.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cluster::Consistency;
use proto::v1::{MoveDisksRequest, MovedImage};
use proto::{Name, Reason};

use super::{Subject, live};
use crate::failure::Failure;
use crate::reconcile::disk_moves::{outcome, resolve};
use crate::storage::StorageError;
use crate::storage::block::{Context, Role, User};
use crate::storage::replicated::queue::{Priority, Ticket};
use crate::storage::replicated::record::VolumeRecord;
use crate::storage::replicated::successor::{self, Attempt, Goal, Usage};
use crate::task::TaskError;
use crate::vms::Vms;
use crate::vms::copying::{blocking, busy};

const QUEUE_POLL: Duration = Duration::from_millis(250);

/// A disk that needs a successor from this node.
#[derive(Debug, Clone)]
pub(crate) struct Replacement {
    pub(crate) pool: Context,
    pub(crate) name: String,
    pub(crate) goal: Goal,
}

impl Replacement {
    /// Waits for the node's earlier repairs. Succeeds also if there is nothing to do by then.
    pub(crate) async fn run(&self, vms: &Vms) -> Result<(), TaskError> {
        let Some((id, mut usage)) = self.with(Self::read).await? else { return Ok(()) };
        let ticket = Arc::new(Ticket::new(&self.pool, &id, Priority::Move));
        while !ticket.is_first() {
            tokio::time::sleep(QUEUE_POLL).await;
            let Some((_, now)) = self.with(Self::read).await? else { return Ok(()) };
            usage = now;
        }
        let activity = match self.goal {
            Goal::Move(to) => format!("copying to {}", vms.peers.name_of(to)),
            Goal::Convert => "converting".to_owned(),
        };
        let replaced = match usage {
            Usage::Unsettled => return Ok(()),
            Usage::Read => {
                let image = self.pool.reference(&self.name);
                let cause = format!("a running VM has `{image}` as a read-only disk");
                let remedy = "stop the VMs that read it, and try again";
                return Err(Failure::new(Reason::InUse, cause).with_remedy(remedy).into());
            }
            Usage::Idle => {
                let ticket = Arc::clone(&ticket);
                self.with(move |it| it.replace_idle(&ticket, &activity)).await
            }
            Usage::Written(vm) => self.replace_written(vms, &vm, &ticket, activity).await,
        };
        // Before the next disk needs the room.
        if let Err(error) = self.with(|it| successor::abandon(&it.pool, &it.name)).await {
            tracing::debug!(disk = self.pool.reference(&self.name), "cleaning up later: {error}");
        }
        replaced
    }

    pub(crate) async fn give_up(&self, why: String) -> Result<(), TaskError> {
        self.with(move |it| successor::give_up(&it.pool, &it.name, it.goal, &why)).await
    }

    async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, TaskError> {
        let this = self.clone();
        Ok(blocking(move || work(&this)).await?.map_err(Failure::from)?)
    }

    /// The volume's id and usage, unless the goal has changed.
    fn read(&self) -> Result<Option<(String, Usage)>, StorageError> {
        let key = VolumeRecord::key(&self.pool.name, &self.name);
        match self.pool.get::<VolumeRecord>(&key, Consistency::Stale)? {
            Some((record, _)) if Goal::of(&self.pool, &self.name, &record)? == Some(self.goal) => {
                Ok(Some((record.id.clone(), successor::usage(&record)?)))
            }
            _ => Ok(None),
        }
    }

    fn replace_idle(&self, ticket: &Ticket, activity: &str) -> Result<(), StorageError> {
        let attempt = Attempt::begin(&self.pool, &self.name, self.goal, None)?;
        // This node's copy is written first, and then sent.
        ticket.begin(activity, 2 * attempt.data_bytes());
        attempt.copy_idle(&mut |bytes| ticket.advance(bytes))?;
        attempt.wait_in_sync(&mut |bytes| ticket.advance(bytes))?;
        attempt.swap()
    }

    async fn replace_written(
        &self,
        vms: &Vms,
        vm: &Name,
        ticket: &Arc<Ticket>,
        activity: String,
    ) -> Result<(), TaskError> {
        let _copying = vms.copies.try_begin(vm).ok_or_else(|| busy(vm))?;
        let (subject, _) = Subject::find(vms, vm).await?;
        // A stopped VM's disk is detached soon, and an earlier move is settled soon.
        if !subject.running
            || vms.supervisor.disk_move(vm).await?.is_some_and(|it| it.request.is_some())
        {
            return Err(busy(vm).into());
        }
        let user = User { vm: vm.clone(), generation: subject.generation, role: Role::Owner };
        let ticket_ = Arc::clone(ticket);
        let create = self.with(move |it| {
            let attempt = Attempt::begin(&it.pool, &it.name, it.goal, Some(user.clone()))?;
            ticket_.begin("preparing", 0);
            let device = attempt.create_for(&user)?;
            ticket_.begin(&activity, attempt.data_bytes());
            Ok((Arc::new(attempt), device))
        });
        let (attempt, device) = create.await?;
        let moved = MovedImage {
            from_image: self.pool.reference(&self.name),
            from_path: attempt.old_device().display().to_string(),
            to_image: self.pool.reference(&self.name),
            to_path: device.path().display().to_string(),
            qcow2: false,
        };
        let switched = self.switch(vms, vm, attempt, moved, Arc::clone(ticket)).await;
        if switched.is_err() {
            // If the VM has stopped or migrates, that is the cause.
            subject.confirm(vms).await?;
        }
        switched
    }

    /// Fills the successor, and resumes the VM on the volume that has the disk's name then.
    async fn switch(
        &self,
        vms: &Vms,
        vm: &Name,
        attempt: Arc<Attempt>,
        moved: MovedImage,
        ticket: Arc<Ticket>,
    ) -> Result<(), TaskError> {
        let request = MoveDisksRequest {
            id: uuid::Uuid::new_v4().to_string(),
            images: vec![moved.clone()],
            ranges_follow: true,
            bytes_per_second: self.pool.spec.resync_bytes_per_second(),
        };
        let (watched, reported) = (Arc::clone(&attempt), AtomicU64::new(0));
        let watcher: live::Watcher = Arc::new(move |done, _| {
            ticket.advance(done.saturating_sub(reported.swap(done, Ordering::Relaxed)));
            Ok(watched.check().map_err(Failure::from)?)
        });
        let _job = match live::copy(vms, vm, &request, watcher).await {
            Ok(job) => job,
            Err(error) => {
                resolve(&vms.supervisor, &vms.board, vm, &request, false).await?;
                return Err(error);
            }
        };
        let swapped = self.with(move |_| attempt.swap()).await;
        // Without an answer, the VM stays paused for `reconcile/disk_moves.rs`.
        let committed = swapped.is_ok() || outcome(&vms.store, vm, &moved).await?;
        resolve(&vms.supervisor, &vms.board, vm, &request, committed).await?;
        if committed { Ok(()) } else { swapped }
    }
}
