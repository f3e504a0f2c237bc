//! Post-copy on the source: the VM stands still here, and the target gets the pages that it lacks, those first that
//! somebody there waits for.
//!
//! ```text
//!   Missing ─────── control ───────►  discards its old copies of these pages, and watches for faults
//!   Pages… RoundEnd ── data 1..N ──►  the background: all of them, in order
//!   ◄── Request ── requests ─────────  a page that somebody waits for, past all that is under way
//!   Pages ──────────────────────────►
//!     (meanwhile: State, Ready, the commit, Running, as ever)
//!   ◄── Fetched ── requests ─────────  it has them all; answered, and both sides are done
//! ```
//! Begins before the commit, since the target may need pages to restore the VM's state: until then a failure ends it,
//! and the VM runs on here. After the commit the connections may break: the source opens them anew (each time that is
//! another link), and the target says by the last one what it still lacks. One that cannot be reached, or whose lack
//! does not become less, is given up in the end.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Mutex, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use super::{
    CommitWanted, Left, Migrated, Phase, Progress, Session, SourceError, SourceHooks,
    SourceOptions, attach,
};
use crate::memory::GuestMemory;
use crate::migrate::batch::Batch;
use crate::migrate::missing::MissingPages;
use crate::migrate::pace::Pace;
use crate::migrate::round::{Lane, REPORT_INTERVAL, RoundJob, read_page};
use crate::migrate::stream::{Connector, Patience, SILENCE, Stream, flush, write_all};
use crate::migrate::wire::{self, Kind};
use crate::migrate::{CancelToken, StreamError};

/// How soon a target that cannot be reached is tried again.
const CONNECT_AGAIN: Duration = Duration::from_secs(1);

/// How a link ended: the target has everything, or it broke.
type Served = Result<(), StreamError>;

/// Connections that pages go by.
struct Link {
    lanes: Vec<Lane>,
    requests: Box<dyn Stream>,
}

/// Gives pages of a VM that stands still.
struct PageServer<'a> {
    memory: &'a GuestMemory,
    options: &'a SourceOptions,
    compresses: bool,
    pace: Mutex<Pace>,
    begin: Instant,
    /// The round that the background counts as.
    round: u32,
    faults: AtomicU64,
    sent_bytes: AtomicU64,
}

