//! `clusterctl backup`: backups of VMs in restic repositories.

mod files;
mod job;
mod list;
mod repo;
mod restore;
mod values;
mod volumes;

use std::time::Duration;

use clap::Subcommand;
use proto::v1;
use proto::v1::backups_client::BackupsClient;
use tonic::transport::Channel;

use crate::connect::Session;
use crate::failure::{Failure, printable};
use crate::output;
use crate::terminal::confirmed;
use crate::wait::{OnInterrupt, ended_line};

/// How long to wait for an answer for which the node has to reach a repository.
const REPO_LIMIT: Duration = Duration::from_secs(300);
/// The largest answer, in bytes. A repository can hold many backups of thousands of VMs.
const ANSWER_MAX: usize = 256 << 20;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Back up a running or stopped VM
    ///
    /// The backup has all disks at one instant, the VM's document, and its UEFI and TPM state. Only
    /// the parts of the disks that changed since the last backup are read, if they are known.
    #[command(after_help = "Examples:
  clusterctl backup create web --repo nas
  clusterctl backup create web --repo offsite --bandwidth 20MiB")]
    Create {
        /// Name or numeric ID of the VM
        vm: String,
        /// Name of the repository
        #[arg(long, value_name = "NAME")]
        repo: String,
        /// Read the whole disks, even if their changes are known
        #[arg(long)]
        full: bool,
        /// Upload at most this much per second, such as 50MiB
        #[arg(long, value_name = "RATE", value_parser = values::rate)]
        bandwidth: Option<u64>,
    },
    /// List backups, when each was last proven, and the VMs that have none
    ///
    /// Exits with 1, after listing the others, if a repository cannot be read.
    #[command(
        visible_alias = "ls",
        after_help = "Examples:\n  clusterctl backup list\n  clusterctl backup list web --repo nas"
    )]
    List {
        /// Only the backups of this VM
        vm: Option<String>,
        /// Only the backups in this repository
        #[arg(long, value_name = "NAME")]
        repo: Option<String>,
    },
    /// Show each VM's last backup and last proof, without contacting a repository
    #[command(after_help = "Examples:\n  clusterctl backup status")]
    Status,
    /// Restore a VM or one of its disks
    ///
    /// Without --as, an existing VM, which must be stopped, is replaced after confirmation, and a
    /// missing VM is created. A restore that fails leaves the existing VM as it was.
    #[command(after_help = "Examples:
  clusterctl backup restore web --repo nas
  clusterctl backup restore web --repo nas --at 2026-03-01 --as web-march --pool data
  clusterctl backup restore db --repo nas --disk 1 --yes")]
    Restore(Box<restore::Restore>),
    /// Prove a backup: restore it, boot it with no network, and wait for a sign of life
    ///
    /// The VM itself is not touched, and the temporary copy is deleted afterwards.
    #[command(after_help = "Examples:
  clusterctl backup verify web --repo nas
  clusterctl backup verify db --repo nas --console 'ready to accept connections' --boot-timeout 10m")]
    Verify(Box<restore::Verify>),
    /// Delete one backup
    ///
    /// `clusterctl backup repo prune` then frees its space.
    #[command(
        visible_alias = "rm",
        after_help = "Examples:\n  clusterctl backup delete --repo nas --id 4f2a91c7"
    )]
    Delete {
        /// Refuse unless it is a backup of this VM
        vm: Option<String>,
        /// Name of the repository
        #[arg(long, value_name = "NAME")]
        repo: String,
        /// ID of the backup, from `clusterctl backup list`
        #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
        id: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// List and download single files from a backup
    #[command(subcommand)]
    Files(files::Command),
    /// Manage the repositories that hold the backups
    #[command(subcommand)]
    Repo(repo::Command),
    /// Manage scheduled backups
    #[command(subcommand)]
    Job(job::Command),
}

pub(crate) async fn run(session: &Session, command: Command) -> Result<(), Failure> {
    match command {
        Command::Create { vm, repo, full, bandwidth } => {
            let what = format!("back up vm {vm} to {repo}");
            let request = v1::CreateBackupRequest {
                vm,
                repo,
                full,
                bandwidth_bytes_s: bandwidth.unwrap_or(0),
                ..v1::CreateBackupRequest::default()
            };
            follow(session, &what, client(session).create(request)).await
        }
        Command::List { vm, repo } => {
            list::backups(session, repo.unwrap_or_default(), vm.unwrap_or_default()).await
        }
        Command::Status => list::status(session).await,
        Command::Restore(flags) => restore::restore(session, *flags).await,
        Command::Verify(flags) => restore::verify(session, *flags).await,
        Command::Delete { vm, repo, id, yes } => {
            let what = format!("delete backup {id} from {repo}");
            if let Some(vm) = &vm {
                list::require(session, &repo, vm, &id).await?;
            }
            if !yes {
                let text = format!("Backup {id} in {repo} will be deleted permanently.");
                confirmed(&text, "delete").await?;
            }
            let request = v1::DeleteBackupRequest { repo, id };
            follow(session, &what, client(session).delete(request)).await
        }
        Command::Files(command) => files::run(session, command).await,
        Command::Repo(command) => repo::run(session, command).await,
        Command::Job(command) => job::run(session, command).await,
    }
}

fn client(session: &Session) -> BackupsClient<Channel> {
    BackupsClient::new(session.channel.clone()).max_decoding_message_size(ANSWER_MAX)
}

/// Starts a task and follows it to its end. Ctrl-C offers to cancel it.
async fn follow(
    session: &Session,
    what: &str,
    start: impl Future<Output = Result<tonic::Response<v1::TaskRef>, tonic::Status>>,
) -> Result<(), Failure> {
    let task_id = session.call_within(REPO_LIMIT, what, start).await?.task_id;
    if session.global.no_wait {
        return session.print_task_id(&task_id);
    }
    let task = session.wait(what, &task_id, OnInterrupt::OfferCancel).await?;
    output::print(session.global.output, &task, |task| {
        let result: serde_json::Value = serde_json::from_str(&task.result).unwrap_or_default();
        match result["id"].as_str() {
            Some(id) => format!("{}: backup {}", ended_line(what, task), short_id(id)),
            None => ended_line(what, task),
        }
    })
}

/// The start of a backup's ID, as restic shows it.
fn short_id(id: &str) -> String {
    printable(id.get(..8).unwrap_or(id))
}
