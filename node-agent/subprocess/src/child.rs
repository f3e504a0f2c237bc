//! A running program.
//!
//! Invariant: no signal reaches a process that reuses the program's ID. Signals go through a pidfd,
//! and a process group is killed only before its leader is reaped.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::process::CommandExt;
use std::process::{ChildStderr, ChildStdin, ChildStdout, Command, ExitStatus};
use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::waitpid;
use nix::unistd::Pid;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::wait_readable;

/// A running program. Dropping it kills the program and waits for its end.
#[derive(Debug)]
pub struct Child {
    pub stdin: Option<ChildStdin>,
    pub stdout: Option<ChildStdout>,
    pub stderr: Option<ChildStderr>,
    process: std::process::Child,
    pidfd: PidFd,
    leads_group: bool,
    is_reaped: bool,
    /// Dropping it does not wait: a killed program can hang in the kernel.
    pub(crate) reaps_in_background: bool,
}

/// Sends signals to one process, from any thread.
#[derive(Debug, Clone)]
pub struct PidFd(Arc<OwnedFd>);

impl PidFd {
    fn open(pid: u32) -> io::Result<Self> {
        // SAFETY: pidfd_open takes no pointer.
        let number = Errno::result(unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0_u32) })?;
        let number = RawFd::try_from(number).map_err(io::Error::other)?;
        // SAFETY: the descriptor is new, and nothing else owns it.
        Ok(Self(Arc::new(unsafe { OwnedFd::from_raw_fd(number) })))
    }

    /// Returns false if the process is gone.
    pub fn signal(&self, signal: Signal) -> bool {
        let (pidfd, signal) = (self.0.as_raw_fd(), signal as libc::c_int);
        let info = std::ptr::null::<libc::siginfo_t>();
        // SAFETY: the descriptor is open, and `info` may be null.
        unsafe { libc::syscall(libc::SYS_pidfd_send_signal, pidfd, signal, info, 0_u32) == 0 }
    }
}

impl Child {
    /// Consumes the command, which closes the pipe ends that it holds for the program.
    pub fn spawn(mut command: Command) -> io::Result<Self> {
        let mut process = command.spawn()?;
        let pidfd = match PidFd::open(process.id()) {
            Ok(pidfd) => pidfd,
            Err(error) => {
                let _ = process.kill();
                let _ = process.wait();
                return Err(error);
            }
        };
        Ok(Self {
            stdin: process.stdin.take(),
            stdout: process.stdout.take(),
            stderr: process.stderr.take(),
            process,
            pidfd,
            leads_group: false,
            is_reaped: false,
            reaps_in_background: false,
        })
    }

    /// Starts the program in a new process group, all of which [`Self::kill`] ends.
    pub(crate) fn spawn_group(mut command: Command) -> io::Result<Self> {
        command.process_group(0);
        let mut child = Self::spawn(command)?;
        child.leads_group = true;
        Ok(child)
    }

    pub fn pid(&self) -> Pid {
        Pid::from_raw(self.process.id().cast_signed())
    }

    pub fn pidfd(&self) -> PidFd {
        self.pidfd.clone()
    }

    /// The agent is protected from the OOM killer, and a program inherits that. Best effort.
    pub fn set_oom_score_adj(&self, score: i16) {
        let _ = std::fs::write(format!("/proc/{}/oom_score_adj", self.pid()), score.to_string());
    }

    /// Closes the program's input, and blocks until it ends. Further calls return the same status.
    pub fn wait(&mut self) -> io::Result<ExitStatus> {
        self.stdin = None;
        self.is_reaped = true;
        self.process.wait()
    }

    /// `None`: the program still runs.
    pub(crate) fn wait_timeout(&mut self, limit: Duration) -> io::Result<Option<ExitStatus>> {
        if wait_readable(&self.pidfd.0, limit)? { self.wait().map(Some) } else { Ok(None) }
    }

    /// Completes when the program has ended, and leaves it unreaped.
    pub(crate) async fn exited(&self) -> io::Result<()> {
        let pidfd = self.pidfd.0.try_clone()?;
        // SAFETY: the `AsyncFd` owns the descriptor, which stays open and is never replaced.
        let pidfd = unsafe { AsyncFd::register_with_interest(pidfd, Interest::READABLE) }?;
        pidfd.readable().await.map(drop)
    }

    pub(crate) fn kill(&self) {
        if self.leads_group && !self.is_reaped {
            let _ = killpg(self.pid(), Signal::SIGKILL);
        }
        self.pidfd.signal(Signal::SIGKILL);
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        if self.is_reaped {
            return;
        }
        self.kill();
        let pid = self.pid();
        let reap = move || while waitpid(pid, None) == Err(Errno::EINTR) {};
        if self.reaps_in_background {
            // Without the thread, only a zombie remains.
            let _ = std::thread::Builder::new().name("reaper".to_owned()).spawn(reap);
        } else {
            reap();
        }
    }
}
