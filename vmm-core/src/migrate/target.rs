//! The target of a migration: fills a VM that was built for it, and hands it over ready to run.
//!
//! Never runs the VM: the caller does, once it has read the commit. What comes from the source is checked
//! against what was announced and against the VM that was built; nothing is allocated by its word alone.

mod fetch;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use vm_memory::{Bytes, GuestAddress, GuestMemoryBackend};

use super::batch::{Record, Records, is_zero};
use super::compress::Decompression;
use super::error::{StreamError, TargetError};
use super::source::layout;
use super::stream::{Acceptor, Patience, Stream};
use super::wire::{self, Accept, Attach, DiskLayout, Hello, Kind, RoundEnd, Tally};
use super::{
    CancelToken, DirtyPages, IncomingVm, MovedDisk, PAGE_BYTES, PAGE_SIZE, PageRun, Pagemap,
    Subject, disks,
};
use crate::memory::fault::Userfault;
use crate::memory::{self, GuestMemory};
use crate::text::listed;

use fetch::Link;
pub use fetch::MissingMemory;

/// Rounds after which a source is taken to be hostile.
const ROUNDS_MAX: u32 = 10_000;
/// Pages of a huge page. One that is all zero is discarded instead of written, so memory that the guest has freed takes
/// no room here. Discarding a part would split it, and the resumed guest would take a fault for each of its pages.
const HUGE_PAGES: u64 = 512;
/// How long the target tries to tell the source why it gave up.
const FAREWELL: Duration = Duration::from_secs(1);

/// What a target expects.
#[derive(Debug, Clone)]
pub struct TargetOptions {
    /// Which VM, in which migration: anything else is refused.
    pub subject: Subject,
    /// Most data connections to accept.
    pub data_connections: u16,
    /// How long to wait for the source's first connection.
    pub connect_limit: Duration,
    /// How long the source may stand still, or one of its frames may take.
    pub stall_limit: Duration,
    /// Cancels the reception.
    pub cancel: CancelToken,
    /// The page map of this process, if it could be opened.
    pub pagemap: Option<Arc<Pagemap>>,
    /// The disks that the source fills: empty images of this VM alone. It writes to no other.
    pub disks: Vec<MovedDisk>,
    /// How faults of the guest's memory come here, if the VM may run before all of it has come. Its owner keeps it for as
    /// long as the VM may run: once it is closed, what is missing reads as zero.
    pub faults: Option<Arc<Userfault>>,
    /// How long a source that cannot be reached any more is waited for, if it still has memory that is missing here.
    pub link_limit: Duration,
}

impl TargetOptions {
    /// Defaults: 60 s for the source to connect, 30 s until a source that stands still is given up; no post-copy, an hour
    /// in which a source can come back that still has some of the memory.
    #[must_use]
    pub fn new(subject: Subject) -> Self {
        Self {
            subject,
            data_connections: wire::DATA_CONNECTIONS_MAX,
            connect_limit: Duration::from_secs(60),
            stall_limit: Duration::from_secs(30),
            cancel: CancelToken::default(),
            pagemap: None,
            disks: Vec::new(),
            faults: None,
            link_limit: Duration::from_secs(60 * 60),
        }
    }
}

/// What the source says about the commit. A hint only: the configuration has the truth.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The source saw the commit.
    Committed,
    /// The source resumed the VM, and says why.
    Abandoned(String),
    /// The connection is lost, or nothing came in time.
    Unknown,
}

/// A VM that has everything, or all but some of its memory, and does not run yet.
pub struct Ready<V> {
    /// The VM. Its caller lets it run after it has read the commit; else it is dropped.
    pub vm: V,
    /// Rounds received, stop-and-copy too.
    pub rounds: u32,
    /// Pages received, zero pages too.
    pub pages: u64,
    /// What is still at the source. It is to be fetched whatever becomes of the VM, in a thread of its own: to let the VM
    /// run may already take some of it.
    pub missing: Option<MissingMemory>,
    control: Box<dyn Stream>,
    /// Data connections that are no longer needed. Closing them earlier would lengthen the pause.
    spent: Vec<Box<dyn Stream>>,
    is_handed_over: bool,
}

