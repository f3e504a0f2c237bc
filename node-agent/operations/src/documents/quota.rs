//! Quotas: the totals of the VMs that a user's operator grants cover.
//!
//! Invariant: two requests never both fit into the same remainder. Whatever raises a total commits
//! through the [`Ledger`]. The [`turn`] spares one node's requests the conflicts; below feature
//! level 2, the leader's turn is the only guard.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster::{Consistency, Txn};
use proto::documents::{GrantSpec, Role};
use proto::{ByteSize, DiskSpec, Name, NodeId, Reason, VmSpec};
use tokio::sync::{Mutex, MutexGuard};

use super::Documents;
use super::confined::find_image;
use super::quota_ledger::{Ledger, Reservation};
use crate::access::{Caller, Limits, Scope};
use crate::failure::Failure;

const TURN_WAIT: Duration = Duration::from_secs(30);

static TURN: Mutex<()> = Mutex::const_new(());

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Used {
    pub cpus: u64,
    pub memory_bytes: u64,
    pub disk_bytes: u64,
}

impl Used {
    fn plus(self, more: Self) -> Self {
        Self {
            cpus: self.cpus.saturating_add(more.cpus),
            memory_bytes: self.memory_bytes.saturating_add(more.memory_bytes),
            disk_bytes: self.disk_bytes.saturating_add(more.disk_bytes),
        }
    }

    fn minus(self, less: Self) -> Self {
        Self {
            cpus: self.cpus.saturating_sub(less.cpus),
            memory_bytes: self.memory_bytes.saturating_sub(less.memory_bytes),
            disk_bytes: self.disk_bytes.saturating_sub(less.disk_bytes),
        }
    }
}

fn with_quota(caller: &Caller) -> Option<&Scope> {
    caller.scope().filter(|scope| scope.quota != Limits::default())
}

/// Waits until no other change under a quota is under way. `None` for a caller without a quota.
pub async fn turn(caller: &Caller) -> Result<Option<MutexGuard<'static, ()>>, Failure> {
    if with_quota(caller).is_none() {
        return Ok(None);
    }
    let turn = tokio::time::timeout(TURN_WAIT, TURN.lock()).await.map_err(|_| {
        Failure::new(Reason::Conflict, "another change under a quota is taking long")
            .with_remedy("try again")
    })?;
    Ok(Some(turn))
}

/// A disk's `size`, or else the size of its image.
async fn disk_bytes(
    documents: &Documents,
    caller: &Caller,
    (vm, owner): (&Name, Option<NodeId>),
    disk: &DiskSpec,
) -> Result<u64, Failure> {
    if let Some(size) = disk.size {
        return Ok(size.0);
    }
    let owner = match owner {
        Some(owner) => owner,
        None => {
            let placement = documents.store.placement(vm).await?;
            placement.map_or(documents.node_id, |it| it.value.owner)
        }
    };
    let image = find_image(documents, caller, owner, &disk.image).await?;
    Ok(image.map_or(0, |image| image.size_bytes))
}

/// What one VM counts for. Its disks are looked at only if `disks` is set.
async fn size_of(
    documents: &Documents,
    caller: &Caller,
    (spec, owner): (&VmSpec, Option<NodeId>),
    disks: bool,
) -> Result<Used, Failure> {
    let mut used = Used { cpus: spec.cpus.into(), memory_bytes: spec.memory.0, disk_bytes: 0 };
    for disk in &spec.disks {
        if disks && !disk.readonly {
            let bytes = disk_bytes(documents, caller, (&spec.name, owner), disk).await?;
            used.disk_bytes = used.disk_bytes.saturating_add(bytes);
        }
    }
    Ok(used)
}

async fn covered(
    documents: &Documents,
    consistency: Consistency,
    covers: impl Fn(&VmSpec) -> bool + Send + Sync,
) -> Result<Vec<VmSpec>, Failure> {
    let specs = documents.store.with_specs(consistency, |specs| {
        specs
            .values()
            .map(|spec| spec.get())
            .filter(|spec| covers(spec))
            .cloned()
            .collect::<Vec<_>>()
    });
    Ok(specs.await?)
}

