//! Reads the recorded gRPC calls among the golden files. The tests of several crates include this file.

use std::path::Path;

use serde::{Deserialize, Deserializer};

/// A call between two nodes, with its distinct protobuf messages.
#[derive(Debug, Deserialize)]
#[allow(dead_code, reason = "not every crate reads every field")]
pub(crate) struct Call {
    /// As in `Raft/Vote`.
    pub(crate) method: String,
    pub(crate) caller: u64,
    pub(crate) callee: u64,
    #[serde(deserialize_with = "messages")]
    pub(crate) requests: Vec<Vec<u8>>,
    #[serde(deserialize_with = "messages")]
    pub(crate) answers: Vec<Vec<u8>>,
}

pub(crate) fn read(path: &Path) -> Vec<Call> {
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

pub(crate) fn from_hex(text: &str) -> Vec<u8> {
    let byte = |at: usize| u8::from_str_radix(&text[at..at + 2], 16).unwrap();
    (0..text.len()).step_by(2).map(byte).collect()
}

fn messages<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Vec<u8>>, D::Error> {
    Ok(Vec::<String>::deserialize(from)?.iter().map(|text| from_hex(text)).collect())
}
