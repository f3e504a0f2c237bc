//! The discs in the CD-ROM drives of a running VM. An empty drive has an empty path.
//!
//! An ejection changes the process before the launch file, and an insertion changes the file first. An interruption
//! can therefore leave only one mismatch, a listed disc whose drive is empty, which [`mark_empty_drives`] corrects.

use std::fs::File;
use std::path::{Path, PathBuf};

use proto::v1::{ChangeDiscRequest, VmProcessEmpty};
use proto::{Name, VmSpec};
use vm_process::{handover, no_disc};
use vmm_core::virtio::Backing;

use super::client::{ANSWER_TIMEOUT, FLUSH_TIMEOUT};
use super::{Launch, Live, Supervisor, VmError};

impl Supervisor {
    /// Whether the VM's process can change a disc without unplugging its drive.
    pub async fn changes_discs(&self, name: &Name) -> Result<bool, VmError> {
        let live = self.live(name)?;
        let mut client = live.client.clone();
        let request = client.devices(VmProcessEmpty {});
        Ok(live.answer("listing its devices", ANSWER_TIMEOUT, request).await?.changes_discs)
    }

    /// Empties the drives with these numbers. `has` is what [`Self::launch_of`] returned.
    pub async fn eject(&self, has: &Launch, drives: &[usize]) -> Result<(), VmError> {
        let live = self.live(&has.name)?;
        let mut launch = has.clone();
        for drive in drives {
            live.change_disc(&launch.cdroms, *drive, Path::new("")).await?;
            empty(&mut launch, *drive);
            live.files.change_launch(&launch)?;
        }
        Ok(())
    }
}

impl Live {
    /// Inserts the discs in which `wanted` differs from the drives that the VM `has`.
    pub(super) async fn insert_discs(
        &self,
        has: &[PathBuf],
        wanted: &[PathBuf],
    ) -> Result<(), VmError> {
        let mut drives = has.to_vec();
        for (drive, (old, new)) in has.iter().zip(wanted).enumerate() {
            if old != new {
                self.change_disc(&drives, drive, new).await?;
                drives[drive].clone_from(new);
            }
        }
        Ok(())
    }

    pub(super) async fn open_disc(&self, path: &Path) -> Result<File, VmError> {
        if path.as_os_str().is_empty() {
            return no_disc().map_err(VmError::io("creating", "an empty CD-ROM drive"));
        }
        self.open(path, true).await
    }

    async fn change_disc(
        &self,
        drives: &[PathBuf],
        drive: usize,
        to: &Path,
    ) -> Result<(), VmError> {
        let Some(from) = drives.get(drive) else { return Ok(()) };
        let skip = drives[..drive].iter().filter(|other| *other == from).count();
        let request = ChangeDiscRequest {
            from_path: from.display().to_string(),
            skip: u32::try_from(skip).unwrap_or(u32::MAX),
            to_path: to.display().to_string(),
        };
        let (socket, files) = (self.files.device_socket(), [self.open_disc(to).await?]);
        handover::send(&socket, &files).map_err(VmError::io("sending a file to", &socket))?;
        // The image's lock would last for as long as it is open here.
        drop(files);
        let mut client = self.client.clone();
        self.ask("changing a disc", FLUSH_TIMEOUT, client.change_disc(request)).await
    }
}

fn empty(launch: &mut Launch, drive: usize) {
    if let (Some(path), Some(image)) =
        (launch.cdroms.get_mut(drive), launch.spec.cdroms.get_mut(drive))
    {
        (*path, *image) = (PathBuf::new(), VmSpec::NO_DISC.to_owned());
    }
}

/// Empties the drives of `launch` that are empty in the process, which has `devices`.
pub(super) fn mark_empty_drives(launch: &mut Launch, devices: &[Backing]) {
    for drive in emptied(&launch.cdroms, devices) {
        empty(launch, drive);
    }
}

/// The listed discs that the process lacks, as far as it has empty drives that are not listed.
fn emptied(listed: &[PathBuf], devices: &[Backing]) -> Vec<usize> {
    let (mut unmatched, mut missing) = (devices.to_vec(), Vec::new());
    for (drive, path) in listed.iter().enumerate() {
        let device = Backing::Cdrom(path.clone());
        match unmatched.iter().position(|other| *other == device) {
            Some(at) => drop(unmatched.swap_remove(at)),
            None => missing.push(drive),
        }
    }
    let empty_drive = Backing::Cdrom(PathBuf::new());
    missing.truncate(unmatched.iter().filter(|device| **device == empty_drive).count());
    missing
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_change_leaves_an_empty_drive_and_an_unplug_leaves_none() {
        let found = |listed: [&str; 2], has: &[&str]| {
            let devices: Vec<_> = has.iter().map(|path| Backing::Cdrom((*path).into())).collect();
            emptied(&listed.map(PathBuf::from), &devices)
        };
        assert_eq!(found(["/a", "/b"], &["/a", ""]), [1]);
        assert!(found(["/a", "/b"], &["/a", "/b"]).is_empty());
        assert!(found(["/a", ""], &[""]).is_empty(), "the first drive was unplugged");
    }
}
