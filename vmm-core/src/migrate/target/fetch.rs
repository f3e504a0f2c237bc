//! Post-copy on the target: brings the pages that a VM lacks which may run already. The other side, and the messages,
//! are in `source/serve.rs`.
//!
//! ```text
//!  faults        waits at the userfaultfd: pages that nobody ever wrote are zero, the others are wanted
//!  requests      asks the source for those, and gives them to whoever waits
//!  data 1..N     takes what the source sends in the background
//! ```
//! Invariant: when the connections break, whoever needs a missing page waits on, until the source has connected again, or
//! the memory is given up as lost. But while the VM's state is being restored nobody waits for a source that may never come
//! back: the migration fails, and the VM runs on there.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::{TargetOptions, read_attach};
use crate::memory::GuestMemory;
use crate::memory::fault::Userfault;
use crate::migrate::arriving::{Arriving, Fetching};
use crate::migrate::batch::{Record, Records};
use crate::migrate::compress::Decompression;
use crate::migrate::missing::MissingPages;
use crate::migrate::stream::{Acceptor, Patience, SILENCE, Stream, TICK};
use crate::migrate::wire::{self, Kind, REQUEST_PAGES_MAX};
use crate::migrate::{CancelToken, DirtyPages, StreamError, TargetError};

/// The source hears of this side at least this often.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// So soon after the last page has come, the guest's faults are the kernel's own again.
const FAULTS_TICK: Duration = Duration::from_millis(5);

/// Connections that pages come by.
pub(super) struct Link {
    pub(super) data: Vec<Box<dyn Stream>>,
    pub(super) requests: Box<dyn Stream>,
}

/// What all threads share.
struct Shared {
    arriving: Arc<Arriving>,
    /// Pages that the VM has.
    total: u64,
    migration_id: String,
    connections: u16,
    stall_limit: Duration,
    /// Ends the link under way.
    link: Mutex<CancelToken>,
}

/// The part of a VM's memory that is still at its source, while the VM may run already. Dropped before
/// [`fetch`](Self::fetch) has brought it, it never comes: whoever touches a missing page waits for ever.
pub struct MissingMemory {
    owner: Owner,
    first: JoinHandle<Result<(), TargetError>>,
    faults: JoinHandle<io::Result<()>>,
    link_limit: Duration,
}

impl std::fmt::Debug for MissingMemory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MissingMemory")
            .field("bytes", &self.owner.0.arriving.missing.bytes())
            .finish_non_exhaustive()
    }
}

/// Ends all threads when it is dropped.
struct Owner(Arc<Shared>);

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.arriving.give_up();
        let _ = self.0.link().cancel();
        self.0.arriving.wake();
    }
}

impl MissingMemory {
    /// Throws away what is here of the missing pages, and begins to bring them. `bitmap` is the source's.
    pub(super) fn begin(
        memory: &GuestMemory,
        faults: Arc<Userfault>,
        bitmap: &[u8],
        link: Link,
        options: &TargetOptions,
    ) -> Result<Self, TargetError> {
        let failed = |source| TargetError::Faults { source };
        let missing = MissingPages::decode(memory, bitmap)?;
        let arriving = Arriving::begin(memory, faults, missing).map_err(failed)?;
        tracing::info!(bytes = arriving.missing.bytes(), "post-copy: fetching memory on demand");
        let shared = Arc::new(Shared {
            arriving: Arc::new(arriving),
            total: DirtyPages::all(memory).count(),
            migration_id: options.subject.migration_id.clone(),
            connections: u16::try_from(link.data.len() + 1).unwrap_or(u16::MAX),
            stall_limit: options.stall_limit,
            link: Mutex::default(),
        });
        let owner = Owner(Arc::clone(&shared));
        let (waited_at, fetched) = (Arc::clone(&shared), shared);
        let faults = thread::Builder::new().name("faults".into());
        let faults = faults.spawn(move || waited_at.serve_faults()).map_err(failed)?;
        let first = thread::Builder::new().name("fetch".into());
        let first = first.spawn(move || fetched.run_first(link)).map_err(failed)?;
        Ok(Self { owner, first, faults, link_limit: options.link_limit })
    }

    /// The VM's state is restored: from now on who needs a missing page waits for it, whatever becomes of the link.
    ///
    /// # Errors
    /// Why the link broke before: the state may have been restored without memory that it needs.
    pub(super) fn keep(self) -> Result<Self, TargetError> {
        if self.owner.0.arriving.keep() {
            return Ok(self);
        }
        let broken = StreamError::Closed { doing: "restoring the VM's state" };
        join(self.first).and(Err(broken.into()))
    }

