//! Stands before the guard of a listener, and records the calls that pass or are refused.

use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use cluster::tls::{ConnectInfo, PeerIdentity, peer_of};
use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use http_body::Frame;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use proto::Reason;
use proto::v1::AuditEntry;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::{Layer, Service};

use super::{Log, OK, subject};
use crate::access::logins::{LoggedIn, Login};
use crate::access::{FRAME_MAX, Remote, Rule, first_message, rule};
use crate::failure::Failure;
use crate::host::clock::unix_ms;

/// How long the refusal of a call waits for the message that names its subject.
const SUBJECT_WAIT: Duration = Duration::from_millis(250);

/// The layer.
#[derive(Clone)]
pub struct Recorder {
    record: Arc<dyn Fn(AuditEntry) + Send + Sync>,
    /// Takes the entry of a download before its first byte.
    downloads: Option<Log>,
}

impl std::fmt::Debug for Recorder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Recorder")
    }
}

impl Recorder {
    pub fn new(record: impl Fn(AuditEntry) + Send + Sync + 'static) -> Self {
        Self { record: Arc::new(record), downloads: None }
    }

    #[must_use]
    pub fn with_downloads_in(self, downloads: Option<Log>) -> Self {
        Self { downloads, ..self }
    }
}

impl<S> Layer<S> for Recorder {
    type Service = Recorded<S>;

    fn layer(&self, inner: S) -> Recorded<S> {
        Recorded { recorder: self.clone(), inner }
    }
}

#[derive(Debug, Clone)]
pub struct Recorded<S> {
    recorder: Recorder,
    inner: S,
}

/// The entry for a call as it arrives. `None` for a node, which forwards what it has recorded.
fn begin(rule: &Rule, extensions: &http::Extensions) -> Option<AuditEntry> {
    let connection = extensions.get::<Option<ConnectInfo>>().and_then(Option::as_ref);
    let (user, credential) = match (extensions.get::<Login>(), peer_of(extensions)) {
        (Some(login), _) => (login.user().to_owned(), login.credential()),
        (None, Some(PeerIdentity::Node(_))) => return None,
        (None, Some(PeerIdentity::LocalRoot)) => ("root".to_owned(), "local socket".to_owned()),
        (None, Some(PeerIdentity::Client(name))) => {
            (name, format!("certificate {}", connection.map_or("", |it| &*it.serial)))
        }
        (None, None) => (String::new(), String::new()),
    };
    let address = extensions.get::<Remote>().map(|it| it.0).or(connection.map(|it| it.remote.ip()));
    Some(AuditEntry {
        at_unix_ms: unix_ms(),
        user,
        credential,
        address: address.map(|ip| ip.to_canonical().to_string()).unwrap_or_default(),
        call: rule.call.clone(),
        outcome: "interrupted".to_owned(),
        ..AuditEntry::default()
    })
}

/// A call under way. It is recorded when this is dropped, so also if the client goes away.
struct Pending {
    recorder: Recorder,
    entry: AuditEntry,
    subject: Arc<OnceLock<String>>,
    /// The log already has the call as `ok`, so only another outcome is added.
    is_recorded: bool,
}

impl Pending {
    fn take_subject(&mut self) {
        if self.entry.subject.is_empty() {
            self.entry.subject = self.subject.get().cloned().unwrap_or_default();
        }
    }

    async fn record_download(&mut self) -> Result<(), Failure> {
        let Some(log) = self.recorder.downloads.clone() else { return Ok(()) };
        self.take_subject();
        let entry = AuditEntry { outcome: OK.to_owned(), ..self.entry.clone() };
        log.record_durably(entry).await.map_err(|error| {
            let cause = format!("the download cannot be recorded in the audit log: {error}");
            Failure::new(Reason::Unavailable, cause)
                .with_remedy("check the disk of the node's data directory, or use another node")
        })?;
        self.is_recorded = true;
        Ok(())
    }

    fn end(mut self, status: &Status) {
        let entry = &mut self.entry;
        if status.code() != Code::Ok {
            entry.reason = Reason::name_in(status).to_owned();
        }
        let outcome = match entry.reason.as_str() {
            "" => OK,
            "permission-denied" | "unauthenticated" | "quota-exceeded" | "code-required" => {
                "refused"
            }
            _ => "failed",
        };
        entry.outcome = outcome.to_owned();
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.take_subject();
        if !self.is_recorded || self.entry.outcome != OK {
            (self.recorder.record)(std::mem::take(&mut self.entry));
        }
    }
}

/// A request's body that notes the subject as the first message passes. The layer keeps a clone,
/// to read the subject of a call that was refused unread.
#[derive(Clone)]
struct Tapped {
    rule: &'static Rule,
    /// With what has passed while the subject is not known.
    body: Arc<Mutex<(Body, Vec<u8>)>>,
    subject: Arc<OnceLock<String>>,
}

impl Tapped {
    async fn read_subject(mut self) {
        while self.subject.get().is_none() && matches!(self.frame().await, Some(Ok(_))) {}
    }
}

impl http_body::Body for Tapped {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut locked = self.body.lock().unwrap_or_else(PoisonError::into_inner);
        let (body, head) = &mut *locked;
        let frame = ready!(Pin::new(body).poll_frame(cx));
        if self.subject.get().is_none()
            && let Some(data) = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref())
        {
            head.extend_from_slice(data);
            let message = first_message(head);
            if message.is_some() || head.len() > FRAME_MAX {
                let named = message.and_then(|message| subject::of_request(self.rule, message));
                self.subject.get_or_init(|| named.unwrap_or_default());
                *head = Vec::new();
            }
        }
        Poll::Ready(frame)
    }
}

