//! `clusterctl ha events`, and the events that `node show` lists.

use std::cmp::Reverse;

use proto::ha::events::{DEFAULT_LIMIT, Names, PAGE, Search, events, names};
use proto::v1::ha_operations_client::HaOperationsClient;
use proto::{NodeId, keys, v1};
use tonic::Code;

use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::files::{Files, Read};
use crate::output::{self, or_dash};

/// Events that are shown with a node.
const OF_NODE: usize = 10;
/// Changes of each of its records that are looked at for these: not all are events.
const OF_RECORD: u32 = 50;

#[derive(Debug, clap::Args)]
pub(crate) struct Events {
    /// Show only the events of this VM or node
    name: Option<String>,
    /// Number of most recent events to show
    #[arg(short = 'n', long, default_value_t = DEFAULT_LIMIT, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

/// An event of `node show`.
#[derive(Debug, serde::Serialize)]
#[serde(transparent)]
pub(crate) struct Event(v1::HaEvent);

impl Event {
    /// As VMs' own events are shown.
    pub(crate) fn line(&self) -> String {
        format!("{} {}", output::moment(self.0.at_ms), self.0.event)
    }
}

/// The last events of a node, from the histories of its own records.
pub(crate) async fn of_node(session: &Session, node: &v1::Node) -> Result<Vec<Event>, Failure> {
    let id = NodeId(node.node_id);
    let history = async |key: String| Files::new(session).history(&key, true, 0, OF_RECORD).await;
    let (node_, fenced, failures, power, holder) = tokio::try_join!(
        history(keys::node(id)),
        history(keys::fenced(id)),
        history(keys::failures(id)),
        history(keys::power(id)),
        history(keys::lease_holder(id)),
    )?;
    let pages = [node_, fenced, failures, power, holder];
    let mut changes: Vec<v1::Change> = pages.into_iter().flat_map(|page| page.changes).collect();
    changes.sort_by_key(|change| Reverse(change.revision));
    let mut events = events(&changes, &Names::from([(id, node.name.clone())]));
    events.drain(..events.len().saturating_sub(OF_NODE));
    Ok(events.into_iter().map(Event).collect())
}

pub(super) async fn run(session: &Session, asked: Events) -> Result<(), Failure> {
    let subject = match asked.name.clone() {
        // It may also be a node, or a deleted VM.
        Some(name) => {
            Some(crate::commands::vm::name_of(session, name.clone()).await.unwrap_or(name))
        }
        None => None,
    };
    let request = v1::ListHaEventsRequest { subject, limit: asked.limit };
    let client = HaOperationsClient::new(session.channel.clone());
    let mut client = client.max_decoding_message_size(usize::MAX);
    let found = match session.call("list HA events", client.list_events(request.clone())).await {
        Err(failure)
            if failure.code == Some(Code::Unimplemented) || failure.exit == Exit::Timeout =>
        {
            search_here(session, request).await?
        }
        found => found?,
    };
    if let Some(name) = asked.name.filter(|_| found.events.is_empty()) {
        let what = format!("no events found for {name}");
        return Err(Failure::new(Exit::NotFound, what)
            .why("no VM or node with this name has changed recently")
            .remedy("see `clusterctl vm ls` and `clusterctl node ls`"));
    }
    output::print(session.global.output, &found.events, |events| {
        let row = |event: &v1::HaEvent| {
            let (subject, author) = (or_dash(&event.subject), or_dash(&event.author));
            [output::moment(event.at_ms), subject, author, event.event.clone()]
        };
        output::columns(["WHEN", "WHAT", "BY", "EVENT"], events.iter().map(row))
    })?;
    let compacted = found.compacted_revision;
    if compacted != 0 {
        eprintln!("note: events before revision {compacted} may be missing");
    }
    Ok(())
}

/// For an agent without `HaOperations`, and for a history that is too long for one answer.
async fn search_here(
    session: &Session,
    request: v1::ListHaEventsRequest,
) -> Result<v1::ListHaEventsResponse, Failure> {
    let mut files = Files::new(session);
    let (nodes, _) = files.list(keys::NODES, Read::Linearizable).await?;
    let mut search = Search::new(request, names(nodes.iter().map(|file| &file.content[..])));
    let mut before = 0;
    loop {
        let page = files.history(keys::STATUS, false, before, PAGE).await?;
        if search.add_page(page.changes) || !page.more || page.next_before_revision == 0 {
            return Ok(search.finish(page.compacted_revision));
        }
        before = page.next_before_revision;
    }
}
