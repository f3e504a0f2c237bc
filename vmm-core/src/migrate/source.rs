//! The source of a migration: copies a running VM to the target and asks for the commit.
//!
//! Never decides that the VM is gone: [`SourceHooks::commit`] does. Whatever fails before, the VM runs on
//! here with dirty tracking off.

mod report;
mod serve;

use std::num::NonZeroU64;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use vm_memory::{Address, GuestMemoryBackend, GuestMemoryRegion};

use super::converge::{self, Decision, Estimate, Limits, Round};
use super::error::{SourceError, StreamError};
use super::missing::MissingPages;
use super::pace::Pace;
use super::round::{Lane, RoundCount, RoundJob};
use super::stream::{Connector, Patience, Stream};
use super::wire::{self, Accept, Attach, DiskLayout, Hello, Kind, RegionLayout, Tally};
use super::{
    CancelToken, DirtyPages, MigrationVm, MovedDisk, PAGE_SIZE, Pagemap, Subject, VmError, disks,
};
use crate::memory::GuestMemory;

pub use report::{Commit, CommitWanted, Migrated, PauseSteps, Phase, Progress, SourceHooks};

/// How long a failed migration tries to tell the target why, and to hear its reason.
const FAREWELL: Duration = Duration::from_secs(1);
/// A flush of the disks that took longer than this gave the guest time to dirty memory: one more
/// round makes up for it.
const SHORT_FLUSH: Duration = Duration::from_millis(10);
/// How long a handover waits for the target's confirmation before the caller is told of it.
const HANDOVER_WAIT: Duration = Duration::from_secs(1);
/// Guest memory for which one data connection is enough.
const BYTES_PER_CONNECTION: u64 = 64 << 20;
/// What the guest wrote to disks that move, once it is this little, is copied with its memory.
const DISK_REST_BYTES: u64 = 64 << 20;

/// How a migration is to be done.
#[derive(Debug, Clone)]
pub struct SourceOptions {
    /// Which VM, in which migration.
    pub subject: Subject,
    /// Pause as soon as the expected downtime is at most this.
    pub downtime_limit: Duration,
    /// When more rounds no longer help: pause if the expected downtime is at most this, else give up.
    pub forced_downtime_limit: Duration,
    /// A VM that has stood still for so long before the commit, and for twice as long as expected, runs on
    /// here, and the migration has failed.
    pub pause_limit: Duration,
    /// Most precopy rounds.
    pub max_rounds: u32,
    /// How long they may take in all, before the forced limit counts: the one under way ends then.
    pub precopy_limit: Option<Duration>,
    /// By how many percent the vCPUs may be slowed down if rounds do not help otherwise; 0: not at all.
    pub throttle_limit_percent: u8,
    /// Where that is not enough, the VM may go without the memory that it writes to: the target fetches that from here
    /// while the VM runs there. If this process ends before, the VM's memory is lost.
    pub post_copy: bool,
    /// How long a target that cannot be reached any more, or gains nothing by it, is given to fetch the rest: longer than it
    /// waits itself.
    pub link_limit: Duration,
    /// Most bytes a second over all connections.
    pub bandwidth_limit_bytes_s: Option<NonZeroU64>,
    /// Pages are compressed where the connections are slower than that, if the target's version knows it.
    pub compress: bool,
    /// How many data connections to ask for; `None`: by the processors here and the VM's memory.
    pub data_connections: Option<u16>,
    /// How long the target may stand still before the migration fails.
    pub stall_limit: Duration,
    /// How long to wait, after the commit, for the target's word that it runs.
    pub running_limit: Duration,
    /// Cancels the migration until the commit.
    pub cancel: CancelToken,
    /// The page map of this process, if it could be opened.
    pub pagemap: Option<Arc<Pagemap>>,
    /// The disks that move with the VM; the target reaches the others itself.
    pub disks: Vec<MovedDisk>,
}

