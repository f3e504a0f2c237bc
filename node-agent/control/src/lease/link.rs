//! The connection to the leader that only heartbeats use. The lease's real-time thread does its work and no
//! other connection's, and it does not wait for what the rest of the agent sends.
//!
//! After a break in the network TCP sends again what was lost, each time after twice as long: 6 s without an
//! answer can become 12. The lease does not last that long, so a connection that has not answered for two
//! heartbeats is left for a new one. One is dialled in that time at most: a leader that is merely slow is
//! not given more to do by each heartbeat.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use proto::NodeId;
use tonic::transport::Channel;

/// A connection has this long at least: its handshake takes time, too.
const PATIENCE_LEAST: Duration = Duration::from_secs(1);

/// All connections of a node's heartbeats.
#[derive(Debug)]
pub(super) struct Links<C = Channel> {
    pub(super) leader: LeaderLink<C>,
    /// To other voters, with no request pending.
    idle: Mutex<HashMap<NodeId, C>>,
}

impl<C: Clone> Links<C> {
    /// Of a node that sends a heartbeat each `beat`.
    pub(super) fn new(beat: Duration) -> Self {
        Self { leader: LeaderLink::new(beat), idle: Mutex::default() }
    }

    /// Asks a voter that may have replaced this node as the leader.
    ///
    /// A connection whose request has ended is used again. A handshake with each voter for each heartbeat, at
    /// real-time priority, leaves a slow new leader no time for Raft's own handshakes, so it never gets its quorum.
    /// A silent voter is dialled each time, so that the end of an outage is noticed at once.
    pub(super) async fn ask_other<E, F: Future>(
        &self,
        voter: NodeId,
        dial: impl FnOnce() -> Result<C, E>,
        ask: impl FnOnce(C) -> F,
    ) -> Result<F::Output, E> {
        let idle = self.idle().remove(&voter);
        let channel = idle.map_or_else(dial, Ok)?;
        let answer = ask(channel.clone()).await;
        self.idle().insert(voter, channel);
        Ok(answer)
    }

    /// Closes the connections to other voters, once this node knows who leads.
    pub(super) fn close_others(&self) {
        self.idle().clear();
    }

    fn idle(&self) -> MutexGuard<'_, HashMap<NodeId, C>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
pub(super) struct LeaderLink<C = Channel> {
    patience: Duration,
    open: Mutex<Option<Open<C>>>,
}

#[derive(Debug)]
struct Open<C> {
    leader: NodeId,
    channel: C,
    /// When the first heartbeat was sent that it has not answered.
    waits_since: Option<Instant>,
}

impl<C: Clone> LeaderLink<C> {
    fn new(beat: Duration) -> Self {
        Self { patience: PATIENCE_LEAST.max(2 * beat), open: Mutex::new(None) }
    }

    /// The connection for a heartbeat that is sent `now`; `dial` makes a new one.
    pub(super) fn to<E>(
        &self,
        leader: NodeId,
        now: Instant,
        dial: impl FnOnce() -> Result<C, E>,
    ) -> Result<C, E> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(open) = open.as_mut()
            && open.leader == leader
            && now.duration_since(*open.waits_since.get_or_insert(now)) < self.patience
        {
            return Ok(open.channel.clone());
        }
        let channel = dial()?;
        *open = Some(Open { leader, channel: channel.clone(), waits_since: Some(now) });
        Ok(channel)
    }

    /// A heartbeat was answered, whatever the answer says.
    pub(super) fn answered(&self) {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(open) = open.as_mut() {
            open.waits_since = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_connection_that_answers_nothing_is_left_after_two_heartbeats() {
        let (begin, beat) = (Instant::now(), Duration::from_secs(1));
        let link = LeaderLink::<u32>::new(beat);
        let mut dialled = 0;
        let mut send = |leader: u64, beats: u32| {
            let dial = || {
                dialled += 1;
                Ok::<_, ()>(dialled)
            };
            link.to(NodeId(leader), begin + beat * beats, dial).unwrap()
        };
        assert_eq!(send(1, 0), 1);
        link.answered();
        // The network is gone, and comes back at some time: a new one for every second heartbeat.
        let used: Vec<u32> = (1..=6).map(|beats| send(1, beats)).collect();
        assert_eq!(used, [1, 1, 2, 2, 3, 3]);
        link.answered();
        assert_eq!(send(1, 100), 3, "it is well");
        assert_eq!(send(2, 101), 4, "another node leads");
    }

    #[test]
    fn a_leader_without_a_quorum_dials_only_silent_voters_again() {
        let links = Links::<u32>::new(Duration::from_secs(1));
        let mut dialled = 0;
        let mut send = |voter: u64, answers: bool| {
            let mut used = 0;
            let dial = || {
                dialled += 1;
                Ok::<_, ()>(dialled)
            };
            let ask = |channel| {
                used = channel;
                futures::future::poll_fn(move |_| {
                    if answers { std::task::Poll::Ready(()) } else { std::task::Poll::Pending }
                })
            };
            let answer = links.ask_other(NodeId(voter), dial, ask).now_or_never();
            assert_eq!(answer.is_some(), answers);
            used
        };
        let used = [(); 3].map(|()| [send(1, true), send(2, false)]);
        assert_eq!(used, [[1, 2], [1, 3], [1, 4]]);
        assert_eq!([send(1, false), send(1, true)], [1, 5], "it falls silent");
        links.close_others();
        assert_eq!(send(1, true), 6);
    }
}
