//! `cluster status` names a member's clock that is years off.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::rig::{Node, can_run, ran, wait};

/// A library that sets a program's clock back by three years.
const BEHIND: &str = "#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *now) {
    int failed = syscall(SYS_clock_gettime, clock, now);
    if (!failed && clock == CLOCK_REALTIME) now->tv_sec -= 3 * 365 * 86400;
    return failed;
}
";

/// Starts an agent with the library `clock.so`, if its directory has one.
fn with_its_clock(directory: PathBuf) -> Command {
    let (mut command, library) = (Command::new("env"), directory.join("clock.so"));
    if library.exists() {
        command.arg(format!("LD_PRELOAD={}", library.display()));
    }
    command
}

#[test]
fn a_member_that_restarts_years_behind_is_named_until_its_clock_is_set() {
    if !can_run("a_member_that_restarts_years_behind_is_named_until_its_clock_is_set") {
        return;
    }
    let first = Node::first("");
    let mut second = Node::within("n2", "127.0.0.1", "", Some(Box::new(with_its_clock)));
    first.admit(&second);
    let status = || first.ctl(&["cluster", "status", "-o", "json"]).json();
    wait("both members vote", || {
        let status = status();
        let members = status["members"].as_array().unwrap();
        members.iter().filter(|it| it["member"]["voter"] == true).count() == 2
    });

    second.kill();
    let (source, library) = (second.write("clock.c", BEHIND.as_bytes()), second.path("clock.so"));
    ran(Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(source)).good();
    second.start_again();
    for (name, node) in [("n1", &first), ("n2", &second)] {
        let mut table = String::new();
        wait(&format!("{name} names the clock of n2"), || {
            table = node.ctl(&["cluster", "status"]).good();
            table.contains("a member's clock is wrong") && table.contains("clock of n2")
        });
        assert!(table.contains("timedatectl") && !table.contains("cluster recover"), "{table}");
    }

    second.kill();
    fs::remove_file(library).unwrap();
    second.start_again();
    wait("the quorum is back", || status()["quorum"] == true);
}
