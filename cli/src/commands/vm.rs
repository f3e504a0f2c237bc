//! `clusterctl vm`: virtual machines.

mod connect;
mod snapshot;
mod ssh;

use std::io::Read;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use proto::v1;
use proto::v1::storage_client::StorageClient;
use proto::v1::vms_client::VmsClient;
use serde::{Deserialize, Serialize};
use tonic::transport::Channel;

use crate::commands::{config, console};
use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::output::{self, or_dash, yes};
use crate::wait::OnInterrupt;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Make a VM from a document
    #[command(
        after_help = "Examples:\n  clusterctl vm create web.toml --start\n  clusterctl vm create -f web.toml --dry-run\n  clusterctl vm create - --node node2 < web.toml\n\nA document:\n  name = \"web\"\n  cpus = 2\n  memory = \"512MiB\"\n  [[disks]]\n  image = \"shared/web.raw\"\n  [[nics]]\n  network = \"lan\"\n  [ha]\n  enabled = true\n`clusterctl config explain vm` has all that it can say."
    )]
    Create {
        /// The document, TOML; `-`: the standard input
        #[arg(value_name = "FILE", required_unless_present = "file", conflicts_with = "file")]
        document: Option<PathBuf>,
        /// The same
        #[arg(short, long)]
        file: Option<PathBuf>,
        /// Start it too
        #[arg(long)]
        start: bool,
        /// On this node; the least loaded where absent
        #[arg(long, default_value = "", hide_default_value = true)]
        node: String,
        /// Check everything, change nothing
        #[arg(long, conflicts_with = "start")]
        dry_run: bool,
    },
    /// All VMs
    #[command(
        visible_alias = "ls",
        after_help = "Examples:\n  clusterctl vm list\n  clusterctl vm list -o json"
    )]
    List,
    /// One VM: where it is, why, and its document
    #[command(after_help = "Examples:\n  clusterctl vm show web")]
    Show {
        /// The VM
        vm: String,
    },
    /// Start a VM
    #[command(after_help = "Examples:\n  clusterctl vm start web")]
    Start {
        /// The VM
        vm: String,
    },
    /// Shut a VM down: press its power button, and wait until it is off
    #[command(
        after_help = "Examples:\n  clusterctl vm shutdown web\n  clusterctl vm shutdown web --limit 2min --force"
    )]
    Shutdown {
        /// The VM
        vm: String,
        /// How long the guest may take
        #[arg(long, value_name = "TIME", default_value = "60s")]
        limit: proto::TimeSpan,
        /// Stop it at once when that time has passed
        #[arg(long)]
        force: bool,
    },
    /// Switch a VM off at once, as by pulling the plug
    #[command(after_help = "Examples:\n  clusterctl vm stop web")]
    Stop {
        /// The VM
        vm: String,
    },
    /// Reset a VM, as by its reset button
    #[command(after_help = "Examples:\n  clusterctl vm reset web")]
    Reset {
        /// The VM
        vm: String,
    },
    /// Have a VM stand still; it keeps its memory
    #[command(after_help = "Examples:\n  clusterctl vm pause web")]
    Pause {
        /// The VM
        vm: String,
    },
    /// Let a paused VM go on
    #[command(after_help = "Examples:\n  clusterctl vm resume web")]
    Resume {
        /// The VM
        vm: String,
    },
    /// Move a VM to another node while it runs
    ///
    /// A guest that writes to its memory faster than the connection carries is slowed down until it can be
    /// moved with a short pause. With --post-copy it moves at once instead, and fetches what is missing while it runs
    /// there: if the node that it leaves fails before it has everything, it has to be started anew. If only the
    /// connection breaks, it stands still where it needs what is missing, for an hour at most; an HA VM is started anew
    /// after half a minute. Disks in a local pool are copied with it, to the node that you name, or to any with
    /// --with-disks; the images here are deleted then.
    #[command(
        after_help = "Examples:\n  clusterctl vm migrate web\n  clusterctl vm migrate web node2 --downtime 30ms --bandwidth 200MiB\n  clusterctl vm migrate web node2 --limit 5min --on-timeout force\n  clusterctl vm migrate web node2 --post-copy\n  clusterctl vm migrate web --with-disks --disk-format qcow2\n  clusterctl vm migrate web node2 --dry-run\n  clusterctl vm migrate web node2 -o json"
    )]
    Migrate {
        /// The VM
        vm: String,
        /// Where to; the least loaded node where absent
        #[arg(default_value = "", hide_default_value = true)]
        target: String,
        /// Longest pause to aim for, as in 30ms [default: `migration.downtime` of the cluster]
        #[arg(long, value_name = "TIME")]
        downtime: Option<proto::TimeSpan>,
        /// The most to send in a second, in whole MiB, as in 200MiB [default: `migration.bandwidth` of the cluster]
        #[arg(long, value_name = "SIZE")]
        bandwidth: Option<proto::ByteSize>,
        /// Compress what is sent, where the connection between the nodes is slower than that [default: `migration.compress`
        /// of the cluster]
        #[arg(long)]
        compress: bool,
        /// How long to copy its memory while it runs, as in 30s or 5min; then --on-timeout counts [default: as long as
        /// that helps]
        #[arg(long, value_name = "TIME")]
        limit: Option<proto::TimeSpan>,
        /// What to do if its pause would still be too long [default: move it if it stands still for 3 s at
        /// most]
        #[arg(long, value_enum)]
        on_timeout: Option<OnTimeout>,
        /// Do not slow its guest down: where copying does not get ahead of it, it moves, and fetches the rest
        #[arg(long, conflicts_with = "on_timeout")]
        post_copy: bool,
        /// Copy its disks in local pools, whichever node is chosen [default: only to a node that is named]
        #[arg(long)]
        with_disks: bool,
        /// The format of those disks on the other node; its document says so from then on, and the images keep their names
        /// [default: the one that they have]
        #[arg(long, value_name = "FORMAT", value_parser = ["raw", "qcow2"])]
        disk_format: Option<String>,
        /// Only check whether it could, and say how much is to be moved
        #[arg(long)]
        dry_run: bool,
    },
    /// Make another VM with copies of a VM's disks, which may run meanwhile
    ///
    /// Disks that it only reads are shared. The copy has other network addresses (MAC), and cloud-init takes it for
    /// a new machine.
    #[command(
        after_help = "Examples:\n  clusterctl vm clone template web --start\n  clusterctl vm clone web web-test"
    )]
    Clone {
        /// The VM
        vm: String,
        /// The other one's name
        name: String,
        /// Start the other one
        #[arg(long)]
        start: bool,
    },
    /// Copies of a VM's disks to go back to
    #[command(subcommand)]
    Snapshot(snapshot::Command),
    /// A VM's serial console; Ctrl-] leaves
    #[command(after_help = "Examples:\n  clusterctl vm console web")]
    Console {
        /// The VM
        vm: String,
    },
    /// Connect standard input and output to a port of a VM's guest, without any network
    ///
    /// It works from any machine and over any node, whatever addresses the guest has. The port is one of vsock, which
    /// Linux has a driver for; TCP's are others. A connection breaks when the VM moves to another node: connect again.
    #[command(
        after_help = "Examples:\n  echo status | clusterctl vm connect web 7777\n  ssh -o ProxyCommand='clusterctl vm connect %h 22' ann@web\n\nIn the guest, this gives one of its TCP ports to that of vsock:\n  socat VSOCK-LISTEN:7777,fork,reuseaddr TCP:localhost:7777"
    )]
    Connect {
        /// The VM
        vm: String,
        /// The vsock port
        port: u32,
    },
    /// Log in to a VM's guest by ssh, without any network
    ///
    /// Runs the system's ssh over `clusterctl vm connect VM 22`. A guest with systemd 256 or newer, such as Debian 13,
    /// answers there when it has booted with an ssh server installed; others need one more program, see below.
    #[command(
        after_help = "Examples:\n  clusterctl vm ssh web\n  clusterctl vm ssh web -l ann -- uptime -p\n\nIn a guest with an older systemd, or without:\n  socat VSOCK-LISTEN:22,fork,reuseaddr TCP:localhost:22\n\nFor scp, rsync and ssh's own options, in ~/.ssh/config:\n  Host web\n    ProxyCommand clusterctl vm connect %h 22"
    )]
    Ssh {
        /// The VM, or USER@VM
        vm: String,
        /// As whom
        #[arg(short = 'l', long)]
        user: Option<String>,
        /// What to run there in place of a shell
        #[arg(last = true)]
        command: Vec<String>,
    },
    /// What a VM's serial console printed
    #[command(
        after_help = "Each node keeps what was printed there: this shows that of the node where the VM is now.\n\nExamples:\n  clusterctl vm log web\n  clusterctl vm log -f web --tail 4096"
    )]
    Log {
        /// The VM
        vm: String,
        /// Go on as more is printed
        #[arg(short, long)]
        follow: bool,
        /// Only the last so many bytes; 0: all that is kept
        #[arg(long, value_name = "BYTES", default_value_t = 0, hide_default_value = true)]
        tail: u32,
    },
    /// Change a VM's document in $VISUAL or $EDITOR
    #[command(after_help = "Examples:\n  clusterctl vm edit web")]
    Edit {
        /// The VM
        vm: String,
    },
    /// Set keys of a VM's document, keeping its comments and order
    ///
    /// While it runs, `cpus`, `memory` (between what it was started with and `memory_max`), `ha`, and the limits of disks
    /// and network cards can be changed, and disks, CD-ROMs and network cards come and go, at once. All else is changed
    /// when it is stopped.
    #[command(
        after_help = "Examples:\n  clusterctl vm set web memory=2GiB cpus=4\n  clusterctl vm set web 'disks[0].iops=2000' 'nics[0].bandwidth=50MiB' --dry-run\n  clusterctl vm set web 'disks[+].image=shared/data.raw' 'disks[1].size=10GiB'\n  clusterctl vm set web --unset 'nics[1]'"
    )]
    Set {
        /// The VM
        vm: String,
        #[command(flatten)]
        keys: config::Assignments,
    },
    /// Delete a stopped VM; its disk images stay
    #[command(
        visible_alias = "rm",
        alias = "destroy",
        after_help = "Examples:\n  clusterctl vm delete web"
    )]
    Delete {
        /// The VM
        vm: String,
    },
}

