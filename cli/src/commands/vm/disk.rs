//! `clusterctl vm disk`: moves and grows a VM's disks.

use clap::Subcommand;
use proto::v1::volumes_client::VolumesClient;
use proto::{ByteSize, v1};

use crate::connect::Session;
use crate::failure::Failure;
use crate::output;
use crate::wait::{OnInterrupt, ended_line};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Move a disk of a running or stopped VM to another pool
    ///
    /// The VM document is updated. The old image is kept unless you pass --delete-source.
    #[command(
        after_help = "Examples:\n  clusterctl vm disk move web nas/web.raw data\n  clusterctl vm disk move web 0 data --name web-root.raw --delete-source"
    )]
    Move {
        /// Name of the VM
        vm: String,
        /// Disk, as POOL/NAME, NAME, or its number in the VM document (from 0)
        disk: String,
        /// Destination pool
        pool: String,
        /// Name of the disk in the destination pool [default: its present name]
        #[arg(long)]
        name: Option<String>,
        /// Delete the old image after the move
        #[arg(long)]
        delete_source: bool,
    },
    /// Grow a raw disk of a running or stopped VM
    ///
    /// A disk cannot shrink. Grow the partition and the file system in the guest afterwards. A
    /// container's file system grows by itself.
    #[command(
        after_help = "Examples:\n  clusterctl vm disk resize web data/web.raw 40GiB\n  clusterctl vm disk resize web 0 +10GiB"
    )]
    Resize {
        /// Name of the VM
        vm: String,
        /// Disk, as POOL/NAME, NAME, or its number in the VM document (from 0)
        disk: String,
        /// New size, such as 40GiB, or an amount to add, such as +10GiB
        #[arg(value_parser = parse_size)]
        size: NewSize,
    },
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct NewSize {
    bytes: u64,
    relative: bool,
}

fn parse_size(text: &str) -> Result<NewSize, String> {
    let added = text.strip_prefix('+');
    let size = ByteSize::from_input(added.unwrap_or(text))?;
    Ok(NewSize { bytes: size.0, relative: added.is_some() })
}

pub(super) async fn run(session: &Session, command: Command) -> Result<(), Failure> {
    let mut client = VolumesClient::new(session.channel.clone());
    match command {
        Command::Move { vm, disk, pool, name, delete_source } => {
            let what = format!("move disk {disk} of vm {vm} to pool {pool}");
            let name = name.unwrap_or_default();
            let request = v1::MoveDiskRequest { vm, disk, pool, name, delete_source };
            let task_id = session.call(&what, client.move_disk(request)).await?.task_id;
            if session.global.no_wait {
                return session.print_task_id(&task_id);
            }
            let task = session.wait(&what, &task_id, OnInterrupt::OfferCancel).await?;
            output::print(session.global.output, &task, |task| ended_line(&what, task))
        }
        Command::Resize { vm, disk, size: NewSize { bytes, relative } } => {
            let what = format!("resize disk {disk} of vm {vm}");
            let request = v1::ResizeDiskRequest { vm, disk, size_bytes: bytes, relative };
            let task = session.call(&what, client.resize_disk(request)).await?;
            session.finish(&what, &task.task_id).await
        }
    }
}
