//! What a live migration does for volumes of local block pools, and not for files.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster::Consistency;
use ha_manager::ClusterState;
use proto::record::SnapshotRecord;
use proto::v1::{CompleteMigrationRequest, DiskMoveRanges};
use proto::{Level, Name, NodeId, Reason, keys, parse_image};
use tokio::task::spawn_blocking;

use crate::documents::space;
use crate::failure::Failure;
use crate::migration::MovedDisk;
use crate::storage::image_uses;
use crate::store::{Store, lenient};
use crate::vms::Vms;
use crate::vms::disks::data_bounds;

/// The guest is paused meanwhile.
const COMPLETE_LIMIT: Duration = Duration::from_secs(10);

/// The volumes that move with a VM, each with its `pool/name`.
#[derive(Debug, Clone, Default)]
pub(super) struct Volumes(pub(super) Vec<(String, MovedDisk)>);

impl Volumes {
    /// Refuses volumes that cannot leave this node.
    pub(super) async fn check(&self, store: &Store, vm: &Name) -> Result<(), Failure> {
        let Some((first, _)) = self.0.first() else { return Ok(()) };
        if store.cluster().level() < Level::TWO {
            let cause = format!(
                "disk `{first}` of VM `{vm}` is a volume of this node, and migrating it needs \
                 feature level 2"
            );
            return Err(Failure::new(Reason::NotMigratable, cause).with_remedy(
                "run `clusterctl cluster upgrade finish`, or move it to another pool with \
                 `clusterctl vm disk move`",
            ));
        }
        // Also those of a deleted VM that had the disk.
        let all = store.cluster().range(keys::SNAPSHOTS, "", 0, Consistency::Linearizable).await?;
        for kv in all.kvs {
            let Ok(record) = serde_json::from_slice::<SnapshotRecord>(&kv.value) else { continue };
            let moves = |image: &&String| self.0.iter().any(|(moved, _)| moved == *image);
            let found = record.disks.iter().map(|disk| &disk.image).find(moves);
            let names = kv.key.strip_prefix(keys::SNAPSHOTS).and_then(|it| it.split_once('/'));
            if let (Some(image), Some((owner, snapshot))) = (found, names) {
                let cause = format!(
                    "disk `{image}` of VM `{vm}` has the snapshot `{snapshot}`, which cannot leave \
                     this node"
                );
                return Err(Failure::new(Reason::NotMigratable, cause).with_remedy(format!(
                    "run `clusterctl vm snapshot delete {owner} {snapshot}` first"
                )));
            }
        }
        Ok(())
    }

    /// Refuses a target whose pool would exceed its `overcommit_limit`.
    pub(super) async fn admit(&self, vms: &Vms, target: NodeId) -> Result<(), Failure> {
        let growth = |(image, moved): &(String, MovedDisk)| space::Growth {
            image: image.clone(),
            node: target,
            size_bytes: moved.size_bytes,
            plus_size_of: None,
        };
        let disks: Vec<space::Growth> = self.0.iter().map(growth).collect();
        space::admit(&vms.store, &vms.peers, disks).await.map(drop)
    }

    /// Tells the VM's process where the volumes have data. It reads a volume whole if that fails.
    pub(super) async fn send_ranges(self, vms: Vms, vm: Name, migration_id: String) {
        for (image, moved) in self.0 {
            let sent = send_ranges_of(&vms, &vm, &migration_id, image.clone(), moved.index).await;
            if let Err(failure) = sent {
                tracing::warn!(%vm, %image, "the migration reads the disk's holes too: {failure}");
            }
        }
    }

    /// Before the commit: has the target record that its volumes are filled.
    pub(super) async fn complete(
        &self,
        vms: &Vms,
        vm: &Name,
        target: NodeId,
        migration_id: &str,
    ) -> Result<(), Failure> {
        if self.0.is_empty() {
            return Ok(());
        }
        let images: Vec<String> = self.0.iter().map(|(image, _)| image.clone()).collect();
        let (vm, migration_id) = (vm.to_string(), migration_id.to_owned());
        let mut peer = vms.peers.client(target)?;
        let asked = peer.complete_migration(CompleteMigrationRequest { vm, migration_id, images });
        let answer = tokio::time::timeout(COMPLETE_LIMIT, asked).await.map_err(|_| {
            Failure::new(Reason::MigrationFailed, "the target did not confirm its disks in time")
        })?;
        answer.map(drop).map_err(|status| vms.peers.unreachable(target, &status).into())
    }
}

async fn send_ranges_of(
    vms: &Vms,
    vm: &Name,
    migration_id: &str,
    image: String,
    index: u16,
) -> Result<(), Failure> {
    let pools = vms.store.open_pools(Consistency::Stale).await?;
    let bounds = spawn_blocking(move || data_bounds(&pools, &image)).await?;
    let migrated_disk = Some(u32::from(index));
    let ranges = DiskMoveRanges { id: migration_id.to_owned(), bounds, migrated_disk };
    Ok(vms.supervisor.set_disk_move_ranges(vm, ranges).await?)
}

/// The eligible nodes that have all of the VM's local block pools. `None`: it uses no such pool.
pub(super) async fn possible_nodes(
    store: &Store,
    state: &ClusterState,
    vm: &Name,
) -> Result<Option<BTreeSet<NodeId>>, Failure> {
    let document = store.document(vm, Consistency::Stale).await?;
    let Some(spec) = document.and_then(|it| lenient::vm_spec(&it.value).ok()) else {
        return Ok(None);
    };
    let pools = store.open_pools(Consistency::Stale).await?;
    let used = image_uses(&spec).filter_map(|used| pools.block(&parse_image(&used.image).ok()?.0));
    let local: Vec<_> = used.filter(|pool| !pool.spec.kind.capabilities().shared).collect();
    if local.is_empty() {
        return Ok(None);
    }
    let mut nodes = BTreeSet::new();
    for (id, view) in &state.nodes {
        let is_eligible = state.rules.eligible_nodes(vm).is_none_or(|it| it.contains(id));
        if is_eligible && local.iter().all(|pool| pool.includes(&view.record.name)) {
            nodes.insert(*id);
        }
    }
    Ok(Some(nodes))
}
