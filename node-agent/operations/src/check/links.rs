//! Checks of the redundant cluster links.

use proto::record::NodeRecord;
use proto::v1::NodeLink;

use super::Finding;
use crate::ha::links::fault;

pub(super) fn check(link: &NodeLink, others: &[NodeRecord]) -> Finding {
    if let Some(fault) = fault(link) {
        let remedy = "check the link's addresses, cables and switch";
        return Finding::warning(format!("the link {fault}"), remedy);
    }
    let names = others.iter().map(|other| other.name.to_string());
    let missing: Vec<String> = names.filter(|name| !link.up.contains(name)).collect();
    if missing.is_empty() {
        return Finding::ok(format!("{} on {} reaches all nodes", link.address, link.interface));
    }
    Finding::warning(
        format!("no probes are answered by {}", missing.join(", ")),
        "make sure that those nodes run and have the same links (`clusterctl node link list`), and \
         allow UDP on the API's port number",
    )
}
