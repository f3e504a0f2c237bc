//! Agents as plain processes on this machine's loopback address and its own `/dev/kvm`: the quick
//! lab, without power, watchdog or a network of its own.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use nix::sys::signal::Signal;

use super::assets::program;
use super::exec::{ExecError, Output};
use super::process::{Lifetime, ProcessId, spawn};

/// Said when such a lab is started.
pub const LIMITS: &str = "the nodes are plain processes with this machine's own /dev/kvm: \
    no power cut, no watchdog, no partitions here";

/// Starts a node's agent, without HTTPS.
///
/// # Errors
/// If it is not built or does not start.
pub fn start(
    folder: &Path,
    number: u32,
    api: SocketAddr,
    enrol: SocketAddr,
    lifetime: Lifetime,
    witness: bool,
) -> anyhow::Result<ProcessId> {
    start_with(folder, number, api, enrol, None, lifetime, witness)
}

/// As [`start`], with HTTPS at `web`.
pub(super) fn start_with(
    folder: &Path,
    number: u32,
    api: SocketAddr,
    enrol: SocketAddr,
    web: Option<SocketAddr>,
    lifetime: Lifetime,
    witness: bool,
) -> anyhow::Result<ProcessId> {
    let web = web.map_or_else(|| "off".to_owned(), |web| web.to_string());
    let own = folder.join(number.to_string());
    std::fs::create_dir_all(own.join("data"))?;
    std::fs::create_dir_all(own.join("run"))?;
    let path = |name: &str| toml::Value::String(own.join(name).to_string_lossy().into_owned());
    let uid_base = 900_000 + 1000 * number;
    let config = format!(
        "node_name = \"node{number}\"\nlisten = \"{api}\"\nenrol_listen = \"{enrol}\"\n\
         advertise = \"{api}\"\nenrol_advertise = \"{enrol}\"\nmigration_address = \"127.0.0.1\"\n\
         web_listen = \"{web}\"\ndata_dir = {}\nrun_dir = {}\nsocket = {}\nwatchdog = \"none\"\n\
         allow_ha_without_watchdog = true\nuid_base = {uid_base}\n[tree]\nmount = \"off\"\n",
        path("data"),
        path("run"),
        path("run/agent.sock"),
    );
    let file = own.join("node-agent.toml");
    std::fs::write(&file, config)?;
    let log = std::fs::File::create(own.join("agent.log"))?;
    let mut command = Command::new(program("node-agent")?);
    if witness {
        command.arg("--witness");
    }
    command.arg("--config").arg(file).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    let (_child, id) = spawn(&mut command, lifetime).context("the agent does not start")?;
    Ok(id)
}

/// Kills the VM processes of the lab in `folder`, which outlive their agents. End the agents first.
pub(super) fn end_vms(folder: &Path) -> anyhow::Result<()> {
    let folder = std::fs::canonicalize(folder)?;
    let is_ours = |process: &ProcessId| {
        let command = std::fs::read(format!("/proc/{}/cmdline", process.pid)).unwrap_or_default();
        let mut words = command.split(|byte| *byte == 0).map(OsStr::from_bytes).map(Path::new);
        words.next().is_some_and(|program| program.ends_with("holdfast-vm"))
            && words.next().is_some_and(|launch| launch.starts_with(&folder))
    };
    let vms: Vec<_> = std::fs::read_dir("/proc")?
        .filter_map(|entry| ProcessId::of(entry.ok()?.file_name().to_str()?.parse().ok()?))
        .filter(is_ours)
        .collect();
    // All at once, because KVM takes a while to destroy each.
    for vm in &vms {
        vm.signal(Signal::SIGKILL);
    }
    for vm in vms {
        ensure!(vm.kill_and_wait(), "the VM process {} does not end", vm.pid);
    }
    Ok(())
}

/// A command that finds `clusterctl` and this node's agent.
///
/// # Errors
/// If `clusterctl` is not built.
pub fn command(folder: &Path, number: u32, argv: &[&str]) -> anyhow::Result<Command> {
    let (name, arguments) = argv.split_first().context("no program was named")?;
    let ours = program("clusterctl")?;
    let folder_of_ours = ours.parent().map(PathBuf::from).unwrap_or_default();
    let path = std::env::var("PATH").unwrap_or_default();
    let mut command =
        Command::new(if *name == "clusterctl" { ours.as_os_str() } else { name.as_ref() });
    command
        .args(arguments)
        .env("PATH", format!("{}:{path}", folder_of_ours.display()))
        .env("HOLDFAST_SOCKET", folder.join(number.to_string()).join("run/agent.sock"));
    Ok(command)
}

/// Runs a command to its end.
///
/// # Errors
/// If it cannot be started.
pub fn run(folder: &Path, number: u32, argv: &[&str], stdin: &[u8]) -> Result<Output, ExecError> {
    let mut command =
        command(folder, number, argv).map_err(|error| ExecError::Refused(format!("{error:#}")))?;
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    if let Some(mut to) = child.stdin.take() {
        match to.write_all(stdin) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => return Err(error.into()),
            _ => {}
        }
    }
    let output = child.wait_with_output()?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(Output {
        code: output.status.code().unwrap_or(128),
        stdout: text(&output.stdout),
        stderr: text(&output.stderr),
    })
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::process::CommandExt;

    use super::*;

    #[test]
    fn only_the_vm_processes_of_one_lab_are_ended() {
        let labs = tempfile::tempdir().unwrap();
        let labs = labs.path().canonicalize().unwrap();
        let started = [("1", "/bin/holdfast-vm"), ("1", "less"), ("12", "/bin/holdfast-vm")];
        let started = started.map(|(lab, program)| {
            let launch = labs.join(lab).join("launch.json");
            std::fs::create_dir_all(labs.join(lab)).unwrap();
            std::fs::write(&launch, "echo; read line").unwrap();
            let mut command = Command::new("sh");
            command.arg0(program).arg(launch).stdin(Stdio::piped()).stdout(Stdio::piped());
            let (mut child, id) = spawn(&mut command, Lifetime::WithUs).unwrap();
            child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
            (child, id)
        });
        end_vms(&labs.join("1")).unwrap();
        assert_eq!(started.each_ref().map(|(_, id)| id.is_alive()), [false, true, true]);
    }
}
