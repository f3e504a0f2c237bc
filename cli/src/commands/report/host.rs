//! What the support bundle reads on the node that it is made on. None of it needs the agent.

use std::fs::OpenOptions;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::process::Stdio;

use nix::fcntl::OFlag;
use tokio::task::JoinSet;

use super::bundle::Bundle;
use super::filter;
use crate::args::Global;
use crate::connect::Target;
use crate::contexts::{self, Contexts};

const AGENT_CONFIG: &str = "/etc/holdfast/node-agent.toml";
/// Of each VM process's log.
const TAIL_BYTES: u64 = 32 << 10;

/// The kernel logs its command line below the priority `warning`.
const COMMANDS: [(&str, &str); 10] = [
    ("agent.log", "journalctl -q -o short-iso -u holdfast-node-agent -b 0 -n 10000"),
    ("agent-previous-boot.log", "journalctl -q -o short-iso -u holdfast-node-agent -b -1 -n 1000"),
    ("kernel.log", "journalctl -q -o short-iso -k -p warning -n 1000"),
    ("service.txt", "systemctl show holdfast-node-agent -p ActiveState,Result,NRestarts"),
    ("system.txt", "cat /etc/os-release /proc/version /proc/uptime /proc/loadavg /proc/meminfo"),
    ("packages.txt", "dpkg-query --show"),
    ("cpu.txt", "lscpu"),
    ("disk-space.txt", "df --human-readable /var/lib/holdfast /var/log /run"),
    ("addresses.txt", "ip -brief address"),
    ("routes.txt", "ip route"),
];

pub(super) async fn collect(bundle: &Bundle, global: &Global) {
    let known = contexts::folder().and_then(|folder| Contexts::load(&folder)).unwrap_or_default();
    let environment = |name: &str| std::env::var(name).ok();
    let Target::Socket(socket) = Target::choose(global, environment, known.current.as_deref())
    else {
        bundle
            .miss("host/", "a context is in use; for a node's logs, run the command on that node");
        return;
    };
    let mut commands = JoinSet::new();
    for (name, command) in COMMANDS {
        let (bundle, file) = (bundle.clone(), format!("host/{name}"));
        commands.spawn(async move {
            if let Some(output) = bundle.attempt(&file, run(command)).await {
                bundle.add(&file, filter::log(&output));
            }
        });
    }
    if let Some(text) = bundle.attempt("host/node-agent.json", agent_config()).await {
        bundle.add("host/node-agent.json", text);
    }
    // The socket is in the agent's run directory, unless it is configured elsewhere.
    let (own, directory) = (bundle.clone(), socket.with_file_name("vms"));
    let logs = tokio::task::spawn_blocking(move || process_logs(&own, &directory));
    bundle.attempt("host/vms/", async { logs.await.map_err(|error| error.to_string())? }).await;
    commands.join_all().await;
}

async fn run(line: &str) -> Result<String, String> {
    let (program, arguments) = line.split_once(' ').unwrap_or((line, ""));
    let mut command = tokio::process::Command::new(program);
    command.args(arguments.split_whitespace()).stdin(Stdio::null()).kill_on_drop(true);
    let ended = command.output().await.map_err(|error| format!("cannot run {program}: {error}"))?;
    if ended.stdout.is_empty() {
        let stderr = String::from_utf8_lossy(&ended.stderr);
        let first = stderr.lines().next().unwrap_or_default();
        return Err(format!("{program} printed nothing. {first}"));
    }
    Ok(String::from_utf8_lossy(&ended.stdout).into_owned())
}

async fn agent_config() -> Result<String, String> {
    let text = tokio::fs::read_to_string(AGENT_CONFIG).await;
    let text = text.map_err(|error| format!("{AGENT_CONFIG}: {error}"))?;
    let table = text.parse::<toml::Table>().map_err(|_| format!("{AGENT_CONFIG} is not TOML"))?;
    Ok(filter::answer(&table))
}

fn process_logs(bundle: &Bundle, directory: &Path) -> Result<(), String> {
    let entries = directory.read_dir().map_err(|error| format!("{}: {error}", directory.display()));
    for entry in entries?.flatten() {
        let file = format!("host/vms/{}.log", entry.file_name().to_string_lossy());
        let path = entry.path().join("process.log");
        match tail(&path) {
            Ok(text) => bundle.add(&file, filter::log(&text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => bundle.miss(&file, &error.to_string()),
        }
    }
    Ok(())
}

/// The last whole lines of a file. A VM process must not be able to link its log to a key.
fn tail(path: &Path) -> io::Result<String> {
    let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK;
    let mut file = OpenOptions::new().read(true).custom_flags(flags.bits()).open(path)?;
    let start = file.metadata()?.len().saturating_sub(TAIL_BYTES);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    // The filter cannot judge the end of a line without its start.
    let whole = if start == 0 { &text[..] } else { text.split_once('\n').unwrap_or_default().1 };
    Ok(whole.to_owned())
}
