//! The manifests that each release wrote into snapshots and migration requests, and its other
//! records of private types; see `tests/golden/README.md`.

#[path = "../../../../tests/golden/archive.rs"]
mod archive;
#[path = "../../../../tests/golden/calls.rs"]
mod calls;

use prost::Message;
use proto::record::SnapshotRecord;
use proto::{VmSpec, keys, v1};

use super::Manifest;
use crate::store::backups::{JobRuns, LastBackups};

#[test]
fn golden_manifests_match_the_document_of_their_vm() {
    for golden in archive::each() {
        let stored = std::fs::read(golden.path().join("keys.pb")).unwrap();
        let stored = v1::RangeResponse::decode(stored.as_slice()).unwrap().kvs;
        let value = |key: &str| stored.iter().find(|kv| kv.key == key).unwrap().value.clone();
        let spec = VmSpec::parse(&String::from_utf8(value("vms/bios.toml")).unwrap()).unwrap();
        let snapshot: SnapshotRecord =
            serde_json::from_slice(&value("status/snapshots/bios/saved")).unwrap();
        let all = calls::read(&golden.path().join("calls.json"));
        let call = all.iter().find(|call| call.method == "Peer/PrepareMigration").unwrap();
        let request = v1::PrepareMigrationRequest::decode(call.requests[0].as_slice()).unwrap();

        for bytes in [snapshot.memory.unwrap().machine.into_bytes(), request.launch] {
            let manifest: Manifest = serde_json::from_slice(&bytes).unwrap();
            assert!(manifest.is_of(spec.get()));
            assert_eq!(manifest.macs, [[0x52, 0x54, 0, 0, 0, 1]]);
            assert_eq!(manifest.queues, [2]);
            assert_eq!((manifest.cpus_max, manifest.ha), (Some(8), Some(true)));
            assert!(!manifest.cpuid.is_empty());
        }
    }
}

#[test]
fn golden_records_of_backups_are_written_the_same() {
    fn check<T: serde::Serialize + serde::de::DeserializeOwned>(
        all: &[v1::KeyValue],
        prefix: &str,
    ) {
        let bytes = &all.iter().find(|kv| kv.key.starts_with(prefix)).expect(prefix).value;
        let written = serde_json::to_value(serde_json::from_slice::<T>(bytes).unwrap()).unwrap();
        assert_eq!(written, serde_json::from_slice::<serde_json::Value>(bytes).unwrap());
    }
    let stored = std::fs::read(archive::unpack("8b4ac98").path().join("keys.pb")).unwrap();
    let stored = v1::RangeResponse::decode(stored.as_slice()).unwrap().kvs;
    check::<JobRuns>(&stored, keys::BACKUP_RUNS);
    check::<LastBackups>(&stored, keys::LAST_BACKUPS);
}
