//! The records, documents and gRPC messages that each release wrote; see
//! `tests/golden/README.md`.

#[path = "../../../tests/golden/archive.rs"]
mod archive;
#[path = "../../../tests/golden/calls.rs"]
mod calls;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::fs;
use std::path::Path;

use prost::Message;
use proto::documents::{AnyDocument, DocumentPath};
use proto::{NodeId, VmSpec, backup, keys, record, v1};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

fn stored_keys(golden: &Path) -> Vec<v1::KeyValue> {
    v1::RangeResponse::decode(fs::read(golden.join("keys.pb")).unwrap().as_slice()).unwrap().kvs
}

/// Checks that `new` has every value of `old`. Its objects may have more fields.
fn assert_keeps(new: &Value, old: &Value, path: &str) {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            for (key, old) in old {
                let new = new.get(key).unwrap_or_else(|| panic!("{path}.{key} is lost"));
                assert_keeps(new, old, &format!("{path}.{key}"));
            }
        }
        (Value::Array(new), Value::Array(old)) if new.len() == old.len() => {
            for (new, old) in new.iter().zip(old) {
                assert_keeps(new, old, path);
            }
        }
        _ => assert_eq!(new, old, "{path}"),
    }
}

/// Decodes JSON, and checks that every field is known and is written again. At level 1, nothing
/// else may be written.
fn json<T: Serialize + DeserializeOwned + Debug>(
    golden: &archive::Golden,
    name: &str,
    bytes: &[u8],
) -> T {
    let value: T = serde_json::from_slice(bytes).unwrap_or_else(|error| panic!("{name}: {error}"));
    assert!(!format!("{value:?}").contains("Unknown({\""), "{name} has unknown fields: {value:?}");
    let written = serde_json::to_value(&value).unwrap();
    let stored: Value = serde_json::from_slice(bytes).unwrap();
    assert_keeps(&written, &stored, name);
    assert!(golden.level.is_first_release() || written == stored, "{name} gains fields: {written}");
    value
}

/// Decodes protobuf, and checks that it encodes to the same bytes.
fn message<T: Message + Default>(name: &str, bytes: &[u8]) -> T {
    let value = T::decode(bytes).unwrap_or_else(|error| panic!("{name}: {error}"));
    assert_eq!(value.encode_to_vec(), bytes, "{name}");
    value
}

#[test]
fn golden_records_decode_and_keep_every_field() {
    for golden in archive::each() {
        let mut unread = stored_keys(golden.path());
        unread.retain(|kv| kv.key.starts_with(keys::STATUS));
        macro_rules! take {
            ($type:ty, $prefix:expr) => {{
                let taken = unread.extract_if(.., |kv| kv.key.starts_with($prefix));
                let records: Vec<$type> =
                    taken.map(|kv| json(&golden, &kv.key, &kv.value)).collect();
                assert!(!records.is_empty(), "no record under {}", $prefix);
                records
            }};
        }
        let placements = take!(record::Placement, keys::PLACEMENTS);
        assert!(placements.iter().all(|it| it.ha && it.cpus == 2 && it.memory_bytes == 64 << 20));
        assert!(placements[0].ignored.is_none() && placements[1].ignored.is_some());
        let nodes = take!(record::NodeRecord, keys::NODES);
        assert_eq!(nodes.iter().map(|it| it.node_id).collect::<Vec<_>>(), [1, 2, 3].map(NodeId));
        assert!(nodes.iter().all(|it| it.max_level == golden.level));
        let snapshots = take!(record::SnapshotRecord, keys::SNAPSHOTS);
        assert!(snapshots.iter().all(|it| it.complete && it.memory.is_some()));
        let certificates = take!(record::CertificateRecord, keys::CERTIFICATES);
        assert_eq!(certificates.iter().filter(|it| it.revoked.is_some()).count(), 1);
        // The storage crate keeps further fields of a claim.
        let claim = take!(Value, keys::DISKS).remove(0);
        assert_eq!(serde_json::from_value::<record::DiskClaim>(claim).unwrap().vm.as_str(), "bios");
        assert_eq!(take!(record::FencedRecord, &keys::fenced(NodeId(3))).len(), 1);
        take!(record::FailuresRecord, keys::HA_FAILURES);
        take!(record::LeaseHolder, keys::HA_HOLDERS);
        take!(record::HaLeaderRecord, keys::HA_LEADER);
        take!(record::DisarmedRecord, keys::HA_DISARMED);
        take!(record::UnarmedRecord, keys::HA_UNARMED);
        take!(record::VerificationRecord, keys::VERIFICATION);
        take!(record::AgeRecord, keys::HISTORY_AGE);
        take!(record::AdministrationRecord, keys::ADMINISTRATION);
        if !golden.level.is_first_release() {
            assert_eq!(take!(record::LevelRecord, keys::LEVEL)[0].level, golden.level);
            assert_eq!(take!(record::VmidRecord, keys::VMIDS)[2].vm.as_str(), "win");
            let versions = take!(Value, keys::DISK_VERSIONS).remove(0);
            let disk = versions["disks"]["shared/win.raw"][1].to_string();
            json::<vm_process::SavedDisk>(&golden, "versions", disk.as_bytes());
            // Their types are private, so a unit test decodes them.
            take!(Value, keys::BACKUP_RUNS);
            take!(Value, keys::LAST_BACKUPS);
            unread.retain(|kv| !kv.value.is_empty());
        }
        assert!(unread.is_empty(), "{:?}", unread.iter().map(|kv| &kv.key).collect::<Vec<_>>());
    }
}

