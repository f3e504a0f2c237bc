//! A blocking call of an administration tool, with a time limit.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::marker::PhantomData;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::sys::memfd::{MFdFlags, memfd_create};
use zeroize::Zeroizing;

use crate::{Child, Confine as _};

const DEFAULT_LIMIT: Duration = Duration::from_secs(60);
/// Searched after `PATH`, which often lacks them.
const DIRECTORIES: [&str; 6] =
    ["/usr/local/sbin", "/usr/sbin", "/sbin", "/usr/local/bin", "/usr/bin", "/bin"];

/// Why a call failed. `line` is the command line.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the program `{name}` is missing on this node: install the package {package}")]
    Missing { name: String, package: String },
    #[error("{} cannot be run: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
    #[error("`{line}` did not finish within {seconds} s")]
    TimedOut { line: String, seconds: u64 },
    #[error("`{line}` failed with {status}: {output}")]
    Failed { line: String, status: String, output: String },
}

/// A [`Tool`] that fails with this crate's [`Error`].
pub type Program = Tool<Error>;

/// One call of a program, which fails with an `E`. Its input never appears in errors or logs.
pub struct Tool<E> {
    name: String,
    package: String,
    args: Vec<OsString>,
    input: Zeroizing<Vec<u8>>,
    limit: Duration,
    waits_after_kill: bool,
    dies_with_agent: bool,
    error: PhantomData<fn() -> E>,
}

impl<E: From<Error>> std::fmt::Debug for Tool<E> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&self.line())
    }
}

/// A program that has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finished {
    /// `None`: a signal ended it.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl<E: From<Error>> Tool<E> {
    /// `name` is searched for unless it is an absolute path. `package` is the Debian package that has it.
    pub fn new(name: &str, package: &str) -> Self {
        Self {
            name: name.to_owned(),
            package: package.to_owned(),
            args: Vec::new(),
            input: Zeroizing::default(),
            limit: DEFAULT_LIMIT,
            waits_after_kill: false,
            dies_with_agent: false,
            error: PhantomData,
        }
    }

    pub fn args(mut self, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Self {
        self.args.extend(args.into_iter().map(|arg| arg.as_ref().to_owned()));
        self
    }

    /// Standard input. It is a file in memory, so the program can also open `/proc/self/fd/0`.
    pub fn input(mut self, bytes: impl AsRef<[u8]>) -> Self {
        self.input = Zeroizing::new(bytes.as_ref().to_vec());
        self
    }

    pub fn limit(mut self, limit: Duration) -> Self {
        self.limit = limit;
        self
    }

    /// At the limit, waits until the killed program is gone, so that it has no effect after the call.
    pub fn wait_after_kill(mut self) -> Self {
        self.waits_after_kill = true;
        self
    }

    /// Kills the program if the agent dies. This is not the default, because a killed `lvm` can
    /// leave a device suspended.
    pub fn die_with_agent(mut self) -> Self {
        self.dies_with_agent = true;
        self
    }

    /// Returns the standard output. Any exit status but 0 is an error that quotes the error output.
    pub fn run(&self) -> Result<String, E> {
        let Finished { code, stdout, stderr } = self.output()?;
        if code == Some(0) {
            return Ok(stdout);
        }
        let said = if stderr.trim().is_empty() { &stdout } else { &stderr };
        let lines: Vec<&str> = said.lines().map(str::trim).filter(|it| !it.is_empty()).collect();
        let output = lines[lines.len().saturating_sub(4)..].join("; ");
        let status = code.map_or("a signal".to_owned(), |code| format!("exit status {code}"));
        Err(E::from(Error::Failed { line: self.line(), status, output }))
    }

    /// Fails only if the program is missing, cannot be started, or exceeds its limit.
    pub fn output(&self) -> Result<Finished, E> {
        let missing = || Error::Missing { name: self.name.clone(), package: self.package.clone() };
        let path = self.find().ok_or_else(missing)?;
        let finished = self.execute(&path).map_err(|error| Error::Io { path, error })?;
        let seconds = self.limit.as_secs();
        finished.ok_or_else(|| E::from(Error::TimedOut { line: self.line(), seconds }))
    }

    fn line(&self) -> String {
        let args = self.args.iter().map(|arg| format!(" {}", arg.to_string_lossy()));
        format!("{}{}", self.name, args.collect::<String>())
    }

    /// Where the program is installed.
    pub fn find(&self) -> Option<PathBuf> {
        let mut system = DIRECTORIES.iter().map(|directory| Path::new(directory).join(&self.name));
        find_in_path(&self.name).or_else(|| system.find(|path| path.is_file()))
    }

    /// `None`: killed at the limit.
    fn execute(&self, path: &Path) -> io::Result<Option<Finished>> {
        // Not pipes: a daemon that the program starts would keep them open.
        let stdin = memory_file(&self.input)?;
        let (stdout, stderr) = (memory_file(&[])?, memory_file(&[])?);
        let mut command = Command::new(path);
        command.args(&self.args).env("LC_ALL", "C");
        command.stdin(stdin).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
        if self.dies_with_agent {
            command.die_with_thread();
        }
        let mut child = Child::spawn(command)?;
        child.reaps_in_background = true;
        let mut status = child.wait_timeout(self.limit)?;
        if status.is_none() && self.waits_after_kill {
            child.kill();
            // It may have succeeded just before the signal.
            let last = child.wait()?;
            status = last.success().then_some(last);
        }
        let Some(status) = status else { return Ok(None) };
        Ok(Some(Finished { code: status.code(), stdout: text(stdout)?, stderr: text(stderr)? }))
    }
}

/// A call of modprobe(8).
pub fn modprobe(args: &[&str]) -> Program {
    Program::new("modprobe", "kmod").args(args)
}

/// Searches the absolute directories of `PATH`.
pub fn find_in_path(name: &str) -> Option<PathBuf> {
    let search = std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
    std::env::split_paths(&search)
        .map(|directory| directory.join(name))
        .find(|path| path.is_absolute() && path.is_file())
}

/// An unnamed file in memory, positioned at its start.
pub fn memory_file(contents: &[u8]) -> io::Result<File> {
    let file = File::from(memfd_create("holdfast-program", MFdFlags::MFD_CLOEXEC)?);
    file.write_all_at(contents, 0)?;
    Ok(file)
}

fn text(mut file: File) -> io::Result<String> {
    let mut bytes = Vec::new();
    io::Seek::rewind(&mut file)?;
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
