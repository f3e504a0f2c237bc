//! Reads the usable fields of records that cannot be decoded whole.

use cluster::KeyValue;
use proto::record::{Disarm, DisarmedRecord, NodeRecord};
use proto::{NodeId, keys};
use serde::Deserialize as _;
use serde_json::{Map, Value, json};

/// A placement that cannot be decoded. The VM exists and may be running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnreadablePlacement {
    /// If that field is readable.
    pub owner: Option<NodeId>,
    pub error: String,
}

impl UnreadablePlacement {
    pub(super) fn new(kv: &KeyValue, error: &serde_json::Error) -> Self {
        let owner = fields(kv).get("owner").and_then(Value::as_u64).map(NodeId);
        Self { owner, error: error.to_string() }
    }
}

fn fields(kv: &KeyValue) -> Map<String, Value> {
    serde_json::from_slice(&kv.value).unwrap_or_default()
}

/// The readable fields of a node's record. The others claim no capacity, watchdog or feature level.
/// `None`: the key is no member's. `members` has each member's name.
pub(super) fn node_record(kv: &KeyValue, members: &[(NodeId, String)]) -> Option<NodeRecord> {
    let (id, name) = members.iter().find(|(id, _)| keys::node(*id) == kv.key)?;
    let mut record =
        json!({ "node_id": id, "name": name, "api_address": "", "cpus": 0, "memory_bytes": 0 });
    for (field, value) in fields(kv).into_iter().filter(|(field, _)| field != "node_id") {
        let mut more = record.clone();
        more[field.as_str()] = value;
        if NodeRecord::deserialize(&more).is_ok() {
            record = more;
        } else if field == "in_vm" {
            // The watchdog of a virtual node proves less.
            record["in_vm"] = true.into();
        }
    }
    NodeRecord::deserialize(&record).ok()
}

/// What an unreadable record of disarming counts as. Its presence says that HA is disarmed.
pub(super) fn disarmed() -> DisarmedRecord {
    DisarmedRecord { mode: Disarm::Freeze, by: "unknown".to_owned(), since_unix_ms: 0 }
}
