//! `clusterctl vm cdrom`: shorthands for setting an entry of a VM's `cdroms`.

use clap::Subcommand;
use proto::VmSpec;

use super::{document_path, name_of};
use crate::commands::config::{self, Assignments};
use crate::connect::Session;
use crate::failure::{Exit, Failure};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Insert an image into a CD-ROM drive, replacing its disc
    ///
    /// A running VM sees the new disc immediately, even if its guest has locked the tray. If the
    /// drive is the next unused number, it is added.
    #[command(
        visible_alias = "change",
        after_help = "Examples:\n  clusterctl vm cdrom insert web shared/tools.iso\n  clusterctl vm cdrom insert web shared/drivers.iso --drive 1"
    )]
    Insert {
        /// Name of the VM
        vm: String,
        /// The image, as POOL/NAME
        image: String,
        /// Number of the drive, from 0
        #[arg(long, value_name = "N", default_value_t = 0)]
        drive: usize,
    },
    /// Eject the disc from a CD-ROM drive, keeping the drive
    #[command(after_help = "Examples:\n  clusterctl vm cdrom eject web")]
    Eject {
        /// Name of the VM
        vm: String,
        /// Number of the drive, from 0
        #[arg(long, value_name = "N", default_value_t = 0)]
        drive: usize,
    },
}

pub(super) async fn run(session: &Session, command: Command) -> Result<(), Failure> {
    let (vm, drive, image) = match command {
        Command::Insert { vm, image, drive } => {
            if proto::parse_image(&image).is_err() {
                return Err(Failure::new(Exit::Usage, format!("invalid image: {image}"))
                    .why("an image is named POOL/NAME")
                    .remedy(
                        "see `clusterctl image list`, or add a file with `clusterctl image import`",
                    ));
            }
            (name_of(session, vm).await?, drive, image)
        }
        Command::Eject { vm, drive } => {
            (with_drive(session, vm, drive).await?, drive, VmSpec::NO_DISC.to_owned())
        }
    };
    // A valid image name has nothing to escape.
    let assignments = vec![format!("cdroms[{drive}]=\"{image}\"")];
    let keys = Assignments { assignments, unset: Vec::new(), dry_run: false, pending: false };
    config::set(session, &document_path(&vm)?, &keys).await
}

/// The VM's name, if it has this drive. Setting the entry would otherwise add an empty drive.
async fn with_drive(session: &Session, vm: String, drive: usize) -> Result<String, Failure> {
    let what = format!("eject the disc of vm {vm}");
    let mut client = proto::v1::vms_client::VmsClient::new(session.channel.clone());
    let shown = session.call(&what, client.show(proto::v1::ShowVmRequest { vm })).await?;
    if VmSpec::parse(&shown.document).is_ok_and(|spec| drive >= spec.cdroms.len()) {
        return Err(Failure::new(Exit::NotFound, format!("cannot {what}"))
            .why(format!("it has no CD-ROM drive {drive}"))
            .remedy(format!("see `cdroms` in `clusterctl vm show {}`", shown.name)));
    }
    Ok(shown.name)
}