/// A migration's figures: the result of its task.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct MigrationResult {
    total_ms: u64,
    downtime_ms: u64,
    bytes: u64,
    rounds: u64,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(crate) enum OnTimeout {
    /// It runs on where it is
    Cancel,
    /// It moves, however long it stands still
    Force,
    /// It moves, and fetches the rest of its memory while it runs there; so too if it had to be slowed down much
    PostCopy,
}

pub(crate) async fn run(session: &Session, command: Command) -> Result<(), Failure> {
    let mut client = VmsClient::new(session.channel.clone());
    let format = session.global.output;
    match command {
        Command::Create { document, file, start, node, dry_run } => {
            let file = document.or(file).unwrap_or_default();
            let document = read_document(&file)?;
            let id = String::new();
            let request = v1::CreateVmRequest { document, start, node, dry_run, id };
            create(session, &mut client, &file, request).await
        }
        Command::List => {
            let vms = session.call("list VMs", client.list(v1::ListVmsRequest {})).await?;
            output::print(format, &vms, |vms| list_table(&vms.vms))
        }
        Command::Show { vm } => {
            let what = format!("show vm {vm}");
            let vm = session.call(&what, client.show(v1::ShowVmRequest { vm })).await?;
            output::print(format, &vm, vm_table)
        }
        Command::Shutdown { vm, limit, force } => {
            let what = format!("shut down vm {vm}");
            let timeout_s = at_least_one(limit.as_ms().div_ceil(1000));
            let request = v1::ShutdownVmRequest { vm, timeout_s, force };
            let task = session.call(&what, client.shutdown(request)).await?;
            session.finish(&what, &task.task_id).await
        }
        Command::Migrate {
            vm,
            target,
            downtime,
            bandwidth,
            compress,
            limit,
            on_timeout,
            post_copy,
            with_disks,
            disk_format,
            dry_run,
        } => {
            let on_timeout = match on_timeout {
                None => v1::OnTimeout::Unspecified,
                Some(OnTimeout::Cancel) => v1::OnTimeout::Cancel,
                Some(OnTimeout::Force) => v1::OnTimeout::Force,
                Some(OnTimeout::PostCopy) => v1::OnTimeout::PostCopy,
            };
            let request = v1::MigrateVmRequest {
                vm,
                target,
                // 0 stands for the cluster's settings.
                downtime_limit_ms: downtime.map_or(0, |it| at_least_one(it.as_ms())),
                bandwidth_limit_mib_s: bandwidth.map_or(0, |it| at_least_one(it.0 >> 20)),
                limit_ms: limit.map_or(0, |limit| limit.as_ms()),
                on_timeout: on_timeout.into(),
                post_copy,
                reason: String::new(),
                compress,
                with_disks,
                disk_format: disk_format.unwrap_or_default(),
            };
            if dry_run {
                return check_migration(session, &mut client, request).await;
            }
            migrate(session, &mut client, request).await
        }
        Command::Console { vm } => console::attach(&mut client, vm).await,
        Command::Connect { vm, port } => connect::run(session, &mut client, vm, port).await,
        Command::Ssh { vm, user, command } => {
            ssh::run(session, &mut client, vm, user, command).await
        }
        Command::Log { vm, follow, tail } => {
            let what = format!("read the log of vm {vm}");
            let request = v1::VmLogRequest { vm, follow, tail_bytes: tail };
            session.within(&what, console::log(session, &mut client, &what, request)).await
        }
        Command::Start { vm } => {
            let (what, request) = (format!("start vm {vm}"), v1::VmRequest { vm });
            let task = session.call(&what, client.start(request)).await?;
            session.finish(&what, &task.task_id).await
        }
        Command::Stop { vm } => {
            let (what, request) = (format!("stop vm {vm}"), v1::VmRequest { vm });
            let task = session.call(&what, client.stop(request)).await?;
            session.finish(&what, &task.task_id).await
        }
        Command::Reset { vm } => {
            let (what, request) = (format!("reset vm {vm}"), v1::VmRequest { vm });
            let task = session.call(&what, client.reset(request)).await?;
            session.finish(&what, &task.task_id).await
        }
        Command::Pause { vm } => {
            let (what, request) = (format!("pause vm {vm}"), v1::VmRequest { vm });
            let task = session.call(&what, client.pause(request)).await?;
            session.finish(&what, &task.task_id).await
        }
        Command::Resume { vm } => {
            let (what, request) = (format!("resume vm {vm}"), v1::VmRequest { vm });
            let task = session.call(&what, client.resume(request)).await?;
            session.finish(&what, &task.task_id).await
        }
        Command::Clone { vm, name, start } => clone(session, &mut client, vm, name, start).await,
        Command::Snapshot(command) => snapshot::run(session, &mut client, command).await,
        Command::Edit { vm } => config::edit(session, &document_path(&vm)?).await,
        Command::Set { vm, keys } => config::set(session, &document_path(&vm)?, &keys).await,
        Command::Delete { vm } => {
            let (what, request) = (format!("delete vm {vm}"), v1::VmRequest { vm });
            let task = session.call(&what, client.delete(request)).await?;
            session.finish(&what, &task.task_id).await
        }
    }
}

