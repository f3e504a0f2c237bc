//! The source's agent: drives its VM process, asks for the commit, tells the target.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use proto::v1::migrate_out_event::Event;
use proto::v1::peer_client::PeerClient;
use proto::v1::{
    AbortMigrationRequest, FinishMigrationRequest, MigrateOutEvent, MigrateOutRequest,
    MigrationDone, MigrationProgress, PrepareMigrationRequest, PrepareMigrationResponse,
    VmProcessEmpty,
};
use proto::{Generation, Name, NodeId, VmId};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tonic::{Status, Streaming};
use vmm_core::gate::boottime_ns;

use super::pause::{self, micros};
use super::{
    CommitOutcome, Handover, LocalFiles, Manifest, MigrationError, PROTOCOL, SourceOptions,
    TargetPeer, cpu,
};
use crate::supervisor::{Stop, Supervisor, VmError, VmState};

/// How long the target's agent is asked to run the VM after the commit; then its own watch of the
/// placement has to do.
const FINISH_LIMIT: Duration = Duration::from_secs(15);
/// How long the source process may take to say how it went once the target runs.
const DONE_LIMIT: Duration = Duration::from_secs(15);

/// After the handover record is committed, the pause waits as long as that took, up to this. The other agents apply the
/// record meanwhile.
const SETTLE_MAX: Duration = Duration::from_millis(250);

/// A VM that is another node's now.
#[derive(Debug)]
pub struct Moved {
    /// What it took so far.
    pub figures: MigrationDone,
    /// The target has said that it runs.
    pub is_confirmed: bool,
    /// Some of its memory is still here.
    pub rest: Option<Rest>,
}

/// The memory that a VM's new node still fetches from here. It does so whether this is followed or not.
#[derive(Debug)]
pub struct Rest(Streaming<MigrateOutEvent>);

impl Rest {
    /// Waits until all of it is there; the figures of the whole migration then.
    ///
    /// # Errors
    /// Why it will never be.
    pub async fn follow(
        mut self,
        mut progress: impl FnMut(MigrationProgress),
    ) -> Result<MigrationDone, String> {
        loop {
            let event = self.0.message().await.ok().flatten().and_then(|event| event.event);
            match event {
                Some(Event::Progress(now)) => progress(now),
                Some(Event::Done(done)) if done.missing_bytes == 0 => return Ok(done),
                Some(Event::Done(done)) => {
                    let missing_mib = done.missing_bytes.div_ceil(1 << 20);
                    return Err(format!(
                        "the connection to the target was lost with {missing_mib} MiB of memory \
                         not yet fetched"
                    ));
                }
                Some(Event::HandoverWanted(_) | Event::CommitWanted(_) | Event::Failed(_)) => {}
                None => {
                    return Err(
                        "the VM or its source process ended before all memory was transferred"
                            .into(),
                    );
                }
            }
        }
    }
}

/// Moves a running VM to `target`. `commit` is called at most once, when the target has everything
/// and the vCPUs stand still; it may take as long as it takes. `cancel` works until then.
///
/// # Errors
/// [`MigrationError`]. Before the commit the VM runs on here and the target's process is gone.
pub async fn run_source<C, F, P>(
    supervisor: &Supervisor,
    name: &Name,
    target: &dyn TargetPeer,
    options: SourceOptions,
    commit: C,
    progress: P,
    cancel: CancellationToken,
) -> Result<Moved, MigrationError>
where
    C: FnOnce() -> F + Send,
    F: Future<Output = CommitOutcome> + Send,
    P: FnMut(MigrationProgress) + Send,
{
    let options = (options, Duration::ZERO, None);
    run_source_timed(supervisor, name, target, options, commit, progress, cancel).await
}