impl Session<'_> {
    /// Hands the VM over without the `missing` pages, and gives the target those until it has them all.
    pub(super) fn hand_over_and_serve(
        &mut self,
        left: &Left,
        mut missing: MissingPages,
        connector: &mut dyn Connector,
        hooks: &mut dyn SourceHooks,
    ) -> Result<Migrated, SourceError> {
        let requests = self.requests.take();
        let requests =
            requests.ok_or_else(|| StreamError::protocol("no connection for page requests"))?;
        let (bitmap, patience) = (missing.encode(), self.patience());
        wire::send(self.control.as_mut(), Kind::Missing, &bitmap, patience)?;
        self.bytes += bitmap.len() as u64;
        let server = PageServer::new(self, self.round_number());
        let link = Link { lanes: std::mem::take(&mut self.data), requests };
        let lanes = u16::try_from(link.lanes.len()).unwrap_or(wire::DATA_CONNECTIONS_MAX);
        let stop = CancelToken::default();
        let (migrated, mut served) = server.serve(link, &missing, &stop, |ended| {
            let handed_over = self.hand_over_beside(ended, left, hooks);
            let (wanted, served) = handed_over.inspect_err(|_| {
                let _ = stop.cancel();
            })?;
            let migrated = self.finish(&wanted, left.stop, hooks);
            let served = served.unwrap_or_else(|| self.watch(ended, &server, &missing, hooks));
            Ok::<_, SourceError>((migrated, served))
        })?;
        let mut number = 0;
        let (mut sent_bytes, mut heard) = (0, Instant::now());
        // The fewest pages that the target has said it lacks, and when.
        let (mut fewest, mut gained) = (u64::MAX, Instant::now());
        let given_up = Migrated { unfetched_bytes: left.missing_bytes, ..migrated };
        while let Err(error) = &served {
            let missing_bytes = missing.bytes();
            tracing::warn!(%error, missing_bytes, "lost the connection to the target; reconnecting");
            if sent_bytes != server.sent_bytes() {
                (sent_bytes, heard) = (server.sent_bytes(), Instant::now());
            }
            number += 1;
            match server.connect(connector, number, lanes) {
                Ok((link, lacks)) => {
                    let gains = lacks.count() < fewest;
                    if gains {
                        (fewest, gained) = (lacks.count(), Instant::now());
                    } else if gained.elapsed() > self.options.link_limit {
                        return Ok(given_up);
                    }
                    missing = lacks;
                    served = server.serve(link, &missing, &CancelToken::default(), |ended| {
                        self.watch(ended, &server, &missing, hooks)
                    });
                    if served.is_err() && !gains {
                        thread::sleep(CONNECT_AGAIN);
                    }
                }
                Err(_) if heard.elapsed() > self.options.link_limit => return Ok(given_up),
                Err(error) => {
                    hooks.progress(&self.fetching(&server, &missing));
                    thread::sleep(CONNECT_AGAIN);
                    served = Err(error);
                }
            }
        }
        let bytes = migrated.bytes + server.sent_bytes();
        Ok(Migrated { total: self.begin.elapsed(), bytes, ..migrated })
    }

    /// Hands the VM over while a link is served; how that has ended, if it has by the commit.
    fn hand_over_beside(
        &mut self,
        ended: &Receiver<Served>,
        left: &Left,
        hooks: &mut dyn SourceHooks,
    ) -> Result<(CommitWanted, Option<Served>), SourceError> {
        self.send_state(&left.state)?;
        let served = unless_broken(ended)?;
        Ok((self.commit(left, hooks)?, served))
    }

    /// Reports until the link has ended.
    fn watch(
        &self,
        ended: &Receiver<Served>,
        server: &PageServer<'_>,
        missing: &MissingPages,
        hooks: &mut dyn SourceHooks,
    ) -> Served {
        loop {
            hooks.progress(&self.fetching(server, missing));
            match ended.recv_timeout(REPORT_INTERVAL) {
                Ok(served) => return served,
                Err(RecvTimeoutError::Timeout) => {}
                // Its thread panicked, as whoever waits for that one does next.
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(StreamError::Closed { doing: "sending memory" });
                }
            }
        }
    }

    fn fetching(&self, server: &PageServer<'_>, missing: &MissingPages) -> Progress {
        let sent_bytes = server.sent_bytes();
        let millis = server.begin.elapsed().as_millis().max(1);
        let bandwidth_bytes_s = u128::from(sent_bytes) * 1000 / millis;
        Progress {
            phase: Phase::PostCopy,
            round: server.round,
            bytes: self.bytes + sent_bytes,
            remaining_bytes: missing.bytes(),
            bandwidth_bytes_s: u64::try_from(bandwidth_bytes_s).unwrap_or(u64::MAX),
            dirty_bytes_s: None,
            expected_downtime: None,
            throttle_percent: 0,
            faults: server.faults.load(Ordering::Relaxed),
        }
    }
}

/// How a link has ended, if it has. A VM is not given away that could not fetch its memory.
fn unless_broken(ended: &Receiver<Served>) -> Result<Option<Served>, StreamError> {
    match ended.try_recv() {
        Ok(Err(error)) => Err(error),
        served => Ok(served.ok()),
    }
}

impl<'a> PageServer<'a> {
    fn new(session: &Session<'a>, round: u32) -> Self {
        Self {
            memory: session.vm.memory(),
            options: session.options,
            compresses: session.compresses,
            pace: Mutex::new(Pace::new(session.options.bandwidth_limit_bytes_s)),
            begin: Instant::now(),
            round,
            faults: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
        }
    }

    fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::Relaxed)
    }

    /// Opens all connections anew; the target says by the last one what it still lacks.
    fn connect(
        &self,
        connector: &mut dyn Connector,
        number: u32,
        lanes: u16,
    ) -> Result<(Link, MissingPages), StreamError> {
        let mut opened = Vec::new();
        for index in 0..lanes {
            let stream = attach(connector, self.options, number, index)?;
            opened.push(Lane::new(stream, self.compresses));
        }
        let mut requests = attach(connector, self.options, number, lanes)?;
        let patience = Patience::new(self.options.stall_limit, &self.options.cancel);
        let (mut payload, doing) = (Vec::new(), "waiting for the target to list its missing pages");
        wire::receive(requests.as_mut(), &mut payload, &[Kind::Missing], patience, doing)?;
        let missing = MissingPages::decode(self.memory, &payload)?;
        Ok((Link { lanes: opened, requests }, missing))
    }

    /// Serves a link in threads of its own, until it has ended; what `beside` does meanwhile is told of that.
    fn serve<T>(
        &self,
        link: Link,
        missing: &MissingPages,
        stop: &CancelToken,
        beside: impl FnOnce(&Receiver<Served>) -> T,
    ) -> T {
        let (done, ended) = channel();
        thread::scope(|scope| {
            // Where the migration has failed, nobody listens any more.
            scope.spawn(move || done.send(self.serve_link(link, missing, stop)));
            beside(&ended)
        })
    }

    /// Sends all that is `missing` in the background, and before that what the target asks for.
    fn serve_link(&self, link: Link, missing: &MissingPages, stop: &CancelToken) -> Served {
        let Link { mut lanes, mut requests } = link;
        let all_sent = OnceLock::new();
        thread::scope(|scope| {
            let background = scope.spawn(|| {
                let pushed = self.push(&mut lanes, missing, stop);
                if pushed.is_err() {
                    let _ = stop.cancel();
                } else {
                    all_sent.get_or_init(Instant::now);
                }
                pushed
            });
            let answered = self.answer(requests.as_mut(), missing, &all_sent, stop);
            // Either the target has everything, or the link is broken.
            let _ = stop.cancel();
            let pushed = match background.join() {
                Ok(pushed) => pushed,
                Err(panic) => std::panic::resume_unwind(panic),
            };
            match (answered, pushed) {
                (Err(StreamError::Cancelled), Err(cause)) => Err(cause),
                (answered, _) => answered,
            }
        })
    }

    /// The background: pages in order, as a round on all lanes.
    fn push(&self, lanes: &mut [Lane], missing: &MissingPages, stop: &CancelToken) -> Served {
        let pages = missing.pages();
        let job = RoundJob {
            memory: self.memory,
            disks: &[],
            pages: &pages,
            untouched: None,
            missing: Some(missing),
            running: None,
            until: None,
            round: self.round,
            is_last: true,
            pace: &self.pace,
            epoch: self.begin,
            patience: Patience::new(self.options.stall_limit, stop),
        };
        let mut counted = 0;
        let mut count = |sent_bytes: u64| {
            self.sent_bytes.fetch_add(sent_bytes - counted, Ordering::Relaxed);
            counted = sent_bytes;
        };
        let sent = job.send(lanes, &mut |sent| count(sent.sent_bytes))?;
        count(sent.sent_bytes);
        Ok(())
    }

    /// Answers requests until the target has everything, which it has soon after all was sent.
    fn answer(
        &self,
        stream: &mut dyn Stream,
        missing: &MissingPages,
        all_sent: &OnceLock<Instant>,
        stop: &CancelToken,
    ) -> Served {
        // At first it may still be throwing old pages away.
        let mut patience = Patience::new(self.options.stall_limit, stop);
        let (mut payload, mut batch) = (Vec::new(), Batch::new());
        let kinds = [Kind::Request, Kind::Fetched];
        loop {
            let doing = "waiting for the target to request memory";
            if wire::receive(stream, &mut payload, &kinds, patience, doing)? == Kind::Fetched {
                return wire::send(stream, Kind::Fetched, &[], patience);
            }
            let limit = self.options.stall_limit;
            if all_sent.get().is_some_and(|at| at.elapsed() > limit) {
                let doing = "waiting for the target to confirm that it has all memory";
                return Err(StreamError::Stalled { doing, limit });
            }
            patience.limit = SILENCE;
            batch.clear();
            for frame in wire::decode_request(&payload)? {
                missing.take(frame);
                batch.add_page(frame, |page| read_page(self.memory, frame, page))?;
            }
            self.faults.fetch_add(batch.pages(), Ordering::Relaxed);
            let (answer, doing) = (batch.seal()?, "sending requested memory");
            write_all(stream, answer, patience, doing)?;
            flush(stream, patience, doing)?;
            self.sent_bytes.fetch_add(answer.len() as u64, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vm_stays_whose_memory_can_no_longer_be_fetched() {
        let (done, ended) = channel();
        assert!(unless_broken(&ended).unwrap().is_none(), "it is served");
        done.send(Ok(())).unwrap();
        assert!(unless_broken(&ended).unwrap().is_some_and(|served| served.is_ok()));
        done.send(Err(StreamError::protocol("the link is broken"))).unwrap();
        assert!(unless_broken(&ended).is_err());
    }
}
