//! What is done to a node's power from outside, told where people look for it: in this node's log, and in the
//! node's record in the replicated configuration, whose history `clusterctl ha events` and `node show` read.
//!
//! Never: keeps anybody waiting. What is told is written beside what is done, one after the other.

use std::sync::Arc;

use cluster::Txn;
use proto::record::PowerRecord;
use proto::{NodeId, keys};
use tokio::sync::mpsc;

use crate::node::Node;
use crate::store::events::plain;
use crate::store::json;

/// What is kept of one event.
const EVENT_BYTES_MAX: usize = 2048;

/// Of one node, while something is done to its power. When it is dropped, the rest is still written.
#[derive(Debug)]
pub(super) struct Journal {
    of: String,
    events: mpsc::UnboundedSender<String>,
}

impl Journal {
    pub(super) fn of(node: &Arc<Node>, target: NodeId) -> Self {
        let (events, mut told) = mpsc::unbounded_channel::<String>();
        let of = node.name_of(target);
        let node = node.clone();
        tokio::spawn(async move {
            while let Some(event) = told.recv().await {
                keep(&node, target, &event).await;
            }
        });
        Self { of, events }
    }

    /// `event` never holds an agent's own words: everybody may read it.
    pub(super) fn tell(&self, event: String) {
        tracing::warn!(node = %self.of, "{event}");
        // Nobody takes it where the agent ends.
        drop(self.events.send(event));
    }
}

async fn keep(node: &Node, target: NodeId, event: &str) {
    let record = PowerRecord { event: plain(event, EVENT_BYTES_MAX) };
    // The records of a node that has left the cluster are gone, and none comes after them.
    let txn = Txn::new().if_absent(keys::removal(target)).put(keys::power(target), json(&record));
    if let Err(error) = node.cluster().txn(txn).await {
        tracing::warn!(node = %target, "cannot record the power action in the cluster; it appears only in this log: {error}");
    }
}
