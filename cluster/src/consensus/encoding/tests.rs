//! Pins the bytes of encoding version 0. If a test here fails, restore the encoding.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use openraft::EntryPayload;
use openraft::raft::{
    AppendError, AppendResult, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteResponse,
};
use proto_internal::v1::RaftMessage;
use proto_types::Level;
use serde::de::DeserializeOwned;

use super::{Encoded, decode, encode, from_message, to_message};
use crate::consensus::checksum::{Checked, Checksum};
use crate::consensus::messages::{AppendResponse, Candidacy};
use crate::consensus::types::{
    Entry, LogId, MemberNode, Membership, Resume, SnapshotMeta, StoredMembership, TypeConfig, Vote,
};
use crate::consensus::wire::{AppendRequest, Forward, Forwarded};
use crate::machine::{
    Command, DataLimits, Full, Judged, KeyWrite, Lane, Oversized, Reply, Share, TxnCommand, Usage,
};

const VOTE: &str = "03 0102 01";
const ID: &str = "02 ac02";
const NODE: &str = "026e31 03613a31 03613a32 017a 01 00";
const TXN: &str = "01 0161 05  02 0162 010178 0163 00  016b 07 0175 09";

fn vote() -> Vote {
    Vote::new_committed(3, 2)
}

fn id() -> LogId {
    LogId::new_term_index(2, 300)
}

fn node() -> MemberNode {
    MemberNode {
        name: "n1".to_owned(),
        api_address: "a:1".to_owned(),
        enrol_address: "a:2".to_owned(),
        zone: "z".to_owned(),
        witness: true,
        rebuilding: false,
    }
}

fn txn() -> TxnCommand {
    TxnCommand {
        compares: vec![("a".to_owned(), 5)],
        writes: vec![
            KeyWrite { key: "b".to_owned(), value: Some(b"x".to_vec()) },
            KeyWrite { key: "c".to_owned(), value: None },
        ],
        client: "k".to_owned(),
        sequence: 7,
        author: "u".to_owned(),
        at_ms: 9,
    }
}

fn judged() -> Judged {
    Judged { txn: txn(), rests_on: vec![("r".to_owned(), 4)] }
}

/// A joint membership, and its bytes.
fn membership() -> (Membership, String) {
    let voters = vec![BTreeSet::from([1]), BTreeSet::from([1, 2])];
    let nodes = BTreeMap::from([(1, node()), (2, node())]);
    (Membership::new(voters, nodes).unwrap(), format!("02 0101 020102  02 01 {NODE} 02 {NODE}"))
}

#[track_caller]
fn pinned<T: Encoded>(value: &T, hex: &str) {
    let bytes = encode(value).unwrap();
    let written: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(written, hex.replace(' ', ""));
    assert_eq!(encode(&decode::<T>(&bytes).unwrap()).unwrap(), bytes, "decoding changed it");
}

#[test]
fn log_entries_keep_their_bytes() {
    let (members, members_hex) = membership();
    let (files, system) = (Usage { keys: 1, bytes: 2 }, Usage { keys: 3, bytes: 4 });
    let limits = DataLimits { files, system, largest_file: 5 };
    let compact = Command::Compact { lane: Lane::Private, before: 8, keep: 9 };
    for (payload, hex) in [
        (EntryPayload::Blank, "00".to_owned()),
        (EntryPayload::Normal(Command::Txn(txn())), format!("01 00 {TXN}")),
        (EntryPayload::Normal(compact), "01 01 02 08 09".to_owned()),
        (EntryPayload::Normal(Command::Limit(limits)), "01 02 0102 0304 05".to_owned()),
        (EntryPayload::Normal(Command::Check), "01 03".to_owned()),
        (EntryPayload::Normal(Command::Judged(judged())), format!("01 04 {TXN} 01 0172 04")),
        (EntryPayload::Membership(members), format!("02 {members_hex}")),
    ] {
        pinned(&Entry { log_id: id(), payload }, &format!("{ID} {hex}"));
    }
}

