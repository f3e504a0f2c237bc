//! Logs when a member becomes unreachable and when it returns, instead of every failed message.
//!
//! openraft warns about each failure. Failures that were reported here carry [`REPORTED`], so that
//! the agent's log filter can drop those warnings, and only those.

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::time::Duration;

use tokio::time::Instant;
use tonic::{Code, Status};

/// Marks an error whose cause has been passed to [`Reachability`].
pub(super) const REPORTED: &str = "peer request failed";

/// A member is unreachable once nothing has got through for this long. Each member has several
/// connections, and one may still fail after another works again.
const GRACE: Duration = Duration::from_secs(1);
/// Other errors of one member are logged at most this often.
const REPEAT: Duration = Duration::from_secs(60);
/// So many failures of a member that keeps answering in between are a problem of their own.
const INTERMITTENT: u32 = 8;

/// Whether one of openraft's warnings only repeats a failed request to a member. The cluster logs
/// those itself, once for each outage.
#[must_use]
pub fn is_repeated_peer_warning(message: &str) -> bool {
    // The last two are requests that took longer than openraft expects.
    [REPORTED, "timeout while requesting ", "heartbeat failed; until"]
        .iter()
        .any(|words| message.contains(words))
}

/// How a request failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    /// Its sender stopped waiting for it.
    Abandoned,
    /// The connection failed or timed out.
    Transport,
    /// The member answered with an error, or TLS failed.
    Rejected,
}

impl Failure {
    pub(super) fn of(status: &Status) -> Self {
        let causes = || std::iter::successors(status.source(), |error| (*error).source());
        let is_tls = causes().filter_map(|error| error.downcast_ref::<io::Error>()).any(|error| {
            matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::PermissionDenied)
        });
        let is_transport = causes().next().is_some() || status.code() == Code::DeadlineExceeded;
        if is_transport && !is_tls { Self::Transport } else { Self::Rejected }
    }
}

/// What to log about a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Report {
    Unreachable,
    Error,
}

#[derive(Debug, Default)]
struct Member {
    /// The first failure since its last answer.
    failing_since: Option<Instant>,
    is_unreachable: bool,
    /// Failures that an answer preceded, and the time of the latest.
    intermittent: Option<(u32, Instant)>,
    error_logged: Option<Instant>,
}

/// What has been logged about each member that has had a failure.
#[derive(Debug, Default)]
pub(super) struct Reachability(BTreeMap<u64, Member>);

impl Reachability {
    pub(super) fn failed(&mut self, id: u64, failure: Failure, now: Instant) -> Option<Report> {
        let member = self.0.entry(id).or_default();
        if failure == Failure::Rejected {
            return member.error(now);
        }
        let Some(since) = member.failing_since else {
            member.failing_since = Some(now);
            if failure == Failure::Abandoned {
                return None;
            }
            let recent = member.intermittent.filter(|(_, last)| now - *last < REPEAT);
            let count = recent.map_or(1, |(count, _)| count.saturating_add(1));
            member.intermittent = Some((count, now));
            return if count >= INTERMITTENT { member.error(now) } else { None };
        };
        if member.is_unreachable || now - since < GRACE {
            return None;
        }
        (member.is_unreachable, member.intermittent) = (true, None);
        Some(Report::Unreachable)
    }

    /// The member answered. Returns how long it was unreachable, if that was logged.
    pub(super) fn answered(&mut self, id: u64, now: Instant) -> Option<Duration> {
        let member = self.0.get_mut(&id)?;
        let since = member.failing_since.take()?;
        std::mem::take(&mut member.is_unreachable).then(|| now - since)
    }
}

impl Member {
    fn error(&mut self, now: Instant) -> Option<Report> {
        if self.error_logged.is_some_and(|last| now - last < REPEAT) {
            return None;
        }
        self.error_logged = Some(now);
        Some(Report::Error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds() -> impl Iterator<Item = Instant> {
        let begin = Instant::now();
        (0..100).map(move |second| begin + Duration::from_secs(second))
    }

    #[test]
    fn an_outage_is_reported_once_at_each_end() {
        let mut members = Reachability::default();
        let reports: Vec<_> =
            seconds().filter_map(|now| members.failed(2, Failure::Transport, now)).collect();
        assert_eq!(reports, [Report::Unreachable]);
        let end = seconds().last().unwrap();
        assert_eq!(members.answered(2, end).map(|away| away.as_secs()), Some(99));
        assert_eq!(members.failed(2, Failure::Transport, end), None, "a stale connection");
        assert_eq!(members.answered(2, end), None);
    }

    #[test]
    fn a_member_that_answers_only_some_requests_is_reported_once_a_minute() {
        for failure in [Failure::Rejected, Failure::Transport] {
            let mut members = Reachability::default();
            let report = |now| {
                assert_eq!(members.answered(2, now), None);
                members.failed(2, failure, now)
            };
            assert_eq!(seconds().filter_map(report).collect::<Vec<_>>(), [Report::Error; 2]);
        }
    }

    #[test]
    fn refusals_and_tls_errors_are_not_outages() {
        let of =
            |kind: io::ErrorKind| Failure::of(&Status::from_error(io::Error::from(kind).into()));
        assert_eq!(of(io::ErrorKind::ConnectionRefused), Failure::Transport);
        assert_eq!(of(io::ErrorKind::InvalidData), Failure::Rejected);
        assert_eq!(Failure::of(&Status::deadline_exceeded("late")), Failure::Transport);
        assert_eq!(Failure::of(&Status::internal("disk error")), Failure::Rejected);
    }
}