impl SourceOptions {
    /// Defaults: 300 ms downtime, at most 3 s where rounds no longer help, and 10 s if that was estimated
    /// wrong; 30 rounds, vCPUs slowed down as far as it takes, no post-copy, 30 s until a target that stands still is
    /// given up.
    #[must_use]
    pub fn new(subject: Subject) -> Self {
        Self {
            subject,
            downtime_limit: Duration::from_millis(300),
            forced_downtime_limit: Duration::from_secs(3),
            pause_limit: Duration::from_secs(10),
            max_rounds: 30,
            precopy_limit: None,
            throttle_limit_percent: 99,
            post_copy: false,
            link_limit: Duration::from_secs(70 * 60),
            bandwidth_limit_bytes_s: None,
            compress: false,
            data_connections: None,
            stall_limit: Duration::from_secs(30),
            running_limit: Duration::from_secs(10),
            cancel: CancelToken::default(),
            pagemap: None,
            disks: Vec::new(),
        }
    }

    /// As many as are worth it: each takes a processor on either side, and milliseconds to open.
    fn data_connections(&self, vm: &dyn MigrationVm) -> u16 {
        let wanted = self.data_connections.unwrap_or_else(|| {
            let processors = std::thread::available_parallelism().map_or(1, usize::from);
            let bytes = vm.pages().bytes() + disks::pages(&self.disks) * PAGE_SIZE;
            let by_bytes = bytes / BYTES_PER_CONNECTION;
            u16::try_from(by_bytes.min(processors as u64)).unwrap_or(u16::MAX)
        });
        wanted.clamp(1, wire::DATA_CONNECTIONS_MAX)
    }

    fn limits(&self) -> Limits {
        Limits {
            downtime: self.downtime_limit,
            forced_downtime: self.forced_downtime_limit,
            rounds: self.max_rounds.max(1),
            precopy: self.precopy_limit,
            throttle_percent: self.throttle_limit_percent,
            post_copy: self.post_copy,
            state_bytes: 64 << 10,
            fixed: Duration::from_millis(2),
        }
    }
}

/// Moves `vm` over the connections that `connector` opens. Blocks until the VM is the target's with all its memory, or
/// the migration has failed.
///
/// # Errors
/// [`SourceError`]. Unless it is [`SourceError::NotResumed`], the VM runs on here.
pub fn migrate(
    vm: &dyn MigrationVm,
    connector: &mut dyn Connector,
    options: &SourceOptions,
    hooks: &mut dyn SourceHooks,
) -> Result<Migrated, SourceError> {
    let begin = Instant::now();
    let mut session = Session::open(vm, connector, options, begin)?;
    let mut paused = None;
    let result = session.copy(hooks, &mut paused).and_then(|mut left| match left.missing.take() {
        Some(missing) => session.hand_over_and_serve(&left, missing, connector, hooks),
        None => {
            let wanted = session.hand_over(&left, hooks)?;
            Ok(session.finish(&wanted, left.stop, hooks))
        }
    });
    let error = match result {
        Ok(migrated) => return Ok(migrated),
        Err(error) => error,
    };
    // Resume first: what follows may wait for the network.
    let resumed = if paused.is_some() { vm.resume() } else { Ok(()) };
    end_throttle(vm);
    disks::stop_tracking(&options.disks);
    if let Err(error) = vm.stop_dirty_tracking() {
        tracing::warn!(%error, "cannot stop dirty page tracking; the VM keeps running, but more \
            slowly");
    }
    let cause = match error {
        SourceError::Stream(error) => session.reason(error),
        error => error,
    };
    session.say_farewell(&cause);
    match resumed {
        Ok(()) => Err(cause),
        Err(source) => Err(SourceError::NotResumed { cause: Box::new(cause), source }),
    }
}

/// What of a paused VM is not at the target yet, after all rounds.
struct Left {
    state: Vec<u8>,
    /// When it was paused.
    stop: Instant,
    /// What the target fetches later; `None`: nothing.
    missing: Option<MissingPages>,
    /// How much that is.
    missing_bytes: u64,
}

/// An open migration on the source.
struct Session<'a> {
    vm: &'a dyn MigrationVm,
    options: &'a SourceOptions,
    control: Box<dyn Stream>,
    data: Vec<Lane>,
    /// By which the target asks for pages, after a switch to post-copy.
    requests: Option<Box<dyn Stream>>,
    /// Both sides agree on it.
    compresses: bool,
    begin: Instant,
    pace: Mutex<Pace>,
    /// Until when the VM may stand still, once it does.
    until: Option<Instant>,
    /// The round that makes up for a long flush may take as long, whatever the limit.
    flush_took: Duration,
    throttle_percent: u8,
    bytes: u64,
    pages: u64,
    /// Rounds that the target has acknowledged, those of the disks alone too.
    acknowledged: u32,
    /// Those with memory, which tell when to stop.
    rounds: Vec<Round>,
}

