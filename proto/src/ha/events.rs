//! Derives HA events from the history of the status records.
//!
//! Each action changes a record in the transaction that decides it, and the store keeps earlier
//! versions, so events cost no extra write. Only power actions have a record just for this.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;

use crate::record::{
    Absence, AbsenceKind, DisarmedRecord, FailuresRecord, FencedRecord, HaLeaderRecord,
    LeaseHolder, NodeRecord, Placement, PowerRecord,
};
use crate::v1::{self, HaEvent};
use crate::{NodeId, keys};

/// The number of events for a request without a limit.
pub const DEFAULT_LIMIT: u32 = 50;
/// How many changes to read at a time.
pub const PAGE: u32 = 500;

/// The names of nodes.
pub type Names = BTreeMap<NodeId, String>;

/// The names in the values under [`keys::NODES`]. Unreadable records are skipped.
pub fn names<'a>(records: impl Iterator<Item = &'a [u8]>) -> Names {
    let records = records.filter_map(read::<NodeRecord>);
    records.map(|record| (record.node_id, record.name.to_string())).collect()
}

/// Looks for the newest events in the history of [`keys::STATUS`], which the caller reads in pages.
#[derive(Debug)]
pub struct Search {
    subject: Option<String>,
    limit: usize,
    names: Names,
    changes: Vec<v1::Change>,
    found: Vec<HaEvent>,
}

impl Search {
    /// A search that has seen no changes.
    #[must_use]
    pub fn new(request: v1::ListHaEventsRequest, names: Names) -> Self {
        let limit = if request.limit == 0 { DEFAULT_LIMIT } else { request.limit };
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        Self { subject: request.subject, limit, names, changes: Vec::new(), found: Vec::new() }
    }

    /// Adds the next older page. Returns whether enough events are found.
    pub fn add_page(&mut self, page: Vec<v1::Change>) -> bool {
        self.changes.extend(page);
        self.found = events(&self.changes, &self.names);
        if let Some(subject) = &self.subject {
            self.found.retain(|event| event.subject == *subject);
        }
        self.found.len() >= self.limit
    }

    /// The result. The store has dropped the history before `compacted_revision`.
    #[must_use]
    pub fn finish(self, compacted_revision: u64) -> v1::ListHaEventsResponse {
        let mut events = self.found;
        let is_cut_short = events.len() < self.limit && compacted_revision > 1;
        events.drain(..events.len().saturating_sub(self.limit));
        let compacted_revision = if is_cut_short { compacted_revision } else { 0 };
        v1::ListHaEventsResponse { events, compacted_revision }
    }
}

/// The events in `changes`. The changes are ordered newest first, the events oldest first.
#[must_use]
pub fn events(changes: &[v1::Change], names: &Names) -> Vec<HaEvent> {
    let mut before: BTreeMap<&str, &v1::Change> = BTreeMap::new();
    let mut events = Vec::new();
    for change in changes.iter().rev() {
        let before = before.insert(&change.path, change);
        let stands_alone = change.path.starts_with(keys::HA_POWER);
        if before.is_none() && change.previous_revision != 0 && !stands_alone {
            continue; // what it changed is not known
        }
        let before = before.and_then(|before| before.content.as_deref());
        let found =
            Change { path: &change.path, before, after: change.content.as_deref(), names }.event();
        events.extend(found.map(|(subject, event)| HaEvent {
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
    /// The subject and the text.
    fn event(&self) -> Option<(String, String)> {
        let path = self.path;
        if let Some(vm) = path.strip_prefix(keys::PLACEMENTS) {
            return Some((vm.to_owned(), self.placement()?));
        }
        if let Some(id) = path.strip_prefix(keys::FENCED) {
            let event = match self.records::<FencedRecord>().1 {
                None => "is back, and runs none of its former VMs".to_owned(),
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
            let event = if after.is_reboot_of(&before) {
                "has booted"
            } else {
                "was replaced by another machine"
            };
            return Some((self.name_of(id), event.to_owned()));
        }
        if let Some(id) = path.strip_prefix(keys::HA_FAILURES) {
            let (_, failures) = self.records::<FailuresRecord>();
            let FailuresRecord { at_unix_ms, quarantine, forgiven, .. } = failures?;
            let quarantined = || {
                format!("in quarantine: fenced {} times within a short period", at_unix_ms.len())
            };
            let event = match forgiven {
                Some(why) => Some(format!("its failure count was reset: {why}")),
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
                format!("{} is the HA leader, term {}", self.name(leader.node), leader.term)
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
            (Some(false), true) => return Some("HA enabled".to_owned()),
            (Some(true), false) => return Some("HA disabled".to_owned()),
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
            (before.name != after.name).then(|| format!("was renamed from {}", before.name)),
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
                "5 : node 9 is the HA leader, term 4",
                "6 node3: fenced: silent for 12 s; its VMs: web recovering",
                "7 node3: is back, and runs none of its former VMs",
                "8 node3: maintenance begins",
                "10 web: deleted",
                "11 node3: switched off from outside",
                "13 node3: in quarantine: fenced 3 times within a short period",
                "14 node3: its failure count was reset: resumed by ann",
            ]
        );
    }

    #[test]
    fn a_power_event_does_not_need_the_one_before_it() {
        let power = change(9, &keys::power(NodeId(1)), Some(json!({"event": "powered off"})));
        assert_eq!(events(&[v1::Change { previous_revision: 2, ..power }], &Names::new()).len(), 1);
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
        let [on, off] = ["HA enabled", "HA disabled"];
        assert_eq!(found, ["started on node3", on, off]);
    }

    #[test]
    fn a_search_ends_when_it_has_enough_events_of_its_subject() {
        let power = |revision, node| {
            change(revision, &keys::power(NodeId(node)), Some(json!({"event": "powered off"})))
        };
        let search = |limit| {
            let request = v1::ListHaEventsRequest { subject: Some("n1".to_owned()), limit };
            Search::new(request, Names::from([(NodeId(1), "n1".to_owned())]))
        };
        let mut two = search(2);
        assert!(!two.add_page(vec![power(9, 1), power(8, 2)]));
        assert!(two.add_page(vec![power(7, 1), power(6, 1)]));
        let found = two.finish(5);
        assert_eq!(found.events.iter().map(|it| it.revision).collect::<Vec<_>>(), [7, 9]);
        assert_eq!(found.compacted_revision, 0, "nothing that was asked for is missing");

        let mut many = search(0);
        assert!(!many.add_page(vec![power(9, 1)]));
        assert_eq!(many.finish(5).compacted_revision, 5);
    }
}