/// As [`run_source`], with the time that `commit` is expected to take. It counts towards the expected downtime.
/// A `handover` takes the place of `commit`, unless the VM's process is of an earlier release.
pub async fn run_source_timed<C, F, P>(
    supervisor: &Supervisor,
    name: &Name,
    target: &dyn TargetPeer,
    (options, commit_takes, handover): (SourceOptions, Duration, Option<&dyn Handover>),
    commit: C,
    progress: P,
    cancel: CancellationToken,
) -> Result<Moved, MigrationError>
where
    C: FnOnce() -> F + Send,
    F: Future<Output = CommitOutcome> + Send,
    P: FnMut(MigrationProgress) + Send,
{
    let vm = supervisor.status(name).await?;
    if vm.state != VmState::Running {
        return Err(MigrationError::State { name: name.clone(), state: vm.state.word() });
    }
    let commit_takes = handover.is_none().then_some(commit_takes);
    let overhead = pause::overhead(supervisor, name, commit_takes).await;
    let generation = vm.generation;
    let source = Source { supervisor, name, target, options, generation, overhead, handover };
    let prepared = source.prepare(vm.vm_id).await?;
    let result = source.drive(prepared, commit, progress, cancel).await;
    match &result {
        // The lost process may have given the VM away. The target follows the placement.
        Err(MigrationError::Lost { .. }) if handover.is_some() => {}
        Err(error) => source.abort_target(error).await,
        Ok(_) => {}
    }
    result
}

/// Asks the target whether it could take the VM, and what it has looked at; nothing is started.
///
/// # Errors
/// [`MigrationError`]: what is in the way, here or there.
pub async fn ask_target(
    supervisor: &Supervisor,
    name: &Name,
    target: &mut PeerClient<Channel>,
    source_node: NodeId,
    local: &LocalFiles,
    post_copy: bool,
) -> Result<Vec<String>, MigrationError> {
    let vm = supervisor.status(name).await?;
    let request = PrepareMigrationRequest {
        vm: name.to_string(),
        generation: vm.generation.0,
        source_node: source_node.0,
        launch: manifest(supervisor, name, vm.vm_id, local).await?,
        protocol_min: *PROTOCOL.start(),
        protocol_max: *PROTOCOL.end(),
        post_copy,
        vcpu_sample: cpu::sample(supervisor, name).await?,
        ..PrepareMigrationRequest::default()
    };
    let checked = target.check_migration(request).await;
    let checked = checked.map(|response| response.into_inner().checks);
    checked.map_err(|status| MigrationError::Target { name: name.clone(), status })
}

/// The VM as the target must know it, JSON.
async fn manifest(
    supervisor: &Supervisor,
    name: &Name,
    vm_id: VmId,
    local: &LocalFiles,
) -> Result<Vec<u8>, MigrationError> {
    let (local, heard) = (local.clone(), supervisor.heard(name));
    let mut launch = supervisor.launch_of(name).await?;
    for moved in &local.disks {
        if let Some(disk) = launch.spec.disks.get_mut(usize::from(moved.index)) {
            disk.format = local.format.unwrap_or(disk.format);
        }
    }
    let manifest = Manifest { vm_id, local, heard, ..Manifest::of(launch) };
    serde_json::to_vec(&manifest).map_err(|error| MigrationError::Request(error.to_string()))
}

struct Source<'a> {
    supervisor: &'a Supervisor,
    name: &'a Name,
    target: &'a dyn TargetPeer,
    options: SourceOptions,
    generation: Generation,
    /// See [`pause::overhead`].
    overhead: Duration,
    handover: Option<&'a dyn Handover>,
}

