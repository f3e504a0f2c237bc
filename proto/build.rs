//! Compiles the .proto files with protox, so no system protoc is needed, and lists their methods.

/// Methods that released server traits gained later. Their default body keeps older implementations
/// compiling. Tonic's `generate_default_stubs` cannot do this: it applies to all methods, and removes
/// the associated types of streaming ones.
const ADDED_METHODS: &[(&str, &str)] = &[
    ("Nodes", "check"),
    ("Peer", "probe"),
    ("Peer", "track_connections"),
    ("Vms", "delete_with_disks"),
    ("Vms", "reboot"),
    ("Tasks", "list_unfinished"),
    ("Tasks", "resolve"),
    ("Vms", "rename"),
    ("Vms", "select"),
    ("Vms", "revert_pending"),
    ("Peer", "apply_pending"),
    ("Vms", "next_vmid"),
    ("VmProcess", "guest_shutdown"),
    ("VmProcess", "sample_vcpu"),
    ("VmProcess", "set_handover"),
    ("VmProcess", "move_disks"),
    ("VmProcess", "show_disk_move"),
    ("VmProcess", "resolve_disk_move"),
    ("VmProcess", "grow_disk"),
    ("VmProcess", "change_disc"),
    ("VmProcess", "allow_merging"),
    ("VmProcess", "start_command"),
    ("VmProcess", "poll_command"),
    ("VmProcess", "begin_backup"),
    ("PoolPeer", "call_copy"),
    ("Volumes", "convert_pool"),
    ("VmProcess", "set_storage"),
    ("VmProcess", "set_disk_move_ranges"),
];

/// Fields that released messages gained later. JSON without them stays valid.
const ADDED_FIELDS: &[&str] = &[
    "HaStatus.pending",
    "HaStatus.unreadable",
    "MemberStatus.clock",
    "MigrateOutRequest.overhead_us",
    "MigrateOutRequest.handover",
    "MigrationDone.downtime_us",
    "MigrationDone.pause",
    "Refusal.reason_code",
    "EnrolRequest.max_level",
    "RaftMessage.version",
    "SnapshotChunk.version",
    "Task.reason",
    "Vm.old_vmm",
    "RunningVm.old_vmm",
    "Vm.pause_reason",
    "RunningVm.paused",
    "RunningVm.pause_reason",
    "HaNode.node_id",
    "CopyVmRequest.create",
    "VmProcessStatus.awaits_disk_move",
    "Vm.replicated_disks",
    "Vm.vmid",
    "Vm.description",
    "Vm.tags",
    "Vm.template",
    "Vm.protected",
    "Vm.stale",
    "Vm.pending",
    "Vm.pending_document",
    "HistoryRequest.follow",
    "CreateVmRequest.firewall",
    "CreateVmRequest.keep_state",
    "GetRequest.pending",
    "CommitRequest.pending",
    "MigrationCheck.offline",
    "Vm.display",
    "VmCreateHeader.disk_bus",
    "VmCreateHeader.nic_model",
    "PlugRequest.bus",
    "GuestAgent.interface_addresses",
    "CopyVmRequest.vmid",
    "CopyVmRequest.node",
    "CopyVmRequest.description",
    "SnapshotRequest.description",
    "SnapshotRequest.alias",
    "VmSnapshot.description",
    "VmSnapshot.alias",
    "VmSnapshot.parent",
    "VmSnapshot.current",
    "VmSnapshot.scheduled",
    "VmSnapshot.hardware",
    "VmSnapshot.unattributed",
    "SnapshotRequest.force",
    "VmSnapshot.restores",
    "VmSnapshot.leaves",
    "SnapshotRequest.keep_hardware",
    "HaStatus.replicated_disks",
    "Vm.usage",
    "Node.usage",
    "Node.memory_overcommit",
    "NodeReport.usage",
    "RunningVm.usage",
    "DeviceList.changes_discs",
    "VmProcessStatus.disk_transfers",
    "Image.unchanged",
    "Network.uplinks",
    "Network.vlan",
    "Network.mtu",
    "Network.kind",
    "Network.subnet",
    "Network.subnet6",
    "Network.vni",
    "Network.nat",
    "Network.encrypt",
    "Network.domain",
    "Network.forwards",
    "Network.gateway",
    "Network.gateway6",
    "Network.reach_storage",
    "Network.grant_tags",
    "RestoreResponse.lost_totp_users",
    "Vm.nics",
    "HasInterfaceRequest.underlay",
    "HasInterfaceResponse.underlay_mtu",
    "HasInterfaceResponse.subnets",
    "HasInterfaceResponse.addresses",
    "HasInterfaceResponse.node_address",
    "HasInterfaceResponse.bridge",
    "PoolNode.space_warnings",
    "PoolReport.image_bytes",
    "NodeReport.space_warnings",
    "HaStatus.space_warnings",
    "ClusterStatus.space_warnings",
    "CreateVmResponse.warnings",
    "ReplicatedDisk.thin",
    "ReplicatedDisk.moving_to",
    "ReplicatedDisk.retired",
    "DiskCopyStatus.activity",
    "DiskCopyStatus.activity_done_bytes",
    "DiskCopyStatus.activity_total_bytes",
];