fn document_path(vm: &str) -> Result<String, Failure> {
    match vm.parse() {
        Ok(name) => Ok(proto::keys::vm_document(&name)),
        Err(error) => Err(Failure::new(Exit::Usage, format!("cannot be a VM: {vm}"))
            .why(proto::InvalidName::to_string(&error))),
    }
}

fn at_least_one(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX).max(1)
}

fn read_document(file: &Path) -> Result<String, Failure> {
    if file.as_os_str() == "-" {
        let mut document = String::new();
        return match std::io::stdin().read_to_string(&mut document) {
            Ok(_) => Ok(document),
            Err(error) => {
                Err(Failure::new(Exit::Failed, "cannot read the standard input")
                    .why(error.to_string()))
            }
        };
    }
    std::fs::read_to_string(file).map_err(|error| Failure::file("read", file, &error))
}

/// What a task says that has copied disks for another VM.
#[derive(Debug, Deserialize)]
struct Copied {
    document: String,
    node: String,
    images: Vec<String>,
}

async fn clone(
    session: &Session,
    client: &mut VmsClient<Channel>,
    vm: String,
    name: String,
    start: bool,
) -> Result<(), Failure> {
    let what = format!("copy the disks of vm {vm}");
    let request = v1::CopyVmRequest { vm, name };
    let task = session.call(&what, client.copy(request)).await?;
    let task = session.wait(&what, &task.task_id, OnInterrupt::OfferCancel).await?;
    let Copied { document, node, images } =
        serde_json::from_str(&task.result).map_err(|error| {
            Failure::new(Exit::Failed, format!("cannot {what}")).why(error.to_string())
        })?;
    let request = v1::CreateVmRequest { document, start, node, ..v1::CreateVmRequest::default() };
    let created = create(session, client, Path::new("the copies"), request).await;
    let Err(failure) = created else { return Ok(()) };
    // It may have been created, and not started: then they are in use, and stay.
    let mut storage = StorageClient::new(session.channel.clone());
    for image in images {
        if let Some((pool, name)) = image.split_once('/') {
            let request = v1::DeleteImageRequest { pool: pool.to_owned(), name: name.to_owned() };
            let _ = storage.delete_image(request).await;
        }
    }
    Err(failure)
}

