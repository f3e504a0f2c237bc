//! Compares the released RPCs, messages, fields and enum values with the current .proto files.
//! Most of `-o json` is these messages, so this also pins those JSON field names.

use std::fs;
use std::path::Path;

use super::{Names, assert_present, missing};

/// Adds the declarations of a .proto file, without comments and with single spaces. A member of a
/// nested block starts with the block's heading, as in `oneof update string log = 1`.
fn collect(source: &str, names: &mut Names) {
    let lines = source.lines().map(|line| line.split_once("//").map_or(line, |(code, _)| code));
    let code = lines.collect::<Vec<_>>().join(" ");
    let mut blocks: Vec<String> = Vec::new();
    for piece in code.split_inclusive(['{', '}', ';']) {
        let words = piece.trim_end_matches(['{', '}', ';']).split_whitespace();
        let text = words.collect::<Vec<_>>().join(" ");
        if piece.ends_with('{') {
            blocks.push(text);
            names.entry(blocks[0].clone()).or_default();
        } else if piece.ends_with('}') {
            blocks.pop();
        } else if let Some((owner, nested)) = blocks.split_first() {
            let mut member = nested.to_vec();
            member.push(text);
            names.entry(owner.clone()).or_default().insert(member.join(" "));
        }
    }
}

#[test]
fn released_rpcs_and_fields_exist() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../proto/proto/holdfast/v1");
    let mut names = Names::new();
    for entry in fs::read_dir(directory).unwrap() {
        let source = fs::read_to_string(entry.unwrap().path()).unwrap();
        if source.contains("package holdfast.v1;") {
            collect(&source, &mut names);
        }
    }
    assert_present(include_str!("api.txt"), &names);
    assert_present(include_str!("8b4ac98/api.txt"), &names);
}

#[test]
fn released_reasons_keep_their_names_and_codes() {
    let mut names = Names::new();
    for reason in proto::Reason::ALL {
        names.entry(format!("{:?}", reason.code())).or_default().insert(reason.as_str().to_owned());
    }
    assert_present(include_str!("8b4ac98/reasons.txt"), &names);
}

#[test]
fn a_changed_rpc_or_field_is_reported() {
    let source = "service Vms { rpc Log(Vm) returns (stream Line); }
        message Vm {
          string  name = 1; // string node = 2;
          oneof state { bool running = 3; }
        }
        enum Mode { COLD = 0; }";
    let mut names = Names::new();
    collect(source, &mut names);
    let unchanged = "service Vms: rpc Log(Vm) returns (stream Line)\n\
        message Vm: string name = 1; oneof state bool running = 3\n\
        enum Mode: COLD = 0";
    assert_present(unchanged, &names);

    assert_eq!(missing("message Disk:", &names), ["message Disk"]);
    for changed in [
        "service Vms: rpc Log(Vm) returns (Line)",
        "message Vm: string title = 1",
        "message Vm: string name = 2",
        "message Vm: bytes name = 1",
        "message Vm: string node = 2",
        "message Vm: bool running = 3",
        "enum Mode: COLD = 1",
    ] {
        assert_eq!(missing(changed, &names), [changed]);
    }
}
