//! What a program keeps of the agent's rights and descriptors.

use std::io;
use std::os::fd::RawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::errno::Errno;
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use nix::unistd::geteuid;

/// The user and group `nobody`.
pub const NOBODY: u32 = 65_534;

/// Settings of a [`Command`].
pub trait Confine {
    /// Runs in `/`, and as this user and group if the agent is root.
    fn unprivileged(&mut self, id: u32) -> &mut Self;

    /// The kernel kills the program when the thread that started it ends.
    fn die_with_thread(&mut self) -> &mut Self;

    /// Passes a descriptor under its own number. It must stay open until the program has started.
    fn inherit(&mut self, descriptor: RawFd) -> &mut Self;
}

impl Confine for Command {
    fn unprivileged(&mut self, id: u32) -> &mut Self {
        if geteuid().is_root() {
            self.uid(id).gid(id);
        }
        self.current_dir("/")
    }

    fn die_with_thread(&mut self) -> &mut Self {
        let set = || set_pdeathsig(Signal::SIGKILL).map_err(io::Error::from);
        // SAFETY: the closure makes one system call and allocates nothing, so it may run after fork.
        unsafe { self.pre_exec(set) }
    }

    fn inherit(&mut self, descriptor: RawFd) -> &mut Self {
        let set = move || -> io::Result<()> {
            // SAFETY: F_SETFD takes no pointer.
            Errno::result(unsafe { libc::fcntl(descriptor, libc::F_SETFD, 0) })?;
            Ok(())
        };
        // SAFETY: the closure makes one system call and allocates nothing, so it may run after fork.
        unsafe { self.pre_exec(set) }
    }
}
