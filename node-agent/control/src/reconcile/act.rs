//! Carries out one [`Step`] for one VM, whose job the caller holds.

use ha_manager::handover::{self, Message};
use ha_manager::locks::{delay_has_passed, pass_after_ms};
use ha_manager::owner::{self, Ended, Step};
use proto::record::{EndProof, Phase, Placement, WaitCause};
use proto::{Name, NodeId};

use super::readiness;
use super::{Memory, disk_versions, launch, locks, resume, wait};
use crate::host::clock::boottime_ns;
use crate::node::Node;
use crate::store::events::stamped;
use crate::store::{RecordError, Versioned, giving_to, json};
use crate::supervisor::{ExitReason, Launch, RunningVm, StartError, Stop, VmError};

/// Why a step was not done; it is tried again.
#[derive(Debug, thiserror::Error)]
pub(super) enum ActError {
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Store(#[from] cluster::StoreError),
    #[error(transparent)]
    Vm(#[from] VmError),
    #[error("the placement changed meanwhile")]
    Changed,
    #[error("its process ended meanwhile")]
    Ended,
    #[error("its start waits")]
    Waits,
    #[error("{}", .0.message())]
    LetGo(#[from] tonic::Status),
}

/// Reads the placement from a quorum and the process's state from itself, decides, acts. `known`: the
/// VM had a process at the look that led to this.
pub(super) async fn act(
    node: &Node,
    memory: &Memory,
    vm: &Name,
    known: bool,
    forget_failures: bool,
) -> Result<(), ActError> {
    // Before the placement is read: until then nobody else is given what it says is this node's.
    let deadline_ns = node.lease.deadline_ns();
    let placement = node.store.placement(vm).await?;
    let process = match node.supervisor.get(vm) {
        Some(_) => node.supervisor.status(vm).await.ok(),
        None => None,
    };
    if known && process.is_none() {
        // It has ended since. The next look has its reason.
        return Err(ActError::Ended);
    }
    let starting = process.is_none() && node.supervisor.is_busy(vm);
    let value = placement.as_ref().map(|placement| &placement.value);
    let seen = process.as_ref().map(RunningVm::seen);
    let step = owner::decide(node.id, value, seen.as_ref(), starting, node.lease.may_start());
    let (placement, process) = (placement.as_ref(), process.as_ref());
    let acting = Acting { node, memory, vm, deadline_ns, placement, process };
    if matches!(step, Step::MarkLost | Step::MarkStopped | Step::HandOver) {
        disk_versions::save(&node.store, &node.supervisor, vm).await;
    }
    match step {
        Step::Leave if forget_failures => acting.put(owner::forget_failures).await,
        Step::Leave => Ok(()),
        Step::Start => acting.start().await,
        Step::MarkStarted => acting.mark_started().await,
        Step::MarkLost => acting.mark_lost().await,
        Step::Stop => acting.stop().await,
        Step::MarkStopped => acting.mark_stopped().await,
        Step::Kill => acting.kill().await,
        Step::ResolveCommit { committed } => acting.resolve_commit(committed).await,
        Step::RunIncoming => acting.run_incoming().await,
        Step::SettleMigration => acting.settle_migration().await,
        Step::HandOver => acting.hand_over().await,
    }
}

struct Acting<'a> {
    node: &'a Node,
    memory: &'a Memory,
    vm: &'a Name,
    /// The lease's, from before the placement was read.
    deadline_ns: Option<u64>,
    placement: Option<&'a Versioned<Placement>>,
    process: Option<&'a RunningVm>,
}

impl Acting<'_> {
    /// Puts the placement, changed, if it is still as it was read.
    async fn put(&self, change: impl FnOnce(&mut Placement)) -> Result<(), ActError> {
        let Some(present) = self.placement else { return Ok(()) };
        let mut placement = present.value.clone();
        change(&mut placement);
        if self.node.store.put_placement_at(self.vm, present.revision, &placement).await? {
            Ok(())
        } else {
            Err(ActError::Changed)
        }
    }

    /// The same, with the event that the change gives.
    async fn put_event(
        &self,
        change: impl FnOnce(&mut Placement) -> String,
    ) -> Result<(), ActError> {
        self.put(|placement| {
            let event = change(placement);
            placement.note(stamped(&event));
        })
        .await
    }

    async fn start(&self) -> Result<(), ActError> {
        let Some(present) = self.placement else { return Ok(()) };
        let permit = present.value.ha.then(|| self.node.absence.permit());
        if matches!(permit, Some(None)) {
            return Ok(()); // the machine goes down, or has not said yet that it is back
        }
        if present.value.waits_for().is_none() {
            tracing::info!(vm = %self.vm, generation = %present.value.generation, "starting");
        }
        let Some(resume) = &present.value.resume else {
            let now = Box::pin(super::pending::apply(self.node, self.vm, present)).await?;
            let made = launch::make_launch(self.node, self.vm, &now.value).await;
            return Acting { placement: Some(&now), ..*self }.run(made, true).await;
        };
        let now = self.take_resume(present, &resume.snapshot).await?;
        let made = resume::make_launch(self.node, self.vm, &now.value, resume).await;
        // After a wait it would boot, and nobody would be told that the snapshot's memory was not used.
        Acting { placement: Some(&now), ..*self }.run(made, false).await
    }

    /// Puts that the VM does not go on from a snapshot's memory again, before it does: its disks are others from then on,
    /// whatever is heard of it. Gives the placement as it is then.
    async fn take_resume(
        &self,
        present: &Versioned<Placement>,
        snapshot: &Name,
    ) -> Result<Versioned<Placement>, ActError> {
        let mut placement = present.value.clone();
        placement.resume = None;
        placement.note(stamped(&format!("will resume from the memory of snapshot {snapshot}")));
        if !self.node.store.put_placement_at(self.vm, present.revision, &placement).await? {
            return Err(ActError::Changed);
        }
        let now = self.node.store.placement(self.vm).await?;
        now.filter(|now| now.value == placement).ok_or(ActError::Changed)
    }

    async fn run(
        &self,
        made: Result<Launch, launch::LaunchError>,
        may_wait: bool,
    ) -> Result<(), ActError> {
        let Some(present) = self.placement else { return Ok(()) };
        let (failure, cause) = match self.with_locks(made, &present.value).await {
            Ok(launch) => {
                let has_tries = wait::has_tries_left(&present.value, &launch.spec.ha);
                let (store, supervisor) = (&self.node.store, &self.node.supervisor);
                disk_versions::hand_to_start(store, supervisor, &launch, &present.value).await?;
                let (launch, now) = self.bound(launch, &present.value).await?;
                match self.node.supervisor.start(launch).await {
                    Ok(_) => {
                        tracing::info!(vm = %self.vm, generation = %present.value.generation, "started");
                        return Acting { placement: Some(&now), ..*self }.mark_started().await;
                    }
                    Err(error) if !says_failed(&error) => return Ok(()),
                    Err(error) => {
                        let disarmed = self.node.store.disarmed().await?;
                        let relocates = has_tries && owner::looked_after(&present.value, disarmed);
                        (error.to_string(), wait::of_start(&error, relocates))
                    }
                }
            }
            Err(wait::NotLaunched::Launch(launch::LaunchError::Record(RecordError::Store(
                error,
            )))) => {
                return Err(error.into());
            }
            Err(error) => (error.to_string(), wait::of_launch(&error)),
        };
        if let Some(cause) = cause.filter(|_| may_wait) {
            return self.mark_waiting(&present.value, cause, &failure).await;
        }
        tracing::warn!(vm = %self.vm, "start failed: {failure}");
        let here = self.node.name();
        let disarmed = self.node.store.disarmed().await?;
        self.put_event(|placement| owner::start_failed(placement, here.as_str(), failure, disarmed))
            .await
    }

    /// Adds the locks that the process may pass, and checks that no other is in its way and that KVM is there.
    async fn with_locks(
        &self,
        made: Result<Launch, launch::LaunchError>,
        placement: &Placement,
    ) -> Result<Launch, wait::NotLaunched> {
        // Before `made`: without KVM there is no CPU model either.
        if !self.node.config.node.witness && crate::host::hardware::kvm() == "none" {
            return Err(wait::NotLaunched::NoKvm(self.node.name()));
        }
        let read_ns = self.memory.fenced.of(self.vm, placement);
        let mut fenced_locks = locks::fenced_locks(placement, self.node.lease.timing(), read_ns);
        // A process of release 0.1.0 cannot pass the lock, so a migration to it would lose the VM.
        if self.node.cluster().level().is_first_release() {
            fenced_locks.clear();
        }
        let launch = Launch { fenced_locks, ..made? };
        locks::check_disks(self.node, &launch, placement).await?;
        Ok(launch)
    }

    /// Always an error, so that the next try comes after a pause.
    async fn mark_waiting(
        &self,
        present: &Placement,
        cause: WaitCause,
        why: &str,
    ) -> Result<(), ActError> {
        let here = self.node.name();
        if let Some((waiting, event)) = owner::start_waits(present, here.as_str(), cause, why) {
            tracing::warn!(vm = %self.vm, "its start waits: {why}");
            self.put_event(|placement| {
                *placement = waiting;
                event
            })
            .await?;
        }
        Err(ActError::Waits)
    }

    /// Its files may have been long in answering, and the lease's deadline of before has passed: gives it
    /// that of now, and then reads the placement once more, lest it starts on one that fencing has
    /// overtaken. New events do not count: a failover adds one when it promotes a replicated disk.
    async fn bound(
        &self,
        launch: Launch,
        before: &Placement,
    ) -> Result<(Launch, Versioned<Placement>), ActError> {
        let deadline_ns = self.node.lease.deadline_ns().filter(|_| launch.ha);
        let now = self.node.store.placement(self.vm).await?.ok_or(ActError::Changed)?;
        let expected = Placement { events: now.value.events.clone(), ..before.clone() };
        if now.value != expected {
            return Err(ActError::Changed);
        }
        Ok((Launch { deadline_ns, ..launch }, now))
    }

    async fn mark_started(&self) -> Result<(), ActError> {
        let here = self.node.name();
        let waits = readiness::sign(self.node, self.vm).await?.is_some();
        let delay_ms = pass_after_ms(self.node.lease.timing(), EndProof::Watchdog);
        self.put_event(|placement| {
            let read_ns = self.memory.fenced.of(self.vm, placement);
            if delay_ms.is_some_and(|ms| read_ns + ms * 1_000_000 <= boottime_ns()) {
                delay_has_passed(placement);
            }
            owner::started(placement, here.as_str(), waits)
        })
        .await
    }

    /// It should run here and does not.
    async fn mark_lost(&self) -> Result<(), ActError> {
        let Some(present) = self.placement else { return Ok(()) };
        let generation = present.value.generation;
        let reason = self.memory.exit(self.vm, generation);
        let here = self.node.name();
        let disarmed = self.node.store.disarmed().await?;
        self.put_event(|placement| owner::lost(placement, ended(reason), here.as_str(), disarmed))
            .await?;
        // Not before: a guest that switched itself off would be started again.
        self.memory.forget_exit(self.vm, generation);
        Ok(())
    }

    /// What it is stopped for (to be given to another node, for a planned shutdown, for good) is done
    /// at the next look, which finds no process.
    async fn stop(&self) -> Result<(), ActError> {
        self.node.supervisor.stop(self.vm, Stop::Graceful).await?;
        disk_versions::save(&self.node.store, &self.node.supervisor, self.vm).await;
        let stopping = self.placement.is_some_and(|present| present.value.phase == Phase::Stopping);
        if stopping { self.mark_stopped().await } else { Ok(()) }
    }

    async fn mark_stopped(&self) -> Result<(), ActError> {
        self.put_event(owner::stopped).await
    }

    /// It was stopped to be another node's: gives it to that.
    async fn hand_over(&self) -> Result<(), ActError> {
        let Some(present) = self.placement else { return Ok(()) };
        if let Some(target) = present.value.handed_to() {
            return self.close_handover(&present.value, target).await;
        }
        let Phase::Relocating { target } = present.value.phase else { return Ok(()) };
        let to = self.node.name_of(target);
        let mut placement = present.value.clone();
        let event = owner::handed_over(&mut placement, &to);
        placement.note(stamped(&event));
        let key = proto::keys::placement(self.vm);
        let txn = giving_to(cluster::Txn::new(), target)
            .if_revision(key.clone(), present.revision)
            .put(key, json(&placement));
        if self.node.cluster().txn(txn).await?.committed() {
            return Ok(());
        }
        // If that is for the VM's own change, this comes to nothing as well.
        self.put_event(|placement| owner::not_handed_over(placement, &to)).await
    }

    /// At either end of an open handover.
    async fn close_handover(&self, open: &Placement, target: NodeId) -> Result<(), ActError> {
        let seen = self.process.map(RunningVm::seen);
        let message = match self.memory.exit(self.vm, open.generation).filter(|_| seen.is_none()) {
            // A process that has accepted its guest's shutdown sends nothing.
            Some(ExitReason::GuestShutdown) => return self.mark_lost().await,
            Some(ExitReason::Migrated) => Message::Sent,
            _ => handover::message(seen.as_ref()),
        };
        let (from, to) = (self.node.name_of(open.owner), self.node.name_of(target));
        self.put_event(|placement| handover::close(placement, message, &from, &to)).await
    }

    async fn kill(&self) -> Result<(), ActError> {
        let now = self.placement.map_or_else(
            || "the VM was deleted".to_owned(),
            |p| {
                format!(
                    "the VM is {} at {}, generation {}",
                    p.value.phase.word(),
                    self.node.name_of(p.value.owner),
                    p.value.generation
                )
            },
        );
        tracing::warn!(vm = %self.vm, "stopping its process on this node: {now}");
        self.node.supervisor.stop(self.vm, Stop::Kill).await?;
        if self.placement.is_none() {
            self.node.supervisor.forget(self.vm)?;
        }
        Ok(())
    }

    async fn resolve_commit(&self, committed: bool) -> Result<(), ActError> {
        let Some(migration_id) = self.process.and_then(|process| process.migration_id.clone())
        else {
            // A source does not remember the attempt's name after an agent restart; it has one only.
            return Ok(self.node.supervisor.resolve_commit(self.vm, "", committed).await?);
        };
        Ok(self.node.supervisor.resolve_commit(self.vm, &migration_id, committed).await?)
    }

    async fn run_incoming(&self) -> Result<(), ActError> {
        let (Some(present), Some(process)) = (self.placement, self.process) else { return Ok(()) };
        let Some(migration_id) = &process.migration_id else { return Ok(()) };
        // As it was made: HA may have ended to look after the VM while it was on its way.
        let deadline_ns = self.deadline_ns.filter(|_| process.ha);
        let generation = present.value.generation;
        self.node.supervisor.run_incoming(self.vm, migration_id, generation, deadline_ns).await?;
        tracing::info!(vm = %self.vm, %generation, "the commit was read: the VM runs here");
        Ok(())
    }

    /// An agent restart in the middle of a migration: the VM stays here.
    async fn settle_migration(&self) -> Result<(), ActError> {
        if self.placement.is_some_and(|present| present.value.handed_to().is_some()) {
            self.node.supervisor.forbid_handover(self.vm).await?;
        }
        self.put(|placement| {
            ha_manager::transition::abort_migration(placement);
            placement.note(stamped("the migration was interrupted; the VM runs on here"));
        })
        .await
    }
}

/// Whether an error of a start says that the VM could not be started here, and does not run. Else the
/// next look decides anew: the lease went between the look and the start, or the VM has a process,
/// and is not to be given to another node for that.
fn says_failed(error: &StartError) -> bool {
    !matches!(error, StartError::NoLease(_) | StartError::AlreadyRunning(_))
}

/// How a process ended that should have run on.
fn ended(reason: Option<ExitReason>) -> Ended {
    match reason {
        Some(ExitReason::GuestShutdown) => Ended::ByGuest,
        Some(ExitReason::Failed(why)) => Ended::Failed(format!("ended: {why}")),
        Some(ExitReason::GuestHung(how)) => Ended::GuestHung(how),
        Some(ExitReason::Hung(why)) => Ended::Failed(format!("hung and was killed: {why}")),
        // By the lease, by this agent, or while no agent looked (power loss, a reset).
        Some(
            reason @ (ExitReason::Lease
            | ExitReason::Killed
            | ExitReason::Stopped
            | ExitReason::Migrated
            | ExitReason::IncomingAborted(_)),
        ) => Ended::FromOutside(reason.to_string()),
        None => Ended::FromOutside("not running".to_owned()),
    }
}

#[cfg(test)]
fn placement(ha: bool) -> Placement {
    use proto::record::Requested;
    Placement {
        generation: proto::Generation(3),
        phase: Phase::Started,
        requested: Requested::Started,
        ha,
        ..Placement::new(proto::VmId(uuid::Uuid::from_u128(7)), proto::NodeId(1))
    }
}

#[cfg(test)]
mod tests {
    use proto::record::{Disarm, Requested};