impl Source<'_> {
    async fn prepare(&self, vm_id: VmId) -> Result<PrepareMigrationResponse, MigrationError> {
        let launch = manifest(self.supervisor, self.name, vm_id, &self.options.local).await?;
        let mut client = self.supervisor.client(self.name)?;
        let identity = client.migration_identity(VmProcessEmpty {}).await;
        let identity = identity.map_err(|status| self.refused("migration identity", status))?;
        // Without a sample, the target finds out at the end whether its KVM accepts the vCPUs.
        let vcpu_sample = cpu::sample(self.supervisor, self.name).await.unwrap_or_else(|error| {
            tracing::warn!(vm = %self.name, %error, "migrating without a trial restore");
            Vec::new()
        });
        let request = PrepareMigrationRequest {
            vcpu_sample,
            vm: self.name.to_string(),
            generation: self.generation.0,
            source_node: self.options.source_node.0,
            migration_id: self.options.migration_id.clone(),
            launch,
            source_fingerprint: identity.into_inner().fingerprint,
            protocol_min: *PROTOCOL.start(),
            protocol_max: *PROTOCOL.end(),
            post_copy: self.options.post_copy,
        };
        let prepared = self.target.prepare(request).await;
        if let Err(status) = &prepared {
            // The answer may be lost while the process over there was made.
            self.abort_target(status).await;
        }
        prepared.map_err(|status| MigrationError::Target { name: self.name.clone(), status })
    }

    async fn drive<C, F, P>(
        &self,
        prepared: PrepareMigrationResponse,
        commit: C,
        mut progress: P,
        cancel: CancellationToken,
    ) -> Result<Moved, MigrationError>
    where
        C: FnOnce() -> F + Send,
        F: Future<Output = CommitOutcome> + Send,
        P: FnMut(MigrationProgress) + Send,
    {
        let address = self.look_up(&prepared.address).await?;
        let Ok(mut client) = self.supervisor.client(self.name) else {
            return Err(self.lost(&Status::not_found("the VM process has exited")).await);
        };
        self.supervisor.give_sockets(self.name, address)?;
        let request = MigrateOutRequest {
            migration_id: self.options.migration_id.clone(),
            address: address.to_string(),
            target_fingerprint: prepared.target_fingerprint,
            downtime_limit_ms: self.options.downtime_limit_ms,
            bandwidth_limit_mib_s: self.options.bandwidth_limit_mib_s,
            compress: self.options.compress,
            protocol: prepared.protocol,
            precopy_limit_ms: self.options.precopy_limit_ms,
            forced_downtime_limit_ms: self.options.forced_downtime_limit_ms,
            disks: self.options.local.disks.iter().map(|disk| u32::from(disk.index)).collect(),
            post_copy: self.options.post_copy,
            throttle_limit_percent: self.options.throttle_limit_percent.map(u32::from),
            overhead_us: micros(self.overhead),
            handover: self.handover.is_some(),
        };
        let mut events = match client.migrate_out(request).await {
            Ok(events) => events.into_inner(),
            // It has a cause where it is the connection's, and no answer of the process.
            Err(status) if std::error::Error::source(&status).is_some() => {
                return Err(self.lost(&status).await);
            }
            Err(status) => return Err(self.refused("migrate", status)),
        };
        let (mut cancelled, mut refusal) = (false, None);
        let mut wanted = loop {
            let event = tokio::select! {
                event = events.message() => event,
                () = cancel.cancelled(), if !cancelled => {
                    cancelled = true;
                    // Refused means that it has just ended one way or the other: the stream says.
                    let _ = client.cancel_migration(VmProcessEmpty {}).await;
                    continue;
                }
            };
            match self.event(event).await? {
                Event::Progress(now) => progress(pause::with_overhead(now, self.overhead)),
                Event::HandoverWanted(_) if cancelled => {}
                Event::HandoverWanted(_) => {
                    refusal = self.open_handover().await.err();
                    if refusal.is_some() {
                        let _ = client.cancel_migration(VmProcessEmpty {}).await;
                    }
                }
                Event::CommitWanted(wanted) => break wanted,
                Event::Done(_) => {
                    return Err(self.failed("the migration ended without a commit".into()));
                }
                Event::Failed(_) if cancelled => {
                    return Err(MigrationError::Cancelled(self.name.clone()));
                }
                Event::Failed(reason) => return Err(self.failed(refusal.unwrap_or(reason))),
            }
        };
        let is_handed_over = wanted.pause.is_some_and(|times| times.handed_over);
        let (heard_ns, heard) = (boottime_ns(), Instant::now());
        let outcome = match self.handover {
            Some(handover) if is_handed_over => handover.close().await,
            _ if cancelled => CommitOutcome::Refused("the migration was cancelled".into()),
            _ => commit().await,
        };
        match outcome {
            CommitOutcome::Committed(generation) if is_handed_over => {
                let is_confirmed = self.finish_target(generation).await.is_some();
                Ok(Moved { figures: final_figures(wanted, events).await, is_confirmed, rest: None })
            }
            CommitOutcome::Committed(generation) => {
                let times = wanted.pause.get_or_insert_default();
                times.notify_us = heard_ns.saturating_sub(times.asked_ns) / 1000;
                times.commit_us = micros(heard.elapsed());
                Ok(self.committed(generation, wanted, events).await)
            }
            CommitOutcome::Refused(reason) => {
                let name = self.name.clone();
                let id = &self.options.migration_id;
                self.supervisor.resolve_commit(self.name, id, false).await?;
                if cancelled {
                    return Err(MigrationError::Cancelled(name));
                }
                Err(MigrationError::Refused { name, reason })
            }
            CommitOutcome::Gone(reason) => {
                self.end_source(false).await;
                Err(MigrationError::Lost { name: self.name.clone(), reason })
            }
        }
    }

    /// Commits the handover record, and lets the process go on to the pause.
    async fn open_handover(&self) -> Result<(), String> {
        let (begin, id) = (Instant::now(), &self.options.migration_id);
        self.handover.ok_or("the VM process asked for a handover")?.open().await?;
        tokio::time::sleep(begin.elapsed().min(SETTLE_MAX)).await;
        self.supervisor.allow_handover(self.name, id).await.map_err(|error| error.to_string())
    }

    /// The VM is not this node's any more: its process here never runs it again. `is_needed`: it still has memory that
    /// the target fetches.
    async fn end_source(&self, is_needed: bool) {
        let id = &self.options.migration_id;
        let Err(error) = self.supervisor.resolve_commit(self.name, id, true).await else { return };
        if is_needed {
            // It stands still until it hears of the commit: the reconciler tells it, until it does.
            tracing::warn!(vm = %self.name, %error, "the source process has not acknowledged the commit yet");
        } else {
            tracing::warn!(vm = %self.name, %error, "killing the source process: this node no longer owns the VM");
            if let Err(error) = self.supervisor.stop(self.name, Stop::Kill).await {
                tracing::error!(vm = %self.name, %error, "the source process cannot be killed");
            }
        }
    }

    /// The VM's process knows no names, only addresses.
    async fn look_up(&self, address: &str) -> Result<SocketAddr, MigrationError> {
        let found = tokio::net::lookup_host(address).await;
        let found = found.map_err(|error| self.failed(format!("target {address}: {error}")))?;
        { found }.next().ok_or_else(|| self.failed(format!("target {address} has no address")))
    }

    /// From here on nothing fails any more: the VM belongs to the target.
    async fn committed(
        &self,
        generation: Generation,
        mut wanted: MigrationDone,
        events: Streaming<MigrateOutEvent>,
    ) -> Moved {
        let (is_needed, begin) = (wanted.missing_bytes > 0, Instant::now());
        let release = async {
            self.end_source(is_needed).await;
            if is_needed {
                // From here on this node's lease does not bind it any more, which its state tells. Should the nodes be
                // cut apart now, the target takes long, and the lease ends.
                let status = self.supervisor.status(self.name).await;
                let error = status.err().map(tracing::field::display);
                tracing::info!(vm = %self.name, error, "the target is fetching the remaining memory");
            }
            begin.elapsed()
        };
        // The source's process is paused and flushed. It releases the disk locks while the target reads the commit, and
        // the target's process waits for them.
        let (released_after, mut handover) = tokio::join!(release, self.finish_target(generation));
        if handover.is_none() && released_after > FINISH_LIMIT / 2 {
            // The target spent its time waiting for the locks.
            handover = self.finish_target(generation).await;
        }
        let is_confirmed = handover.is_some();
        wanted.pause.get_or_insert_default().handover_us = handover.map_or(0, micros);
        if is_needed {
            return Moved { figures: wanted, is_confirmed, rest: Some(Rest(events)) };
        }
        Moved { figures: final_figures(wanted, events).await, is_confirmed, rest: None }
    }

    /// Asks the target to run the VM. Returns how long that took, without the resumption itself; `None` if the target
    /// has not confirmed it.
    async fn finish_target(&self, generation: Generation) -> Option<Duration> {
        let request = FinishMigrationRequest {
            vm: self.name.to_string(),
            migration_id: self.options.migration_id.clone(),
            generation: generation.0,
        };
        let begin = Instant::now();
        loop {
            let left = FINISH_LIMIT.saturating_sub(begin.elapsed());
            let asked = tokio::time::timeout(left, self.target.finish(request.clone())).await;
            match asked {
                Ok(Ok(response)) => {
                    let resuming = Duration::from_micros(response.resumed_after_us);
                    return Some(begin.elapsed().saturating_sub(resuming));
                }
                Ok(Err(status)) if !left.is_zero() => {
                    tracing::debug!(vm = %self.name, %status, "the target is not running the VM yet");
                    tokio::time::sleep(Duration::from_millis(100).min(left)).await;
                }
                _ => {
                    tracing::warn!(vm = %self.name, "the target did not confirm in time; it will follow the placement");
                    return None;
                }
            }
        }
    }

    async fn abort_target(&self, reason: &(dyn std::error::Error + Sync)) {
        let request = AbortMigrationRequest {
            vm: self.name.to_string(),
            migration_id: self.options.migration_id.clone(),
            reason: reason.to_string(),
        };
        if let Err(status) = self.target.abort(request).await {
            tracing::debug!(vm = %self.name, %status, "cannot abort the migration on the target");
        }
    }

    async fn event(
        &self,
        event: Result<Option<MigrateOutEvent>, Status>,
    ) -> Result<Event, MigrationError> {
        match event {
            Ok(Some(MigrateOutEvent { event: Some(event) })) => Ok(event),
            Ok(_) => {
                Err(self.lost(&Status::internal("the VM process closed its event stream")).await)
            }
            Err(status) => Err(self.lost(&status).await),
        }
    }

    /// The connection to the VM's process broke: as a rule because it ended.
    async fn lost(&self, status: &Status) -> MigrationError {
        let gone = self.supervisor.wait_gone(self.name);
        let reason = match tokio::time::timeout(Duration::from_secs(2), gone).await {
            Ok(Some(reason)) => reason.to_string(),
            // Its end was seen before it was waited for.
            Ok(None) => "the VM process has exited".to_owned(),
            Err(_) => return self.failed(status.message().to_owned()),
        };
        MigrationError::Lost { name: self.name.clone(), reason }
    }

    fn failed(&self, reason: String) -> MigrationError {
        MigrationError::Failed { name: self.name.clone(), reason }
    }

    fn refused(&self, action: &'static str, status: Status) -> MigrationError {
        VmError::Process { name: self.name.clone(), action, status }.into()
    }
}

async fn final_figures(wanted: MigrationDone, events: Streaming<MigrateOutEvent>) -> MigrationDone {
    let done = tokio::time::timeout(DONE_LIMIT, last_word(events)).await;
    MigrationDone { pause: wanted.pause, ..done.ok().flatten().unwrap_or(wanted) }
}

async fn last_word(mut events: Streaming<MigrateOutEvent>) -> Option<MigrationDone> {
    while let Ok(Some(event)) = events.message().await {
        if let Some(Event::Done(done)) = event.event {
            return Some(done);
        }
    }
    None
}