/// An answer's body that records the call when the trailers pass.
struct Answer {
    body: Body,
    pending: Option<Pending>,
    /// Its first message is to be noted, and has not passed yet.
    awaits_message: bool,
}

impl http_body::Body for Answer {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let frame = ready!(Pin::new(&mut this.body).poll_frame(cx));
        let status = match &frame {
            Some(Ok(frame)) => {
                if let (Some(data), Some(pending)) = (frame.data_ref(), &mut this.pending)
                    && std::mem::take(&mut this.awaits_message)
                    && let Some(message) = first_message(data)
                {
                    subject::note_answer(&mut pending.entry, message);
                }
                frame.trailers_ref().and_then(Status::from_header_map)
            }
            Some(Err(status)) => Some(status.clone()),
            None => None,
        };
        if let Some(status) = status
            && let Some(pending) = this.pending.take()
        {
            pending.end(&status);
        }
        Poll::Ready(frame)
    }
}

impl<S> Service<http::Request<Body>> for Recorded<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>>,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let rule = rule(request.uri().path()).filter(|rule| subject::is_recorded(rule));
        let begun = rule.and_then(|rule| Some((rule, begin(rule, request.extensions())?)));
        let Some((rule, entry)) = begun else { return Box::pin(self.inner.call(request)) };
        let subject: Arc<OnceLock<String>> = Arc::default();
        let recorder = self.recorder.clone();
        let pending = Pending { recorder, entry, subject: subject.clone(), is_recorded: false };
        let (parts, body) = request.into_parts();
        let tapped = Tapped { rule, body: Arc::new(Mutex::new((body, Vec::new()))), subject };
        let answered = self.inner.call(http::Request::from_parts(parts, Body::new(tapped.clone())));
        Box::pin(async move { Ok(finish(answered.await?, pending, tapped).await) })
    }
}

async fn finish(
    response: http::Response<Body>,
    mut pending: Pending,
    tapped: Tapped,
) -> http::Response<Body> {
    let rule = tapped.rule;
    let failed = Status::from_header_map(response.headers());
    if let Some(status) = failed {
        drop(tokio::time::timeout(SUBJECT_WAIT, tapped.read_subject()).await);
        pending.end(&status);
        return response;
    }
    if let Some(LoggedIn(user)) = response.extensions().get::<LoggedIn>() {
        pending.entry.user.clone_from(user);
        pending.entry.credential.clear();
    }
    // These stay open for hours, and belong in the log from their start.
    if matches!(
        rule.call.as_str(),
        "Vms.Console" | "Vms.ConnectPort" | "Displays.ConnectDisplay" | "Containers.Exec"
    ) {
        pending.end(&Status::ok(""));
        return response;
    }
    if rule.call == "BackupFiles.Download" {
        return download(response, pending).await;
    }
    let (pending, awaits_message) = (Some(pending), !rule.streams);
    response.map(|body| Body::new(Answer { body, pending, awaits_message }))
}

/// Holds the first message back until the log has the call, so that no crash hides a download.
async fn download(response: http::Response<Body>, mut pending: Pending) -> http::Response<Body> {
    let (parts, mut body) = response.into_parts();
    let first = body.frame().await;
    let data = first.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()).cloned();
    if let Some(data) = data {
        if let Some(message) = first_message(&data) {
            subject::note_answer(&mut pending.entry, message);
        }
        if let Err(failure) = pending.record_download().await {
            let status = Status::from(failure);
            pending.end(&status);
            return status.into_http();
        }
    }
    let body = Body::new(StreamBody::new(stream::iter(first).chain(BodyStream::new(body))));
    let answer = Answer { body, pending: Some(pending), awaits_message: false };
    http::Response::from_parts(parts, Body::new(answer))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use http_body_util::Full;

    use super::*;

    /// One empty gRPC message.
    const MESSAGE: &[u8] = &[0; 5];

    async fn download_with_log_in(directory: &Path) -> http::Response<Body> {
        let log = Log::open(directory.join("audit")).unwrap();
        let recorder = Recorder::new(|_| {}).with_downloads_in(Some(log));
        let entry = AuditEntry { subject: "web /etc/shadow".to_owned(), ..AuditEntry::default() };
        let pending = Pending { recorder, entry, subject: Arc::default(), is_recorded: false };
        let body = Body::new(Full::new(Bytes::from_static(MESSAGE)));
        download(http::Response::new(body), pending).await
    }

    #[tokio::test]
    async fn a_download_is_in_the_log_before_its_first_byte() {
        let directory = tempfile::tempdir().unwrap();
        let answer = download_with_log_in(directory.path()).await;
        let log = fs::read_to_string(directory.path().join("audit/changes.log")).unwrap();
        assert!(log.contains("web /etc/shadow"), "{log}");
        assert_eq!(answer.into_body().collect().await.unwrap().to_bytes(), MESSAGE);
    }

    #[tokio::test]
    async fn a_download_that_cannot_be_recorded_sends_nothing() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("audit"), "not a directory").unwrap();
        let answer = download_with_log_in(directory.path()).await;
        let status = Status::from_header_map(answer.headers()).unwrap();
        assert!(status.message().contains("audit log"), "{status}");
        assert!(answer.into_body().collect().await.unwrap().to_bytes().is_empty());
    }
}
