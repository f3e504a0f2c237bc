//! The source's end of a live migration.

use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use proto_internal::v1::migrate_out_event::Event;
use proto_internal::v1::{
    MigrateOutEvent, MigrateOutRequest, MigrationDone, MigrationProgress, PauseTimes,
    VmProcessEmpty,
};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tonic::Status;
use vmm_core::gate::boottime_ns;
use vmm_core::migrate::tls::{Fingerprint, TlsConnector};
use vmm_core::migrate::{
    CancelToken, Commit, CommitWanted, Migrated, PauseSteps, Phase as MigrationPhase, Progress,
    SourceError, SourceHooks, SourceOptions, Subject, migrate,
};
use vmm_core::threads::{self, Kind};

use super::control::{Control, Copying, Phase, chain, internal};
use super::data_ranges::RANGES_WANTED;
use super::exit::ExitRecord;
use super::{handover, moved_disks, settle, text};

/// How long the target may take to be reached.
const CONNECT_LIMIT: Duration = Duration::from_secs(10);
/// How long the agent may take to hear the last word.
const LAST_WORD_LIMIT: Duration = Duration::from_secs(2);
/// Where no limit is given.
const DOWNTIME_LIMIT: Duration = Duration::from_millis(50);

/// A pause that ends in a handover reports no progress for this long, because reports keep the agents busy.
const QUIET_PAUSE: Duration = Duration::from_millis(500);
/// Between two progress reports of one round. Each passes through the agents to every client that watches the task.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// After a handover the commit waits as long as the pause took, up to this, so that the guest catches up first.
const CATCH_UP_MAX: Duration = Duration::from_millis(250);
/// How often a wait for the handover record checks for a cancellation.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// How far the migration is with giving the VM away by one message.
#[derive(Debug, Clone, Copy)]
enum Handover {
    /// The agent commits in the pause.
    No,
    Wanted,
    /// The record is committed. `paused`: since when the VM is.
    Open {
        paused: Option<Instant>,
    },
    /// The agent is still to be told this.
    Given(MigrationDone),
}

type Events = UnboundedSender<Result<MigrateOutEvent, Status>>;

/// Begins to move the VM; what happens comes from the receiver.
pub(super) fn begin(
    control: &Arc<Control>,
    request: MigrateOutRequest,
) -> Result<UnboundedReceiver<Result<MigrateOutEvent, Status>>, Status> {
    // First: where it does not begin, none is kept.
    let sockets = handover::receive(&control.arrivals.migration);
    let target: SocketAddr = request.address.parse().map_err(|_| {
        Status::invalid_argument(format!("`{}` is not an address and port", request.address))
    })?;
    let peer: Fingerprint = request
        .target_fingerprint
        .parse()
        .map_err(|error| Status::invalid_argument(format!("{error}")))?;
    if sockets.is_empty() {
        return Err(Status::failed_precondition(
            "the VM process did not receive the migration's sockets",
        ));
    }
    let identity = control.identity.lock().unwrap_or_else(PoisonError::into_inner).take();
    let identity = identity
        .ok_or_else(|| Status::failed_precondition("request the migration's TLS identity first"))?;
    let connector = TlsConnector::new(target, &identity, peer, CONNECT_LIMIT)
        .map_err(|error| internal(&error))?
        .with_sockets(sockets);
    let options = enter(control, &request)?;
    let (events, receiver) = unbounded_channel();
    let overhead = Duration::from_micros(request.overhead_us);
    let handover =
        if request.handover && !request.post_copy { Handover::Wanted } else { Handover::No };
    let (moving, id) = (Arc::clone(control), request.migration_id);
    let spawned = threads::spawn(Kind::Outgoing, "migrate-out", move || {
        run(&moving, id, connector, &options, (overhead, handover), events)
    });
    if let Err(error) = spawned {
        control.set_phase(Phase::Live);
        return Err(internal(&error));
    }
    Ok(receiver)
}