/// The totals under these grants, for display. A disk that cannot be looked at counts as empty.
pub async fn used(
    documents: &Documents,
    caller: &Caller,
    grants: &[GrantSpec],
) -> Result<Used, Failure> {
    let specs = covered(documents, Consistency::Stale, |spec: &VmSpec| {
        let mut own = grants.iter().filter(|grant| grant.role >= Role::Operator);
        own.any(|grant| grant.covers(spec.name.as_str(), &spec.tags))
    });
    let specs = specs.await?;
    let deadline = tokio::time::Instant::now() + Duration::from_secs(2);
    let mut total = Used::default();
    for spec in &specs {
        let whole = size_of(documents, caller, (spec, None), true);
        let whole = tokio::time::timeout_at(deadline, whole).await.ok().and_then(Result::ok);
        total = total.plus(match whole {
            Some(used) => used,
            None => size_of(documents, caller, (spec, None), false).await?,
        });
    }
    Ok(total)
}

/// Refuses these VMs, as they would be, if they raise a total above the caller's quota.
pub(super) async fn admit(
    documents: &Documents,
    caller: &Caller,
    written: &[(&VmSpec, NodeId)],
) -> Result<Ledger, Failure> {
    let Some(scope) = with_quota(caller).filter(|_| !written.is_empty()) else {
        return Ok(Ledger::default());
    };
    let disks = scope.quota.disk_bytes.is_some();
    let names: BTreeSet<&Name> = written.iter().map(|(spec, _)| &spec.name).collect();
    let before = covered(documents, Consistency::Stale, |spec: &VmSpec| names.contains(&spec.name));
    let before = before.await?;
    let (mut old, mut new) = (Used::default(), Used::default());
    for spec in &before {
        old = old.plus(size_of(documents, caller, (spec, None), disks).await?);
    }
    for (spec, owner) in written {
        new = new.plus(size_of(documents, caller, (*spec, Some(*owner)), disks).await?);
    }
    admit_more(documents, caller, new.minus(old)).await
}

/// Refuses a copy of this VM that would not fit, before its disks are copied. Returns the indices
/// of the disks whose image is larger than their `size`. The copy must omit it to count in full.
pub(crate) async fn admit_copy(
    documents: &Documents,
    caller: &Caller,
    source: &VmSpec,
) -> Result<Vec<usize>, Failure> {
    let Some(scope) = with_quota(caller) else { return Ok(Vec::new()) };
    let mut more = size_of(documents, caller, (source, None), false).await?;
    let mut understated = Vec::new();
    for (index, disk) in source.disks.iter().enumerate() {
        if disk.readonly || scope.quota.disk_bytes.is_none() {
            continue;
        }
        let image = DiskSpec { size: None, ..disk.clone() };
        let present = disk_bytes(documents, caller, (&source.name, None), &image).await?;
        let stated = disk.size.map_or(present, |size| size.0);
        if stated < present {
            understated.push(index);
        }
        more.disk_bytes = more.disk_bytes.saturating_add(stated.max(present));
    }
    admit_more(documents, caller, more).await?;
    Ok(understated)
}

/// Refuses to grow a disk to this size, or by it, if that would not fit.
pub(crate) async fn admit_resize(
    documents: &Documents,
    caller: &Caller,
    disk: (&Name, &DiskSpec),
    size: (u64, bool),
) -> Result<(), Failure> {
    let more = growth(documents, caller, disk, size).await?;
    admit_more(documents, caller, more).await.map(drop)
}