#[test]
fn stored_values_and_snapshot_headers_keep_their_bytes() {
    pinned(&vote(), VOTE);
    pinned(&Vote::new(3, 2), "03 0102 00");
    pinned(&id(), ID);
    pinned(&None::<LogId>, "00");
    pinned(&StoredMembership::default(), "00 00 00");
    let (members, hex) = membership();
    let last_membership = StoredMembership::new(Some(LogId::new_term_index(1, 4)), members);
    let meta = SnapshotMeta { last_log_id: Some(id()), last_membership };
    pinned(&(vote(), meta), &format!("{VOTE} 01 {ID} 01 0104 {hex} 00"));
    pinned(&SnapshotResponse::<TypeConfig>::new(vote()), VOTE);
}

#[test]
fn replication_messages_keep_their_bytes() {
    let request = AppendRequest {
        vote: vote(),
        prev_log_id: Some(LogId::new_term_index(1, 4)),
        entries: vec![Entry { log_id: id(), payload: EntryPayload::Blank }],
        leader_commit: None,
    };
    pinned(&request, &format!("{VOTE} 01 0104 01 {ID} 00 00"));
    let once = pinned::<AppendResponse>;
    once(&AppendResponse::Success, "00");
    once(&AppendResponse::PartialSuccess(Some(id())), &format!("01 01 {ID}"));
    once(&AppendResponse::Conflict, "02");
    once(&AppendResponse::HigherVote(vote()), &format!("03 {VOTE}"));
    let streamed = pinned::<AppendResult<TypeConfig>>;
    streamed(&Ok(Some(id())), &format!("00 01 {ID}"));
    streamed(&Err(AppendError::Conflict { log_id: id(), hint: None }), &format!("01 00 {ID}"));
    streamed(&Err(AppendError::HigherVote(vote())), &format!("01 01 {VOTE}"));
}

#[test]
fn election_messages_keep_their_bytes() {
    let mut request = Candidacy { vote: vote(), last_log_id: Some(id()), is_transfer: false };
    pinned(&request, &format!("{VOTE} 01 {ID} 00"));
    request.is_transfer = true;
    pinned(&request, &format!("{VOTE} 01 {ID} 01"));
    pinned(&VoteResponse::<TypeConfig>::new(vote(), None, true), &format!("{VOTE} 01 00"));
    let transfer = TransferLeaderRequest::<TypeConfig>::new(vote(), 7, Some(id()));
    pinned(&transfer, &format!("{VOTE} 07 01 {ID}"));
    let answer = pinned::<TransferLeaderResponse<TypeConfig>>;
    answer(&Ok(()), "00");
    let changed = TransferLeaderError::VoteChanged { expected: vote(), actual: Vote::new(4, 1) };
    answer(&Err(changed), &format!("01 00 {VOTE} 04 0101 00"));
    let behind = TransferLeaderError::LogNotFlushed { expected: Some(id()), actual: None };
    answer(&Err(behind), &format!("01 01 01 {ID} 00"));
}

#[test]
fn forwarded_requests_keep_their_bytes() {
    pinned(&Forward::Txn(judged()), &format!("01 {TXN} 01 0172 04"));
    pinned(&Forward::AddLearner { id: 5, node: node() }, &format!("03 05 {NODE}"));
    pinned(&Forward::Remove { id: 5 }, "04 05");
    pinned(&Forward::Transfer { from: 5, to: Some(6) }, "06 05 0106");
    pinned(&Forward::Describe { id: 5, node: node() }, &format!("07 05 {NODE}"));
    pinned(&Forward::Rename { id: 5, name: "a".to_owned() }, "08 05 0161");
    pinned(&Forward::Checked { index: 5 }, "0a 05");
    pinned(&Forward::Txns(vec![judged()]), &format!("0b 01 {TXN} 01 0172 04"));
    pinned(&Forward::BeginAnew { id: 5 }, "0c 05");
}

