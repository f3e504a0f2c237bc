//! `clusterctl ha events`: what happened to VMs and nodes, and why; of one node, `node show` shows the last.
//!
//! Each action changes the record of what it acts on in the transaction that decides it, and the
//! configuration keeps what records were: the events are read from there, and cost no write. (What is done
//! to a node's power is written for this alone, beside it.)

use std::cmp::Reverse;
use std::collections::BTreeMap;

use proto::record::{
    Absence, AbsenceKind, DisarmedRecord, FailuresRecord, FencedRecord, HaLeaderRecord,
    LeaseHolder, NodeRecord, Placement, PowerRecord,
};
use proto::{NodeId, keys, v1};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::files::{Files, Read};
use crate::output::{self, or_dash};

const PAGE: u32 = 500;
/// Events that are shown with a node.
const OF_NODE: usize = 10;
/// Changes of each of its records that are looked at for these: not all are events.
const OF_RECORD: u32 = 50;

#[derive(Debug, clap::Args)]
pub(crate) struct Events {
    /// Show only the events of this VM or node
    name: Option<String>,
    /// Number of most recent events to show
    #[arg(short = 'n', long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

/// For people and programs, as it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Event {
    revision: u64,
    at_ms: u64,
    /// The VM or node; empty: the cluster.
    subject: String,
    /// Who changed the record: the node that acted, or a person.
    author: String,
    event: String,
}

impl Event {
    /// As VMs' own events are shown.
    pub(crate) fn line(&self) -> String {
        format!("{} {}", output::moment(self.at_ms), self.event)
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
    Ok(events)
}

pub(super) async fn run(session: &Session, asked: Events) -> Result<(), Failure> {
    let mut files = Files::new(session);
    let (nodes, _) = files.list(keys::NODES, Read::Linearizable).await?;
    let records = nodes.iter().filter_map(|file| read::<NodeRecord>(&file.content));
    let names: Names = records.map(|record| (record.node_id, record.name.to_string())).collect();
    let limit = usize::try_from(asked.limit).unwrap_or(usize::MAX);
    let (mut changes, mut before) = (Vec::new(), 0);
    let (mut events, compacted) = loop {
        let page = files.history(keys::STATUS, false, before, PAGE).await?;
        changes.extend(page.changes);
        let mut events = events(&changes, &names);
        events.retain(|event| asked.name.as_ref().is_none_or(|name| event.subject == *name));
        if events.len() >= limit || !page.more || page.next_before_revision == 0 {
            break (events, page.compacted_revision);
        }
        before = page.next_before_revision;
    };
    if let Some(name) = asked.name.filter(|_| events.is_empty()) {
        let what = format!("nothing is known to have happened to {name}");
        return Err(Failure::new(Exit::NotFound, what)
            .why("no VM or node of this name has changed of late")
            .remedy("see `clusterctl vm ls` and `clusterctl node ls`"));
    }
    let complete = events.len() < limit;
    events.drain(..events.len().saturating_sub(limit));
    output::print(session.global.output, &events, |events| {
        let row = |event: &Event| {
            let (subject, author) = (or_dash(&event.subject), or_dash(&event.author));
            [output::moment(event.at_ms), subject, author, event.event.clone()]
        };
        output::columns(["WHEN", "WHAT", "BY", "EVENT"], events.iter().map(row))
    })?;
    if complete && compacted > 1 {
        eprintln!("note: what happened before revision {compacted} may be missing");
    }
    Ok(())
}

type Names = BTreeMap<NodeId, String>;

/// What changes of records say; they come with the newest first, the events with the oldest.
fn events(changes: &[v1::Change], names: &Names) -> Vec<Event> {
    let mut before: BTreeMap<&str, &v1::Change> = BTreeMap::new();
    let mut events = Vec::new();
    for change in changes.iter().rev() {
        let before = before.insert(&change.path, change);
        if before.is_none() && change.previous_revision != 0 {
            continue; // what it changed is not known
        }
        let before = before.and_then(|before| before.content.as_deref());
        let said =
            Change { path: &change.path, before, after: change.content.as_deref(), names }.said();
        events.extend(said.map(|(subject, event)| Event {
            revision: change.revision,
            at_ms: change.at_ms,
            subject,
            author: change.author.clone(),
            event,
        }));
    }
    events
}

/// One record, before and after.
struct Change<'a> {
    path: &'a str,
    /// `None`: there was none, or it is not known.
    before: Option<&'a [u8]>,
    after: Option<&'a [u8]>,
    names: &'a Names,
}

