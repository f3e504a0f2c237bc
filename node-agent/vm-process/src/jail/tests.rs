//! Attempts to break out, from inside: each in a process of its own that closes the jail around itself.

use std::fs::File;
use std::io::{self, Read};
use std::net::{TcpListener, TcpStream};
use std::os::unix::process::ExitStatusExt;
use std::process::Command;

use vmm_core::threads::{self, KVM_RUN, Kind};

use super::{drop_privileges, enter_namespaces, files, seccomp};
use crate::skip;

/// Names the attempt, in the process that makes it.
const ATTEMPT: &str = "HOLDFAST_TEST_BREAKOUT";
/// Another VM's disk, say.
const SECRET: &str = "HOLDFAST_TEST_SECRET";

/// A file, in the process that has nothing but Landlock between itself and that.
const BEHIND_LANDLOCK: &str = "HOLDFAST_TEST_LANDLOCK";
const NO_LANDLOCK: &str = "the kernel has no Landlock, or has it switched off";

/// A folder, in the process that has no filter of system calls between itself and the network.
const UNFILTERED: &str = "HOLDFAST_TEST_UNFILTERED";

/// What becomes of an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    /// The call fails, and the process goes on.
    Refused,
    /// The kernel ends the process at once.
    Killed,
}

/// Given the path of the secret and the id of the parent process.
type Attempt = (&'static str, End, fn(&str, i64) -> io::Result<()>);

const ATTEMPTS: [Attempt; 16] = [
    ("opens another VM's disk", End::Refused, |secret, _| File::open(secret).map(drop)),
    ("makes a file", End::Refused, |_, _| File::create("/here").map(drop)),
    ("opens a file by its handle", End::Killed, |_, _| call(libc::SYS_open_by_handle_at, 0, 0)),
    ("runs a program", End::Killed, |_, _| Command::new("/bin/true").status().map(drop)),
    ("traces its parent", End::Killed, |_, parent| call(libc::SYS_ptrace, 16, parent)),
    ("reads its parent's memory", End::Killed, |_, parent| {
        call(libc::SYS_process_vm_readv, parent, 0)
    }),
    ("signals its parent", End::Killed, |_, parent| call(libc::SYS_kill, parent, 0)),
    ("asks the agent at its socket", End::Killed, |_, _| socket(libc::AF_UNIX)),
    ("calls the node's network", End::Killed, |_, _| socket(libc::AF_INET)),
    ("calls it by IPv6", End::Killed, |_, _| socket(libc::AF_INET6)),
    ("makes an io_uring", End::Killed, |_, _| call(libc::SYS_io_uring_setup, 1, 0)),
    ("changes an io_uring", End::Killed, |_, _| call(libc::SYS_io_uring_register, -1, 0)),
    ("changes the host's network", End::Killed, |_, _| socket(libc::AF_NETLINK)),
    ("listens to the host's network", End::Killed, |_, _| socket(libc::AF_PACKET)),
    ("becomes root again", End::Killed, |_, _| call(libc::SYS_setuid, 0, 0)),
    ("mounts", End::Killed, |_, _| call(libc::SYS_mount, 0, 0)),
];

/// What some kinds of threads do, and which. It is done to no descriptor, so it fails where it is let through.
const DEEDS: [(&str, [i64; 2], &[Kind]); 7] = [
    ("connects", [libc::SYS_connect, 0], &[Kind::Outgoing]),
    ("takes a connection", [libc::SYS_accept4, 0], &[Kind::Incoming]),
    ("sends a descriptor", [libc::SYS_sendmsg, 0], &OF_THE_HOST),
    ("runs a vCPU", [libc::SYS_ioctl, KVM_RUN.cast_signed()], &[Kind::Vcpu]),
    ("sets a vCPU's registers", [libc::SYS_ioctl, 0x4090_ae82], &OF_THE_HOST),
    (
        "reads a vCPU's MSRs",
        [libc::SYS_ioctl, 0xc008_ae88],
        &[Kind::Vcpu, Kind::Outgoing, Kind::Incoming, Kind::Helper],
    ),
    ("raises an interrupt", [libc::SYS_ioctl, 0x4008_ae61], &Kind::ALL),
];
/// No guest works on these.
const OF_THE_HOST: [Kind; 3] = [Kind::Outgoing, Kind::Incoming, Kind::Helper];

fn deed_of(kind: Kind, deed: &str) -> String {
    format!("{kind:?} {deed}")
}

fn call(number: i64, first: i64, second: i64) -> io::Result<()> {
    // SAFETY: the arguments name no memory, and no descriptor that is open.
    let answer = unsafe { libc::syscall(number, first, second, 0, 0, 0, 0) };
    if answer == -1 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

fn socket(family: i32) -> io::Result<()> {
    call(libc::SYS_socket, i64::from(family), i64::from(libc::SOCK_DGRAM))
}

/// In the process that [`nobody_breaks_out`] starts; in any other it does nothing.
#[test]
fn a_prisoner() {
    let (Ok(attempt), Ok(secret)) = (std::env::var(ATTEMPT), std::env::var(SECRET)) else { return };
    // Before the jail is closed it works.
    File::open(&secret).unwrap();
    let root = std::path::Path::new(&secret).with_file_name("root");
    let parent = i64::from(nix::unistd::getppid().as_raw());
    enter_namespaces().unwrap();
    drop_privileges(&root, Some(40_000)).unwrap();
    seccomp::install().unwrap();
    threads::confine_with(seccomp::confine);
    if let Some((_, _, attempt)) = ATTEMPTS.iter().find(|(name, _, _)| *name == attempt) {
        attempt(&secret, parent).unwrap_err();
        return;
    }
    let mut deeds = Kind::ALL.into_iter().flat_map(|kind| DEEDS.map(|deed| (kind, deed)));
    let (kind, (_, [number, second], _)) =
        deeds.find(|(kind, (deed, _, _))| deed_of(*kind, deed) == attempt).unwrap();
    let done = threads::spawn(kind, "prisoner", move || call(number, -1, second));
    assert_eq!(done.unwrap().join().unwrap().unwrap_err().raw_os_error(), Some(libc::EBADF));
}

/// Behind Landlock alone, in the process that [`landlock_alone_keeps_files_closed`] starts; in any other it does nothing.
#[test]
fn a_prisoner_of_landlock() {
    let Ok(path) = std::env::var(BEHIND_LANDLOCK) else { return };
    let mut open = File::open(&path).unwrap();
    if !files::close().unwrap() {
        println!("{NO_LANDLOCK}");
        return;
    }
    assert_eq!(File::open(&path).unwrap_err().kind(), io::ErrorKind::PermissionDenied);
    let mut text = String::new();
    open.read_to_string(&mut text).unwrap();
    assert_eq!(text, "its own");
}

#[test]
fn landlock_alone_keeps_files_closed() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "its own").unwrap();
    let mut prisoner = Command::new(std::env::current_exe().unwrap());
    prisoner.args(["--exact", "jail::tests::a_prisoner_of_landlock", "--nocapture"]);
    let output = prisoner.env(BEHIND_LANDLOCK, file.path()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    if String::from_utf8_lossy(&output.stdout).contains(NO_LANDLOCK) {
        skip::skip("landlock_alone_keeps_files_closed", NO_LANDLOCK);
    }
}

/// In the process that [`without_the_filter_there_is_no_network_either`] starts; in any other it does nothing.
#[test]
fn a_prisoner_without_a_filter() {
    let Ok(root) = std::env::var(UNFILTERED) else { return };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    TcpStream::connect(address).unwrap();
    enter_namespaces().unwrap();
    drop_privileges(root.as_ref(), Some(40_000)).unwrap();
    let refused = TcpStream::connect(address).unwrap_err();
    assert_eq!(refused.kind(), io::ErrorKind::NetworkUnreachable);
    // What it had before is as it was.
    listener.accept().unwrap();
}

#[test]
fn without_the_filter_there_is_no_network_either() {
    // This thread's alone.
    if let Err(errno) = nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWUTS) {
        skip::this_test(&format!("no namespace can be made: {errno}"));
        return;
    }
    let root = tempfile::tempdir().unwrap();
    let mut prisoner = Command::new(std::env::current_exe().unwrap());
    prisoner.args(["--exact", "jail::tests::a_prisoner_without_a_filter"]);
    let output = prisoner.env(UNFILTERED, root.path()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
}

#[test]
fn nobody_breaks_out() {
    if !nix::unistd::geteuid().is_root() {
        skip::skip("nobody_breaks_out", "only root can close the jail");
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir(folder.path().join("root")).unwrap();
    let secret = folder.path().join("other.raw");
    std::fs::write(&secret, "another VM's").unwrap();
    let mut expected = ATTEMPTS.map(|(name, end, _)| (name.to_owned(), end)).to_vec();
    for (deed, _, by) in DEEDS {
        let end = |kind| if by.contains(&kind) { End::Refused } else { End::Killed };
        expected.extend(Kind::ALL.map(|kind| (deed_of(kind, deed), end(kind))));
    }
    for (name, end) in expected {
        let mut prisoner = Command::new(std::env::current_exe().unwrap());
        prisoner.args(["--exact", "jail::tests::a_prisoner"]).env(ATTEMPT, &name);
        let output = prisoner.env(SECRET, &secret).output().unwrap();
        let found = match (output.status.success(), output.status.signal()) {
            (true, _) => End::Refused,
            (_, Some(libc::SIGSYS)) => End::Killed,
            _ => panic!("{name}: {output:?}"),
        };
        assert_eq!(found, end, "{name}: {output:?}");
    }
}
