//! Rebuilds an unreadable state file from the VM's process and its launch file.

use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, UnixAddr, connect, getsockopt, socket, sockopt,
};

use super::process::ProcessHandle;
use super::{Files, StateFile, VmError};
use crate::host::clock;

/// Writes the state file of the process that listens on the VM's control socket. `None`: it has ended.
///
/// # Errors
/// [`VmError::Io`] if that cannot be told: a process that is starting has no socket yet.
pub(super) fn state_file(files: &Files) -> Result<Option<StateFile>, VmError> {
    let control = files.control_socket();
    let found = listener(&control).map_err(VmError::io("connecting to", &control))?;
    let Some(process) = found else { return Ok(None) };
    let started = files.read_process_launch()?;
    let launch = started.launch;
    let state = StateFile {
        name: launch.name,
        vm_id: launch.vm_id,
        generation: launch.generation,
        pid: process.pid(),
        start_time: process.start_time(),
        boot_id: clock::boot_id(),
        // HA may have been enabled since the launch. The reconciler releases a VM that has none.
        ha: true,
        memory_bytes: launch.spec.memory.0,
        uid: started.uid,
        cgroup: started.cgroup,
        migration_id: launch.incoming.map(|incoming| incoming.migration_id),
        program: String::new(),
    };
    files.write_state(&state)?;
    Ok(Some(state))
}

/// The process that listens on a Unix socket. Does not block.
fn listener(path: &Path) -> io::Result<Option<ProcessHandle>> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let client = socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
    match connect(client.as_raw_fd(), &UnixAddr::new(path)?) {
        Err(Errno::ECONNREFUSED) => return Ok(None),
        connected => connected?,
    }
    let pid = getsockopt(&client, sockopt::PeerCredentials)?.pid();
    ProcessHandle::open(u32::try_from(pid).map_err(io::Error::other)?).map(Some)
}