    /// A handle on what is missing.
    #[must_use]
    pub fn status(&self) -> Fetching {
        Fetching::of(&self.owner.0.arriving)
    }

    /// Brings all of it; returns when nothing is missing. Should the connections break, the source makes others, which
    /// `acceptor` gives; `cut_off` is told when that begins and when it ends.
    ///
    /// # Errors
    /// [`TargetError::MemoryLost`] if the source does not come back, [`TargetError::Faults`]: the VM cannot go on.
    pub fn fetch(
        self,
        acceptor: &mut dyn Acceptor,
        mut cut_off: impl FnMut(bool),
    ) -> Result<(), TargetError> {
        let Self { owner, first, faults, link_limit } = self;
        let shared = &owner.0;
        let lacks = &shared.arriving.missing;
        let mut fetched = join(first);
        let (mut missing, mut since) = (lacks.count(), Instant::now());
        loop {
            match fetched {
                Ok(()) => break,
                Err(TargetError::Stream(error)) => {
                    let missing_bytes = lacks.bytes();
                    tracing::warn!(%error, missing_bytes, "lost the connection to the source; \
                        waiting for it to reconnect");
                }
                Err(error) => return Err(error),
            }
            let left = lacks.count();
            if left < missing {
                (missing, since) = (left, Instant::now());
            }
            let time_left = link_limit.checked_sub(since.elapsed());
            let limit = match time_left {
                Some(limit) if left == 0 || !faults.is_finished() => limit,
                None if left > 0 => {
                    return Err(TargetError::MemoryLost { bytes: lacks.bytes() });
                }
                // All is here, and the source may not have heard it; or faults are answered no more.
                _ => break,
            };
            cut_off(left > 0);
            fetched = match shared.accept(acceptor, limit) {
                Ok(link) => {
                    cut_off(false);
                    shared.run(link)
                }
                Err(error) => {
                    thread::sleep(TICK);
                    Err(error.into())
                }
            };
        }
        // Its thread ends when nothing is missing, or with its error.
        join(faults).map_err(|source| TargetError::Faults { source })
    }
}

