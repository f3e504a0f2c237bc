//! The start's conversation with the agent, on descriptor 0: "go" in, one line of JSON out.
//!
//! For a VM with NICs, the message with "go" also carries the descriptors of all taps and a second
//! line, which gives each tap's number of queues and guest MTU.

use std::fs::File;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;

use nix::sys::socket::MsgFlags;

use super::handover::{receive_message, send_message};
use super::launch::Startup;
use super::tap::TapFiles;

/// The most descriptors that one message can carry (unix(7)). A VM's taps have at most 64.
const SCM_MAX_FD: usize = 253;

/// What the agent says when it has written down that the process exists.
pub const GO: &str = concat!("go ", env!("CARGO_PKG_VERSION"), "\n");

/// Tells a new VM process to begin, and hands over the taps of its NICs, in order. The caller's
/// descriptors are closed, so the taps disappear when the process ends.
///
/// # Errors
/// The system's: the process has ended.
pub fn send_go(channel: &UnixStream, taps: Vec<TapFiles>) -> io::Result<()> {
    let mut text = GO.to_owned();
    if !taps.is_empty() {
        let layout: Vec<_> = taps.iter().map(|tap| (tap.queues.len(), tap.guest_mtu)).collect();
        text.push_str(&serde_json::to_string(&layout)?);
        text.push('\n');
    }
    let queues = taps.iter().flat_map(|tap| &tap.queues);
    let files: Vec<RawFd> = queues.map(AsRawFd::as_raw_fd).collect();
    send_message(channel.as_raw_fd(), text.as_bytes(), &files)
}

/// Groups the descriptors by tap, as the line after "go" describes them.
fn group_taps(layout: &str, files: Vec<OwnedFd>) -> io::Result<Vec<TapFiles>> {
    let layout: Vec<(usize, Option<u16>)> =
        if layout.is_empty() { Vec::new() } else { serde_json::from_str(layout)? };
    let (expected, received) =
        (layout.iter().map(|(queues, _)| queues).sum::<usize>(), files.len());
    if received != expected {
        return Err(io::Error::other(format!(
            "received {received} of {expected} tap descriptors from the agent: check its limit of open files"
        )));
    }
    let mut files = files.into_iter().map(File::from);
    let taps = layout.into_iter().map(|(queues, guest_mtu)| TapFiles {
        queues: files.by_ref().take(queues).collect(),
        guest_mtu,
    });
    Ok(taps.collect())
}

/// The connection to the agent that started this process; closed when the start is over.
#[derive(Debug)]
pub(super) struct StartupChannel(UnixStream);

impl StartupChannel {
    /// Takes descriptor 0 and puts /dev/null there.
    pub(super) fn take() -> io::Result<Self> {
        let stream = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        nix::unistd::dup2_stdin(File::open("/dev/null")?)?;
        // Anything but a socket (a terminal, say) fails here: this command is not for people.
        stream.peer_addr().map_err(|error| {
            io::Error::new(error.kind(), "only the node agent starts this; see --help")
        })?;
        Ok(Self(stream))
    }

    /// Waits until the agent has written down that this process exists. What follows fits together only if both are of
    /// one version. Returns the taps that the agent handed over.
    pub(super) fn wait_for_go(&self) -> io::Result<Vec<TapFiles>> {
        let mut data = [0; 4096];
        let (length, files) =
            receive_message::<SCM_MAX_FD>(self.0.as_raw_fd(), &mut data, MsgFlags::empty())?;
        let text = String::from_utf8_lossy(&data[..length]);
        if let Some(layout) = text.strip_prefix(GO) {
            return group_taps(layout, files);
        }
        match text.lines().next().and_then(|line| line.strip_prefix("go ")) {
            Some(version) => Err(io::Error::other(format!(
                "the agent is version {}, but holdfast-vm is version {}: install the same version \
                 of both, then restart the agent",
                version.trim_end(),
                env!("CARGO_PKG_VERSION")
            ))),
            None => {
                let gone = "the agent disconnected before the start";
                Err(io::Error::new(io::ErrorKind::UnexpectedEof, gone))
            }
        }
    }

    pub(super) fn ready(self, listen: Option<SocketAddr>, fingerprint: Option<String>) {
        self.say(&Startup::Ready { listen, fingerprint });
    }

    pub(super) fn failed(self, reason: String) {
        self.say(&Startup::Failed { reason });
    }

    pub(super) fn disk_in_use(self, reason: String) {
        self.say(&Startup::DiskInUse { reason });
    }

    /// An agent that is gone hears nothing; the next one finds the process by its state file.
    fn say(mut self, word: &Startup) {
        if let Ok(mut line) = serde_json::to_string(word) {
            line.push('\n');
            let _ = self.0.write_all(line.as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use nix::fcntl::{FcntlArg, FdFlag, fcntl};

    use super::*;

    /// A stand-in for a tap whose queues can be told apart by their lengths.
    fn tap(lengths: &[u64], guest_mtu: Option<u16>) -> TapFiles {
        let file = |length: &u64| {
            let file = tempfile::tempfile().unwrap();
            file.set_len(*length).unwrap();
            file
        };
        TapFiles { queues: lengths.iter().map(file).collect(), guest_mtu }
    }

    fn describe(tap: &TapFiles) -> (Vec<u64>, Option<u16>) {
        (tap.queues.iter().map(|file| file.metadata().unwrap().len()).collect(), tap.guest_mtu)
    }

    #[test]
    fn taps_arrive_in_order_with_their_queues_and_mtu() {
        let most = (0..8).map(|_| tap(&[1; 8], None)).collect();
        for taps in [Vec::new(), vec![tap(&[1, 2, 3], None), tap(&[4], Some(1450))], most] {
            let (agent, process) = UnixStream::pair().unwrap();
            let sent: Vec<_> = taps.iter().map(describe).collect();
            send_go(&agent, taps).unwrap();
            let received = StartupChannel(process).wait_for_go().unwrap();
            assert_eq!(received.iter().map(describe).collect::<Vec<_>>(), sent);
            for file in received.iter().flat_map(|tap| &tap.queues) {
                assert_eq!(fcntl(file, FcntlArg::F_GETFD).unwrap(), FdFlag::FD_CLOEXEC.bits());
            }
        }
    }

    #[test]
    fn a_tap_is_closed_when_the_process_ends_without_receiving_it() {
        let (agent, process) = UnixStream::pair().unwrap();
        let (mut watcher, queue) = UnixStream::pair().unwrap();
        let queues = vec![File::from(OwnedFd::from(queue))];
        send_go(&agent, vec![TapFiles { queues, guest_mtu: None }]).unwrap();
        drop(process);
        watcher.set_read_timeout(Some(std::time::Duration::from_secs(20))).unwrap();
        assert_eq!(watcher.read(&mut [0]).unwrap(), 0);
    }

    #[test]
    fn missing_descriptors_fail_the_start() {
        let (mut agent, process) = UnixStream::pair().unwrap();
        agent.write_all(format!("{GO}[[2,null]]\n").as_bytes()).unwrap();
        let error = StartupChannel(process).wait_for_go().unwrap_err();
        assert!(error.to_string().contains("0 of 2 tap descriptors"), "{error}");
    }
}
