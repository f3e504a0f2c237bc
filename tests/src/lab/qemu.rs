//! A node's QEMU: which one it is, its command line and its power button.

use std::fs::OpenOptions;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context, ensure};

use super::assets::BootFiles;
use super::disks;
use super::host::Accel;
use super::process::{Lifetime, ProcessId, spawn};
use super::state::{NodeState, State};

/// Size of a node's data disk, bytes; the file is sparse.
const DATA_SIZE: u64 = 4 << 30;
/// The largest packet on the lab's network, bytes; the nodes take it over from their NIC.
pub(super) const MTU: u32 = 9000;

static PATCHED: OnceLock<PathBuf> = OnceLock::new();

/// Makes this process's labs use the QEMU of `deploy/qemu-patched`. Returns whether
/// `HOLDFAST_PATCHED_QEMU` names it.
#[must_use]
pub fn use_patched() -> bool {
    let found = std::env::var_os("HOLDFAST_PATCHED_QEMU").filter(|value| !value.is_empty());
    found.map(|path| PATCHED.get_or_init(|| path.into())).is_some()
}

/// The program that nodes run in: what `deploy/qemu` has found, or else the installed one.
#[must_use]
pub fn program() -> PathBuf {
    if let Some(patched) = PATCHED.get() {
        return patched.clone();
    }
    let found = std::env::var_os("HOLDFAST_QEMU").filter(|value| !value.is_empty());
    found.map_or_else(|| "qemu-system-x86_64".into(), PathBuf::from)
}

/// Makes a node's folder and its data disk, if they are not there.
///
/// # Errors
/// If the disk cannot be made.
pub fn prepare(folder: &Path, number: u32) -> anyhow::Result<()> {
    let own = folder.join(number.to_string());
    std::fs::create_dir_all(&own)?;
    let disk = own.join("data.raw");
    if disk.exists() {
        return Ok(());
    }
    let new = own.join("data.new");
    OpenOptions::new().write(true).create(true).truncate(true).open(&new)?.set_len(DATA_SIZE)?;
    let path = std::env::var("PATH").unwrap_or_default();
    let status = Command::new("mke2fs")
        .env("PATH", format!("{path}:/usr/sbin:/sbin"))
        .args(["-q", "-t", "ext4", "-E", "lazy_itable_init=1,lazy_journal_init=1,nodiscard", "-F"])
        .arg(&new)
        .status();
    ensure!(status.context("mke2fs is missing: run deploy/setup")?.success(), "mke2fs failed");
    std::fs::rename(new, disk)?;
    Ok(())
}

/// The node's address in the lab's network.
#[must_use]
pub fn address(number: u32) -> String {
    format!("10.77.0.{number}")
}

/// The MAC address of a machine's NIC on the lab's network.
pub(super) fn lan_mac(number: u32) -> String {
    format!("52:54:00:77:01:{number:02x}")
}

/// A Debian machine does not see the hypervisor, unless it is listed as virtual.
fn cpu_arguments(state: &State, number: u32) -> Vec<String> {
    let mut arguments: Vec<String> =
        Accel::detect().arguments().iter().map(|word| (*word).to_owned()).collect();
    if state.debian.as_ref().is_some_and(|debian| !debian.virtual_nodes.contains(&number))
        && let Some(model) = arguments.iter_mut().skip_while(|word| *word != "-cpu").nth(1)
    {
        model.push_str(",-hypervisor");
    }
    if let Some(emulator) = arguments.iter_mut().find(|word| word.starts_with("tcg,")) {
        *emulator = format!("{emulator},tb-size={}", translation_cache_mib());
    }
    arguments
}

/// When this cache is full, QEMU translates all code again, and the node stalls for seconds. A Debian node that migrates
/// guests fills 256 MiB in about a minute. Only the used part takes memory.
fn translation_cache_mib() -> u64 {
    let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total_kib = meminfo.split_whitespace().nth(1).and_then(|kib| kib.parse::<u64>().ok());
    (total_kib.unwrap_or(0) / 1024 / 16).clamp(256, 2000)
}

/// The kernel command line, the log port and the disk, which differ between light and Debian machines.
fn system_arguments(state: &State, number: u32) -> [String; 6] {
    let (options, log, disk) = if state.debian.is_some() {
        // The timer check fails on a busy host, and a kernel skips it only if it sees a hypervisor.
        // Self-tests, tracing and unused security modules cost an emulated CPU much time.
        let options =
            "net.ifnames=0 no_timer_check tsc=reliable cryptomgr.notests systemd.show_status=0 \
             lsm=landlock,yama,apparmor audit=0 init_on_alloc=0 \
             initcall_blacklist=ftrace_check_for_weak_functions,tracer_init_tracefs,trace_eval_init"
                .to_owned();
        (options, "virtconsole", "file=root.qcow2,format=qcow2")
    } else {
        let (address, agent) = (address(number), u8::from(state.agent));
        let options = format!("hf.node={number} hf.address={address}/24 hf.agent={agent}");
        (options, "virtserialport", "file=data.raw,format=raw")
    };
    // The host's page cache survives a kill of QEMU, as a disk survives a power cut; what the
    // node had not yet written is lost, as there.
    let disk = match state.has_volatile_disk(number) {
        true => disks::DRIVE.to_owned(),
        false => format!("{disk},cache=unsafe"),
    };
    let iommu = if state.pc { " intel_iommu=on iommu=pt" } else { "" };
    [
        "-append".to_owned(),
        format!(
            "console=ttyS0 quiet panic=-1 mitigations=off nokaslr random.trust_cpu=on {options}{iommu}"
        ),
        "-device".to_owned(),
        format!("{log},chardev=agent,name=agent-log"),
        "-drive".to_owned(),
        format!("{disk},if=none,id=data"),
    ]
}

