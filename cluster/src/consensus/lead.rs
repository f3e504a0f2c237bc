//! What only a leader can do, and what any member can see of Raft's state.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use openraft::async_runtime::instant::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal, LinearizableReadError, RaftError};
use openraft::raft::WriteResult;
use openraft::{LinearizerOption, ReadPolicy};
use tokio::time::Instant;

use super::follower_acks::is_quorum;
use super::network::Peers;
use super::types::{LogId, MemberNode, Metrics, Raft, TypeConfig};
use super::wire::Forwarded;
use crate::machine::Command;
use crate::types::Confirmed;

/// For writing the state out: it is large where a snapshot takes long, and nothing else waits for it.
const SNAPSHOT_LIMIT: Duration = Duration::from_secs(30);

/// A copy of Raft's state. openraft's own is never held: a borrow of it can block Raft.
pub(crate) fn current_metrics(raft: &Raft) -> Metrics {
    raft.metrics().borrow_watched().clone()
}

/// What `see`, which must not wait, makes of Raft's state now: for what is asked at each request,
/// where a copy of all of it would be most of the work.
pub(crate) fn look<T>(raft: &Raft, see: impl FnOnce(&Metrics) -> T) -> T {
    let metrics = raft.metrics();
    let now = metrics.borrow_watched();
    see(&now)
}

/// Calls `see` with Raft's state now and whenever there is another leader, vote or membership, or
/// Raft has failed; until it is gone. (All of its state changes with each heartbeat.)
pub(crate) async fn watch_metrics(raft: Raft, mut see: impl FnMut(&Metrics)) {
    let (mut news, mut metrics) = (raft.server_metrics(), raft.metrics());
    loop {
        let now = metrics.borrow_watched().clone();
        // The news come a moment before the rest.
        let is_whole = has_news_of(&now, &news.borrow_watched());
        if !is_whole && now.running_state.is_ok() {
            if metrics.changed().await.is_err() {
                return;
            }
            continue;
        }
        see(&now);
        if now.running_state.is_err() {
            return;
        }
        // On a follower, the news also change with each message from the leader.
        loop {
            if news.changed().await.is_err() {
                // Its last word.
                return see(&current_metrics(&raft));
            }
            if !has_news_of(&now, &news.borrow_watched()) {
                break;
            }
        }
    }
}

fn has_news_of(now: &Metrics, told: &openraft::metrics::RaftServerMetrics<TypeConfig>) -> bool {
    (now.state, now.current_leader) == (told.state, told.current_leader)
        && now.vote == told.vote
        && now.membership_config.log_id() == told.membership_config.log_id()
}

/// Why Raft stopped, if it did.
pub(crate) fn fatal(metrics: &Metrics) -> Option<String> {
    metrics.running_state.as_ref().err().map(ToString::to_string)
}

/// Whether this state is a leader's.
pub(crate) fn leads(metrics: &Metrics) -> bool {
    metrics.state == openraft::ServerState::Leader
}

/// Resolves when all that was ever committed before the last stop is applied again, and what is at
/// an index.
pub(crate) async fn recovered(raft: Raft, index: u64) -> bool {
    raft.wait_for_recovery(None).await.is_ok()
        && raft.wait(None).applied_index_at_least(Some(index), "an entry").await.is_ok()
}

/// Lets this node stand for election, where it did not at its start.
pub(crate) fn stand(raft: &Raft) {
    raft.runtime_config().elect(true);
}

/// Has a member sent now what it lacks, where openraft would wait before it tries again.
pub(crate) async fn send_now(raft: &Raft, member: u64) {
    // Of a Raft that ended the caller hears as well.
    let _ = raft.trigger().reset_backoff([member]).await;
}

/// Index of the last log entry that is committed and known to be, for display.
pub(super) fn last_index(metrics: &Metrics) -> u64 {
    metrics.last_log_index.unwrap_or(0)
}

fn index(log_id: Option<LogId>) -> u64 {
    log_id.map_or(0, |id| id.index)
}

/// Log entries that were applied since the log was last cut off, which left `kept` before that.
pub(crate) fn since_cut(metrics: &Metrics, kept: u64) -> u64 {
    let cut = metrics.purged.map_or(0, |purged| purged.index.saturating_add(kept));
    index(metrics.last_applied).saturating_sub(cut)
}

