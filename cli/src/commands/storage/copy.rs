//! `clusterctl storage copy`: the two copies of a replicated disk.

use clap::Subcommand;
use proto::v1::volumes_client::VolumesClient;
use proto::{Reason, v1};

use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::output;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Move one copy of a replicated disk to another node
    ///
    /// The copy on the VM's node stays. The other one is kept until the new copy is complete; the
    /// task warns if that is not possible.
    #[command(after_help = "Examples:\n  clusterctl storage copy move data/web.raw node3")]
    Move {
        /// Disk, as POOL/NAME
        #[arg(value_parser = parse_disk)]
        disk: String,
        /// Node that gets the copy
        node: String,
    },
    /// Compare the two copies of a replicated disk
    #[command(after_help = "Examples:\n  clusterctl storage copy verify data/web.raw")]
    Verify {
        /// Disk, as POOL/NAME
        #[arg(value_parser = parse_disk)]
        disk: String,
    },
    /// Continue from a stale copy when the current copy is lost
    ///
    /// WARNING: all writes that the stale copy lacks are lost for good, even if the other node
    /// returns. Without --accept-data-loss, the command only says what would be lost.
    #[command(
        after_help = "Examples:\n  clusterctl storage copy use-stale data/web.raw node2\n  clusterctl storage copy use-stale data/web.raw node2 --accept-data-loss"
    )]
    UseStale {
        /// Disk, as POOL/NAME
        #[arg(value_parser = parse_disk)]
        disk: String,
        /// Node that has the stale copy
        node: String,
        /// Discard the writes that this copy lacks
        #[arg(long)]
        accept_data_loss: bool,
    },
}

fn parse_disk(text: &str) -> Result<String, proto::InvalidImage> {
    proto::parse_image(text).map(|_| text.to_owned())
}

pub(super) async fn run(session: &Session, command: Command) -> Result<(), Failure> {
    let mut client = VolumesClient::new(session.channel.clone());
    match command {
        Command::Move { disk, node } => {
            let what = format!("move a copy of {disk} to {node}");
            let request = v1::MoveCopyRequest { image: disk, node };
            let task = session.call(&what, client.move_copy(request)).await?;
            session.finish(&what, &task.task_id).await
        }
        Command::Verify { disk } => {
            let what = format!("verify the copies of {disk}");
            let request = v1::VerifyCopiesRequest { image: disk };
            let task = session.call(&what, client.verify_copies(request)).await?;
            session.finish(&what, &task.task_id).await
        }
        Command::UseStale { disk, node, accept_data_loss } => {
            let what = format!("use the copy of {disk} on {node}");
            let request = v1::UseStaleCopyRequest { image: disk, node, accept_data_loss };
            let answer = session.call(&what, client.use_stale_copy(request)).await?;
            if !answer.done {
                return Err(Failure::new(Exit::Refused, format!("did not {what}"))
                    .reason(Reason::StaleCopy)
                    .why(answer.loss)
                    .remedy("to accept this loss, repeat the command with --accept-data-loss"));
            }
            output::print(session.global.output, &answer, |answer| {
                format!("done: {what}\n{}", answer.loss)
            })
        }
    }
}