/// Powers a node on.
///
/// # Errors
/// If QEMU does not start.
pub fn power_on(
    folder: &Path,
    state: &State,
    node: &NodeState,
    boot: &BootFiles,
    lifetime: Lifetime,
) -> anyhow::Result<(Child, ProcessId)> {
    let number = node.number;
    let own = folder.join(number.to_string());
    // A socket of a former life would make QEMU's own fail.
    let _ = std::fs::remove_file(own.join("qmp.sock"));
    let log = |name: &str| OpenOptions::new().append(true).create(true).open(own.join(name));
    writeln!(log("console.log")?, "--- power on")?;
    writeln!(log("agent.log")?, "--- power on")?;
    let watchdog: &[&str] =
        if node.softdog { &[] } else { &["-device", "i6300esb", "-action", "watchdog=reset"] };
    let input = match state.has_volatile_disk(number) {
        true => disks::serve(&own.join("data.raw"), log("qemu.log")?)?,
        false => Stdio::null(),
    };
    // From deploy/node/pc. An IOMMU must precede the other devices.
    let hardware = std::fs::read_to_string(own.join("qemu.args")).unwrap_or_default();
    let mut command = Command::new(&state.qemu);
    command
        .current_dir(&own)
        // Huge pages for the table of translated blocks, in which an emulated node spends a sixth of its time.
        .env("GLIBC_TUNABLES", "glibc.malloc.hugetlb=1")
        // What the process is called, too, whatever has started the program.
        .args(["-name", &format!("node{number},process=qemu-node{number}")])
        .args(["-nodefaults", "-display", "none"])
        .args(hardware.split_whitespace())
        .args(cpu_arguments(state, number))
        .args(["-smp", &state.cpus.to_string(), "-m", &state.memory_mib.to_string()])
        .arg("-kernel")
        .arg(&boot.kernel)
        .arg("-initrd")
        .arg(&boot.initrd)
        .args([
            "-chardev",
            "file,id=console,path=console.log,append=on",
            "-serial",
            "chardev:console",
        ])
        .args(["-qmp", "unix:qmp.sock,server=on,wait=off"])
        .args(watchdog)
        // Whether it was the watchdog or the CPU itself (a triple fault), should the node restart.
        .args(["-d", "cpu_reset", "-D", "resets.log"])
        .args(["-device", "virtio-rng-pci"])
        .args([
            "-device",
            "virtio-serial-pci",
            "-chardev",
            "file,id=agent,path=agent.log,append=on",
        ])
        .args(system_arguments(state, number))
        .args(["-device", "virtio-blk-pci,drive=data"])
        .args(["-fsdev", "local,id=shared,path=../shared,security_model=none,multidevs=remap"])
        .args(["-device", "virtio-9p-pci,fsdev=shared,mount_tag=shared"])
        .args(["-fsdev", "local,id=programs,path=../programs,security_model=none,readonly=on"])
        .args(["-device", "virtio-9p-pci,fsdev=programs,mount_tag=programs"])
        .args([
            "-netdev",
            &format!("stream,id=lan,addr.type=unix,addr.path=../switch/{number}.sock"),
        ])
        // Jumbo frames: an emulated node's time goes with frames more than with bytes.
        .args([
            "-device",
            &format!("virtio-net-pci,netdev=lan,mac={},host_mtu={MTU}", lan_mac(number)),
        ])
        .args([
            "-netdev",
            &format!(
                "user,id=host,restrict=on,hostfwd=tcp:{}-:{},hostfwd=tcp:{}-:7400{}",
                node.exec,
                super::exec::PORT,
                node.api,
                node.web.map(|web| format!(",hostfwd=tcp:{web}-:8006")).unwrap_or_default()
            ),
        ])
        .args(["-device", &format!("virtio-net-pci,netdev=host,mac=52:54:00:77:02:{number:02x}")])
        .stdin(input)
        .stdout(log("qemu.log")?)
        .stderr(log("qemu.log")?);
    if let Some(slowdown) = state.slowdown {
        slowdown.apply(&mut command);
    }
    let started = spawn(&mut command, lifetime);
    started.with_context(|| format!("{} does not start: run deploy/qemu", state.qemu.display()))
}

/// Sends a command with its arguments to QEMU's monitor: `system_reset`, `stop`, `cont`, `quit`…
///
/// # Errors
/// If QEMU is gone, hangs or refuses.
pub fn monitor(
    folder: &Path,
    number: u32,
    command: &str,
    arguments: &serde_json::Value,
) -> anyhow::Result<()> {
    let socket = folder.join(number.to_string()).join("qmp.sock");
    let mut stream = UnixStream::connect(&socket)
        .with_context(|| format!("node {number}'s QEMU does not answer: is it powered on?"))?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    let mut lines = BufReader::new(stream.try_clone()?).lines();
    lines.next().context("QEMU says nothing")??; // its greeting
    let none = serde_json::json!({});
    for (command, arguments) in [("qmp_capabilities", &none), (command, arguments)] {
        let request = serde_json::json!({ "execute": command, "arguments": arguments });
        writeln!(stream, "{request}")?;
        loop {
            let line = lines.next().context("QEMU closed its monitor")??;
            let answer: serde_json::Value = serde_json::from_str(&line)?;
            if let Some(error) = answer.get("error") {
                anyhow::bail!("QEMU refused {command}: {error}");
            }
            if answer.get("return").is_some() {
                break; // what comes without it is an event
            }
        }
    }
    Ok(())
}
