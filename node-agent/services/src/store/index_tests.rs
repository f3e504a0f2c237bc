//! The index against direct reads of a real store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::{Consistency, Retention, Txn};
use ha_manager::{Mobility, Timing};
use proto::record::Placement;
use proto::{Name, NodeId, Revision, VmId, VmSpec, keys};

use super::test_store::TestStore;
use super::{Store, json};
use crate::storage::image_uses;

const FRESH: Consistency = Consistency::Linearizable;
const NODE: NodeId = NodeId(1);
const IMAGES: [&str; 4] = ["a/one", "a/two", "b/one", "b/two"];

/// Xorshift: the same changes in every run.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 8) % limit
    }

    fn pick<'a>(&mut self, items: &[&'a str]) -> &'a str {
        items[usize::try_from(self.below(items.len() as u64)).unwrap()]
    }
}

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

fn placement(owner: u64) -> Vec<u8> {
    json(&Placement::new(VmId(uuid::Uuid::nil()), NodeId(owner)))
}

/// A key that the index may depend on, and a value that is valid for it.
fn any_write(random: &mut Random) -> (String, Vec<u8>) {
    let vm = name(random.pick(&["v0", "v1", "v2", "v3", "v4"]));
    let number = random.below(3) + 1;
    let (key, text) = match random.below(17) {
        0..4 => return (keys::placement(&vm), placement(number)),
        4..8 => {
            let (image, readonly) = (random.pick(&IMAGES), random.pick(&["true", "false"]));
            // A document with the last model is invalid.
            let cpu = random.pick(&["baseline", "x86-64-v3", "host", "unknown"]);
            let usb = if number == 1 { "machine = 'q35'\nusb = [{ mapping = 'a' }]\n" } else { "" };
            let text = format!(
                "name = \"{vm}\"\nmemory = \"64MiB\"\ncpu = \"{cpu}\"\n{usb}[boot]\nkernel = \"a/kernel\"\n\
                 [[disks]]\nimage = \"{image}\"\nreadonly = {readonly}\n[ha]\npriority = {number}\n"
            );
            (keys::vm_document(&vm), text)
        }
        8 => {
            let kind = random.pick(&["shared-dir", "local-dir"]);
            let text = format!(
                "[pools.a]\nkind = \"shared-dir\"\npath = \"/a\"\n\
                 [pools.b]\nkind = \"{kind}\"\npath = \"/b\"\n"
            );
            (keys::STORAGE_DOCUMENT.to_owned(), text)
        }
        9 => (keys::CLUSTER_DOCUMENT.to_owned(), format!("[ha]\nreserve = {number}\n")),
        10 => {
            let text = format!("[rules.r]\nkind = \"affinity\"\nvms = [\"{vm}\", \"other\"]\n");
            (keys::RULES_DOCUMENT.to_owned(), text)
        }
        11 => (keys::node_document(&name("n1")), format!("reserved_memory = \"{number}GiB\"\n")),
        12 => {
            let record = serde_json::json!({
                "node_id": NODE, "name": "n1", "api_address": "", "cpus": number,
                "memory_bytes": 8u64 << 30,
            });
            (keys::node(NODE), record.to_string())
        }
        13 => (keys::fenced(NODE), "{}".to_owned()),
        14 => (keys::failures(NODE), format!("{{\"at_unix_ms\":[{number}]}}")),
        15 => (keys::unarmed(NODE), format!("{{\"since_unix_ms\":{number}}}")),
        _ => {
            let text = format!("{{\"mode\":\"freeze\",\"by\":\"ann\",\"since_unix_ms\":{number}}}");
            (keys::HA_DISARMED.to_owned(), text)
        }
    };
    (key, text.into_bytes())
}

fn any_txn(random: &mut Random) -> Txn {
    let mut txn = Txn::new();
    for _ in 0..=random.below(3) {
        let (key, value) = any_write(random);
        if !txn.names(&key) {
            txn = if random.below(5) == 0 { txn.delete(key) } else { txn.put(key, value) };
        }
    }
    txn
}

