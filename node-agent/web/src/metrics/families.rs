//! The metrics. `docs/how-to/monitoring.md` lists them, and `deploy/prometheus/alerts.yml` uses them.

use proto::v1::{BackupJobMeasurement, NodeDisk};
use proto::v1::{Measurements, NodeMeasurement, PoolMeasurement, ResourceUsage, VmMeasurement};

use super::text::Value::{Thousandths, Whole};
use super::text::{Page, Value, labels};

/// The end of a name, the help, and the value if it is known.
type Row<T> = (&'static str, &'static str, fn(&T) -> Option<Value>);

const NODE_STATES: [&str; 6] = ["online", "maintenance", "unknown", "fencing", "fenced", "gone"];

const USAGE: &[Row<ResourceUsage>] = &[
    ("uptime_seconds", "Time since it started.", |it| Some(Whole(it.uptime_s))),
    ("cpu_seconds_total", "CPU time used.", |it| Some(Thousandths(it.cpu_time_ms))),
    ("memory_used_bytes", "Memory in use.", |it| Some(Whole(it.memory_used_bytes))),
    ("disk_read_bytes_total", "Bytes read from disks.", |it| Some(Whole(it.disk_read_bytes))),
    ("disk_written_bytes_total", "Bytes written.", |it| Some(Whole(it.disk_written_bytes))),
    ("disk_reads_total", "Read requests to disks.", |it| Some(Whole(it.disk_reads))),
    ("disk_writes_total", "Write requests to disks.", |it| Some(Whole(it.disk_writes))),
    ("network_receive_bytes_total", "Bytes received.", |it| Some(Whole(it.network_received_bytes))),
    ("network_transmit_bytes_total", "Bytes sent.", |it| Some(Whole(it.network_sent_bytes))),
];

const NODE: &[Row<NodeMeasurement>] = &[
    ("leader", "Whether the node leads the cluster.", |it| Some(it.leader.into())),
    ("cpus", "Logical CPUs.", |it| Some(Whole(it.cpus.into()))),
    ("memory_bytes", "Memory offered to VMs, with overcommit.", |it| Some(Whole(it.memory_bytes))),
    ("memory_total_bytes", "All memory, including the host's.", |it| {
        Some(it.usage?.memory_total_bytes).filter(|bytes| *bytes > 0).map(Whole)
    }),
    ("lease_age_seconds", "Time since its last heartbeat.", |it| it.lease_age_ms.map(Thousandths)),
    ("lease_margin_seconds", "Least time left of its lease in the last 5 minutes.", |it| {
        it.lease_margin_ms.map(Thousandths)
    }),
    ("lease_margin_low", "Whether less than half was left while it ran HA VMs.", |it| {
        it.lease_margin_low.map(Into::into)
    }),
    ("stall_seconds", "Longest delay of its lease thread in the last 5 minutes.", |it| {
        it.stall_ms.map(Thousandths)
    }),
    ("hot", "Whether the node overheats.", |it| Some(it.hot.into())),
    ("disk_full", "Whether the data directory's disk is full.", |it| it.disk_full.map(Into::into)),
    ("ksm_saved_bytes", "Memory saved by KSM.", |it| Some(Whole(it.usage?.ksm_saved_bytes))),
    ("tasks_failed_total", "Tasks that failed.", |it| it.tasks_failed.map(Whole)),
    ("notifications_failed_total", "Notifications that could not be sent.", |it| {
        it.notifications_failed.map(Whole)
    }),
    ("network_problems", "Overlay networks and firewall tables that are not applied.", |it| {
        it.network_problems.map(Whole)
    }),
];

const POOL: &[Row<PoolMeasurement>] = &[
    ("available", "Whether the node can use the pool.", |it| Some(it.available.into())),
    ("capacity_bytes", "Size of the pool.", |it| it.available.then_some(Whole(it.capacity_bytes))),
    ("free_bytes", "Free space in the pool.", |it| it.available.then_some(Whole(it.free_bytes))),
    ("promised_bytes", "Full size of all disks and images.", |it| it.promised_bytes.map(Whole)),
    ("overcommit_limit_ratio", "Limit on promised space, relative to the size.", |it| {
        Some(Thousandths(u64::from(it.overcommit_limit?) * 10))
    }),
    ("metadata_used_ratio", "Used part of a thin pool's metadata.", |it| {
        Some(Thousandths(u64::from(it.metadata_used_percent?) * 10))
    }),
];

const DISK_HEALTHS: [&str; 5] = ["ok", "warning", "worn", "failing", "unknown"];

