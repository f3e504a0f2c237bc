//! The node's end of a transfer: asks the client for files and tells it the progress.

use std::fmt;
use std::io::{self, Read};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::stream::BoxStream;
use proto::v1::file_piece::Piece;
use proto::v1::{TransferEvent, TransferProgress};
use proto::{ByteSize, Reason};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::input::{Files, Input, Sparse, missing, shown};
use crate::failure::Failure;

const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// Reports to the client, and notices when the client is gone.
#[derive(Debug, Clone)]
pub struct Progress {
    events: Option<mpsc::Sender<TransferEvent>>,
    /// The step and time of the last report.
    last: Arc<Mutex<(String, Instant)>>,
    cancel: CancellationToken,
    /// The largest file in bytes, and what to do about a larger one.
    limit: Option<(u64, &'static str)>,
}

impl Progress {
    /// For a caller that cannot receive reports.
    pub fn none() -> Self {
        let last = Arc::new(Mutex::new((String::new(), Instant::now())));
        Self { events: None, last, cancel: CancellationToken::new(), limit: None }
    }

    /// The same, which also fails once a task is cancelled.
    pub fn until(self, cancel: &CancellationToken) -> Self {
        Self { cancel: cancel.clone(), ..self }
    }

    /// The same, whose reports also fail for a file that has or announces more than `max_bytes`.
    pub(crate) fn within(self, max_bytes: u64, remedy: &'static str) -> Self {
        Self { limit: Some((max_bytes, remedy)), ..self }
    }

    /// Never blocks: frequent reports are dropped. Fails as [`Self::check`] does.
    pub fn report(
        &self,
        step: &str,
        file: &str,
        done_bytes: u64,
        total_bytes: Option<u64>,
    ) -> Result<(), Failure> {
        if let Some((max_bytes, remedy)) = self.limit
            && total_bytes.unwrap_or(0).max(done_bytes) > max_bytes
        {
            let cause =
                format!("`{}` is larger than the limit of {}", shown(file), ByteSize(max_bytes));
            return Err(Failure::new(Reason::InvalidArgument, cause).with_remedy(remedy));
        }
        let Some(events) = &self.events else { return self.check() };
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if last.0 != step || last.1.elapsed() >= REPORT_INTERVAL {
            *last = (step.to_owned(), Instant::now());
            let (step, file) = (step.to_owned(), shown(file));
            let progress = Some(TransferProgress { step, file, done_bytes, total_bytes });
            let _ = events.try_send(TransferEvent { wanted: None, progress });
        }
        self.check()
    }

    /// Fails once the client is gone.
    pub fn check(&self) -> Result<(), Failure> {
        if self.cancel.is_cancelled() {
            return Err(task_cancelled());
        }
        if self.events.as_ref().is_some_and(|events| events.is_closed()) {
            return Err(cancelled());
        }
        Ok(())
    }
}

fn task_cancelled() -> Failure {
    Failure::new(Reason::Cancelled, "the task was cancelled")
}

fn cancelled() -> Failure {
    Failure::new(Reason::Cancelled, "the client ended the transfer before it was complete")
}

/// The files of the client. Opening one abandons the rest of the previous one.
pub struct Remote {
    pieces: BoxStream<'static, Result<Piece, Failure>>,
    events: mpsc::Sender<TransferEvent>,
    runtime: Handle,
}

impl Remote {
    /// Reads `pieces`, and sends what the client must hear to `events`.
    pub fn new(
        pieces: BoxStream<'static, Result<Piece, Failure>>,
        events: mpsc::Sender<TransferEvent>,
    ) -> (Self, Progress) {
        let progress = Progress { events: Some(events.clone()), ..Progress::none() };
        (Self { pieces, events, runtime: Handle::current() }, progress)
    }

    /// The same, which stops waiting for the client once a task is cancelled.
    pub fn until(self, cancel: &CancellationToken) -> Self {
        let cancel = cancel.clone();
        let pieces = self.pieces.take_until(cancel.clone().cancelled_owned());
        let end = async move {
            Err::<Piece, _>(if cancel.is_cancelled() { task_cancelled() } else { cancelled() })
        };
        let pieces = pieces.chain(futures::stream::once(end)).boxed();
        Self { pieces, events: self.events, runtime: self.runtime }
    }

    fn next(&mut self) -> Result<Piece, Failure> {
        self.runtime.block_on(self.pieces.next()).unwrap_or_else(|| Err(cancelled()))
    }
}

impl fmt::Debug for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Remote")
    }
}

