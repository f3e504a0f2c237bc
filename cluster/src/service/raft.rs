//! The gRPC service `Raft`: for the cluster's nodes alone.

use std::collections::VecDeque;
use std::io::Write;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::{Stream, StreamExt};
use proto_internal::v1::raft_server::Raft as RaftApi;
use proto_internal::v1::{RaftMessage, RenewRequest, RenewResponse, SnapshotChunk};
use proto_types::{Level, NodeId};
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

use crate::consensus::{
    AppendRequest, AppendResponse, Candidacy, Forward, Metrics, Owed, Snapshot, SnapshotData,
    SnapshotFile, SnapshotMeta, Vote, begins_a_term, encoding, fault, from_message,
    lacks_committed, lead, rebuild, to_message,
};
use crate::host::blocking;
use crate::membership::check_described;
use crate::node::Node;
use crate::pki::certificates;
use crate::tls::require_node;

/// Serves Raft's messages.
#[derive(Debug, Clone)]
pub struct RaftService {
    node: Arc<Node>,
    /// When entries that were not taken were last mentioned in the log.
    mentioned: Arc<Mutex<Option<Instant>>>,
}

/// How often they are.
const MENTION_EVERY: Duration = Duration::from_secs(60);

impl RaftService {
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self { node, mentioned: Arc::default() }
    }

    /// The caller is a node, was not removed, and its certificate was not revoked.
    fn admit<T>(&self, request: &Request<T>) -> Result<NodeId, Status> {
        self.node.admit(request)?;
        require_node(request)
    }

    /// The leader, which knows all members, does nothing for who is none, whatever it shows. (What
    /// Raft's own messages come from is not asked: a copy that is behind does not know the member yet
    /// that is to bring it up to date.)
    fn member(&self, from: NodeId) -> Result<(), Status> {
        if !self.node.leads() || self.node.is_member(from) {
            return Ok(());
        }
        // One that joins may be a moment early.
        Err(Status::permission_denied(format!("node {from} is not a member of this cluster (yet)")))
    }

    /// Entries from a leader. Those that cannot be read, or do not fit together, are not taken, and this
    /// member stays behind.
    fn entries(&self, from: NodeId, message: &RaftMessage) -> Result<AppendRequest, Status> {
        let read = from_message::<AppendRequest>(message);
        let request = read.map_err(|status| {
            let version = env!("CARGO_PKG_VERSION");
            self.take_none(format!(
                "this agent, version {version}, cannot read the log entries of node {from} ({}) \
                 and rejects them; install the version that the other nodes run",
                status.message()
            ))
        })?;
        let is_lacking =
            |now: &Metrics| lacks_committed(&request, now.current_term, now.last_applied);
        if lead::look(self.node.raft(), is_lacking) {
            return Err(self.take_none(format!(
                "COMMITTED WRITES ARE MISSING on the leader, node {from}: members have lost synced \
                 data (a disk that ignores flushes, or a data directory restored from a copy). \
                 This member still has the writes and rejects that leader's entries. Stop this \
                 agent, then run `node-agent recover` to start a new cluster from this copy, or \
                 `node-agent rebuild --force` to discard this copy and lose the writes"
            )));
        }
        match fault(&request) {
            None => {
                self.node.hear_leader(from, request.vote.leader_id.term);
                Ok(request)
            }
            Some(why) => Err(self.take_none(format!(
                "the log entries that node {from} sent {why}: they are rejected, and the leader \
                 must send them again"
            ))),
        }
    }

    fn take_none(&self, why: String) -> Status {
        if is_due(&self.mentioned, Instant::now()) {
            tracing::error!("{why}");
        }
        Status::failed_precondition(why)
    }

    /// Refuses its vote while it does not know what it promised: see [`crate::recovery::rebuild`].
    fn remembers(&self) -> Result<(), Status> {
        match rebuild::resume(&self.node.config().data_dir) {
            Ok(None) => Ok(()),
            // Also where the disk does not say.
            Ok(Some(_)) | Err(_) => {
                Err(Status::failed_precondition("this node is being rebuilt and does not vote"))
            }
        }
    }

    /// Refuses what would have to be written, while there is no room for it.
    fn room(&self) -> Result<(), Status> {
        if self.node.db().disk_low() {
            return Err(no_room());
        }
        Ok(())
    }
}

/// Whether it is time to say something again.
fn is_due(last: &Mutex<Option<Instant>>, now: Instant) -> bool {
    let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
    let due = last.is_none_or(|last| now.duration_since(last) >= MENTION_EVERY);
    if due {
        *last = Some(now);
    }
    due
}

fn no_room() -> Status {
    Status::resource_exhausted("this node's disk is full")
}

