//! `clusterctl vm snapshot`: a VM's disks, hardware settings and memory at one moment.

use clap::Subcommand;
use proto::v1;
use proto::v1::vms_client::VmsClient;
use tonic::transport::Channel;

use crate::connect::Session;
use crate::failure::Failure;
use crate::output;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a snapshot of a running or stopped VM
    ///
    /// If the guest runs the guest agent (package qemu-guest-agent), it flushes its file systems
    /// first. Otherwise a disk snapshot of a running VM is crash-consistent, as after a power cut.
    /// If the pool's file system supports reflinks (XFS, btrfs), the disk snapshot is instant and
    /// initially takes no extra space.
    ///
    /// To take snapshots regularly, run `clusterctl vm set VM snapshots.schedule=daily`.
    #[command(
        after_help = "Examples:\n  clusterctl vm snapshot create web before-upgrade\n  clusterctl vm snapshot create web busy --memory    # also save the running state"
    )]
    Create {
        /// Name of the VM
        vm: String,
        /// Name of the snapshot (a-z, 0-9 and -)
        snapshot: String,
        /// Also save memory, so that a restored VM resumes where it was. Takes as much space as the
        /// guest's used memory
        #[arg(long)]
        memory: bool,
        /// Notes about the snapshot
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
    },
    /// List a VM's snapshots as a tree
    ///
    /// Each snapshot is below the one that it descends from. `(current)` marks the one that the VM's
    /// disks descend from.
    #[command(visible_alias = "ls", after_help = "Examples:\n  clusterctl vm snapshot list web")]
    List {
        /// Name of the VM
        vm: String,
    },
    /// Restore a stopped VM to a snapshot, discarding later disk writes
    ///
    /// WARNING: all data written to the disks since the snapshot is lost.
    ///
    /// Hardware settings, such as vCPUs, memory size and firmware, are restored too. Attached disks,
    /// networks, passthrough devices, tags, grants and firewall rules stay as they are.
    ///
    /// If the snapshot includes memory, the VM resumes from the saved state at its next start. The
    /// guest's network connections will have dropped, as after a long suspend.
    #[command(
        visible_alias = "rollback",
        after_help = "Examples:\n  clusterctl vm shutdown web\n  clusterctl vm snapshot restore web before-upgrade\n  clusterctl vm start web"
    )]
    Restore {
        /// Name of the VM
        vm: String,
        /// Name of the snapshot
        snapshot: String,
        /// Restore only the disks, not the hardware settings or the saved memory; the VM boots normally
        #[arg(long)]
        disks_only: bool,
        /// Do not restore the saved memory; the VM boots normally
        #[arg(long)]
        no_memory: bool,
        /// Restore a snapshot that is listed as unattributed. It may hold another VM's data
        #[arg(long)]
        force: bool,
    },
    /// Delete a snapshot
    #[command(
        visible_alias = "rm",
        after_help = "Examples:\n  clusterctl vm snapshot delete web before-upgrade"
    )]
    Delete {
        /// Name of the VM
        vm: String,
        /// Name of the snapshot
        snapshot: String,
    },
}

pub(super) async fn run(
    session: &Session,
    client: &mut VmsClient<Channel>,
    command: Command,
) -> Result<(), Failure> {
    match command {
        Command::Create { vm, snapshot, memory, description } => {
            let description = description.unwrap_or_default();
            let what = format!("take snapshot {snapshot} of vm {vm}");
            let request =
                v1::SnapshotRequest { vm, snapshot, memory, description, ..Default::default() };
            let task = session.call(&what, client.create_snapshot(request)).await?;
            session.finish(&what, &task.task_id).await
        }
        Command::List { vm } => {
            let what = format!("list the snapshots of vm {vm}");
            let found = client.list_snapshots(v1::VmRequest { vm });
            let found = session.call(&what, found).await?;
            output::print(session.global.output, &found, |found| table(&found.snapshots))
        }
        Command::Restore { vm, snapshot, disks_only, no_memory, force } => {
            let what = format!("restore vm {vm} to snapshot {snapshot}");
            let request = v1::SnapshotRequest {
                vm,
                snapshot,
                memory: !(disks_only || no_memory),
                keep_hardware: disks_only,
                force,
                ..Default::default()
            };
            let task = session.call(&what, client.restore_snapshot(request)).await?;
            session.finish(&what, &task.task_id).await
        }
        Command::Delete { vm, snapshot } => {
            let what = format!("delete snapshot {snapshot} of vm {vm}");
            let request = v1::SnapshotRequest { vm, snapshot, memory: false, ..Default::default() };
            let task = session.call(&what, client.delete_snapshot(request)).await?;
            session.finish(&what, &task.task_id).await
        }
    }
}

/// The snapshots depth first, each with the lines that lead to it. An only child is not indented
/// further than its parent, so that a long series stays narrow.
fn tree(snapshots: &[v1::VmSnapshot]) -> Vec<(String, &v1::VmSnapshot)> {
    let is_root = |it: &&v1::VmSnapshot| snapshots.iter().all(|other| other.name != it.parent);
    let roots = snapshots.iter().rev().filter(is_root);
    let mut stack: Vec<_> = roots.map(|it| (String::new(), String::new(), it)).collect();
    let mut rows = Vec::new();
    while let Some((lines, indent, snapshot)) = stack.pop() {
        rows.push((lines, snapshot));
        let children: Vec<_> = snapshots.iter().filter(|it| it.parent == snapshot.name).collect();
        for (index, child) in children.iter().rev().enumerate() {
            let (branch, below) = match (children.len(), index) {
                (1, _) => ("↳ ", ""),
                (_, 0) => ("└─ ", "   "),
                _ => ("├─ ", "│  "),
            };
            stack.push((format!("{indent}{branch}"), format!("{indent}{below}"), *child));
        }
    }
    rows
}

fn table(snapshots: &[v1::VmSnapshot]) -> String {
    let rows = tree(snapshots).into_iter().map(|(lines, snapshot)| {
        let mark = match (snapshot.unattributed, snapshot.current) {
            (true, _) => " (unattributed)",
            (false, true) => " (current)",
            (false, false) => "",
        };
        let state = match (snapshot.complete, snapshot.running) {
            (false, _) => "incomplete",
            (true, true) if snapshot.memory_bytes > 0 => "running, with memory",
            (true, true) if snapshot.frozen => "frozen",
            (true, true) => "running",
            (true, false) => "stopped",
        };
        let bytes = snapshot.disks.iter().map(|disk| disk.size_bytes).sum();
        [
            format!("{lines}{}{mark}", snapshot.name),
            output::moment(snapshot.taken_unix_ms),
            state.to_owned(),
            output::size(bytes),
            snapshot.node.clone(),
            snapshot.by.clone(),
        ]
    });
    output::columns(["SNAPSHOT", "TAKEN", "VM WAS", "DISKS", "NODE", "BY"], rows)
}
