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
use crate::vms::copying::blocking;

const QUEUE_POLL: Duration = Duration::from_millis(250);

/// Disks that get their successors together. If a VM's disks moved one by one, no other node would
/// have them all meanwhile, and the VM could not fail over.
#[derive(Debug, Clone)]
pub struct Replacement {
    /// Each with its pool.
    pub disks: Vec<(Context, String)>,
    pub goal: Goal,
}

impl Replacement {
    /// Waits for the node's earlier repairs. Succeeds also if the request has changed by then.
    pub async fn run(&self, vms: &Vms) -> Result<(), TaskError> {
        let Some(mut found) = self.with(Self::read).await? else { return Ok(()) };
        let tickets = self
            .disks
            .iter()
            .zip(&found)
            .map(|((pool, _), (id, _))| Arc::new(Ticket::new(pool, id, Priority::Move)));
        let tickets: Vec<_> = tickets.collect();
        let Some(ticket) = tickets.first() else { return Ok(()) };
        while !ticket.is_first() {
            tokio::time::sleep(QUEUE_POLL).await;
            let Some(now) = self.with(Self::read).await? else { return Ok(()) };
            found = now;
        }
        // A disk that has left its VM is idle while the others are written. A later run takes it.
        let usage = found[0].1.clone();
        let alike = self.disks.iter().zip(&found).filter(|(_, (_, other))| *other == usage);
        let alike = Self { disks: alike.map(|(disk, _)| disk.clone()).collect(), goal: self.goal };
        let replaced = alike.replace(vms, usage, Arc::clone(ticket)).await;
        // Before the next disk needs the room.
        let abandon =
            |it: &Self| it.disks.iter().try_for_each(|(pool, name)| successor::abandon(pool, name));
        if let Err(error) = alike.with(abandon).await {
            tracing::debug!(disks = self.images(), "cleaning up later: {error}");
        }
        replaced
    }

    pub async fn give_up(&self, why: String) -> Result<(), TaskError> {
        self.with(move |it| {
            it.disks
                .iter()
                .try_for_each(|(pool, name)| successor::give_up(pool, name, it.goal, &why))
        })
        .await
    }

    pub fn images(&self) -> String {
        self.disks.iter().map(|(pool, name)| pool.reference(name)).collect::<Vec<_>>().join(", ")
    }

    async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, TaskError> {
        let this = self.clone();
        Ok(blocking(move || work(&this)).await?.map_err(Failure::from)?)
    }

    /// Each volume's id and usage. `None`: the goal of one has changed, or it is not ready.
    fn read(&self) -> Result<Option<Vec<(String, Usage)>>, StorageError> {
        let mut found = Vec::new();
        for (pool, name) in &self.disks {
            let read =
                pool.get::<VolumeRecord>(&VolumeRecord::key(&pool.name, name), Consistency::Stale)?;
            let Some((record, _)) = read else { return Ok(None) };
            let usage = successor::usage(&record)?;
            if usage == Usage::Unsettled || Goal::of(pool, name, &record)? != Some(self.goal) {
                return Ok(None);
            }
            found.push((record.id, usage));
        }
        Ok(Some(found))
    }

    async fn replace(&self, vms: &Vms, usage: Usage, ticket: Arc<Ticket>) -> Result<(), TaskError> {
        let activity = match self.goal {
            Goal::Move(to) => format!("copying to {}", vms.peers.name_of(to)),
            Goal::Convert => "converting".to_owned(),
        };
        match usage {
            Usage::Unsettled => Ok(()),
            Usage::Read => {
                let cause = format!("a running VM has `{}` as a read-only disk", self.images());
                let remedy = "stop the VMs that read it, and try again";
                Err(Failure::new(Reason::InUse, cause).with_remedy(remedy).into())
            }
            Usage::Idle => self.with(move |it| it.replace_idle(&ticket, &activity)).await,
            Usage::Written(vm) => self.replace_written(vms, &vm, &ticket, activity).await,
        }
    }

