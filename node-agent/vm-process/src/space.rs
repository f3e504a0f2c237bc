//! Pauses the guest while its disks lack space.
//!
//! Only the vCPUs stop, so the disks can retry their requests. This is independent of a user's pause and of a
//! snapshot's: the guest runs when none of them applies.

use std::time::Duration;

use proto_internal::v1::SetStorageRequest;
use tonic::Status;

use super::control::{Control, chain};

/// How soon vCPUs that could not be resumed are tried again.
const RETRY: Duration = Duration::from_secs(1);

impl Control {
    /// Runs for the process's life.
    pub(super) fn watch_space(&self) {
        loop {
            self.space.wait_until(true);
            self.machine.stall();
            tracing::warn!("paused: the storage has no space");
            self.space.wait_until(false);
            while let Err(error) = self.machine.end_stall() {
                tracing::error!(error = chain(&error), "cannot resume the VM");
                std::thread::sleep(RETRY);
            }
            tracing::info!("the storage has space again");
        }
    }

    pub(super) fn set_storage(&self, request: SetStorageRequest) {
        let SetStorageRequest { shortage, thin_paths, sparse_paths } = request;
        self.space.set_shortage(Some(shortage).filter(|reason| !reason.is_empty()));
        // The bus stays locked while a device waits for hung storage; the agent repeats the request.
        if self.machine.pci().disk_health().is_none() {
            return;
        }
        let image = |path: &String| self.image_at(path).ok();
        thin_paths.iter().filter_map(image).for_each(|image| image.declare_thin());
        sparse_paths.iter().filter_map(image).for_each(|image| image.declare_sparse());
    }

    /// Refuses what needs a running guest.
    pub(super) fn must_have_space(&self) -> Result<(), Status> {
        if !self.space.is_waiting() {
            return Ok(());
        }
        Err(Status::failed_precondition(
            "the VM is paused because its storage is full: free space in the pool, and it resumes by itself",
        ))
    }
}
