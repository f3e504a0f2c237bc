//! Generates the code of the public .proto files, and lists the methods and descriptors of all files.

mod codegen;

/// Methods that released server traits gained later.
const ADDED_METHODS: &[(&str, &str)] = &[
    ("Imports", "download"),
    ("Imports", "inspect_url"),
    ("Storage", "list_snippets"),
    ("Storage", "delete_snippet"),
    ("Nodes", "check"),
    ("Sessions", "begin_passkey_login"),
    ("Users", "begin_passkey"),
    ("Users", "add_passkey"),
    ("Users", "list_passkeys"),
    ("Users", "rename_passkey"),
    ("Users", "remove_passkey"),
    ("Peer", "probe"),
    ("Peer", "track_connections"),
    ("Peer", "keep_usage"),
    ("Peer", "complete_migration"),
    ("Vms", "delete_with_disks"),
    ("Vms", "reboot"),
    ("Vms", "refresh"),
    ("Tasks", "list_unfinished"),
    ("Tasks", "resolve"),
    ("Vms", "rename"),
    ("Vms", "select"),
    ("Vms", "revert_pending"),
    ("Peer", "apply_pending"),
    ("Vms", "next_vmid"),
    ("Volumes", "convert_pool"),
    ("Volumes", "import_disks"),
    ("Volumes", "read_snippet"),
];

/// Fields that released messages gained later. JSON without them stays valid.
const ADDED_FIELDS: &[&str] = &[
    "HaStatus.pending",
    "HaStatus.unreadable",
    "HaStatus.findings",
    "Refusal.reason_code",
    "Task.reason",
    "Vm.old_vmm",
    "RunningVm.old_vmm",
    "Vm.pause_reason",
    "Vm.isolated",
    "Vm.guest_crash",
    "RunningVm.paused",
    "RunningVm.pause_reason",
    "HaNode.node_id",
    "HeartbeatRequest.term",
    "HeartbeatRequest.since_earlier_term_ms",
    "CopyVmRequest.create",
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
    "MigrationCheck.copy_bytes",
    "MigrationCheck.copy_limit_bytes_s",
    "Vm.display",
    "Vm.container",
    "VmCreateHeader.disk_bus",
    "VmCreateHeader.nic_model",
    "VmImportHeader.disk_sizes",
    "CopyVmRequest.vmid",
    "CopyVmRequest.node",
    "CopyVmRequest.pool",
    "CopyVmRequest.proxmox",
    "CopyVmRequest.cloud_init_hostname",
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
    "UsagePoint.samples",
    "Node.links",
    "NodeReport.links",
    "Node.memory_overcommit",
    "Node.extra_reserve_bytes",
    "ResourceUsage.memory_total_bytes",
    "NodeReport.usage",
    "NodeReport.ended_vms",
    "NodeReport.missing_reserve_bytes",
    "RunningVm.usage",
    "Image.unchanged",
    "ImageImportHeader.replace",
    "CopyVmRequest.container_hostname",
    "RestoreResponse.lost_totp_users",
    "Vm.nics",
    "HasInterfaceRequest.underlay",
    "HasInterfaceResponse.underlay_mtu",
    "HasInterfaceResponse.subnets",
    "HasInterfaceResponse.addresses",
    "HasInterfaceResponse.node_address",
    "HasInterfaceResponse.bridge",
    "NodeReport.space_warnings",
    "NodeReport.disk_warnings",
    "NodeMeasurement.disks",
    "HaStatus.space_warnings",
    "CreateVmResponse.warnings",
    "BackupJob.warnings",
    "FirewallChange.warnings",
    "Group.warnings",
    "User.warnings",
    "User.passkeys",
    "LoginRequest.passkey",
    "ReplicatedDisk.thin",
    "ReplicatedDisk.moving_to",
    "ReplicatedDisk.retired",
];

fn main() -> codegen::Result<()> {
    let files = [
        "audit",
        "backup_files",
        "backups",
        "cluster_shutdown",
        "config",
        "containers",
        "display",
        "firewall",
        "host_networks",
        "mappings",
        "membership",
        "monitoring",
        "networks",
        "node",
        "node_disks",
        "vm",
        "guest",
        "ha",
        "task",
        "storage",
        "imports",
        "updates",
        "users",
        "volume",
        "web",
    ]
    .map(|name| format!("holdfast/v1/{name}.proto"));
    let files = files.iter().map(String::as_str).chain(codegen::INTERNAL_FILES);
    println!("cargo:rerun-if-changed=proto");
    let mut descriptors = protox::compile(files, ["proto"])?;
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

    let mut builder = tonic_prost_build::configure();
    for file in &mut descriptors.file {
        if codegen::INTERNAL_FILES.contains(&file.name()) {
            file.service.clear();
            let messages = file.message_type.iter().map(|message| message.name());
            for name in messages.chain(file.enum_type.iter().map(|item| item.name())) {
                let path = format!("::proto_internal::v1::{name}");
                builder = builder.extern_path(format!(".holdfast.v1.{name}"), path);
            }
        }
    }
    codegen::generate(builder, descriptors, ADDED_METHODS, ADDED_FIELDS)
}