impl<'a> Session<'a> {
    /// Prepare: agrees with the target on what is moved. The VM is not touched yet.
    fn open(
        vm: &'a dyn MigrationVm,
        connector: &mut dyn Connector,
        options: &'a SourceOptions,
        begin: Instant,
    ) -> Result<Self, SourceError> {
        let wanted = options.data_connections(vm);
        let hello = hello(vm, options, wanted)?.encode()?;
        let patience = Patience::new(options.stall_limit, &options.cancel);
        let mut control = connector.connect(&options.cancel)?;
        wire::send(control.as_mut(), Kind::Hello, &hello, patience)?;
        let mut payload = Vec::new();
        let doing = "waiting for the target to accept";
        wire::receive(control.as_mut(), &mut payload, &[Kind::Accept], patience, doing)?;
        let accept = Accept::decode(&payload)?;
        let versions = wire::PROTOCOL_MIN..=wire::PROTOCOL_MAX;
        if !versions.contains(&accept.protocol) || !(1..=wanted).contains(&accept.data_connections)
        {
            let Accept { protocol, data_connections } = accept;
            let reason =
                format!("accepted protocol {protocol} with {data_connections} data connections");
            return Err(StreamError::protocol(reason).into());
        }
        if options.post_copy && accept.protocol < wire::POST_COPY_SINCE {
            let reason =
                "the target's version knows no post-copy: upgrade that node, or do without";
            return Err(SourceError::Unsupported { reason: reason.to_owned() });
        }
        let compresses = options.compress && accept.protocol >= wire::COMPRESSED_SINCE;
        let mut data = Vec::new();
        for index in 0..accept.data_connections {
            data.push(Lane::new(attach(connector, options, 0, index)?, compresses));
        }
        let requests = match options.post_copy {
            true => Some(attach(connector, options, 0, accept.data_connections)?),
            false => None,
        };
        let pace = Mutex::new(Pace::new(options.bandwidth_limit_bytes_s));
        Ok(Self {
            vm,
            options,
            control,
            data,
            requests,
            compresses,
            begin,
            pace,
            until: None,
            flush_took: Duration::ZERO,
            throttle_percent: 0,
            bytes: 0,
            pages: 0,
            acknowledged: 0,
            rounds: Vec::new(),
        })
    }

