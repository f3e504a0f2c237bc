//! Moves and grows the disks of a running VM, and keeps its launch file in step.

use std::path::Path;

use proto::v1::{
    DiskMoveRanges, DiskMoveStatus, GrowDiskRequest, MoveDisksRequest, MovedImage,
    ResolveDiskMoveRequest, VmProcessEmpty,
};
use proto::{ByteSize, DiskFormat, Name};
use tonic::Code;
use vm_process::handover;

use super::client::{ANSWER_TIMEOUT, FLUSH_TIMEOUT};
use super::{Launch, Supervisor, VmError};

impl Supervisor {
    /// The disk move of a VM's process. `None`: the process is too old to move or grow disks.
    pub async fn disk_move(&self, vm: &Name) -> Result<Option<DiskMoveStatus>, VmError> {
        let live = self.live(vm)?;
        let mut client = live.client.clone();
        let asked = client.show_disk_move(VmProcessEmpty {});
        match live.answer("asking for its disk move", ANSWER_TIMEOUT, asked).await {
            Ok(answer) => Ok(Some(answer)),
            Err(VmError::Process { status, .. }) if status.code() == Code::Unimplemented => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// The VMs that are paused until [`Self::resolve_disk_move`], as last seen. Never blocks on a process.
    pub fn awaiting_disk_moves(&self) -> Vec<Name> {
        let names = self.running().into_iter().map(|vm| vm.name);
        names.filter(|vm| self.live(vm).is_ok_and(|live| live.last().awaits_disk_move)).collect()
    }

    /// Has the process copy disks to empty images, which may take hours. Afterwards the VM is paused until
    /// [`Self::resolve_disk_move`].
    pub async fn move_disks(&self, vm: &Name, request: &MoveDisksRequest) -> Result<(), VmError> {
        let live = self.live(vm)?;
        let mut files = Vec::new();
        for moved in &request.images {
            for readonly in [false, true] {
                files.push(live.open(Path::new(&moved.to_path), readonly).await?);
            }
        }
        let socket = live.files.device_socket();
        handover::send(&socket, &files).map_err(VmError::io("sending files to", &socket))?;
        // The process's lock would last for as long as a file is open here.
        drop(files);
        let mut client = live.own_client();
        let moved = client.move_disks(request.clone()).await;
        moved.map(drop).map_err(|status| live.refused("copying its disk", status))
    }

    /// Tells a move that awaits its ranges where the disk has data.
    pub async fn set_disk_move_ranges(
        &self,
        vm: &Name,
        ranges: DiskMoveRanges,
    ) -> Result<(), VmError> {
        let live = self.live(vm)?;
        let mut client = live.client.clone();
        live.ask("sending its disk's ranges", FLUSH_TIMEOUT, client.set_disk_move_ranges(ranges))
            .await
    }

    /// Ends a move: the VM runs on, with the copies if it was `committed`, for which the caller holds the VM's job.
    /// Idempotent.
    pub async fn resolve_disk_move(
        &self,
        vm: &Name,
        request: &MoveDisksRequest,
        committed: bool,
    ) -> Result<(), VmError> {
        let live = self.live(vm)?;
        if committed {
            // First: until the process is told, it refuses to list its devices, and the next agent repeats this.
            let mut launch = live.files.read_launch()?;
            for moved in &request.images {
                follow(&mut launch, moved);
            }
            live.files.change_launch(&launch)?;
        }
        let mut client = live.client.clone();
        let word = ResolveDiskMoveRequest { id: request.id.clone(), committed };
        let resolved =
            live.ask("ending its disk move", FLUSH_TIMEOUT, client.resolve_disk_move(word)).await;
        live.refresh().await;
        resolved
    }

    /// Tells the process and its guest that the disk at `path` has grown to at least `size_bytes`.
    pub async fn grow_disk(&self, vm: &Name, path: &Path, size_bytes: u64) -> Result<(), VmError> {
        let live = self.live(vm)?;
        let mut client = live.client.clone();
        let request = GrowDiskRequest { path: path.display().to_string(), size_bytes };
        live.ask("growing its disk", FLUSH_TIMEOUT, client.grow_disk(request)).await
    }

    /// Notes the `size` that the VM's document now gives a disk. The caller holds the VM's job.
    pub fn note_disk_size(
        &self,
        vm: &Name,
        image: &str,
        size: Option<ByteSize>,
    ) -> Result<(), VmError> {
        let live = self.live(vm)?;
        let mut launch = live.files.read_launch()?;
        for disk in launch.spec.disks.iter_mut().filter(|disk| disk.image == image) {
            disk.size = size;
        }
        live.files.change_launch(&launch)
    }
}

/// Makes a launch name the copy of an image. Idempotent.
fn follow(launch: &mut Launch, moved: &MovedImage) {
    // A disk that was unplugged is still listed, and its device's name may have been reused for the copy.
    let outdated = launch.disks.iter().position(|file| {
        file.image != moved.from_image
            && (file.path == Path::new(&moved.to_path) || file.image == moved.to_image)
    });
    let has_source = launch.images().any(|(_, file)| file.image == moved.from_image);
    if let Some(number) = outdated.filter(|number| has_source && *number < launch.spec.disks.len())
    {
        launch.disks.remove(number);
        launch.spec.disks.remove(number);
    }
    for file in launch.disks.iter_mut().chain(&mut launch.variables).chain(&mut launch.pc.tpm) {
        if file.image == moved.from_image {
            file.image.clone_from(&moved.to_image);
            file.path = moved.to_path.clone().into();
        }
    }
    for disk in launch.spec.disks.iter_mut().filter(|disk| disk.image == moved.from_image) {
        disk.image.clone_from(&moved.to_image);
        disk.format = if moved.qcow2 { DiskFormat::Qcow2 } else { DiskFormat::Raw };
    }
}
