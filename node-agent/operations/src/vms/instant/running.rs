//! The instant of a running VM, which its process keeps by copy-before-write.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use proto::v1::BeginBackupRequest;
use proto::{Reason, VmSpec};
use vmm_core::virtio::Versions;

use super::{InstantDisk, Part, Quiescence, Source, Taken, failed, new_version};
use crate::failure::Failure;
use crate::task::vm_lock::Job;
use crate::vms::Vms;
use crate::vms::copying::blocking;

/// No disk is larger. The size comes from the VM's process, and decides how much memory the versions take.
const DISK_MAX_BYTES: u64 = 256 << 40;

pub(super) async fn take(
    vms: &Vms,
    spec: &VmSpec,
    job: Job,
    scratch_dir: &Path,
    full: bool,
) -> Result<Taken, Failure> {
    let vm = spec.name.clone();
    let launch = vms.supervisor.launch_of(&vm).await?;
    // A stop must not wait for the guest to freeze.
    drop(job);
    if !vms.supervisor.serves_backups(&vm) {
        let cause = format!("VM `{vm}` was started by an earlier release, which cannot back it up");
        let remedy = "migrate the VM to another node, or stop and start it";
        return Err(Failure::new(Reason::RestartRequired, cause).with_remedy(remedy));
    }
    if !launch.disks.iter().map(|it| &it.image).eq(spec.disks.iter().map(|it| &it.image)) {
        let cause = format!("the disks of running VM `{vm}` differ from its document");
        let remedy = "try again, or stop and start the VM";
        return Err(Failure::new(Reason::RestartRequired, cause).with_remedy(remedy));
    }
    let mut parts: Vec<_> = (0_usize..).map(Part::Disk).zip(launch.disks).collect();
    parts.extend(launch.variables.map(|file| (Part::Variables, file)));
    parts.extend(launch.pc.tpm.map(|file| (Part::Tpm, file)));
    let directory = scratch_dir.to_owned();
    let scratch = blocking(move || scratch_file(&directory)).await?.map_err(|error| {
        failed(&vm, format!("cannot create a scratch file in {}: {error}", scratch_dir.display()))
    })?;
    let paths = parts.iter().map(|(_, file)| file.path.display().to_string()).collect();
    let request = BeginBackupRequest { paths, version: new_version(), full };
    let (begun, reader, end) = vms.supervisor.begin_backup(&vm, request, scratch).await?;
    let mut disks = Vec::new();
    for (position, (part, file)) in parts.into_iter().enumerate() {
        let image = begun.images.get(position).filter(|it| it.size_bytes <= DISK_MAX_BYTES);
        let described = image.and_then(|image| {
            let versions = Versions::decode(&image.versions, image.size_bytes)?.into_settled()?;
            Some(InstantDisk { part, image: file.image, size_bytes: image.size_bytes, versions })
        });
        disks.push(described.ok_or_else(|| failed(&vm, "its process gave an invalid answer"))?);
    }
    Ok(Taken {
        at_unix_ms: begun.at_unix_ms,
        quiescence: if begun.frozen { Quiescence::Frozen } else { Quiescence::Crash },
        disks,
        source: Source::Process(reader),
        untouched: None,
        end: Box::pin(async move {
            let reason = end.reason().await;
            failed(&vm, reason)
        }),
    })
}

/// A file without a name, so that its space is freed however the backup ends.
fn scratch_file(directory: &Path) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let path = directory.join(uuid::Uuid::new_v4().to_string());
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    fs::remove_file(&path)?;
    Ok(file)
}
