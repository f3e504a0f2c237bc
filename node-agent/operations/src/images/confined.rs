//! Runs a program on untrusted data: a decompressor or `qemu-img`.
//!
//! The program has no privileges, no sockets and limited memory. Where the kernel has Landlock, it
//! can open only system libraries and the staged files that it is given. It dies with the thread
//! that started it.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use landlock::{
    ABI, Access, AccessFs, PathBeneath, Ruleset, RulesetAttr, RulesetCreatedAttr, RulesetError,
    path_beneath_rules,
};
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::resource::{Resource, setrlimit};
use nix::unistd::{geteuid, pipe2};
use proto::Reason;
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter, TargetArch};
use subprocess::{Child, Confine as _, find_in_path, wait_readable};

use super::input::{invalid, shown};
use super::{Staged, io_failure};
use crate::failure::Failure;

/// Debian reserves this id and gives it to no account. `nobody` is shared with other services.
const USER: u32 = 65_532;
const MEMORY_BYTES: u64 = 2 << 30;
const SYSTEM_FILES: [&str; 7] =
    ["/usr", "/lib", "/lib64", "/bin", "/etc/ld.so.cache", "/dev/null", "/dev/urandom"];
const DENIED_CALLS: [i64; 13] = [
    libc::SYS_socket,
    libc::SYS_io_uring_setup,
    libc::SYS_ptrace,
    libc::SYS_process_vm_readv,
    libc::SYS_process_vm_writev,
    libc::SYS_pidfd_getfd,
    libc::SYS_pidfd_send_signal,
    libc::SYS_kill,
    libc::SYS_unshare,
    libc::SYS_bpf,
    libc::SYS_keyctl,
    libc::SYS_perf_event_open,
    libc::SYS_userfaultfd,
];
/// Set in the number of a system call of the x32 ABI.
const X32: i64 = 0x4000_0000;
const TICK: Duration = Duration::from_millis(200);
const LINE_MAX: usize = 4096;

/// A program and the Debian package that has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Program {
    pub(super) name: &'static str,
    pub(super) package: &'static str,
}

/// A running program. Dropping it kills the program.
#[derive(Debug)]
pub(super) struct Confined {
    program: Program,
    /// The file that errors name.
    subject: String,
    child: Child,
    pub(super) stdin: Option<ChildStdin>,
    pub(super) stdout: ChildStdout,
    stderr: File,
    /// [`Self::finish`] has accepted its exit.
    has_succeeded: bool,
}

impl Program {
    /// Starts the program for the file `subject`. It opens the staged files by
    /// [`Staged::descriptor_path`].
    pub(super) fn spawn(
        self,
        subject: &str,
        arguments: &[&str],
        reads: &[&Staged],
        writes: Option<&Staged>,
    ) -> Result<Confined, Failure> {
        let path = find_in_path(self.name).ok_or_else(|| {
            let cause = format!("`{}` needs {}, which this node lacks", shown(subject), self.name);
            Failure::new(Reason::PackageMissing, cause)
                .with_remedy(format!("install the Debian package {}", self.package))
        })?;
        let (mut child, stderr) = start(&path, arguments, reads, writes).map_err(|error| {
            Failure::new(Reason::Internal, format!("cannot start {}: {error}", path.display()))
        })?;
        child.set_oom_score_adj(1000);
        let stdin = child.stdin.take();
        let stdout = child.stdout.take().ok_or_else(|| Failure::internal("no pipe"))?;
        let subject = subject.to_owned();
        Ok(Confined { program: self, subject, child, stdin, stdout, stderr, has_succeeded: false })
    }
}

fn start(
    path: &Path,
    arguments: &[&str],
    reads: &[&Staged],
    writes: Option<&Staged>,
) -> io::Result<(Child, File)> {
    let files = || reads.iter().copied().chain(writes);
    let mut command = Command::new(path);
    if geteuid().is_root() {
        files().try_for_each(|staged| staged.lend(USER))?;
    }
    // Non-blocking: a program that complains a lot loses messages instead of hanging.
    let (stderr, complaints) = pipe2(OFlag::O_CLOEXEC | OFlag::O_NONBLOCK)?;
    command.args(arguments).env_clear().unprivileged(USER).die_with_thread();
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(complaints);
    let ruleset = ruleset(path, reads, writes).map_err(io::Error::other)?;
    let filter = filter().map_err(io::Error::other)?;
    for staged in files() {
        command.inherit(staged.file().as_raw_fd());
    }
    let confine = move || -> io::Result<()> {
        setrlimit(Resource::RLIMIT_DATA, MEMORY_BYTES, MEMORY_BYTES)?;
        setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
        // The agent's unit lifts this limit.
        setrlimit(Resource::RLIMIT_MEMLOCK, 0, 0)?;
        nix::sys::prctl::set_no_new_privs()?;
        // SAFETY: these calls take only numbers, and the descriptor is open.
        unsafe {
            libc::nice(10);
            if let Some(ruleset) = &ruleset {
                let ruleset = ruleset.as_raw_fd();
                Errno::result(libc::syscall(libc::SYS_landlock_restrict_self, ruleset, 0))?;
            }
        }
        seccompiler::apply_filter(&filter).map_err(|_| io::Error::last_os_error())
    };
    // SAFETY: the closure only makes system calls. It neither allocates nor takes a lock.
    unsafe { command.pre_exec(confine) };
    Ok((Child::spawn(command)?, File::from(stderr)))
}

