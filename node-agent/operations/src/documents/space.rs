//! Checks new and larger disks against their pools: warns of overcommit, and refuses it beyond a
//! pool's `overcommit_limit`.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::Consistency;
use proto::documents::StorageDocument;
use proto::v1::pool_peer_client::PoolPeerClient;
use proto::v1::{PoolNode, ReportPoolRequest};
use proto::{Name, NodeId, Reason, keys, parse_image};
use tokio::sync::{Mutex, MutexGuard};

use super::plan::{Plan, Present};
use crate::failure::Failure;
use crate::health::pool_space::{Images, PoolSpace};
use crate::peers::Peers;
use crate::storage::Pools;
use crate::storage::space::Promise;
use crate::store::Store;

/// How long a change waits for a measurement that can only lead to a warning.
const WARNING_WAIT: Duration = Duration::from_secs(2);
const LIMIT_WAIT: Duration = Duration::from_secs(20);

static TURN: Mutex<()> = Mutex::const_new(());

/// A disk that is to be created or grown.
#[derive(Debug, Clone)]
pub struct Growth {
    /// `pool/name`.
    pub image: String,
    /// The node of its VM.
    pub node: NodeId,
    pub size_bytes: u64,
    /// An image of the same pool whose present size is added to `size_bytes`.
    pub(crate) plus_size_of: Option<String>,
}

/// While this exists, this node admits no other disk to a pool with a limit.
#[derive(Debug, Default)]
pub struct Admitted {
    pub(crate) warnings: Vec<String>,
    turn: Option<MutexGuard<'static, ()>>,
}

/// The disks to which a change of documents gives a new or larger `size`, and the first such document.
pub(super) fn planned<'a>(present: &Present, plan: &'a Plan) -> (&'a str, Vec<Growth>) {
    let (mut first, mut all) = (None, Vec::new());
    for (path, spec, node) in &plan.look_at {
        let before = present.spec(&spec.name);
        for disk in &spec.disks {
            let old = before.iter().flat_map(|it| &it.disks).find(|it| it.image == disk.image);
            let old_bytes = old.and_then(|it| it.size).map_or(0, |size| size.0);
            if let Some(size) = disk.size.filter(|size| size.0 > old_bytes) {
                let image = disk.image.clone();
                all.push(Growth { image, node: *node, size_bytes: size.0, plus_size_of: None });
                first = first.or(Some(path.as_str()));
            }
        }
    }
    (first.unwrap_or_default(), all)
}

/// Fails if a pool would exceed its limit, or has one and cannot be measured.
pub async fn admit(store: &Store, peers: &Peers, disks: Vec<Growth>) -> Result<Admitted, Failure> {
    let mut admitted = Admitted::default();
    if disks.is_empty() {
        return Ok(admitted);
    }
    let mut places = BTreeMap::<(Name, NodeId), &str>::new();
    for disk in &disks {
        if let Ok((pool, _)) = parse_image(&disk.image) {
            places.insert((pool, disk.node), &disk.image);
        }
    }
    let read = store.entries::<StorageDocument>(keys::STORAGE_DOCUMENT, Consistency::Stale).await?;
    let pools = Pools::of(&read.value, store.cluster());
    for ((name, node), image) in places {
        let Some(spec) = read.value.pools.get(&name) else { continue };
        if !peers.name_of(node).parse().is_ok_and(|node| spec.includes(&node)) {
            continue;
        }
        let pool = PoolSpace { store, name: &name, spec, node };
        let Some(limit) = spec.overcommit_limit else {
            let after = forecast(pool, (peers, &pools), &disks, WARNING_WAIT).await;
            admitted
                .warnings
                .extend(after.ok().flatten().and_then(|it| pool.overcommit_warning(it)));
            continue;
        };
        if admitted.turn.is_none() {
            admitted.turn = Some(TURN.lock().await);
        }
        if let Some(after) = forecast(pool, (peers, &pools), &disks, LIMIT_WAIT).await? {
            after.check(image, &pool.place(), limit)?;
        }
    }
    admitted.warnings.dedup();
    Ok(admitted)
}

/// The pool's promise with these disks. `None`: they add nothing.
async fn forecast(
    pool: PoolSpace<'_>,
    (peers, pools): (&Peers, &Pools),
    disks: &[Growth],
    wait: Duration,
) -> Result<Option<Promise>, Failure> {
    let measured = tokio::time::timeout(wait, measure(pool, peers, pools)).await.ok().flatten();
    let Some((space, images)) = measured.filter(|(space, _)| space.promised_bytes.is_some()) else {
        let cause = format!("{} has an `overcommit_limit`, and cannot be measured", pool.place());
        return Err(Failure::new(Reason::StorageUnavailable, cause)
            .with_remedy(format!("see `clusterctl storage show {}`", pool.name)));
    };
    let prefix = format!("{}/", pool.name);
    let mut involved = Vec::new();
    for disk in disks {
        involved.extend(disk.image.strip_prefix(&prefix));
        involved.extend(disk.plus_size_of.as_ref().and_then(|image| image.strip_prefix(&prefix)));
    }
    let mut declared = pool.declared(&images, &involved).await?;
    let before_bytes = pool.promised(&images, &declared);
    for disk in disks {
        let Some(name) = disk.image.strip_prefix(&prefix) else { continue };
        let base = disk.plus_size_of.as_ref().and_then(|image| image.strip_prefix(&prefix));
        let base_bytes =
            base.and_then(|it| images.get(it).copied().max(declared.named.get(it).map(|it| it.0)));
        let size_bytes = disk.size_bytes.saturating_add(base_bytes.unwrap_or(0));
        declared.named.insert(name.to_owned(), (size_bytes, disk.node));
    }
    let promised_bytes = pool.promised(&images, &declared);
    let after = Promise { promised_bytes, capacity_bytes: space.capacity_bytes() };
    Ok((promised_bytes > before_bytes).then_some(after))
}

async fn measure(pool: PoolSpace<'_>, peers: &Peers, pools: &Pools) -> Option<(PoolNode, Images)> {
    if pool.node == pool.store.cluster().node_id() {
        return pool.measure(pools).await.ok();
    }
    let mut client = PoolPeerClient::new(peers.channel(pool.node).ok()?);
    let request = ReportPoolRequest { pool: pool.name.to_string() };
    let report = client.report_pool(request).await.ok()?.into_inner();
    Some((report.space?, report.image_bytes))
}