impl Change<'_> {
    /// Of what, and what happened.
    fn said(&self) -> Option<(String, String)> {
        let path = self.path;
        if let Some(vm) = path.strip_prefix(keys::PLACEMENTS) {
            return Some((vm.to_owned(), self.placement()?));
        }
        if let Some(id) = path.strip_prefix(keys::FENCED) {
            let event = match self.records::<FencedRecord>().1 {
                None => "is back, and no VM of before runs there".to_owned(),
                Some(fenced) if fenced.vms.is_empty() => format!("fenced: {}", fenced.reason),
                Some(fenced) => format!("fenced: {}; its VMs: {}", fenced.reason, fenced.vms),
            };
            return Some((self.name_of(id), event));
        }
        if let Some(id) = path.strip_prefix(keys::HA_POWER) {
            let (_, power) = self.records::<PowerRecord>();
            return Some((self.name_of(id), power?.event));
        }
        if let Some(id) = path.strip_prefix(keys::HA_HOLDERS) {
            let (Some(before), Some(after)) = self.records::<LeaseHolder>() else { return None };
            let event =
                if after.is_reboot_of(&before) { "has booted" } else { "is another machine now" };
            return Some((self.name_of(id), event.to_owned()));
        }
        if let Some(id) = path.strip_prefix(keys::HA_FAILURES) {
            let (_, failures) = self.records::<FailuresRecord>();
            let FailuresRecord { at_unix_ms, quarantine, forgiven } = failures?;
            let quarantined =
                || format!("in quarantine: fenced {} times within a short while", at_unix_ms.len());
            let event = match forgiven {
                Some(why) => Some(format!("its failures count no more: {why}")),
                None => quarantine.then(quarantined),
            };
            return Some((self.name_of(id), event?));
        }
        if let Some(id) = path.strip_prefix(keys::NODES) {
            return Some((self.name_of(id), self.node()?));
        }
        let event = match path {
            keys::HA_DISARMED => match self.records::<DisarmedRecord>() {
                (_, Some(disarmed)) => format!("HA was disarmed ({})", disarmed.mode.word()),
                (_, None) => "HA was armed".to_owned(),
            },
            keys::HA_LEADER => {
                let (_, leader) = self.records::<HaLeaderRecord>();
                let leader = leader?;
                format!("{} acts for HA, term {}", self.name(leader.node), leader.term)
            }
            _ => return None,
        };
        Some((String::new(), event))
    }

    fn records<T: DeserializeOwned>(&self) -> (Option<T>, Option<T>) {
        (self.before.and_then(read), self.after.and_then(read))
    }

    /// The newest of a VM's own events, which have a time in front.
    fn placement(&self) -> Option<String> {
        let (before, after) = self.records::<Placement>();
        let Some(after) = after else { return Some("deleted".to_owned()) };
        match (before.as_ref().map(|before| before.ha), after.ha) {
            (Some(false), true) => return Some("highly available from now on".to_owned()),
            (Some(true), false) => return Some("not highly available any more".to_owned()),
            _ => {}
        }
        let last = after.events.last()?;
        let known = before.is_some_and(|before| before.events.last() == Some(last));
        let event = last.split_once(' ').map_or(last.as_str(), |(_, event)| event);
        (!known).then(|| event.to_owned())
    }

    fn node(&self) -> Option<String> {
        let (Some(before), after) = self.records::<NodeRecord>() else { return None };
        let Some(after) = after else { return Some("left the cluster".to_owned()) };
        let events = [
            (before.name != after.name).then(|| format!("was called {} before", before.name)),
            match (before.maintenance, after.maintenance) {
                (false, true) => Some("maintenance begins".to_owned()),
                (true, false) => Some("maintenance ends".to_owned()),
                (true, true) | (false, false) => None,
            },
            match (before.absence, after.absence) {
                (None, Some(Absence { kind: AbsenceKind::Shutdown, .. })) => {
                    Some("shuts down as planned".to_owned())
                }
                (None, Some(Absence { kind: AbsenceKind::Reboot, .. })) => {
                    Some("reboots as planned".to_owned())
                }
                (Some(_), None) => Some("is back from a planned shutdown".to_owned()),
                (Some(_), Some(_)) | (None, None) => None,
            },
        ];
        let events: Vec<String> = events.into_iter().flatten().collect();
        (!events.is_empty()).then(|| events.join(", "))
    }

    /// Of a node whose id ends a path.
    fn name_of(&self, id: &str) -> String {
        id.parse().map_or_else(|_| id.to_owned(), |id| self.name(NodeId(id)))
    }

    fn name(&self, id: NodeId) -> String {
        self.names.get(&id).cloned().unwrap_or_else(|| format!("node {id}"))
    }
}

