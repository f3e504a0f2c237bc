//! `storage show`, and the replicated disks in `vm show` and `ha status`.
//!
//! The records are read as this node has them, so that the status also works without a quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster::Consistency;
use proto::documents::PoolSpec;
use proto::record::PoolKind;
use proto::v1::{PoolFile, PoolNode, PoolStatus, ReplicatedDisk};
use proto::{ByteSize, Name, NodeId, TimeSpan};
use serde_json::Value;

use super::describe::{UNAVAILABLE, describe, is_consistent, with_record};
use super::report::{self, Detail, Reports};
use super::{Disk, Replication};
use crate::failure::Failure;
use crate::storage::block::catalog::{self, FileRecord};
use crate::storage::replicated::successor;

/// A pool with its nodes, disks and files.
pub async fn show_pool(handles: &Replication, pool: &Name) -> Result<PoolStatus, Failure> {
    let spec = handles.pool(pool).await?;
    let disks = handles.disks(&format!("{pool}/"), Consistency::Stale).await?;
    let records = handles.store.nodes(Consistency::Stale).await?;
    let members = records.into_values().map(|record| record.value);
    let members = members.filter(|node| !node.witness && spec.includes(&node.name));
    let mut shown: BTreeSet<NodeId> = members.map(|node| node.node_id).collect();
    for disk in &disks {
        let holders = disk.record.copies.iter().chain(&disk.record.retired).map(|copy| copy.node);
        shown.extend(holders.filter(|node| handles.is_member(*node)));
    }
    let wanted = shown.iter().map(|node| (pool.clone(), *node)).collect();
    let reports = report::collect(handles, wanted, Detail::Copies).await;
    // Measuring can be slow, so only the nodes that answer are waited for.
    let answering = shown.iter().filter(|node| reports.of(pool, **node).is_ok());
    let wanted = answering.map(|node| (pool.clone(), *node)).collect();
    let measured = report::collect(handles, wanted, Detail::CopiesAndSpace).await;
    let mut nodes = Vec::new();
    for node in shown {
        let space = match reports.of(pool, node).and_then(|_| measured.of(pool, node)) {
            Ok(report) => report.space.clone().unwrap_or_default(),
            Err(unavailable) => PoolNode { unavailable, ..PoolNode::default() },
        };
        nodes.push(PoolNode { node: handles.node_name(node), ..space });
    }
    nodes.sort_by(|a, b| a.node.cmp(&b.node));
    Ok(PoolStatus {
        name: pool.to_string(),
        kind: spec.kind.word().to_owned(),
        settings: settings(&spec).into_iter().collect(),
        nodes,
        disks: described(handles, &disks, &reports).await?,
        files: files(handles, pool).await?,
    })
}

/// The replicated disks of one VM, or all. Asks no node if there are none.
pub async fn list(
    handles: &Replication,
    vm: Option<&Name>,
) -> Result<Vec<ReplicatedDisk>, Failure> {
    let disks = match vm {
        Some(vm) => handles.disks_of(vm).await?,
        None => handles.disks("", Consistency::Stale).await?,
    };
    if disks.is_empty() {
        return Ok(Vec::new());
    }
    let reports = report::about(handles, &disks).await;
    described(handles, &disks, &reports).await
}

/// As [`list`], for an answer that is useful without them.
pub async fn list_or_empty(handles: &Replication, vm: Option<&Name>) -> Vec<ReplicatedDisk> {
    list(handles, vm).await.unwrap_or_else(|failure| {
        tracing::debug!("cannot list the replicated disks: {failure}");
        Vec::new()
    })
}

pub(super) fn of(handles: &Replication, disk: &Disk, reports: &Reports) -> ReplicatedDisk {
    let copies = disk.record.copies.each_ref().map(|copy| {
        let mut status = reports.copy(disk, copy.node);
        if !handles.is_member(copy.node) {
            status.problem = "the node is not a member of the cluster".to_owned();
        }
        with_record(status, handles.node_name(copy.node), copy)
    });
    let Disk { image, record, .. } = disk;
    let mut status = describe(image, record, copies);
    if record.restored {
        return status;
    }
    let to = record.move_to.or(record.transfer.as_ref().map(|transfer| transfer.to));
    status.moving_to = to.map(|node| handles.node_name(node)).unwrap_or_default();
    status.retired.extend(record.retired.iter().map(|copy| {
        with_record(reports.retired(disk, copy.node), handles.node_name(copy.node), copy)
    }));
    if status.state == UNAVAILABLE
        && !status.copies.iter().any(is_consistent)
        && let Some(old) = status.retired.iter().rfind(|copy| is_consistent(copy))
    {
        status.risk = format!(
            "{}, except an older one: see `clusterctl storage copy use-stale {image} {}`",
            status.risk, old.node
        );
    }
    status
}

async fn described(
    handles: &Replication,
    disks: &[Disk],
    reports: &Reports,
) -> Result<Vec<ReplicatedDisk>, Failure> {
    let mut all = Vec::with_capacity(disks.len());
    for disk in disks.iter().filter(|disk| !successor::is_auxiliary(&disk.name)) {
        let vm = handles.vm_of(disk, Consistency::Stale).await?;
        let vm = vm.map(|vm| vm.to_string()).unwrap_or_default();
        all.push(ReplicatedDisk { vm, ..of(handles, disk, reports) });
    }
    Ok(all)
}

async fn files(handles: &Replication, pool: &Name) -> Result<Vec<PoolFile>, Failure> {
    let prefix = format!("{}{pool}/", catalog::PREFIX);
    let range = handles.store.cluster().range(&prefix, "", 0, Consistency::Stale).await?;
    let files = range.kvs.iter().filter_map(|kv| {
        let record: FileRecord = serde_json::from_slice(&kv.value).ok()?;
        let holders = record.holders.iter().filter(|node| handles.is_member(**node));
        Some(PoolFile {
            name: kv.key.strip_prefix(prefix.as_str())?.to_owned(),
            size_bytes: record.size_bytes,
            nodes: holders.map(|node| handles.node_name(*node)).collect(),
        })
    });
    Ok(files.collect())
}

/// The pool's keys with the defaults filled in. `secret` is only the name of a secret.
fn settings(spec: &PoolSpec) -> BTreeMap<String, String> {
    fn text(value: &Value) -> String {
        match value {
            Value::String(text) => text.clone(),
            Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(", "),
            other => other.to_string(),
        }
    }
    let span = |time: Duration| {
        TimeSpan::from_ms(u64::try_from(time.as_millis()).unwrap_or(u64::MAX)).to_string()
    };
    let defaults = match spec.kind {
        PoolKind::Replicated => vec![
            ("encrypt", spec.encrypts().to_string()),
            ("thin", spec.is_thin().to_string()),
            ("resync_rate", ByteSize(spec.resync_bytes_per_second()).to_string()),
            ("replace_after", span(spec.replace_delay())),
            ("verify_every", spec.verify_interval().map_or_else(|| "never".to_owned(), span)),
        ],
        PoolKind::Rbd | PoolKind::Cephfs => vec![("user", spec.ceph_user().to_owned())],
        _ => Vec::new(),
    };
    let stored = serde_json::to_value(spec).unwrap_or_default();
    let stored = stored.as_object().into_iter().flatten();
    let stored = stored.filter(|(key, value)| key.as_str() != "kind" && !value.is_null());
    let stored = stored.map(|(key, value)| (key.clone(), text(value)));
    stored.chain(defaults.into_iter().map(|(key, value)| (key.to_owned(), value))).collect()
}
