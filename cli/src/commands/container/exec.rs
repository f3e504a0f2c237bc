//! `clusterctl container shell` and `container exec`: a program in a container, on this process's
//! standard streams.

use std::collections::HashMap;
use std::io::{ErrorKind, IsTerminal};
use std::time::Duration;

use proto::v1;
use proto::v1::containers_client::ContainersClient;
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::{boot, values};
use crate::args::Format;
use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::terminal::{self, RawMode};
use crate::{output, wait};

const CHUNK_BYTES: usize = 64 << 10;
/// How much of each stream JSON and YAML hold.
const KEPT_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, clap::Args)]
pub(crate) struct Shell {
    /// Name or numeric ID of the container
    name: String,
    /// Environment variable; can be repeated. NAME alone takes your own value
    #[arg(short, long, value_name = "NAME[=VALUE]", value_parser = values::variable)]
    env: Vec<(String, String)>,
    /// User to run as [default: that of the container's first process]
    #[arg(short, long, value_name = "USER[:GROUP]")]
    user: Option<String>,
    /// Working directory [default: that of the container's first process]
    #[arg(short, long, value_name = "PATH")]
    workdir: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    place: Shell,
    /// Pass standard input to the program
    #[arg(short = 'i', long, alias = "interactive")]
    stdin: bool,
    /// Run the program on a terminal, which merges standard error into standard output. With -i,
    /// standard input must be a terminal
    #[arg(short, long)]
    tty: bool,
    /// The program and its arguments
    #[arg(trailing_var_arg = true, required = true)]
    command: Vec<String>,
}

/// The result for JSON and YAML, with the output as text.
#[derive(Debug, Serialize)]
struct Outcome {
    exit_code: i32,
    stdout: String,
    stderr: String,
    truncated: bool,
}

/// The output that is kept for an [`Outcome`].
#[derive(Debug, Default)]
struct Kept {
    stdout: Vec<u8>,
    stderr: Vec<u8>,
    truncated: bool,
}

pub(super) async fn shell(session: &Session, place: Shell) -> Result<(), Failure> {
    let tty = std::io::stdin().is_terminal();
    run(session, Args { place, stdin: true, tty, command: Vec::new() }).await
}

pub(super) async fn run(session: &Session, args: Args) -> Result<(), Failure> {
    let action = if args.command.is_empty() { "open a shell" } else { "run a command" };
    let what = format!("{action} in container {}", args.place.name);
    // A terminal has no reliable end of input, so the program could wait forever.
    if args.stdin && args.tty && !std::io::stdin().is_terminal() {
        return Err(Failure::new(Exit::Usage, format!("cannot {what}"))
            .why("-i with -t needs a terminal, but standard input is not one")
            .remedy("leave out -t; over SSH, use `ssh -t`"));
    }
    let format = session.global.output;
    let mut kept = (format != Format::Table && !args.tty).then(Kept::default);
    let limit = session.global.timeout.unwrap_or(Duration::MAX);
    let ran = tokio::time::timeout(limit, attach(session, &what, args, kept.as_mut())).await;
    let Ok(exit_code) = ran else {
        let failure = Failure::new(Exit::Timeout, format!("stopped: {what}"));
        return Err(failure.why("timed out; the program gets SIGHUP"));
    };
    let exit_code = exit_code?;
    if let Some(Kept { stdout, stderr, truncated }) = kept {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let outcome =
            Outcome { exit_code, stdout: text(&stdout), stderr: text(&stderr), truncated };
        output::print(format, &outcome, |_| String::new())?;
    }
    match u8::try_from(exit_code).unwrap_or(u8::MAX) {
        0 => Ok(()),
        code => std::process::exit(code.into()),
    }
}

/// Returns the exit code. The terminal is restored on every return, and when the future is dropped.
async fn attach(
    session: &Session,
    what: &str,
    args: Args,
    kept: Option<&mut Kept>,
) -> Result<i32, Failure> {
    let (name, stdin, tty) = (args.place.name.clone(), args.stdin, args.tty);
    let (requests, stream) = mpsc::channel(4);
    let resizing = send_sizes(&requests, tty);
    // The channel is new, so it has room.
    let _ = requests.try_send(first_message(args));
    let mut client = ContainersClient::new(session.channel.clone());
    let answer = boot::with_notice(session, &name, client.exec(ReceiverStream::new(stream))).await;
    let responses = answer.map_err(|status| Failure::status(what, &status))?.into_inner();
    let terminated = wait::termination();
    let raw = if stdin && tty { RawMode::enter() } else { Ok(None) };
    let _raw = raw.map_err(|error| {
        Failure::new(Exit::Failed, "cannot set the terminal to raw mode").why(error.to_string())
    })?;
    tokio::select! {
        exit_code = receive(what, responses, kept) => exit_code,
        failure = send_stdin(&requests, stdin) => Err(failure),
        failure = resizing => Err(failure),
        number = terminated => Ok(128 + number),
    }
}

fn first_message(args: Args) -> v1::ContainerExecInput {
    let Shell { name, env: given, user, workdir } = args.place;
    let mut env = HashMap::new();
    if args.tty {
        let term = std::env::var("TERM").ok().filter(|term| !term.is_empty());
        env.insert("TERM".to_owned(), term.unwrap_or_else(|| "xterm".to_owned()));
    }
    env.extend(given);
    v1::ContainerExecInput {
        vm: name,
        command: args.command,
        env,
        user: user.unwrap_or_default(),
        workdir: workdir.unwrap_or_default(),
        terminal: args.tty.then(terminal_size),
        ..v1::ContainerExecInput::default()
    }
}