    fn begin(&self, user: Option<&User>) -> Result<Vec<Attempt>, StorageError> {
        self.disks
            .iter()
            .map(|(pool, name)| Attempt::begin(pool, name, self.goal, user.cloned()))
            .collect()
    }

    fn replace_idle(&self, ticket: &Ticket, activity: &str) -> Result<(), StorageError> {
        let attempts = self.begin(None)?;
        // This node's copy is written first, and then sent.
        ticket.begin(activity, attempts.iter().map(|it| 2 * it.data_bytes()).sum());
        for attempt in &attempts {
            attempt.copy_idle(&mut |bytes| ticket.advance(bytes))?;
            attempt.wait_in_sync(&mut |bytes| ticket.advance(bytes))?;
        }
        successor::swap(&attempts)
    }

    async fn replace_written(
        &self,
        vms: &Vms,
        vm: &Name,
        ticket: &Arc<Ticket>,
        activity: String,
    ) -> Result<(), TaskError> {
        let _copying = vms.operations.hold(vm).await?;
        let (subject, _) = Subject::find(vms, vm).await?;
        // A stopped VM's disk is detached soon, and an earlier move is settled soon.
        if !subject.running
            || vms.supervisor.disk_move(vm).await?.is_some_and(|it| it.request.is_some())
        {
            return Err(vms.operations.busy(vm).into());
        }
        let user = User { vm: vm.clone(), generation: subject.generation, role: Role::Owner };
        let ticket_ = Arc::clone(ticket);
        let create = self.with(move |it| {
            let attempts = it.begin(Some(&user))?;
            ticket_.begin("preparing", 0);
            let devices =
                attempts.iter().map(|it| it.create_for(&user)).collect::<Result<Vec<_>, _>>()?;
            ticket_.begin(&activity, attempts.iter().map(Attempt::data_bytes).sum());
            Ok((attempts, devices))
        });
        let (attempts, devices) = create.await?;
        let images = attempts.iter().zip(&devices).map(|(attempt, device)| MovedImage {
            from_image: attempt.image(),
            from_path: attempt.old_device().display().to_string(),
            to_image: attempt.image(),
            to_path: device.path().display().to_string(),
            qcow2: false,
        });
        let images = images.collect();
        let switched = self.switch(vms, vm, attempts.into(), images, Arc::clone(ticket)).await;
        if switched.is_err() {
            // If the VM has stopped or migrates, that is the cause.
            subject.confirm(vms).await?;
        }
        switched
    }

    /// Fills the successors, and resumes the VM on the volumes that have the disks' names then.
    async fn switch(
        &self,
        vms: &Vms,
        vm: &Name,
        attempts: Arc<[Attempt]>,
        images: Vec<MovedImage>,
        ticket: Arc<Ticket>,
    ) -> Result<(), TaskError> {
        let request = MoveDisksRequest {
            id: uuid::Uuid::new_v4().to_string(),
            images,
            ranges_follow: true,
            bytes_per_second: self.disks[0].0.spec.resync_bytes_per_second(),
        };
        let (watched, reported) = (Arc::clone(&attempts), AtomicU64::new(0));
        let watcher: live::Watcher = Arc::new(move |done, _| {
            ticket.advance(done.saturating_sub(reported.swap(done, Ordering::Relaxed)));
            Ok(watched.iter().try_for_each(Attempt::check).map_err(Failure::from)?)
        });
        let _job = match live::copy(vms, vm, &request, watcher).await {
            Ok(job) => job,
            Err(error) => {
                resolve(&vms.supervisor, &vms.board, vm, &request, false).await?;
                return Err(error);
            }
        };
        let swapped = self.with(move |_| successor::swap(&attempts)).await;
        // Without an answer, the VM stays paused for `reconcile/disk_moves.rs`.
        let committed = swapped.is_ok() || outcome(&vms.store, vm, &request.images[0]).await?;
        resolve(&vms.supervisor, &vms.board, vm, &request, committed).await?;
        if committed { Ok(()) } else { swapped }
    }
}
