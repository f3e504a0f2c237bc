//! Crash points for tests, described in `docs/explanation/tasks.md`. Off without `HOLDFAST_CRASH_FILE`.

use std::fs;
use std::sync::{LazyLock, Mutex};

use nix::sys::signal::{Signal, raise};

static FILE: LazyLock<Option<Mutex<String>>> =
    LazyLock::new(|| std::env::var("HOLDFAST_CRASH_FILE").ok().map(Mutex::new));

/// Counts a point, and kills or stops the agent if it is the one that the file names.
pub fn point(kind: &str, name: &str) {
    let Some(file) = &*FILE else { return };
    let file = super::lock(file);
    let Ok(text) = fs::read_to_string(&*file) else { return };
    let (wanted, suffix, signal) = match text.trim().strip_suffix(" stop") {
        Some(wanted) => (wanted, " stop", Signal::SIGSTOP),
        None => (text.trim(), "", Signal::SIGKILL),
    };
    if wanted == name || wanted == "1" {
        drop(fs::write(format!("{file}.hit"), format!("{kind} {name}")));
        drop(fs::remove_file(&*file));
        let _ = raise(signal);
    } else if let Ok(count @ 2..) = wanted.parse::<u32>() {
        drop(fs::write(&*file, format!("{}{suffix}", count - 1)));
    }
}
