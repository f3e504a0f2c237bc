//! Runs a command from async code, and kills its process group afterwards. A process that has left
//! the group (setsid(2)) is neither killed nor waited for.

use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::{ChildStderr, ChildStdout};
use tokio::time::timeout;

use crate::{Child, Tail};

/// How long output is still read after the program ended and its group was killed: what is there is
/// read at once, so only a process that left the group can take this long.
const DRAIN_LIMIT: Duration = Duration::from_millis(200);
/// How long a killed program may take to be gone; one that hangs in the kernel is reaped later.
const REAP_LIMIT: Duration = Duration::from_secs(1);
/// The default capacity of a pipe (pipe(7)).
const PIPE_BYTES: usize = 64 << 10;

/// What became of a run.
#[derive(Debug)]
pub struct Output {
    /// `None`: its time was over, and it was killed.
    pub status: Option<ExitStatus>,
    /// It did not read all of its input.
    pub unread: bool,
    pub stdout: Tail,
    pub stderr: Tail,
}

/// Runs `command` with `input`, and keeps the last `kept_bytes` of each output. Dropping the future
/// kills the program. Takes up to 1.2 s more than `limit` if the program does not end when killed.
///
/// # Errors
/// The program could not be started or watched, or no pipe can hold `input`.
pub async fn run(
    mut command: Command,
    input: &[u8],
    limit: Duration,
    kept_bytes: usize,
) -> io::Result<Output> {
    let (stdin, mut left) = pipe_holding(input)?;
    command.stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = Child::spawn_group(command)?;
    child.reaps_in_background = true;
    let stdout = child.stdout.take().map(ChildStdout::from_std).transpose()?;
    let stderr = child.stderr.take().map(ChildStderr::from_std).transpose()?;
    let mut stdout = Reader::new(stdout, kept_bytes);
    let mut stderr = Reader::new(stderr, kept_bytes);
    let in_time = {
        let mut exited = std::pin::pin!(timeout(limit, child.exited()));
        loop {
            // In random order: a program that prints without end starves no arm.
            tokio::select! {
                result = &mut exited => break result.ok().transpose()?.is_some(),
                () = stdout.read(), if stdout.is_open() => {}
                () = stderr.read(), if stderr.is_open() => {}
            }
        }
    };
    child.kill();
    let drained = async { tokio::join!(stdout.drain(), stderr.drain()) };
    // The rest is lost if it comes later: whoever holds the pipe is not the program.
    let _late = timeout(DRAIN_LIMIT, drained).await;
    if !in_time {
        let _hung = timeout(REAP_LIMIT, child.exited()).await;
    }
    let status = child.wait_timeout(Duration::ZERO)?.filter(|_| in_time);
    let unread = has_bytes(&mut left);
    Ok(Output { status, unread, stdout: stdout.tail, stderr: stderr.tail })
}

/// A pipe's end to read `input` and then its end from, twice: for the program, and to see
/// afterwards what it left. As we hold one, nobody is ever sent SIGPIPE or told EPIPE.
fn pipe_holding(input: &[u8]) -> io::Result<(io::PipeReader, io::PipeReader)> {
    let (reader, mut writer) = io::pipe()?;
    // Nobody reads yet: better an error than a wait without end.
    fcntl(writer.as_fd(), FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    if input.len() > PIPE_BYTES {
        let size = i32::try_from(input.len()).map_err(io::Error::other)?;
        fcntl(writer.as_fd(), FcntlArg::F_SETPIPE_SZ(size))?;
    }
    writer.write_all(input)?;
    let left = reader.try_clone()?;
    Ok((reader, left))
}

/// Whether something is left in a pipe. An error says nothing, so it counts as a yes.
fn has_bytes(pipe: &mut io::PipeReader) -> bool {
    let waits_not = fcntl(pipe.as_fd(), FcntlArg::F_SETFL(OFlag::O_NONBLOCK));
    waits_not.is_err() || !matches!(pipe.read(&mut [0]), Ok(0))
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
