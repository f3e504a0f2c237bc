//! Where things live in the replicated configuration.
//!
//! Documents (people write them, TOML) live under the path that the mounted tree will show;
//! records (the system writes them, JSON of [`crate::record`]) live under `status/`.

use crate::{Name, NodeId};

/// All VM documents.
pub const VMS: &str = "vms/";
/// All nodes' documents.
pub const NODE_DOCUMENTS: &str = "nodes/";
/// All documents of who may do what.
pub const ACCESS: &str = "access/";
/// The documents of local users.
pub const USERS: &str = "access/users/";
/// The documents of groups.
pub const GROUPS: &str = "access/groups/";
/// The documents of realms.
pub const REALMS: &str = "access/realms/";
/// The private records of logins: password hashes, TOTP secrets, token hashes, ended sessions.
pub const LOGINS: &str = "priv/logins/";
/// Written by every change of users, groups and their private records, which cannot be watched.
pub const LOGINS_CHANGED: &str = "status/logins/changed";
/// An empty record for each local user. Writing it ends the user's sessions.
pub const SESSION_EPOCHS: &str = "status/logins/epochs/";
/// The document of the storage pools.
pub const STORAGE_DOCUMENT: &str = "storage.toml";
/// The document of the networks.
pub const NETWORKS_DOCUMENT: &str = "networks.toml";
/// The names of passthrough devices.
pub const MAPPINGS_DOCUMENT: &str = "mappings.toml";
/// Backup repositories and jobs.
pub const BACKUPS_DOCUMENT: &str = "backups.toml";
/// All firewall documents.
pub const FIREWALL: &str = "firewall/";
/// The cluster's firewall rules, groups and address sets.
pub const FIREWALL_DOCUMENT: &str = "firewall/cluster.toml";
/// The firewall documents of nodes.
pub const NODE_FIREWALLS: &str = "firewall/nodes/";
/// The firewall documents of VMs.
pub const VM_FIREWALLS: &str = "firewall/vms/";
/// The change of node rules that awaits confirmation.
pub const FIREWALL_TRIAL: &str = "status/firewall/trial";
/// Compared and written by every change of a firewall document, so that references stay valid.
pub const FIREWALL_CHANGED: &str = "status/firewall/changed";
/// The runs of each backup job, as `JOB/backup` and `JOB/verify`.
pub const BACKUP_RUNS: &str = "status/backup-runs/";
/// The last backup and the last proof of each VM, by the VM's UUID.
pub const LAST_BACKUPS: &str = "status/last-backups/";
/// The document of the cluster's settings.
pub const CLUSTER_DOCUMENT: &str = "cluster.toml";
/// The document of HA's rules.
pub const RULES_DOCUMENT: &str = "ha/rules.toml";
/// All secrets of people's, encrypted.
pub const SECRETS: &str = "priv/secrets/";
/// HA does nothing by itself while this record is there.
pub const HA_DISARMED: &str = "status/ha/disarmed";
/// Nodes that were fenced for their silence of late: a record each.
pub const HA_FAILURES: &str = "status/ha/failures/";
/// What was last done to nodes' power from outside: a record each.
pub const HA_POWER: &str = "status/ha/power/";
/// Nodes whose leases bind nothing, or did not when HA was armed again: a record each.
pub const HA_UNARMED: &str = "status/ha/unarmed/";
/// Which machine holds each node's lease: a record each.
pub const HA_HOLDERS: &str = "status/ha/holders/";
/// Nodes that go down as planned and take no VM any more: a record each.
pub const HA_CLOSED: &str = "status/ha/closed/";
/// Nodes with an unconfirmed change of their own network: an empty record each.
pub const NETWORK_CHANGES: &str = "status/network-changes/";
/// All records of the system.
pub const STATUS: &str = "status/";
/// The cluster's feature level; absent at level 0.
pub const LEVEL: &str = "status/level";
/// All placement records.
pub const PLACEMENTS: &str = "status/vms/";
/// The numeric VM IDs that are in use.
pub const VMIDS: &str = "status/vmids/";
/// All node records.
pub const NODES: &str = "status/nodes/";
/// All fenced records.
pub const FENCED: &str = "status/fenced/";
/// All removal records.
pub const REMOVALS: &str = "status/removals/";
/// All records of certificates.
pub const CERTIFICATES: &str = "status/certificates/";
/// Which members trust the CA that is to sign next.
pub const CA_TRUST: &str = "status/ca/trust/";
/// Which leader may act for HA.
pub const HA_LEADER: &str = "status/ha/leader";
/// How the members' copies compared last.
pub const VERIFICATION: &str = "status/verification";
/// How much time has passed, and which revision the store had when.
pub const HISTORY_AGE: &str = "status/history-age";
/// Who administered last; every transaction that changes who does compares and writes it.
pub const ADMINISTRATION: &str = "status/administration";
/// Every transaction that changes an overlay network, or a VM on one, compares and writes this key.
pub const ADDRESSES: &str = "status/addresses";
/// Every transaction that raises a total under a quota compares and writes this key.
pub const QUOTAS: &str = "status/quotas";
/// The problems of the cluster that notifications have reported.
pub const NOTIFIED: &str = "status/notified";
/// The running `cluster update`, or the last one. Needs feature level 2.
pub const CLUSTER_UPDATE: &str = "status/update";
/// All snapshots of VMs.
pub const SNAPSHOTS: &str = "status/snapshots/";
/// The changes that wait for the next start of each VM, by the VM's UUID.
pub const PENDING: &str = "status/pending/";
/// The records of unfinished operations.
pub const OPERATIONS: &str = "status/operations/";
/// The newest tasks of each node.
pub const TASKS: &str = "status/tasks/";
/// All disk claims.
pub const DISKS: &str = "status/disks/";
/// The backup versions of the disks of stopped VMs.
pub const DISK_VERSIONS: &str = "status/disk-versions/";
/// The records of replicated disks, as `POOL/NAME`.
pub const VOLUMES: &str = "status/volumes/";
/// The records of the files that are copied to every node of a block pool.
pub const POOL_FILES: &str = "status/pool-files/";
/// The Ceph clients that may write each RBD image.
pub const RBD_WRITERS: &str = "status/rbd-writers/";
/// All that is for root alone: the CA's encrypted key, join tokens.
pub const PRIV: &str = "priv/";

