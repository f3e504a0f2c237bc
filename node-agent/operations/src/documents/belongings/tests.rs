//! Data as earlier releases left it, which the API can no longer produce.

use std::collections::{BTreeMap, BTreeSet};

use cluster::{Consistency, Retention, Txn};
use proto::document::parse;
use proto::documents::UserDocument;
use proto::record::{DiskClaim, Placement};
use proto::{Level, Name, NodeId, Revision, VmId, keys};

use super::edits::Edits;
use super::grants::has_grant;
use super::history::predates_history;
use super::{Belonging, Owner, commit, rename, snapshots};
use crate::store::json;
use crate::test_store::TestStore;

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

fn id(number: u128) -> VmId {
    VmId(uuid::Uuid::from_u128(number))
}

async fn create_web(test: &TestStore, vm_id: VmId) -> Revision {
    let text = "name = 'web'\nmemory = '64MiB'\nboot.kernel = 'p/k'\ndisks = [{ image = 'p/d' }]";
    let txn = Txn::new()
        .put("vms/web.toml", text)
        .put("status/vms/web", json(&Placement::new(vm_id, NodeId(1))))
        .put("status/disks/p/d", json(&DiskClaim { vm_id, vm: name("web") }));
    test.commit(txn).await
}

async fn delete_web(test: &TestStore) {
    let txn = Txn::new().delete("vms/web.toml").delete("status/vms/web");
    test.commit(txn.delete("status/disks/p/d")).await;
}

async fn take_snapshot(test: &TestStore, snapshot: &str, document: Revision) {
    let record = serde_json::json!({
        "taken_unix_ms": 1, "by": "ann", "running": false, "tag": snapshot, "complete": true,
        "node": NodeId(1), "document_revision": document,
        "disks": [{ "image": "p/d", "size_bytes": 512 }],
    });
    test.commit(Txn::new().put(format!("status/snapshots/web/{snapshot}"), json(&record))).await;
}

async fn owners(test: &TestStore, vm: &str) -> Vec<(Owner, Option<VmId>)> {
    let found = snapshots(&test.store, &name(vm)).await.unwrap();
    found.into_iter().map(|(_, record, owner)| (owner, record.vm_id)).collect()
}

async fn text(test: &TestStore, path: &str) -> String {
    test.store.text(path, Consistency::Linearizable).await.unwrap().unwrap().value
}

#[tokio::test(flavor = "multi_thread")]
async fn a_vm_adopts_its_own_old_snapshots_but_not_inherited_ones() {
    let test = TestStore::start(Retention::default()).await;
    take_snapshot(&test, "inherited", create_web(&test, id(1)).await).await;
    delete_web(&test).await;
    take_snapshot(&test, "own", create_web(&test, id(2)).await).await;
    assert_eq!(owners(&test, "web").await, [(Owner::Unknown, None), (Owner::This, None)]);

    rename(&test.store, &name("web"), &name("shop"), "ann").await.unwrap();
    let mut edits = Edits::new(&test.store, Level::TWO);
    commit::delete(&mut edits, &BTreeMap::from([(name("shop"), Some(id(2)))])).await.unwrap();
    test.commit(edits.add_to(Txn::new())).await;
    assert_eq!(owners(&test, "shop").await, [(Owner::Unknown, None), (Owner::This, Some(id(2)))]);
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_vm_gets_only_what_was_written_after_the_earlier_one_was_deleted() {
    let test = TestStore::start(Retention::default()).await;
    let (old, new) = ("access/users/ann.toml", "access/users/bob.toml");
    let grant = "[[grants]]\nrole = 'operator'\nvm = 'web'\n";
    let job = "[jobs.j]\nall = true\nexclude = ['db', 'web']\n";
    create_web(&test, id(1)).await;
    test.commit(Txn::new().put(old, grant).put(keys::BACKUPS_DOCUMENT, job)).await;
    delete_web(&test).await;
    test.commit(Txn::new().put(new, grant).put(old, format!("# edited\n{grant}"))).await;

    let mut edits = Edits::new(&test.store, Level::TWO);
    commit::create(&mut edits, &BTreeSet::from([name("web")]), None, None).await.unwrap();
    test.commit(edits.add_to(Txn::new())).await;
    assert_eq!(parse::<UserDocument>(&text(&test, old).await).unwrap(), UserDocument::default());
    assert_eq!(text(&test, new).await, grant);
    assert_eq!(text(&test, keys::BACKUPS_DOCUMENT).await, job.replace(", 'web'", ""));
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grant_is_unattributed_if_it_is_older_than_the_history_and_level_2() {
    let test = TestStore::start(Retention::default()).await;
    let (path, web) = ("access/users/ann.toml", name("web"));
    let before = test.commit(Txn::new().put(path, "# no grant\n")).await;
    let grant = "[[grants]]\nrole = 'operator'\nvm = 'web'\n";
    let granted = test.commit(Txn::new().put(path, grant)).await;
    test.commit(Txn::new().put(path, format!("# edited\n{grant}"))).await;
    let file = test.store.cluster().get(path, Consistency::Linearizable).await.unwrap().0.unwrap();
    for (state, expected) in
        [((Level(1), granted), true), ((Level(1), before), false), ((Level::TWO, granted), false)]
    {
        let found = predates_history(&test.store, &web, &file, state, has_grant).await.unwrap();
        assert_eq!(found, expected, "{state:?}");
    }
    test.stop().await;
}

#[test]
fn the_manual_has_a_row_for_each_entry() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/explanation/vm-identity.md");
    let manual = std::fs::read_to_string(path).unwrap().to_lowercase();
    for belonging in Belonging::ALL {
        let row = format!("\n| {} |", belonging.words().to_lowercase());
        assert!(manual.contains(&row), "{belonging:?}");
    }
}
