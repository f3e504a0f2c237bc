//! The fields of a record that this release does not know.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The fields of a record that a newer release wrote. A record that is read, changed and written
/// back has one, with `#[serde(flatten)]`, so that the change keeps them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Unknown(BTreeMap<String, serde_json::Value>);

impl Unknown {
    /// Whether the record has only known fields.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use super::*;
    use crate::Level;
    use crate::record::{
        AgeRecord, CertificateRecord, FailuresRecord, NodeRecord, Placement, SnapshotRecord,
        UnarmedRecord,
    };

    fn assert_kept<T: DeserializeOwned + Serialize>(stored: &Value) {
        let record: T = serde_json::from_str(&stored.to_string()).unwrap();
        let written = serde_json::to_string(&record).unwrap();
        assert_eq!(&serde_json::from_str::<Value>(&written).unwrap(), stored);
    }

    fn node(max_level: u32) -> Value {
        json!({
            "node_id": 1, "name": "n1", "api_address": "", "cpus": 1, "memory_bytes": 1,
            "maintenance": false, "witness": false, "max_level": max_level, "gpus": ["a"],
        })
    }

    #[test]
    fn records_keep_unknown_fields() {
        assert_kept::<Placement>(&json!({
            "vm_id": "00000000-0000-4000-8000-000000000001", "owner": 2, "generation": 3,
            "phase": { "state": "migrating", "target": 4 }, "requested": "started", "ha": true,
            "cpus": 1, "memory_bytes": 1, "start_failures": 0, "events": [],
            "resume": { "snapshot": "a", "document_revision": 5, "new": null },
            "ignored": { "by": "ann", "since_unix_ms": 6, "new": -1 },
            "new": { "big": u64::MAX, "list": [1.5, "x"] },
        }));
        assert_kept::<NodeRecord>(&node(1));
        assert_kept::<SnapshotRecord>(&json!({
            "taken_unix_ms": 1, "by": "ann", "running": true, "frozen": false, "tag": "t",
            "complete": true, "node": 1, "document_revision": 2, "new": 1,
            "disks": [{ "image": "a/b", "size_bytes": 1, "new": 2 }],
            "memory": { "size_bytes": 1, "machine": "", "new": 3 },
        }));
        assert_kept::<CertificateRecord>(&json!({
            "holder": { "node": 1 }, "issued_unix_s": 1, "expires_unix_s": 2, "key_hash": "",
            "in_use": true, "authority": "", "new": 1,
            "revoked": { "at_unix_s": 1, "by": "ann", "new": 2 },
        }));
        assert_kept::<FailuresRecord>(&json!({ "at_unix_ms": [1], "new": 1 }));
        assert_kept::<UnarmedRecord>(&json!({ "since_unix_ms": 1, "done": true, "new": 1 }));
        assert_kept::<AgeRecord>(&json!({ "passed_ms": 1, "marks": [], "new": 1 }));
    }

    #[test]
    fn an_agent_does_not_repeat_the_claims_of_a_newer_one() {
        let inherited = |max_level: u32| {
            serde_json::from_value::<NodeRecord>(node(max_level)).unwrap().inherited_unknown()
        };
        assert!(!inherited(Level::MAX.0).is_empty());
        assert!(inherited(Level::MAX.0 + 1).is_empty());
    }
}
