//! Confines the process: a user without privileges, and a list of allowed system calls. It cannot
//! open files or start programs. It can create only UDP and TCP sockets, to reach the resolvers.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::RawFd;

use nix::sys::resource::{Resource, setrlimit};
use nix::unistd::{Gid, Uid, setgroups, setresgid, setresuid};
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition,
    SeccompFilter, SeccompRule, TargetArch,
};

/// Debian reserves this id and gives it to no account.
const USER: u32 = 65_531;
const MEMORY_BYTES: u64 = 1 << 30;

const ALLOWED_CALLS: &[i64] = &[
    libc::SYS_accept4,
    libc::SYS_brk,
    libc::SYS_clock_gettime,
    libc::SYS_clock_nanosleep,
    libc::SYS_close,
    libc::SYS_connect,
    libc::SYS_exit,
    libc::SYS_exit_group,
    libc::SYS_futex,
    libc::SYS_getcpu,
    libc::SYS_getpid,
    libc::SYS_getrandom,
    libc::SYS_getsockopt,
    libc::SYS_gettid,
    libc::SYS_madvise,
    libc::SYS_mmap,
    libc::SYS_mprotect,
    libc::SYS_mremap,
    libc::SYS_munmap,
    libc::SYS_nanosleep,
    libc::SYS_poll,
    libc::SYS_read,
    libc::SYS_recvfrom,
    libc::SYS_restart_syscall,
    libc::SYS_rseq,
    libc::SYS_rt_sigaction,
    libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigreturn,
    libc::SYS_sched_getaffinity,
    libc::SYS_sched_yield,
    libc::SYS_set_robust_list,
    libc::SYS_sigaltstack,
    libc::SYS_write,
];

/// Closes every descriptor but the standard three. Call it before the process opens any.
pub(crate) fn close_inherited() {
    // SAFETY: the call takes only numbers, and nothing in this process owns such a descriptor yet.
    unsafe { libc::syscall(libc::SYS_close_range, 3_u32, u32::MAX, 0_u32) };
}

/// Call it before the first thread starts. No packet socket may be above `last_packet_socket`.
pub(crate) fn enter(last_packet_socket: RawFd) -> io::Result<()> {
    // The agent is protected from the OOM killer, and a child inherits that.
    let _ = std::fs::write("/proc/self/oom_score_adj", "0");
    nix::sys::prctl::set_name(c"guest-services")?;
    setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
    setrlimit(Resource::RLIMIT_DATA, MEMORY_BYTES, MEMORY_BYTES)?;
    let (gid, uid) = (Gid::from_raw(USER), Uid::from_raw(USER));
    setgroups(&[])?;
    setresgid(gid, gid, gid)?;
    setresuid(uid, uid, uid)?;
    restrict_calls(last_packet_socket)
}

/// Applies to this thread and its future threads, and sets `no_new_privs`.
pub(crate) fn restrict_calls(last_packet_socket: RawFd) -> io::Result<()> {
    let filter = filter(last_packet_socket).map_err(io::Error::other)?;
    seccompiler::apply_filter(&filter).map_err(io::Error::other)
}

fn filter(last_packet_socket: RawFd) -> Result<BpfProgram, BackendError> {
    use SeccompCmpOp::{Eq, Gt, MaskedEq};
    let number = |value: i32| u64::from(value.cast_unsigned());
    let when = |index: u8, test: SeccompCmpOp, value: u64| {
        SeccompCondition::new(index, SeccompCmpArgLen::Dword, test, value)
    };
    let only = |index: u8, test: SeccompCmpOp, value: u64| {
        SeccompRule::new(vec![when(index, test, value)?])
    };
    let mut rules: BTreeMap<i64, Vec<SeccompRule>> =
        ALLOWED_CALLS.iter().map(|call| (*call, Vec::new())).collect();
    // On a packet socket, these calls could send frames to any of the node's interfaces.
    for call in [libc::SYS_sendto, libc::SYS_setsockopt] {
        rules.insert(call, vec![only(0, Gt, number(last_packet_socket))?]);
    }
    let thread = number(libc::CLONE_THREAD);
    rules.insert(libc::SYS_clone, vec![only(0, MaskedEq(thread), thread)?]);
    rules.insert(libc::SYS_ioctl, vec![only(1, Eq, libc::FIONBIO)?]);
    for family in [libc::AF_INET, libc::AF_INET6] {
        for kind in [libc::SOCK_DGRAM, libc::SOCK_STREAM] {
            let kind = number(kind | libc::SOCK_CLOEXEC);
            let conditions =
                vec![when(0, Eq, number(family))?, when(1, Eq, kind)?, when(2, Eq, 0)?];
            rules.entry(libc::SYS_socket).or_default().push(SeccompRule::new(conditions)?);
        }
    }
    // After this error the C library falls back from clone3, whose flags a filter cannot read.
    let denied = SeccompAction::Errno(libc::ENOSYS.cast_unsigned());
    SeccompFilter::new(rules, denied, SeccompAction::Allow, TargetArch::x86_64)?.try_into()
}