    use super::*;

    fn after(ha: bool, reason: Option<ExitReason>) -> Placement {
        after_disarmed(ha, reason, None)
    }

    fn after_disarmed(ha: bool, reason: Option<ExitReason>, disarmed: Option<Disarm>) -> Placement {
        let mut placement = placement(ha);
        let event = owner::lost(&mut placement, ended(reason), "n1", disarmed);
        placement.note(event);
        placement
    }

    #[test]
    fn while_ha_is_disarmed_a_vm_that_ends_waits_or_is_its_nodes_alone() {
        let outside = || Some(ExitReason::Lease);
        let frozen = after_disarmed(true, outside(), Some(Disarm::Freeze));
        assert_eq!(frozen.phase, Phase::Recovering, "it is started when HA is armed again");
        let ignored = after_disarmed(true, outside(), Some(Disarm::Ignore));
        assert_eq!(ignored.phase, Phase::Starting, "its node starts it again, as any other");
        let failed = Some(ExitReason::Failed("signal 11".into()));
        assert_eq!(after_disarmed(true, failed, Some(Disarm::Ignore)).phase, Phase::Error);
    }

    #[test]
    fn a_guest_that_hangs_is_started_again_whatever_ha_does() {
        let hung = || Some(ExitReason::GuestHung("its agent is silent".into()));
        let counted = after(true, hung());
        assert_eq!((counted.phase, counted.start_failures), (Phase::Recovering, 1));
        assert!(counted.events[0].contains("hung: its agent is silent"), "{counted:?}");
        for disarmed in [Disarm::Freeze, Disarm::Ignore] {
            let again = after_disarmed(true, hung(), Some(disarmed));
            assert_eq!((again.phase, again.generation.0), (Phase::Starting, 4));
        }
        let mut ignored = placement(true);
        ignored.requested = Requested::Ignored;
        owner::lost(&mut ignored, ended(hung()), "n1", None);
        assert_eq!(ignored.phase, Phase::Starting);
    }