const DISK: &[Row<NodeDisk>] = &[
    ("size_bytes", "Size of the physical disk.", |it| Some(Whole(it.size_bytes))),
    ("wear_ratio", "Used part of its rated endurance.", |it| {
        Some(Thousandths(u64::from(it.smart.as_ref()?.wear_percent?) * 10))
    }),
    ("temperature_celsius", "Its temperature.", |it| {
        Some(Whole(it.smart.as_ref()?.temperature_celsius?.into()))
    }),
    ("power_on_seconds", "Time that it has been powered on.", |it| {
        Some(Whole(it.smart.as_ref()?.power_on_hours?.saturating_mul(3600)))
    }),
    ("media_errors", "Bad sectors, grown defects or media errors.", |it| {
        it.smart.as_ref()?.media_errors.map(Whole)
    }),
    ("smart_timestamp_seconds", "When it last reported its SMART status; 0: never.", |it| {
        Some(timestamp(it.smart.as_ref()?.read_unix_ms))
    }),
];

const VM: &[Row<VmMeasurement>] = &[
    ("running", "Whether the VM is started or migrating.", |it| {
        Some(matches!(it.phase.as_str(), "started" | "migrating").into())
    }),
    ("requested_running", "Whether the VM should run.", |it| {
        Some((it.requested == "started").into())
    }),
    ("ha", "Whether the VM is highly available.", |it| Some(it.ha.into())),
    ("cpus", "Configured vCPUs.", |it| Some(Whole(it.cpus.into()))),
    ("memory_bytes", "Configured memory.", |it| Some(Whole(it.memory_bytes))),
    ("last_backup_timestamp_seconds", "The instant of its newest backup; 0: none.", |it| {
        Some(timestamp(it.last_backup_unix_ms))
    }),
    ("last_proven_timestamp_seconds", "When a backup of it was last verified; 0: never.", |it| {
        Some(timestamp(it.last_proven_unix_ms))
    }),
];

const BACKUP_JOB: &[Row<BackupJobMeasurement>] = &[
    ("running", "Whether a run is under way.", |it| Some(it.running.into())),
    ("failing", "Whether the last run failed.", |it| Some(it.failing.into())),
    ("failed_total", "Runs that failed.", |it| Some(Whole(it.failed))),
    ("missed_total", "Runs that did not start on time.", |it| Some(Whole(it.missed))),
    ("last_success_timestamp_seconds", "When the last good run ended; 0: never.", |it| {
        Some(timestamp(it.last_success_unix_ms))
    }),
];

fn timestamp(unix_ms: Option<u64>) -> Value {
    Whole(unix_ms.unwrap_or(0) / 1000)
}

pub(super) fn render(measured: &Measurements) -> String {
    let mut page = Page::default();
    cluster(&mut page, measured);
    nodes(&mut page, &measured.nodes);
    disks(&mut page, &measured.nodes);
    vms(&mut page, &measured.vms);
    let jobs = measured.backup_jobs.iter().map(|it| {
        (labels(&[("backup_job", it.name.as_str()), ("action", it.action.as_str())]), it)
    });
    table(&mut page, "backup_job", BACKUP_JOB, &jobs.collect::<Vec<_>>());
    page.0
}

/// A family for each row, with a sample for each object.
fn table<T>(page: &mut Page, prefix: &str, rows: &[Row<T>], objects: &[(String, &T)]) {
    for (name, help, value) in rows {
        let samples = objects.iter().filter_map(|object| Some((&object.0, value(object.1)?)));
        page.family(&format!("{prefix}_{name}"), help, samples);
    }
}

fn cluster(page: &mut Page, it: &Measurements) {
    let name = labels(&[("cluster", it.cluster_name.as_str())]);
    page.family("cluster_info", "The cluster's name.", [(name, Whole(1))]);
    page.single("cluster_quorum", "Whether a leader with a quorum answered.", it.quorum.into());
    // A user with grants on VMs gets no nodes, and no further figure of the cluster.
    if it.nodes.is_empty() {
        return;
    }
    page.single("cluster_revision", "Revision of the configuration.", Whole(it.revision));
    let help = "Voters that may fail before the quorum is lost.";
    page.single("cluster_failures_tolerated", help, Whole(it.failures_tolerated.into()));
    page.single("ha_disarmed", "Whether HA is disarmed.", it.ha_disarmed.into());
    if it.quorum {
        let help = "Problems that clusterctl ha status lists as degraded.";
        page.single("ha_problems", help, Whole(it.degraded.len() as u64));
    }
    let certificates = it.certificates.iter().map(|it| {
        (
            labels(&[("kind", it.kind.as_str()), ("name", it.name.as_str())]),
            Whole(it.expires_unix_s),
        )
    });
    let help = "When the CA's certificate, or a node's cluster or HTTPS certificate, expires.";
    page.family("certificate_expiry_timestamp_seconds", help, certificates);
}