    fn patience(&self) -> Patience<'a> {
        let mut limit = self.options.stall_limit;
        if self.acknowledged == 0 {
            limit = limit.saturating_add(super::pagemap::scan_limit(self.vm.memory()));
        }
        Patience { limit, cancel: &self.options.cancel, until: self.until }
    }

    /// Precopy and stop-and-copy. Sets `paused` when it pauses the VM.
    fn copy(
        &mut self,
        hooks: &mut dyn SourceHooks,
        paused: &mut Option<Instant>,
    ) -> Result<Left, SourceError> {
        let vm = self.vm;
        let mut pages = self.copy_disks(hooks)?;
        vm.start_dirty_tracking().map_err(vm_error("track its dirty pages"))?;
        // Looked at after tracking began: a page that is touched from here on is dirty.
        let untouched = self.untouched();
        pages.merge(vm.pages());
        let limits = self.options.limits();
        let mut flushed = false;
        let (expected, is_fetched) = loop {
            match converge::decide_with(&self.rounds, &limits, hooks.overhead()) {
                Decision::AnotherRound(_) => {}
                Decision::Throttle(percent, estimate) => {
                    tracing::info!(percent, %estimate, "throttling the guest");
                    vm.throttle(percent).map_err(vm_error("slow down"))?;
                    self.throttle_percent = percent;
                }
                Decision::StopAndCopy(reason, estimate) => {
                    tracing::info!(
                        %reason,
                        %estimate,
                        rounds = self.acknowledged,
                        "pausing the VM for stop-and-copy"
                    );
                    let flush = Instant::now();
                    vm.flush_disks().map_err(vm_error("flush its disks"))?;
                    hooks.before_pause();
                    if std::mem::replace(&mut flushed, true) || flush.elapsed() <= SHORT_FLUSH {
                        break (estimate.downtime, false);
                    }
                    // What was written meanwhile would count as what the guest writes in a short round.
                    pages.merge(self.take_dirty()?);
                    self.flush_took = flush.elapsed();
                }
                Decision::PostCopy(estimate) => {
                    let rounds = self.acknowledged;
                    tracing::info!(%estimate, rounds, "pausing the VM to switch to post-copy");
                    vm.flush_disks().map_err(vm_error("flush its disks"))?;
                    break (estimate.downtime, true);
                }
                Decision::GiveUp(reason) => return Err(SourceError::NotConverging { reason }),
            }
            let untouched = untouched.as_ref().filter(|_| self.rounds.is_empty());
            pages = self.precopy_round(pages, untouched, hooks)?;
        };
        if self.options.cancel.is_cancelled() {
            return Err(SourceError::Cancelled);
        }
        let stop = Instant::now();
        *paused = Some(stop);
        self.stop_and_copy(pages, (stop, expected), is_fetched, hooks)
    }

    /// Pauses the VM and copies what is dirty; of memory only what the target does not fetch later.
    fn stop_and_copy(
        &mut self,
        mut pages: DirtyPages,
        (stop, expected): (Instant, Duration),
        is_fetched: bool,
        hooks: &mut dyn SourceHooks,
    ) -> Result<Left, SourceError> {
        let vm = self.vm;
        self.until = Some(stop + self.options.pause_limit.max(expected.saturating_mul(2)));
        vm.pause().map_err(vm_error("pause"))?;
        if self.throttle_percent > 0 {
            end_throttle(vm);
        }
        let stopped = Instant::now();
        let state = vm.save_state().map_err(vm_error("save its state"))?;
        let saved = Instant::now();
        pages.merge(self.take_dirty()?);
        let fetched = is_fetched.then(|| pages.split_off(|first| !disks::is_disk(first)));
        self.send_round(&pages, None, Phase::StopAndCopy, hooks)?;
        let copy = saved.elapsed();
        hooks.copied(PauseSteps { stop: stopped - stop, save: saved - stopped, copy });
        let missing = fetched.map(|pages| MissingPages::new(vm.memory(), &pages));
        let missing = missing.filter(|missing| missing.count() > 0);
        let missing_bytes = missing.as_ref().map_or(0, MissingPages::bytes);
        Ok(Left { state, stop, missing, missing_bytes })
    }

    /// Copies the disks that move while memory is left alone, in rounds as long as those help. What is
    /// left is what the guest wrote since.
    fn copy_disks(&mut self, hooks: &mut dyn SourceHooks) -> Result<DirtyPages, SourceError> {
        let options = self.options;
        let moved = &options.disks;
        if moved.is_empty() {
            return Ok(DirtyPages::default());
        }
        disks::start_tracking(moved);
        // As with memory: looked at after the recording began.
        let mut pages = disks::used(moved);
        let mut covered = disks::pages(moved);
        loop {
            self.acknowledged_round(&pages, None, Phase::Disks, hooks)?;
            pages = disks::take_written(moved);
            let helped = pages.count() <= covered / 2;
            if pages.bytes() <= DISK_REST_BYTES || !helped {
                return Ok(pages);
            }
            covered = pages.count();
        }
    }

    /// What was written since this was last called: memory, and disks that move.
    fn take_dirty(&self) -> Result<DirtyPages, SourceError> {
        let mut dirty = self.vm.take_dirty().map_err(vm_error("report its dirty pages"))?;
        dirty.merge(disks::take_written(&self.options.disks));
        Ok(dirty)
    }

    fn untouched(&self) -> Option<DirtyPages> {
        let pagemap = self.options.pagemap.as_ref()?;
        match pagemap.untouched(self.vm.memory()) {
            Ok(untouched) => Some(untouched),
            Err(error) => {
                tracing::warn!(%error, "the page map can't be read; unused memory is read page by page");
                None
            }
        }
    }

    /// Sends `pages` while the VM runs; the pages that are dirty after it, or that there was no time for.
    fn precopy_round(
        &mut self,
        mut pages: DirtyPages,
        untouched: Option<&DirtyPages>,
        hooks: &mut dyn SourceHooks,
    ) -> Result<DirtyPages, SourceError> {
        let begin = Instant::now();
        let count = self.acknowledged_round(&pages, untouched, Phase::Precopy, hooks)?;
        let elapsed = begin.elapsed();
        let mut dirty = self.take_dirty()?;
        let (covered_bytes, written_bytes) = (pages.bytes(), dirty.bytes());
        if let Some(span) = count.cut_at {
            pages.remove_spans_before(span);
            let _sent = pages.split_off(disks::is_disk);
            untouched.inspect(|untouched| pages.remove(untouched));
            dirty.merge(pages);
        }
        let dirty_bytes = dirty.bytes();
        let on_disks = dirty.split_off(disks::is_disk);
        let round = Round {
            covered_bytes,
            sent_bytes: count.plain_bytes,
            elapsed,
            dirty_bytes,
            unsent_bytes: dirty_bytes - written_bytes,
            dirty_disk_bytes: on_disks.bytes(),
            throttle_percent: self.throttle_percent,
        };
        tracing::debug!(?round, "precopy round");
        self.rounds.push(round);
        dirty.merge(on_disks);
        Ok(dirty)
    }

    /// Sends `pages`, and waits until the target has them.
    fn acknowledged_round(
        &mut self,
        pages: &DirtyPages,
        untouched: Option<&DirtyPages>,
        phase: Phase,
        hooks: &mut dyn SourceHooks,
    ) -> Result<RoundCount, SourceError> {
        let count = self.send_round(pages, untouched, phase, hooks)?;
        let mut payload = Vec::new();
        let doing = "waiting for the target to acknowledge a round";
        // The target may still have to look through zero pages: at least 1 GiB a second.
        let limit = self.patience().limit + Duration::from_secs(pages.bytes() >> 30);
        let patience = Patience { limit, ..self.patience() };
        wire::receive(self.control.as_mut(), &mut payload, &[Kind::RoundAck], patience, doing)?;
        let expected = Tally { round: self.round_number(), state_crc: 0, pages: self.pages };
        check_tally(&payload, expected)?;
        self.acknowledged = self.round_number();
        Ok(count)
    }

    /// The round under way; the first is 1.
    fn round_number(&self) -> u32 {
        self.acknowledged.saturating_add(1)
    }

    fn send_round(
        &mut self,
        pages: &DirtyPages,
        untouched: Option<&DirtyPages>,
        phase: Phase,
        hooks: &mut dyn SourceHooks,
    ) -> Result<RoundCount, SourceError> {
        let round = self.round_number();
        let estimate = converge::estimate(&self.rounds, &self.options.limits());
        let (before, begin, total) = (self.bytes, Instant::now(), pages.count());
        // While it is paused it is not slowed down.
        let throttle_percent = if phase == Phase::StopAndCopy { 0 } else { self.throttle_percent };
        let dirty_bytes_s = (!self.rounds.is_empty()).then_some(estimate.dirty_bytes_s);
        let progress = |count: RoundCount| Progress {
            throttle_percent,
            dirty_bytes_s,
            ..progress(phase, round, before, total, count, begin, &estimate)
        };
        hooks.progress(&progress(RoundCount::default()));
        let time_left = converge::time_left(&self.rounds, &self.options.limits());
        let time_left = time_left.filter(|_| phase == Phase::Precopy);
        let job = RoundJob {
            memory: self.vm.memory(),
            disks: &self.options.disks,
            pages,
            untouched,
            missing: None,
            running: (phase == Phase::Precopy).then_some(self.vm),
            until: time_left.and_then(|left| begin.checked_add(left.max(self.flush_took))),
            round,
            is_last: phase == Phase::StopAndCopy,
            pace: &self.pace,
            epoch: self.begin,
            patience: self.patience(),
        };
        let count = job.send(&mut self.data, &mut |count| hooks.progress(&progress(count)))?;
        self.bytes += count.sent_bytes;
        self.pages += count.pages;
        Ok(count)
    }

    /// Sends the state, and commits once the target has restored it.
    fn hand_over(
        &mut self,
        left: &Left,
        hooks: &mut dyn SourceHooks,
    ) -> Result<CommitWanted, SourceError> {
        self.send_state(&left.state)?;
        self.commit(left, hooks)
    }

    /// Sends the state and waits until the target has restored it.
    fn send_state(&mut self, state: &[u8]) -> Result<(), SourceError> {
        let patience = self.patience();
        wire::send(self.control.as_mut(), Kind::State, state, patience)?;
        self.bytes += state.len() as u64;
        let mut payload = Vec::new();
        let doing = "waiting for the target to restore the state";
        wire::receive(self.control.as_mut(), &mut payload, &[Kind::Ready], patience, doing)?;
        let state_crc = crc32fast::hash(state);
        check_tally(&payload, Tally { round: self.round_number(), state_crc, pages: self.pages })
    }

    /// Asks for the commit. From here on the migration can't be cancelled.
    fn commit(
        &mut self,
        left: &Left,
        hooks: &mut dyn SourceHooks,
    ) -> Result<CommitWanted, SourceError> {
        if !self.options.cancel.begin_commit() {
            return Err(SourceError::Cancelled);
        }
        let wanted = CommitWanted {
            elapsed: self.begin.elapsed(),
            paused: left.stop.elapsed(),
            bytes: self.bytes,
            rounds: self.round_number(),
            missing_bytes: left.missing_bytes,
        };
        let estimate = converge::estimate(&self.rounds, &self.options.limits());
        let count = RoundCount::default();
        let Session { begin, bytes, .. } = *self;
        hooks.progress(&progress(Phase::Commit, wanted.rounds, bytes, 0, count, begin, &estimate));
        match hooks.commit(&wanted) {
            Commit::Committed => Ok(wanted),
            Commit::Refused(reason) => Err(SourceError::CommitRefused { reason }),
        }
    }

    /// After the commit: tells the target, and hears when it runs. Nothing here can fail the migration.
    fn finish(
        &mut self,
        wanted: &CommitWanted,
        stop: Instant,
        hooks: &mut dyn SourceHooks,
    ) -> Migrated {
        let patience = Patience::new(self.options.running_limit, &self.options.cancel);
        let hands_over = wanted.missing_bytes == 0 && hooks.hands_over();
        let control = self.control.as_mut();
        let word = if hands_over { wire::HANDOVER } else { &[] };
        let sent = wire::send(control, Kind::Committed, word, patience);
        let mut wait = |limit| {
            let (patience, doing) =
                (Patience { limit, ..patience }, "waiting for the target to run");
            wire::receive(control, &mut Vec::new(), &[Kind::Running], patience, doing)
                .map(|_| stop.elapsed())
        };
        let first_limit = if hands_over { HANDOVER_WAIT } else { patience.limit };
        let is_sent = sent.is_ok();
        let mut running = sent.and_then(|()| wait(first_limit));
        if hands_over {
            hooks.handed_over(running.as_ref().ok().copied());
            if is_sent && matches!(running, Err(StreamError::Stalled { .. })) {
                running = wait(patience.limit);
            }
        }
        if let Err(error) = &running {
            tracing::warn!(%error, "the migration is committed, but the target did not confirm \
                that the VM runs");
        }
        Migrated {
            // Without the time that `handed_over` took while the VM already ran on the target.
            total: running.as_ref().map_or_else(
                |_| self.begin.elapsed(),
                |downtime| stop.duration_since(self.begin) + *downtime,
            ),
            downtime: running.ok(),
            paused_before_commit: wanted.paused,
            bytes: wanted.bytes,
            rounds: wanted.rounds,
            unfetched_bytes: 0,
        }
    }

    /// A connection failed: perhaps because the target gave up, and it says why on the control connection.
    fn reason(&mut self, error: StreamError) -> SourceError {
        match error {
            StreamError::Cancelled => SourceError::Cancelled,
            StreamError::Io { .. } | StreamError::Closed { .. } | StreamError::Stalled { .. } => {
                let never = CancelToken::default();
                let patience = Patience::new(FAREWELL, &never);
                let doing = "waiting for the target's reason";
                let mut payload = Vec::new();
                // An acknowledgement may stand before the reason.
                let acks = [Kind::RoundAck, Kind::Ready];
                for _ in 0..2 {
                    let next =
                        wire::receive(self.control.as_mut(), &mut payload, &acks, patience, doing);
                    match next {
                        Ok(_) => {}
                        Err(refused @ StreamError::Refused { .. }) => return refused.into(),
                        Err(_) => break,
                    }
                }
                error.into()
            }
            error => error.into(),
        }
    }

    fn say_farewell(&mut self, cause: &SourceError) {
        let never = CancelToken::default();
        let patience = Patience::new(FAREWELL, &never);
        let reason = cause.to_string();
        let reason = wire::reason_bytes(&reason);
        if let Err(error) = wire::send(self.control.as_mut(), Kind::Abandoned, reason, patience) {
            tracing::debug!(%error, "the target could not be told that the migration failed");
        }
    }
}