fn failed(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("Raft stopped on this node: {error}"))
}

/// A full disk takes no entries, but answers heartbeats while it can: the leader's reads, and with them all node leases, must
/// not end because disks run full. Nor when another member leads then. So it takes what that one needs before it renews a
/// lease: its probes for where the logs agree, its blank entry (section 8 of the Raft paper), and its epoch.
fn has_room(node: &Node, request: &AppendRequest) -> bool {
    let Some(first) = request.entries.first().filter(|_| node.db().disk_low()) else {
        return !node.db().disk_exhausted();
    };
    let is_probe = Some(first.log_id.index) <= lead::look(node.raft(), |now| now.last_log_index);
    (is_probe || begins_a_term(request)) && !node.db().disk_exhausted()
}

/// openraft answers a heartbeat without waiting for the disk. A member whose disk hangs must count as silent, or it
/// would never lose its vote to a working learner.
///
/// Below level 2 the leader may run release 0.2.0, which takes an answer as proof that this member stores entries. The
/// answer then waits for the entries that came before it. It asks for no sync of its own, which would slow a slow disk.
async fn disk_keeps_up(node: &Node) -> bool {
    let begun = Instant::now();
    loop {
        let (waited, oldest) = (begun.elapsed(), node.db().unsynced_for());
        if oldest > node.config().timings.silence_limit() {
            return false;
        }
        if oldest <= waited || node.machine().level() >= Level::TWO {
            return true;
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

type Messages = Pin<Box<dyn Stream<Item = Result<RaftMessage, Status>> + Send>>;

#[tonic::async_trait]
impl RaftApi for RaftService {
    type AppendStream = Messages;

    async fn append(
        &self,
        request: Request<Streaming<RaftMessage>>,
    ) -> Result<Response<Messages>, Status> {
        let from = self.admit(&request)?;
        let service = self.clone();
        let input = request.into_inner();
        // Of each request that Raft has not answered yet, whether the leader waits for that.
        let owed: Arc<Mutex<VecDeque<bool>>> = Arc::default();
        let coming = owed.clone();
        // Ends at the first thing that is wrong; the leader then begins anew.
        let begin = (input, Owed::default());
        let requests = futures::stream::unfold(begin, move |(mut input, mut is_owed)| {
            let (service, coming) = (service.clone(), coming.clone());
            async move {
                let message = input.message().await.ok()??;
                let request = service.entries(from, &message).ok()?;
                if !has_room(&service.node, &request) {
                    return None;
                }
                let owed = is_owed.next(!request.entries.is_empty());
                coming.lock().unwrap_or_else(PoisonError::into_inner).push_back(owed);
                Some((request, (input, is_owed)))
            }
        });
        let answers = self.node.raft().stream_append(requests);
        let messages = answers.filter_map(move |answer| {
            let owed = owed.lock().unwrap_or_else(PoisonError::into_inner).pop_front();
            let is_news = owed != Some(false) || !matches!(answer, Ok(Ok(_)));
            let message = || to_message(&answer.map_err(failed)?);
            futures::future::ready(is_news.then(message))
        });
        Ok(Response::new(Box::pin(messages)))
    }

    async fn append_once(
        &self,
        request: Request<RaftMessage>,
    ) -> Result<Response<RaftMessage>, Status> {
        let from = self.admit(&request)?;
        let request = self.entries(from, request.get_ref())?;
        if !has_room(&self.node, &request) {
            return Err(no_room());
        }
        let last = request.last_log_id();
        let answer = self.node.raft().append_entries(request).await.map_err(failed)?;
        if answer.is_ok() && !disk_keeps_up(&self.node).await {
            return Err(Status::unavailable("this node's disk does not complete its writes"));
        }
        Ok(Response::new(to_message(&AppendResponse::of(answer, last))?))
    }

    async fn vote(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        self.admit(&request)?;
        self.remembers()?;
        if self.node.db().disk_exhausted() {
            self.room()?;
        }
        let candidacy: Candidacy = from_message(request.get_ref())?;
        let vote = candidacy.into_request(lead::look(self.node.raft(), |now| now.vote));
        let answer = self.node.raft().vote(vote).await.map_err(failed)?;
        Ok(Response::new(to_message(&answer)?))
    }

    async fn pre_vote(
        &self,
        request: Request<RaftMessage>,
    ) -> Result<Response<RaftMessage>, Status> {
        self.admit(&request)?;
        self.remembers()?;
        let candidacy: Candidacy = from_message(request.get_ref())?;
        let vote = candidacy.into_request(lead::look(self.node.raft(), |now| now.vote));
        let answer = self.node.raft().pre_vote(vote).await.map_err(failed)?;
        Ok(Response::new(to_message(&answer)?))
    }

    async fn transfer_leader(
        &self,
        request: Request<RaftMessage>,
    ) -> Result<Response<RaftMessage>, Status> {
        self.admit(&request)?;
        self.remembers()?;
        self.room()?;
        let transfer = from_message(request.get_ref())?;
        let answer = self.node.raft().handle_transfer_leader(transfer).await.map_err(failed)?;
        Ok(Response::new(to_message(&answer)?))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<SnapshotChunk>>,
    ) -> Result<Response<RaftMessage>, Status> {
        self.admit(&request)?;
        self.room()?;
        let mut chunks = request.into_inner();
        let first =
            chunks.message().await?.ok_or_else(|| Status::invalid_argument("no snapshot"))?;
        encoding::check_version(first.version)
            .map_err(|error| Status::failed_precondition(error.to_string()))?;
        let (vote, meta): (Vote, SnapshotMeta) = encoding::decode(&first.header)
            .map_err(|_| Status::invalid_argument("the snapshot's header is damaged"))?;
        // Raft takes for granted what every leader that follows the protocol keeps to.
        if meta
            .last_log_id
            .is_some_and(|last| last.committed_leader_id().term > vote.leader_id.term)
        {
            return Err(Status::invalid_argument("the snapshot has a later term than its leader"));
        }
        // The snapshot may change the voters, whose majority then says nothing about earlier times.
        self.node.note_support(vote.leader_id.term);
        let disk = |error: std::io::Error| Status::resource_exhausted(error.to_string());
        let folder = self.node.db().folder().join("snapshots");
        let (snapshot, mut file) = SnapshotFile::receive(&folder).map_err(disk)?;
        let mut chunk = Some(first);
        while let Some(piece) = chunk {
            self.room()?;
            let written = blocking(self.node.db().host(), move || {
                file.write_all(&piece.data)?;
                Ok::<_, std::io::Error>(file)
            });
            file = written.await.map_err(failed)?.map_err(disk)?;
            chunk = chunks.message().await?;
        }
        let (snapshot, verified) = blocking(self.node.db().host(), move || {
            let verified = file.sync_all().and_then(|()| snapshot.verify());
            (snapshot, verified)
        })
        .await
        .map_err(failed)?;
        // Checked before Raft sees it: a damaged snapshot must not stop this node.
        let found = verified.map_err(|error| Status::data_loss(error.to_string()))?;
        if found != meta {
            return Err(Status::invalid_argument("the snapshot does not match its header"));
        }
        let answer = self
            .node
            .raft()
            .install_full_snapshot(
                vote,
                Snapshot { meta, snapshot: SnapshotData::Received(snapshot) },
            )
            .await
            .map_err(failed)?;
        Ok(Response::new(to_message(&answer)?))
    }

    async fn forward(
        &self,
        request: Request<RaftMessage>,
    ) -> Result<Response<RaftMessage>, Status> {
        let from = self.admit(&request)?;
        let asked = from_message(request.get_ref())?;
        self.member(from)?;
        if self.node.peers().returns(from.0) {
            lead::send_now(self.node.raft(), from.0).await;
        }
        if let Forward::Describe { id, .. } | Forward::BeginAnew { id } = &asked
            && *id != from.0
        {
            return Err(Status::permission_denied("a node may make this request only for itself"));
        }
        if let Forward::Describe { node, .. } = &asked {
            check_described(&node.api_address, &node.enrol_address, &node.zone)
                .map_err(Status::invalid_argument)?;
        }
        // Less than the asking member waits: it is to hear what became of it.
        let limit = self.node.config().request_timeout / 2;
        Ok(Response::new(to_message(&self.node.lead(asked, limit).await)?))
    }

    async fn renew(
        &self,
        request: Request<RenewRequest>,
    ) -> Result<Response<RenewResponse>, Status> {
        let from = self.admit(&request)?;
        self.member(from)?;
        let request = request.into_inner();
        if request.node_id != from.0 {
            return Err(Status::permission_denied(format!(
                "node {from} requested node {}'s certificate; a node may request only its own",
                request.node_id
            )));
        }
        let certificate_pem = certificates::issue_next(&self.node, &request).await?;
        Ok(Response::new(RenewResponse { certificate_pem }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_goes_on_is_mentioned_once_a_minute() {
        let (last, now) = (Mutex::default(), Instant::now());
        assert!(is_due(&last, now));
        assert!(!is_due(&last, now + MENTION_EVERY / 2));
        assert!(is_due(&last, now + MENTION_EVERY));
        assert!(!is_due(&last, now + MENTION_EVERY));
    }
}