async fn create(
    session: &Session,
    client: &mut VmsClient<Channel>,
    file: &Path,
    request: v1::CreateVmRequest,
) -> Result<(), Failure> {
    let dry_run = request.dry_run;
    let what = format!("create a VM from {}", output::source(file));
    let made = session.call(&what, client.create(request)).await?;
    let format = session.global.output;
    let vm = made.vm.clone().unwrap_or_default();
    if made.task_id.is_empty() || session.global.no_wait {
        return output::print(format, &made, |made| {
            let verb = if dry_run { "could be created" } else { "created" };
            let task = if made.task_id.is_empty() {
                String::new()
            } else {
                format!("; task {}", made.task_id)
            };
            format!("vm {} {verb} on {}{task}", vm.name, or_dash(&vm.node))
        });
    }
    let what = format!("start vm {}", vm.name);
    session.wait(&what, &made.task_id, OnInterrupt::Leave).await?;
    let show = client.show(v1::ShowVmRequest { vm: vm.name });
    let made = v1::CreateVmResponse { vm: Some(session.call("show the VM", show).await?), ..made };
    output::print(format, &made, |made| {
        let vm = made.vm.clone().unwrap_or_default();
        format!("vm {} created and {} on {}", vm.name, vm.phase, vm.node)
    })
}

