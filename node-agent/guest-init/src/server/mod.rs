//! The node's requests, one on each vsock connection (`proto_guest::container`).

mod copy;
mod exec;

use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use nix::poll::PollFlags;
use nix::sys::socket::{self, AddressFamily, Backlog, Shutdown, SockFlag, SockType, VsockAddr};
use proto_guest::container::{PORT, Reply, Request};
use proto_guest::{FRAME_BYTES_MAX, Frame};

use crate::console::Context;
use crate::machine::Machine;
use crate::{container, sys};

const REQUESTS_MAX: usize = 256;
static REQUESTS: AtomicUsize = AtomicUsize::new(0);

pub(crate) fn start(machine: &'static Machine) -> io::Result<()> {
    let listen = || -> nix::Result<OwnedFd> {
        let listener =
            socket::socket(AddressFamily::Vsock, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
        // With any CID, the listener survives a migration.
        socket::bind(listener.as_raw_fd(), &VsockAddr::new(libc::VMADDR_CID_ANY, PORT))?;
        socket::listen(&listener, Backlog::new(64)?)?;
        Ok(listener)
    };
    let listener = listen().context("cannot listen on vsock")?;
    let serve = move || {
        loop {
            if accept(machine, &listener).is_err() {
                std::thread::sleep(Duration::from_millis(50));
            }
        }
    };
    sys::spawn(serve).map(drop)
}

/// Gives the last replies time to leave before the VM powers off.
pub(crate) fn wait_for_requests(limit: Duration) {
    sys::retry(limit, || (REQUESTS.load(Ordering::Relaxed) == 0).then_some(()));
}

fn accept(machine: &'static Machine, listener: &OwnedFd) -> io::Result<()> {
    let fd = socket::accept4(listener, SockFlag::SOCK_CLOEXEC)?;
    // A process in the container must not become root through a local connection.
    if socket::getpeername::<VsockAddr>(fd.as_raw_fd())?.cid() != libc::VMADDR_CID_HOST {
        return Ok(());
    }
    let is_admitted = REQUESTS.fetch_add(1, Ordering::Relaxed) < REQUESTS_MAX;
    let connection = Connection(fd.into());
    if !is_admitted {
        let cause = format!("the container serves {REQUESTS_MAX} requests already; end some");
        return connection.reply(&Reply::Failed { cause, not_found: false });
    }
    sys::spawn(move || connection.serve(machine)).map(drop)
}

/// A connection, counted in [`REQUESTS`].
#[derive(Debug)]
struct Connection(File);

impl Drop for Connection {
    fn drop(&mut self) {
        // This also wakes a thread that reads from a copy of the descriptor.
        let _ = socket::shutdown(self.0.as_raw_fd(), Shutdown::Both);
        REQUESTS.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Connection {
    fn reply(&self, reply: &Reply) -> io::Result<()> {
        Frame::message(reply)?.write(&self.0)
    }

    /// The event of the node closing the connection, also while unread data is left.
    fn closed(&self) -> (BorrowedFd<'_>, PollFlags) {
        (self.0.as_fd(), PollFlags::from_bits_retain(libc::POLLRDHUP))
    }

    fn serve(&self, machine: &Machine) {
        let Ok(Some(first)) = Frame::read(&self.0) else { return };
        let request =
            first.parse().context("unknown request; restart the container to update its init");
        let reply = request.and_then(|request| self.answer(machine, request));
        let _ = self.reply(&reply.unwrap_or_else(|error| Reply::Failed {
            cause: error.to_string(),
            not_found: error.kind() == io::ErrorKind::NotFound,
        }));
        // Closing first could make the node fail to send, before it has read the reply.
        sys::wait(&[self.closed()], Some(Duration::from_secs(5)));
    }

    /// Returns the last reply.
    fn answer(&self, machine: &Machine, request: Request) -> io::Result<Reply> {
        match request {
            Request::Status => return Ok(Reply::Status(sys::lock(&machine.status).clone())),
            Request::Exec(request) => return exec::run(machine, self, &request),
            Request::Resize(_) => return Err(io::Error::other("no terminal is open")),
            Request::Logs { tail_lines, offset, follow } => {
                self.send_log(machine, tail_lines, offset, follow)?;
            }
            Request::CopyOut { path } => container::with_files(machine, || {
                let mut archive = BufWriter::with_capacity(64 << 10, DataWriter(&self.0));
                copy::pack(Path::new(&path), &mut archive)?;
                archive.flush()
            })?,
            Request::CopyIn { path } => {
                let mut archive = DataReader { from: &self.0, data: Some(io::Cursor::default()) };
                let copied =
                    container::with_files(machine, || copy::unpack(&mut archive, Path::new(&path)));
                // The node may read the reply only after it has sent everything.
                let rest = io::copy(&mut archive, &mut io::sink());
                copied.and(rest)?;
            }
        }
        Ok(Reply::Done)
    }

    fn send_log(
        &self,
        machine: &Machine,
        tail_lines: Option<u64>,
        offset: Option<u64>,
        follow: bool,
    ) -> io::Result<()> {
        let log = &machine.log;
        if !machine.boot.application {
            return Err(io::Error::other("a system writes to its console; use `vm log`"));
        }
        sys::retry(Duration::from_secs(60), || log.is_open().then_some(()))
            .ok_or_else(|| io::Error::other("the container is starting; try again"))?;
        let start = offset.or_else(|| tail_lines.map(|lines| log.tail(lines))).unwrap_or(0);
        let kept = log.kept();
        let mut offset = start.max(kept.start).min(kept.end);
        // The offset that the node has counted to.
        let mut counted = None;
        loop {
            let (bytes, next) = log.read(offset);
            offset = next;
            // Deleted bytes are skipped before the reply, or a follower would ask for them again.
            if bytes.is_empty() && offset < kept.end {
                continue;
            }
            let first = next - bytes.len() as u64;
            if counted.replace(next) != Some(first) {
                self.reply(&Reply::LogOffset { offset: first })?;
            }
            DataWriter(&self.0).write_all(&bytes)?;
            let has_more =
                offset < kept.end || (follow && log.wait(offset, Duration::from_secs(2)));
            if !has_more || sys::wait(&[self.closed()], Some(Duration::ZERO))[0] {
                return Ok(());
            }
        }
    }
}

/// Sends bytes as [`Frame::Data`].
#[derive(Debug)]
struct DataWriter<'a>(&'a File);

impl Write for DataWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = bytes.len().min(FRAME_BYTES_MAX);
        Frame::Data(bytes[..length].into()).write(self.0).map(|()| length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads [`Frame::Data`] up to [`Frame::End`].
#[derive(Debug)]
struct DataReader<'a> {
    from: &'a File,
    /// `None` after the end.
    data: Option<io::Cursor<Vec<u8>>>,
}

impl Read for DataReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(data) = &mut self.data {
            let length = data.read(buffer)?;
            if length > 0 || buffer.is_empty() {
                return Ok(length);
            }
            self.data = match Frame::read(self.from)? {
                Some(Frame::Data(bytes)) => Some(io::Cursor::new(bytes)),
                Some(Frame::End) => None,
                _ => return Err(io::Error::other("the archive is cut off")),
            };
        }
        Ok(0)
    }
}
