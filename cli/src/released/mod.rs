//! Tests that the commands, the gRPC API and the simulator's Rust paths of the first release,
//! commit 9e770f0, still exist. See docs/compatibility.md.
//!
//! The lists are frozen: if a test fails, restore the name. A line of a list is
//! `OWNER: MEMBER; MEMBER`, and an owner can have several lines.

mod api;
mod commands;
mod simulator;

use std::collections::{BTreeMap, BTreeSet};

/// The members of each command, service, message or enum.
type Names = BTreeMap<String, BTreeSet<String>>;

/// Returns the owners and members of `list` that `current` lacks.
fn missing(list: &str, current: &Names) -> Vec<String> {
    let mut missing = Vec::new();
    for line in list.lines().filter(|line| !line.starts_with('#')) {
        let (owner, members) = line.split_once(':').expect("each line names an owner");
        let Some(present) = current.get(owner) else {
            missing.push(owner.to_owned());
            continue;
        };
        let members = members.split(';').map(str::trim).filter(|member| !member.is_empty());
        let absent = members.filter(|member| !present.contains(*member));
        missing.extend(absent.map(|member| format!("{owner}: {member}")));
    }
    missing
}

#[track_caller]
fn assert_present(list: &str, current: &Names) {
    let missing = missing(list, current);
    assert!(missing.is_empty(), "released names are missing or changed:\n{}", missing.join("\n"));
}
