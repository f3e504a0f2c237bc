//! `holdfast-helper`: process 1 of the helper VM. It unpacks archives onto disks, and reads files from
//! the disks of a backup. [`proto_guest::helper`] is its protocol.
//!
//! All input is untrusted, and may take this VM over. The checks here exist to give clear errors; the VM
//! is the security boundary.

mod archive;
mod browse;
mod failure;
mod process;
mod system;
mod tree;
mod unpack;

#[cfg(test)]
#[allow(dead_code, unreachable_pub, reason = "it is the interface of another crate")]
#[path = "../../../tests/src/skip.rs"]
mod skip;

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use nix::sys::socket::{self, AddressFamily, Backlog, SockFlag, SockType, VsockAddr};
use proto_guest::Frame;
use proto_guest::helper::{PORT, Reply, Request};

use crate::failure::{Context, Failure, Result};

/// An agent that has not attached by then has ended during the boot.
const ATTACH_LIMIT: Duration = Duration::from_secs(300);

static ATTACHED: AtomicBool = AtomicBool::new(false);

fn main() -> ExitCode {
    if std::process::id() != 1 {
        eprintln!("holdfast-helper runs only as process 1 of Holdfast's helper VM");
        return ExitCode::from(2);
    }
    std::panic::set_hook(Box::new(|panic| log(panic.to_string().replace('\n', " "))));
    if let Err(failure) = system::prepare().and_then(|()| listen()) {
        log(failure);
    }
    system::power_off();
    ExitCode::FAILURE
}

/// The node shows lines with this prefix if the helper fails.
fn log(message: impl std::fmt::Display) {
    eprintln!("holdfast-helper: {message}");
}

fn listen() -> Result<()> {
    let flags = SockFlag::SOCK_CLOEXEC;
    let listener = socket::socket(AddressFamily::Vsock, SockType::Stream, flags, None)
        .context("cannot open a vsock socket")?;
    socket::bind(listener.as_raw_fd(), &VsockAddr::new(libc::VMADDR_CID_ANY, PORT))
        .and_then(|()| socket::listen(&listener, Backlog::MAXCONN))
        .context("cannot listen on vsock")?;
    thread::spawn(|| {
        thread::sleep(ATTACH_LIMIT);
        if !ATTACHED.load(Ordering::Relaxed) {
            system::power_off();
        }
    });
    loop {
        let accepted = match socket::accept4(&listener, flags) {
            Err(nix::Error::ECONNABORTED | nix::Error::EINTR) => continue,
            other => other.context("cannot accept a connection")?,
        };
        let connection = File::from(accepted);
        thread::spawn(move || serve(&connection));
    }
}

fn serve(mut connection: &File) {
    let Ok(Some(frame)) = Frame::read(connection) else { return };
    let answered = frame.parse().context("unknown request").and_then(|request| {
        let last = answer(request, connection)?;
        send(connection, &last)
    });
    if let Err(Failure { kind, cause }) = answered {
        // The node may have closed the connection.
        let _ = send(connection, &Reply::Failed { kind, cause });
    }
    // Closing first could reset the connection before the node has read the last reply.
    let _ = io::copy(&mut connection, &mut io::sink());
}

/// Returns the last reply.
fn answer(request: Request, mut connection: &File) -> Result<Reply> {
    match request {
        Request::Attach => {
            ATTACHED.store(true, Ordering::Relaxed);
            let _ = send(connection, &Reply::Done);
            let _ = io::copy(&mut connection, &mut io::sink());
            system::power_off();
        }
        Request::Inspect { archive } => return unpack::inspect(archive),
        Request::Unpack(request) => unpack::run(&request, connection)?,
        Request::Volumes => return Ok(Reply::Volumes { volumes: browse::volumes()? }),
        Request::List { volume, path } => {
            browse::list(&browse::mount(&volume)?, &path, connection)?
        }
        Request::Read { volume, path } => {
            browse::read(&browse::mount(&volume)?, &path, connection)?
        }
    }
    Ok(Reply::Done)
}

fn send(connection: impl Write, reply: &Reply) -> Result<()> {
    Frame::message(reply).and_then(|frame| frame.write(connection)).context("cannot reply")
}
