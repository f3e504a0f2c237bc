//! The handle that the agent works with.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use futures::stream::BoxStream;
use proto_internal::v1;
use proto_internal::v1::enrolment_server::EnrolmentServer;
use proto_internal::v1::raft_server::RaftServer;
use proto_types::{Level, Name, NodeId, Revision, keys};
use tokio::sync::watch;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::consensus::{Forwarded, takeover};
use crate::error::{MembershipError, NotLeader, OpenError, ReadAtError, StoreError, WatchError};
use crate::host::Listen;
use crate::machine::ANSWER_BYTES;
use crate::membership;
use crate::membership::level::{self, Joins};
use crate::membership::{removal, rename};
use crate::node::{Node, Outage, backup, verify};
use crate::pki::login_cipher::LoginCipher;
use crate::pki::secrets::{self, SecretError};
use crate::pki::{authority, certificates, logins};
use crate::service::{EnrolmentService, RaftService};
use crate::tls::{self, Admit, TlsConnection};
use crate::types::{
    Confirmed, Consistency, History, KeyValue, Leadership, Member, RangeResult, Txn, TxnOutcome,
    WatchBatch,
};

/// The largest gRPC message taken from clients and nodes, bytes.
const MESSAGE_MAX: usize = 64 << 20;

/// Refuses private keys.
fn public(key: &str) -> Result<(), StoreError> {
    if key.starts_with(keys::PRIV) { Err(StoreError::Private(key.to_owned())) } else { Ok(()) }
}

fn not_leader(answer: Forwarded) -> NotLeader {
    match answer {
        Forwarded::NotLeader { leader } => NotLeader::Elsewhere { leader: leader.map(NodeId) },
        Forwarded::Unavailable(why) | Forwarded::Unknown(why) => NotLeader::Unconfirmed(why),
        other => NotLeader::Unconfirmed(other.to_string()),
    }
}

/// A member of a cluster; cheap to clone.
#[derive(Debug, Clone)]
pub struct Cluster {
    node: Arc<Node>,
}

