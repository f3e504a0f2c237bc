//! Has a VM's process keep its disks as of one instant, and exchanges the disks' versions with it at a start and a stop.

use std::fs::{self, File};
use std::io::{self, Read};
use std::ops::Range;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use proto::Name;
use proto::v1::{BeginBackupRequest, BeginBackupResponse};
use tokio::io::AsyncReadExt;
use vm_process::{SavedVersions, handover, map_backup, read_backup, release_backup};

use super::{Launch, Supervisor, VmError};

/// Reads that can be under way at once.
const READERS: usize = 4;
/// For flushing the disks and freezing the guest's file systems.
const BEGIN_LIMIT: Duration = Duration::from_secs(300);
const READ_LIMIT: Duration = Duration::from_secs(300);
const ANSWER_MAX_BYTES: usize = 256 << 20;
const VERSIONS_MAX_BYTES: u64 = 900 << 10;

/// Reads the disks as they were at the instant. Dropping it ends the instant.
#[derive(Debug)]
pub struct BackupReader {
    sockets: Vec<Mutex<UnixStream>>,
    turn: AtomicUsize,
    /// False for a process of release 0.2.0, which can only read.
    tracks_segments: bool,
    /// A socket gives the reason for its end only once.
    first_failure: OnceLock<String>,
}

impl BackupReader {
    fn new(sockets: Vec<Mutex<UnixStream>>, tracks_segments: bool) -> Self {
        Self { sockets, turn: AtomicUsize::new(0), tracks_segments, first_failure: OnceLock::new() }
    }

    /// Blocks.
    pub fn read_at(&self, disk: usize, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.ask(|socket| read_backup(socket, disk, offset, buffer))
    }

    /// See [`map_backup`]. Blocks.
    pub fn map(&self, disk: usize, data: &mut [bool]) -> io::Result<()> {
        if self.tracks_segments {
            return self.ask(|socket| map_backup(socket, disk, data));
        }
        data.fill(true);
        Ok(())
    }

    /// Blocks. A failure ends the instant, which [`BackupEnd`] reports.
    pub fn release(&self, disk: usize, segments: Range<u64>) {
        if self.tracks_segments {
            let _ = self.ask(|socket| release_backup(socket, disk, segments));
        }
    }

    fn ask(&self, request: impl FnOnce(&UnixStream) -> io::Result<()>) -> io::Result<()> {
        let socket = self.socket();
        request(&socket).map_err(|error| {
            let reason = self.first_failure.get_or_init(|| error.to_string());
            io::Error::new(error.kind(), reason.as_str())
        })
    }

    fn socket(&self) -> MutexGuard<'_, UnixStream> {
        let free = self.sockets.iter().find_map(|socket| socket.try_lock().ok());
        free.unwrap_or_else(|| {
            let turn = self.turn.fetch_add(1, Ordering::Relaxed) % self.sockets.len();
            self.sockets[turn].lock().unwrap_or_else(PoisonError::into_inner)
        })
    }
}

/// A socket on which nothing is requested, so that it tells when the instant ends.
#[derive(Debug)]
pub struct BackupEnd(tokio::net::UnixStream);

impl BackupEnd {
    pub async fn reason(self) -> String {
        let mut answer = Vec::new();
        let _ = self.0.take(4096).read_to_end(&mut answer).await;
        match answer.split_first() {
            Some((_, reason)) => String::from_utf8_lossy(reason).into_owned(),
            None => "the VM was stopped".to_owned(),
        }
    }
}

/// The agent's end, then the process's.
fn socket_pair() -> io::Result<(UnixStream, UnixStream)> {
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_read_timeout(Some(READ_LIMIT))?;
    Ok((ours, theirs))
}

impl Supervisor {
    /// Whether the VM's process is recent enough for [`Self::begin_backup`].
    pub fn serves_backups(&self, vm: &Name) -> bool {
        self.files(vm).backup_socket().exists()
    }

    /// See `BeginBackup`. The caller holds the VM's lock for copies.
    pub async fn begin_backup(
        &self,
        vm: &Name,
        request: BeginBackupRequest,
        scratch: File,
    ) -> Result<(BeginBackupResponse, BackupReader, BackupEnd), VmError> {
        let live = self.live(vm)?;
        let path = live.files.backup_socket();
        let connect = || -> io::Result<(Vec<Mutex<UnixStream>>, BackupEnd)> {
            let (watched, theirs) = socket_pair()?;
            let (mut ours, mut sent) = (Vec::new(), vec![theirs]);
            for _ in 0..READERS {
                let (reader, theirs) = socket_pair()?;
                ours.push(Mutex::new(reader));
                sent.push(theirs);
            }
            let mut files: Vec<RawFd> = vec![scratch.as_raw_fd()];
            files.extend(sent.iter().map(AsRawFd::as_raw_fd));
            handover::send(&path, &files)?;
            watched.set_nonblocking(true)?;
            Ok((ours, BackupEnd(tokio::net::UnixStream::from_std(watched)?)))
        };
        let (sockets, end) = connect().map_err(VmError::io("sending files to", &path))?;
        drop(scratch);
        let mut client = live.own_client().max_decoding_message_size(ANSWER_MAX_BYTES);
        let begun = client.begin_backup(request);
        let response = live.answer("beginning its backup", BEGIN_LIMIT, begun).await?;
        let reader = BackupReader::new(sockets, response.tracks_segments);
        Ok((response, reader, end))
    }

    /// The versions that the VM's last process left at a clean stop, and its launch. They are given out only once.
    pub fn take_versions(&self, vm: &Name) -> Option<(SavedVersions, Launch)> {
        if self.is_busy(vm) {
            return None;
        }
        let (files, mut text) = (self.files(vm), Vec::new());
        let path = files.versions_at_stop();
        File::open(&path).ok()?.take(VERSIONS_MAX_BYTES).read_to_end(&mut text).ok()?;
        fs::remove_file(&path).ok()?;
        Some((serde_json::from_slice(&text).ok()?, files.read_launch().ok()?))
    }

    /// Leaves versions for the process that is started next.
    pub fn give_versions(&self, vm: &Name, saved: &SavedVersions) -> Result<(), VmError> {
        self.files(vm).write_versions(saved)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn every_request_after_the_end_gives_its_reason() {
        let (ours, mut theirs) = socket_pair().unwrap();
        theirs.write_all(b"\x01the lease expired").unwrap();
        drop(theirs);
        let reader = BackupReader::new(vec![Mutex::new(ours)], true);
        reader.release(0, 0..1);
        let error = reader.read_at(0, 0, &mut [0; 512]).unwrap_err();
        assert_eq!(error.to_string(), "the lease expired");
    }
}
