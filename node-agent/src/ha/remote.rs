//! The leader's verdicts, for decisions that another node takes (the owner, about a migration).

use std::collections::BTreeMap;

use ha_manager::{Observations, Verdict};
use tonic::Status;

use super::leader::note_outages;
use super::troubles::note_heat;
use super::{Snapshot, ask_warm_leader};
use crate::access::Caller;
use crate::node::Node;
use crate::peers::status_of;

/// What the leader observes of the nodes.
///
/// # Errors
/// `UNAVAILABLE` without a leader.
pub async fn observations(
    node: &Node,
    caller: &Caller,
    snapshot: &Snapshot,
) -> Result<Observations, Status> {
    let Some(status) = ask_warm_leader(node, |channel| status_of(channel, caller)).await? else {
        return Ok(node.leader.observations(snapshot));
    };
    let status = status.into_inner();
    if !status.quorum {
        // Who was asked led no more, and found nobody who does.
        return Err(Status::unavailable(status.report.join("; ")));
    }
    let id_of = |name: &str| {
        let mut nodes = snapshot.state.nodes.iter();
        nodes.find(|(_, view)| view.record.name.as_str() == name).map(|(id, _)| *id)
    };
    let (mut pools_lost, mut uplinks_down) = (BTreeMap::new(), BTreeMap::new());
    let mut hot = BTreeMap::new();
    for told in &status.nodes {
        let Some(id) = id_of(&told.name) else { continue };
        note_outages(&mut pools_lost, id, &told.pools_lost, 0);
        note_outages(&mut uplinks_down, id, &told.uplinks_down, 0);
        note_heat(&mut hot, id, told.hot.as_ref(), 0);
    }
    let by_name: BTreeMap<String, Verdict> = status
        .nodes
        .into_iter()
        .map(|told| {
            let age_ms = told.lease_age_ms.unwrap_or(0);
            let verdict = match told.state.as_str() {
                // A fenced record is in the snapshot and weighs more than this.
                "online" | "maintenance" | "fenced" => Verdict::Alive { age_ms },
                "fencing" => Verdict::Dead { age_ms },
                _ => Verdict::Unknown { age_ms },
            };
            (told.name, verdict)
        })
        .collect();
    let verdicts = snapshot
        .state
        .nodes
        .iter()
        .filter_map(|(id, view)| Some((*id, *by_name.get(view.record.name.as_str())?)))
        .collect();
    Ok(Observations { verdicts, pools_lost, uplinks_down, hot, ..Observations::default() })
}
