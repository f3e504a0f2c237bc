//! The manifests that the first release wrote into snapshots and migration requests; see
//! `tests/golden/README.md`.

#[path = "../../../tests/golden/archive.rs"]
mod archive;
#[path = "../../../tests/golden/calls.rs"]
mod calls;

use prost::Message;
use proto::record::SnapshotRecord;
use proto::{VmSpec, v1};

use super::Manifest;

#[test]
fn golden_manifests_match_the_document_of_their_vm() {
    let golden = archive::unpack();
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
