//! `ha events`: reads the history of the status records, and has [`proto::ha::events`] interpret it.

use cluster::{Cluster, Consistency};
use proto::ha::events::{PAGE, Search, names};
use proto::v1::{Change, ListHaEventsRequest, ListHaEventsResponse};
use proto::{Revision, keys};

use crate::access::Caller;
use crate::failure::Failure;

/// The newest events. Each page of history counts against the caller's request limit, as with `Config.History`.
pub async fn list(
    cluster: &Cluster,
    caller: &Caller,
    request: ListHaEventsRequest,
) -> Result<ListHaEventsResponse, Failure> {
    cluster.take_turn(&caller.user)?;
    let nodes = cluster.range(keys::NODES, "", 0, Consistency::Linearizable).await?;
    let mut search = Search::new(request, names(nodes.kvs.iter().map(|kv| &kv.value[..])));
    let (mut before, limit) = (Revision(0), usize::try_from(PAGE).unwrap_or(usize::MAX));
    loop {
        cluster.take_turn(&caller.user)?;
        let page = cluster.history(keys::STATUS, false, before, limit).await?;
        let changes: Vec<Change> = page.changes.into_iter().map(Into::into).collect();
        // Parsing thousands of records would delay heartbeats on the runtime's threads.
        let added = tokio::task::spawn_blocking(move || (search.add_page(changes), search));
        let (is_enough, searched) = added.await?;
        match page.next_before {
            Some(next) if !is_enough && next != Revision(0) => (search, before) = (searched, next),
            _ => return Ok(searched.finish(page.compacted.0)),
        }
    }
}
