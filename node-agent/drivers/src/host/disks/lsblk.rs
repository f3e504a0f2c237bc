//! Runs `lsblk --json`, and turns its tree into a list of disks.

use std::path::Path;
use std::time::Duration;

use proto::v1::NodeDisk;
use serde::Deserialize;
use subprocess::Program;

use super::{is_remote, parents, printable};

const COLUMNS: &str = "NAME,PATH,TYPE,SIZE,RO,ROTA,TRAN,MODEL,SERIAL,WWN,FSTYPE,PTTYPE,MOUNTPOINTS";
const LIMIT: Duration = Duration::from_secs(10);
/// lsblk calls these disks too. They are guests' volumes, or memory.
pub(super) const VIRTUAL: [&str; 7] = ["drbd", "rbd", "nbd", "zd", "ublk", "zram", "ram"];

#[derive(Debug, Deserialize)]
struct Listing {
    blockdevices: Vec<Device>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Device {
    name: String,
    path: Option<String>,
    #[serde(rename = "type")]
    kind: Option<String>,
    size: Option<u64>,
    ro: Option<bool>,
    rota: Option<bool>,
    tran: Option<String>,
    model: Option<String>,
    serial: Option<String>,
    wwn: Option<String>,
    fstype: Option<String>,
    pttype: Option<String>,
    /// If there are none, util-linux 2.38 prints `[null]`.
    mountpoints: Vec<Option<String>>,
    children: Vec<Device>,
}

pub(super) fn run(sys_block: &Path) -> Result<Vec<NodeDisk>, String> {
    let lsblk =
        Program::new("lsblk", "util-linux").args(["--json", "--bytes", "--output", COLUMNS]);
    parse(&lsblk.limit(LIMIT).run().map_err(|error| error.to_string())?, sys_block)
}

fn parse(output: &str, sys_block: &Path) -> Result<Vec<NodeDisk>, String> {
    if output.trim().is_empty() {
        return Ok(Vec::new());
    }
    let listing: Listing = serde_json::from_str(output)
        .map_err(|error| format!("the output of lsblk cannot be read: {error}"))?;
    let physical = listing.blockdevices.iter().filter(|device| device.is_physical());
    let found: Vec<NodeDisk> = physical.map(|device| device.disk(sys_block)).collect();
    Ok(found.iter().map(|disk| identified(disk, &found)).collect())
}

fn identified(disk: &NodeDisk, all: &[NodeDisk]) -> NodeDisk {
    // The namespaces of an NVMe drive have one serial number.
    let is_ambiguous = all.iter().any(|it| it.serial == disk.serial && it.wwn != disk.wwn);
    let id = if disk.serial.is_empty() || is_ambiguous { &disk.wwn } else { &disk.serial };
    let mut disk = NodeDisk { id: id.clone(), ..disk.clone() };
    if disk.id.is_empty() && disk.obstacle.is_empty() {
        disk.obstacle = "it has no serial number or WWN of its own".to_owned();
    }
    disk
}

impl Device {
    fn is_physical(&self) -> bool {
        self.kind.as_deref() == Some("disk")
            && self.size.is_some_and(|bytes| bytes > 0)
            && !VIRTUAL.iter().any(|prefix| self.name.starts_with(*prefix))
    }

    fn disk(&self, sys_block: &Path) -> NodeDisk {
        let text = |field: &Option<String>| printable(field.as_deref().unwrap_or_default());
        let mut disk = NodeDisk {
            name: self.name.clone(),
            path: text(&self.path),
            model: text(&self.model),
            serial: text(&self.serial),
            wwn: text(&self.wwn),
            size_bytes: self.size.unwrap_or(0),
            rotational: self.rota.unwrap_or(false),
            transport: self.fabric(sys_block).unwrap_or_else(|| text(&self.tran)),
            usage: self.usage(),
            ..NodeDisk::default()
        };
        // Some firmware reports a WWN of zeros.
        if disk.wwn.trim_start_matches("0x").bytes().all(|digit| digit == b'0') {
            disk.wwn.clear();
        }
        self.collect_mount_points(&mut disk.mount_points);
        disk.mount_points.sort();
        disk.mount_points.dedup();
        if is_remote(&disk) {
            disk.obstacle = format!("it may be a shared LUN ({})", disk.transport);
        } else if self.ro == Some(true) {
            disk.obstacle = "it is read-only".to_owned();
        }
        disk
    }

    /// lsblk does not tell NVMe over a network from a local drive.
    fn fabric(&self, sys_block: &Path) -> Option<String> {
        if !self.name.starts_with("nvme") {
            return None;
        }
        parents(sys_block, &self.name).iter().find_map(|parent| {
            let transport = std::fs::read_to_string(parent.join("transport")).ok()?;
            (transport.trim() != "pcie").then(|| format!("nvme-{}", transport.trim()))
        })
    }