/// Log entries that were applied since the last snapshot. Without any, Raft makes nothing of another one.
pub(crate) fn since_snapshot(metrics: &Metrics) -> u64 {
    index(metrics.last_applied).saturating_sub(index(metrics.snapshot))
}

/// Has the state written out, and the log cut off as Raft is configured to. Waits for neither.
pub(crate) async fn snapshot(raft: &Raft) -> Result<(), String> {
    raft.trigger().snapshot().await.map_err(|error| error.to_string())
}

/// Has the state written out, and the log cut off but for the last `kept` entries.
pub(crate) async fn snapshot_and_cut(raft: &Raft, kept: u64) -> Result<(), String> {
    let before = look(raft, |now| index(now.snapshot));
    snapshot(raft).await?;
    let is_made = |now: &Metrics| index(now.snapshot) > before;
    let made = raft.wait(Some(SNAPSHOT_LIMIT)).metrics(is_made, "a snapshot").await;
    let cut = index(made.map_err(|error| error.to_string())?.snapshot).saturating_sub(kept);
    raft.trigger().purge_log(cut).await.map_err(|error| error.to_string())
}

/// Time since a quorum last answered this leader; None: not known.
fn quorum_silence(metrics: &Metrics) -> Option<Duration> {
    Some(metrics.last_quorum_acked?.elapsed())
}

/// Whether this state is one without contact: no leader is known, or it leads and a quorum has been
/// silent for longer than a limit.
pub(crate) fn out_of_touch(metrics: &Metrics, limit: Duration) -> bool {
    if !leads(metrics) {
        return metrics.current_leader.is_none();
    }
    let alone = metrics.membership_config.membership().voter_ids().count() <= 1;
    !alone && quorum_silence(metrics).is_none_or(|silence| silence > limit)
}

/// Proposes a command and waits for it to be applied.
pub(crate) async fn propose(
    raft: &Raft,
    command: Command,
    limit: Duration,
    fresh: Duration,
) -> Forwarded {
    let within = Within { asked: limit / 2, confirmed: limit };
    let mut answers = propose_all(raft, vec![command], within, fresh).await;
    answers.pop().unwrap_or_else(unconfirmed)
}

fn unconfirmed() -> Forwarded {
    Forwarded::Unknown("no majority confirmed the write in time".to_owned())
}

/// How long what is proposed may take.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Within {
    /// Until a quorum that was silent has answered; nothing was proposed before. Less than `confirmed`:
    /// callers hear of that before they stop waiting.
    pub(crate) asked: Duration,
    /// Until all of it is applied.
    pub(crate) confirmed: Duration,
}

/// Proposes commands in their order, with one message to Raft, and waits for them to be applied: an
/// answer to each.
pub(crate) async fn propose_all(
    raft: &Raft,
    commands: Vec<Command>,
    within: Within,
    fresh: Duration,
) -> Vec<Forwarded> {
    let (count, until) = (commands.len(), Instant::now() + within.confirmed);
    let (here, leader, silence) =
        look(raft, |now| (leads(now), now.current_leader, quorum_silence(now)));
    if !here {
        return vec![Forwarded::NotLeader { leader }; count];
    }
    // A leader that lost its quorum would log the commands and leave their outcome open. Better to
    // refuse them while nothing has happened.
    if silence.is_none_or(|silence| silence > fresh)
        && let Err(other) = confirmed(raft, ReadPolicy::ReadIndex.into(), within.asked).await
    {
        return vec![other; count];
    }
    let mut answers = Vec::with_capacity(count);
    let proposing = async {
        match raft.client_write_many(commands, openraft::raft::WriteOption::default()).await {
            Ok(mut written) => {
                while let Some(one) = written.next().await {
                    answers.push(proposed(one));
                }
            }
            Err(error) => answers.resize(count, Forwarded::Unknown(error.to_string())),
        }
    };
    // Those that were answered in time are kept.
    let _ = tokio::time::timeout_at(until, proposing).await;
    answers.resize_with(count, unconfirmed);
    answers
}

fn proposed(written: Result<WriteResult<TypeConfig>, Fatal<TypeConfig>>) -> Forwarded {
    match written {
        Ok(Ok(written)) => Forwarded::Reply(written.response),
        Ok(Err(ClientWriteError::ForwardToLeader(to))) => {
            Forwarded::NotLeader { leader: to.leader_id }
        }
        Ok(Err(error)) => Forwarded::Unknown(error.to_string()),
        Err(error) => Forwarded::Unknown(error.to_string()),
    }
}

