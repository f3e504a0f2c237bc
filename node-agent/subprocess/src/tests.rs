use std::io::{self, Read};
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::{CancellableReader, Child, Error, Program, run};

fn shell(line: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", line]).stdout(Stdio::piped());
    command
}

#[test]
fn a_dropped_child_is_killed_and_reaped() {
    let child = Child::spawn(shell("exec sleep 600")).unwrap();
    let pidfd = child.pidfd();
    assert!(pidfd.signal(Signal::SIGCONT));
    drop(child);
    assert!(!pidfd.signal(Signal::SIGCONT));
}

#[test]
fn a_read_from_a_silent_program_can_be_cancelled() {
    let mut child = Child::spawn(shell("exec sleep 600")).unwrap();
    let mut allowed = Some(());
    let check = || allowed.take().ok_or_else(|| io::Error::other("cancelled"));
    let mut reader = CancellableReader { pipe: child.stdout.take().unwrap(), check };
    assert_eq!(reader.read_exact(&mut [0]).unwrap_err().to_string(), "cancelled");
}

#[test]
fn a_program_is_killed_at_its_limit() {
    let sleep = Program::new("sleep", "coreutils").args(["600"]).limit(Duration::from_millis(20));
    assert!(matches!(sleep.output(), Err(Error::TimedOut { .. })));
    assert!(matches!(sleep.wait_after_kill().output(), Err(Error::TimedOut { .. })));
}

#[tokio::test]
async fn a_large_input_arrives_and_only_the_end_of_the_output_is_kept() {
    let input = "x".repeat(100_000) + "end";
    let output =
        run(shell("cat; exit 3"), input.as_bytes(), Duration::from_secs(60), 5).await.unwrap();
    assert_eq!(output.status.unwrap().code(), Some(3));
    assert_eq!(output.stdout.text(), "xxend");
}
