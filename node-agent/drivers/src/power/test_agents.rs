//! Fence agents of shell, in a folder of their own, for tests.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::{Agent, OptionValue, Programs};

/// Long enough for all that should end, short enough to fail.
pub(super) const LONG: Duration = Duration::from_secs(20);

/// A folder of agents. Each finds `$dir`, `$action`, `$input`, and the functions below.
#[derive(Debug)]
pub(super) struct Folder(tempfile::TempDir);

const BEGIN: &str = r#"#!/bin/sh
dir=${0%/*}
self=${0##*/}
take() {
    input=$(cat)
    action=$(printf '%s\n' "$input" | sed -n 's/^action=//p')
    plug=$(printf '%s\n' "$input" | sed -n 's/^plug=//p')
    echo "$self$plug $action" >> "$dir/log"
}
power() { cat "$dir/power$plug"; }
set_power() { echo "$1" > "$dir/power$plug"; }
say() { case $(power) in on) echo "Status: ON"; exit 0;; off) echo "Status: OFF"; exit 2;; esac; exit 1; }
"#;

/// An honest one.
pub(super) const HONEST: &str = r#"take
case $action in
off|on) set_power $action;;
status) say;;
esac
"#;

impl Folder {
    pub(super) fn new() -> Self {
        let folder = Self(tempfile::tempdir().unwrap());
        folder.write("power", "on\n");
        folder
    }

    pub(super) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(super) fn programs(&self) -> Programs {
        Programs::in_folder(self.path())
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path().join(name), text).unwrap();
    }

    pub(super) fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path().join(name)).unwrap_or_default()
    }

    /// What was called, in order.
    pub(super) fn log(&self) -> Vec<String> {
        self.read("log").lines().map(str::to_owned).collect()
    }

    /// An agent `fence_NAME` that does `script`.
    pub(super) fn agent(&self, name: &str, script: &str) -> Agent {
        self.program(&format!("fence_{name}"), &format!("{BEGIN}{script}"));
        agent(&format!("fence_{name}"), &[])
    }

    /// Written by a process of its own: a test that forks while we had it open for writing would
    /// make it "text file busy" (execve(2)).
    pub(super) fn program(&self, name: &str, text: &str) -> PathBuf {
        let path = self.path().join(name);
        let mut writer = Command::new("sh")
            .args(["-c", "cat > \"$0\" && chmod 755 \"$0\""])
            .arg(&path)
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        writer.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
        assert!(writer.wait().unwrap().success());
        path
    }

    /// The number that a script wrote to a file, once it is there.
    pub(super) async fn pid(&self, name: &str) -> i32 {
        let read = || self.read(name).strip_suffix('\n').and_then(|pid| pid.parse().ok());
        wait_for(name, read).await
    }
}

pub(super) fn agent(program: &str, options: &[(&str, OptionValue)]) -> Agent {
    let options = options.iter().map(|(key, value)| ((*key).to_owned(), value.clone()));
    Agent::new(program, options.collect::<BTreeMap<_, _>>()).unwrap()
}

pub(super) fn plain(text: &str) -> OptionValue {
    OptionValue::Plain(text.to_owned())
}

pub(super) fn secret(text: &str) -> OptionValue {
    OptionValue::Secret(text.to_owned())
}

async fn wait_for<T>(what: &str, found: impl Fn() -> Option<T>) -> T {
    let begin = Instant::now();
    loop {
        if let Some(found) = found() {
            return found;
        }
        assert!(begin.elapsed() < LONG, "{what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Until no such process runs any more; one that only waits to be reaped does not.
pub(super) async fn gone(pid: i32) {
    let gone = || {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let state = stat.rsplit_once(") ").map_or("", |(_, rest)| rest);
        (state.is_empty() || state.starts_with('Z')).then_some(())
    };
    wait_for(&format!("{pid} still runs"), gone).await;
}
