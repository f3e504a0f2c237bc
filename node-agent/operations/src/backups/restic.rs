//! Runs restic's commands, waits for its locks, and explains its errors.
//!
//! restic 0.14 exits with 1 for nearly every error, so its messages decide.

use std::io;
use std::time::{Duration, Instant};

use proto::Reason;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe::Receiver;
use tokio::sync::RwLock;

use super::process::{Exit, Launch, Process};
use super::repo::Repo;
use crate::failure::Failure;
use crate::host::clock::unix_ms;
use crate::task::TaskContext;

/// The time limit of a command that is not part of a task.
const LIMIT: Duration = Duration::from_secs(60);
/// Longer than the 30 minutes after which restic considers the lock of a dead node stale.
const LOCK_WAIT: Duration = Duration::from_secs(40 * 60);
const OUTPUT_BYTES: u64 = 512 << 20;
const DAMAGE: [&str; 8] = [
    "repository contains errors",
    "ciphertext verification failed",
    "not found in repository",
    "not found in index",
    "does not match",
    "invalid data returned",
    "is damaged",
    "Load(<data/",
];

/// Each restic of this agent that may hold a lock in a repository has a read guard.
static LOCKERS: RwLock<()> = RwLock::const_new(());

impl Repo {
    /// Runs a command and returns its output. In a task it has no time limit, can be cancelled, and
    /// waits while the repository is locked.
    pub async fn run(
        &self,
        arguments: &[&str],
        task: Option<&TaskContext>,
    ) -> Result<Vec<u8>, Failure> {
        let (began, mut pause) = (Instant::now(), Duration::ZERO);
        loop {
            let mut launch = self.launch("/", arguments);
            if !arguments.contains(&"--no-lock") {
                launch = locking(launch).await;
            }
            let (exit, output) = self.run_once(launch, task).await?;
            if exit.code == Some(0) {
                return Ok(output);
            }
            let Some(task) = task.filter(|_| exit.is_locked() && began.elapsed() < LOCK_WAIT)
            else {
                return Err(self.failure(&exit));
            };
            if pause.is_zero() {
                task.log(format!("waiting for repository {}: {}", self.name, self.quote(&exit)));
            }
            task.progress("waiting for the repository's lock", 0, 0);
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = task.cancel().cancelled() => return Err(cancelled()),
            }
            // Two commands that lock at the same moment both fail, so their pauses must differ.
            let jitter = Duration::from_millis(500 + unix_ms() % 1000);
            pause = (pause * 3 / 2).min(Duration::from_secs(30)) + jitter;
            self.unlock().await;
        }
    }

    async fn run_once(
        &self,
        launch: Launch,
        task: Option<&TaskContext>,
    ) -> Result<(Exit, Vec<u8>), Failure> {
        let (mut process, mut stdout) = start(launch)?;
        let mut output = Vec::new();
        let work = async {
            let _ = (&mut stdout).take(OUTPUT_BYTES).read_to_end(&mut output).await;
            let _ = tokio::io::copy(&mut stdout, &mut tokio::io::sink()).await;
            process.wait().await
        };
        let interrupted = async {
            match task {
                Some(task) => task.cancel().cancelled().await,
                None => tokio::time::sleep(LIMIT).await,
            }
        };
        let ended = tokio::select! {
            exit = work => Some(exit),
            () = interrupted => None,
        };
        if let Some(exit) = ended {
            return Ok((exit, output));
        }
        let exit = process.stop().await;
        Err(if task.is_some() { cancelled() } else { self.silent(LIMIT, &exit) })
    }

    /// Removes the locks that are older than 30 minutes, and those that this node has left.
    ///
    /// restic probes a lock of its own host by sending SIGHUP to the process ID in it, which may be
    /// a VM's by now. So it either sees no other process, which makes all of this node's locks
    /// stale, or has another host name, which makes none stale.
    pub(super) async fn unlock(&self) {
        let mut launch = self.launch("/", &["unlock"]);
        match LOCKERS.try_write() {
            Ok(alone) => {
                launch.hides_processes = true;
                launch.held.push(Box::new(alone));
            }
            Err(_) => launch.hostname += "-unlock",
        }
        // Other commands wait for it. The next command reports a repository that does not answer.
        let _ = tokio::time::timeout(LIMIT / 4, self.run_once(launch, None)).await;
    }

    pub(super) fn failure(&self, exit: &Exit) -> Failure {
        let (name, said) = (&self.name, self.quote(exit));
        let (reason, state, remedy) = if exit.code == Some(127) {
            return Failure::new(Reason::PackageMissing, "restic is not installed on this node")
                .with_remedy("run `apt install restic`");
        } else if exit.says("wrong password") {
            let cause = format!("the password does not open backup repository `{name}`");
            return Failure::new(Reason::RepoWrongPassword, cause)
                .with_remedy("use the password that the repository was created with");
        } else if exit.is_locked() {
            let remedy = "Try again later, or run `restic unlock` if that process is gone";
            (Reason::RepoUnavailable, "is locked", remedy.to_owned())
        } else if ["no space left", "quota exceeded", "Insufficient Storage"]
            .iter()
            .any(|text| exit.says(text))
        {
            let remedy = "Free space there, or in the node's temporary and data directories";
            (Reason::RepoUnavailable, "is full", remedy.to_owned())
        } else if DAMAGE.iter().any(|text| exit.says(text)) && !exit.says("dial tcp") {
            let remedy = "restic's manual describes the repair, under Troubleshooting";
            (Reason::RepoDamaged, "is damaged", remedy.to_owned())
        } else {
            let remedy = format!("Check that this node can reach {}", self.url);
            (Reason::RepoUnavailable, "cannot be used", remedy)
        };
        Failure::new(reason, format!("backup repository `{name}` {state}: {said}"))
            .with_remedy_after(". ", remedy)
    }

    /// restic was stopped because nothing happened for `time`.
    pub(super) fn silent(&self, time: Duration, exit: &Exit) -> Failure {
        let (name, time) = (&self.name, humantime::format_duration(time));
        let said = if exit.stderr.is_empty() { String::new() } else { self.quote(exit) };
        let cause = format!("backup repository `{name}` did not answer for {time}. {said}");
        Failure::new(Reason::RepoUnavailable, cause.trim_end_matches(['.', ' ']))
            .with_remedy_after(". ", format!("Check that this node can reach {}", self.url))
    }

    /// restic's last messages, on one line.
    pub(super) fn quote(&self, exit: &Exit) -> String {
        let last = &exit.stderr[exit.stderr.len().saturating_sub(5)..];
        let short = |line: &String| -> String {
            self.hide(&message(line)).replace(char::is_control, " ").chars().take(300).collect()
        };
        match (last, exit.code) {
            ([], Some(code)) => format!("restic exited with status {code}"),
            ([], None) => "restic was killed, perhaps for lack of memory".to_owned(),
            _ => last.iter().map(short).collect::<Vec<_>>().join("; "),
        }
    }
}

impl Exit {
    pub(super) fn says(&self, text: &str) -> bool {
        self.stderr.iter().any(|line| line.contains(text))
    }

    pub(super) fn is_locked(&self) -> bool {
        self.says("repository is already locked")
    }
}

/// The text of a line that may be JSON.
fn message(line: &str) -> String {
    let json: serde_json::Value = serde_json::from_str(line).unwrap_or_default();
    let text = json["message"].as_str().or_else(|| json["error"]["message"].as_str());
    text.unwrap_or(line).to_owned()
}

/// Marks a restic that takes a lock in the repository.
pub(super) async fn locking(mut launch: Launch) -> Launch {
    let guard = LOCKERS.read().await;
    launch.held.push(Box::new(guard));
    launch
}

pub(super) fn start(launch: Launch) -> Result<(Process, Receiver), Failure> {
    let (process, stdout) = Process::start(launch).map_err(not_started)?;
    Ok((process, Receiver::from_owned_fd(stdout.into()).map_err(not_started)?))
}

fn not_started(error: io::Error) -> Failure {
    Failure::internal(format!("cannot run restic: {error}"))
}

pub(super) fn cancelled() -> Failure {
    Failure::new(Reason::Cancelled, "cancelled")
}