    #[test]
    fn a_vm_that_has_a_process_here_has_not_failed_to_start() {
        let name: Name = "web".parse().unwrap();
        assert!(!says_failed(&StartError::AlreadyRunning(name.clone())));
        assert!(!says_failed(&StartError::NoLease(name.clone())));
        assert!(says_failed(&StartError::Refused { name, reason: "no such kernel".into() }));
    }

    #[test]
    fn a_guest_that_powers_off_stays_off() {
        for ha in [true, false] {
            let placement = after(ha, Some(ExitReason::GuestShutdown));
            assert_eq!(placement.phase, Phase::Stopped);
            assert_eq!(placement.requested, Requested::Stopped);
        }
    }

    #[test]
    fn a_crash_is_counted_for_ha_and_told_otherwise() {
        let placement = after(true, Some(ExitReason::Failed("signal 11".into())));
        assert_eq!((placement.phase, placement.start_failures), (Phase::Recovering, 1));
        let hung = after(true, Some(ExitReason::Hung("it does not answer for 30 s".into())));
        assert_eq!((hung.phase, hung.start_failures), (Phase::Recovering, 1));
        assert!(
            hung.events[0].contains("on n1 hung and was killed: it does not answer"),
            "{hung:?}"
        );
        let placement = after(false, Some(ExitReason::Failed("signal 11".into())));
        assert_eq!(placement.phase, Phase::Error);
        assert!(placement.message.is_some_and(|m| m.contains("signal 11")));
    }

    #[test]
    fn after_power_loss_the_owner_starts_it_at_a_new_generation() {
        let placement = after(false, None);
        assert_eq!((placement.phase, placement.generation.0), (Phase::Starting, 4));
        let placement = after(true, Some(ExitReason::Lease));
        assert_eq!((placement.phase, placement.start_failures), (Phase::Recovering, 0));
    }
}