#[test]
fn golden_documents_of_every_kind_parse() {
    for golden in archive::each() {
        let mut kinds = BTreeSet::new();
        for kv in stored_keys(golden.path()) {
            let Some(path) = DocumentPath::of(&kv.key) else { continue };
            let parsed = AnyDocument::parse(path.kind(), std::str::from_utf8(&kv.value).unwrap());
            assert!(parsed.is_ok(), "{}: {parsed:?}", kv.key);
            kinds.insert(path.kind());
        }
        assert_eq!(kinds.len(), if golden.level.is_first_release() { 7 } else { 15 }, "{kinds:?}");
    }
}

#[test]
fn golden_backup_holds_the_kept_keys_and_is_written_the_same() {
    for golden in archive::each() {
        let bytes = fs::read(golden.path().join("backup.hfb")).unwrap();
        let mut reader = backup::Reader::default();
        let rows = reader.push(&bytes).unwrap();
        let header = reader.header().unwrap().clone();
        assert_eq!(reader.finish().unwrap().rows, rows.len() as u64);
        assert_eq!(
            (header.cluster_name.as_str(), header.agent_version.as_str()),
            ("golden", golden.version)
        );

        let (private, public): (Vec<_>, Vec<_>) =
            rows.iter().cloned().partition(|(key, _)| key.starts_with(keys::PRIV));
        let kept = stored_keys(golden.path()).into_iter().filter(|kv| backup::is_kept(&kv.key));
        assert_eq!(public, kept.map(|kv| (kv.key, kv.value)).collect::<Vec<_>>());
        // Level 1 adds a user's account and the repository's password.
        assert_eq!(private.len(), if golden.level.is_first_release() { 1 } else { 3 });
        assert_eq!(private.last().unwrap().0, "priv/secrets/bmc");

        let (mut writer, mut written) =
            backup::Writer::begin_at_level(&header, golden.level).unwrap();
        for (key, value) in &rows {
            written.extend(writer.row(key, value).unwrap().unwrap_or_default());
        }
        written.extend(writer.finish());
        assert!(written == bytes);
    }
}

#[test]
fn golden_api_answers_hold_what_clusterctl_printed() {
    fn check<T: Message + Default + Serialize>(answers: &Value, method: &str) {
        let bytes = calls::from_hex(answers[method]["answer"].as_str().unwrap());
        let answer = serde_json::to_value(message::<T>(method, &bytes)).unwrap();
        assert_keeps(&answer, &answers[method]["printed"], method);
    }
    for golden in archive::each() {
        let answers = fs::read(golden.path().join("api.json")).unwrap();
        let answers: Value = serde_json::from_slice(&answers).unwrap();
        check::<v1::ClusterStatus>(&answers, "Membership/Status");
        check::<v1::ListCertificatesResponse>(&answers, "Membership/ListCertificates");
        check::<v1::ListNodesResponse>(&answers, "Nodes/List");
        check::<v1::ListVmsResponse>(&answers, "Vms/List");
        check::<v1::Vm>(&answers, "Vms/Show");
        check::<v1::ListSnapshotsResponse>(&answers, "Vms/ListSnapshots");
        check::<v1::HaStatus>(&answers, "Ha/Status");
        check::<v1::ListPoolsResponse>(&answers, "Storage/ListPools");
        check::<v1::ListImagesResponse>(&answers, "Storage/ListImages");
        check::<v1::ListNetworksResponse>(&answers, "Storage/ListNetworks");
    }
}

#[test]
fn golden_heartbeats_and_migration_calls_decode() {
    fn first<Q: Message + Default, A: Message + Default>(
        all: &[calls::Call],
        name: &str,
    ) -> (Q, A) {
        let call = all.iter().find(|call| call.method == name).expect(name);
        (message(name, &call.requests[0]), message(name, &call.answers[0]))
    }
    for golden in archive::each() {
        let all = calls::read(&golden.path().join("calls.json"));
        first::<v1::HeartbeatRequest, v1::HeartbeatResponse>(&all, "Peer/Heartbeat");
        let (request, answer): (v1::PrepareMigrationRequest, v1::PrepareMigrationResponse) =
            first(&all, "Peer/PrepareMigration");
        assert_eq!((request.vm.as_str(), request.source_node), ("bios", 2));
        assert!(answer.address.starts_with("127.0.0.1:"), "{answer:?}");
        first::<v1::FinishMigrationRequest, v1::FinishMigrationResponse>(
            &all,
            "Peer/FinishMigration",
        );
    }
}

#[test]
fn golden_launch_file_describes_its_vm() {
    for golden in archive::each() {
        let bytes = fs::read(golden.path().join("launch.json")).unwrap();
        let launch = json::<vm_process::ProcessLaunch>(&golden, "launch.json", &bytes).launch;
        let document = stored_keys(golden.path()).into_iter().find(|kv| kv.key == "vms/bios.toml");
        let document = String::from_utf8(document.unwrap().value).unwrap();
        assert_eq!(&launch.spec, VmSpec::parse(&document).unwrap().get());
        assert_eq!(launch.nics[0].mac, [0x52, 0x54, 0, 0, 0, 1]);
        if !golden.level.is_first_release() {
            let bytes = fs::read(golden.path().join("launch-q35.json")).unwrap();
            let process: vm_process::ProcessLaunch = json(&golden, "launch-q35.json", &bytes);
            assert!(process.launch.spec.is_pc());
        }
    }
}
