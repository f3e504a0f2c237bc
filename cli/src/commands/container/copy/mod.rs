//! `clusterctl container cp`. Files travel as a tar archive with one top entry, which a thread
//! writes ([`pack`]) or reads ([`unpack`]) through a pipe.

mod destination;
mod pack;
#[cfg(test)]
mod tests;
mod unpack;

use std::fs::File;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;

use proto::v1;
use proto::v1::containers_client::ContainersClient;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use self::destination::Destination;
use self::pack::Upload;
use super::boot;
use crate::args::Format;
use crate::connect::Session;
use crate::failure::{Exit, Failure, printable};
use crate::transfer::Bar;
use crate::{output, wait};

const CHUNK_BYTES: usize = 64 << 10;
const DIRECTORY_ONTO_FILE: &str = "cannot copy a directory onto a file";
/// How long an interrupted copy waits for its thread before it removes the files.
const STOP_LIMIT: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// NAME:PATH, a local path, or `-` for a tar archive with one top entry on standard input.
    /// Write ./a:b for a local path with a colon
    #[arg(value_parser = place)]
    source: Place,
    /// NAME:PATH, a local path, or `-` for a tar archive on standard output
    #[arg(value_parser = place)]
    destination: Place,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Place {
    /// `-` is a standard stream.
    Local(PathBuf),
    /// `path` is absolute.
    Container { vm: String, path: String },
}

fn place(text: &str) -> Result<Place, &'static str> {
    match text.split_once(':') {
        _ if text.is_empty() => Err("it is empty"),
        Some((vm, path)) if !vm.contains('/') && !vm.starts_with('.') => {
            if vm.is_empty() || path.is_empty() {
                return Err("write it as NAME:PATH");
            }
            let path = format!("/{}", path.trim_start_matches('/'));
            Ok(Place::Container { vm: vm.to_owned(), path })
        }
        _ => Ok(Place::Local(text.into())),
    }
}

/// The name that a copy of `path` gets in a directory. `None`: only its contents are copied.
fn own_name(path: &str) -> Option<&str> {
    path.trim_end_matches('/').rsplit('/').next().filter(|name| !matches!(*name, "" | "." | ".."))
}

/// What the archive's reader or writer left out: the number of entries, and the first of them.
#[derive(Debug, Default)]
struct Skipped {
    count: u64,
    first: String,
}

impl Skipped {
    fn add(&mut self, path: &Path) {
        if self.count == 0 {
            self.first = path.display().to_string();
        }
        self.count += 1;
    }
}

pub(super) async fn run(session: &Session, args: Args) -> Result<(), Failure> {
    match (args.source, args.destination) {
        (Place::Container { vm, path }, Place::Local(to)) => {
            let what = format!("copy {vm}:{path} to {}", to.display());
            let from = v1::ContainerPath { vm, path };
            if to.as_os_str() == "-" {
                return session.within(&what, to_stdout(session, &what, from)).await;
            }
            session.within(&what, copy_out(session, &what, from, &to)).await
        }
        (Place::Local(from), Place::Container { vm, path }) => {
            let what = format!("copy {} to {vm}:{path}", output::source(&from));
            session.within(&what, copy_in(session, &what, &from, &vm, &path)).await
        }
        (Place::Local(_), Place::Local(to)) => {
            let name = to.to_str().filter(|it| it.parse::<proto::Name>().is_ok()).unwrap_or("NAME");
            Err(Failure::new(Exit::Usage, "cannot copy")
                .why("neither path is in a container")
                .remedy(format!("write the path in the container as `{name}:PATH`")))
        }
        _ => Err(Failure::new(Exit::Usage, "cannot copy")
            .why("exactly one of the two paths must be NAME:PATH")
            .remedy("between two containers, pipe `cp NAME:PATH -` into `cp - NAME:PATH`")),
    }
}

fn local_failure(what: &str, error: &io::Error) -> Failure {
    let exit = match error.kind() {
        io::ErrorKind::NotFound => Exit::NotFound,
        io::ErrorKind::InvalidInput => Exit::Usage,
        _ => Exit::Failed,
    };
    Failure::new(exit, format!("cannot {what}")).why(error.to_string())
}

/// Adds the path to an error's message.
fn at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

fn missing(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{} does not exist", path.display()))
}

/// As [`at`], in plainer words for a path that does not exist.
fn lookup_error(path: &Path, error: &io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::NotFound { missing(path) } else { at(path, error) }
}

/// The container's init passes on its tar library's words for a directory that meets a file.
fn upload_failure(what: &str, status: &Status) -> Failure {
    let failure = Failure::status(what, status);
    match status.message().split_once(": File exists (os error 17) when creating dir") {
        Some((place, _)) => failure.why(format!("{place}: {DIRECTORY_ONTO_FILE}")),
        None => failure,
    }
}

/// As `cp`, it prints nothing for people.
fn report(session: &Session, archive_bytes: u64, skipped: &Skipped) -> Result<(), Failure> {
    if skipped.count > 0 {
        let (count, first) = (skipped.count, printable(&skipped.first));
        eprintln!("warning: devices, FIFOs and sockets are not copied: {first} ({count} in all)");
    }
    if session.global.output == Format::Table {
        return Ok(());
    }
    let done = serde_json::json!({ "archive_bytes": archive_bytes, "skipped": skipped.count });
    output::print(session.global.output, &done, |_| String::new())
}

/// Counts and shows the bytes of an archive.
struct Progress {
    bar: Bar,
    shown: v1::TransferProgress,
}

impl Progress {
    fn new() -> Self {
        let shown = v1::TransferProgress { step: "copied".to_owned(), ..Default::default() };
        Self { bar: Bar::new(), shown }
    }

