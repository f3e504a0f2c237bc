//! `vm refresh`, and what an agent's crash or the new process's death leaves of it.

use std::fs;
use std::path::{Path, PathBuf};

use iced_x86::IcedError;
use iced_x86::code_asm::{CodeAssembler, al, ax, bx, di, dx, eax, si, word_ptr};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::machines::Machines;
use super::rig::{ran, wait};

/// Prints `B` when it boots, and then newlines for as long as a counter in its memory equals one in
/// a register.
fn firmware() -> Result<Vec<u8>, IcedError> {
    let mut a = CodeAssembler::new(16)?;
    let (mut print, mut count) = (a.create_label(), a.create_label());
    a.mov(di, 0x500)?;
    a.mov(word_ptr(di), bx)?;
    a.mov(al, i32::from(b'B'))?;
    a.set_label(&mut print)?;
    a.mov(dx, 0x3f8)?;
    a.out(dx, al)?;
    a.set_label(&mut count)?;
    a.cmp(word_ptr(di), bx)?;
    a.jne(count)?;
    a.inc(bx)?;
    a.mov(word_ptr(di), bx)?;
    a.rdtsc()?;
    a.shr(eax, 24)?;
    a.cmp(ax, si)?;
    a.je(count)?;
    a.mov(si, ax)?;
    a.mov(al, i32::from(b'\n'))?;
    a.jmp(print)?;
    let (code, mut image) = (a.assemble(0xff80)?, vec![0_u8; 128 << 10]);
    image[0x1_ff80..][..code.len()].copy_from_slice(&code);
    // The reset vector jumps back to it.
    image[0x1_fff0..][..2].copy_from_slice(&[0xeb, 0x8e]);
    Ok(image)
}

/// Starts `web` on `n2`, with a NIC and a disk in this pool.
fn start_web(machines: &Machines, pool: &str, ha: bool) -> Pid {
    machines.node("n1").write("counts.bin", &firmware().unwrap());
    machines.ctl("image import counts.bin --pool shared --kind firmware").good();
    machines.ctl("network create lan --bridge br0 --uplink eth1").good();
    let document = format!(
        "name = 'web'\nmemory = '64MiB'\nha.enabled = {ha}\nboot.firmware = 'shared/counts.bin'\n\
         disks = [{{ image = '{pool}/web.raw', size = '2MiB' }}]\nnics = [{{ network = 'lan' }}]\n"
    );
    machines.node("n1").write("vm.toml", document.as_bytes());
    machines.ctl("vm create vm.toml --node n2 --start").good();
    only_process(machines)
}

/// The processes whose root is, or was until its deletion, in the spare directory.
fn spares(machines: &Machines) -> Vec<Pid> {
    let spare = |entry: fs::DirEntry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?);
        let root = fs::read_link(entry.path().join("root")).ok()?;
        root.starts_with(machines.node("n2").path("run/alt")).then_some(pid)
    };
    fs::read_dir("/proc").unwrap().flatten().filter_map(spare).collect()
}

/// Waits until one process is left, in which the guest runs without having booted again.
fn only_process(machines: &Machines) -> Pid {
    wait("the spare process is gone", || spares(machines).is_empty());
    machines.wait_runs("web", |node| node == "n2");
    let console =
        || fs::read_to_string(machines.node("n2").path("run/vms/web/console.log")).unwrap();
    let before = console().len();
    wait("the guest counts", || console().len() > before + 2);
    assert_eq!(console().trim_end(), "B");
    machines.processes("web")[0].1
}

/// The locks that a process holds, as their kinds and ranges. They encode the generation.
fn locks(process: Pid) -> Vec<String> {
    let files = fs::read_dir(format!("/proc/{process}/fdinfo")).unwrap().flatten();
    let text: String = files.filter_map(|file| fs::read_to_string(file.path()).ok()).collect();
    text.lines().filter_map(|line| Some(line.split_once("OFDLCK")?.1.to_owned())).collect()
}

#[test]
fn a_refresh_replaces_the_process_of_an_ha_vm() {
    let Some(machines) = Machines::up() else { return };
    let mut process = start_web(&machines, "shared", true);
    let held = locks(process);
    assert!(!held.is_empty());
    assert!(machines.ctl("vm refresh --all").good().contains("skipped"));
    for _ in 0..2 {
        machines.ctl("vm refresh web").good();
        let old = std::mem::replace(&mut process, only_process(&machines));
        assert_ne!(old, process);
        assert_eq!(locks(process), held);
    }
    machines.ctl("vm pause web").good();
    machines.ctl("vm refresh web").refused(4, &["is paused", "resume it"]);
    machines.ctl("vm resume web").good();
    machines.ctl("vm migrate web n3").good();
    machines.ctl("vm refresh web").good();
    machines.ctl("vm stop web").good();
    machines.ctl("vm refresh web").refused(4, &["not running"]);
}

/// Returns a file that exists until the agent reaches the point.
fn crash_at(machines: &Machines, point: &str) -> PathBuf {
    let file = machines.path_on("n2", Path::new("/run/crash"));
    fs::write(&file, point).unwrap();
    file
}

#[test]
fn an_interrupted_refresh_leaves_one_process_with_the_guest() {
    let Some(machines) = Machines::with_crash_points() else { return };
    machines.ctl("storage create own --kind local-dir --path /run/own --create").good();
    let mut process = start_web(&machines, "own", false);
    let agent = Machines::agent_of(process);
    for point in ["begin stop", "commit stop"] {
        crash_at(&machines, point);
        let mut command = machines.node("n2").command();
        let refresh = std::thread::spawn(move || ran(command.args(["vm", "refresh", "web"])));
        let state = |pid: Pid| fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        wait("the agent has stopped", || state(agent).contains("(stopped)"));
        let new = spares(&machines)[0];
        kill(new, Signal::SIGKILL).unwrap();
        wait("it has ended", || {
            ["(zombie)", "Threads:\t1\n"].iter().all(|it| state(new).contains(it))
        });
        kill(agent, Signal::SIGCONT).unwrap();
        let said = refresh.join().unwrap();
        assert!(said.stderr.contains("was not replaced"), "{point}: {said:?}");
        assert_eq!(only_process(&machines), process, "{point}");
    }
    for (point, is_replaced) in
        [("begin", false), ("commit", false), ("committed", true), ("finish", true)]
    {
        let file = crash_at(&machines, point);
        // The agent may still be starting after the previous crash.
        wait(point, || {
            machines.node("n2").ctl(&["vm", "refresh", "web"]);
            !file.exists()
        });
        let old = std::mem::replace(&mut process, only_process(&machines));
        assert_eq!(old != process, is_replaced, "{point}");
    }
}