fn nodes(page: &mut Page, nodes: &[NodeMeasurement]) {
    let (mut info, mut states, mut uplinks) = (Vec::new(), Vec::new(), Vec::new());
    let (mut all, mut usage, mut pools) = (Vec::new(), Vec::new(), Vec::new());
    for it in nodes {
        let node = ("node", it.name.as_str());
        info.push((labels(&[node, ("version", it.version.as_str())]), Whole(1)));
        for state in NODE_STATES {
            states.push((labels(&[node, ("state", state)]), Value::from(it.state == state)));
        }
        for network in &it.uplinks_down {
            uplinks.push((labels(&[node, ("network", network.as_str())]), Whole(1)));
        }
        for pool in &it.pools {
            pools.push((
                labels(&[node, ("pool", pool.name.as_str()), ("kind", pool.kind.as_str())]),
                pool,
            ));
        }
        all.push((labels(&[node]), it));
        usage.extend(it.usage.as_ref().map(|used| (labels(&[node]), used)));
    }
    page.family("node_info", "The node's release.", info);
    page.family("node_state", "1 for the node's state, 0 for the other states.", states);
    page.family("node_uplink_down", "Present while a VM network has no link on a node.", uplinks);
    table(page, "node", NODE, &all);
    table(page, "node", USAGE, &usage);
    table(page, "pool", POOL, &pools);
}

fn disks(page: &mut Page, nodes: &[NodeMeasurement]) {
    let (mut all, mut healths) = (Vec::new(), Vec::new());
    for it in nodes {
        let node = ("node", it.name.as_str());
        for disk in &it.disks {
            let (device, id) = (("device", disk.name.as_str()), ("id", disk.id.as_str()));
            all.push((labels(&[node, device, id]), disk));
            let Some(smart) = &disk.smart else { continue };
            for health in DISK_HEALTHS {
                let named = labels(&[node, device, id, ("health", health)]);
                healths.push((named, Value::from(smart.health == health)));
            }
        }
    }
    page.family("disk_health", "1 for the disk's SMART health, 0 for the others.", healths);
    table(page, "disk", DISK, &all);
}

fn vms(page: &mut Page, vms: &[VmMeasurement]) {
    let (mut info, mut states) = (Vec::new(), Vec::new());
    let (mut all, mut usage) = (Vec::new(), Vec::new());
    for it in vms {
        let vm = ("vm", it.name.as_str());
        let vmid = it.vmid.map(|id| id.to_string()).unwrap_or_default();
        let (tags, template) = (it.tags.join(","), if it.template { "true" } else { "false" });
        let described = labels(&[
            vm,
            ("vmid", vmid.as_str()),
            ("node", it.node.as_str()),
            ("tags", tags.as_str()),
            ("template", template),
        ]);
        info.push((described, Whole(1)));
        states.push((labels(&[vm, ("state", it.phase.as_str())]), Whole(1)));
        all.push((labels(&[vm]), it));
        usage.extend(it.usage.as_ref().map(|used| (labels(&[vm]), used)));
    }
    page.family("vm_info", "The VM's numeric ID, node and tags.", info);
    page.family("vm_state", "Present for the VM's current state.", states);
    table(page, "vm", VM, &all);
    table(page, "vm", USAGE, &usage);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_in_base_units_and_only_where_it_is_known() {
        let usage =
            ResourceUsage { cpu_time_ms: 2500, network_sent_bytes: 7, ..Default::default() };
        let vm = |name: &str, phase: &str, usage| VmMeasurement {
            name: name.to_owned(),
            phase: phase.to_owned(),
            usage,
            ..VmMeasurement::default()
        };
        let vms = vec![vm("web", "migrating", Some(usage)), vm("db", "stopped", None)];
        let page = render(&Measurements { vms, ..Measurements::default() });
        let of = |name: &str| page.lines().filter(|it| it.starts_with(name)).collect::<Vec<_>>();
        assert_eq!(of("holdfast_vm_cpu_s"), [r#"holdfast_vm_cpu_seconds_total{vm="web"} 2.500"#]);
        let sent = r#"holdfast_vm_network_transmit_bytes_total{vm="web"} 7"#;
        assert_eq!(of("holdfast_vm_network_t"), [sent]);
        let running = [r#"holdfast_vm_running{vm="web"} 1"#, r#"holdfast_vm_running{vm="db"} 0"#];
        assert_eq!(of("holdfast_vm_running"), running);
        assert!(of("holdfast_cluster_revision").is_empty());
    }
}