impl<V> std::fmt::Debug for Ready<V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ready")
            .field("rounds", &self.rounds)
            .field("pages", &self.pages)
            .field("missing", &self.missing)
            .finish_non_exhaustive()
    }
}

impl<V> Ready<V> {
    /// Waits for the source's word about the commit, at most `limit`.
    pub fn wait_outcome(&mut self, limit: Duration) -> Outcome {
        let never = CancelToken::default();
        let patience = Patience::new(limit, &never);
        let mut payload = Vec::new();
        let kinds = [Kind::Committed, Kind::Abandoned];
        let doing = "waiting for the commit";
        match wire::receive(self.control.as_mut(), &mut payload, &kinds, patience, doing) {
            Ok(Kind::Committed) => {
                self.is_handed_over = payload == wire::HANDOVER;
                Outcome::Committed
            }
            Ok(_) => Outcome::Abandoned(abandoned_reason(&payload)),
            Err(_) => Outcome::Unknown,
        }
    }

    /// Whether [`Self::wait_outcome`] has received a handover: the source has released the disks for good, and the VM
    /// may run before the commit.
    #[must_use]
    pub fn is_handed_over(&self) -> bool {
        self.is_handed_over
    }

    /// Tells the source that the VM runs, so that it can measure the downtime. Its loss is harmless.
    pub fn announce_running(&mut self) {
        let never = CancelToken::default();
        let patience = Patience::new(FAREWELL, &never);
        if let Err(error) = wire::send(self.control.as_mut(), Kind::Running, &[], patience) {
            tracing::info!(%error, "cannot notify the source that the VM runs");
        }
    }

    /// The VM alone, and a handle to announce with while the VM is elsewhere.
    pub fn split(self) -> (V, Ready<()>) {
        let Self { vm, rounds, pages, missing, control, spent, is_handed_over } = self;
        (vm, Ready { vm: (), rounds, pages, missing, control, spent, is_handed_over })
    }
}

fn abandoned_reason(payload: &[u8]) -> String {
    String::from_utf8_lossy(payload).escape_debug().to_string()
}

/// Receives a VM into `vm`. Blocks until all of it is there and restored, but for memory that is fetched later.
///
/// # Errors
/// [`TargetError`]; `vm` is dropped then, and the source was told if it still listens.
pub fn receive<V: IncomingVm>(
    mut vm: V,
    acceptor: &mut dyn Acceptor,
    options: &TargetOptions,
) -> Result<Ready<V>, TargetError> {
    let mut control = acceptor.accept(options.connect_limit, &options.cancel)?;
    let patience = Patience::new(options.stall_limit, &options.cancel);
    let disks = disks::Writer::new(&options.disks);
    let control_stream = control.as_mut();
    let mut session =
        Session { control: control_stream, options, patience, disks, rounds: 0, pages: 0 };
    let mut spent = Vec::new();
    let result = session.receive_vm(&mut vm, acceptor, &mut spent);
    let Session { rounds, pages, .. } = session;
    match result {
        Ok(missing) => {
            Ok(Ready { vm, rounds, pages, missing, control, spent, is_handed_over: false })
        }
        Err(error) => {
            let error = source_reason(control.as_mut(), error);
            say_farewell(control.as_mut(), &error);
            Err(error)
        }
    }
}

/// A data connection ended: perhaps because the source gave up, and it says why on the control connection.
fn source_reason(control: &mut dyn Stream, error: TargetError) -> TargetError {
    let TargetError::Stream(StreamError::Io { .. } | StreamError::Closed { .. }) = error else {
        return error;
    };
    let never = CancelToken::default();
    let patience = Patience::new(FAREWELL, &never);
    let mut payload = Vec::new();
    let doing = "waiting for the source's reason";
    match wire::receive(control, &mut payload, &[Kind::Abandoned], patience, doing) {
        Ok(_) => StreamError::Refused { reason: abandoned_reason(&payload) }.into(),
        Err(refused @ StreamError::Refused { .. }) => refused.into(),
        Err(_) => error,
    }
}

