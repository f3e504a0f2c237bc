//! The confinement of swtpm, which parses what the guest sends: the VM's user, an empty network,
//! no new privileges and, with Landlock, no files but the system's programs and libraries. It shares
//! the VM's cgroup and mount namespace, and installs a seccomp filter of its own.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

use landlock::{
    ABI, Access, AccessFs, Ruleset, RulesetAttr, RulesetCreatedAttr, RulesetError,
    path_beneath_rules,
};
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl::{set_no_new_privs, set_pdeathsig};
use nix::sys::resource::{Resource, setrlimit};
use nix::sys::signal::Signal;
use nix::unistd::{Gid, Uid, geteuid, setgroups, setresgid, setresuid};

const READABLE: [&str; 4] = ["/usr", "/lib", "/lib64", "/etc/ld.so.cache"];

/// Confines the program that `command` starts. The calling process must have one thread.
pub(crate) fn confine(command: &mut Command, uid: Option<u32>) {
    // SAFETY: no other thread can hold a lock at the fork, so the child may allocate.
    unsafe { command.pre_exec(move || enter(uid)) };
}

fn enter(uid: Option<u32>) -> io::Result<()> {
    // A core dump would hold the TPM's secrets.
    setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
    if geteuid().is_root() {
        // A container may forbid it, as it does for the VM's process, which logs that.
        let _ = unshare(CloneFlags::CLONE_NEWNET);
        if let Some(uid) = uid {
            let (gid, uid) = (Gid::from_raw(uid), Uid::from_raw(uid));
            setgroups(&[])?;
            setresgid(gid, gid, gid)?;
            setresuid(uid, uid, uid)?;
        }
    }
    // After the change of user, which clears it.
    set_pdeathsig(Signal::SIGKILL)?;
    set_no_new_privs()?;
    close_files().map_err(io::Error::other)
}

fn close_files() -> Result<(), RulesetError> {
    let ruleset = Ruleset::default().handle_access(AccessFs::from_all(ABI::V5))?.create()?;
    let readable = path_beneath_rules(READABLE, AccessFs::from_read(ABI::V5));
    ruleset.add_rules(readable)?.restrict_self().map(drop)
}
