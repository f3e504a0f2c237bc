//! Reads the SMART status of this machine's disks, one at a time and on blocking threads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::v1::NodeDisk;

use crate::host::disks;
use crate::node::Node;

/// A new disk is noticed within this time.
const LIST_EVERY: Duration = Duration::from_secs(60);
const READ_EVERY: Duration = Duration::from_secs(15 * 60);
/// The last status, in the run directory. Without it, a restart would clear each warning until its
/// disk is read, and the warning would be notified again.
const SAVED: &str = "disks.json";

/// When each disk was last read, by its name and ID.
type Reads = BTreeMap<(String, String), Instant>;

/// Returns only if this agent does not scan disks.
pub async fn follow(node: Arc<Node>) {
    let mut reads = Reads::new();
    let saved = node.config.run_dir.join(SAVED);
    if node.config.scans_disks() {
        let known = std::fs::read(&saved).ok().and_then(|it| serde_json::from_slice(&it).ok());
        node.health.disks.send_replace(known.unwrap_or_default());
    }
    while node.config.scans_disks() {
        match disks::list().await {
            Ok(listed) => poll(&node, listed, &mut reads).await,
            Err(error) => tracing::debug!("cannot list the disks: {error}"),
        }
        let known = serde_json::to_vec(&*node.health.disks.borrow()).unwrap_or_default();
        if let Err(error) = std::fs::write(&saved, known) {
            tracing::debug!("cannot save the disks' status: {error}");
        }
        tokio::time::sleep(LIST_EVERY).await;
    }
}

async fn poll(node: &Node, mut listed: Vec<NodeDisk>, reads: &mut Reads) {
    let published = &node.health.disks;
    copy_status(&published.borrow(), &mut listed);
    published.send_replace(listed.clone());
    reads.retain(|_, at| at.elapsed() < READ_EVERY);
    for (index, disk) in listed.into_iter().enumerate() {
        let key = (disk.name.clone(), disk.id.clone());
        if disks::is_remote(&disk) || (disk.smart.is_some() && reads.contains_key(&key)) {
            continue;
        }
        reads.insert(key, Instant::now());
        let (path, last) = (disk.path.clone(), disk.smart.clone());
        let reading = tokio::task::spawn_blocking(move || disks::read_smart(&path, last));
        let Ok(status) = reading.await else { continue };
        if !status.findings.is_empty() && disk.smart.is_none_or(|it| it.health != status.health) {
            let (health, findings) = (&status.health, status.findings.join("; "));
            tracing::warn!(disk = %disk.name, id = %disk.id, %health, "SMART reports: {findings}");
        }
        // Only this task changes the list.
        published.send_modify(|all| all[index].smart = Some(status));
    }
}

/// Gives each of `listed` the status that it has in `known`.
pub fn copy_status(known: &[NodeDisk], listed: &mut [NodeDisk]) {
    for disk in listed {
        let same = known.iter().find(|it| it.name == disk.name && it.id == disk.id);
        disk.smart = same.and_then(|it| it.smart.clone());
    }
}