fn join<T>(thread: JoinHandle<T>) -> T {
    match thread.join() {
        Ok(result) => result,
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

impl Shared {
    fn link(&self) -> MutexGuard<'_, CancelToken> {
        self.link.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Answers whoever touches a page that is not there, until none is missing.
    fn serve_faults(&self) -> io::Result<()> {
        // Whoever asks the source hears of them by itself.
        let served = self.arriving.serve_faults(FAULTS_TICK, |_| Ok(()));
        if served.is_err() {
            let _ = self.link().cancel();
        }
        served
    }

    /// Waits until the source has opened all connections anew, and tells it what is missing.
    fn accept(&self, acceptor: &mut dyn Acceptor, limit: Duration) -> Result<Link, StreamError> {
        let (begin, never) = (Instant::now(), CancelToken::default());
        let patience = Patience::new(SILENCE, &never);
        let (mut newest, mut streams) = (0, BTreeMap::new());
        while streams.len() < usize::from(self.connections) {
            let left = limit.saturating_sub(begin.elapsed());
            let mut stream = acceptor.accept(left, &never)?;
            // One that is broken already is of a link that the source has given up since.
            let Ok(attach) = read_attach(stream.as_mut(), patience) else { continue };
            let ours = attach.migration_id == self.migration_id && attach.index < self.connections;
            if !ours || attach.link < newest {
                continue;
            }
            if attach.link > newest {
                streams.clear();
                newest = attach.link;
            }
            streams.insert(attach.index, stream);
        }
        let mut data: Vec<_> = streams.into_values().collect();
        let requests = data.pop();
        let mut requests = requests.ok_or_else(|| StreamError::protocol("no connections"))?;
        // That of a large VM takes a while.
        let patience = Patience::new(self.stall_limit, &never);
        wire::send(requests.as_mut(), Kind::Missing, &self.arriving.missing.encode(), patience)?;
        Ok(Link { data, requests })
    }

    /// [`run`](Self::run) by the link that the migration began with. If it breaks while the VM's state is being
    /// restored, nobody waits for another: see [`MissingMemory::keep`].
    fn run_first(&self, link: Link) -> Result<(), TargetError> {
        let fetched = self.run(link);
        if fetched.is_err() {
            self.arriving.fail().map_err(|source| TargetError::Faults { source })?;
        }
        fetched
    }

    /// Brings pages by one link until none is missing.
    fn run(&self, link: Link) -> Result<(), TargetError> {
        let Link { data, mut requests } = link;
        let stop = &self.begin_link();
        let receiving = &AtomicUsize::new(data.len());
        let receive = |mut stream: Box<dyn Stream>| {
            let received = self.receive(stream.as_mut(), stop);
            if received.is_ok() {
                receiving.fetch_sub(1, Ordering::AcqRel);
            } else {
                let _ = stop.cancel();
            }
            self.arriving.wake();
            received
        };
        thread::scope(|scope| {
            let threads = data.into_iter().map(|stream| scope.spawn(move || receive(stream)));
            let threads: Vec<_> = threads.collect();
            let mut asked = self.ask(requests.as_mut(), receiving, stop);
            let _ = stop.cancel();
            for thread in threads {
                let received = match thread.join() {
                    Ok(received) => received,
                    Err(panic) => std::panic::resume_unwind(panic),
                };
                // Whoever fails first ends the others.
                if was_cancelled(&asked) && !was_cancelled(&received) && received.is_err() {
                    asked = received;
                }
            }
            asked
        })
    }

    fn begin_link(&self) -> CancelToken {
        let mut link = self.link();
        *link = CancelToken::default();
        if self.arriving.is_over() {
            let _ = link.cancel();
        }
        link.clone()
    }

    /// Takes what the source sends in the background, on one connection.
    fn receive(&self, stream: &mut dyn Stream, stop: &CancelToken) -> Result<(), TargetError> {
        let patience = Patience::new(self.stall_limit, stop);
        let kinds = [Kind::Pages, Kind::Compressed, Kind::RoundEnd];
        let (mut payload, mut compression) = (Vec::new(), Decompression::default());
        let mut pages = 0_u64;
        loop {
            let kind = wire::receive(stream, &mut payload, &kinds, patience, "receiving memory")?;
            if kind == Kind::RoundEnd {
                return Ok(());
            }
            let batch = compression.pages(kind, &payload)?;
            pages = pages.saturating_add(self.put(batch)?);
            if batch.is_empty() || pages > self.total {
                return Err(StreamError::protocol("a batch with no pages, or too many").into());
            }
        }
    }

    /// Asks for what somebody waits for, until nothing is missing.
    fn ask(
        &self,
        stream: &mut dyn Stream,
        receiving: &AtomicUsize,
        stop: &CancelToken,
    ) -> Result<(), TargetError> {
        let patience = Patience::new(SILENCE, stop);
        let (mut payload, doing) = (Vec::new(), "waiting for requested memory");
        let missing = &self.arriving.missing;
        while missing.count() > 0 {
            let all_was_sent = receiving.load(Ordering::Acquire) == 0;
            let frames = self.next_wanted(receiving, stop);
            if all_was_sent && frames.is_empty() && missing.count() > 0 {
                return Err(StreamError::protocol("some missing pages were not received").into());
            }
            let request = wire::encode_request(&frames);
            wire::send(stream, Kind::Request, &request, patience)?;
            wire::receive(stream, &mut payload, &[Kind::Pages], patience, doing)?;
            self.put(&payload)?;
            if frames.iter().any(|frame| missing.contains(*frame)) {
                return Err(StreamError::protocol("pages that were not requested").into());
            }
        }
        wire::send(stream, Kind::Fetched, &[], patience)?;
        wire::receive(stream, &mut payload, &[Kind::Fetched], patience, doing)?;
        Ok(())
    }

    /// Waits until somebody wants pages, or nothing more is to come; for a second at most.
    fn next_wanted(&self, receiving: &AtomicUsize, stop: &CancelToken) -> Vec<u64> {
        let is_over = || self.arriving.is_over() || stop.is_cancelled();
        let comes = || receiving.load(Ordering::Acquire) > 0 && !is_over();
        let mut wanted = self.arriving.next_wanted(ASK_AGAIN, comes);
        wanted.truncate(REQUEST_PAGES_MAX);
        wanted
    }

    /// Puts those of the pages there that are missing; gives how many came.
    fn put(&self, payload: &[u8]) -> Result<u64, TargetError> {
        let mut pages = 0_u64;
        for record in Records::of(payload) {
            let (run, data) = match record? {
                Record::Zero(run) => (run, None),
                Record::Data(run, data) => (run, Some(data)),
            };
            pages = pages.saturating_add(run.count);
            if pages > self.total {
                return Err(StreamError::protocol("more pages than the VM has").into());
            }
            let put = self.arriving.put(run, data);
            put.map_err(|source| TargetError::Faults { source })?;
        }
        Ok(pages)
    }
}

fn was_cancelled(result: &Result<(), TargetError>) -> bool {
    matches!(result, Err(TargetError::Stream(StreamError::Cancelled)))
}
