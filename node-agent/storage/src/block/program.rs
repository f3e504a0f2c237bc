//! Runs the administration programs of block drivers, with a time limit.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;
use proto::Reason;
use zeroize::Zeroizing;

use crate::StorageError;

const DEFAULT_LIMIT: Duration = Duration::from_secs(60);
/// Searched after `PATH`, which often lacks them.
const DIRECTORIES: [&str; 6] =
    ["/usr/local/sbin", "/usr/sbin", "/sbin", "/usr/local/bin", "/usr/bin", "/bin"];

/// One call of a program. Its input never appears in errors or logs.
pub struct Program {
    name: String,
    package: String,
    args: Vec<OsString>,
    input: Zeroizing<Vec<u8>>,
    limit: Duration,
}

impl std::fmt::Debug for Program {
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

impl Program {
    /// `name` is searched for unless it is an absolute path. `package` is the Debian package that has it.
    pub fn new(name: &str, package: &str) -> Self {
        Self {
            name: name.to_owned(),
            package: package.to_owned(),
            args: Vec::new(),
            input: Zeroizing::default(),
            limit: DEFAULT_LIMIT,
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

    /// Returns the standard output. Any exit status but 0 is an error that quotes the error output.
    pub fn run(&self) -> Result<String, StorageError> {
        let Finished { code, stdout, stderr } = self.output()?;
        if code == Some(0) {
            return Ok(stdout);
        }
        let said = if stderr.trim().is_empty() { &stdout } else { &stderr };
        let lines: Vec<&str> = said.lines().map(str::trim).filter(|it| !it.is_empty()).collect();
        let said = lines[lines.len().saturating_sub(4)..].join("; ");
        let status = code.map_or("a signal".to_owned(), |code| format!("exit status {code}"));
        let message = format!("`{}` failed with {status}: {said}", self.line());
        Err(StorageError::refused(Reason::FailedPrecondition, message))
    }

    /// Fails only if the program is missing, cannot be started, or exceeds its limit. The last is an
    /// error that `is_unavailable`.
    pub fn output(&self) -> Result<Finished, StorageError> {
        let Some(path) = self.find() else {
            let Self { name, package, .. } = self;
            let message = format!(
                "the program `{name}` is missing on this node: install the package {package}"
            );
            return Err(StorageError::refused(Reason::PackageMissing, message));
        };
        self.execute(&path).map_err(StorageError::io("running", &path))?.ok_or_else(|| {
            let (line, seconds) = (self.line(), self.limit.as_secs());
            let message = format!(
                "`{line}` did not finish within {seconds} s: check the storage and its network"
            );
            StorageError::refused(Reason::StorageUnavailable, message)
        })
    }

    fn line(&self) -> String {
        let args = self.args.iter().map(|arg| format!(" {}", arg.to_string_lossy()));
        format!("{}{}", self.name, args.collect::<String>())
    }

    /// Where the program is installed.
    pub fn find(&self) -> Option<PathBuf> {
        let search = std::env::var_os("PATH").unwrap_or_default();
        let directories = std::env::split_paths(&search).filter(|path| path.is_absolute());
        let directories = directories.chain(DIRECTORIES.map(PathBuf::from));
        directories.map(|directory| directory.join(&self.name)).find(|path| path.is_file())
    }

    /// `None`: killed at the limit.
    fn execute(&self, path: &Path) -> io::Result<Option<Finished>> {
        // Not pipes: a daemon that the program starts would keep them open.
        let (stdin, stdout, stderr) = (memory_file()?, memory_file()?, memory_file()?);
        stdin.write_all_at(&self.input, 0)?;
        let mut command = Command::new(path);
        command.args(&self.args).env("LC_ALL", "C");
        command.stdin(stdin).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
        let Some(status) = wait_for(&mut command, self.limit)? else { return Ok(None) };
        Ok(Some(Finished { code: status.code(), stdout: text(stdout)?, stderr: text(stderr)? }))
    }
}

fn memory_file() -> io::Result<File> {
    let file: OwnedFd = memfd_create("holdfast-program", MFdFlags::MFD_CLOEXEC)?;
    Ok(File::from(file))
}

fn text(mut file: File) -> io::Result<String> {
    let mut bytes = Vec::new();
    io::Seek::rewind(&mut file)?;
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// A thread of its own reaps the process, which may outlive the kill in an uninterruptible sleep.
fn wait_for(command: &mut Command, limit: Duration) -> io::Result<Option<ExitStatus>> {
    let child = command.spawn()?;
    let pid = Pid::from_raw(i32::try_from(child.id()).map_err(io::Error::other)?);
    let child = Arc::new(Mutex::new(child));
    let (sender, ended) = mpsc::channel();
    let reaped = Arc::clone(&child);
    let reap = move || {
        // Without reaping, so that the kill below cannot hit a process that reuses the id.
        let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT;
        while waitid(Id::Pid(pid), flags) == Err(Errno::EINTR) {}
        let status = reaped.lock().unwrap_or_else(PoisonError::into_inner).wait();
        drop(sender.send(status));
    };
    let reaper = std::thread::Builder::new().name("program".to_owned()).spawn(reap);
    let status = reaper.and_then(|_| ended.recv_timeout(limit).ok().transpose());
    if !matches!(status, Ok(Some(_))) {
        drop(child.lock().unwrap_or_else(PoisonError::into_inner).kill());
    }
    status
}

/// Loads a kernel module unless the kernel has it.
pub fn load_module(module: &str) -> Result<(), StorageError> {
    if Path::new("/sys/module").join(module.replace('-', "_")).exists() {
        return Ok(());
    }
    Program::new("modprobe", "kmod").args([module]).run().map(drop).map_err(|error| {
        let message = format!(
            "the kernel module `{module}` cannot be loaded on this node ({error}): install the package \
             linux-image-amd64 and boot that kernel"
        );
        StorageError::refused(Reason::PackageMissing, message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(line: &str) -> Program {
        Program::new("sh", "dash").args(["-c", line])
    }

    #[test]
    fn a_program_gets_its_input_and_its_environment() {
        let program = shell("cat; echo \" $LC_ALL\"").input("in");
        assert_eq!(program.run().unwrap(), "in C\n");
    }

    #[test]
    fn errors_name_the_cause_and_hide_the_input() {
        let failed = shell("echo no room >&2; exit 5").input("secret").run().unwrap_err();
        let text = failed.to_string();
        assert!(text.ends_with("exit status 5: no room") && !text.contains("secret"), "{text}");
        assert!(!failed.is_unavailable());
        let missing = Program::new("no-such-program", "some-tools").output().unwrap_err();
        assert!(missing.to_string().ends_with("install the package some-tools"), "{missing}");
    }

    #[test]
    fn a_program_that_hangs_is_killed_and_the_storage_counts_as_unavailable() {
        let hung = shell("kill -STOP $$").limit(Duration::from_millis(20)).output().unwrap_err();
        assert!(hung.is_unavailable(), "{hung}");
    }
}
