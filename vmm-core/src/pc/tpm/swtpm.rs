//! The swtpm process that executes a TPM's commands, and its control protocol (`tpm_ioctl.h`).
//!
//! swtpm keeps its state in a file in memory and never sees the VM's storage. It exits when its
//! sockets are closed.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::crb::BUFFER_BYTES;
use super::file::BLOB_MAX;

const INIT: u32 = 2;
const GET_STATEBLOB: u32 = 12;
const SET_STATEBLOB: u32 = 13;
const STOP: u32 = 14;
const SET_BUFFERSIZE: u32 = 17;
/// Flag of [`INIT`]: use the volatile state that was set only once.
const DELETE_VOLATILE: u32 = 1;

/// Generating an RSA key can take many seconds on a busy host.
const REPLY_LIMIT: Duration = Duration::from_secs(120);

/// The parts of a TPM's state.
#[derive(Debug, Clone, Copy)]
pub(super) enum Blob {
    /// Seeds, persistent keys and NV indices.
    Permanent = 1,
    /// What a power cut loses: PCRs, sessions and loaded keys.
    Volatile = 2,
}

/// A running swtpm.
#[derive(Debug)]
pub struct Swtpm {
    // Files, because device threads may read and write, but not call send or recv.
    control: File,
    data: File,
    /// An exchange failed, so the next reply could be a late one to the previous request.
    is_lost: bool,
    _process: Child,
}

impl Swtpm {
    /// Starts `swtpm` from the system's directories. `confine` may restrict the process.
    ///
    /// # Errors
    /// swtpm is not installed, or does not answer.
    pub fn start(confine: impl FnOnce(&mut Command)) -> io::Result<Self> {
        let ((control, their_control), (data, their_data)) = (socket_pair()?, socket_pair()?);
        // SAFETY: the name is a C string.
        let state = unsafe { libc::memfd_create(c"tpm".as_ptr(), libc::MFD_CLOEXEC) };
        if state < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor is new, and has no other owner.
        let state = unsafe { OwnedFd::from_raw_fd(state) };
        let inherited = [state.as_raw_fd(), their_control.as_raw_fd(), their_data.as_raw_fd()];
        let mut command = Command::new("swtpm");
        command
            .env_clear()
            .env("PATH", "/usr/local/bin:/usr/bin")
            .args(["socket", "--tpm2", "--terminate"])
            .args(["--tpmstate", &format!("backend-uri=file:///proc/self/fd/{}", inherited[0])])
            .args(["--ctrl", &format!("type=unixio,clientfd={}", inherited[1])])
            .args(["--fd", &inherited[2].to_string()])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let inherit = move || {
            for fd in inherited {
                // SAFETY: the call changes only a flag of a descriptor that is open.
                if unsafe { libc::fcntl(fd, libc::F_SETFD, 0) } < 0 {
                    return Err(io::Error::last_os_error());
                }
            }
            Ok(())
        };
        // SAFETY: the closure calls only fcntl, which is async-signal-safe.
        unsafe { command.pre_exec(inherit) };
        confine(&mut command);
        let mut swtpm = Self { control, data, is_lost: false, _process: command.spawn()? };
        drop((their_control, their_data));
        swtpm.request::<3>(&[SET_BUFFERSIZE, BUFFER_BYTES], &[])?;
        Ok(swtpm)
    }

    /// Executes a TPM command, whose header states its length.
    pub(super) fn execute(&mut self, command: &[u8]) -> io::Result<Vec<u8>> {
        self.exchange(|swtpm| {
            swtpm.data.write_all(command)?;
            let mut header = [0; 6];
            swtpm.data.read_exact(&mut header)?;
            let [_, _, length @ ..] = header;
            let length = u32::from_be_bytes(length);
            if !(10..=BUFFER_BYTES).contains(&length) {
                return Err(io::ErrorKind::InvalidData.into());
            }
            let mut response = header.to_vec();
            response.resize(length as usize, 0);
            swtpm.data.read_exact(&mut response[header.len()..])?;
            Ok(response)
        })
    }

    pub(super) fn get(&mut self, blob: Blob) -> io::Result<Vec<u8>> {
        let [_flags, _total, length] = self.request(&[GET_STATEBLOB, 0, blob as u32, 0], &[])?;
        self.exchange(|swtpm| {
            if length as usize > BLOB_MAX {
                return Err(io::ErrorKind::InvalidData.into());
            }
            let mut content = vec![0; length as usize];
            swtpm.control.read_exact(&mut content)?;
            Ok(content)
        })
    }

    /// Powers the TPM off and on, and replaces the given parts of its state in between.
    pub(super) fn restart(&mut self, state: &[(Blob, &[u8])]) -> io::Result<()> {
        self.request::<0>(&[STOP], &[])?;
        for (blob, content) in state.iter().filter(|(_, content)| !content.is_empty()) {
            let length = u32::try_from(content.len()).map_err(io::Error::other)?;
            self.request::<0>(&[SET_STATEBLOB, 0, *blob as u32, length], content)?;
        }
        self.request::<0>(&[INIT, DELETE_VOLATILE], &[]).map(drop)
    }

    /// Sends a control request, and returns the `N` words that follow the result code.
    fn request<const N: usize>(&mut self, words: &[u32], payload: &[u8]) -> io::Result<[u32; N]> {
        let mut message: Vec<u8> = words.iter().flat_map(|word| word.to_be_bytes()).collect();
        message.extend_from_slice(payload);
        self.exchange(|swtpm| {
            swtpm.control.write_all(&message)?;
            let mut next = || {
                let mut word = [0; 4];
                swtpm.control.read_exact(&mut word).map(|()| u32::from_be_bytes(word))
            };
            let result = next()?;
            if result != 0 {
                return Err(io::Error::other(format!(
                    "error {result:#x} for request {}",
                    words[0]
                )));
            }
            let mut reply = [0; N];
            for word in &mut reply {
                *word = next()?;
            }
            Ok(reply)
        })
    }

    fn exchange<T>(&mut self, talk: impl FnOnce(&mut Self) -> io::Result<T>) -> io::Result<T> {
        if self.is_lost {
            return Err(io::Error::other("swtpm failed earlier: stop the VM and start it again"));
        }
        talk(self).map_err(|error| {
            self.is_lost = true;
            io::Error::other(format!("swtpm failed: {error}"))
        })
    }
}

/// Our end, with time limits, and swtpm's.
fn socket_pair() -> io::Result<(File, UnixStream)> {
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_read_timeout(Some(REPLY_LIMIT))?;
    ours.set_write_timeout(Some(REPLY_LIMIT))?;
    Ok((OwnedFd::from(ours).into(), theirs))
}