    fn add(&mut self, bytes: usize) {
        self.shown.done_bytes += bytes as u64;
        self.bar.show(&self.shown);
    }
}

/// The archive of a file or a directory in a container.
struct Download<'a> {
    what: &'a str,
    parts: Streaming<v1::ContainerArchive>,
    complete: bool,
}

impl<'a> Download<'a> {
    async fn open(
        session: &Session,
        what: &'a str,
        from: v1::ContainerPath,
    ) -> Result<Self, Failure> {
        let mut client = ContainersClient::new(session.channel.clone());
        let call = boot::with_notice(session, &from.vm, client.copy_out(from.clone()));
        let parts = session.call_within(super::BOOT_LIMIT, what, call).await?;
        Ok(Self { what, parts, complete: false })
    }

    /// `None` once the archive is complete.
    async fn next_data(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        if self.complete {
            return Ok(None);
        }
        let part = self.parts.message().await.map_err(|it| Failure::status(self.what, &it))?;
        let Some(part) = part else {
            return Err(Failure::new(Exit::Failed, format!("cannot {}", self.what))
                .why("the node ended the call before the archive was complete"));
        };
        self.complete = part.complete;
        Ok(Some(part.data))
    }
}

async fn to_stdout(session: &Session, what: &str, from: v1::ContainerPath) -> Result<(), Failure> {
    if io::stdout().is_terminal() {
        return Err(Failure::new(Exit::Usage, format!("cannot {what}"))
            .why("standard output is a terminal")
            .remedy("redirect it, or name a file"));
    }
    let mut download = Download::open(session, what, from).await?;
    while let Some(data) = download.next_data().await? {
        if !data.is_empty() {
            output::bytes(&data)?;
        }
    }
    Ok(())
}

async fn copy_out(
    session: &Session,
    what: &str,
    from: v1::ContainerPath,
    to: &Path,
) -> Result<(), Failure> {
    let failed = |error: io::Error| local_failure(what, &error);
    let terminated = wait::termination();
    let destination = Destination::new(to, own_name(&from.path)).map_err(failed)?;
    let staging = destination.staging().map_err(failed)?;
    let (mut sender, receiver) = pipe::pipe().map_err(failed)?;
    let archive = File::from(receiver.into_blocking_fd().map_err(failed)?);
    let mut unpacking = spawn_blocking(move || unpack::unpack(archive, &staging));
    let receive = async move {
        let (mut download, mut progress) =
            (Download::open(session, what, from).await?, Progress::new());
        while let Some(data) = download.next_data().await? {
            // The thread reads to the end unless it fails, and its error says more than this one.
            if sender.write_all(&data).await.is_err() {
                break;
            }
            progress.add(data.len());
        }
        Ok::<u64, Failure>(progress.shown.done_bytes)
    };
    let copy = async {
        let archive_bytes = receive.await?;
        let skipped = (&mut unpacking).await.unwrap_or_else(|error| Err(error.into()));
        Ok::<_, Failure>((archive_bytes, skipped.map_err(failed)?))
    };
    let copied = tokio::select! {
        copied = copy => copied,
        _ = terminated => Err(Failure::new(Exit::Interrupted, "the copy was interrupted")),
    };
    if !unpacking.is_finished() {
        let _ = tokio::time::timeout(STOP_LIMIT, unpacking).await;
    }
    let (archive_bytes, skipped) = copied?;
    destination.commit().map_err(failed)?;
    report(session, archive_bytes, &skipped)
}

async fn copy_in(
    session: &Session,
    what: &str,
    from: &Path,
    vm: &str,
    path: &str,
) -> Result<(), Failure> {
    let (mut progress, mut skipped) = (Progress::new(), Skipped::default());
    for upload in pack::plan(from, path).map_err(|error| local_failure(what, &error))? {
        skipped = send(session, what, (vm, upload), &mut progress, skipped).await?;
    }
    let Progress { bar, shown } = progress;
    drop(bar);
    report(session, shown.done_bytes, &skipped)
}

/// Sends one archive, and adds what it leaves out to `skipped`.
async fn send(
    session: &Session,
    what: &str,
    (name, upload): (&str, Upload),
    progress: &mut Progress,
    mut skipped: Skipped,
) -> Result<Skipped, Failure> {
    let failed = |error: io::Error| local_failure(what, &error);
    let (sender, mut archive) = pipe::pipe().map_err(failed)?;
    let out = File::from(sender.into_blocking_fd().map_err(failed)?);
    let (vm, path) = (name.to_owned(), upload.path.clone());
    let packing = spawn_blocking(move || upload.pack(out, &mut skipped).map(|()| skipped));
    let (requests, stream) = mpsc::channel(4);
    let mut packed = Skipped::default();
    // It completes only if reading fails. If the call ends, the node's answer says why.
    let supply = async {
        let _ = requests.send(v1::ContainerCopyInput { vm, path, ..Default::default() }).await;
        let mut buffer = vec![0; CHUNK_BYTES];
        while let count @ 1.. = archive.read(&mut buffer).await? {
            let data = buffer[..count].to_vec();
            let _ = requests.send(v1::ContainerCopyInput { data, ..Default::default() }).await;
            progress.add(count);
        }
        packed = packing.await??;
        let last = v1::ContainerCopyInput { complete: true, ..Default::default() };
        let _ = requests.send(last).await;
        drop(requests);
        std::future::pending::<io::Result<()>>().await
    };
    let mut client = ContainersClient::new(session.channel.clone());
    tokio::select! {
        answer = boot::with_notice(session, name, client.copy_in(ReceiverStream::new(stream))) => {
            answer.map_err(|status| upload_failure(what, &status))?;
        }
        Err(error) = supply => return Err(failed(error)),
    }
    Ok(packed)
}