async fn migrate(
    session: &Session,
    client: &mut VmsClient<Channel>,
    request: v1::MigrateVmRequest,
) -> Result<(), Failure> {
    let to =
        if request.target.is_empty() { String::new() } else { format!(" to {}", request.target) };
    let what = format!("migrate vm {}{to}", request.vm);
    let task_id = session.call(&what, client.migrate(request)).await?.task_id;
    if session.global.no_wait {
        return session.print_task_id(&task_id);
    }
    let task = session.wait(&what, &task_id, OnInterrupt::OfferCancel).await?;
    let result = migration_result(&task)?;
    output::print(session.global.output, &result, |result| {
        output::fields([
            ("total", output::duration_ms(result.total_ms)),
            ("downtime", output::duration_ms(result.downtime_ms)),
            ("sent", output::size(result.bytes)),
            ("rounds", result.rounds.to_string()),
        ])
    })
}

async fn check_migration(
    session: &Session,
    client: &mut VmsClient<Channel>,
    request: v1::MigrateVmRequest,
) -> Result<(), Failure> {
    let what = format!("check the migration of vm {}", request.vm);
    let check = session.call(&what, client.check_migration(request)).await?;
    output::print(session.global.output, &check, |check| {
        output::fields([
            ("could move", format!("from {} to {}", check.source, check.target)),
            ("checked", check.checks.join("\n")),
            ("memory", output::size(check.memory_bytes)),
            ("in use", format!("{}: about that is sent", output::size(check.used_bytes))),
            ("disks", disks_to_move(check)),
            ("takes about", sending_time(check)),
        ])
    })
}

