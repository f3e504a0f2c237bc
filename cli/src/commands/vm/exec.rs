//! `clusterctl vm exec`: a command in a guest, through its guest agent.

use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use proto::v1;
use proto::v1::guests_client::GuestsClient;
use serde::Serialize;

use crate::args::Format;
use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::{input, output};

const STDIN_MAX: u64 = 32 << 10;
/// The pause between two polls doubles from the first to the longest.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// Polls in a row that may fail, as they do while a migration changes the VM's node.
const RETRIES: u32 = 3;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Name of the VM
    vm: String,
    /// Pass standard input to the command (at most 32 KiB)
    #[arg(short = 'i', long)]
    stdin: bool,
    /// Wait for a command that was started earlier, instead of starting one
    #[arg(long, conflicts_with_all = ["stdin", "command"])]
    pid: Option<i64>,
    /// The program and its arguments
    #[arg(trailing_var_arg = true, required_unless_present = "pid")]
    command: Vec<String>,
}

/// The result for JSON and YAML, with the output as text.
#[derive(Debug, Serialize)]
struct Outcome {
    pid: i64,
    exit_code: Option<i64>,
    signal: Option<i64>,
    stdout: String,
    stderr: String,
    truncated: bool,
}

pub(super) async fn run(session: &Session, args: Args) -> Result<(), Failure> {
    let Args { vm, stdin, pid, command } = args;
    let pid = match pid {
        Some(pid) => pid,
        None => {
            let stdin = if stdin { input::bytes(Path::new("-"), STDIN_MAX)? } else { Vec::new() };
            let request = v1::StartCommandRequest { vm: vm.clone(), command, stdin };
            let mut client = GuestsClient::new(session.channel.clone());
            session
                .call(&format!("run a command in vm {vm}"), client.start_command(request))
                .await?
                .pid
        }
    };
    if session.global.no_wait {
        let started = serde_json::json!({ "pid": pid });
        return output::print(session.global.output, &started, |_| pid.to_string());
    }
    let limit = session.global.timeout.unwrap_or(Duration::MAX);
    let Ok(done) = tokio::time::timeout(limit, wait(session, &vm, pid)).await else {
        return Err(Failure::new(
            Exit::Timeout,
            format!("stopped waiting for process {pid} in vm {vm}"),
        )
        .why("timed out; the command keeps running")
        .remedy(format!("wait for it with `clusterctl vm exec {vm} --pid {pid}`")));
    };
    let done = done?;
    print(session.global.output, &done)?;
    match exit_code(&done) {
        0 => Ok(()),
        code => std::process::exit(code.into()),
    }
}

async fn wait(session: &Session, vm: &str, pid: i64) -> Result<v1::GuestCommand, Failure> {
    let mut client = GuestsClient::new(session.channel.clone());
    let what = format!("wait for process {pid} in vm {vm}");
    let (mut pause, mut failures) = (FIRST_PAUSE, 0);
    loop {
        let request = v1::PollCommandRequest { vm: vm.to_owned(), pid };
        match session.call(&what, client.poll_command(request)).await {
            Ok(command) if command.exited => return Ok(command),
            Ok(_) => (pause, failures) = (LONGEST_PAUSE.min(pause * 2), 0),
            Err(failure) if failures == RETRIES => return Err(failure),
            Err(_) => (pause, failures) = (LONGEST_PAUSE, failures + 1),
        }
        tokio::time::sleep(pause).await;
    }
}

fn print(format: Format, done: &v1::GuestCommand) -> Result<(), Failure> {
    if format != Format::Table {
        let outcome = Outcome {
            pid: done.pid,
            exit_code: done.exit_code,
            signal: done.signal,
            stdout: String::from_utf8_lossy(&done.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&done.stderr).into_owned(),
            truncated: done.truncated,
        };
        return output::print(format, &outcome, |_| String::new());
    }
    output::bytes(&done.stdout)?;
    // A failure to write there could not be reported.
    let _ = std::io::stderr().write_all(&done.stderr);
    if done.truncated {
        eprintln!("warning: the output was cut at 1 MiB; redirect it to a file in the guest");
    }
    Ok(())
}

/// As a shell reports it. A Windows code that does not fit is 255.
fn exit_code(done: &v1::GuestCommand) -> u8 {
    let code = done.signal.map(|signal| signal.saturating_add(128)).or(done.exit_code);
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Cli, Noun};
    use crate::commands::vm::Command;

    #[test]
    fn the_exit_code_is_the_commands() {
        let of = |exit_code, signal| {
            super::exit_code(&v1::GuestCommand { exit_code, signal, ..v1::GuestCommand::default() })
        };
        assert_eq!([of(Some(0), None), of(Some(3), None), of(None, Some(9))], [0, 3, 137]);
        assert_eq!([of(Some(256), None), of(None, None)], [255; 2], "never 0");
    }

    #[test]
    fn options_after_the_program_are_the_programs() {
        for line in
            ["clusterctl vm exec web -i -- ls -l -o x", "clusterctl vm exec -i web ls -l -o x"]
        {
            let Noun::Vm(Command::Exec(args)) = Cli::try_parse_from(line.split(' ')).unwrap().noun
            else {
                panic!("{line}")
            };
            assert_eq!((args.stdin, args.command.join(" ")), (true, "ls -l -o x".to_owned()));
        }
        assert!(Cli::try_parse_from(["clusterctl", "vm", "exec", "web"]).is_err());
    }
}
