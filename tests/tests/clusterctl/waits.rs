//! Starts that have to wait, for a disk lock, a pool or KVM: they say why, never end in `error`, and go on by themselves.

use std::fs::{self, File};
use std::os::fd::{AsRawFd, FromRawFd};
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::unistd::Pid;
use vmm_core::virtio::Image;

use super::machines::Machines;
use super::rig::wait;

const DISK: &str = "[[disks]]\nimage = \"shared/web.raw\"\nsize = \"1MiB\"\n";

fn pool(machines: &Machines) -> PathBuf {
    machines.node("n1").path("shared")
}

/// Takes a copy of a process's writable descriptor of the disk. Its lock then outlives the process, as on an NFS server.
fn keep_lock(process: Pid, disk: &Path) -> File {
    let entries = fs::read_dir(format!("/proc/{process}/fd")).unwrap().flatten();
    let mut numbers = entries
        .filter(|entry| {
            fs::read_link(entry.path()).is_ok_and(|it| it.file_name() == disk.file_name())
        })
        .map(|entry| entry.file_name().to_str().unwrap().parse::<i32>().unwrap());
    let info =
        |number: &i32| fs::read_to_string(format!("/proc/{process}/fdinfo/{number}")).unwrap();
    let number = numbers.find(|number| info(number).contains("OFDLCK")).unwrap();
    let owned = |fd: libc::c_long| {
        assert!(fd >= 0, "{}", std::io::Error::last_os_error());
        // SAFETY: the system call has just made this descriptor.
        unsafe { File::from_raw_fd(fd.try_into().unwrap()) }
    };
    // SAFETY: it takes numbers only.
    let handle = owned(unsafe { libc::syscall(libc::SYS_pidfd_open, process.as_raw(), 0) });
    // SAFETY: it takes numbers only.
    owned(unsafe { libc::syscall(libc::SYS_pidfd_getfd, handle.as_raw_fd(), number, 0) })
}

fn wait_until_it_waits(machines: &Machines, vm: &str, words: &str) {
    wait(&format!("{vm} waits for: {words}"), || {
        let shown = machines.vm(vm);
        assert_ne!(shown.phase, "error", "{shown:?}");
        shown.phase == "starting" && shown.message.contains(words)
    });
    assert_eq!(machines.processes(vm), []);
}

#[test]
fn the_lock_of_a_node_without_a_watchdog_is_passed_only_when_it_is_confirmed_off() {
    let Some(mut machines) = Machines::up() else { return };
    machines.start("web", "n3", DISK);
    let _lock = keep_lock(machines.processes("web")[0].1, &pool(&machines).join("web.raw"));
    machines.cut_power("n3");
    wait_until_it_waits(&machines, "web", "node fence n3");
    let degraded = machines.ha().degraded;
    assert!(degraded.iter().any(|line| line.starts_with("web is waiting")), "{degraded:?}");

    machines.ctl("node fence n3 --yes-it-is-off").good();
    let first = machines.wait_runs("web", |node| node != "n3");
    // The stale lock is still there, and must not stop a migration or a later start.
    let other = if first == "n1" { "n2" } else { "n1" };
    machines.ctl(&format!("vm migrate web {other}")).good();
    machines.wait_runs("web", |node| node == other);
    machines.ctl("vm stop web").good();
    machines.ctl("vm start web").good();
    assert!(!machines.events("web").contains("failed"), "{}", machines.events("web"));
}

#[test]
fn another_programs_lock_is_waited_for_whatever_is_fenced() {
    let Some(mut machines) = Machines::up() else { return };
    machines.start("web", "n3", DISK);
    let other = Image::open(&pool(&machines).join("web.raw"), false).unwrap();
    machines.cut_power("n3");
    wait("the lock is free", || other.lock().is_ok());
    wait_until_it_waits(&machines, "web", "another program");
    machines.ctl("node fence n3 --yes-it-is-off").good();
    machines.ctl("vm stop web").good();
    machines
        .ctl("vm start web")
        .refused(1, &["is locked by another program", "starts automatically"]);
    drop(other);
    machines.wait_runs("web", |node| node != "n3");
}

#[test]
fn a_vm_without_ha_returns_after_a_power_cut_when_its_pool_and_kvm_do() {
    let Some(mut machines) = Machines::up() else { return };
    machines.start("web", "n3", DISK);
    machines.ctl("vm set web ha.enabled=false").good();
    let (pool, away) = (pool(&machines), machines.node("n1").path("away"));
    machines.cut_power("n3");
    fs::rename(&pool, &away).unwrap();
    machines.wait_state("n3", "fenced");
    machines.power_on("n3");
    wait_until_it_waits(&machines, "web", "pool `shared`");

    let on_n3 = |line: &str| {
        // That process is the machine's parent, outside its PID namespace; `umount` needs /proc/self.
        let namespaces = format!("/proc/{}/ns", machines.node("n3").pid());
        let mut command = Command::new("nsenter");
        command.arg(format!("--mount={namespaces}/mnt"));
        command.arg(format!("--pid={namespaces}/pid_for_children"));
        assert!(command.args(line.split(' ')).status().unwrap().success(), "{line}");
    };
    on_n3("mount --bind /dev/null /dev/kvm");
    fs::rename(&away, &pool).unwrap();
    wait_until_it_waits(&machines, "web", "no usable KVM");
    wait("the cluster knows", || {
        machines.ha().degraded.iter().any(|it| it.contains("n3 has no usable KVM"))
    });
    machines.create("stopped", "n3", "64MiB", "");
    // The pool was away on every node, and each notices its return at its next probe.
    wait("the other nodes could run it", || {
        machines.ctl("ha explain stopped").good().matches("eligible").count() == 2
    });
    machines.ctl("vm start stopped").good();
    machines.wait_runs("stopped", |node| node != "n3");
    machines.ctl("vm migrate stopped n3 --dry-run").refused(4, &["no usable KVM"]);

    on_n3("umount /dev/kvm");
    machines.wait_runs("web", |node| node == "n3");
}
