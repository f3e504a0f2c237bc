//! Fetches a URL with curl, and resumes a transfer that breaks off.

use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::process::{Command, Stdio};
use std::time::Duration;

use proto::Reason;
use subprocess::{CancellableReader, Child, Confine as _, NOBODY};

use super::Progress;
use super::response::Head;
use super::url::Url;
use crate::failure::Failure;

/// Attempts in a row without new data, after which a download fails.
const TRIES: u32 = 5;
/// Most bytes of headers and messages that are read from one curl process.
const HEADERS_MAX: u64 = 1 << 20;
/// `--disable` must come first. The URL goes through standard input, because it may hold a password.
const ARGUMENTS: &str = "--disable --silent --show-error --fail --globoff --location --max-redirs 10 \
    --proto =http,https --connect-timeout 30 --speed-limit 1 --speed-time 60 \
    --suppress-connect-headers --dump-header /dev/stderr --config -";

/// Takes a part of the file, its offset, and the file's length if the server gave it.
pub(super) type Sink<'a> = &'a mut dyn FnMut(&[u8], u64, Option<u64>) -> Result<(), Failure>;

/// Passes each byte of the file to `sink` once and in order, and returns the length.
///
/// `verified` says that the caller compares a checksum. Without one, https must not redirect to http,
/// and a transfer resumes only if the server shows that the file is still the same.
pub(super) fn fetch(
    url: &Url,
    verified: bool,
    progress: &Progress,
    sink: Sink<'_>,
) -> Result<u64, Failure> {
    let mut transfer = Transfer { url, verified, progress, first: None, received: 0 };
    let mut fruitless: u32 = 0;
    loop {
        let before = transfer.received;
        let Some(why) = transfer.attempt(sink)? else { return Ok(transfer.received) };
        fruitless = if transfer.received > before { 0 } else { fruitless + 1 };
        if transfer.received == 0 || fruitless == TRIES {
            return Err(failed(url, &why));
        }
        tracing::info!(%url, received = transfer.received, "resuming the download: {why}");
        std::thread::sleep(Duration::from_secs(fruitless.into()));
    }
}

fn failed(url: &Url, why: &str) -> Failure {
    Failure::new(Reason::DownloadFailed, format!("cannot download {url}: {why}"))
        .with_remedy_after("; ", "check the URL, and that the node can reach the server")
}

struct Transfer<'a> {
    url: &'a Url,
    verified: bool,
    progress: &'a Progress,
    /// The response to the first attempt.
    first: Option<Head>,
    received: u64,
}

impl Transfer<'_> {
    /// Runs curl once. Returns why the file is incomplete, if it is.
    fn attempt(&mut self, sink: Sink<'_>) -> Result<Option<String>, Failure> {
        let (url, progress) = (self.url, self.progress);
        let broken = |error: io::Error| {
            progress.check().err().unwrap_or_else(|| failed(url, &error.to_string()))
        };
        let mut curl = self.spawn()?;
        let pipes = (curl.stdin.take(), curl.stdout.take(), curl.stderr.take());
        let (Some(mut config), Some(body), Some(headers)) = pipes else {
            return Err(Failure::internal("curl has no pipes"));
        };
        if nix::unistd::geteuid().is_root() {
            // curl opens /dev/stderr by name, after it has read its configuration.
            std::os::unix::fs::fchown(&headers, Some(NOBODY), None).map_err(broken)?;
        }
        config.write_all(url.curl_config().as_bytes()).map_err(broken)?;
        drop(config);
        let check = || progress.check().map_err(io::Error::other);
        let headers = CancellableReader { pipe: headers, check };
        let mut headers = BufReader::new(headers.take(HEADERS_MAX));
        let mut message = String::new();
        let Some(head) = Head::read(&mut headers, &mut message).map_err(broken)? else {
            return Ok(Some(or_unknown(message)));
        };
        let (mut offset, total) = (head.start, head.total);
        self.check_same_file(head)?;
        let (mut body, mut buffer) = (CancellableReader { pipe: body, check }, vec![0; 256 << 10]);
        loop {
            let count = body.read(&mut buffer).map_err(broken)?;
            if count == 0 {
                break;
            }
            // A server without range requests sends the beginning again.
            let known = usize::try_from(self.received - offset).map_or(count, |it| it.min(count));
            sink(&buffer[known..count], self.received, total)?;
            self.received += (count - known) as u64;
            offset += count as u64;
        }
        Head::read(&mut headers, &mut message).map_err(broken)?;
        let succeeded = curl.wait().map_err(broken)?.success();
        let complete = succeeded && total.unwrap_or(offset) == self.received;
        Ok((!complete).then(|| or_unknown(message)))
    }

    fn spawn(&self) -> Result<Child, Failure> {
        let secure = self.url.is_https() && !self.verified;
        let mut command = Command::new("curl");
        command.args(ARGUMENTS.split_whitespace());
        command.args(["--proto-redir", if secure { "=https" } else { "=http,https" }]);
        if self.received > 0 {
            command.arg("--range").arg(format!("{}-", self.received));
        }
        command.unprivileged(NOBODY).stdin(Stdio::piped());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        Child::spawn(command).map_err(|error| match error.kind() {
            ErrorKind::NotFound => {
                Failure::new(Reason::PackageMissing, "this node cannot download: curl is missing")
                    .with_remedy_after("; ", "install the Debian packages curl and ca-certificates")
            }
            _ => failed(self.url, &format!("curl does not start: {error}")),
        })
    }

    fn check_same_file(&mut self, head: Head) -> Result<(), Failure> {
        if head.start > self.received {
            return Err(failed(self.url, "the server sent the wrong part of the file"));
        }
        let Some(first) = &self.first else {
            self.first = Some(head);
            return Ok(());
        };
        let same =
            first.has_version() && (&first.etag, &first.modified) == (&head.etag, &head.modified);
        if self.verified || same {
            return Ok(());
        }
        let cause = format!(
            "the download of {} broke off, and the file may have changed on the server since",
            self.url
        );
        Err(Failure::new(Reason::DownloadFailed, cause)
            .with_remedy_after("; ", "try again; with --sha256, a download always resumes"))
    }
}

fn or_unknown(message: String) -> String {
    if message.is_empty() { "the server did not send the whole file".to_owned() } else { message }
}
