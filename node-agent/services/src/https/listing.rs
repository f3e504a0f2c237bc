//! The listeners of all nodes.

use std::time::Duration;

use cluster::{Cluster, Member};
use proto::v1;
use proto::v1::web_client::WebClient;
use tonic::Code;

use super::Https;
use crate::peers::is_transport_error;

/// A node that takes longer is listed as unknown.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);

/// Asks all members at once. It needs no quorum.
pub async fn list(https: &Https, cluster: &Cluster) -> v1::WebListenerList {
    let mut answers = Vec::new();
    for member in cluster.members() {
        answers.push(ask(https, cluster, member));
    }
    let mut listeners = futures::future::join_all(answers).await;
    listeners.sort_by(|left, right| left.node.cmp(&right.node));
    v1::WebListenerList { listeners }
}

async fn ask(https: &Https, cluster: &Cluster, member: Member) -> v1::WebListener {
    if member.node_id == cluster.node_id() {
        return https.show(member.name);
    }
    let (mut state, mut problem) = ("unknown", "the node does not answer");
    if let Ok(channel) = cluster.peer_channel(member.node_id) {
        let mut client = WebClient::new(channel);
        let answer = client.show(v1::ShowWebListenerRequest {});
        match tokio::time::timeout(ANSWER_LIMIT, answer).await {
            Ok(Ok(listener)) => return listener.into_inner(),
            Ok(Err(status))
                if status.code() == Code::Unimplemented && !is_transport_error(&status) =>
            {
                (state, problem) = ("waiting", "the node runs a release without HTTPS: upgrade it");
            }
            Ok(Err(_)) | Err(_) => {}
        }
    }
    v1::WebListener {
        node: member.name,
        state: state.to_owned(),
        problems: vec![problem.to_owned()],
        ..v1::WebListener::default()
    }
}
