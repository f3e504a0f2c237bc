//! Turns the nodes' reports of their cluster links into warnings.

use std::collections::BTreeMap;

use proto::v1::NodeLink;

/// What is wrong with a link, as the end of a sentence that begins with its name.
pub fn fault(link: &NodeLink) -> Option<String> {
    if !link.problem.is_empty() {
        return Some(format!("has a problem: {}", link.problem));
    }
    (!link.down.is_empty()).then(|| format!("does not reach {}", link.down.join(", ")))
}

/// `reports` has the links of the nodes that are online, by node name.
pub(super) fn warnings(reports: &BTreeMap<String, Vec<NodeLink>>) -> Vec<String> {
    let mut lines = Vec::new();
    for (node, links) in reports {
        let far_end = |peer: &String, link: &NodeLink| {
            reports.get(peer).and_then(|links| links.iter().find(|it| it.name == link.name))
        };
        for link in links {
            // One dead cable is reported once, for its own node.
            let is_remote = link.problem.is_empty()
                && !link.up.is_empty()
                && link.down.iter().all(|it| far_end(it, link).is_some_and(|it| it.up.is_empty()));
            let fault = fault(link).filter(|_| !is_remote);
            lines.extend(fault.map(|fault| format!("link {} of node {node} {fault}", link.name)));
        }
        let Some(main) = links.first() else { continue };
        // The last report of a node that has just died lists nobody as silent.
        let mut silent = main.silent.clone();
        silent.retain(|peer| far_end(peer, main).is_some_and(|it| it.silent.contains(node)));
        if !silent.is_empty() {
            lines.push(format!(
                "node {node} gets no answer to its link probes from {}: allow UDP between the \
                 nodes on the API's port number",
                silent.join(", ")
            ));
        }
    }
    lines
}