fn say_farewell(control: &mut dyn Stream, error: &TargetError) {
    let never = CancelToken::default();
    let patience = Patience::new(FAREWELL, &never);
    let mut reason = error.to_string();
    let mut cause = std::error::Error::source(error);
    while let Some(next) = cause {
        reason = format!("{reason}: {next}");
        cause = next.source();
    }
    let reason = wire::reason_bytes(&reason);
    if let Err(error) = wire::send(control, Kind::Failed, reason, patience) {
        tracing::debug!(%error, "the source could not be told that the migration failed");
    }
}

/// An open migration on the target.
struct Session<'a> {
    control: &'a mut dyn Stream,
    options: &'a TargetOptions,
    patience: Patience<'a>,
    disks: disks::Writer<'a>,
    rounds: u32,
    pages: u64,
}

impl Session<'_> {
    fn receive_vm<V: IncomingVm>(
        &mut self,
        vm: &mut V,
        acceptor: &mut dyn Acceptor,
        spent: &mut Vec<Box<dyn Stream>>,
    ) -> Result<Option<MissingMemory>, TargetError> {
        let (accept, post_copy) = self.prepare(vm.memory())?;
        let connections = accept.data_connections + u16::from(post_copy);
        let mut data = self.accept_data(connections, acceptor)?;
        let requests = if post_copy { data.pop() } else { None };
        let mut fillers: Vec<Filler> = data.iter().map(|_| Filler::default()).collect();
        let mut untouched = self.untouched(vm.memory());
        // Until memory comes, which is after the source has looked through its page map.
        let scan = super::pagemap::scan_limit(vm.memory());
        self.patience.limit = self.patience.limit.saturating_add(scan);
        while !self.receive_round(vm.memory(), &mut untouched, &mut data, &mut fillers)? {
            let tally = Tally { round: self.rounds, state_crc: 0, pages: self.pages };
            wire::send(self.control, Kind::RoundAck, &tally.encode(), self.patience)?;
        }
        *spent = data;
        let link = requests.map(|requests| Link { data: std::mem::take(spent), requests });
        let (state, missing) = self.receive_state(vm.memory(), link)?;
        let restored = vm.restore_state(&state);
        // First: without memory that it needs, it may have failed for that.
        let missing = missing.map(MissingMemory::keep).transpose()?;
        restored.map_err(|source| TargetError::Restore { source })?;
        self.disks.complete()?;
        let state_crc = crc32fast::hash(&state);
        let tally = Tally { round: self.rounds, state_crc, pages: self.pages };
        // From here on the source may commit. Whether this arrives can't be known here, so that an error
        // does not throw the VM away: the caller reads in the configuration who owns it.
        if let Err(error) = wire::send(self.control, Kind::Ready, &tally.encode(), self.patience) {
            tracing::warn!(%error, "cannot notify the source that the VM is ready");
        }
        Ok(missing)
    }

    /// The VM's state. `link`: by which memory comes that the source may have left out.
    fn receive_state(
        &mut self,
        memory: &GuestMemory,
        link: Option<Link>,
    ) -> Result<(Vec<u8>, Option<MissingMemory>), TargetError> {
        let (mut state, doing) = (Vec::new(), "waiting for the state");
        let Some((link, faults)) = link.zip(self.options.faults.clone()) else {
            wire::receive(self.control, &mut state, &[Kind::State], self.patience, doing)?;
            return Ok((state, None));
        };
        let kinds = [Kind::State, Kind::Missing];
        if wire::receive(self.control, &mut state, &kinds, self.patience, doing)? == Kind::State {
            return Ok((state, None));
        }
        let missing = MissingMemory::begin(memory, faults, &state, link, self.options)?;
        wire::receive(self.control, &mut state, &[Kind::State], self.patience, doing)?;
        Ok((state, Some(missing)))
    }

    /// Hello and Accept: the same migration, the same VM, the same memory. Whether the source may leave some of that to
    /// be fetched later.
    fn prepare(&mut self, memory: &GuestMemory) -> Result<(Accept, bool), TargetError> {
        let mut payload = Vec::new();
        let doing = "waiting for the source to identify its VM";
        wire::receive(self.control, &mut payload, &[Kind::Hello], self.patience, doing)?;
        let hello = Hello::decode(&payload)?;
        self.check(&hello, memory)?;
        let accept = Accept {
            protocol: hello.protocol_max.min(wire::PROTOCOL_MAX),
            data_connections: hello
                .data_connections
                .clamp(1, self.options.data_connections.clamp(1, wire::DATA_CONNECTIONS_MAX)),
        };
        wire::send(self.control, Kind::Accept, &accept.encode(), self.patience)?;
        Ok((accept, hello.post_copy))
    }

    fn check(&self, hello: &Hello, memory: &GuestMemory) -> Result<(), TargetError> {
        let mismatch = |reason: String| Err(TargetError::Mismatch { reason });
        let (min, max) = (hello.protocol_min, hello.protocol_max);
        if min > max || min > wire::PROTOCOL_MAX || max < wire::PROTOCOL_MIN {
            let (our_min, our_max) = (wire::PROTOCOL_MIN, wire::PROTOCOL_MAX);
            return mismatch(format!(
                "the source speaks protocol {min} to {max}, this node {our_min} to {our_max}; upgrade the older node"
            ));
        }
        if u64::from(hello.page_bytes) != PAGE_SIZE {
            return mismatch(format!("the source has pages of {} bytes", hello.page_bytes));
        }
        let expected = &self.options.subject;
        if hello.subject != *expected {
            return mismatch(format!(
                "the source sends VM {} generation {} in migration {:?}, but the target expects VM \
                 {} generation {} in migration {:?}",
                hello.subject.vm_id,
                hello.subject.generation,
                hello.subject.migration_id,
                expected.vm_id,
                expected.generation,
                expected.migration_id,
            ));
        }
        let ours = layout(memory);
        if hello.layout != ours {
            let (theirs, ours) = (listed(&hello.layout), listed(&ours));
            return mismatch(format!(
                "its memory layout is {theirs} on the source and {ours} on the target (the last \
                 range below 4 GiB is the firmware, which must be the same on all nodes)"
            ));
        }
        let disk =
            |disk: &MovedDisk| DiskLayout { index: disk.index, sectors: disk.image.sectors() };
        let ours: Vec<_> = self.options.disks.iter().map(disk).collect();
        if hello.disks != ours {
            let (theirs, ours) = (listed(&hello.disks), listed(&ours));
            return mismatch(format!(
                "the source sends the disks ({theirs}), but the target expects ({ours})"
            ));
        }
        if hello.post_copy && self.options.faults.is_none() {
            return mismatch(
                "the source requests post-copy, but the target was not prepared for it".to_owned(),
            );
        }
        Ok(())
    }

    fn accept_data(
        &self,
        connections: u16,
        acceptor: &mut dyn Acceptor,
    ) -> Result<Vec<Box<dyn Stream>>, TargetError> {
        let mut data: BTreeMap<u16, Box<dyn Stream>> = BTreeMap::new();
        while data.len() < usize::from(connections) {
            let mut stream = acceptor.accept(self.options.stall_limit, &self.options.cancel)?;
            let Attach { index, migration_id, .. } = read_attach(stream.as_mut(), self.patience)?;
            let wanted = index < connections && !data.contains_key(&index);
            if !wanted || migration_id != self.options.subject.migration_id {
                let reason = format!(
                    "data connection {index} of migration {migration_id:?} where {connections} are expected"
                );
                return Err(StreamError::protocol(reason).into());
            }
            data.insert(index, stream);
        }
        Ok(data.into_values().collect())
    }

    /// Pages that are zero because nothing ever touched them. Holds for the first round alone: later ones
    /// may clear what it wrote.
    fn untouched(&self, memory: &GuestMemory) -> Option<DirtyPages> {
        self.options.pagemap.as_ref().and_then(|pagemap| pagemap.untouched(memory).ok())
    }

    /// Receives one round on all data connections; true if it was the last. What it brought is in memory and
    /// on the storage then. After the first round with memory nothing counts as `untouched` any more.
    fn receive_round(
        &mut self,
        memory: &GuestMemory,
        untouched: &mut Option<DirtyPages>,
        data: &mut [Box<dyn Stream>],
        fillers: &mut [Filler],
    ) -> Result<bool, TargetError> {
        if self.rounds == ROUNDS_MAX {
            return Err(StreamError::protocol(format!("more than {ROUNDS_MAX} rounds")).into());
        }
        self.rounds += 1;
        let total = DirtyPages::all(memory).count() + disks::pages(&self.options.disks);
        let (failed, memory_came) = (&AtomicBool::new(false), &AtomicBool::new(false));
        let round = IncomingRound {
            memory,
            disks: &self.disks,
            has_fresh_disks: self.rounds == 1,
            untouched: untouched.as_ref(),
            total,
            patience: self.patience,
            failed,
            memory_came,
        };
        let ends = round.receive(data, fillers)?;
        self.disks.sync()?;
        if memory_came.load(Ordering::Relaxed) {
            *untouched = None;
            self.patience.limit = self.options.stall_limit;
        }
        let is_last = ends.first().is_some_and(|end| end.is_last);
        let mut pages = 0_u64;
        for end in &ends {
            if end.round != self.rounds || end.is_last != is_last {
                let reason =
                    format!("an inconsistent end of round {} in round {}", end.round, self.rounds);
                return Err(StreamError::protocol(reason).into());
            }
            pages = pages.saturating_add(end.pages);
        }
        if pages > total {
            let reason = format!("{pages} pages in one round of a VM that has {total}");
            return Err(StreamError::protocol(reason).into());
        }
        self.pages = self.pages.saturating_add(pages);
        Ok(is_last)
    }
}

