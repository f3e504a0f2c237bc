//! Each kind of unreadable document or record, written past the validation into a real store.

use std::sync::Arc;
use std::time::Duration;

use cluster::{Consistency, Retention, Txn};
use ha_manager::{Denied, Observations, Timing, Verdict, check_start};
use proto::record::{Disarm, Placement};
use proto::{Name, NodeId, VmId, keys};
use serde_json::json;

use super::test_store::TestStore;
use super::{Board, Snapshot};

const FRESH: Consistency = Consistency::Linearizable;
const NODE: NodeId = NodeId(1);
const POOL_A: &str = "[pools.a]\nkind = \"shared-dir\"\npath = \"/a\"\n";
const POOL_B: &str = "[pools.b]\nkind = \"shared-dir\"\npath = \"/b\"\n";
const NETWORKS: &str = "[networks.a]\nbridge = \"a\"\n[networks.b]\nbridge = \"b\"\n";

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

fn placement() -> String {
    serde_json::to_string(&Placement::new(VmId(uuid::Uuid::nil()), NODE)).unwrap()
}

/// A VM that uses the pool and the network of its own name.
fn document(vm: &str) -> String {
    format!(
        "name = \"{vm}\"\nmemory = \"64MiB\"\n[[nics]]\nnetwork = \"{vm}\"\n\
         [[disks]]\nimage = \"{vm}/disk\"\n"
    )
}

fn node_record() -> serde_json::Value {
    json!({
        "node_id": NODE, "name": "n1", "api_address": "", "cpus": 4, "memory_bytes": 8u64 << 30,
        "watchdog": "softdog",
    })
}

/// One node, and the VMs `a` and `b`.
async fn start() -> TestStore {
    let test = TestStore::start(Retention::default()).await;
    let mut txn = Txn::new()
        .put(keys::node(NODE), node_record().to_string())
        .put(keys::STORAGE_DOCUMENT, format!("{POOL_A}{POOL_B}"))
        .put(keys::NETWORKS_DOCUMENT, NETWORKS);
    for vm in ["a", "b"] {
        txn = txn.put(keys::placement(&name(vm)), placement());
        txn = txn.put(keys::vm_document(&name(vm)), document(vm));
    }
    test.commit(txn).await;
    test
}

/// Writes a value, and checks that it alone is reported.
async fn damage(test: &TestStore, key: &str, value: &str) -> Arc<Snapshot> {
    test.commit(Txn::new().put(key.to_owned(), value.to_owned())).await;
    let snapshot = test.store.observe(Timing::default()).await.unwrap();
    let reported = test.store.unreadable(Timing::default()).await.unwrap();
    assert!(
        !reported.is_empty() && reported.iter().all(|it| it.key == key),
        "{value}: {reported:?}"
    );
    snapshot
}

async fn repair(test: &TestStore, key: &str, value: &str) {
    test.commit(Txn::new().put(key.to_owned(), value.to_owned())).await;
    let snapshot = test.store.observe(Timing::default()).await.unwrap();
    assert_eq!(held(&snapshot), [""; 0]);
    assert!(test.store.unreadable(Timing::default()).await.unwrap().is_empty());
}

