//! Tests that cannot run here say so: one line per test in the file that `tests/run` names, which
//! prints and counts them. Nothing is ever skipped silently.
//!
//! Under `tests/run`, such a test is first queued for `tests/in-node`, which runs it in an emulated node
//! with KVM and Debian's kernel. The exceptions are lab suites, and tests that lack only root.

use std::io::Write;
use std::path::Path;

/// The environment variable that names the file.
pub const FILE_VARIABLE: &str = "HOLDFAST_SKIPPED";
/// The environment variable that names the queue of tests that need a node.
const QUEUE_VARIABLE: &str = "HOLDFAST_NODE_QUEUE";

/// Records that the calling test (libtest names its thread after it) did not run, and why.
///
/// # Panics
/// As [`skip`].
pub fn this_test(reason: &str) {
    skip(std::thread::current().name().unwrap_or("a test without a name"), reason);
}

/// Records that `test` did not run, and why.
///
/// # Panics
/// If the file cannot be written: a skip that nobody sees must not pass.
pub fn skip(test: &str, reason: &str) {
    let line = format!("SKIPPED: {test}: {reason}\n");
    print!("{line}");
    let lacks_only_root = reason.contains("root") && !reason.contains("/dev/");
    let queue = std::env::var_os(QUEUE_VARIABLE).filter(|_| !lacks_only_root);
    if let Some((queue, entry)) = queue.zip(queue_entry()) {
        append(queue.as_ref(), &entry);
    } else if let Some(path) = std::env::var_os(FILE_VARIABLE) {
        append(path.as_ref(), &line);
    }
}

/// The running test's name, program and working directory, separated by tabs. `None` in a lab suite.
fn queue_entry() -> Option<String> {
    let name = std::env::var("NEXTEST_TEST_NAME").ok()?;
    let (program, directory) = (std::env::current_exe().ok()?, std::env::current_dir().ok()?);
    if program.file_name()?.to_str()?.starts_with("lab_") {
        return None;
    }
    Some(format!("{name}\t{}\t{}\n", program.display(), directory.display()))
}

fn append(path: &Path, line: &str) {
    let file = std::fs::OpenOptions::new().append(true).create(true).open(path);
    let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
    assert!(written.is_ok(), "cannot record the skip in {}: {written:?}", path.display());
}
