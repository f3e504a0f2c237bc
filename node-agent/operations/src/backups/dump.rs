//! Reads a snapshot with `restic dump`, under a shared lock where possible. Everything here blocks.
//!
//! restic finds data by the index that it loaded at its start, so a prune breaks a dump without a lock.
//! But a restore must also work on a repository that is read-only, full, or locked for hours by a check.
//! So it then tries without a lock, and waits for the lock only if that fails.

use std::io::{self, Read};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use proto::Reason;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe::Receiver;
use tokio::runtime::Handle;

use super::process::{Exit, Process};
use super::repo::Repo;
use super::restic::{self, cancelled, locking};
use super::save::STALL;
use crate::failure::Failure;
use crate::task::TaskContext;

const TICK: Duration = Duration::from_millis(200);
const ATTEMPTS: u32 = 3;
/// restic cannot write its lock. It would try again for minutes.
const UNWRITABLE: &str = "Save(<lock/";

/// Why reading stopped.
#[derive(Debug)]
pub(super) enum Stop {
    /// restic's output ended early, so its exit status has the cause.
    Read(io::Error),
    Refused(Failure),
}

pub(super) fn malformed(why: impl std::fmt::Display) -> Failure {
    Failure::new(Reason::RepoDamaged, format!("the backup cannot be restored: {why}"))
        .with_remedy("choose another backup with --id or --at")
}

/// One snapshot. Any number of threads can read it.
#[derive(Debug)]
pub(super) struct Dumps {
    repo: Repo,
    id: String,
    task: TaskContext,
    runtime: Handle,
    is_unwritable: AtomicBool,
    is_aborted: AtomicBool,
}

type Reader<'a> = &'a mut dyn FnMut(&mut dyn Read) -> Result<(), Stop>;

impl Dumps {
    pub(super) fn new(repo: &Repo, id: &str, task: &TaskContext) -> Self {
        let (repo, id, task) = (repo.clone(), id.to_owned(), task.clone());
        Self {
            repo,
            id,
            task,
            runtime: Handle::current(),
            is_unwritable: false.into(),
            is_aborted: false.into(),
        }
    }

    /// Whether the repository has a bandwidth limit, which holds for each restic by itself.
    pub(super) fn is_limited(&self) -> bool {
        self.repo.bandwidth_bytes_s > 0
    }

    /// Ends all reads. Returns whether this was the first call.
    pub(super) fn abort(&self) -> bool {
        !self.is_aborted.swap(true, Ordering::Relaxed)
    }

    fn has_ended(&self) -> bool {
        self.is_aborted.load(Ordering::Relaxed) || self.task.cancel().is_cancelled()
    }

    /// Gives `read` a file, or a folder as a tar archive. After a failure that may pass, `read` gets
    /// it again from its start.
    pub(super) fn read(&self, path: &str, read: Reader<'_>) -> Result<(), Failure> {
        let (mut attempts, mut is_busy) = (0, false);
        loop {
            let locks = !is_busy && !self.is_unwritable.load(Ordering::Relaxed);
            let Some(exit) = self.attempt(path, locks, read)? else { return Ok(()) };
            if locks && exit.is_locked() {
                is_busy = true;
                continue;
            }
            if locks && (exit.says(UNWRITABLE) || exit.says("unable to create lock")) {
                self.is_unwritable.store(true, Ordering::Relaxed);
                continue;
            }
            attempts += 1;
            let failure = self.repo.failure(&exit);
            if attempts == ATTEMPTS || locks && failure.reason() != Reason::RepoUnavailable {
                return Err(failure);
            }
            self.task.log(format!("reading {path} again: {}", self.repo.quote(&exit)));
            if std::mem::take(&mut is_busy) {
                // This command takes the same lock, and waits for it.
                self.runtime.block_on(self.repo.run(&["cat", "config"], Some(&self.task)))?;
            }
        }
    }

    /// Returns restic's exit if it failed.
    fn attempt(&self, path: &str, locks: bool, read: Reader<'_>) -> Result<Option<Exit>, Failure> {
        let no_lock = format!("--no-lock={}", !locks);
        let launch = self.repo.launch("/", &["dump", &no_lock, "--", &self.id, path]);
        let start = async { restic::start(if locks { locking(launch).await } else { launch }) };
        let (process, stdout) = self.runtime.block_on(start)?;
        let mut output = Output {
            dumps: self,
            process,
            stdout,
            has_begun: false,
            is_at_end: false,
            is_silent: false,
        };
        let outcome = read(&mut output);
        if outcome.is_ok() {
            // The end of a tar archive.
            let _ = io::copy(&mut output.by_ref().take(1 << 20), &mut io::sink());
        }
        let is_silent = output.is_silent;
        let exit = self.runtime.block_on(output.finish());
        match outcome {
            Err(Stop::Refused(failure)) => Err(failure),
            _ if self.has_ended() => Err(cancelled()),
            _ if is_silent => Err(self.repo.silent(STALL, &exit)),
            // It was interrupted, so its exit status means nothing.
            Err(Stop::Read(_)) if exit.says(UNWRITABLE) => Ok(Some(exit)),
            _ if exit.code != Some(0) => Ok(Some(exit)),
            Err(Stop::Read(error)) => Err(malformed(format!("{path} is incomplete: {error}"))),
            Ok(()) => Ok(None),
        }
    }
}

struct Output<'a> {
    dumps: &'a Dumps,
    process: Process,
    stdout: Receiver,
    has_begun: bool,
    is_at_end: bool,
    is_silent: bool,
}

impl Output<'_> {
    async fn finish(self) -> Exit {
        let Self { mut process, mut stdout, is_at_end, .. } = self;
        if is_at_end {
            return process.wait().await;
        }
        // With a closed or a full pipe, restic would leave its lock behind.
        let drain = async {
            let _ = tokio::io::copy(&mut stdout, &mut tokio::io::sink()).await;
            std::future::pending().await
        };
        tokio::select! {
            exit = process.stop() => exit,
            never = drain => never,
        }
    }
}

impl Read for Output<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let began = Instant::now();
        while !self.dumps.has_ended() && !self.is_silent {
            let read = async { tokio::time::timeout(TICK, self.stdout.read(buffer)).await };
            if let Ok(count) = self.dumps.runtime.block_on(read) {
                self.has_begun = true;
                self.is_at_end |= matches!(count, Ok(0)) && !buffer.is_empty();
                return count;
            }
            if !self.has_begun && self.process.has_said(UNWRITABLE) {
                break;
            }
            self.is_silent = began.elapsed() > STALL;
        }
        Err(io::Error::other("restic was stopped"))
    }
}
