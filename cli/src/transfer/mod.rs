//! The client's end of an `Imports` call: sends the files that the node asks for, and shows the
//! node's progress. The command decides which files the node may have.

mod bar;
mod pieces;

use std::path::{Path, PathBuf};

use proto::v1::{self, file_piece::Piece};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

pub(crate) use bar::{Bar, Steps};
use pieces::Pieces;

use crate::failure::{Exit, Failure};

/// The sending half of a call.
#[derive(Debug)]
pub(crate) struct Exchange<Req> {
    requests: mpsc::Sender<Req>,
    piece: fn(v1::FilePiece) -> Req,
    prints_steps: bool,
}

/// Returns the exchange, and the stream of requests to make the call with. `piece` wraps a piece in
/// the method's request.
pub(crate) fn exchange<Req>(
    header: Req,
    piece: fn(v1::FilePiece) -> Req,
) -> (Exchange<Req>, ReceiverStream<Req>) {
    let (requests, stream) = mpsc::channel(4);
    // The channel is new, so it has room.
    let _ = requests.try_send(header);
    (Exchange { requests, piece, prints_steps: false }, ReceiverStream::new(stream))
}

impl<Req> Exchange<Req> {
    /// Without a terminal, prints each step once instead of nothing.
    pub(crate) fn printing_steps(self) -> Self {
        Self { prints_steps: true, ..self }
    }

    /// Serves the node until it sends a response without an event, and returns that response.
    /// `locate` gives the path of a file that the node asks for (`-` is standard input), or the
    /// reason why it is not sent.
    pub(crate) async fn run<Resp>(
        self,
        what: &str,
        call: impl Future<Output = Result<Response<Streaming<Resp>>, Status>>,
        event: fn(&mut Resp) -> Option<v1::TransferEvent>,
        mut locate: impl FnMut(&str) -> Result<PathBuf, String>,
    ) -> Result<Resp, Failure> {
        let failed = |status: Status| Failure::status(what, &status);
        let mut responses = call.await.map_err(failed)?.into_inner();
        let (bar, mut steps) = (Bar::new(), Steps::default());
        let mut sending = Box::pin(self.send(None));
        loop {
            let response = tokio::select! {
                response = responses.message() => response.map_err(failed)?,
                failure = &mut sending => return Err(failure),
            };
            let Some(mut response) = response else {
                let failure = Failure::new(Exit::Failed, format!("cannot {what}"));
                return Err(failure.why("the node ended the call without a result"));
            };
            let Some(event) = event(&mut response) else { return Ok(response) };
            if let Some(name) = &event.wanted {
                sending.set(self.send(Some(locate(name))));
            }
            if let Some(progress) = &event.progress {
                bar.show(progress);
                if self.prints_steps {
                    steps.show(&bar, progress);
                }
            }
        }
    }

    /// Sends a file, if there is one. Returns only if reading it fails.
    async fn send(&self, file: Option<Result<PathBuf, String>>) -> Failure {
        match file {
            Some(Ok(path)) => {
                if let Err(error) = self.send_file(&path).await {
                    return Failure::file("read", &path, &error);
                }
            }
            Some(Err(why)) => {
                self.send_piece(Piece::Missing(why)).await;
            }
            None => {}
        }
        std::future::pending().await
    }

    async fn send_file(&self, path: &Path) -> std::io::Result<()> {
        let owned = path.to_owned();
        let mut pieces = match tokio::task::spawn_blocking(move || Pieces::open(&owned)).await? {
            Ok(pieces) => pieces,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                let why = format!("{} does not exist", path.display());
                self.send_piece(Piece::Missing(why)).await;
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        let mut piece = Piece::Begin(v1::FileBegin { size_bytes: pieces.size_bytes() });
        loop {
            let is_last = matches!(piece, Piece::End(_));
            if !self.send_piece(piece).await || is_last {
                return Ok(());
            }
            let read = move || pieces.read().map(|piece| (pieces, piece));
            (pieces, piece) = tokio::task::spawn_blocking(read).await??;
        }
    }

    /// False if the call has ended. The node's answer then says why.
    async fn send_piece(&self, piece: Piece) -> bool {
        self.requests.send((self.piece)(v1::FilePiece { piece: Some(piece) })).await.is_ok()
    }
}

/// The file `name` in the directory of the file `of`. Refuses a name or a symbolic link that leads
/// out of that directory: the name comes from an image that anybody may have made.
pub(crate) fn sibling(of: &Path, name: &str) -> Result<PathBuf, String> {
    if matches!(name, "" | "." | "..") || name.contains('/') {
        return Err(format!("it is not in the directory of {}", of.display()));
    }
    let directory = of.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let resolve =
        |path: &Path| path.canonicalize().map_err(|error| format!("{}: {error}", path.display()));
    let path = directory.join(name);
    let resolved = resolve(&path)?;
    if resolved.parent() != Some(resolve(directory)?.as_path()) {
        return Err(format!("{} is a link that leaves its directory", path.display()));
    }
    if !resolved.is_file() {
        return Err(format!("{} is not a regular file", path.display()));
    }
    Ok(resolved)
}
