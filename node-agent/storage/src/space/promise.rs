//! Promised space: what a pool's images would take if all of them were written in full.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use cluster::Consistency;
use proto_internal::Reason;
use proto_types::documents::PoolSpec;
use proto_types::record::PoolKind;
use proto_types::{Name, NodeId, parse_image};

use super::percent;
use crate::block::Context;
use crate::replicated::record::VolumeRecord;
use crate::replicated::{link, successor};
use crate::thin::ThinPool;
use crate::{Pools, StorageError};

type Result<T> = std::result::Result<T, StorageError>;

/// How long an inventory that needed a program is used again, unless the pool has a limit.
const VALID_FOR: Duration = Duration::from_secs(60);

static LISTED: Mutex<BTreeMap<Name, (Instant, Inventory)>> = Mutex::new(BTreeMap::new());

/// What a pool holds on this node.
#[derive(Debug, Clone, Default)]
pub struct Inventory {
    /// The full size of each image; 0: a replicated disk without a copy here.
    pub image_bytes: BTreeMap<String, u64>,
    /// Of a thin pool.
    pub metadata_used_percent: Option<u32>,
}

/// `None` if the pool cannot be listed within `limit`. Opens no image, and needs no quorum.
pub async fn inventory(
    pools: &Pools,
    (name, spec): (&Name, &PoolSpec),
    limit: Duration,
) -> Option<Inventory> {
    let (block, name, path) = (pools.block(name), name.clone(), spec.path.clone());
    let list = move || {
        let mut inventory = match &block {
            Some(context) if context.spec.kind == PoolKind::Replicated => replicated(context),
            Some(context) => volumes(context),
            None => Ok(Inventory::default()),
        }
        .ok()?;
        // An imported file counts in a block pool too: it becomes a volume when a VM writes to it.
        for entry in std::fs::read_dir(path).ok()?.flatten() {
            if let Ok(file) = entry.file_name().into_string()
                && parse_image(&format!("{name}/{file}")).is_ok()
                && let Ok(metadata) = entry.metadata()
                && metadata.is_file()
                && metadata.len() > 0
            {
                inventory.image_bytes.entry(file).or_insert(metadata.len());
            }
        }
        Some(inventory)
    };
    crate::usage::within(limit, &format!("inventory of {}", spec.path), list).await?
}

fn replicated(context: &Context) -> Result<Inventory> {
    let thin = ThinPool::of(context);
    let status = thin.exists().then(|| thin.status().ok()).flatten();
    Ok(Inventory {
        image_bytes: copies_on(context, context.me())?,
        metadata_used_percent: status.map(|it| percent(it.metadata_used_bytes, it.metadata_bytes)),
    })
}

fn volumes(context: &Context) -> Result<Inventory> {
    let listed = || LISTED.lock().unwrap_or_else(PoisonError::into_inner);
    let recent = listed().get(&context.name).filter(|(at, _)| at.elapsed() < VALID_FOR).cloned();
    if let Some((_, inventory)) = recent.filter(|_| context.spec.overcommit_limit.is_none()) {
        return Ok(inventory);
    }
    let volumes = context.driver().volumes()?.into_iter();
    let inventory = Inventory {
        image_bytes: volumes.map(|volume| (volume.name, volume.size_bytes)).collect(),
        metadata_used_percent: match context.spec.kind {
            PoolKind::LvmThin => Some(crate::lvm::thin_metadata_percent(context.clone())?),
            _ => None,
        },
    };
    listed().insert(context.name.clone(), (Instant::now(), inventory.clone()));
    Ok(inventory)
}

/// Each disk of a replicated pool with its size if it has or is getting a copy on `node`, else 0.
fn copies_on(context: &Context, node: NodeId) -> Result<BTreeMap<String, u64>> {
    let prefix = VolumeRecord::prefix(&context.name);
    let records = context.list::<VolumeRecord>(&prefix, Consistency::Stale)?.into_iter();
    let disks = records.filter(|(name, ..)| !successor::is_auxiliary(name));
    let sizes = disks.map(|(name, record, _)| {
        let is_here = record.copy_on(node).is_some()
            || record.move_to == Some(node)
            || record.reserved_on(node) > 0;
        (name, if is_here { record.size_bytes } else { 0 })
    });
    Ok(sizes.collect())
}

/// What a pool has promised, or would.
#[derive(Debug, Clone, Copy)]
pub struct Promise {
    pub promised_bytes: u64,
    /// 0: unknown.
    pub capacity_bytes: u64,
}

impl Promise {
    pub fn exceeds(self, limit_percent: u32) -> bool {
        let allowed = u128::from(self.capacity_bytes) * u128::from(limit_percent) / 100;
        self.capacity_bytes > 0 && u128::from(self.promised_bytes) > allowed
    }

    /// Fails beyond the limit. `place` names the pool, and the node if each has its own space.
    pub fn check(self, image: &str, place: &str, limit_percent: u32) -> Result<()> {
        if !self.exceeds(limit_percent) {
            return Ok(());
        }
        let message = format!(
            "with `{image}`, {place} would promise {} MiB, which is more than its limit of \
             {limit_percent} % of {} MiB: use a smaller disk, delete disks, or raise \
             `overcommit_limit` with `clusterctl config edit storage`",
            self.promised_bytes.div_ceil(1 << 20),
            self.capacity_bytes >> 20
        );
        Err(StorageError::refused(Reason::StorageFull, message))
    }
}

/// Refuses `added_bytes` more for `image` on these nodes of a replicated pool, beyond its limit.
pub fn check_promise(
    context: &Context,
    image: &str,
    nodes: &[NodeId],
    added_bytes: u64,
) -> Result<()> {
    let Some(limit) = context.spec.overcommit_limit.filter(|_| added_bytes > 0) else {
        return Ok(());
    };
    let name = image.rsplit('/').next().unwrap_or(image);
    let key = VolumeRecord::key(&context.name, name);
    let record = context.get::<VolumeRecord>(&key, Consistency::Stale)?;
    let members = link::members(context)?;
    for node in context.cluster.members().iter().filter(|it| nodes.contains(&it.node_id)) {
        let mut sizes = copies_on(context, node.node_id)?;
        // A move that is already requested must not count twice.
        if record.as_ref().is_some_and(|(record, _)| record.copy_on(node.node_id).is_none()) {
            sizes.remove(name);
        }
        let promise = Promise {
            promised_bytes: sizes.into_values().fold(added_bytes, u64::saturating_add),
            capacity_bytes: members
                .get(&node.node_id)
                .and_then(|it| it.capacity_bytes)
                .unwrap_or(0),
        };
        promise.check(image, &format!("pool `{}` on node {}", context.name, node.name), limit)?;
    }
    Ok(())
}
