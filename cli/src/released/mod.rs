//! Tests that the released commands, RPCs, reason codes, REST routes and the simulator's Rust paths
//! still exist. The lists here are of commit 9e770f0, and `8b4ac98/` has what that commit added.
//! See docs/reference/compatibility.md.
//!
//! The lists are frozen: if a test fails, restore the name. A line of a list is
//! `OWNER: MEMBER; MEMBER`, and an owner can have several lines.

mod api;
mod commands;
mod rest;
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
