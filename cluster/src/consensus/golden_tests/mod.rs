//! The data directory, backup and join token that each release wrote; see
//! `tests/golden/README.md`. [`rpcs`] has its Raft messages.

#[path = "../../../../tests/golden/archive.rs"]
mod archive;
#[path = "../../../../tests/golden/calls.rs"]
mod calls;
mod rpcs;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

use openraft::EntryPayload;
use prost::Message;
use proto_internal::v1;
use proto_types::keys;

use super::encoding::encode;
use super::log_store::entry;
use super::state::applied;
use crate::host::{Connection, GroupCommit, Host, SyncNow, ThisHost};
use crate::identity::Identity;
use crate::identity::token::{Token, TokenRecord};
use crate::machine::{Read, Record, Rows, Table, decode};
use crate::pki::authority::own_ca;
use crate::storage::{Cf, Db, FolderLock, LOG, split_entry};
use crate::{Cluster, ClusterConfig, Consistency, Opened};

/// This machine without a network: the members' addresses are not this test's to dial.
#[derive(Debug)]
struct Offline;

#[async_trait::async_trait]
impl Host for Offline {
    async fn dial(&self, _: &str) -> io::Result<Connection> {
        Err(io::ErrorKind::ConnectionRefused.into())
    }
    fn group_commit(&self, folder: &Path, sync: SyncNow) -> io::Result<Box<dyn GroupCommit>> {
        ThisHost.group_commit(folder, sync)
    }
    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        ThisHost.blocking(work);
    }
    fn free_bytes(&self, folder: &Path) -> Option<u64> {
        ThisHost.free_bytes(folder)
    }
    fn boot_id(&self) -> String {
        ThisHost.boot_id()
    }
}

async fn open(data: &Path) -> Opened {
    let (api, enrol) = ("127.0.0.1:7412".to_owned(), "127.0.0.1:7411".to_owned());
    let mut config = ClusterConfig::new(data.to_owned(), api, enrol);
    config.zone = "rack1".to_owned();
    config.host = Arc::new(Offline);
    crate::open(config).await.unwrap()
}

fn open_db(data: &Path) -> Db {
    Db::open(data, FolderLock::take(data).unwrap(), Arc::new(Offline)).unwrap()
}

/// The release's answer to a read of all keys.
fn expected_keys(path: &Path) -> v1::RangeResponse {
    let expected = v1::RangeResponse::decode(fs::read(path).unwrap().as_slice()).unwrap();
    assert!(!expected.more && expected.kvs.iter().any(|kv| kv.key == "notes/hello.txt"));
    expected
}

async fn all_keys(cluster: &Cluster) -> v1::RangeResponse {
    let found = cluster.range("", "", 0, Consistency::Stale).await.unwrap();
    let kvs = found.kvs.into_iter().map(|kv| v1::KeyValue {
        key: kv.key,
        value: kv.value,
        create_revision: kv.create_revision.0,
        mod_revision: kv.mod_revision.0,
    });
    v1::RangeResponse { kvs: kvs.collect(), revision: found.revision.0, more: found.more }
}

/// The rows of the Raft log, by index.
fn log_rows(db: &Db) -> BTreeMap<u64, Vec<u8>> {
    let mut rows = BTreeMap::new();
    db.log(|log| {
        for row in log.rows_from(Cf::Log, &[0; 8])? {
            let (key, value) = row?;
            rows.insert(u64::from_be_bytes(key[..].try_into().unwrap()), value.to_vec());
        }
        Ok(())
    })
    .unwrap();
    rows
}

/// The name of an enum's variant.
fn variant(value: &impl Debug) -> String {
    format!("{value:?}").chars().take_while(|letter| letter.is_alphanumeric()).collect()
}

fn assert_variants(seen: &BTreeSet<String>, expected: &str) {
    let missing: Vec<_> = expected.split(' ').filter(|name| !seen.contains(*name)).collect();
    assert!(missing.is_empty(), "{missing:?} are not among {seen:?}");
}