/// Opens a connection for pages: `link` and `index` as [`Attach`] has them.
fn attach(
    connector: &mut dyn Connector,
    options: &SourceOptions,
    link: u32,
    index: u16,
) -> Result<Box<dyn Stream>, StreamError> {
    let patience = Patience::new(options.stall_limit, &options.cancel);
    let mut stream = connector.connect(&options.cancel)?;
    let attach = Attach { index, migration_id: options.subject.migration_id.clone(), link };
    wire::send(stream.as_mut(), Kind::Attach, &attach.encode()?, patience)?;
    Ok(stream)
}

fn vm_error(doing: &'static str) -> impl FnOnce(VmError) -> SourceError {
    move |source| SourceError::Vm { doing, source }
}

fn check_tally(payload: &[u8], expected: Tally) -> Result<(), SourceError> {
    let found = Tally::decode(payload)?;
    if found != expected {
        let reason = format!("the target has {found} where {expected} was sent");
        return Err(StreamError::protocol(reason).into());
    }
    Ok(())
}

fn end_throttle(vm: &dyn MigrationVm) {
    if let Err(error) = vm.throttle(0) {
        tracing::warn!(error, "cannot stop throttling the guest");
    }
}

fn hello(
    vm: &dyn MigrationVm,
    options: &SourceOptions,
    data_connections: u16,
) -> Result<Hello, SourceError> {
    let layout = layout(vm.memory());
    if let Some(odd) = layout.iter().find(|region| (region.start | region.bytes) % PAGE_SIZE != 0) {
        let reason = format!("its memory at {:#x} is not made of whole pages", odd.start);
        return Err(SourceError::Unsupported { reason });
    }
    let bitmap_bytes = MissingPages::encoded_bytes(vm.memory());
    if options.post_copy && bitmap_bytes > wire::MISSING_BYTES_MAX as u64 {
        let reason = "it has more than 2 TiB of memory, too much for post-copy".to_owned();
        return Err(SourceError::Unsupported { reason });
    }
    let disk = |disk: &MovedDisk| DiskLayout { index: disk.index, sectors: disk.image.sectors() };
    Ok(Hello {
        protocol_min: wire::PROTOCOL_MIN,
        protocol_max: wire::PROTOCOL_MAX,
        data_connections,
        page_bytes: u32::try_from(PAGE_SIZE).unwrap_or(u32::MAX),
        subject: options.subject.clone(),
        layout,
        disks: options.disks.iter().map(disk).collect(),
        post_copy: options.post_copy,
    })
}

