//! Ends a stream of requests that would never get on.
//!
//! After a failure openraft 0.10.0-alpha.37 may take up a plan that it had dropped, whose entries are cut off the log by
//! then. It finds none, sends a request without any, and does so again for as long as the stream lasts; it looks for a
//! new plan only between two streams. The member would stay behind until another one leads.

use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;

use super::types::TypeConfig;

type Request = AppendEntriesRequest<TypeConfig>;

/// The requests up to the first that brings nothing although more is committed than the member is thought to have. Where
/// that is by chance, or a heartbeat, nothing is lost: what is left to send gets another stream.
pub(super) fn until_stuck(
    requests: impl Stream<Item = Request> + Send + Unpin + 'static,
) -> impl Stream<Item = Request> + Send + Unpin + 'static {
    Box::pin(futures::stream::unfold(Some(requests), |requests| async move {
        let mut requests = requests?;
        let request = requests.next().await?;
        let is_stuck = request.entries.is_empty() && request.leader_commit > request.prev_log_id;
        Some((request, (!is_stuck).then_some(requests)))
    }))
}