/// Changes the phase, so that nothing else is done with the VM meanwhile.
fn enter(control: &Control, request: &MigrateOutRequest) -> Result<SourceOptions, Status> {
    control.must_have_its_memory()?;
    control.must_have_space()?;
    let mut state = control.state();
    if !matches!(state.phase, Phase::Live) || state.paused || state.isolated {
        return Err(Status::failed_precondition("only a running VM can be live-migrated"));
    }
    match state.copying {
        Copying::No => {}
        // The copy notices, and is given up: a VM that has to leave its node does not wait for it.
        Copying::Recorded => control.forget_copying(&mut state),
        Copying::Frozen | Copying::Held => {
            return Err(Status::unavailable(
                "the VM is paused for a snapshot or a disk move: try again",
            ));
        }
    }
    let mut options = SourceOptions::new(Subject {
        migration_id: request.migration_id.clone(),
        vm_id: control.vm_id,
        vm_name: control.name.to_string(),
        generation: state.generation,
    });
    options.downtime_limit = match request.downtime_limit_ms {
        0 => DOWNTIME_LIMIT,
        limit_ms => Duration::from_millis(u64::from(limit_ms)),
    };
    if let Some(limit_ms) = request.forced_downtime_limit_ms {
        options.forced_downtime_limit = Duration::from_millis(limit_ms);
    }
    options.forced_downtime_limit = options.forced_downtime_limit.max(options.downtime_limit);
    options.pause_limit = options.pause_limit.max(options.forced_downtime_limit);
    let precopy_limit = Duration::from_millis(request.precopy_limit_ms);
    options.precopy_limit = (!precopy_limit.is_zero()).then_some(precopy_limit);
    options.post_copy = request.post_copy;
    if let Some(percent) = request.throttle_limit_percent {
        options.throttle_limit_percent = u8::try_from(percent).unwrap_or(u8::MAX).min(99);
    }
    let limit_mib_s = u64::from(request.bandwidth_limit_mib_s);
    options.bandwidth_limit_bytes_s = NonZeroU64::new(limit_mib_s << 20);
    options.compress = request.compress;
    options.pagemap = control.pagemap.clone();
    options.disks = moved_disks(&control.machine, request.disks.iter().copied())
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    let cancel: CancelToken = options.cancel.clone();
    state.phase = Phase::MovingOut { cancel };
    control.backup.abort("a migration of the VM has begun");
    Ok(options)
}

fn run(
    control: &Control,
    id: String,
    mut connector: TlsConnector,
    options: &SourceOptions,
    (overhead, handover): (Duration, Handover),
    events: Events,
) {
    text::bring_back();
    await_ranges(control, &id, options, &events);
    let (cancel, steps) = (options.cancel.clone(), PauseSteps::default());
    let mut hooks = Hooks {
        control,
        id,
        cancel,
        events: events.clone(),
        overhead,
        steps,
        handover,
        reported: None,
    };
    match migrate(&control.moving(), &mut connector, options, &mut hooks) {
        Ok(migrated) => {
            // After post-copy, they would be too old.
            if migrated.downtime.is_some() && !options.post_copy {
                control.machine.pci().forward_frames();
            }
            let (bytes, rounds) = (migrated.bytes, migrated.rounds);
            let downtime_ms = migrated.downtime.map(|downtime| downtime.as_millis());
            tracing::info!(
                bytes,
                rounds,
                total_ms = migrated.total.as_millis(),
                downtime_ms,
                "migrated to the target"
            );
            send(&events, Event::Done(done(&migrated)));
            hooks.wait_until_heard();
            control.end(&ExitRecord::Migrated);
        }
        Err(error) => {
            tracing::warn!(error = chain(&error), "the migration failed");
            // One that fails before it has connected leaves the recording of `await_ranges`.
            options.disks.iter().for_each(|disk| disk.image.stop_tracking());
            control.runs_on(!matches!(error, SourceError::NotResumed { .. }));
            send(&events, Event::Failed(chain(&error)));
            settle();
        }
    }
}

/// Has the agent say where the block devices that move have data.
fn await_ranges(control: &Control, id: &str, options: &SourceOptions, events: &Events) {
    let devices = options.disks.iter().filter(|disk| disk.image.is_device()).collect();
    let ask = || {
        let phase = RANGES_WANTED.to_owned();
        send(events, Event::Progress(MigrationProgress { phase, ..MigrationProgress::default() }));
    };
    let is_over = || options.cancel.is_cancelled() || events.is_closed();
    control.data_ranges.collect(id, devices, ask, is_over);
}

struct Hooks<'a> {
    control: &'a Control,
    id: String,
    cancel: CancelToken,
    events: Events,
    overhead: Duration,
    steps: PauseSteps,
    handover: Handover,
    /// The phase, round and time of the last progress report.
    reported: Option<(MigrationPhase, u32, Instant)>,
}

