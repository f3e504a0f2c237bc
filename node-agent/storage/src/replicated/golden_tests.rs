//! The record and both copies of a disk that release 0.2.0 replicated; see `tests/golden/README.md`.

#[path = "../../../../tests/golden/archive.rs"]
mod archive;

use std::fs;
use std::path::Path;

use cluster::Retention;
use proto_types::NodeId;
use proto_types::documents::StorageDocument;
use serde::Serialize;
use serde_json::Value;

use super::backing::Backing;
use super::metadata;
use super::record::VolumeRecord;
use crate::block::Context;
use crate::test_store::TestStore;

const ARCHIVE: &str = "8b4ac98-replicated";

fn record(golden: &Path) -> VolumeRecord {
    serde_json::from_slice(&fs::read(golden.join("volume.json")).unwrap()).unwrap()
}

/// A cluster at level 1 must write nothing that the release does not.
#[track_caller]
fn assert_written_as(value: &impl Serialize, path: &Path) {
    let stored: Value = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
    assert_eq!(serde_json::to_value(value).unwrap(), stored);
}

#[test]
fn golden_volume_record_is_understood_and_written_the_same() {
    let golden = archive::unpack(ARCHIVE);
    let record = record(golden.path());
    assert_written_as(&record, &golden.path().join("volume.json"));
    assert!(record.unknown.is_empty(), "{record:?}");
    assert!(record.copies.iter().all(|copy| copy.is_current() && copy.unknown.is_empty()));
    assert_eq!(record.copies.each_ref().map(|copy| copy.node), [1, 2].map(NodeId));
    assert_eq!((record.minor, record.size_bytes), (1000, 8 << 20));
}

#[tokio::test(flavor = "multi_thread")]
async fn golden_copies_are_found_whole_before_and_after_their_pool_becomes_thin() {
    let golden = archive::unpack(ARCHIVE);
    let record = record(golden.path());
    let text = fs::read_to_string(golden.path().join("storage.toml")).unwrap();
    let mut document: StorageDocument = toml::from_str(&text).unwrap();
    let (pool, mut spec) = document.pools.pop_first().unwrap();
    assert!(!spec.is_thin());
    let store = TestStore::start(Retention::default()).await;
    for (copy, thin) in record.copies.iter().zip([None, Some(true)]) {
        spec.path = golden.path().join(format!("node{}", copy.node.0)).display().to_string();
        spec.thin = thin;
        let found = Backing::all(&Context::new(pool.clone(), spec.clone(), store.cluster.clone()));
        let [(backing, label)] = found.as_slice() else { panic!("{found:?}") };
        assert_eq!((&backing.id, backing.incarnation), (&record.id, copy.incarnation));
        assert_eq!((label.name.as_str(), label.size_bytes), ("web.raw", record.size_bytes));
        assert_written_as(label, &backing.directory().join("copy.json"));
        assert!(metadata::is_consistent(&backing.metadata()).unwrap());
        assert!(fs::read(backing.data().unwrap().unwrap()).unwrap() == archive::written_disk());
    }
    store.stop().await;
}
