//! The reconciler as operations see it.

use std::sync::Arc;

use proto::Name;
use proto::record::Placement;

use super::{LaunchError, ha_binding};
use crate::failure::Failure;
use crate::node::Node;
use crate::supervisor::Launch;

/// The steps of the reconciler that operations also run. The control loops share the node, so this
/// holds it, but exposes only these calls.
#[derive(Debug, Clone)]
pub struct Reconciler(Arc<Node>);

impl Reconciler {
    pub fn of(node: &Arc<Node>) -> Self {
        Self(node.clone())
    }

    /// Checks that this node may run such a VM at all.
    pub async fn may_run(&self, placement: &Placement) -> Result<(), LaunchError> {
        super::may_run(&self.0, placement).await
    }

    /// Resolves the VM's document to this node's files and bridges.
    pub async fn make_launch(
        &self,
        vm: &Name,
        placement: &Placement,
    ) -> Result<Launch, LaunchError> {
        super::make_launch(&self.0, vm, placement).await
    }

    /// Enforces the node lease on the VM's process. The caller holds the VM's job.
    pub async fn enforce_lease(&self, vm: &Name) -> Result<(), Failure> {
        ha_binding::begin(&self.0, vm).await.map_err(Failure::from)
    }

    /// Stops enforcing the lease, unless the placement says HA. The caller holds the VM's job.
    pub async fn release_lease(&self, vm: &Name) -> Result<(), Failure> {
        ha_binding::end(&self.0, vm).await.map_err(Failure::from)
    }

    /// Wakes the cleanup of migrated disks.
    pub fn wake_disk_cleanup(&self) {
        self.0.transit.notify_one();
    }
}