    fn usage(&self) -> String {
        let child = self.children.first().map(|it| it.kind.as_deref().unwrap_or("another device"));
        // ZFS partitions a whole disk, and uses the first partition.
        let first = self.children.first().and_then(|it| it.fstype.as_deref());
        let usage = match (self.fstype.as_deref(), child) {
            (Some("mpath_member"), _) | (_, Some("mpath")) => "multipath",
            (Some("LVM2_member"), _) | (None, Some("lvm")) => "LVM",
            (Some("linux_raid_member"), _) => "RAID",
            (Some("zfs_member"), _) => "ZFS",
            (None, Some("part")) if first == Some("zfs_member") => "ZFS",
            (Some("crypto_LUKS"), _) => "LUKS",
            (None, Some("part")) => "partitions",
            (Some(other), _) | (None, Some(other)) => other,
            (None, None) if self.pttype.is_some() => "partition table",
            (None, None) if self.mountpoints.iter().any(Option::is_some) => "file system",
            (None, None) => "",
        };
        printable(usage)
    }

    fn collect_mount_points(&self, found: &mut Vec<String>) {
        found.extend(self.mountpoints.iter().flatten().map(|path| printable(path)));
        for child in &self.children {
            child.collect_mount_points(found);
        }
    }
}

/// The samples are not recorded. They are written from the format that the source of util-linux
/// 2.38 and 2.41 prints.
#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A device with all columns. `unmounted` is what the version prints for no mount points.
    fn device(name: &str, unmounted: &Value, set: Value) -> Value {
        let mut device = json!({
            "name": name, "path": format!("/dev/{name}"), "type": "disk", "size": 2_000_398_934_016_u64,
            "ro": false, "rota": false, "tran": null, "model": null, "serial": null, "wwn": null,
            "fstype": null, "pttype": null, "mountpoints": unmounted,
        });
        for (key, value) in set.as_object().unwrap() {
            device[key.as_str()] = value.clone();
        }
        device
    }

    fn disks(devices: &[Value], sys_block: &Path) -> Vec<NodeDisk> {
        parse(&json!({ "blockdevices": devices }).to_string(), sys_block).unwrap()
    }

    #[test]
    fn both_versions_give_the_physical_disks_and_their_use() {
        let sys = tempfile::tempdir().unwrap();
        for unmounted in [json!([null]), json!([])] {
            let new = |name: &str, set: Value| device(name, &unmounted, set);
            let root = new("vg-root", json!({"type": "lvm", "mountpoints": ["/srv", "/"]}));
            let part = new("sda1", json!({"type": "part", "children": [root]}));
            let map = new("mpatha", json!({"type": "mpath"}));
            let vdev = new("sdh1", json!({"type": "part", "fstype": "zfs_member"}));
            let devices = [
                new("loop0", json!({"type": "loop"})),
                new("sda", json!({"serial": "A", "pttype": "gpt", "children": [part]})),
                new("sdb", json!({"serial": " B\u{1b} ", "wwn": "0x0000000000000000"})),
                new("sdc", json!({"serial": "C", "fstype": "LVM2_member"})),
                new("sdd", json!({"wwn": "0x6001", "tran": "iscsi"})),
                new("sde", json!({"serial": "E", "children": [map]})),
                new("sdf", json!({"serial": "F", "pttype": "dos", "ro": true})),
                new("sdg", json!({"serial": "card reader", "size": 0})),
                new("sdh", json!({"serial": "H", "pttype": "gpt", "children": [vdev]})),
                new("sr0", json!({"type": "rom"})),
                new("vda", json!({})),
                new("drbd7", json!({})),
                new("rbd0", json!({})),
                new("zd16", json!({})),
            ];
            let found = disks(&devices, sys.path());
            let row = |it: &NodeDisk| format!("{}|{}|{}|{}", it.name, it.id, it.usage, it.obstacle);
            let expected = [
                "sda|A|partitions|",
                "sdb|B||",
                "sdc|C|LVM|",
                "sdd|0x6001||it may be a shared LUN (iscsi)",
                "sde|E|multipath|",
                "sdf|F|partition table|it is read-only",
                "sdh|H|ZFS|",
                "vda|||it has no serial number or WWN of its own",
            ];
            assert_eq!(found.iter().map(row).collect::<Vec<_>>(), expected);
            assert_eq!(found[0].mount_points, ["/", "/srv"]);
            assert_eq!((found[1].size_bytes, found[1].wwn.as_str()), (2_000_398_934_016, ""));
        }
        assert!(parse("{\"blockdevices\": 1}", sys.path()).is_err());
    }

    #[test]
    fn nvme_namespaces_have_their_own_ids_and_fabrics_are_remote() {
        let sys = tempfile::tempdir().unwrap();
        for (directory, transport) in
            [("nvme0n1/device", "pcie\n"), ("nvme1n1/device/nvme1", "tcp\n")]
        {
            std::fs::create_dir_all(sys.path().join(directory)).unwrap();
            std::fs::write(sys.path().join(directory).join("transport"), transport).unwrap();
        }
        let new = |name: &str, serial: &str, wwn: &str| {
            device(name, &json!([]), json!({"tran": "nvme", "serial": serial, "wwn": wwn}))
        };
        let devices = [
            new("nvme0n1", "S", "eui.1"),
            new("nvme0n2", "S", "eui.2"),
            new("nvme1n1", "T", "eui.3"),
        ];
        let found = disks(&devices, sys.path());
        let rows: Vec<_> = found.iter().map(|it| (it.id.as_str(), is_remote(it))).collect();
        assert_eq!(rows, [("eui.1", false), ("eui.2", false), ("T", true)]);
        assert_eq!(found[2].obstacle, "it may be a shared LUN (nvme-tcp)");
    }
}
