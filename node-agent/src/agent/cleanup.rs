//! Connects each resource of an operation to the code that cleans it.

use std::sync::{Arc, Weak};

use proto::Reason;

use crate::backups::restore::{Restores, finish};
use crate::backups::{Backups, interrupted, verify};
use crate::documents::Documents;
use crate::failure::Failure;
use crate::node::Node;
use crate::operation::{Cleaned, Cleaner, Cleanup, Resource};
use crate::reconcile::disk_moves;
use crate::vms::{self, Vms};

/// Weak, because the node owns the operations.
#[derive(Debug)]
pub(super) struct NodeCleaner(pub(super) Weak<Node>);

#[tonic::async_trait]
impl Cleaner for NodeCleaner {
    async fn clean(&self, cleanup: &Cleanup, resource: &Resource) -> Result<Cleaned, Failure> {
        let stopping = || Failure::new(Reason::Unavailable, "the agent is stopping");
        let node = self.0.upgrade().ok_or_else(stopping)?;
        clean(&node, cleanup, resource).await
    }
}

async fn clean(
    node: &Arc<Node>,
    cleanup: &Cleanup,
    resource: &Resource,
) -> Result<Cleaned, Failure> {
    let vms = Vms::of(node);
    match resource {
        Resource::Resize { image, size_bytes } => {
            vms::disks::finish_resize(&vms, cleanup, image, *size_bytes).await
        }
        Resource::Backup { repo } => {
            Box::pin(interrupted::settle(&Backups::of(node), cleanup, repo)).await
        }
        Resource::LiveCopy => disk_moves::end_live_copy(node, cleanup).await,
        Resource::TemporaryVm { name, id, images } => {
            Box::pin(verify::remove_temporary(&Restores::of(node), name, *id, images)).await
        }
        Resource::ReplacedImage { image, identity, by } => {
            finish::replaced_image(&Restores::of(node), cleanup, image, identity, by).await
        }
        Resource::RestoredVm { id, is_pc, event } => {
            finish::restored_vm(&Restores::of(node), cleanup, *id, *is_pc, event).await
        }
        Resource::Snapshot { tag, images, memory, .. } => {
            vms::snapshots::clean(&vms, cleanup, tag, images, *memory).await
        }
        Resource::Rollback { snapshot, tag, memory, .. } => {
            vms::snapshots::finish_rollback(&vms, cleanup, snapshot, tag, *memory).await
        }
        Resource::NewImage { image } => vms::cleanup::new_image(&vms, cleanup, image).await,
        Resource::ArrivedImage { image } => {
            vms::migrate::offline::cleanup::arrived(&vms, cleanup, image).await
        }
        Resource::DepartedImage { node, .. } | Resource::SnapshotFiles { node, .. } => {
            vms::migrate::offline::cleanup::discard_on(&vms, cleanup, *node, resource).await
        }
        Resource::Scratch { pool } => vms::cleanup::scratch(&vms, cleanup, pool).await,
        Resource::CloneSnapshot { image } => {
            vms::cleanup::clone_snapshot(&vms, cleanup, image).await
        }
        Resource::OldImage { image, identity } => {
            vms::cleanup::old_image(&vms, &Documents::of(node), cleanup, image, identity).await
        }
    }
}
