//! The system calls a VM process may make once it is set up. All others kill it.
//!
//! Filters that refuse politely what libraries try and can do without (opening files, `clone3`, whose flags a filter
//! cannot see), and the allowlist, for all threads. Those that do what the agent asks for, and start the others, have
//! no more. Each other one has that of its kind, which takes from it what only other kinds need. The stricter answer wins.
//!
//! | kind | connections | of KVM |
//! | --- | --- | --- |
//! | vCPU | none, and no messages | runs its vCPU; interrupts, doorbells, memory slots |
//! | device | none, and no messages | interrupts, doorbells, memory slots |
//! | outgoing | makes them, of sockets that the process is given | runs no vCPU |
//! | incoming | takes them | runs no vCPU |
//! | helper | no new ones | runs no vCPU |

use std::collections::BTreeMap;
use std::sync::OnceLock;

use seccompiler::SeccompCmpArgLen::{Dword, Qword};
use seccompiler::SeccompCmpOp::{Eq, MaskedEq, Ne};
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCondition, SeccompFilter, SeccompRule, TargetArch,
    apply_filter, apply_filter_all_threads,
};
use vmm_core::threads::{KVM_RUN, Kind};

/// The filter could not be made or installed.
#[derive(Debug, thiserror::Error)]
pub enum FilterError {
    /// Made.
    #[error("the filter cannot be built: {0}")]
    Build(#[from] seccompiler::BackendError),
    /// Installed.
    #[error("the filter cannot be installed: {0}")]
    Install(#[from] seccompiler::Error),
}

type Rules = BTreeMap<i64, Vec<SeccompRule>>;

/// Allowed whatever their arguments.
const FREE: &[i64] = &[
    // memory
    libc::SYS_brk,
    libc::SYS_munmap,
    libc::SYS_mremap,
    libc::SYS_madvise,
    libc::SYS_mincore,
    libc::SYS_msync,
    libc::SYS_membarrier,
    // threads and time
    libc::SYS_futex,
    libc::SYS_set_robust_list,
    libc::SYS_rseq,
    libc::SYS_sched_yield,
    libc::SYS_sched_getaffinity,
    libc::SYS_gettid,
    libc::SYS_getpid,
    libc::SYS_tgkill,
    libc::SYS_exit,
    libc::SYS_exit_group,
    libc::SYS_nanosleep,
    libc::SYS_clock_nanosleep,
    libc::SYS_clock_gettime,
    libc::SYS_clock_getres,
    libc::SYS_gettimeofday,
    libc::SYS_getrandom,
    libc::SYS_getrusage,
    libc::SYS_sysinfo,
    libc::SYS_uname,
    libc::SYS_getuid,
    libc::SYS_geteuid,
    libc::SYS_getgid,
    libc::SYS_getegid,
    // signals
    libc::SYS_rt_sigaction,
    libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigreturn,
    libc::SYS_sigaltstack,
    libc::SYS_restart_syscall,
    // waiting
    libc::SYS_poll,
    libc::SYS_ppoll,
    libc::SYS_epoll_create1,
    libc::SYS_epoll_ctl,
    libc::SYS_epoll_wait,
    libc::SYS_epoll_pwait,
    libc::SYS_epoll_pwait2,
    libc::SYS_eventfd2,
    libc::SYS_timerfd_create,
    libc::SYS_timerfd_settime,
    libc::SYS_timerfd_gettime,
    // open files
    libc::SYS_read,
    libc::SYS_readv,
    libc::SYS_write,
    libc::SYS_writev,
    libc::SYS_pread64,
    libc::SYS_pwrite64,
    libc::SYS_preadv,
    libc::SYS_pwritev,
    libc::SYS_preadv2,
    libc::SYS_pwritev2,
    libc::SYS_lseek,
    libc::SYS_fsync,
    libc::SYS_fdatasync,
    libc::SYS_fallocate,
    libc::SYS_ftruncate,
    libc::SYS_sync_file_range,
    libc::SYS_fadvise64,
    libc::SYS_fstat,
    libc::SYS_fstatfs,
    libc::SYS_close,
    libc::SYS_dup,
    libc::SYS_fcntl,
    libc::SYS_pipe2,
    // writes to replicated disks
    libc::SYS_io_setup,
    libc::SYS_io_submit,
    libc::SYS_io_getevents,
    // the rings of its disks, which can only read
    libc::SYS_io_uring_enter,
    // open sockets
    libc::SYS_accept4,
    libc::SYS_connect,
    libc::SYS_shutdown,
    libc::SYS_sendto,
    libc::SYS_sendmsg,
    libc::SYS_recvfrom,
    libc::SYS_recvmsg,
    libc::SYS_getsockopt,
    libc::SYS_setsockopt,
    libc::SYS_getsockname,
    libc::SYS_getpeername,
];

/// Libraries ask for them and go on without. Each kind of answer is a filter more that the calls go through.
const REFUSED: &[(i64, i32)] = &[
    (libc::SYS_clone3, libc::ENOSYS),
    (libc::SYS_open, libc::EACCES),
    (libc::SYS_openat, libc::EACCES),
    (libc::SYS_openat2, libc::EACCES),
    (libc::SYS_access, libc::EACCES),
    (libc::SYS_faccessat, libc::EACCES),
    (libc::SYS_faccessat2, libc::EACCES),
    (libc::SYS_readlink, libc::EACCES),
    (libc::SYS_readlinkat, libc::EACCES),
    (libc::SYS_getcwd, libc::EACCES),
    (libc::SYS_stat, libc::EACCES),
    (libc::SYS_prlimit64, libc::EACCES),
    (libc::SYS_sched_setaffinity, libc::EACCES),
];

/// The network, in the parts that kinds of threads need.
const CONNECTING: &[i64] = &[libc::SYS_socketpair, libc::SYS_connect];
const ACCEPTING: &[i64] = &[libc::SYS_accept4];
const MESSAGES: &[i64] =
    &[libc::SYS_sendto, libc::SYS_sendmsg, libc::SYS_recvfrom, libc::SYS_recvmsg];

/// The filter of each of [`Kind::ALL`].
static OF_KINDS: OnceLock<Vec<BpfProgram>> = OnceLock::new();

/// Ioctl numbers by their type byte: KVM's; `T` (taps, FIONBIO); 0x12 (block devices); userfaultfd's; vhost's.
const IOCTL_TYPES: [u64; 5] = [KVM_TYPE, 0x54, 0x12, 0xaa, 0xaf];
const KVM_TYPE: u64 = 0xae;

/// Installs the filters of all threads. Needs no_new_privs.
///
/// # Errors
/// [`FilterError`]; the process must not run its guest then.
pub fn install() -> Result<(), FilterError> {
    install_for(false)
}

/// Like [`install`]. With `pins`, each thread may choose its own host CPUs.
pub(crate) fn install_for(pins: bool) -> Result<(), FilterError> {
    // Made once: threads of devices begin while a guest waits for them.
    let _ = OF_KINDS.set(Kind::ALL.into_iter().map(of_kind).collect::<Result<_, _>>()?);
    for program in programs(pins)? {
        apply_filter_all_threads(&program)?;
    }
    Ok(())
}

/// Leaves the calling thread, and those that it starts, no more than its kind needs. After [`install`]; ends the process if
/// it cannot.
pub fn confine(kind: Kind) {
    let Some(program) = OF_KINDS.get().and_then(|all| all.get(kind as usize)) else { return };
    if let Err(error) = apply_filter(program) {
        tracing::error!(%error, thread = std::thread::current().name(), "cannot confine a thread: \
            stopping the VM");
        std::process::abort();
    }
}

/// Ends the process at what the allowlist has for other kinds only.
fn of_kind(kind: Kind) -> Result<BpfProgram, FilterError> {
    let network: &[&[i64]] = match kind {
        Kind::Vcpu | Kind::Device => &[CONNECTING, ACCEPTING, MESSAGES],
        Kind::Outgoing => &[ACCEPTING],
        Kind::Incoming => &[CONNECTING],
        Kind::Helper => &[CONNECTING, ACCEPTING],
    };
    let mut rules: Rules = network.concat().into_iter().map(|call| (call, Vec::new())).collect();
    let request = |is, number| SeccompCondition::new(1, Dword, is, number);
    let forbidden = match kind.kvm_requests() {
        Some(needed) => {
            let others = needed.into_iter().map(|number| request(Ne, number));
            others.chain([request(MaskedEq(0xff00), KVM_TYPE << 8)]).collect::<Result<_, _>>()?
        }
        None => vec![request(Eq, KVM_RUN)?],
    };
    rules.insert(libc::SYS_ioctl, vec![SeccompRule::new(forbidden)?]);
    let (others, these) = (SeccompAction::Allow, SeccompAction::KillProcess);
    let filter = SeccompFilter::new(rules, others, these, TargetArch::x86_64)?;
    Ok(BpfProgram::try_from(filter)?)
}

fn programs(pins: bool) -> Result<Vec<BpfProgram>, FilterError> {
    let mut programs = Vec::new();
    for errno in [libc::ENOSYS, libc::EACCES] {
        let calls = REFUSED.iter().filter(|(_, answer)| *answer == errno);
        let mut rules: Rules = calls.map(|(call, _)| (*call, Vec::new())).collect();
        if let Some(refused) = rules.get_mut(&libc::SYS_sched_setaffinity).filter(|_| pins) {
            // Only for other threads then.
            refused.push(SeccompRule::new(vec![SeccompCondition::new(0, Dword, Ne, 0)?])?);
        }
        let answer = SeccompAction::Errno(errno.unsigned_abs());
        let filter = SeccompFilter::new(rules, SeccompAction::Allow, answer, TargetArch::x86_64)?;
        programs.push(BpfProgram::try_from(filter)?);
    }
    let filter = SeccompFilter::new(
        allowlist()?,
        SeccompAction::KillProcess,
        SeccompAction::Allow,
        TargetArch::x86_64,
    )?;
    programs.push(BpfProgram::try_from(filter)?);
    Ok(programs)
}

fn allowlist() -> Result<Rules, FilterError> {
    let mut rules: Rules = FREE.iter().map(|call| (*call, Vec::new())).collect();
    rules.extend(REFUSED.iter().map(|(call, _)| (*call, Vec::new())));
    let mut rule = |call: i64, conditions: Vec<SeccompCondition>| -> Result<(), FilterError> {
        rules.entry(call).or_default().push(SeccompRule::new(conditions)?);
        Ok(())
    };
    // Nothing becomes executable after the start.
    let no_exec = || SeccompCondition::new(2, Dword, MaskedEq(exec_bit()), 0);
    rule(libc::SYS_mmap, vec![no_exec()?])?;
    rule(libc::SYS_mprotect, vec![no_exec()?])?;
    // Threads, never processes.
    let thread = u64::from(libc::CLONE_THREAD.unsigned_abs());
    rule(libc::SYS_clone, vec![SeccompCondition::new(0, Qword, MaskedEq(thread), thread)?])?;
    // tokio's signal handling talks to itself.
    let unix = u64::from(libc::AF_UNIX.unsigned_abs());
    rule(libc::SYS_socketpair, vec![SeccompCondition::new(0, Dword, Eq, unix)?])?;
    for kind in IOCTL_TYPES {
        let condition = SeccompCondition::new(1, Dword, MaskedEq(0xff00), kind << 8)?;
        rule(libc::SYS_ioctl, vec![condition])?;
    }
    // Of VFIO and usbfs, only what a running device needs: no new DMA mapping, for example.
    for request in vmm_core::pc::vfio::IOCTLS.into_iter().chain(vmm_core::pc::usb::IOCTLS) {
        rule(libc::SYS_ioctl, vec![SeccompCondition::new(1, Dword, Eq, request)?])?;
    }
    // This number also maps memory for DMA, but only on a VFIO container, and none is open any more.
    let bus_reset = SeccompCondition::new(1, Dword, Eq, vmm_core::pc::vfio::BUS_RESET_IOCTL)?;
    rule(libc::SYS_ioctl, vec![bus_reset])?;
    // A thread may give up more.
    let add_filter = u64::from(libc::SECCOMP_SET_MODE_FILTER);
    rule(libc::SYS_seccomp, vec![SeccompCondition::new(0, Dword, Eq, add_filter)?])?;
    for option in [libc::PR_SET_NAME, libc::PR_SET_VMA, libc::PR_SET_NO_NEW_PRIVS] {
        let option = u64::from(option.unsigned_abs());
        rule(libc::SYS_prctl, vec![SeccompCondition::new(0, Dword, Eq, option)?])?;
    }
    // What an open descriptor is (an empty path), which glibc's fstat and std's metadata ask so.
    let empty_path = u64::from(libc::AT_EMPTY_PATH.unsigned_abs());
    let by_descriptor =
        |argument| SeccompCondition::new(argument, Dword, MaskedEq(empty_path), empty_path);
    rule(libc::SYS_newfstatat, vec![by_descriptor(3)?])?;
    rule(libc::SYS_statx, vec![by_descriptor(2)?])?;
    Ok(rules)
}

fn exec_bit() -> u64 {
    u64::from(libc::PROT_EXEC.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_filters_fit_the_kernel_and_leave_dangerous_calls_out() {
        assert!(programs(true).unwrap().iter().all(|program| program.len() < 4096));
        assert!(Kind::ALL.iter().all(|kind| of_kind(*kind).unwrap().len() < 100));
        let rules = allowlist().unwrap();
        let dangerous = [
            libc::SYS_execve,
            libc::SYS_execveat,
            libc::SYS_fork,
            libc::SYS_ptrace,
            libc::SYS_mount,
            libc::SYS_kill,
            libc::SYS_io_uring_setup,
            libc::SYS_io_uring_register,
            libc::SYS_socket,
            libc::SYS_bpf,
            libc::SYS_process_vm_writev,
            libc::SYS_setuid,
            libc::SYS_bind,
            libc::SYS_unshare,
        ];
        for call in dangerous {
            assert!(!rules.contains_key(&call), "system call {call} is allowed");
        }
    }
}
