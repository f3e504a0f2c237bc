//! Tables of a pool's nodes, files and replicated disks.

use proto::v1;

use crate::output::{self, or_dash};

pub(super) fn pool(status: &v1::PoolStatus) -> String {
    let settings = status.settings.iter().filter(|(key, _)| *key != "kind");
    let mut settings: Vec<(&str, String)> =
        settings.map(|(key, value)| (key.as_str(), value.clone())).collect();
    settings.sort();
    let head = [("name", status.name.clone()), ("kind", status.kind.clone())];
    let mut sections = vec![output::fields(head.into_iter().chain(settings)), nodes(&status.nodes)];
    if !status.disks.is_empty() {
        sections.push(disks(&status.disks));
    }
    if !status.files.is_empty() {
        let rows = status.files.iter().map(|file| {
            [file.name.clone(), output::size(file.size_bytes), or_dash(&file.nodes.join(", "))]
        });
        sections.push(output::columns(["FILE", "SIZE", "NODES"], rows));
    }
    sections.join("\n\n")
}

fn nodes(nodes: &[v1::PoolNode]) -> String {
    let size = |bytes: Option<u64>| bytes.map_or_else(|| "-".to_owned(), output::size);
    let rows = nodes.iter().map(|node| {
        let state = match node.unavailable.as_str() {
            "" => "available".to_owned(),
            why => format!("unavailable: {why}"),
        };
        [node.node.clone(), size(node.capacity_bytes), size(node.free_bytes), state]
    });
    output::columns(["NODE", "CAPACITY", "FREE", "STATE"], rows)
}

/// One row for each disk, and below the table each copy's problem.
pub(crate) fn disks(disks: &[v1::ReplicatedDisk]) -> String {
    let rows = disks.iter().map(|disk| {
        [
            disk.image.clone(),
            or_dash(&disk.vm),
            output::size(disk.size_bytes),
            disk.state.clone(),
            disk.copies.iter().map(copy).collect::<Vec<_>>().join("\n"),
            verified(disk),
            or_dash(&disk.risk),
        ]
    });
    let headings = ["DISK", "VM", "SIZE", "STATE", "COPIES", "VERIFIED", "RISK"];
    let mut lines = vec![output::columns(headings, rows)];
    for disk in disks {
        lines.extend(problems(disk).map(|problem| format!("{} {problem}", disk.image)));
    }
    lines.join("\n")
}

/// A few lines about one disk, for `vm show`.
pub(crate) fn disk_lines(disk: &v1::ReplicatedDisk) -> String {
    let mut lines = vec![format!("{}: {}", disk.image, disk.state)];
    lines.extend(disk.copies.iter().map(copy));
    lines.extend(problems(disk));
    if disk.differing_bytes > 0 {
        lines.push(format!("verified {}", verified(disk)));
    }
    if !disk.risk.is_empty() {
        lines.push(format!("risk: {}", disk.risk));
    }
    lines.join("\n  ")
}

fn problems(disk: &v1::ReplicatedDisk) -> impl Iterator<Item = String> {
    let copies = disk.copies.iter().filter(|copy| !copy.problem.is_empty());
    copies.map(|copy| format!("on {}: {}", copy.node, copy.problem))
}

/// `node2: syncing 42%, 1.5 GiB out of sync, stale`.
fn copy(copy: &v1::DiskCopyStatus) -> String {
    let progress = copy.progress_percent.map(|percent| format!(" {percent}%")).unwrap_or_default();
    let mut parts = vec![format!("{}: {}{progress}", copy.node, copy.state)];
    if copy.primary {
        parts.push("primary".to_owned());
    }
    if copy.out_of_sync_bytes > 0 {
        parts.push(format!("{} out of sync", output::size(copy.out_of_sync_bytes)));
    }
    match (copy.standing.as_str(), copy.stale_since_unix_ms) {
        ("current" | "", _) => {}
        (standing, 0) => parts.push(standing.to_owned()),
        (standing, since) => parts.push(format!("{standing} since {}", output::moment(since))),
    }
    parts.join(", ")
}

fn verified(disk: &v1::ReplicatedDisk) -> String {
    match (disk.verified_unix_ms, disk.differing_bytes) {
        (0, _) => "never".to_owned(),
        (at, 0) => output::ago(at),
        (at, bytes) => format!("{}: {} differed", output::ago(at), output::size(bytes)),
    }
}
