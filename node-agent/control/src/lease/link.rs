//! The connection to the leader that only heartbeats use. The lease's real-time thread does its work and no
//! other connection's, and it does not wait for what the rest of the agent sends.
//!
//! After a break in the network TCP sends again what was lost, each time after twice as long: 6 s without an
//! answer can become 12. The lease does not last that long, so a connection that has not answered for two
//! heartbeats is left for a new one. One is dialled in that time at most: a leader that is merely slow is
//! not given more to do by each heartbeat.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use proto::NodeId;
use tonic::transport::Channel;

/// A connection has this long at least: its handshake takes time, too.
const PATIENCE_LEAST: Duration = Duration::from_secs(1);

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
    /// Of a node that sends a heartbeat each `beat`.
    pub(super) fn new(beat: Duration) -> Self {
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
}
