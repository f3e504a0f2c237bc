//! Sends a new leader's heartbeats over an open connection while their own one is being opened.
//!
//! A voter calls the next election if it hears nothing for one election timeout after its vote. A busy leader needs
//! longer than that for its TLS handshakes, and so would each of its successors.

use std::time::Duration;

use proto_internal::v1::raft_client::RaftClient;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use super::encoding::to_message;
use super::wire::Forward;

/// Limited, because a leader that cannot connect cannot replicate either, and must be replaced.
const ATTEMPTS: usize = 2;
const ATTEMPT_LIMIT: Duration = Duration::from_secs(4);

/// The shared connection to a member, for as long as another one is being opened.
#[derive(Debug)]
pub(super) struct Interim {
    shared: RaftClient<Channel>,
    opening: JoinSet<()>,
}

impl Interim {
    /// Opens `own` in a task, because a channel's handshake stalls while no request waits for it.
    pub(super) fn new(shared: RaftClient<Channel>, mut own: RaftClient<Channel>) -> Self {
        let mut opening = JoinSet::new();
        opening.spawn(async move {
            let Ok(hello) = to_message(&Forward::Hello) else { return };
            for _ in 0..ATTEMPTS {
                let answer = tokio::time::timeout(ATTEMPT_LIMIT, own.forward(hello.clone())).await;
                if matches!(answer, Ok(Ok(_))) {
                    return;
                }
            }
        });
        Self { shared, opening }
    }

    /// It may be dead or congested, so send each heartbeat on both connections.
    pub(super) fn client(&mut self) -> Option<RaftClient<Channel>> {
        self.opening.try_join_next();
        (!self.opening.is_empty()).then(|| self.shared.clone())
    }
}
