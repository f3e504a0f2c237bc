//! Tables of a pool's nodes, files and replicated disks.

use std::collections::BTreeSet;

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

fn size(bytes: Option<u64>) -> String {
    bytes.map_or_else(|| "-".to_owned(), output::size)
}

/// The cells for capacity, used, free and promised space.
pub(super) fn space(
    capacity: Option<u64>,
    free: Option<u64>,
    promised: Option<u64>,
) -> [String; 4] {
    let used = capacity.zip(free).map(|(capacity, free)| capacity.saturating_sub(free));
    [capacity, used, free, promised].map(size)
}

/// Adds each warning once below a table.
pub(super) fn with_warnings<'a>(
    table: String,
    warnings: impl Iterator<Item = &'a String>,
) -> String {
    let distinct: BTreeSet<_> = warnings.collect();
    distinct.iter().fold(table, |text, warning| format!("{}\nwarning: {warning}", text.trim_end()))
}

fn nodes(nodes: &[v1::PoolNode]) -> String {
    let rows = nodes.iter().map(|node| {
        let state = match node.unavailable.as_str() {
            "" => "available".to_owned(),
            why => format!("unavailable: {why}"),
        };
        let [capacity, used, free, promised] =
            space(node.capacity_bytes, node.free_bytes, node.promised_bytes);
        let metadata = node.metadata_used_percent.map_or_else(|| "-".into(), |it| format!("{it}%"));
        [node.node.clone(), capacity, used, free, promised, metadata, state]
    });
    let headings = ["NODE", "CAPACITY", "USED", "FREE", "PROMISED", "METADATA", "STATE"];
    with_warnings(output::columns(headings, rows), nodes.iter().flat_map(|it| &it.space_warnings))
}

/// One row for each disk, and below the table each copy's problem.
pub(crate) fn disks(disks: &[v1::ReplicatedDisk]) -> String {
    let rows = disks.iter().map(|disk| {
        [
            disk.image.clone(),
            or_dash(&disk.vm),
            output::size(disk.size_bytes),
            size(disk.allocated_bytes),
            (if disk.thin { "yes" } else { "no" }).to_owned(),
            disk.state.clone(),
            copies(disk).join("\n"),
            verified(disk),
            or_dash(&disk.risk),
        ]
    });
    let headings = ["DISK", "VM", "SIZE", "USED", "THIN", "STATE", "COPIES", "VERIFIED", "RISK"];
    let mut lines = vec![output::columns(headings, rows)];
    for disk in disks {
        lines.extend(problems(disk).map(|problem| format!("{} {problem}", disk.image)));
    }
    lines.join("\n")
}

/// A few lines about one disk, for `vm show`.
pub(crate) fn disk_lines(disk: &v1::ReplicatedDisk) -> String {
    let mut lines = vec![format!("{}: {}", disk.image, disk.state)];
    lines.extend(copies(disk));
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

/// A line for each copy: the two in use, one that is being made, and retired ones.
fn copies(disk: &v1::ReplicatedDisk) -> Vec<String> {
    let mut lines: Vec<String> = disk.copies.iter().map(copy).collect();
    if !disk.moving_to.is_empty() {
        lines.push(format!("{}: a copy is moving here", disk.moving_to));
    }
    lines.extend(disk.retired.iter().map(|copy| match copy.stale_since_unix_ms {
        0 => format!("{}: retired", copy.node),
        since => format!("{}: retired, stale since {}", copy.node, output::moment(since)),
    }));
    lines
}

/// `node2: syncing 42%, 1.5 GiB out of sync, stale`.
fn copy(copy: &v1::DiskCopyStatus) -> String {
    let progress = copy.progress_percent.map(|percent| format!(" {percent}%")).unwrap_or_default();
    let mut parts = vec![format!("{}: {}{progress}", copy.node, copy.state)];
    if copy.primary {
        parts.push("primary".to_owned());
    }
    match (copy.activity.as_str(), copy.activity_total_bytes) {
        ("", _) => {}
        (activity, 0) => parts.push(activity.to_owned()),
        (activity, total) => {
            let [done, total] = [copy.activity_done_bytes, total].map(output::size);
            parts.push(format!("{activity} ({done} of {total})"));
        }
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
