//! Released paths of functions that are now methods of `peers::Peers`. The agent does not use them.

pub mod forward {
    use proto::NodeId;
    use tonic::Status;
    use tonic::transport::Channel;

    pub use crate::access::{Caller, set_user};
    use crate::node::Node;

    /// A channel to another node.
    ///
    /// # Errors
    /// `UNAVAILABLE` if that node is no longer a member.
    pub fn channel(node: &Node, to: NodeId) -> Result<Channel, Status> {
        node.peers().channel(to)
    }

    /// The error for a cluster without a leader.
    #[must_use]
    pub fn no_quorum(node: &Node) -> Status {
        node.peers().no_quorum()
    }

    /// The error of a forwarded call, with the node's name if the transport failed.
    #[must_use]
    pub fn unreachable(node: &Node, to: NodeId, status: &Status) -> Status {
        node.peers().unreachable(to, status)
    }
}

pub mod leader {
    use tonic::transport::Channel;
    use tonic::{Response, Status};

    use crate::node::Node;

    /// Asks the leader. `None`: this node leads.
    ///
    /// # Errors
    /// The leader's error, or `UNAVAILABLE` without a leader.
    pub async fn ask<T, F>(
        node: &Node,
        call: impl Fn(Channel) -> F,
    ) -> Result<Option<Response<T>>, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        node.peers().ask_leader(call).await
    }

    /// As [`ask`], after a new leader has waited for the nodes' heartbeats.
    ///
    /// # Errors
    /// As [`ask`].
    pub async fn ask_of_nodes<T, F>(
        node: &Node,
        call: impl Fn(Channel) -> F,
    ) -> Result<Option<Response<T>>, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        crate::ha::ask_warm_leader(node, call).await
    }

    /// As [`ask`], but sends the request at most once.
    ///
    /// # Errors
    /// As [`ask`], and `DEADLINE_EXCEEDED` if the outcome is unknown.
    pub async fn have_done<T, F>(
        node: &Node,
        call: impl Fn(Channel) -> F,
    ) -> Result<Option<Response<T>>, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        node.peers().run_on_leader(call).await
    }
}