/// Holds at any date: a member whose certificate has expired signs a new one.
#[tokio::test]
async fn golden_data_directory_opens_with_every_key_and_keeps_its_format() {
    for golden in archive::each() {
        let data = golden.path().join("data");
        let Opened::Member(cluster) = open(&data).await else { panic!("it is not a member's") };
        assert_eq!((cluster.cluster_name(), cluster.level()), ("golden", golden.level));
        assert_eq!(all_keys(&cluster).await, expected_keys(&golden.path().join("keys.pb")));
        // Raft publishes the members once its task has run.
        let published = async {
            while cluster.members().is_empty() {
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(std::time::Duration::from_secs(30), published).await.unwrap();
        let members = cluster.members().into_iter();
        let members: Vec<_> = members
            .map(|it| format!("{} {} {} {}", it.name, it.api_address, it.zone, it.voter))
            .collect();
        let expected = [1, 2, 3].map(|id| format!("n{id} 127.0.0.1:74{id}2 rack{id} true"));
        assert_eq!(members, expected);
        let secret = cluster.secret(&"bmc".parse().unwrap()).await.unwrap();
        assert_eq!(secret.as_slice(), b"golden secret");
        cluster.shutdown().await;

        let log =
            rocksdb::DB::open_for_read_only(&rocksdb::Options::default(), data.join(LOG), false);
        let format = if golden.level.is_first_release() { b"8" } else { b"9" };
        assert_eq!(log.unwrap().get(b"format").unwrap(), Some(format.to_vec()));
    }
}

#[test]
fn golden_log_reencodes_and_replays_to_the_stored_state() {
    for golden in archive::each() {
        let db = open_db(&golden.path().join("data"));
        let last_applied = db.view(applied).unwrap().unwrap().index;
        let (mut replayed, mut seen) = (Rows::default(), BTreeSet::new());
        for (index, row) in log_rows(&db) {
            let entry = entry(&index.to_be_bytes(), &row).unwrap();
            assert_eq!(entry.log_id.index, index);
            assert_eq!(encode(&entry).unwrap(), split_entry(&row).1, "entry {index}");
            seen.insert(match &entry.payload {
                EntryPayload::Blank => "Blank".to_owned(),
                EntryPayload::Membership(_) => "Membership".to_owned(),
                EntryPayload::Normal(command) => {
                    if index <= last_applied {
                        replayed.apply(index, command).unwrap();
                    }
                    variant(command)
                }
            });
        }
        assert_variants(&seen, "Blank Membership Txn Judged Compact Limit Check");
        for table in Table::ALL {
            let rows: Vec<_> = db.view(|view| view.all_rows(table, &[])?.collect()).unwrap();
            let mut stored: Vec<_> =
                rows.into_iter().map(|(key, row)| (key, row.into_vec())).collect();
            if table == Table::Machine {
                // Raft's own rows.
                stored.retain(|(key, _)| key != b"applied" && key != b"membership");
            }
            assert_eq!(replayed.scan(table, &[], None, usize::MAX).unwrap(), stored, "{table:?}");
        }
        db.close();
    }
}

#[test]
fn golden_join_token_matches_its_record_and_the_ca() {
    for golden in archive::each() {
        let data = golden.path().join("data");
        let text = fs::read_to_string(golden.path().join("token")).unwrap();
        let token = Token::decode(&text).unwrap();
        assert_eq!(token.encode().unwrap(), text.trim());
        assert!(token.addresses.contains(&"127.0.0.1:7411".to_owned()), "{token:?}");
        let identity = Identity::load(&data).unwrap().unwrap();
        assert_eq!(token.cluster_id, identity.record.cluster_id);
        assert_eq!(token.ca_fingerprint, identity.trusted.signer_fingerprint());

        let db = open_db(&data);
        let key = format!("priv/tokens/{}", token.id);
        let row = db.view(|view| view.get(Table::Data, key.as_bytes())).unwrap().unwrap();
        let stored = decode::<Record>(&row).unwrap().value;
        let record: TokenRecord = serde_json::from_slice(&stored).unwrap();
        assert!(record.matches(&token.secret) && record.used.is_none());
        let ca = own_ca(&db, &data, &token.cluster_id).unwrap();
        assert!(identity.trusted.contains(&ca.certificate_pem));
        db.close();
    }
}

#[tokio::test]
async fn golden_backup_restores_every_document_at_its_level() {
    for golden in archive::each() {
        let Opened::Fresh(fresh) = open(&golden.path().join("restored")).await else {
            panic!("an empty directory is a member's");
        };
        let backup = File::open(golden.path().join("backup.hfb")).unwrap();
        let (cluster, restored) = fresh.restore(backup, "golden", "n1").await.unwrap();
        let expected = expected_keys(&golden.path().join("keys.pb"));
        let vms = if golden.level.is_first_release() { 2 } else { 3 };
        assert_eq!((restored.header.revision, restored.vms), (expected.revision, vms));
        assert_eq!(cluster.level(), golden.level);
        let found = all_keys(&cluster).await.kvs;
        for kv in expected.kvs.iter().filter(|kv| !kv.key.starts_with(keys::STATUS)) {
            assert!(found.iter().any(|it| it.key == kv.key && it.value == kv.value), "{}", kv.key);
        }
        cluster.shutdown().await;
    }
}