/// What makes this cluster itself, or lets somebody in: its CA, join tokens, the names and ids of
/// its nodes.
pub const IDENTITY: [&str; 4] = ["priv/ca", "priv/tokens/", "priv/names/", "priv/next-node-id"];

/// A VM's document.
#[must_use]
pub fn vm_document(vm: &Name) -> String {
    format!("{VMS}{vm}.toml")
}
/// A VM's firewall document.
#[must_use]
pub fn vm_firewall(vm: &Name) -> String {
    format!("{VM_FIREWALLS}{vm}.toml")
}
/// A node's firewall document.
#[must_use]
pub fn node_firewall(node: &Name) -> String {
    format!("{NODE_FIREWALLS}{node}.toml")
}
/// A VM's placement record: owner, generation, phase.
#[must_use]
pub fn placement(vm: &Name) -> String {
    format!("{PLACEMENTS}{vm}")
}
/// The backup versions of a stopped VM's disks.
#[must_use]
pub fn disk_versions(vm_id: crate::VmId) -> String {
    format!("{DISK_VERSIONS}{}", vm_id.0)
}
/// The changes that wait for a VM's next start. Needs feature level 2.
#[must_use]
pub fn pending(vm_id: crate::VmId) -> String {
    format!("{PENDING}{}", vm_id.0)
}
/// The record of an unfinished operation.
#[must_use]
pub fn operation(id: uuid::Uuid) -> String {
    format!("{OPERATIONS}{id}")
}
/// Written by the transaction that is an operation's commit point.
#[must_use]
pub fn operation_commit(id: uuid::Uuid) -> String {
    format!("{OPERATIONS}{id}/committed")
}
/// Names the task whose operation locks a VM.
#[must_use]
pub fn vm_lock(vm_id: crate::VmId) -> String {
    format!("status/locks/{}", vm_id.0)
}
/// The newest tasks of a node.
#[must_use]
pub fn tasks(node: NodeId) -> String {
    format!("{TASKS}{node}/")
}
/// The record of which VM has a numeric ID.
#[must_use]
pub fn vmid(id: u32) -> String {
    format!("{VMIDS}{id}")
}
/// All snapshots of a VM, by their names.
#[must_use]
pub fn snapshots(vm: &Name) -> String {
    format!("{SNAPSHOTS}{vm}/")
}
/// The record of a VM's snapshot.
#[must_use]
pub fn snapshot(vm: &Name, name: &Name) -> String {
    format!("{SNAPSHOTS}{vm}/{name}")
}
/// A node's record. By id: the name is a label that can change.
#[must_use]
pub fn node(node: NodeId) -> String {
    format!("{NODES}{:020}", node.0)
}
/// The record that a node was declared dead; removed by the node itself once it is clean again.
#[must_use]
pub fn fenced(node: NodeId) -> String {
    format!("{FENCED}{:020}", node.0)
}
/// The record that a node leaves the cluster, or has left it. Every transaction that gives a VM to a
/// node compares that it is absent.
#[must_use]
pub fn removal(node: NodeId) -> String {
    format!("{REMOVALS}{:020}", node.0)
}
/// The record of a certificate that the cluster's CA has issued, by its serial number (lower-case
/// hexadecimal).
#[must_use]
pub fn certificate(serial: &str) -> String {
    format!("{CERTIFICATES}{serial}")
}
/// A member's word that it trusts all CAs that a revision of the CA's record names.
#[must_use]
pub fn ca_trust(node: NodeId) -> String {
    format!("{CA_TRUST}{:020}", node.0)
}
/// The claim of one VM on a writable disk image, `pool/name`.
#[must_use]
pub fn disk_claim(image: &str) -> String {
    format!("{DISKS}{image}")
}
/// What people say about a node.
#[must_use]
pub fn secret(name: &Name) -> String {
    format!("{SECRETS}{name}")
}

