//! The calls that one node makes to another's copy of a thin volume. `receive.rs` answers them.

use std::time::Duration;

use proto_internal::Reason;
use proto_internal::v1::CallCopyRequest;
use proto_internal::v1::pool_peer_client::PoolPeerClient;
use proto_types::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tonic::transport::Channel;

use super::metadata::Origin;
use super::ranges::Ranges;
use super::{Result, link, node_name, to_json};
use crate::StorageError;
use crate::block::Context;

/// For a call during which a guest waits.
pub(super) const SHORT_LIMIT: Duration = Duration::from_secs(5);
/// A dead node is noticed much sooner, by the connection's keep-alive.
pub(super) const LONG_LIMIT: Duration = Duration::from_secs(600);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Call {
    /// The id in the disk's record.
    pub(super) volume: String,
    pub(super) command: Command,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Command {
    Ping,
    /// Takes a snapshot of a copy that is connected and in sync.
    Snapshot {
        minor: u32,
        incarnation: u64,
        snapshot: String,
    },
    Branch(Branch),
    /// Begins a stream into the new copy of the record's transfer. Its token is the attempt.
    OpenCopy {
        attempt: u64,
    },
    /// Begins a stream on a temporary snapshot of the node's copy.
    OpenTemporary {
        incarnation: u64,
        token: u64,
    },
    /// Refused unless the stream with this token is the last that was opened.
    Stream {
        token: u64,
        action: Action,
    },
}

/// A complete copy, made from a snapshot.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Branch {
    /// The snapshot's thin volume.
    pub(super) from: String,
    /// 0 for a clone, which has no record yet.
    pub(super) incarnation: u64,
    pub(super) size_bytes: u64,
    pub(super) origin: Origin,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Action {
    /// Answers with some of the mapped ranges, after the first `skip`; none: that was all.
    Mapped {
        skip: usize,
    },
    /// Answers with the sum of each chunk.
    Sums(Ranges),
    /// The call's data goes to `written`. `urgent`: a guest waits, so the budget does not apply.
    Write {
        written: Ranges,
        discarded: Ranges,
        urgent: bool,
    },
    Flush,
    /// Keeps the present content as the snapshot with this id.
    Keep(String),
    /// Makes the new copy complete and durable, and ends the stream.
    Finish {
        size_bytes: u64,
        origin: Origin,
    },
    Close,
}

/// The answer to [`Command::OpenCopy`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Opened {
    /// The attempt that opened the copy before this one.
    pub(super) previous: Option<u64>,
    /// The ids of the disk's snapshots that the node has.
    pub(super) snapshots: Vec<String>,
}

/// One disk on another node. No call is repeated: after an error, the caller begins a new attempt.
#[derive(Debug)]
pub(super) struct Remote<'a> {
    context: &'a Context,
    node: NodeId,
    name: &'a str,
    volume: &'a str,
    channel: Channel,
    pub(super) limit: Duration,
}

impl<'a> Remote<'a> {
    /// On the connection that the nodes already have.
    pub(super) fn new(
        context: &'a Context,
        node: NodeId,
        name: &'a str,
        volume: &'a str,
    ) -> Result<Self> {
        let channel = context.wait(async { context.cluster.peer_channel(node) });
        let channel = channel.map_err(|error| context.unavailable(error.to_string()))?;
        Ok(Self { context, node, name, volume, channel, limit: SHORT_LIMIT })
    }

    /// Changes to a connection of its own, so that heartbeats do not wait behind the data. It uses the
    /// pool's network if the other agent listens there.
    pub(super) fn for_data(mut self) -> Result<Self> {
        let Self { context, node, .. } = self;
        if context.spec.network.is_some()
            && let Some(address) = link::members(context)?.get(&node).and_then(|it| it.address)
            && let Some(channel) =
                context.wait(async { context.cluster.own_peer_channel_at(node, address) })
        {
            self.channel = channel;
            if self.call::<()>(Command::Ping).is_ok() {
                return Ok(Self { limit: LONG_LIMIT, ..self });
            }
        }
        let channel = context.wait(async { context.cluster.own_peer_channel(node) });
        self.channel = channel.map_err(|error| context.unavailable(error.to_string()))?;
        self.call::<()>(Command::Ping)?;
        Ok(Self { limit: LONG_LIMIT, ..self })
    }

    pub(super) fn call<T: DeserializeOwned>(&self, command: Command) -> Result<T> {
        self.send(command, Vec::new())
    }

    pub(super) fn send<T: DeserializeOwned>(&self, command: Command, data: Vec<u8>) -> Result<T> {
        let command = to_json(&Call { volume: self.volume.to_owned(), command })?;
        let (pool, disk) = (self.context.name.to_string(), self.name.to_owned());
        let mut client = PoolPeerClient::new(self.channel.clone());
        let call = client.call_copy(CallCopyRequest { pool, disk, command, data });
        let failed = |reason: Reason, why: &str| {
            StorageError::refused(reason, format!("{}: {why}", node_name(self.context, self.node)))
        };
        let answer = self.context.wait(async { tokio::time::timeout(self.limit, call).await });
        let answer = answer.map_err(|_| failed(Reason::NodeUnreachable, "no answer in time"))?;
        let answer = answer.map_err(|status| failed(Reason::of(&status), status.message()))?;
        serde_json::from_slice(&answer.get_ref().answer)
            .map_err(|error| failed(Reason::Internal, &error.to_string()))
    }
}