/// Compares the index with a newly loaded one, and with reads that use no index.
async fn assert_current(store: &Store) {
    let timing = Timing::default();
    let snapshot = store.observe(timing).await.unwrap();
    let loaded = Store::new(store.cluster().clone()).observe(timing).await.unwrap();
    assert_eq!(format!("{snapshot:#?}"), format!("{loaded:#?}"));
    let reported = Store::new(store.cluster().clone()).unreadable(timing).await.unwrap();
    assert_eq!(store.unreadable(timing).await.unwrap(), reported);

    let placements = store.placements(FRESH).await.unwrap();
    let stored = placements.iter().map(|(name, it)| (name, &it.value, it.revision));
    let indexed =
        snapshot.state.vms.iter().map(|(name, it)| (name, &it.placement, it.mod_revision));
    assert_eq!(indexed.collect::<Vec<_>>(), stored.collect::<Vec<_>>());
    assert_eq!(snapshot.pools, store.pools(FRESH).await.unwrap());
    let fenced = store.cluster().get(&keys::fenced(NODE), FRESH).await.unwrap().0;
    let node = store.nodes(FRESH).await.unwrap().remove(&NODE);
    assert_eq!(
        snapshot.state.nodes.get(&NODE).map(|view| (view.record.cpus, view.fenced)),
        node.map(|node| (node.value.cpus, fenced.map(|kv| kv.mod_revision)))
    );

    let mut users: BTreeMap<(String, bool), BTreeSet<Name>> = BTreeMap::new();
    for kv in store.cluster().range(keys::VMS, "", 0, FRESH).await.unwrap().kvs {
        let Ok(spec) = VmSpec::parse(std::str::from_utf8(&kv.value).unwrap()) else { continue };
        for used in image_uses(&spec) {
            let access = (used.image.into_owned(), used.written);
            users.entry(access).or_default().insert(spec.name.clone());
        }
    }
    for access in
        IMAGES.iter().flat_map(|it| [false, true].map(|written| (it.to_string(), written)))
    {
        let expected = users.remove(&access).unwrap_or_default();
        assert_eq!(store.image_users(&BTreeSet::from([access]), FRESH).await.unwrap(), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_index_equals_a_fresh_read_after_random_changes() {
    let test = TestStore::start(Retention::default()).await;
    let mut random = Random(0x9E37_79B9_7F4A_7C15);
    let mut mobilities = Vec::new();
    for _ in 0..120 {
        let held = test.store.observe(Timing::default()).await.unwrap();
        mobilities.extend(held.state.vms.values().map(|vm| vm.mobility));
        // Half of the rounds change a snapshot that a reader still holds.
        let held = (random.below(2) == 0).then(move || (format!("{held:?}"), held));
        for _ in 0..=random.below(3) {
            test.commit(any_txn(&mut random)).await;
        }
        if random.below(8) == 0 {
            // A revision that no watch reports.
            test.store.cluster().set_secret(&name("key"), b"secret", "ann").await.unwrap();
        }
        assert_current(&test.store).await;
        if let Some((before, held)) = held {
            assert_eq!(format!("{held:?}"), before);
        }
    }
    for mobility in [Mobility::Live, Mobility::Cold, Mobility::Bound] {
        assert!(mobilities.contains(&mobility), "no VM was {mobility:?}");
    }
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_one_vm_leaves_the_others_alone() {
    let test = TestStore::start(Retention::default()).await;
    let (web, db) = (name("web"), name("db"));
    test.commit(Txn::new().put(keys::placement(&db), placement(1))).await;
    let before = test.store.observe(Timing::default()).await.unwrap();
    let (wishes, rules) = (before.state.vms[&db].wishes.clone(), before.state.rules.clone());
    let address = Arc::as_ptr(&before).addr();
    drop(before);

    test.commit(Txn::new().put(keys::placement(&web), placement(1))).await;
    let after = test.store.observe(Timing::default()).await.unwrap();
    assert!(after.state.vms.contains_key(&web));
    assert!(Arc::ptr_eq(&after.state.vms[&db].wishes, &wishes), "the index was loaded again");
    assert!(Arc::ptr_eq(&after.state.rules, &rules), "the rules were parsed again");
    assert_eq!(Arc::as_ptr(&after).addr(), address, "the snapshot was copied");
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_index_behind_the_compacted_history_is_loaded_again() {
    let test = TestStore::start(Retention { system_revisions: 2, ..Retention::default() }).await;
    let gone = keys::placement(&name("gone"));
    test.commit(Txn::new().put(gone.clone(), placement(1))).await;
    assert_current(&test.store).await;
    let deleted: Revision = test.commit(Txn::new().delete(gone)).await;
    for owner in 1..=10 {
        test.commit(Txn::new().put(keys::placement(&name("web")), placement(owner))).await;
    }
    let deadline = Instant::now() + Duration::from_secs(30);
    while test.store.cluster().watch("", deleted).is_ok() {
        assert!(Instant::now() < deadline, "the history was not compacted");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_current(&test.store).await;
    test.stop().await;
}