/// When a node was fenced of late.
#[must_use]
pub fn failures(node: NodeId) -> String {
    format!("{HA_FAILURES}{node}")
}

/// What was last done to a node's power from outside.
#[must_use]
pub fn power(node: NodeId) -> String {
    format!("{HA_POWER}{node}")
}

/// A node's record that its lease does not bind its VMs.
#[must_use]
pub fn unarmed(node: NodeId) -> String {
    format!("{HA_UNARMED}{node}")
}

/// Exists while a change of the node's own network can still be rolled back.
#[must_use]
pub fn network_change(node: NodeId) -> String {
    format!("{NETWORK_CHANGES}{node}")
}

/// Which machine holds a node's lease.
#[must_use]
pub fn lease_holder(node: NodeId) -> String {
    format!("{HA_HOLDERS}{node}")
}

/// The record that a node goes down, and takes no VM any more. Every transaction that gives a VM to a node
/// compares that it is absent.
#[must_use]
pub fn closed(node: NodeId) -> String {
    format!("{HA_CLOSED}{node}")
}

/// The document of a node.
#[must_use]
pub fn node_document(node: &Name) -> String {
    format!("{NODE_DOCUMENTS}{node}.toml")
}
/// What the holder of a client certificate may do.
#[must_use]
pub fn access_document(client: &Name) -> String {
    format!("{ACCESS}{client}.toml")
}
/// A local user's document.
#[must_use]
pub fn user_document(user: &Name) -> String {
    format!("{USERS}{user}.toml")
}
/// A group's document.
#[must_use]
pub fn group_document(group: &Name) -> String {
    format!("{GROUPS}{group}.toml")
}
/// A realm's document.
#[must_use]
pub fn realm_document(realm: &Name) -> String {
    format!("{REALMS}{realm}.toml")
}
/// The password hash, second factor and tokens of a user.
#[must_use]
pub fn account(name: &str, realm: &str) -> String {
    format!("{LOGINS}accounts/{name}@{realm}")
}