#[test]
fn forwarded_answers_keep_their_bytes() {
    let a = || "a".to_owned();
    let reply = |reply, hex: &str| pinned(&Forwarded::Reply(reply), &format!("01 {hex}"));
    reply(Reply::Committed { revision: 5 }, "01 05");
    reply(Reply::Conflict { revision: 5, conflicts: Vec::new() }, "02 05 00");
    let (used, limit) = (Usage { keys: 1, bytes: 2 }, Usage { keys: 3, bytes: 4 });
    reply(Reply::Full(Full { share: Share::System, used, limit }), "04 01 0102 0304");
    reply(Reply::CheckAt { index: 5, revision: 6 }, "05 05 06");
    reply(Reply::Oversized(Oversized { key: a(), bytes: 5, limit: 6 }), "06 0161 05 06");
    pinned(&Forwarded::ReadIndex(5), "02 05");
    pinned(&Forwarded::NotLeader { leader: Some(5) }, "03 0105");
    pinned(&Forwarded::DiskFull { folder: a(), free_bytes: 5 }, "06 0161 05");
    pinned(&Forwarded::QuorumAtRisk { left: 1, voters: 3 }, "07 01 03");
    pinned(&Forwarded::Progress(vec![(5, Some(6), None)]), "0a 01 05 0106 00");
    let sum = Checked::Done(Checksum { revision: 5, tables: vec![(a(), [7; 32])] });
    pinned(&Forwarded::Checked(sum), &format!("0d 02 05 01 0161 {}", "07".repeat(32)));
    pinned(&Forwarded::Each(vec![Forwarded::Done]), "0e 01 00");
    pinned(&Forwarded::Anew(Resume { vote: vote(), index: 5 }), &format!("0f {VOTE} 05"));
}

#[test]
fn an_unknown_version_is_refused() {
    let message = to_message(&Forward::Hello).unwrap();
    assert_eq!(prost::Message::encode_to_vec(&message), [0x0a, 1, 0], "as release 0.1.0 sent it");
    let refused = from_message::<Forward>(&RaftMessage { version: 1, ..message }).unwrap_err();
    assert_eq!(refused.code(), tonic::Code::FailedPrecondition);
    for words in ["encoding version 1", "upgrade this node"] {
        assert!(refused.message().contains(words), "{refused}");
    }
}

#[test]
fn values_that_raft_cannot_use_are_refused() {
    assert!(decode::<Vote>(&[3, 0, 1]).is_err(), "a vote for nobody");
    assert!(decode::<Membership>(&[1, 1, 1, 0]).is_err(), "a voter without a node");
}

/// Requires that an enum has the variants of release 0.1.0 in their order, followed by `added`.
#[track_caller]
fn assert_variants<T: DeserializeOwned + Debug>(released: &str, added: &[(&str, Level)]) {
    // serde lists all variants in this error: unknown variant `?`, expected one of `A`, `B`.
    let error = serde_json::from_str::<T>("\"?\"").unwrap_err().to_string();
    let found: Vec<&str> = error.split('`').skip(3).step_by(2).collect();
    let listed: Vec<&str> =
        released.split(' ').chain(added.iter().map(|(name, _)| *name)).collect();
    assert_eq!(
        found, listed,
        "an older member cannot decode a new variant: append it, list it here with its feature \
         level, and send it only at that level"
    );
    for (name, level) in added {
        assert!(Level::FIRST_RELEASE < *level && *level <= Level::MAX, "{name}: level {level}");
    }
}

#[test]
fn every_variant_has_a_feature_level() {
    assert_variants::<Command>("Txn Compact Limit Check Judged", &[]);
    assert_variants::<Reply>(
        "None Committed Conflict Forgotten Full CheckAt Oversized Overtaken",
        &[],
    );
    assert_variants::<Forward>(
        "Hello Txn ReadIndex AddLearner Remove Progress Transfer Describe Rename Check Checked \
         Txns BeginAnew Room",
        &[],
    );
    assert_variants::<Forwarded>(
        "Done Reply ReadIndex NotLeader Unavailable Unknown DiskFull QuorumAtRisk UnknownNode \
         LastNode Progress Leader Refused Checked Each Anew",
        &[],
    );
    assert_variants::<Checked>("Absent Running Done Failed Faulty", &[]);
    assert_variants::<Lane>("Files Status Private", &[]);
    assert_variants::<Share>("Files System", &[]);
}