/// Has a new connection say what it is for.
fn read_attach(stream: &mut dyn Stream, patience: Patience<'_>) -> Result<Attach, StreamError> {
    let (mut payload, doing) = (Vec::new(), "waiting for a data connection");
    wire::receive(stream, &mut payload, &[Kind::Attach], patience, doing)?;
    Attach::decode(&payload)
}

/// What one round is received into.
#[derive(Clone, Copy)]
struct IncomingRound<'a> {
    memory: &'a GuestMemory,
    disks: &'a disks::Writer<'a>,
    /// Nothing was written to them before this round.
    has_fresh_disks: bool,
    /// Pages that need not be cleared.
    untouched: Option<&'a DirtyPages>,
    /// Pages of the VM, and of the disks that come with it.
    total: u64,
    patience: Patience<'a>,
    /// A connection has failed: what the others carry is in vain.
    failed: &'a AtomicBool,
    /// Pages of memory were among those that came.
    memory_came: &'a AtomicBool,
}

/// What one data connection reuses from round to round.
#[derive(Default)]
struct Filler {
    payload: Vec<u8>,
    compression: Decompression,
    page: Vec<u8>,
}

impl IncomingRound<'_> {
    /// Receives on each data connection, each in a thread of its own if there are several.
    fn receive(
        self,
        data: &mut [Box<dyn Stream>],
        fillers: &mut [Filler],
    ) -> Result<Vec<RoundEnd>, TargetError> {
        let connections = data.iter_mut().zip(fillers);
        let ends: Result<Vec<_>, _> = if connections.len() == 1 {
            connections.map(|(stream, filler)| self.fill(stream.as_mut(), filler)).collect()
        } else {
            thread::scope(|scope| {
                let threads = connections.map(|(stream, filler)| {
                    scope.spawn(move || {
                        let end = self.fill(stream.as_mut(), filler);
                        self.failed.fetch_or(end.is_err(), Ordering::Relaxed);
                        end
                    })
                });
                // All of them begin before the first is waited for.
                let threads: Vec<_> = threads.collect();
                let join = |thread: thread::ScopedJoinHandle<'_, _>| match thread.join() {
                    Ok(result) => result,
                    Err(panic) => std::panic::resume_unwind(panic),
                };
                threads.into_iter().map(join).collect()
            })
        };
        Ok(ends?.into_iter().flatten().collect())
    }

    /// Receives on one data connection until its round ends; `None`: another connection has failed.
    fn fill(
        self,
        stream: &mut dyn Stream,
        filler: &mut Filler,
    ) -> Result<Option<RoundEnd>, TargetError> {
        let kinds = [Kind::Pages, Kind::Compressed, Kind::RoundEnd];
        let Filler { payload, compression, page } = filler;
        let mut pages = 0_u64;
        loop {
            let kind = wire::receive(stream, payload, &kinds, self.patience, "receiving memory")?;
            if self.failed.load(Ordering::Relaxed) {
                return Ok(None);
            }
            if kind == Kind::RoundEnd {
                let end = RoundEnd::decode(payload)?;
                if end.pages != pages {
                    let reason = format!("{pages} pages where {} were announced", end.pages);
                    return Err(StreamError::protocol(reason).into());
                }
                return Ok(Some(end));
            }
            let batch = compression.pages(kind, payload)?;
            if batch.is_empty() {
                // Else a source could go on with them for ever.
                return Err(StreamError::protocol("an empty batch of pages").into());
            }
            for record in Records::of(batch) {
                let record = record?;
                let (Record::Zero(run) | Record::Data(run, _)) = record;
                pages = pages.saturating_add(run.count);
                if pages > self.total {
                    let reason = format!("more pages in a round than the VM has ({})", self.total);
                    return Err(StreamError::protocol(reason).into());
                }
                self.apply(&record, page)?;
            }
        }
    }

    fn apply(self, record: &Record<'_>, page: &mut Vec<u8>) -> Result<(), TargetError> {
        let (Record::Zero(run) | Record::Data(run, _)) = record;
        if disks::is_disk(run.first) {
            match record {
                Record::Zero(run) => self.disks.clear(*run, self.has_fresh_disks)?,
                Record::Data(run, data) => self.disks.write(*run, data)?,
            }
            return Ok(());
        }
        self.memory_came.store(true, Ordering::Relaxed);
        match record {
            Record::Zero(run) => {
                let address = check_range(self.memory, *run)?;
                let whole = whole_huge_pages(*run);
                if whole.count > 0 {
                    let discarded = memory::discard(self.memory, whole);
                    discarded.map_err(|error| memory_error(address, &error))?;
                }
                let mut edges = (run.first..whole.first).chain(whole.end()..run.end());
                edges.try_for_each(|frame| self.clear_page(frame, page))
            }
            Record::Data(run, data) => {
                let address = check_range(self.memory, *run)?;
                let written = self.memory.write_slice(data, address);
                written.map_err(|error| memory_error(address, &error))
            }
        }
    }

    /// Makes a page zero; one that is zero already is left alone, so that it takes no memory.
    fn clear_page(self, frame: u64, page: &mut Vec<u8>) -> Result<(), TargetError> {
        if self.untouched.is_some_and(|untouched| untouched.contains(frame)) {
            return Ok(());
        }
        let address = GuestAddress(frame.saturating_mul(PAGE_SIZE));
        let failed = |error| memory_error(address, &error);
        page.resize(PAGE_BYTES, 0);
        self.memory.read_slice(page, address).map_err(failed)?;
        if !is_zero(page) {
            page.fill(0);
            self.memory.write_slice(page, address).map_err(failed)?;
        }
        Ok(())
    }
}