fn disks_to_move(check: &v1::MigrationCheck) -> String {
    match check.disk_bytes {
        0 => String::new(),
        bytes => format!("{} that only {} has: sent too", output::size(bytes), check.source),
    }
}

/// What Ethernet of 1 Gbit/s carries, MiB/s.
const GIGABIT_MIB_S: u64 = 112;

fn sending_time(check: &v1::MigrationCheck) -> String {
    let bytes = check.used_bytes.saturating_add(check.disk_bytes);
    let at = |mib_s: u64| output::duration_ms((bytes >> 10) * 1000 / (mib_s << 10));
    match check.bandwidth_limit_mib_s {
        0 => format!("{} at 1 Gbit/s, {} at 10", at(GIGABIT_MIB_S), at(10 * GIGABIT_MIB_S)),
        limit => format!("{} at {limit} MiB/s, its limit", at(u64::from(limit))),
    }
}

fn migration_result(task: &v1::Task) -> Result<MigrationResult, Failure> {
    serde_json::from_str(&task.result).map_err(|error| {
        Failure::new(Exit::Failed, "the migration is done, but its figures cannot be read")
            .why(error.to_string())
            .remedy(format!("see `clusterctl task show {}`", task.task_id))
    })
}

fn list_table(vms: &[v1::Vm]) -> String {
    let rows = vms.iter().map(|vm| {
        let state = if vm.paused { format!("{} (paused)", vm.phase) } else { vm.phase.clone() };
        [
            vm.name.clone(),
            state,
            or_dash(&vm.node),
            yes(vm.ha),
            vm.cpus.to_string(),
            output::size(vm.memory_bytes),
            vm.memory_used_bytes.map_or_else(|| "-".to_owned(), output::size),
            or_dash(&vm.message),
        ]
    });
    output::columns(["VM", "STATE", "NODE", "HA", "CPUS", "MEMORY", "USED", "MESSAGE"], rows)
}

fn vm_table(vm: &v1::Vm) -> String {
    let state = if vm.paused { format!("{} (paused)", vm.phase) } else { vm.phase.clone() };
    output::fields([
        ("name", vm.name.clone()),
        ("id", vm.id.clone()),
        ("state", state),
        ("requested", vm.requested.clone()),
        ("node", or_dash(&vm.node)),
        ("message", vm.message.clone()),
        ("guest agent", vm.guest_agent.as_ref().map(agent_state).unwrap_or_default()),
        (
            "addresses",
            vm.guest_agent.as_ref().map(|it| it.addresses.join("\n")).unwrap_or_default(),
        ),
        ("ha", yes(vm.ha)),
        ("cpus", vm.cpus.to_string()),
        ("memory", output::size(vm.memory_bytes)),
        ("memory used", memory_used(vm)),
        ("network", vm.network_cards.iter().map(network_card).collect::<Vec<_>>().join("\n")),
        ("generation", vm.generation.to_string()),
        ("revision", vm.revision.to_string()),
        ("events", vm.events.join("\n")),
        ("document", vm.document.clone()),
    ])
}

/// Of its node's, and what its guest has left.
fn memory_used(vm: &v1::Vm) -> String {
    let used = vm.memory_used_bytes.map(output::size).unwrap_or_default();
    match vm.memory_available_bytes {
        Some(available) if !used.is_empty() => {
            format!("{used}; {} available in the guest", output::size(available))
        }
        _ => used,
    }
}

/// Its address, and who moves its frames.
fn network_card(card: &v1::NetworkCard) -> String {
    let queues = match card.queues {
        1 => "1 queue".to_owned(),
        queues => format!("{queues} queues"),
    };
    let by = if card.vhost { "vhost" } else { "without vhost" };
    format!("{}: {queues}, {by}", card.mac)
}

