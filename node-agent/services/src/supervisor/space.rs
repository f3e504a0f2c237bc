//! Pauses a VM for lack of storage space, apart from a user's pause.
//!
//! The VM's process keeps that state, so it outlasts the agent. Release 0.2.0 does not know it: its processes cannot
//! enter it, and its agents cannot end it. There an ordinary pause takes its place, which a file marks as the agent's.

use std::fs::File;
use std::time::SystemTime;

use proto::v1::SetStorageRequest;
use proto::{Level, Name};
use tonic::{Code, Status};
use vm_process::DiskFile;

use super::client::ANSWER_TIMEOUT;
use super::state::remove_if_there;
use super::{Live, Supervisor, VmError, VmState};

/// Why a VM is paused for lack of space. Empty: not for that reason.
#[derive(Debug, Clone, Default)]
pub(super) struct SpacePause {
    /// As in the process's status.
    pub(super) shortage: String,
    pub(super) full_path: String,
    /// The shortage for which the agent holds an ordinary pause.
    held_for: String,
}

/// The disks that a VM writes, from its launch file.
#[derive(Debug, Clone, Default)]
pub struct WrittenDisks {
    pub files: Vec<DiskFile>,
    modified: Option<SystemTime>,
}

impl Supervisor {
    /// Cause and remedy, if the VM is paused for lack of space. Never blocks on a process.
    pub fn space_reason(&self, name: &Name) -> Option<String> {
        let live = self.live(name).ok()?;
        let SpacePause { shortage, full_path, held_for } = live.last().space.clone();
        let full = (!full_path.is_empty()).then(|| {
            format!(
                "no space is left for {full_path}: delete disks or snapshots, or enlarge its pool"
            )
        });
        [shortage, held_for].into_iter().find(|reason| !reason.is_empty()).or(full)
    }

    /// Reads the launch file again if it has changed.
    pub fn update_written_disks(&self, name: &Name, disks: &mut WrittenDisks) {
        let Ok(live) = self.live(name) else { return };
        let modified = live.files.launch().metadata().and_then(|file| file.modified()).ok();
        if modified != disks.modified
            && let Ok(launch) = live.files.read_launch()
        {
            // A process of release 0.2.0 does not report the size of its disks.
            live.memory.note_disks(launch.spec.declared_disk_bytes());
            live.raise_memory_limit();
            let files = launch.disks.into_iter().filter(|disk| !disk.readonly).collect();
            *disks = WrittenDisks { files, modified };
        }
    }

    /// Tells a VM's process about its storage, which pauses or resumes the guest. Idempotent.
    pub async fn set_storage(
        &self,
        name: &Name,
        request: &SetStorageRequest,
        level: Level,
    ) -> Result<(), VmError> {
        let live = self.live(name)?;
        let _pausing = live.pausing.lock().await;
        let (mut client, mut sent) = (live.client.clone(), request.clone());
        let mut ordinary = "";
        if level < Level::TWO {
            sent.shortage.clear();
            ordinary = &request.shortage;
        }
        match live.ask("describing its storage", ANSWER_TIMEOUT, client.set_storage(sent)).await {
            Err(VmError::Process { status, .. }) if status.code() == Code::Unimplemented => {
                ordinary = &request.shortage;
            }
            told => told?,
        }
        if !request.shortage.is_empty() || self.space_reason(name).is_some() {
            live.refresh().await;
        }
        live.hold_pause(ordinary).await
    }
}

impl Live {
    /// Begins the agent's ordinary pause, or ends it if `shortage` is empty.
    async fn hold_pause(&self, shortage: &str) -> Result<(), VmError> {
        let marker = self.files.space_marker();
        let state = self.last().state;
        if !shortage.is_empty() && state == VmState::Running {
            File::create(&marker).map_err(VmError::io("creating", &marker))?;
            self.pause().await?;
        } else if shortage.is_empty() && marker.exists() {
            self.resume().await?;
            remove_if_there(&marker)?;
        }
        let held_for = if marker.exists() { shortage } else { "" };
        held_for.clone_into(&mut self.last().space.held_for);
        Ok(())
    }

    /// Takes over the agent's pause, if there is one.
    pub(super) async fn pause_for_user(&self) -> Result<(), VmError> {
        let _pausing = self.pausing.lock().await;
        self.pause().await?;
        self.last().space.held_for.clear();
        remove_if_there(&self.files.space_marker())
    }

    pub(super) async fn resume_for_user(&self) -> Result<(), VmError> {
        let _pausing = self.pausing.lock().await;
        let held_for = self.last().space.held_for.clone();
        if held_for.is_empty() {
            return self.resume().await;
        }
        Err(self.refused("resume", Status::failed_precondition(held_for)))
    }
}