/// As [`admit_resize`], and the new size counts for as long as the key `holder` exists.
pub async fn reserve(
    documents: &Documents,
    caller: &Caller,
    holder: &str,
    (vm, disk): (&Name, &DiskSpec),
    size_bytes: u64,
) -> Result<(), Failure> {
    if with_quota(caller).is_none_or(|scope| scope.quota.disk_bytes.is_none()) {
        return Ok(());
    }
    let more = growth(documents, caller, (vm, disk), (size_bytes, false)).await?;
    if more == Used::default() {
        return Ok(());
    }
    let _turn = turn(caller).await?;
    cluster::retry_cas!(Failure::contended("the use of the quota"), {
        let mut ledger = admit_more(documents, caller, more).await?;
        let (holder, image) = (holder.to_owned(), disk.image.clone());
        ledger.reservations.push(Reservation { holder, image, size_bytes });
        let txn = ledger.guard(Txn::new().by(&caller.user));
        if documents.store.cluster().txn(txn).await?.committed() {
            return Ok(());
        }
    })
}

async fn growth(
    documents: &Documents,
    caller: &Caller,
    (vm, disk): (&Name, &DiskSpec),
    (size_bytes, relative): (u64, bool),
) -> Result<Used, Failure> {
    let counted = disk_bytes(documents, caller, (vm, None), disk).await?;
    let image = DiskSpec { size: None, ..disk.clone() };
    let present = disk_bytes(documents, caller, (vm, None), &image).await?.max(counted);
    let size = size_bytes.saturating_add(if relative { present } else { 0 });
    Ok(Used { disk_bytes: size.saturating_sub(counted), ..Used::default() })
}

async fn admit_more(documents: &Documents, caller: &Caller, more: Used) -> Result<Ledger, Failure> {
    let Some(scope) = with_quota(caller).filter(|_| more != Used::default()) else {
        return Ok(Ledger::default());
    };
    let ledger = Ledger::read(&documents.store).await?;
    let specs = covered(documents, Consistency::Linearizable, |spec: &VmSpec| {
        scope.operates(spec.name.as_str(), &spec.tags)
    });
    let mut specs = specs.await?;
    for spec in &mut specs {
        ledger.apply(spec);
    }
    let disks = scope.quota.disk_bytes.is_some() && more.disk_bytes > 0;
    let mut used = Used::default();
    for spec in &specs {
        used = used.plus(size_of(documents, caller, (spec, None), disks).await?);
    }
    match excess(scope.quota, used, more) {
        None => Ok(ledger),
        Some(excess) => {
            let cause = format!("the quota of `{}` is exceeded: {excess}", caller.user);
            Err(Failure::new(Reason::QuotaExceeded, cause)
                .with_remedy("delete or shrink a VM, or ask an administrator for a larger quota"))
        }
    }
}

/// A total that is above its limit already may stay or fall.
fn excess(quota: Limits, used: Used, more: Used) -> Option<String> {
    let totals = [
        ("cpus", quota.cpus, used.cpus, more.cpus),
        ("memory", quota.memory_bytes, used.memory_bytes, more.memory_bytes),
        ("disk", quota.disk_bytes, used.disk_bytes, more.disk_bytes),
    ];
    totals.into_iter().find_map(|(key, limit, used, more)| {
        let limit = limit.filter(|limit| more > 0 && used.saturating_add(more) > *limit)?;
        let [limit, used, more] = [limit, used, more].map(|amount| match key {
            "cpus" => amount.to_string(),
            _ => ByteSize(amount).to_string(),
        });
        Some(format!("`{key}` is limited to {limit}, with {used} in use and {more} more requested"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_total_that_rises_above_its_limit_is_refused() {
        let quota = Limits { cpus: Some(4), memory_bytes: Some(100), disk_bytes: None };
        let used = Used { cpus: 3, memory_bytes: 200, disk_bytes: 5 };
        let more = |cpus, memory_bytes| Used { cpus, memory_bytes, disk_bytes: u64::MAX };
        assert_eq!(excess(quota, used, more(1, 0)), None);
        assert_eq!(
            excess(quota, used, more(2, 0)).unwrap(),
            "`cpus` is limited to 4, with 3 in use and 2 more requested"
        );
        assert!(excess(quota, used, more(0, 1)).unwrap().starts_with("`memory`"));
    }
}