/// Whether the guest's agent answers.
fn agent_state(agent: &v1::GuestAgent) -> String {
    match (agent.answers, agent.silent_ms) {
        (true, _) => "answers".to_owned(),
        (false, Some(silent_ms)) => format!("silent for {}", output::duration_ms(silent_ms)),
        (false, None) => "-".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Cli, Noun};

    #[test]
    fn a_migration_prints_exactly_its_four_figures() {
        let result = r#"{"total_ms":1400,"downtime_ms":64,"bytes":268435456,"rounds":4}"#;
        let task = v1::Task { result: result.to_owned(), ..v1::Task::default() };
        let parsed = migration_result(&task).unwrap();
        assert_eq!(serde_json::to_string(&parsed).unwrap(), result);
        assert!(migration_result(&v1::Task::default()).is_err());
    }

    #[test]
    fn network_cards_have_a_line_each() {
        let card = |last: u8, queues, vhost| {
            let mac = format!("52:54:00:12:34:{last:02x}");
            v1::NetworkCard { mac, queues, vhost }
        };
        let network_cards = vec![card(1, 4, true), card(2, 1, false)];
        let shown = vm_table(&v1::Vm { network_cards, ..v1::Vm::default() });
        assert!(shown.contains("52:54:00:12:34:01: 4 queues, vhost\n"), "{shown}");
        assert!(shown.contains("52:54:00:12:34:02: 1 queue, without vhost"), "{shown}");
    }

    #[test]
    fn a_guest_agent_answers_or_is_silent_or_was_never_there() {
        let shown = |answers, silent_ms| {
            let addresses = vec!["10.0.0.5".to_owned(), "fd00::5".to_owned()];
            let guest_agent = Some(v1::GuestAgent { answers, silent_ms, addresses });
            vm_table(&v1::Vm { guest_agent, ..v1::Vm::default() })
        };
        let answers = shown(true, Some(0));
        assert!(answers.contains("guest agent  answers\n"), "{answers}");
        assert!(answers.contains("addresses    10.0.0.5\n             fd00::5\n"), "{answers}");
        assert!(shown(false, Some(15_000)).contains("guest agent  silent for 15.0 s"));
        assert!(shown(false, None).contains("guest agent  -"));
        assert!(!vm_table(&v1::Vm::default()).contains("guest agent"));
    }

    #[test]
    fn memory_is_shown_as_it_is_used() {
        let mut vm = v1::Vm { memory_bytes: 4 << 30, ..v1::Vm::default() };
        assert!(!vm_table(&vm).contains("used"), "it does not run");
        vm.memory_used_bytes = Some(3 << 29);
        assert!(vm_table(&vm).contains("memory used  1.5 GiB\n"), "{}", vm_table(&vm));
        vm.memory_available_bytes = Some(5 << 29);
        let shown = "memory used  1.5 GiB; 2.5 GiB available in the guest\n";
        assert!(vm_table(&vm).contains(shown), "{}", vm_table(&vm));
        let table = list_table(&[vm]);
        assert!(table.contains("4 GiB") && table.contains("1.5 GiB"), "{table}");
    }

    #[test]
    fn the_target_of_a_migration_may_be_left_out() {
        let parse = |line: &str| match Cli::try_parse_from(line.split(' ')).unwrap().noun {
            Noun::Vm(Command::Migrate { vm, target, downtime, .. }) => {
                (vm, target, downtime.map(|downtime| downtime.as_ms()))
            }
            other => panic!("{other:?}"),
        };
        assert_eq!(parse("clusterctl vm migrate web"), ("web".into(), String::new(), None));
        let full = "clusterctl vm migrate web node2 --downtime 30ms";
        assert_eq!(parse(full), ("web".into(), "node2".into(), Some(30)));
        parse("clusterctl vm migrate web --limit 5min --on-timeout post-copy");
        parse("clusterctl vm migrate web --post-copy --limit 5min --compress");
        let both = "clusterctl vm migrate web --post-copy --on-timeout cancel";
        assert!(Cli::try_parse_from(both.split(' ')).is_err(), "they contradict each other");
    }
}
