//! Keeps a heartbeat in flight after openraft has stopped waiting for it.
//!
//! openraft waits for one heartbeat interval. If that cancelled the request, a member that is slower would never see a
//! heartbeat and would call an election, and a leader with only such members could confirm no lease.
//!
//! openraft credits the late answer to its next heartbeat, which is too recent a time. Leases and reads do not rely on
//! that time: see [`super::follower_acks`].

use std::fmt;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// At most one request. `K` is all that its answer depends on. The mutex only makes this `Sync`.
pub(super) struct InFlight<K, A>(Mutex<Option<(K, Instant, BoxFuture<'static, A>)>>);

impl<K: PartialEq, A> InFlight<K, A> {
    pub(super) fn none() -> Self {
        Self(Mutex::new(None))
    }

    /// Resumes an abandoned request with this key that is younger than `limit`. Otherwise it polls `request`.
    pub(super) async fn answer(
        &mut self,
        key: K,
        limit: Duration,
        request: BoxFuture<'static, A>,
    ) -> A {
        let slot = self.0.get_mut();
        slot.take_if(|(known, sent, _)| *known != key || sent.elapsed() >= limit);
        let (.., request) = slot.get_or_insert_with(|| (key, Instant::now(), request));
        let answer = request.await;
        *slot = None;
        answer
    }
}

impl<K, A> fmt::Debug for InFlight<K, A> {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("InFlight")
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::future::ready;

    use super::*;

    #[test]
    fn a_late_answer_counts_once_for_the_same_recent_request() {
        let hour = Duration::from_secs(3600);
        for (key, limit, expected) in
            [(1, hour, "late"), (2, hour, "new"), (1, Duration::ZERO, "new")]
        {
            let (mut slot, (answer, answered)) =
                (InFlight::none(), tokio::sync::oneshot::channel());
            assert_eq!(slot.answer(1, hour, answered.boxed()).now_or_never(), None);
            answer.send("late").unwrap();
            for expected in [expected, "new"] {
                let next = slot.answer(key, limit, ready(Ok("new")).boxed());
                assert_eq!(next.now_or_never(), Some(Ok(expected)));
            }
        }
    }
}