fn read<T: DeserializeOwned>(content: &[u8]) -> Option<T> {
    serde_json::from_slice(content).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn change(revision: u64, path: &str, content: Option<serde_json::Value>) -> v1::Change {
        v1::Change {
            revision,
            at_ms: revision * 1000,
            author: "node node1".to_owned(),
            path: path.to_owned(),
            content: content.map(|content| content.to_string().into_bytes()),
            previous_revision: 0,
        }
    }

    #[test]
    fn what_happened_is_read_from_what_records_were() {
        let placement = |events: &[&str]| {
            Some(json!({
                "vm_id": "00000000-0000-0000-0000-000000000007", "owner": 3, "generation": 3,
                "phase": {"state": "started"}, "requested": "started", "ha": true, "cpus": 1,
                "memory_bytes": 1, "events": events,
            }))
        };
        let node = |maintenance: bool| {
            Some(json!({
                "node_id": 3, "name": "node3", "api_address": "h:1", "cpus": 1, "memory_bytes": 1,
                "maintenance": maintenance,
            }))
        };
        let (web, node3, fenced) =
            ("status/vms/web", keys::node(NodeId(3)), keys::fenced(NodeId(3)));
        let leader = Some(json!({"node": 9, "term": 4}));
        let reason =
            json!({"term": 4, "by": 1, "reason": "silent for 12 s", "vms": "web recovering"});
        let id = NodeId(3);
        let failures = |times: &[u64], quarantine: bool| {
            Some(json!({"at_unix_ms": times, "quarantine": quarantine}))
        };
        let forgiven = json!({"at_unix_ms": [], "forgiven": "resumed by ann"});
        let mut changes = vec![
            change(2, &node3, node(false)),
            change(3, web, placement(&["2026-01-01T00:00:00Z started on node3, generation 3"])),
            change(4, web, placement(&["2026-01-01T00:00:00Z started on node3, generation 3"])),
            change(5, keys::HA_LEADER, leader),
            change(6, &fenced, Some(reason)),
            change(7, &fenced, None),
            change(8, &node3, node(true)),
            change(9, "status/verification", Some(json!({}))),
            change(10, web, None),
            change(11, &keys::power(id), Some(json!({"event": "switched off from outside"}))),
            change(12, &keys::failures(id), failures(&[1], false)),
            change(13, &keys::failures(id), failures(&[1, 2, 3], true)),
            change(14, &keys::failures(id), Some(forgiven)),
            change(15, &keys::failures(id), None),
        ];
        changes.reverse();
        let names = Names::from([(NodeId(3), "node3".to_owned())]);
        let found = events(&changes, &names);
        let found: Vec<String> = found
            .iter()
            .map(|event| format!("{} {}: {}", event.revision, event.subject, event.event))
            .collect();
        assert_eq!(
            found,
            [
                "3 web: started on node3, generation 3",
                "5 : node 9 acts for HA, term 4",
                "6 node3: fenced: silent for 12 s; its VMs: web recovering",
                "7 node3: is back, and no VM of before runs there",
                "8 node3: maintenance begins",
                "10 web: deleted",
                "11 node3: switched off from outside",
                "13 node3: in quarantine: fenced 3 times within a short while",
                "14 node3: its failures count no more: resumed by ann",
            ]
        );
    }

    #[test]
    fn that_ha_is_switched_on_or_off_is_told() {
        let placement = |ha: bool| {
            Some(json!({
                "vm_id": "00000000-0000-0000-0000-000000000007", "owner": 3, "generation": 3,
                "phase": {"state": "started"}, "requested": "started", "ha": ha, "cpus": 1,
                "memory_bytes": 1, "events": ["2026-01-01T00:00:00Z started on node3"],
            }))
        };
        let web = "status/vms/web";
        let states = (2..).zip([false, true, true, false]);
        let mut changes: Vec<_> =
            states.map(|(revision, ha)| change(revision, web, placement(ha))).collect();
        changes.reverse();
        let found: Vec<_> =
            events(&changes, &Names::new()).into_iter().map(|event| event.event).collect();
        let [on, off] = ["highly available from now on", "not highly available any more"];
        assert_eq!(found, ["started on node3", on, off]);
    }
}
