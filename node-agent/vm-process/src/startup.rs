//! The start's conversation with the agent, on descriptor 0: "go" in, one line of JSON out.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use super::launch::Startup;

/// What the agent says when it has written down that the process exists.
pub const GO: &str = concat!("go ", env!("CARGO_PKG_VERSION"), "\n");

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
    /// one version.
    pub(super) fn wait_for_go(&self) -> io::Result<()> {
        let mut line = String::new();
        BufReader::new(&self.0).read_line(&mut line)?;
        match line.strip_prefix("go ") {
            Some(_) if line == GO => Ok(()),
            Some(version) => Err(io::Error::other(format!(
                "the agent is version {}, and its program for VMs version {}: install both of one version, then \
                 restart the agent",
                version.trim_end(),
                env!("CARGO_PKG_VERSION")
            ))),
            None => {
                let gone = "the agent went away before the start";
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
