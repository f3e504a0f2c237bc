//! Serves the VM's disks as they were at one instant, for a backup.
//!
//! Invariant: the instant ends when the agent closes one of its sockets, also by dying. Nothing here makes the guest
//! wait for the agent.

mod saved;
mod wire;

use std::fs::File;
use std::io;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{SystemTime, UNIX_EPOCH};

use proto_internal::v1::{BeginBackupRequest, BeginBackupResponse, CapturedImage};
use tonic::Status;
use vmm_core::gate::WriteGate;
use vmm_core::machine::VARIABLES_IMAGE;
use vmm_core::threads::{self, Kind};
use vmm_core::virtio::{Capture, Scratch};

pub(crate) use self::saved::VersionFiles;
pub use self::saved::{SavedDisk, SavedVersions};
use self::wire::{ALLOCATED, CHANGED, Verb};
pub use self::wire::{map_backup, read_backup, release_backup};
use super::control::{Control, internal};
use super::handover;

/// The process's one backup, if there is one.
#[derive(Debug, Default)]
pub(crate) struct Backup(Mutex<Weak<Session>>);

#[derive(Debug)]
struct Session {
    scratch: Arc<Scratch>,
    captures: Vec<Arc<Capture>>,
    sockets: Vec<UnixStream>,
    gate: WriteGate,
}

impl Backup {
    fn lock(&self) -> MutexGuard<'_, Weak<Session>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fails the backup, if there is one. Does not wait.
    pub(crate) fn abort(&self, reason: &str) {
        let session = self.lock().upgrade();
        if let Some(session) = session {
            session.end(reason);
        }
    }
}

impl Session {
    /// Wakes all threads. Returns the first reason that was given.
    fn end(&self, reason: &str) -> &str {
        let reason = self.scratch.fail(reason);
        for socket in &self.sockets {
            let _ = socket.shutdown(Shutdown::Read);
        }
        reason
    }

    fn serve(&self, socket: &UnixStream) {
        let mut buffer = Vec::new();
        let error = loop {
            if let Err(error) = self.answer(socket, &mut buffer) {
                break error;
            }
        };
        wire::send_failure(socket, self.end(&error.to_string()));
        self.scratch.release();
    }

    fn answer(&self, socket: &UnixStream, buffer: &mut Vec<u8>) -> io::Result<()> {
        let (verb, disk, offset, length) = wire::receive_request(socket)?;
        let capture = self.captures.get(disk).ok_or(io::ErrorKind::NotFound)?;
        buffer.resize(1 + length, 0);
        let segments = offset..offset.saturating_add(length as u64);
        match verb {
            Verb::Read => capture.read_at(offset, &mut buffer[1..])?,
            Verb::Map => {
                buffer.fill(ALLOCATED);
                for (flags, (allocated, changed)) in
                    buffer[1..].iter_mut().zip(capture.map(segments)?)
                {
                    *flags = u8::from(allocated) * ALLOCATED + u8::from(changed) * CHANGED;
                }
            }
            Verb::Release => {
                capture.release(segments);
                buffer.fill(0);
            }
        }
        // After the read: once the gate is closed, another node may write to the disk.
        self.gate.check().map_err(io::Error::other)?;
        wire::send_data(socket, buffer)
    }
}

impl Control {
    /// See `BeginBackup`.
    pub(crate) fn begin_backup(
        &self,
        request: &BeginBackupRequest,
    ) -> Result<BeginBackupResponse, Status> {
        let mut files = handover::receive(&self.arrivals.backup).into_iter();
        let scratch = files.next().ok_or_else(|| {
            Status::failed_precondition("the VM process did not receive the backup's files")
        })?;
        let scratch = Scratch::new(File::from(scratch)).map_err(|error| internal(&error))?;
        let sockets = files.map(UnixStream::from).collect();
        let record = self.begin_capturing()?;
        let captured = self.capture(request, Arc::new(scratch), sockets);
        self.end_copying(record);
        let (session, response) = captured?;
        for number in 0..session.sockets.len() {
            let own = Arc::clone(&session);
            let serve = move || own.serve(&own.sockets[number]);
            if let Err(error) = threads::spawn(Kind::Helper, "backup", serve) {
                session.end("a thread could not be started");
                return Err(internal(&error));
            }
        }
        Ok(response)
    }

    /// Leaves the VM frozen and paused, until the copying ends.
    fn capture(
        &self,
        request: &BeginBackupRequest,
        scratch: Arc<Scratch>,
        sockets: Vec<UnixStream>,
    ) -> Result<(Arc<Session>, BeginBackupResponse), Status> {
        let images = self.machine.images();
        let find = |path: &String| {
            let found = images.iter().find(|(_, image)| image.path() == Path::new(path));
            found.ok_or_else(|| Status::not_found(format!("the VM has no disk {path}")))
        };
        let wanted = request.paths.iter().map(find).collect::<Result<Vec<_>, Status>>()?;
        let frozen = self.freeze()?;
        self.hold()?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let at_unix_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        let (mut captures, mut images) = (Vec::new(), Vec::new());
        for (position, (number, image)) in (0_u64..).zip(wanted) {
            let version = request.version.saturating_add(position);
            let all_changed = request.full || *number >= VARIABLES_IMAGE;
            let (capture, versions) = Capture::begin(image, &scratch, version, all_changed);
            let versions = versions.encode(usize::MAX);
            images.push(CapturedImage { size_bytes: capture.size_bytes(), versions });
            captures.push(capture);
        }
        let session = Arc::new(Session { scratch, captures, sockets, gate: self.gate.clone() });
        self.backup.abort("another backup of the VM has begun");
        *self.backup.lock() = Arc::downgrade(&session);
        Ok((session, BeginBackupResponse { at_unix_ms, frozen, images, tracks_segments: true }))
    }
}
