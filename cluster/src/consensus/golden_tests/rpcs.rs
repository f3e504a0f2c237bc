//! The Raft messages that members of each release sent each other.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use openraft::raft::{
    AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteResponse,
};
use prost::Message;
use proto_internal::v1::{RaftMessage, SnapshotChunk};

use super::calls::{self, Call};
use super::{archive, assert_variants, expected_keys, log_rows, open_db, variant};
use crate::consensus::encoding::{decode, encode};
use crate::consensus::log_store::entry;
use crate::consensus::messages::{AppendResponse, Candidacy};
use crate::consensus::snapshot::{SnapshotFile, load};
use crate::consensus::types::{SnapshotMeta, TypeConfig, Vote};
use crate::consensus::wire::{AppendRequest, Forward, Forwarded};
use crate::consensus::{from_message, to_message};
use crate::machine::{self, Record, Table};
use crate::storage::split_entry;

/// Decodes `RaftMessage`s, and checks that each encodes to the same bytes.
macro_rules! decoded {
    ($type:ty, $messages:expr) => {{
        let mut values: Vec<$type> = Vec::new();
        for bytes in $messages {
            let value: $type =
                from_message(&RaftMessage::decode(bytes.as_slice()).unwrap()).unwrap();
            assert_eq!(&to_message(&value).unwrap().encode_to_vec(), bytes, "{value:?}");
            values.push(value);
        }
        values
    }};
}

/// The calls of a method; there is at least one.
fn calls_of(golden: &archive::Golden, method: &str) -> Vec<Call> {
    let mut found = calls::read(&golden.path().join("calls.json"));
    found.retain(|call| call.method == method);
    assert!(!found.is_empty(), "no call of {method}");
    found
}

#[test]
fn golden_appends_carry_the_entries_of_the_log() {
    for golden in archive::each() {
        let db = open_db(&golden.path().join("data"));
        let rows = log_rows(&db);
        db.close();
        let (streams, single) =
            (calls_of(&golden, "Raft/Append"), calls_of(&golden, "Raft/AppendOnce"));
        let mut matched = BTreeSet::new();
        for call in streams.iter().chain(&single) {
            for request in decoded!(AppendRequest, &call.requests) {
                assert_eq!(request.vote.leader_id.voted_for, call.caller);
                for sent in &request.entries {
                    let index = sent.log_id.index;
                    // A later leader may have replaced it.
                    let is_same = |row: &&Vec<u8>| {
                        entry(&index.to_be_bytes(), row).unwrap().log_id == sent.log_id
                    };
                    if let Some(row) = rows.get(&index).filter(is_same) {
                        assert_eq!(encode(sent).unwrap(), split_entry(row).1, "entry {index}");
                        matched.insert(index);
                    }
                }
            }
        }
        // The last entries may have found no follower.
        assert!(matched.len() + 5 >= rows.len(), "{} of {}", matched.len(), rows.len());

        let mut seen = BTreeSet::new();
        for call in &streams {
            seen.extend(decoded!(AppendResult<TypeConfig>, &call.answers).iter().map(variant));
        }
        for call in &single {
            seen.extend(decoded!(AppendResponse, &call.answers).iter().map(variant));
        }
        assert_variants(&seen, "Ok Err Success Conflict");
    }
}

#[test]
fn golden_elections_name_their_candidates() {
    for golden in archive::each() {
        for method in ["Raft/Vote", "Raft/PreVote"] {
            let mut granted = false;
            for call in calls_of(&golden, method) {
                let requests = decoded!(Candidacy, &call.requests);
                assert_eq!(requests[0].vote.leader_id.voted_for, call.caller);
                assert!(!requests[0].vote.committed && requests[0].last_log_id.is_some());
                granted |= decoded!(VoteResponse<TypeConfig>, &call.answers)[0].vote_granted;
            }
            assert!(granted, "{method}");
        }
        let mut targets = BTreeSet::new();
        for call in calls_of(&golden, "Raft/TransferLeader") {
            let requests = decoded!(TransferLeaderRequest<TypeConfig>, &call.requests);
            assert_eq!(requests[0].from_leader().leader_id.voted_for, call.caller);
            if decoded!(TransferLeaderResponse<TypeConfig>, &call.answers)[0].is_ok() {
                targets.insert(*requests[0].to_node_id());
            }
        }
        assert!(targets.contains(&3), "{targets:?}");
    }
}

#[test]
fn golden_forwarded_requests_and_their_answers_decode() {
    for golden in archive::each() {
        let (mut requests, mut answers) = (Vec::new(), Vec::new());
        for call in calls_of(&golden, "Raft/Forward") {
            requests.extend(decoded!(Forward, &call.requests));
            answers.extend(decoded!(Forwarded, &call.answers));
        }
        assert_variants(
            &requests.iter().map(variant).collect(),
            "Hello ReadIndex AddLearner Progress Transfer Describe Rename Check Checked Txns BeginAnew",
        );
        assert_variants(
            &answers.iter().map(variant).collect(),
            "Done Reply ReadIndex Progress Leader Checked Each Anew",
        );
        let renames =
            |it: &Forward| matches!(it, Forward::Rename { id: 3, name } if name == "third");
        assert!(requests.iter().any(renames));
        let writes_note = |request: &Forward| {
            let Forward::Txns(batch) = request else { return false };
            let mut writes = batch.iter().flat_map(|judged| &judged.txn.writes);
            writes.any(|it| it.key == "notes/hello.txt" && it.value == Some(b"second".to_vec()))
        };
        assert!(requests.iter().any(writes_note));
    }
}

#[test]
fn golden_raft_snapshot_holds_every_key() {
    for golden in archive::each() {
        let call = calls::read(&golden.path().join("snapshot.json")).remove(0);
        let chunk = |bytes: &Vec<u8>| SnapshotChunk::decode(bytes.as_slice()).unwrap();
        let chunks: Vec<_> = call.requests.iter().map(chunk).collect();
        let header: (Vote, SnapshotMeta) = decode(&chunks[0].header).unwrap();
        assert_eq!(encode(&header).unwrap(), chunks[0].header);
        assert_eq!(header.0.leader_id.voted_for, call.caller);
        assert_eq!(decoded!(SnapshotResponse<TypeConfig>, &call.answers)[0].vote, header.0);

        let (snapshot, mut file) = SnapshotFile::receive(&golden.path().join("snapshots")).unwrap();
        for chunk in &chunks {
            file.write_all(&chunk.data).unwrap();
        }
        let mut records: BTreeMap<Vec<u8>, Record> = BTreeMap::new();
        let meta = load(&snapshot, |table, key, value| {
            if table == Table::Data {
                records.insert(key.to_vec(), machine::decode(&value)?);
            }
            Ok(())
        });
        assert_eq!(meta.unwrap(), header.1);
        // The keys were read after the snapshot was sent.
        let newest = records.values().map(|record| record.mod_revision).max().unwrap();
        let expected = expected_keys(&golden.path().join("snapshot-keys.pb")).kvs;
        assert!(records.contains_key(b"notes/hello.txt".as_slice()));
        for kv in expected.iter().filter(|kv| kv.mod_revision <= newest) {
            let record = &records[kv.key.as_bytes()];
            assert_eq!(
                (&record.value, record.mod_revision),
                (&kv.value, kv.mod_revision),
                "{}",
                kv.key
            );
        }
    }
}
