//! One run of one program: its input on a pipe, the end of its output, a time limit, and no process
//! left behind.
//!
//! Invariant: the program's process group is killed before its leader is reaped. Until then the
//! kernel gives the leader's number to nobody else, so no stranger's group is ever hit.
//!
//! What is not reached: a process that left the group (setsid(2)). It is not waited for.

use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use super::output::Tail;

/// How long output is still read after the program ended and its group was killed: what is there is
/// read at once, so only a process that left the group can take this long.
const DRAIN_LIMIT: Duration = Duration::from_millis(200);
/// How long a killed program may take to be gone; one that hangs in the kernel is left to tokio.
const REAP_LIMIT: Duration = Duration::from_secs(1);
/// How often its end is looked for besides each SIGCHLD.
const LOOK_AGAIN: Duration = Duration::from_millis(250);

/// What became of a run.
#[derive(Debug)]
pub(super) struct Ran {
    /// `None`: its time was over, and it was killed.
    pub(super) status: Option<ExitStatus>,
    /// It did not read all of its input.
    pub(super) unread: bool,
    pub(super) stdout: Tail,
    pub(super) stderr: Tail,
}

/// Runs `program` with `input`, which fits in a pipe (pipe(7): 64 KiB, as a rule). Dropping the
/// future kills it. Takes up to 1.2 s more than `limit` if the program does not go when killed.
///
/// # Errors
/// The system's: it could not be started, or was lost sight of.
pub(super) async fn run(
    program: &Path,
    input: &[u8],
    limit: Duration,
    kept_bytes: usize,
) -> io::Result<Ran> {
    // Before the start, so that no end is missed.
    let mut ends = signal(SignalKind::child())?;
    let (stdin, mut left) = pipe_holding(input)?;
    let mut running = Running::start(program, stdin.into())?;
    let mut stdout = Reader::new(running.child.stdout.take(), kept_bytes);
    let mut stderr = Reader::new(running.child.stderr.take(), kept_bytes);
    let over = tokio::time::sleep(limit);
    tokio::pin!(over);
    let mut look = tokio::time::interval(LOOK_AGAIN);
    let mut in_time = true;
    while !running.has_ended()? {
        // In random order: a program that prints without end starves neither arm.
        tokio::select! {
            () = &mut over => { in_time = false; break; }
            _ = ends.recv() => {}
            _ = look.tick() => {}
            () = stdout.read(), if stdout.is_open() => {}
            () = stderr.read(), if stderr.is_open() => {}
        }
    }
    running.kill_group();
    let drained = async { tokio::join!(stdout.drain(), stderr.drain()) };
    // The rest is lost if it comes later: whoever holds the pipe is not the program.
    let _late = timeout(DRAIN_LIMIT, drained).await;
    let status = running.reap(in_time).await?;
    let unread = has_bytes(&mut left);
    Ok(Ran { status, unread, stdout: stdout.tail, stderr: stderr.tail })
}

/// A pipe's end to read `input` and then its end from, twice: for the program, and to see
/// afterwards what it left. As we hold one, nobody is ever sent SIGPIPE or told EPIPE.
fn pipe_holding(input: &[u8]) -> io::Result<(io::PipeReader, io::PipeReader)> {
    let (reader, mut writer) = io::pipe()?;
    // Nobody reads yet: better an error than a wait without end.
    fcntl(writer.as_fd(), FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    writer.write_all(input)?;
    let left = reader.try_clone()?;
    Ok((reader, left))
}

/// Whether something is left in a pipe. An error says nothing, so it counts as a yes.
fn has_bytes(pipe: &mut io::PipeReader) -> bool {
    let waits_not = fcntl(pipe.as_fd(), FcntlArg::F_SETFL(OFlag::O_NONBLOCK));
    waits_not.is_err() || !matches!(pipe.read(&mut [0]), Ok(0))
}

#[derive(Debug)]
struct Running {
    child: Child,
    /// Its number, and its group's.
    pid: Pid,
    /// Its number may be another process's by now.
    reaped: bool,
}

impl Running {
    fn start(program: &Path, stdin: Stdio) -> io::Result<Self> {
        let child = Command::new(program)
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
            .env("LC_ALL", "C.UTF-8")
            .env("HOME", "/")
            .current_dir("/")
            .stdin(stdin)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .kill_on_drop(true)
            .spawn()?;
        let pid = child.id().and_then(|pid| i32::try_from(pid).ok());
        let pid = pid.ok_or_else(|| io::Error::other("it has no process ID"))?;
        Ok(Self { child, pid: Pid::from_raw(pid), reaped: false })
    }

    /// Leaves it unreaped.
    fn has_ended(&mut self) -> io::Result<bool> {
        let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        match waitid(Id::Pid(self.pid), flags) {
            Ok(status) => Ok(status != WaitStatus::StillAlive),
            Err(Errno::EINTR) => Ok(false),
            Err(errno) => {
                // Somebody else reaped it: the number is no longer ours.
                self.reaped = true;
                Err(errno.into())
            }
        }
    }

    fn kill_group(&self) {
        // It fails if nobody is left in it.
        let _gone = killpg(self.pid, Signal::SIGKILL);
    }

    /// `None`: it had not ended by itself.
    async fn reap(&mut self, in_time: bool) -> io::Result<Option<ExitStatus>> {
        let Ok(status) = timeout(REAP_LIMIT, self.child.wait()).await else { return Ok(None) };
        self.reaped = true;
        Ok(in_time.then_some(status?))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if !self.reaped {
            self.kill_group();
        }
    }
}

struct Reader<R> {
    stream: Option<R>,
    tail: Tail,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    fn new(stream: Option<R>, kept_bytes: usize) -> Self {
        Self { stream, tail: Tail::new(kept_bytes) }
    }

    fn is_open(&self) -> bool {
        self.stream.is_some()
    }

    async fn read(&mut self) {
        let Some(stream) = &mut self.stream else { return };
        let mut chunk = [0; 8192];
        match stream.read(&mut chunk).await {
            Ok(length @ 1..) => self.tail.push(&chunk[..length]),
            Ok(0) => (self.stream, self.tail.ends_early) = (None, false),
            Err(_) => self.stream = None,
        }
    }

    async fn drain(&mut self) {
        while self.is_open() {
            self.read().await;
        }
    }
}