/// The regions of guest memory, rising.
pub(super) fn layout(memory: &GuestMemory) -> Vec<RegionLayout> {
    let region = |region: &<GuestMemory as GuestMemoryBackend>::R| RegionLayout {
        start: region.start_addr().raw_value(),
        bytes: region.len(),
    };
    memory.iter().map(region).collect()
}

fn progress(
    phase: Phase,
    round: u32,
    before: u64,
    total_pages: u64,
    count: RoundCount,
    begin: Instant,
    estimate: &Estimate,
) -> Progress {
    let micros = begin.elapsed().as_micros().max(1);
    let measured = u128::from(count.sent_bytes) * 1_000_000 / micros;
    let bandwidth_bytes_s = match count.sent_bytes {
        0 if estimate.is_measured => estimate.bandwidth_bytes_s,
        _ => u64::try_from(measured).unwrap_or(u64::MAX),
    };
    Progress {
        phase,
        round,
        bytes: before + count.sent_bytes,
        remaining_bytes: total_pages.saturating_sub(count.pages).saturating_mul(PAGE_SIZE),
        bandwidth_bytes_s,
        dirty_bytes_s: Some(estimate.dirty_bytes_s),
        expected_downtime: estimate.is_measured.then_some(estimate.downtime),
        throttle_percent: 0,
        faults: 0,
    }
}