/// Confirms leadership by messages sent after this call began, and names its term and the index that
/// a read needs.
pub(crate) async fn confirm(
    raft: &Raft,
    peers: &Peers,
    limit: Duration,
) -> Result<Confirmed, Forwarded> {
    by_answers(raft, peers, ReadPolicy::ReadIndex.into(), limit).await
}

/// As [`confirm`], by messages that are sent anyway: Raft's next heartbeat, or log entries.
pub(crate) async fn await_confirmation(
    raft: &Raft,
    peers: &Peers,
    limit: Duration,
) -> Result<Confirmed, Forwarded> {
    by_answers(raft, peers, LinearizerOption::new(Some(Duration::ZERO), false), limit).await
}

/// What openraft confirms, once this node's own count of answers says so too: see [`super::follower_acks`].
async fn by_answers(
    raft: &Raft,
    peers: &Peers,
    option: LinearizerOption,
    limit: Duration,
) -> Result<Confirmed, Forwarded> {
    let (before, until) = (peers.answered().count(), Instant::now() + limit);
    let confirmed = confirmed(raft, option, limit).await?;
    let enough = |members: &BTreeSet<u64>| {
        look(raft, |now| {
            let voters = now.membership_config.membership().get_joint_config();
            is_quorum(voters, now.id, members)
        })
    };
    let answered = peers.answered().wait(confirmed.term, before, enough);
    tokio::time::timeout_at(until, answered).await.map_err(|_| silent())?;
    Ok(confirmed)
}

fn silent() -> Forwarded {
    Forwarded::Unavailable("no majority of the voters answered the leader".to_owned())
}

async fn confirmed(
    raft: &Raft,
    option: LinearizerOption,
    limit: Duration,
) -> Result<Confirmed, Forwarded> {
    let option = option.with_wait_timeout(limit);
    let asked = tokio::time::timeout(limit, raft.get_read_linearizer(option)).await;
    let linearizer = asked.map_err(|_| silent())?.map_err(|error| match error {
        RaftError::APIError(LinearizableReadError::ForwardToLeader(to)) => {
            Forwarded::NotLeader { leader: to.leader_id }
        }
        RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => silent(),
        RaftError::Fatal(error) => Forwarded::Unavailable(error.to_string()),
    })?;
    // The index is of the leadership that was asked: its term stands in it.
    let read = linearizer.read_log_id();
    let confirmed = Confirmed { term: read.committed_leader_id().term, index: read.index() };
    // Where there is a later term by now, it may be that one that the quorum confirmed.
    let (term, leader) = look(raft, |now| (now.current_term, now.current_leader));
    if term > confirmed.term {
        return Err(Forwarded::NotLeader { leader });
    }
    Ok(confirmed)
}

/// How many members there are, learners too.
pub(crate) fn member_count(metrics: &Metrics) -> usize {
    metrics.membership_config.membership().nodes().count()
}

/// Time since this leader sent what another member last answered.
pub(crate) fn contact_ms(metrics: &Metrics, member: u64) -> Option<u64> {
    let acked = metrics.heartbeat.as_ref()?.get(&member)?.as_ref()?;
    u64::try_from(acked.elapsed().as_millis()).ok()
}

/// Lag and time since the last contact, by node.
pub(crate) fn progress(metrics: &Metrics) -> Vec<(u64, Option<u64>, Option<u64>)> {
    let last = last_index(metrics);
    let followers = metrics.replication.iter().flatten();
    followers
        .map(|(id, matched)| {
            let matched = matched.as_ref().map_or(0, |log_id| log_id.index);
            let own = *id == metrics.id;
            (
                *id,
                Some(last.saturating_sub(matched)),
                if own { Some(0) } else { contact_ms(metrics, *id) },
            )
        })
        .collect()
}

/// Makes this node the only member of a new cluster.
pub(crate) async fn initialize(raft: &Raft, id: u64, node: MemberNode) -> Result<(), String> {
    let members = std::collections::BTreeMap::from([(id, node)]);
    raft.initialize(members).await.map_err(|error| error.to_string())
}

/// Ends Raft on this node.
pub(crate) async fn stop(raft: &Raft) {
    if let Err(error) = raft.shutdown().await {
        tracing::error!(%error, "Raft stopped with an error");
    }
}