impl SourceHooks for Hooks<'_> {
    fn progress(&mut self, progress: &Progress) {
        if let Handover::Open { paused } = &mut self.handover
            && matches!(progress.phase, MigrationPhase::StopAndCopy | MigrationPhase::Commit)
            && paused.get_or_insert_with(Instant::now).elapsed() < QUIET_PAUSE
        {
            return;
        }
        let is_recent = self.reported.is_some_and(|(phase, round, at)| {
            (phase, round) == (progress.phase, progress.round) && at.elapsed() < REPORT_EVERY
        });
        if is_recent && !self.events.is_closed() {
            return;
        }
        self.reported = Some((progress.phase, progress.round, Instant::now()));
        let heard = send(
            &self.events,
            Event::Progress(MigrationProgress {
                round: progress.round,
                bytes: progress.bytes,
                remaining_bytes: progress.remaining_bytes,
                bandwidth_bytes_s: progress.bandwidth_bytes_s,
                dirty_bytes_s: progress.dirty_bytes_s,
                expected_downtime_ms: progress.expected_downtime.map(millis),
                phase: progress.phase.as_str().to_owned(),
                throttle_percent: u32::from(progress.throttle_percent),
                faults: progress.faults,
            }),
        );
        if !heard && self.cancel.cancel() {
            tracing::warn!("the agent disconnected: cancelling the migration");
        }
    }

    fn overhead(&self) -> Duration {
        self.overhead
    }

    fn copied(&mut self, steps: PauseSteps) {
        self.steps = steps;
    }

    /// Waits, while the guest runs, until the agent has committed the handover record.
    fn before_pause(&mut self) {
        if !matches!(self.handover, Handover::Wanted) {
            return;
        }
        let granted = self.control.ask_for_handover(&self.id);
        send(&self.events, Event::HandoverWanted(VmProcessEmpty {}));
        while !self.cancel.is_cancelled() && !self.events.is_closed() {
            match granted.recv_timeout(CHECK_EVERY) {
                Ok(()) => {
                    self.handover = Handover::Open { paused: None };
                    return;
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        // It succeeds: the commit has not begun.
        let _ = self.cancel.cancel();
    }

    fn hands_over(&self) -> bool {
        matches!(self.handover, Handover::Given(_))
    }

    fn handed_over(&mut self, downtime: Option<Duration>) {
        let Handover::Given(so_far) = self.handover else { return };
        if downtime.is_some() {
            self.control.machine.pci().forward_frames();
        }
        let downtime = downtime.unwrap_or_default();
        std::thread::sleep(downtime.min(CATCH_UP_MAX));
        let (downtime_ms, downtime_us) = (millis(downtime), micros(downtime));
        // An agent that misses this finds the process in the phase `Migrated`, or its exit record.
        send(
            &self.events,
            Event::CommitWanted(MigrationDone { downtime_ms, downtime_us, ..so_far }),
        );
    }

    /// Without a handover, blocks until the agent, or the one after it, has told the outcome. Before the agent was asked
    /// nobody can have committed, so an agent that is gone already is a refusal for certain.
    fn commit(&mut self, wanted: &CommitWanted) -> Commit {
        if matches!(self.handover, Handover::Open { .. }) {
            return self.give_away(wanted);
        }
        let (decide, decision) = sync_channel(1);
        let (id, serves) = (self.id.clone(), wanted.missing_bytes > 0);
        if !self.control.set_phase(Phase::AwaitingCommit { id, decide, serves }) {
            return Commit::Refused("the VM is stopping".into());
        }
        let asked = send(&self.events, Event::CommitWanted(self.so_far(wanted)));
        if !asked {
            return Commit::Refused("the agent disconnected before it was asked to commit".into());
        }
        match decision.recv() {
            Ok(true) => Commit::Committed,
            Ok(false) => Commit::Refused("the agent refused it".into()),
            // The sender lives in the phase, which only a decision or the end of the process
            // replaces; without either, nothing is known, so nothing may run.
            Err(_) => loop {
                std::thread::park();
            },
        }
    }
}

impl Hooks<'_> {
    fn give_away(&mut self, wanted: &CommitWanted) -> Commit {
        let (mut so_far, begin) = (self.so_far(wanted), Instant::now());
        if !self.control.give_away(&self.id) {
            return Commit::Refused("the agent has withdrawn the handover".into());
        }
        let pause = so_far.pause.get_or_insert_default();
        (pause.handover_us, pause.handed_over) = (micros(begin.elapsed()), true);
        self.handover = Handover::Given(so_far);
        Commit::Committed
    }

    /// The figures when the target has restored the state.
    fn so_far(&self, wanted: &CommitWanted) -> MigrationDone {
        let PauseSteps { stop, save, copy } = self.steps;
        let pause = PauseTimes {
            stop_us: micros(stop),
            save_us: micros(save),
            copy_us: micros(copy),
            restore_us: micros(wanted.paused.saturating_sub(stop + save + copy)),
            asked_ns: boottime_ns(),
            ..PauseTimes::default()
        };
        MigrationDone {
            total_ms: millis(wanted.elapsed),
            downtime_ms: 0,
            bytes: wanted.bytes,
            rounds: wanted.rounds,
            missing_bytes: wanted.missing_bytes,
            downtime_us: 0,
            pause: Some(pause),
        }
    }

    /// The agent hangs up when it has heard the last word.
    fn wait_until_heard(&self) {
        let begin = Instant::now();
        while !self.events.is_closed() && begin.elapsed() < LAST_WORD_LIMIT {
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

/// False if nobody listens any more.
fn send(events: &Events, event: Event) -> bool {
    events.send(Ok(MigrateOutEvent { event: Some(event) })).is_ok()
}

fn done(migrated: &Migrated) -> MigrationDone {
    // Without the target's word, the pause until the commit is all that is known.
    let downtime = migrated.downtime.unwrap_or(migrated.paused_before_commit);
    MigrationDone {
        total_ms: millis(migrated.total),
        downtime_ms: millis(downtime),
        downtime_us: micros(downtime),
        pause: None,
        bytes: migrated.bytes,
        rounds: migrated.rounds,
        missing_bytes: migrated.unfetched_bytes,
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