impl Files for Remote {
    fn open(&mut self, name: &str) -> Result<Input<'_>, Failure> {
        let wanted = TransferEvent { wanted: Some(name.to_owned()), progress: None };
        self.events.blocking_send(wanted).map_err(|_| cancelled())?;
        let size_bytes = loop {
            match self.next()? {
                Piece::Begin(begin) => break begin.size_bytes,
                Piece::Missing(why) => return Err(missing(name, &why)),
                // The rest of the previous file.
                Piece::Data(_) | Piece::HoleBytes(_) | Piece::End(_) => {}
            }
        };
        let data = io::Cursor::new(Vec::new());
        let source = Box::new(RemoteFile { remote: self, data, hole_bytes: 0, ended: false });
        Ok(Input { name: name.to_owned(), size_bytes, source })
    }
}

struct RemoteFile<'a> {
    remote: &'a mut Remote,
    data: io::Cursor<Vec<u8>>,
    hole_bytes: u64,
    ended: bool,
}

impl RemoteFile<'_> {
    /// Waits for data, a hole or the end.
    fn fill(&mut self) -> io::Result<()> {
        while !self.ended
            && self.hole_bytes == 0
            && self.data.position() == self.data.get_ref().len() as u64
        {
            match self.remote.next().map_err(io::Error::other)? {
                Piece::Data(data) => self.data = io::Cursor::new(data),
                Piece::HoleBytes(bytes) => self.hole_bytes = bytes,
                Piece::End(_) => self.ended = true,
                Piece::Begin(_) | Piece::Missing(_) => {
                    let cause = "the client began a file before it ended the previous one";
                    return Err(io::Error::other(Failure::new(Reason::InvalidArgument, cause)));
                }
            }
        }
        Ok(())
    }
}

impl Read for RemoteFile<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.fill()?;
        if self.hole_bytes == 0 {
            return self.data.read(buffer);
        }
        let count = buffer.len().min(usize::try_from(self.hole_bytes).unwrap_or(usize::MAX));
        buffer[..count].fill(0);
        self.hole_bytes -= count as u64;
        Ok(count)
    }
}

impl Sparse for RemoteFile<'_> {
    fn skip_hole(&mut self) -> io::Result<u64> {
        self.fill()?;
        Ok(std::mem::take(&mut self.hole_bytes))
    }
}

#[cfg(test)]
mod tests {
    use proto::v1::{FileBegin, FileEnd};

    use super::*;
    use crate::images::io_failure;

    #[tokio::test]
    async fn files_arrive_in_turn_and_one_without_an_end_is_an_error() {
        let begin = || Piece::Begin(FileBegin { size_bytes: None });
        let data = |bytes: &[u8]| Piece::Data(bytes.to_vec());
        let pieces = vec![
            begin(),
            data(b"abandoned"),
            Piece::Missing("no such file".to_owned()),
            begin(),
            data(b"a"),
            Piece::HoleBytes(2),
            data(b"b"),
            Piece::End(FileEnd {}),
            begin(),
            data(b"cut off"),
        ];
        let (events, received) = mpsc::channel(8);
        let (mut remote, progress) =
            Remote::new(futures::stream::iter(pieces).map(Ok).boxed(), events);
        let read = move || {
            drop(remote.open("first").unwrap());
            assert_eq!(remote.open("second").unwrap_err().reason(), Reason::NotFound);
            assert_eq!(remote.open("third").unwrap().head(10).unwrap(), b"a\0\0b");
            let error = remote.open("fourth").unwrap().read_to_end(&mut Vec::new()).unwrap_err();
            assert_eq!(io_failure(error).reason(), Reason::Cancelled);
        };
        tokio::task::spawn_blocking(read).await.unwrap();
        assert_eq!(progress.check(), Ok(()));
        drop(received);
        assert_eq!(progress.check(), Err(cancelled()));
    }

    #[test]
    fn a_report_without_a_client_fails_past_the_limit_and_after_a_cancel() {
        let cancel = CancellationToken::new();
        let progress = Progress::none().until(&cancel).within(1024, "raise it");
        let report =
            |done, total| progress.report("step", "a", done, total).map_err(|it| it.reason());
        assert_eq!(report(1024, Some(1024)), Ok(()));
        assert_eq!(report(0, Some(1025)), Err(Reason::InvalidArgument));
        assert_eq!(report(1025, None), Err(Reason::InvalidArgument));
        cancel.cancel();
        assert_eq!(report(0, None), Err(Reason::Cancelled));
    }
}