/// The VMs that the node does not take. All others it does.
fn held(snapshot: &Snapshot) -> Vec<&str> {
    let verdicts = [(NODE, Verdict::Alive { age_ms: 0 })].into();
    let observations = Observations { verdicts, ..Observations::default() };
    let mut held = Vec::new();
    for (name, vm) in &snapshot.state.vms {
        match check_start(&snapshot.state, &observations, &snapshot.policy, name, vm, NODE) {
            Ok(()) => {}
            Err(Denied::Unreadable | Denied::UnreadableNode) => held.push(name.as_str()),
            Err(denied) => panic!("{name}: {denied}"),
        }
    }
    held
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_pool_or_network_holds_only_its_vms() {
    let test = start().await;
    for pool in [
        format!("{POOL_B}new = 1\n"),
        POOL_B.replace("shared-dir", "rbd"),
        POOL_B.replace("/b", "/a"),
        format!("{POOL_B}not toml\n"),
    ] {
        let snapshot = damage(&test, keys::STORAGE_DOCUMENT, &format!("{POOL_A}{pool}")).await;
        assert_eq!(held(&snapshot), ["b"], "{pool}");
        assert_eq!(test.store.pools(FRESH).await.unwrap().len(), 1);
    }
    let broken_header = format!("{POOL_A}{}", POOL_B.replace('[', ""));
    assert_eq!(held(&*damage(&test, keys::STORAGE_DOCUMENT, &broken_header).await), ["a", "b"]);
    let unknown_key = format!("new = 1\n{POOL_A}{POOL_B}");
    assert_eq!(held(&*damage(&test, keys::STORAGE_DOCUMENT, &unknown_key).await), [""; 0]);
    repair(&test, keys::STORAGE_DOCUMENT, &format!("{POOL_A}{POOL_B}")).await;

    let snapshot = damage(&test, keys::NETWORKS_DOCUMENT, &format!("{NETWORKS}new = 1\n")).await;
    assert_eq!(held(&snapshot), ["b"]);
    assert_eq!(test.store.networks(FRESH).await.unwrap().len(), 1);
    repair(&test, keys::NETWORKS_DOCUMENT, NETWORKS).await;
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_rule_holds_only_the_vms_that_it_names() {
    let test = start().await;
    let good = "[rules.good]\nkind = \"anti-affinity\"\nvms = [\"a\", \"x\"]\nstrict = true\n";
    for (other, rules, expected) in [
        ("kind = \"affinity\"\nvms = [\"b\", \"y\"]\nnew = 1\n", 2, &[][..]),
        ("kind = \"new\"\nvms = [\"b\"]\nnotes = \"a\"\n", 1, &["b"][..]),
        ("kind = \"affinity\nvms = [\"b\", \"y\"]\n", 1, &["b"][..]),
    ] {
        let text = format!("{good}[rules.other]\n{other}");
        let snapshot = damage(&test, keys::RULES_DOCUMENT, &text).await;
        assert_eq!(snapshot.state.rules.list().len(), rules, "{other}");
        assert!(snapshot.state.rules.apart(&name("a")).any(|rule| rule.strict));
        assert_eq!(held(&snapshot), expected, "{other}");
    }
    repair(&test, keys::RULES_DOCUMENT, good).await;
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_fall_back_by_key_and_power_fencing_as_a_whole() {
    let test = start().await;
    let settings = "[ha]\nreserve = 2\nbalance = \"new\"\n[new]\nkey = 1\n";
    assert_eq!(damage(&test, keys::CLUSTER_DOCUMENT, settings).await.policy.reserve, 2);
    assert_eq!(test.store.settings(FRESH).await.unwrap().ha.reserve, 2);
    repair(&test, keys::CLUSTER_DOCUMENT, "").await;

    let key = keys::node_document(&name("n1"));
    let agent = "[[fencing.agents]]\nprogram = \"fence_a\"\n";
    for (text, power_fencing) in [
        (format!("new = 1\n[[fencing]]\n{agent}"), true),
        (format!("[[fencing]]\n{agent}{agent}new = 1\n"), false),
        (format!("[[fencing]]\n{agent}[[fencing.agents\n"), false),
    ] {
        let snapshot = damage(&test, &key, &text).await;
        assert_eq!(snapshot.state.nodes[&NODE].power_fencing, power_fencing, "{text}");
        let document = test.store.node_document(&name("n1"), FRESH).await.unwrap();
        assert_eq!(!document.fencing.is_empty(), power_fencing);
    }
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_vm_document_is_used_unless_a_device_is_unreadable() {
    let test = start().await;
    let (key, text) = (keys::vm_document(&name("b")), document("b"));
    let snapshot =
        damage(&test, &key, &format!("new = 1\n{text}[ha]\npriority = 7\nnew = 1\n")).await;
    assert_eq!(held(&snapshot), [""; 0]);
    let vm = &snapshot.state.vms[&name("b")];
    assert_eq!((vm.mobility, vm.wishes.priority), (ha_manager::Mobility::Live, 7));
    for broken in [format!("{text}new = 1\n"), "[".to_owned()] {
        assert_eq!(held(&*damage(&test, &key, &broken).await), ["b"], "{broken}");
    }
    damage(&test, &key, &format!("{text}new = 1\n")).await;
    assert_eq!(test.store.unreadable_user("b/disk").await.unwrap(), Some(name("b")));
    assert_eq!(test.store.unreadable_user("a/disk").await.unwrap(), None);
    repair(&test, &key, &text).await;
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_placement_is_neither_deleted_nor_in_the_way() {
    let test = start().await;
    let (a, b, c) = (name("a"), name("b"), name("c"));
    let broken = placement().replacen("stopped", "hibernating", 1);
    let snapshot = damage(&test, &keys::placement(&a), &broken).await;
    assert_eq!(snapshot.state.vms.keys().collect::<Vec<_>>(), [&b]);
    assert!(test.store.placement(&a).await.is_err(), "it must not read as absent");
    let (readable, unreadable) = test.store.readable_placements(FRESH).await.unwrap();
    assert_eq!((readable.len(), unreadable[&a].owner), (1, Some(NODE)));

    let board = Board::default();
    let changes = async {
        board.wait_for(|view| view.placements.get(&b).map(drop)).await.unwrap();
        test.commit(Txn::new().put(keys::placement(&b), broken.clone())).await;
        test.commit(Txn::new().put(keys::placement(&c), placement())).await;
        board.wait_for(|view| view.placements.get(&c).map(drop)).await.unwrap();
    };
    tokio::select! {
        () = board.follow(&test.store) => unreachable!(),
        done = tokio::time::timeout(Duration::from_secs(60), changes) => done.unwrap(),
    }
    assert!(board.get(&b).is_some(), "it must not look deleted");
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_node_record_keeps_its_readable_fields_and_is_repaired_by_its_node() {
    let test = start().await;
    let key = keys::node(NODE);
    let mut record = node_record();
    record["absence"] = json!({ "kind": "new" });
    for (text, has_watchdog) in [(record.to_string(), true), ("[".to_owned(), false)] {
        let snapshot = damage(&test, &key, &text).await;
        assert_eq!(snapshot.state.nodes[&NODE].silence_is_enough(), has_watchdog);
        assert_eq!(held(&snapshot), ["a", "b"]);
        assert_eq!(test.store.nodes(FRESH).await.unwrap()[&NODE].value.name, name("n1"));
    }
    test.store.update_node(NODE, |present| present).await.unwrap();
    assert!(test.store.unreadable(Timing::default()).await.unwrap().is_empty());
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_snapshot_or_claim_is_reported_and_holds_no_vm() {
    let test = start().await;
    for key in [keys::snapshot(&name("a"), &name("s")), keys::disk_claim("a/disk")] {
        assert_eq!(held(&*damage(&test, &key, "[").await), [""; 0]);
        test.commit(Txn::new().delete(key)).await;
    }
    repair(&test, keys::NETWORKS_DOCUMENT, NETWORKS).await;
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_ha_records_never_make_silence_count() {
    let test = start().await;
    assert!(damage(&test, &keys::failures(NODE), "[").await.state.nodes[&NODE].failures.is_empty());
    test.commit(Txn::new().delete(keys::failures(NODE))).await;
    assert!(damage(&test, &keys::unarmed(NODE), "[").await.state.nodes[&NODE].unarmed);
    test.commit(Txn::new().delete(keys::unarmed(NODE))).await;
    assert_eq!(damage(&test, keys::HA_DISARMED, "[").await.state.disarmed, Some(Disarm::Freeze));
    assert_eq!(test.store.disarmed().await.unwrap(), Some(Disarm::Freeze));
    test.stop().await;
}
