//! A rolling upgrade from the programs of release 0.2.0, which `deploy/release` builds once.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::{Level, MachineType, VmSpec};
use serde_json::Value;
use tests::lab::assets::program;

use super::machines::Machines;
use super::rig::{ran, wait};

const OLD: &str = "0.2.0";
const NEW: &str = env!("CARGO_PKG_VERSION");

fn children(parent: Pid) -> Vec<Pid> {
    let child = |entry: fs::DirEntry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?);
        let status = fs::read_to_string(entry.path().join("status")).ok()?;
        status.contains(&format!("\nPPid:\t{parent}\n")).then_some(pid)
    };
    fs::read_dir("/proc").unwrap().flatten().filter_map(child).collect()
}

/// Ends a machine's agent. The next one is of this version.
fn restart(machines: &Machines, node: &str, version: &str) {
    let node = machines.node(node);
    node.write("upgraded", if version == NEW { b"yes" } else { b"" });
    let is_agent = |pid: &Pid| {
        fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|it| it.ends_with("node-agent"))
    };
    let agent = children(children(node.pid())[0]).into_iter().find(is_agent);
    kill(agent.unwrap(), Signal::SIGTERM).unwrap();
}

fn install(machines: &Machines, node: &str, version: &str) {
    let before = machines.processes("web");
    restart(machines, node, version);
    wait("the node runs that version", || {
        let status = machines.ctl("cluster upgrade status").stdout;
        status
            .lines()
            .any(|line| line.starts_with(node) && line.contains(version) && line.contains("online"))
    });
    machines.wait_online();
    assert_eq!(machines.processes("web"), before);
}

fn migrate(machines: &Machines, target: &str) {
    machines.ctl(&format!("vm migrate web {target}")).good();
    machines.wait_runs("web", |node| node == target);
}

fn stored_machine(machines: &Machines, vm: &str) -> Option<MachineType> {
    VmSpec::parse(&machines.node("n1").get(&format!("vms/{vm}"))).unwrap().get().machine
}

/// The machine type of a new Q35 VM.
fn create(machines: &Machines, vm: &str) -> Option<MachineType> {
    let document = format!(
        "name = '{vm}'\nmachine = 'q35'\nmemory = '64MiB'\nboot.firmware = 'shared/idle.bin'\n"
    );
    machines.node("n1").write("vm.toml", document.as_bytes());
    machines.ctl("vm create vm.toml").good();
    stored_machine(machines, vm)
}

/// Checks which program runs `web`, and the machine type in its document and in its process's launch file.
#[track_caller]
fn assert_runs(machines: &Machines, program: &Path, machine: MachineType) {
    machines.wait_runs("web", |_| true);
    let (node, pid) = machines.processes("web")[0];
    let running = fs::metadata(format!("/proc/{pid}/exe")).unwrap();
    assert_eq!(running.ino(), program.metadata().unwrap().ino(), "{}", program.display());
    assert_eq!(stored_machine(machines, "web"), Some(machine));
    let launch = fs::read(machines.node(node).path("run/vms/web/launch.json")).unwrap();
    let launch: Value = serde_json::from_slice(&launch).unwrap();
    assert_eq!(launch["launch"]["spec"]["machine"], machine.word());
}

#[test]
fn a_cluster_at_level_1_rolls_forward_and_back_under_a_running_vm() {
    let mut build = Command::new(tests::lab::assets::repository().join("deploy/release"));
    let release = ran(build.arg("8b4ac98").stderr(Stdio::inherit())).good();
    let agent = format!("{}/bin/node-agent", release.trim_end());
    let Some(machines) = Machines::with_old_agents(agent) else { return };
    let old_vmm = Path::new(release.trim_end()).join("bin/holdfast-vm");
    let new_vmm = program("holdfast-vm").unwrap();
    let document = "name = 'web'\nmachine = 'q35'\nmemory = '64MiB'\nha.enabled = true\n\
        boot.firmware = 'shared/idle.bin'\n\
        disks = [{ image = 'shared/a.raw', size = '2MiB' },\n\
                 { image = 'shared/b.raw', size = '2MiB', bus = 'sata' },\n\
                 { image = 'shared/c.raw', size = '2MiB', bus = 'scsi' }]\n";
    machines.node("n1").write("vm.toml", document.as_bytes());
    machines.ctl("vm create vm.toml --node n1 --start").good();

    install(&machines, "n1", NEW);
    machines.ctl("vm snapshot create web old-process --memory").good();
    machines.ctl("cluster upgrade finish").refused(4, &["n2, n3"]);
    let new_key = "vm set web disks[1].backup=false";
    // The leader checks VM documents.
    wait("n2 leads", || machines.ctl("cluster transfer-leader n2").exit == Some(0));
    machines.ctl(new_key).refused(2, &["unknown key `backup`"]);
    wait("n1 leads", || machines.ctl("cluster transfer-leader n1").exit == Some(0));
    machines.ctl(new_key).refused(4, &["feature level 2", "n2, n3"]);
    migrate(&machines, "n2");
    assert_runs(&machines, &old_vmm, MachineType::Q35V1);
    migrate(&machines, "n1");
    assert_runs(&machines, &new_vmm, MachineType::Q35V1);
    machines.ctl("vm snapshot create web new-process --memory").good();

    install(&machines, "n1", OLD);
    migrate(&machines, "n3");
    assert_runs(&machines, &old_vmm, MachineType::Q35V1);
    let resume = |snapshot: &str| {
        for line in ["vm stop web", &format!("vm snapshot restore web {snapshot}"), "vm start web"]
        {
            machines.ctl(line).good();
        }
    };
    resume("new-process");

    for node in ["n3", "n2", "n1"] {
        install(&machines, node, NEW);
    }
    assert!(machines.vm("web").old_vmm);
    let generation = machines.vm("web").generation;
    machines.ctl("vm refresh web").good();
    let refreshed = machines.vm("web");
    assert_eq!((refreshed.old_vmm, refreshed.generation), (false, generation));
    assert_runs(&machines, &new_vmm, MachineType::Q35V1);
    assert_eq!(create(&machines, "early"), Some(MachineType::Q35V1));
    machines.ctl("vm set early --machine q35-2").refused(4, &["feature level 2"]);
    let finished = machines.ctl("cluster upgrade finish").good();
    assert!(finished.contains(&format!("from 1 to {}", Level::MAX)), "{finished}");
    assert_runs(&machines, &new_vmm, MachineType::Q35V1);
    resume("old-process");
    assert_runs(&machines, &new_vmm, MachineType::Q35V1);
    assert_eq!(create(&machines, "late"), Some(MachineType::Q35V2));
    machines.ctl("vm stop web").good();
    machines.ctl(new_key).good();
    machines.ctl("vm start web").good();
    assert_runs(&machines, &new_vmm, MachineType::Q35V1);
    for line in ["vm stop web", "vm set web --machine q35-2", "vm start web"] {
        machines.ctl(line).good();
    }
    assert_runs(&machines, &new_vmm, MachineType::Q35V2);
    machines.ctl("vm stop web").good();
    machines.ctl("cluster verify").good();

    restart(&machines, "n2", OLD);
    wait("the old agent refuses the level", || {
        let log = fs::read_to_string(machines.node("n2").path("log")).unwrap();
        log.contains("supports only levels up to 1")
    });
}