fn terminal_size() -> v1::TerminalSize {
    let (rows, columns) = terminal::size().unwrap_or((24, 80));
    v1::TerminalSize { rows: rows.into(), columns: columns.into() }
}

/// Sends each change of the terminal's size from this call on. Completes only if it cannot listen.
fn send_sizes(
    requests: &mpsc::Sender<v1::ContainerExecInput>,
    tty: bool,
) -> impl Future<Output = Failure> {
    let changes = signal(SignalKind::window_change());
    async move {
        let mut changes = match changes {
            Ok(changes) => changes,
            Err(error) => {
                return Failure::new(Exit::Failed, "cannot listen for signals")
                    .why(error.to_string());
            }
        };
        while tty && changes.recv().await.is_some() {
            let terminal = Some(terminal_size());
            let _ = requests.send(v1::ContainerExecInput { terminal, ..Default::default() }).await;
        }
        std::future::pending().await
    }
}

/// Completes only if reading fails: the program must not take a part of its input for all of it.
async fn send_stdin(requests: &mpsc::Sender<v1::ContainerExecInput>, wanted: bool) -> Failure {
    let (mut input, mut buffer) = (tokio::io::stdin(), vec![0; CHUNK_BYTES]);
    loop {
        let read = if wanted { input.read(&mut buffer).await } else { Ok(0) };
        let stdin = match read {
            Ok(count) => buffer[..count].to_vec(),
            Err(error) => {
                return Failure::new(Exit::Failed, "cannot read standard input")
                    .why(error.to_string());
            }
        };
        let stdin_ended = stdin.is_empty();
        let message = v1::ContainerExecInput { stdin, stdin_ended, ..Default::default() };
        // If the call has ended, the node's answer says why.
        if requests.send(message).await.is_err() || stdin_ended {
            return std::future::pending().await;
        }
    }
}

async fn receive(
    what: &str,
    mut responses: Streaming<v1::ContainerExecOutput>,
    mut kept: Option<&mut Kept>,
) -> Result<i32, Failure> {
    let (mut stdout, mut stderr) = (tokio::io::stdout(), tokio::io::stderr());
    while let Some(part) = responses.message().await.map_err(|it| Failure::status(what, &it))? {
        if let Some(kept) = kept.as_deref_mut() {
            kept.truncated |= keep(&mut kept.stdout, &part.stdout);
            kept.truncated |= keep(&mut kept.stderr, &part.stderr);
        } else {
            // A failure to write there could not be reported.
            let _ = write(&mut stderr, &part.stderr).await;
            match write(&mut stdout, &part.stdout).await {
                Ok(()) => {}
                // As in `output::bytes`, which would exit with the terminal still raw.
                Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(0),
                Err(error) => {
                    let failure = Failure::new(Exit::Failed, "cannot write to stdout");
                    return Err(failure.why(error.to_string()));
                }
            }
        }
        if let Some(exit_code) = part.exit_code {
            return Ok(exit_code);
        }
    }
    Err(Failure::new(Exit::Failed, format!("cannot {what}"))
        .why("the session ended before the program; the container has stopped or migrated"))
}

/// Returns whether some of `more` was left out.
fn keep(kept: &mut Vec<u8>, more: &[u8]) -> bool {
    let count = more.len().min(KEPT_BYTES_MAX - kept.len());
    kept.extend_from_slice(&more[..count]);
    count < more.len()
}

async fn write(stream: &mut (impl AsyncWrite + Unpin), data: &[u8]) -> std::io::Result<()> {
    if data.is_empty() {
        return Ok(());
    }
    stream.write_all(data).await?;
    stream.flush().await
}

#[cfg(test)]
mod tests {
    use super::super::{Command, parse};
    use super::*;

    fn first(line: &str) -> v1::ContainerExecInput {
        let Command::Exec(args) = parse(line).unwrap() else { panic!("{line}") };
        first_message(args)
    }

    #[test]
    fn options_after_the_program_are_the_programs() {
        for line in ["exec db -it -u ann -- ls -u -o x", "exec -it -u ann db ls -u -o x"] {
            let first = first(line);
            assert_eq!((first.vm.as_str(), first.user.as_str()), ("db", "ann"));
            assert_eq!(first.command, ["ls", "-u", "-o", "x"]);
            assert!(first.terminal.is_some() && first.env.contains_key("TERM"));
        }
        assert!(parse("exec db").is_err());
    }

    #[test]
    fn only_a_terminal_has_a_type_and_a_size() {
        let plain = first("exec db ls");
        assert!(plain.terminal.is_none() && plain.env.is_empty());
        assert_eq!(first("exec db -t -e TERM=vt52 ls").env["TERM"], "vt52");
    }

    #[test]
    fn kept_output_is_limited() {
        let mut kept = vec![0; KEPT_BYTES_MAX - 2];
        assert_eq!([keep(&mut kept, b"a"), keep(&mut kept, b"bc")], [false, true]);
        assert!(kept.ends_with(b"ab") && kept.len() == KEPT_BYTES_MAX);
    }
}