impl Cluster {
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self { node }
    }

    pub(crate) fn node(&self) -> &Arc<Node> {
        &self.node
    }

    /// This node's id.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        self.node.id()
    }
    /// The directory with this member's databases and keys.
    #[must_use]
    pub fn data_dir(&self) -> &std::path::Path {
        &self.node.config().data_dir
    }
    /// This node's name, and each new one.
    #[must_use]
    pub fn node_name(&self) -> watch::Receiver<String> {
        self.node.label()
    }
    /// The cluster's id, which stands in every certificate.
    #[must_use]
    pub fn cluster_id(&self) -> &str {
        &self.node.identity().cluster_id
    }
    /// The cluster's name.
    #[must_use]
    pub fn cluster_name(&self) -> &str {
        &self.node.identity().cluster_name
    }
    /// SHA-256, hexadecimal, of the DER of the certificate of the CA that signs.
    #[must_use]
    pub fn ca_fingerprint(&self) -> String {
        self.node.trusted().signer_fingerprint()
    }

    /// The certificates of the trusted CAs, PEM. The one that signs comes first.
    #[must_use]
    pub fn ca_certificates(&self) -> String {
        self.node.trusted().bundle()
    }
    /// A new private key, followed by a certificate chain for an HTTPS server with these DNS names
    /// and IP addresses, as one PEM text. It needs no quorum, and blocks on the disk.
    ///
    /// # Errors
    /// Why this node cannot sign.
    pub fn issue_https(&self, names: &[String], lasts: Duration) -> Result<String, String> {
        crate::pki::https::issue(&self.node, names, lasts)
    }

    /// Waits until this node has applied a feature level of at least `level`.
    pub async fn level_reached(&self, level: Level) {
        let mut applied = self.node.machine().applied();
        while self.level() < level {
            if applied.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
    /// The cluster's feature level, as this node has applied it. It does not wait for a quorum.
    #[must_use]
    pub fn level(&self) -> Level {
        self.node.machine().level()
    }
    /// The mark for [`Cluster::raise_level`]. Read it before [`Cluster::members`].
    ///
    /// # Errors
    /// [`StoreError`]; within the request timeout.
    pub async fn joins(&self) -> Result<Joins, StoreError> {
        level::joins(&self.node).await
    }
    /// Raises the feature level together with `txn`. The caller must have checked that every member
    /// supports the level. The outcome is a conflict if a node has joined since `joins` was read.
    ///
    /// # Errors
    /// [`StoreError::Invalid`]: the level is not above the current one, or is above [`Level::MAX`].
    pub async fn raise_level(
        &self,
        level: Level,
        joins: Joins,
        txn: Txn,
    ) -> Result<TxnOutcome, StoreError> {
        txn.keys().try_for_each(public)?;
        level::raise(&self.node, level, joins, txn).await
    }

    /// One key, and the store's revision that the answer belongs to.
    ///
    /// # Errors
    /// [`StoreError`]; within the request timeout.
    pub async fn get(
        &self,
        key: &str,
        consistency: Consistency,
    ) -> Result<(Option<KeyValue>, Revision), StoreError> {
        public(key)?;
        self.node.get(key, consistency).await
    }
    /// Keys with a prefix, in order, after `after` (empty: from the first), at most `limit` (0: all).
    ///
    /// # Errors
    /// [`StoreError`]; within the request timeout.
    pub async fn range(
        &self,
        prefix: &str,
        after: &str,
        limit: usize,
        consistency: Consistency,
    ) -> Result<RangeResult, StoreError> {
        self.node.range(prefix, after, limit, consistency, false).await
    }
    /// One key as it was right after a revision. That is the same wherever it is read; a revision
    /// that this node has not applied yet is waited for, within the request timeout.
    ///
    /// # Errors
    /// [`ReadAtError::Compacted`]: it is too long ago.
    pub async fn get_at(
        &self,
        key: &str,
        revision: Revision,
    ) -> Result<Option<KeyValue>, ReadAtError> {
        public(key)?;
        self.node.get_at(key, revision).await
    }
    /// As [`Cluster::range`], right after a revision.
    ///
    /// # Errors
    /// [`ReadAtError::Compacted`]: it is too long ago.
    pub async fn range_at(
        &self,
        prefix: &str,
        after: &str,
        limit: usize,
        revision: Revision,
    ) -> Result<RangeResult, ReadAtError> {
        self.node.range_at(prefix, after, limit, revision).await
    }
    /// Who changed what, the newest first: of one key (`exact`) or of all keys with a prefix.
    /// Before a revision (0: up to now); about `limit` changes (0: 100, at most 1000), fewer where
    /// they are large. As fresh as a quorum confirms; without one, what this node has applied.
    ///
    /// # Errors
    /// [`StoreError`]
    pub async fn history(
        &self,
        prefix: &str,
        exact: bool,
        before: Revision,
        limit: usize,
    ) -> Result<History, StoreError> {
        public(prefix)?;
        self.node.history(prefix, exact, before, limit).await
    }
    /// As [`Cluster::range`], but not more than fits into one message: for clients, who go on after
    /// the last key where there is more.
    ///
    /// # Errors
    /// [`StoreError`]; within the request timeout.
    pub async fn range_page(
        &self,
        prefix: &str,
        after: &str,
        limit: usize,
        consistency: Consistency,
    ) -> Result<RangeResult, StoreError> {
        self.node.range_within(prefix, after, limit, ANSWER_BYTES, consistency, false).await
    }
    /// Counts a client's request.
    ///
    /// # Errors
    /// [`StoreError::TooOften`]
    pub fn take_turn(&self, client: &str) -> Result<(), StoreError> {
        self.node.take_turn(client)
    }
    /// Proposes a transaction wherever the leader is, and repeats it safely until its outcome is
    /// known or the request timeout (5 s) is over.
    ///
    /// # Errors
    /// [`StoreError::NoQuorum`]: nothing was written. [`StoreError::UnknownOutcome`]: repeat with
    /// the same name ([`Txn::named`]).
    pub async fn txn(&self, txn: Txn) -> Result<TxnOutcome, StoreError> {
        logins::check_public(&txn)?;
        self.node.txn(txn).await
    }

    /// As [`Cluster::txn`], and it may also name keys under [`keys::LOGINS`].
    ///
    /// # Errors
    /// As [`Cluster::txn`].
    pub async fn login_txn(&self, txn: Txn) -> Result<TxnOutcome, StoreError> {
        txn.keys().try_for_each(logins::check_key)?;
        self.node.txn(txn).await
    }

    /// As [`Cluster::get`], also for a key under [`keys::LOGINS`]. Never return it to a client.
    ///
    /// # Errors
    /// [`StoreError`]
    pub async fn login_record(
        &self,
        key: &str,
        consistency: Consistency,
    ) -> Result<Option<KeyValue>, StoreError> {
        logins::check_key(key)?;
        Ok(self.node.get(key, consistency).await?.0)
    }

    /// All keys with a prefix that is under [`keys::LOGINS`]. Never return them to a client.
    ///
    /// # Errors
    /// [`StoreError`]
    pub async fn login_records(
        &self,
        prefix: &str,
        consistency: Consistency,
    ) -> Result<RangeResult, StoreError> {
        logins::check_key(prefix)?;
        self.node.range(prefix, "", 0, consistency, prefix.starts_with(keys::LOGINS)).await
    }

    /// The key that signs sessions, the same on all members. It reads a file.
    ///
    /// # Errors
    /// [`StoreError::Failed`]: this node's sealing key is unusable.
    pub fn session_key(&self) -> Result<ring::hmac::Key, StoreError> {
        logins::session_key(&self.node)
    }

    /// The cipher for secrets in login records, the same on all members. It reads a file.
    ///
    /// # Errors
    /// [`StoreError::Failed`]: this node's sealing key is unusable.
    pub fn login_cipher(&self) -> Result<LoginCipher, StoreError> {
        LoginCipher::current(&self.node)
    }

    /// The ciphers of earlier clusters, from `before-*/sealing.key` in the data directory.
    #[must_use]
    pub fn earlier_login_ciphers(&self) -> Vec<LoginCipher> {
        LoginCipher::earlier(&self.node.config().data_dir)
    }

    /// Whether a certificate is accepted now: not revoked, not expired, and of a trusted CA.
    #[must_use]
    pub fn admits_certificate(&self, record: &proto_types::record::CertificateRecord) -> bool {
        certificates::admits(&self.node, record)
    }
    /// Every change of keys with a prefix from a revision on (0: from now on), as this node
    /// applies them: in revision order, none lost, none doubled.
    ///
    /// # Errors
    /// [`WatchError::Compacted`]; the stream ends with an error when it cannot go on.
    pub fn watch(
        &self,
        prefix: &str,
        from: Revision,
    ) -> Result<BoxStream<'static, Result<WatchBatch, WatchError>>, WatchError> {
        self.node.watch(prefix, from)
    }
    /// As [`Cluster::watch`], for a client: counted against this node's limit, and with a batch
    /// without events where nothing else was to say for a while, to tell how far the watch is.
    ///
    /// # Errors
    /// [`WatchError::TooMany`], and as [`Cluster::watch`].
    pub fn watch_for_client(
        &self,
        prefix: &str,
        from: Revision,
    ) -> Result<BoxStream<'static, Result<WatchBatch, WatchError>>, WatchError> {
        self.node.watch_for_client(prefix, from)
    }

    /// The leader, as this node knows.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.node.leader().map(NodeId)
    }
    /// The leader, by Raft on this node, or by what leaders of a later term have sent here. Raft stands still while the
    /// disk takes no writes, and knows of no election meanwhile.
    #[must_use]
    pub fn latest_leader(&self) -> Option<NodeId> {
        self.node.latest_leader().map(NodeId)
    }
    /// Whether another node that led gives a sign of life within a limit, before a third one leads.
    pub async fn leader_alive(&self, leader: NodeId, limit: Duration) -> bool {
        self.node.leader_alive(leader.0, limit).await
    }
    /// Resolves once there is no use in waiting for an answer of another node that led: somebody
    /// else leads, or it gave no sign of life for so long. One that lost its power refuses nothing.
    pub async fn leader_lost(&self, leader: NodeId, patience: Duration) {
        self.node.leader_lost(leader.0, patience).await;
    }
    /// The Raft term, as this node knows.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.node.term()
    }
    /// Whether this node leads, and since when; changes are seen at once.
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.node.leadership()
    }
    /// Since when this leader has heard nothing of another member, milliseconds: the last message that was answered
    /// went out then, and several do each second. None where it does not lead, or never heard of it.
    #[must_use]
    pub fn contact_ms(&self, member: NodeId) -> Option<u64> {
        self.node.contact_ms(member.0)
    }
    /// Confirms with a quorum, by messages sent after this call began, that this node leads. Calls
    /// at the same time share these messages; in large clusters one waits for up to 100 ms for others.
    ///
    /// # Errors
    /// [`NotLeader`]
    pub async fn confirm_leadership(&self) -> Result<Confirmed, NotLeader> {
        self.node.alive().map_err(|error| NotLeader::Unconfirmed(error.to_string()))?;
        self.node.note_support(self.term());
        let confirmed = self.node.confirm(self.node.config().request_timeout).await;
        confirmed.map_err(not_leader)
    }
    /// As [`Cluster::confirm_leadership`], and sends nothing for it: Raft's next heartbeat confirms it, which goes out
    /// within one and a fifth of its interval. For what comes all the time and can wait for so long.
    ///
    /// # Errors
    /// [`NotLeader`]
    pub async fn await_confirmation(&self) -> Result<Confirmed, NotLeader> {
        self.node.alive().map_err(|error| NotLeader::Unconfirmed(error.to_string()))?;
        self.node.note_support(self.term());
        let confirmed = self.node.await_confirmation(self.node.config().request_timeout).await;
        confirmed.map_err(not_leader)
    }
    /// This member's durable term, and for how long it has not counted towards a confirmation in an
    /// earlier one. `None`: it has seen no earlier term since it started.
    #[must_use]
    pub fn since_earlier_term(&self) -> Option<(u64, Duration)> {
        self.node.since_earlier_term()
    }
    /// The voters, unless the membership is joint or has changed in `term` or later.
    #[must_use]
    pub fn voters_since_before(&self, term: u64) -> Option<std::collections::BTreeSet<NodeId>> {
        self.node.voters_since_before(term)
    }

    /// All members, as this node knows.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.node.members()
    }
    /// What `cluster status` shows; `quorum` is confirmed for this answer.
    pub async fn status(&self) -> v1::ClusterStatus {
        membership::status(&self.node).await
    }
    /// Has all members compute a checksum of their copies at one place of the log, and compares.
    ///
    /// # Errors
    /// [`StoreError`]: there is no quorum to begin it with.
    pub async fn verify(&self) -> Result<v1::Verification, StoreError> {
        verify::verify(&self.node).await.map(verify::to_api)
    }
    /// The bytes of a backup ([`proto_types::backup`]) of the present state, piece by piece, while writes
    /// go on. Memory does not grow with the state; a reader that is too slow is given up.
    ///
    /// # Errors
    /// [`StoreError`]; two backups at once are sent by one node at most.
    pub async fn backup(
        &self,
        consistency: Consistency,
    ) -> Result<BoxStream<'static, Result<Vec<u8>, StoreError>>, StoreError> {
        backup::backup(&self.node, consistency).await
    }
    /// A one-time join token. 0: valid for an hour.
    ///
    /// # Errors
    /// [`MembershipError`]
    pub async fn create_token(
        &self,
        ttl_s: u32,
    ) -> Result<v1::CreateTokenResponse, MembershipError> {
        membership::create_token(&self.node, ttl_s).await
    }
    /// Takes a node (name or id) out of the cluster, unless it owns VMs. It learns so and stops
    /// serving. What interrupted it, asking again ends it.
    ///
    /// # Errors
    /// [`MembershipError`]
    pub async fn remove_node(&self, node: &str) -> Result<(), MembershipError> {
        removal::remove_node(&self.node, node).await
    }
    /// Has another voter lead: `to`, else the one whose log is furthest. The answer is who leads.
    ///
    /// # Errors
    /// [`MembershipError`]; `Invalid` where `to` cannot lead, or nobody else can.
    pub async fn transfer_leader(&self, to: Option<NodeId>) -> Result<NodeId, MembershipError> {
        membership::transfer_leader(&self.node, to).await
    }
    /// Asks a third voter to replace the leader of `term`, which need not cooperate. Returns the voter that starts an
    /// election; `None` if that term is over, this node leads, or no voter agreed.
    pub async fn replace_leader(&self, term: u64) -> Option<NodeId> {
        let limit = Duration::from_millis(self.node.config().timings.election_min_ms);
        takeover::request(self.node.raft(), self.node.peers(), term, limit).await.map(NodeId)
    }
    /// Whether a majority of the voters answers this node within `limit`, whoever leads.
    pub async fn reaches_majority(&self, limit: Duration) -> bool {
        tokio::time::timeout(limit, self.node.majority_answers()).await.is_ok()
    }
    /// What a request need not wait for: the `fenced` nodes or, if reads find no quorum, the quorum
    /// and the members that do not answer. Only the second case takes time, 250 ms at most.
    pub async fn outage(&self, fenced: BTreeSet<NodeId>) -> Outage {
        self.node.outage(fenced).await
    }
    /// Hands leadership over where this node leads, before a planned end; waits for it at most 2 s.
    pub async fn hand_over(&self) {
        self.node.hand_over().await;
    }
    /// Changes a node's name, which is only a label. The history says that `author` did.
    ///
    /// # Errors
    /// [`MembershipError`]
    pub async fn rename_node(
        &self,
        node: NodeId,
        name: &Name,
        author: &str,
    ) -> Result<(), MembershipError> {
        rename::rename_node(&self.node, node, name, author).await
    }
    /// Keeps a secret of people's, encrypted; an earlier one of this name is replaced.
    ///
    /// # Errors
    /// [`SecretError`]
    pub async fn set_secret(
        &self,
        name: &Name,
        clear: &[u8],
        author: &str,
    ) -> Result<(), SecretError> {
        secrets::put(&self.node, name, clear, author).await
    }

    /// A secret, for use on this node: never to be given to whoever asks.
    ///
    /// # Errors
    /// [`SecretError`]
    pub async fn secret(&self, name: &Name) -> Result<zeroize::Zeroizing<Vec<u8>>, SecretError> {
        secrets::get(&self.node, name).await
    }

    /// The revision at which a secret was last given; `None`: there is none.
    ///
    /// # Errors
    /// [`StoreError`]
    pub async fn secret_revision(&self, name: &Name) -> Result<Option<Revision>, StoreError> {
        secrets::revision(&self.node, name).await
    }

    /// The names of the secrets that begin with `prefix`, confirmed by a quorum.
    ///
    /// # Errors
    /// [`StoreError`]
    pub async fn secret_names(&self, prefix: &str) -> Result<Vec<Name>, StoreError> {
        secrets::names(&self.node, prefix).await
    }

    /// Forgets a secret.
    ///
    /// # Errors
    /// [`SecretError`]
    pub async fn delete_secret(&self, name: &Name, author: &str) -> Result<(), SecretError> {
        secrets::delete(&self.node, name, author).await
    }

    /// A client certificate for a PEM certificate request.
    ///
    /// # Errors
    /// [`MembershipError`]
    pub async fn issue_client(
        &self,
        name: &str,
        csr_pem: &str,
        caller: Option<&str>,
    ) -> Result<v1::IssueClientResponse, MembershipError> {
        membership::issue_client(&self.node, name, csr_pem, caller).await
    }

    /// The CA's certificate and all that it signed, with their states.
    ///
    /// # Errors
    /// [`MembershipError`]
    pub async fn certificates(&self) -> Result<Vec<v1::Certificate>, MembershipError> {
        Ok(certificates::list(&self.node).await?)
    }
    /// The clients that a certificate lets in now, as this node has applied it: neither revoked, nor
    /// over, nor of a CA that was dropped.
    ///
    /// # Errors
    /// [`StoreError`]
    pub async fn certified_clients(&self) -> Result<BTreeSet<String>, StoreError> {
        certificates::clients(&self.node).await
    }
    /// The certificate that this node shows in handshakes.
    #[must_use]
    pub fn certificate(&self) -> v1::Certificate {
        certificates::shown_own(&self.node, &self.node.certificate()).unwrap_or_default()
    }
    /// Gets this node a new certificate on a new key now; it is shown from the next handshake on.
    /// What was begun is ended, also where nobody waits for it any more.
    ///
    /// # Errors
    /// [`MembershipError::NotRenewed`]
    pub async fn renew_certificate(&self) -> Result<v1::Certificate, MembershipError> {
        self.node.renew().await?;
        Ok(self.certificate())
    }
    /// Has all certificates of a client, or the one with this serial number, count no more, for ever:
    /// new connections and requests are refused, open connections are cut. `by`: who asked for it.
    ///
    /// # Errors
    /// [`MembershipError::UnknownCertificate`]; `Invalid` for what a member works with.
    pub async fn revoke_certificates(
        &self,
        what: &str,
        by: &str,
    ) -> Result<Vec<v1::Certificate>, MembershipError> {
        certificates::revoke(&self.node, what, by).await
    }

    /// Begins to replace the cluster's CA, or answers how far that is. It goes on by itself until all
    /// nodes have certificates of the new one; the old one is trusted until
    /// [`Cluster::finish_ca_rotation`]. `by`: who asked for it.
    ///
    /// # Errors
    /// [`MembershipError`]; `CannotSign` where this node cannot use the CA's key.
    pub async fn rotate_ca(&self, by: &str) -> Result<v1::CaStatus, MembershipError> {
        authority::rotation::begin(&self.node, by).await
    }
    /// Drops the CA that was replaced: what it signed is refused, and connections of those who
    /// showed that are cut.
    ///
    /// # Errors
    /// [`MembershipError`]; `Invalid` where a node still needs it, without `force`
    /// `NoAdministratorLeft` where all administrators by documents do.
    pub async fn finish_ca_rotation(
        &self,
        by: &str,
        force: bool,
    ) -> Result<v1::CaStatus, MembershipError> {
        authority::rotation::finish(&self.node, by, force).await
    }
    /// Which CA signs, and how far its rotation is.
    ///
    /// # Errors
    /// [`MembershipError`]
    pub async fn ca_status(&self) -> Result<v1::CaStatus, MembershipError> {
        authority::rotation::status(&self.node, Consistency::Linearizable).await
    }

    /// A gRPC channel to a member: mTLS, accepted only from that very node, shared and kept.
    /// It connects at its first use, and again after a failure.
    ///
    /// # Errors
    /// [`MembershipError::UnknownNode`]
    pub fn peer_channel(&self, node: NodeId) -> Result<Channel, MembershipError> {
        if Outage::includes(node) {
            return Ok(tls::refusing_channel());
        }
        let members = self.node.members();
        let member = members.iter().find(|member| member.node_id == node);
        let channel =
            member.and_then(|member| self.node.peers().shared(node.0, &member.api_address));
        channel.ok_or_else(|| MembershipError::UnknownNode(node.to_string()))
    }
    /// The same, but a connection of its own, whose work is done by the runtime that asks for it.
    ///
    /// # Errors
    /// [`MembershipError::UnknownNode`]
    pub fn own_peer_channel(&self, node: NodeId) -> Result<Channel, MembershipError> {
        let members = self.node.members();
        let channel = members.iter().find(|member| member.node_id == node).and_then(|member| {
            self.node.peers().note(node.0, &member.api_address);
            self.node.peers().dedicated(node.0)
        });
        channel.ok_or_else(|| MembershipError::UnknownNode(node.to_string()))
    }
    /// The same, to the member's API port on another of its addresses. `None`: it is no member.
    #[must_use]
    pub fn own_peer_channel_at(&self, node: NodeId, address: std::net::IpAddr) -> Option<Channel> {
        let members = self.node.members();
        let member = members.iter().find(|member| member.node_id == node)?;
        let (_, port) = proto_types::split_host_port(&member.api_address)?;
        self.node.peers().dedicated_at(node, std::net::SocketAddr::new(address, port).to_string())
    }
    /// Whether the other end of a connection may still ask for anything: it is no removed node, and
    /// its certificate was not revoked.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, in words by which a node learns that it was removed.
    pub fn admit<T>(&self, request: &Request<T>) -> Result<(), Status> {
        self.node.admit(request)
    }
    /// The calling node's id, if it is a present member.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, `UNAUTHENTICATED`
    pub fn require_member<T>(&self, request: &Request<T>) -> Result<NodeId, Status> {
        let id = tls::require_node(request)?;
        self.node.admit(request)?;
        if self.node.was_removed(id) || !self.members().iter().any(|m| m.node_id == id) {
            return Err(Status::permission_denied(format!(
                "node {id} is not a member of this cluster"
            )));
        }
        Ok(id)
    }

    /// Resolves when this member can take no part any more, with the reason: its database failed,
    /// it was removed from the cluster, or it was shut down. The agent stops its HA VMs and ends.
    pub async fn failed(&self) -> StoreError {
        let mut failure = self.node.failure();
        match failure.wait_for(Option::is_some).await {
            Ok(failure) => failure.clone().unwrap_or(StoreError::Shutdown),
            Err(_) => StoreError::Shutdown,
        }
    }
    /// Makes this member small, for now: what it has in memory for who reads it next is forgotten, and what it has there
    /// only comes into files. What is written from now on is in memory again.
    ///
    /// # Errors
    /// [`StoreError::Failed`]: it is not in files.
    pub async fn shrink(&self) -> Result<(), StoreError> {
        let shrunk = self.node.shrink().await;
        shrunk.map_err(|error| StoreError::Failed { why: error.to_string() })
    }
    /// Stops Raft and closes the database. The data folder can be opened again afterwards.
    pub async fn shutdown(&self) {
        self.node.shutdown().await;
    }
}