/// The part of a run that consists of whole huge pages. It lies within the run even if it is empty.
fn whole_huge_pages(run: PageRun) -> PageRun {
    let first = run.first.next_multiple_of(HUGE_PAGES).min(run.end());
    PageRun { first, count: (run.end() - first) / HUGE_PAGES * HUGE_PAGES }
}

/// The address of a run that lies in guest memory as a whole.
fn check_range(memory: &GuestMemory, run: PageRun) -> Result<GuestAddress, TargetError> {
    let address = run.first.checked_mul(PAGE_SIZE);
    let bytes = run.count.checked_mul(PAGE_SIZE).and_then(|bytes| usize::try_from(bytes).ok());
    match (address, bytes) {
        (Some(address), Some(bytes)) if memory.check_range(GuestAddress(address), bytes) => {
            Ok(GuestAddress(address))
        }
        _ => {
            let reason = format!("pages {:#x}+{:#x} are not guest memory", run.first, run.count);
            Err(StreamError::protocol(reason).into())
        }
    }
}

fn memory_error(address: GuestAddress, error: &impl std::fmt::Display) -> TargetError {
    TargetError::Memory { address: address.0, reason: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_huge_pages_are_discarded() {
        let whole = |first, count| {
            let PageRun { first, count } = whole_huge_pages(PageRun { first, count });
            (first, count)
        };
        assert_eq!(whole(512, 1024), (512, 1024));
        assert_eq!(whole(100, 1500), (512, 1024));
        assert_eq!(whole(100, 600), (512, 0));
        assert_eq!(whole(100, 3), (103, 0));
    }
}
