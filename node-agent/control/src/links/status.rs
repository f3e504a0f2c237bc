//! The state of this node's links, for its heartbeats and its log.

use proto::documents::NodeDocument;
use proto::v1::NodeLink;

use super::endpoint::Endpoint;
use super::paths::Paths;
use super::topology::Member;

/// The links of a node that cannot probe.
pub(super) fn unusable(own: &Member, problem: &str) -> Vec<NodeLink> {
    let links = own.links.iter().map(|(name, address)| NodeLink {
        name: name.clone(),
        address: address.to_string(),
        state: "unknown".to_owned(),
        problem: problem.to_owned(),
        ..NodeLink::default()
    });
    links.collect()
}

pub(super) fn of(
    endpoints: &[Endpoint],
    peers: &[(Member, Paths)],
    route_error: Option<&str>,
) -> Vec<NodeLink> {
    let links = endpoints.iter().enumerate().map(|(index, endpoint)| {
        let mut link = reach(index, endpoints, peers);
        let route_error = route_error.filter(|_| !link.carries.is_empty()).map(str::to_owned);
        let problem = endpoint.problem.clone().or(route_error);
        link.problem = problem.or_else(|| useless(index, endpoint, peers)).unwrap_or_default();
        link
    });
    links.collect()
}

fn reach(index: usize, endpoints: &[Endpoint], peers: &[(Member, Paths)]) -> NodeLink {
    let endpoint = &endpoints[index];
    let mut link = NodeLink {
        name: endpoint.name.clone(),
        address: endpoint.address.to_string(),
        interface: endpoint.interface.as_ref().map(|it| it.name.clone()).unwrap_or_default(),
        ..NodeLink::default()
    };
    for (peer, paths) in peers {
        let Some(at) = paths.all.iter().position(|path| path.link == index) else { continue };
        if paths.is_silent() {
            link.silent.push(peer.name.clone());
        } else if paths.all[at].is_down {
            link.down.push(peer.name.clone());
        } else if paths.all[at].is_up() {
            link.up.push(peer.name.clone());
        }
        if paths
            .all
            .iter()
            .any(|path| path.via == Some(at) && endpoints[path.link].socket.is_some())
        {
            link.carries.push(peer.name.clone());
        }
    }
    let state = match (link.up.is_empty(), link.down.is_empty()) {
        (false, true) => "up",
        (false, false) => "degraded",
        (true, false) => "down",
        (true, true) => "unknown",
    };
    NodeLink { state: state.to_owned(), ..link }
}

/// Why an extra link could not replace another one, even if its probes are answered.
fn useless(index: usize, endpoint: &Endpoint, peers: &[(Member, Paths)]) -> Option<String> {
    if endpoint.name == NodeDocument::MAIN_LINK {
        return None;
    }
    let paths = peers.iter().flat_map(|(_, paths)| &paths.all);
    let mut paths = paths.filter(|path| path.link == index).peekable();
    if paths.peek().is_none() {
        return Some("no other node has this link: use `clusterctl node link add`".to_owned());
    }
    let remote = paths.find(|path| !endpoint.is_adjacent(path.remote))?.remote;
    Some(format!("{remote} is in another subnet: put all addresses of a link in one subnet"))
}

pub(super) fn log_changes(before: &[NodeLink], now: &[NodeLink]) {
    let unknown = NodeLink::default();
    for link in now {
        let name = &link.name;
        let old = before.iter().find(|old| old.name == *name).unwrap_or(&unknown);
        for peer in link.down.iter().filter(|peer| !old.down.contains(peer)) {
            tracing::warn!("link {name} to node {peer} is down");
        }
        for peer in old.down.iter().filter(|peer| link.up.contains(peer)) {
            tracing::info!("link {name} to node {peer} is up again");
        }
        if link.problem != old.problem && !link.problem.is_empty() {
            tracing::warn!("link {name}: {}", link.problem);
        }
    }
}