/// Services to mount, and connections to serve them on: the first (with the agent's own) on
/// [`Cluster::incoming`], the last on [`Cluster::enrol_incoming`].
impl Cluster {
    /// Raft's messages. For nodes only; it checks that itself.
    #[must_use]
    pub fn raft_service(&self) -> RaftServer<RaftService> {
        RaftServer::new(RaftService::new(self.node.clone())).max_decoding_message_size(MESSAGE_MAX)
    }
    /// For joining nodes.
    #[must_use]
    pub fn enrolment_service(&self) -> EnrolmentServer<EnrolmentService> {
        EnrolmentServer::new(EnrolmentService::new(self.node.clone()))
    }

    /// Accepts mTLS connections on the api port, for `serve_with_incoming`. Handshakes run side by
    /// side, each with a time limit; what is not TLS, or without a certificate of this cluster, is
    /// logged and dropped.
    ///
    /// # Errors
    /// [`OpenError`]: the node's key and certificates do not work.
    pub fn incoming<L: Listen>(
        &self,
        listener: L,
    ) -> Result<
        impl Stream<Item = std::io::Result<TlsConnection>> + Send + 'static + use<L>,
        OpenError,
    > {
        let tls =
            tls::member_server(self.node.credentials()).map_err(|error| self.unusable(&error))?;
        let admit = Admit::Members(self.cluster_id().to_owned(), self.node.trust().clone());
        Ok(tls::incoming(listener, tls, admit))
    }
    /// Accepts server-authenticated TLS connections on the enrolment port.
    ///
    /// # Errors
    /// [`OpenError`]: the node's key and certificates do not work.
    pub fn enrol_incoming<L: Listen>(
        &self,
        listener: L,
    ) -> Result<
        impl Stream<Item = std::io::Result<TlsConnection>> + Send + 'static + use<L>,
        OpenError,
    > {
        let tls =
            tls::enrol_server(self.node.credentials()).map_err(|error| self.unusable(&error))?;
        Ok(tls::incoming(listener, tls, Admit::Anyone))
    }

    fn unusable(&self, error: &dyn std::fmt::Display) -> OpenError {
        OpenError::Unusable { path: self.node.config().data_dir.clone(), detail: error.to_string() }
    }
}
