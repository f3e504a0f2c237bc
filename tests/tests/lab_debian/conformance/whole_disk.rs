//! `storage create --disk` with the real lsblk and LVM, on SCSI disks that the nodes' kernels emulate.

use anyhow::ensure;
use proto::v1::NodeDiskList;
use tests::lab::wait_until;

use crate::site::{LIMIT, Site};

/// Node 1 must be logged in to an iSCSI target. The cluster's pools end as they began.
pub(super) fn run(site: &Site) -> anyhow::Result<()> {
    let nodes = site.members();
    for node in &nodes {
        // The serial number follows from the LUN's number, so each node keeps another LUN.
        let line = format!(
            "modprobe scsi_debug dev_size_mb=48 max_luns={node} && udevadm settle \
             && for lun in $(seq 0 $(({node} - 2))); do \
             echo 1 | tee /sys/bus/pseudo/drivers/scsi_debug/adapter0/host*/target*/*:$lun/delete; done"
        );
        site.sh(*node, &line)?;
    }
    let (mut disks, mut ids) = (Vec::new(), Vec::new());
    wait_until(LIMIT, "each node lists its new disk", || {
        disks =
            serde_json::from_str::<NodeDiskList>(&site.ctl(1, "node disk list -o json")?)?.disks;
        let new = disks.iter().filter(|it| it.model == "scsi_debug" && !it.id.is_empty());
        ids = new.map(|it| it.id.clone()).collect();
        Ok(ids.len() == nodes.len())
    })?;
    let is_refused = disks.iter().any(|it| it.obstacle.contains("shared LUN (iscsi)"));
    ensure!(is_refused, "the iSCSI LUN is not listed as shared: {disks:#?}");

    site.ctl(1, &format!("storage create whole --kind lvm-thin --disk {}", ids.join(",")))?;
    for node in nodes {
        let thin_pool = site.sh(node, "lvs --noheadings -o segtype,lv_when_full whole/data")?;
        ensure!(thin_pool.split_whitespace().eq(["thin-pool", "error"]), "LVM shows {thin_pool}");
    }
    site.ctl(1, "storage delete whole").map(drop)
}