/// Fields of `Pool` that JSON leaves out when they are empty, by the function that tells.
const POOL_FIELDS: [(&str, &[&str]); 3] = [
    (
        "String::is_empty",
        &[
            "server",
            "export",
            "nfs_version",
            "unavailable",
            "vg",
            "network",
            "resync_rate",
            "replace_after",
            "verify_every",
            "ceph_pool",
            "user",
            "secret",
            "device",
            "portal",
            "target",
            "thin_pool",
        ],
    ),
    (
        "Vec::is_empty",
        &["nodes", "monitors", "warnings", "secret_value", "space_warnings", "grant_tags"],
    ),
    (
        "Option::is_none",
        &["encrypt", "lun", "thin", "overcommit_limit", "promised_bytes", "metadata_used_percent"],
    ),
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "audit",
        "backups",
        "config",
        "display",
        "firewall",
        "raft",
        "mappings",
        "membership",
        "monitoring",
        "networks",
        "node",
        "vm",
        "guest",
        "ha",
        "task",
        "storage",
        "imports",
        "users",
        "volume",
        "vm_process",
        "web",
    ]
    .map(|name| format!("proto/holdfast/v1/{name}.proto"));
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(&files, ["proto"])?;
    let mut methods = String::from("&[\n");
    for service in descriptors.file.iter().flat_map(|file| &file.service) {
        for method in &service.method {
            let streams = method.client_streaming() || method.server_streaming();
            let (service, name) = (service.name(), method.name());
            methods += &format!(
                "    Method {{ service: {service:?}, name: {name:?}, streams: {streams} }},\n"
            );
        }
    }
    methods += "]\n";
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("methods.rs"), methods)?;
    let encoded = protox::prost::Message::encode_to_vec(&descriptors);
    std::fs::write(out.join("descriptors.bin"), encoded)?;
    let builder =
        POOL_FIELDS.iter().fold(tonic_prost_build::configure(), |builder, (empty, fields)| {
            let optional = format!("#[serde(default, skip_serializing_if = {empty:?})]");
            fields.iter().fold(builder, |builder, field| {
                builder.field_attribute(format!(".holdfast.v1.Pool.{field}"), &optional)
            })
        });
    let builder = ADDED_FIELDS.iter().fold(builder, |builder, field| {
        builder.field_attribute(format!(".holdfast.v1.{field}"), "#[serde(default)]")
    });
    builder
        .type_attribute(".", "#[derive(serde::Serialize, serde::Deserialize)]")
        .compile_fds(descriptors)?;
    let generated = out.join("holdfast.v1.rs");
    let mut code = std::fs::read_to_string(&generated)?;
    for &(service, method) in ADDED_METHODS {
        let end = declaration_end(&code, service, method).ok_or_else(|| {
            format!("the generated trait {service} has no method {method} without a body")
        })?;
        let message = format!("this server does not implement {service}::{method}");
        let body = format!(" {{ Err(tonic::Status::unimplemented({message:?})) }}");
        code.replace_range(end..=end, &body);
    }
    std::fs::write(generated, code)?;
    Ok(())
}

/// The position of the semicolon that ends the declaration of a method in a server trait.
fn declaration_end(code: &str, service: &str, method: &str) -> Option<usize> {
    let start = code.find(&format!("pub trait {service}:"))?;
    // The server's struct follows its trait.
    let length = code[start..].find(&format!("pub struct {service}Server<"))?;
    let declaration = start + code[start..start + length].find(&format!("async fn {method}("))?;
    let end = declaration + code[declaration..].find([';', '{'])?;
    code[end..].starts_with(';').then_some(end)
}