/// `None` if the kernel has no Landlock.
fn ruleset(
    program: &Path,
    reads: &[&Staged],
    writes: Option<&Staged>,
) -> Result<Option<OwnedFd>, RulesetError> {
    let system = SYSTEM_FILES.iter().map(Path::new).chain([program]);
    let mut ruleset = Ruleset::default()
        .handle_access(AccessFs::from_all(ABI::V5))?
        .create()?
        .add_rules(path_beneath_rules(system, AccessFs::from_read(ABI::V5)))?
        // qemu-img opens it for writing, to find out which locks the kernel has.
        .add_rules(path_beneath_rules(["/dev/null"], AccessFs::WriteFile))?;
    for staged in reads {
        ruleset = ruleset.add_rule(PathBeneath::new(staged.file(), AccessFs::ReadFile))?;
    }
    if let Some(staged) = writes {
        // qemu-img refuses a volume unless BLKROGET says that it is writable.
        let access =
            AccessFs::ReadFile | AccessFs::WriteFile | AccessFs::Truncate | AccessFs::IoctlDev;
        ruleset = ruleset.add_rule(PathBeneath::new(staged.file(), access))?;
    }
    Ok(ruleset.into())
}

fn filter() -> Result<BpfProgram, seccompiler::BackendError> {
    let calls = DENIED_CALLS.into_iter().flat_map(|call| [call, call | X32]);
    let rules = calls.map(|call| (call, Vec::new())).collect();
    let denied = SeccompAction::Errno(libc::EPERM.cast_unsigned());
    SeccompFilter::new(rules, SeccompAction::Allow, denied, TargetArch::x86_64)?.try_into()
}

impl Confined {
    /// Passes each line of output to `each` until the program ends. While the program is silent,
    /// `each` gets empty lines, so that it can stop the program with an error.
    pub(super) fn lines(
        mut self,
        mut each: impl FnMut(&str) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.stdin = None;
        let (mut buffer, mut line) = ([0; LINE_MAX], Vec::new());
        loop {
            if !wait_readable(&self.stdout, TICK).map_err(io_failure)? {
                each("")?;
                continue;
            }
            let count = self.stdout.read(&mut buffer).map_err(io_failure)?;
            if count == 0 {
                return self.finish();
            }
            for byte in &buffer[..count] {
                if matches!(byte, b'\r' | b'\n') {
                    each(&String::from_utf8_lossy(&line))?;
                    line.clear();
                } else if line.len() < LINE_MAX {
                    line.push(*byte);
                }
            }
        }
    }

    /// Waits for the program, after the end of its output. A failure quotes its first complaint.
    pub(super) fn finish(&mut self) -> Result<(), Failure> {
        self.stdin = None;
        let status = self.child.wait().map_err(io_failure)?;
        if status.success() || self.has_succeeded {
            return Ok(());
        }
        let mut complaints = [0; LINE_MAX];
        let count = self.stderr.read(&mut complaints).unwrap_or(0);
        let complaints = String::from_utf8_lossy(&complaints[..count]);
        // Only a warning of gzip. OpenWrt appends a signature to its images.
        if status.code() == Some(2) && complaints.contains("OK, trailing garbage ignored") {
            self.has_succeeded = true;
            return Ok(());
        }
        let first = complaints.lines().map(str::trim).find(|line| !line.is_empty());
        // qemu-img first repeats its arguments, in quotes.
        let complaint = first.and_then(|line| line.rsplit("': ").next());
        let complaint = complaint.map_or_else(|| status.to_string(), shown);
        if complaint.contains("No space left") {
            return Err(io_failure(io::ErrorKind::StorageFull.into()));
        }
        let name = self.program.name;
        let why = format!("it is damaged, truncated or unsupported ({name} failed: {complaint})");
        Err(invalid(&self.subject, why))
    }
}

/// The program's output. The last read fails if the program did.
impl Read for Confined {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.stdout.read(buffer)?;
        if count == 0 && !buffer.is_empty() {
            self.finish().map_err(io::Error::other)?;
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CAT: Program = Program { name: "cat", package: "coreutils" };

    fn cat(path: &str) -> io::Result<String> {
        io::read_to_string(CAT.spawn("file", &[path], &[], None).unwrap())
    }

    #[test]
    fn a_program_cannot_read_a_file_that_it_was_not_given() {
        let file = tempfile::NamedTempFile::new().unwrap();
        if ruleset(Path::new("/usr"), &[], None).unwrap().is_some() {
            // Only Landlock protects a file that everybody may read.
            let mode = std::os::unix::fs::PermissionsExt::from_mode(0o644);
            file.as_file().set_permissions(mode).unwrap();
        } else if !geteuid().is_root() {
            return;
        }
        let error = cat(file.path().to_str().unwrap()).unwrap_err().to_string();
        assert!(error.contains("Permission denied"), "{error}");
        assert_eq!(cat("/dev/null").unwrap(), "");
    }

    #[test]
    fn a_missing_program_names_its_package() {
        let program = Program { name: "holdfast-no-such-program", package: "some-utils" };
        let failure = program.spawn("a.vmdk", &[], &[], None).unwrap_err();
        assert_eq!(failure.reason(), Reason::PackageMissing);
        assert_eq!(failure.remedy(), Some("install the Debian package some-utils"));
    }
}
