//! `clusterctl storage create`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};
use proto::documents::PoolKind;
use proto::v1::node_disks_client::NodeDisksClient;
use proto::v1::storage_client::StorageClient;
use proto::{ByteSize, TimeSpan, v1};

use crate::connect::{ANSWER_LIMIT, Session};
use crate::failure::{Exit, Failure};
use crate::{input, output};

/// The agent prepares the storage, then waits for the pool's other nodes.
const BLOCK_POOL_LIMIT: Duration = Duration::from_secs(300);

const NFS: &str = "NFS and SMB options";
const REPLICATED: &str = "Replication options";
const CEPH: &str = "Ceph options";
const DISKS: &str = "Empty disks";
const LVM: &str = "LVM options";
const ZFS: &str = "ZFS options";
const LOGIN: &str = "Credentials";

#[derive(Debug, Args)]
pub(crate) struct Create {
    /// Name of the pool
    name: String,
    /// Type of the pool
    #[arg(long)]
    kind: Kind,
    /// Directory of the pool, the same path on every node. For nfs, smb and cephfs, the mount point
    /// [default: /mnt/holdfast/NAME for those; /var/lib/holdfast/pools/NAME for replicated, rbd, lvm,
    /// lvm-thin and zfs]
    #[arg(long, required_if_eq_any([("kind", "local-dir"), ("kind", "shared-dir")]))]
    path: Option<String>,
    /// Create the directory if it is missing on the connected node
    #[arg(long)]
    create: bool,
    /// Refuse disks once their full sizes exceed this percentage of the capacity; 100 for no
    /// overcommit [default: no limit]
    #[arg(long, value_name = "PERCENT")]
    overcommit_limit: Option<u32>,
    /// Limit the pool to users with an operator grant on one of these tags
    #[arg(long, value_name = "TAG,...", value_delimiter = ',')]
    grant_tags: Vec<String>,

    /// Host name or IP address of the NFS or SMB server
    #[arg(long, value_name = "HOST", required_if_eq_any([("kind", "nfs"), ("kind", "smb")]), help_heading = NFS)]
    server: Option<String>,
    /// Directory exported by the NFS server
    #[arg(long, value_name = "PATH", required_if_eq("kind", "nfs"), help_heading = NFS)]
    export: Option<String>,
    /// NFS protocol version. Discard frees space only with 4.2 [default: 4.2]
    #[arg(long, value_name = "VERSION", value_parser = ["4.2", "4.1", "3"], help_heading = NFS)]
    nfs_version: Option<String>,
    /// Name of the SMB share
    #[arg(long, value_name = "NAME", required_if_eq("kind", "smb"), help_heading = NFS)]
    share: Option<String>,
    /// Existing directory in the SMB share or the Ceph file system [default: /]
    #[arg(long, value_name = "PATH", help_heading = NFS)]
    subdir: Option<String>,

    /// Nodes that keep copies, separated by commas [default: all except witnesses]
    #[arg(long, value_name = "NODE", value_delimiter = ',', help_heading = REPLICATED)]
    nodes: Vec<String>,
    /// Replicate without WireGuard. WARNING: anyone on the network can read and alter the traffic
    #[arg(long, help_heading = REPLICATED)]
    no_encrypt: bool,
    /// Keep each disk in a sparse file or a plain LV, without instant snapshots and linked clones
    #[arg(long, help_heading = REPLICATED)]
    no_thin: bool,
    /// Network to replicate over, such as 10.0.1.0/24 [default: the nodes' cluster addresses]
    #[arg(long, value_name = "CIDR", help_heading = REPLICATED)]
    network: Option<String>,
    /// Limit per second on the repairs and moves of each node [default: 100MiB]
    #[arg(long, value_name = "SIZE", help_heading = REPLICATED)]
    resync_rate: Option<ByteSize>,
    /// Make new copies elsewhere when a node has been down this long [default: 10min]
    #[arg(long, value_name = "TIME", help_heading = REPLICATED)]
    replace_after: Option<TimeSpan>,
    /// Compare the copies of each disk this often; 0s for never [default: 30d]
    #[arg(long, value_name = "TIME", help_heading = REPLICATED)]
    verify_every: Option<TimeSpan>,

    /// Ceph monitors as HOST or HOST:PORT, separated by commas
    #[arg(long, value_name = "HOST", value_delimiter = ',', required_if_eq_any([("kind", "rbd"), ("kind", "cephfs")]), help_heading = CEPH)]
    monitors: Vec<String>,
    /// Pool in the Ceph cluster
    #[arg(long, value_name = "POOL", required_if_eq("kind", "rbd"), help_heading = CEPH)]
    ceph_pool: Option<String>,
    /// File system in the Ceph cluster, for cephfs [default: Ceph's default file system]
    #[arg(long, value_name = "NAME", help_heading = CEPH)]
    fs_name: Option<String>,

    /// For replicated, lvm-thin and zfs: create the volume group or zpool on these empty disks, one
    /// for each node. `clusterctl node disk list` shows their IDs
    #[arg(long, value_name = "ID,...", value_delimiter = ',', help_heading = DISKS)]
    disk: Vec<String>,
    /// Volume group. For replicated, keep the disks in this group on each node instead of in files
    /// [default with --disk: NAME]
    #[arg(long, required_if_eq("kind", "lvm"), help_heading = LVM)]
    vg: Option<String>,
    /// Thin pool in the volume group, for lvm-thin [default with --disk: data]
    #[arg(long, value_name = "NAME", help_heading = LVM)]
    thin_pool: Option<String>,
    /// Shared LUN that is already connected to every node, such as /dev/disk/by-id/...
    #[arg(long, value_name = "PATH", conflicts_with = "portal", help_heading = LVM)]
    device: Option<String>,
    /// iSCSI portal as HOST or HOST:PORT; each node logs in automatically
    #[arg(long, value_name = "HOST", requires = "target", requires = "lun", help_heading = LVM)]
    portal: Option<String>,
    /// iSCSI target
    #[arg(long, value_name = "IQN", requires = "portal", help_heading = LVM)]
    target: Option<String>,
    /// Number of the LUN in the target
    #[arg(long, value_name = "NUMBER", requires = "portal", help_heading = LVM)]
    lun: Option<u32>,

    /// Dataset that each node creates for the disks, in a zpool that it has [default with --disk:
    /// NAME/holdfast]
    #[arg(long, value_name = "ZPOOL/NAME", help_heading = ZFS)]
    dataset: Option<String>,

    /// Ceph user without `client.` [default: admin], SMB user, or CHAP user
    #[arg(long, required_if_eq("kind", "smb"), help_heading = LOGIN)]
    user: Option<String>,
    /// Domain or workgroup of the SMB user
    #[arg(long, help_heading = LOGIN)]
    domain: Option<String>,
    /// File with the Ceph key or keyring, or with a passphrase that encrypts a zfs pool; `-` for
    /// standard input. Stored as a cluster secret
    #[arg(long, value_name = "FILE", conflicts_with = "password_file", help_heading = LOGIN)]
    key_file: Option<PathBuf>,
    /// File with the SMB or CHAP password, or `-` for standard input. Stored as a cluster secret
    #[arg(long, value_name = "FILE", requires = "user", help_heading = LOGIN)]
    password_file: Option<PathBuf>,
    /// Cluster secret that has the key or password, or that is to store it [default with a file:
    /// pool-NAME]
    #[arg(long, value_name = "NAME", help_heading = LOGIN)]
    secret: Option<String>,
}

/// Kinds of pools.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum Kind {
    /// A separate local directory on each node
    LocalDir,
    /// A shared directory that is already mounted on all nodes
    SharedDir,
    /// An NFS export that each node mounts automatically
    Nfs,
    /// An SMB share that each node mounts automatically. Not for the disks of HA VMs
    Smb,
    /// A Ceph file system that each node mounts automatically. Not for the disks of HA VMs
    Cephfs,
    /// Two synchronous copies of each disk on the nodes' own disks
    Replicated,
    /// A pool of an existing Ceph cluster
    Rbd,
    /// A volume group on an iSCSI or Fibre Channel LUN that all nodes reach
    Lvm,
    /// An LVM thin pool on each node
    LvmThin,
    /// A ZFS dataset on each node
    Zfs,
}

impl From<Kind> for PoolKind {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::LocalDir => Self::LocalDir,
            Kind::SharedDir => Self::SharedDir,
            Kind::Nfs => Self::Nfs,
            Kind::Smb => Self::Smb,
            Kind::Cephfs => Self::Cephfs,
            Kind::Replicated => Self::Replicated,
            Kind::Rbd => Self::Rbd,
            Kind::Lvm => Self::Lvm,
            Kind::LvmThin => Self::LvmThin,
            Kind::Zfs => Self::Zfs,
        }
    }
}

pub(super) async fn run(session: &Session, create: Create) -> Result<(), Failure> {
    let what = format!("create storage pool {}", create.name);
    let kind = PoolKind::from(create.kind);
    let local_path = create.path.clone().filter(|_| matches!(create.kind, Kind::LocalDir));
    let (create_folder, overcommit_limit) = (create.create, create.overcommit_limit);
    let grant_tags = create.grant_tags.clone();
    let disks = create.disk.clone();
    let is_named = create.vg.is_some() && create.thin_pool.is_some();
    if matches!(create.kind, Kind::LvmThin) && disks.is_empty() && !is_named {
        return Err(Failure::new(Exit::Usage, format!("cannot {what}"))
            .why("an lvm-thin pool needs a thin pool")
            .remedy("name one with --vg and --thin-pool, or create one with --disk"));
    }
    let has_password = create.password_file.is_some() || create.secret.is_some();
    if matches!(create.kind, Kind::Smb) && !has_password {
        return Err(Failure::new(Exit::Usage, format!("cannot {what}"))
            .why("an smb pool needs a password")
            .remedy("give it with --password-file, or name a cluster secret with --secret"));
    }
    if matches!(create.kind, Kind::Zfs) && disks.is_empty() && create.dataset.is_none() {
        return Err(Failure::new(Exit::Usage, format!("cannot {what}"))
            .why("a zfs pool needs a dataset")
            .remedy("name a new one with --dataset ZPOOL/NAME, or create a zpool with --disk"));
    }
    let pool = Some(message(create, kind.word())?);
    let limit = if kind.capabilities().block { BLOCK_POOL_LIMIT } else { ANSWER_LIMIT };
    let created = if disks.is_empty() {
        let request = v1::CreatePoolRequest { pool, create_folder };
        let mut client = StorageClient::new(session.channel.clone());
        session.call_within(limit, &what, client.create_pool(request)).await
    } else {
        let request = v1::CreatePoolOnDisksRequest { pool, disks };
        let mut client = NodeDisksClient::new(session.channel.clone());
        session.call_within(limit, &what, client.create_pool(request)).await
    };
    let pool =
        created.map_err(explain_old_agent).map_err(|failure| in_terms_of_flags(failure, kind))?;
    if let Some(path) = local_path {
        eprintln!("note: each node creates {path} when it first uses the pool");
    }
    if pool.overcommit_limit != overcommit_limit {
        eprintln!("warning: the node runs an older version, and has ignored --overcommit-limit");
    }
    if pool.grant_tags != grant_tags {
        eprintln!("warning: the node runs an older version, and has ignored --grant-tags");
    }
    for warning in &pool.warnings {
        eprintln!("warning: {warning}");
    }
    output::print(session.global.output, &pool, |pool| super::table(std::slice::from_ref(pool)))
}

/// An agent that does not know the kind has no reason code for that, only this text.
fn explain_old_agent(failure: Failure) -> Failure {
    if !failure.why.as_ref().is_some_and(|why| why.contains("is not a kind of pool")) {
        return failure;
    }
    failure.remedy(
        "the node runs an older version: upgrade all nodes, then run `clusterctl cluster upgrade finish`",
    )
}

/// The agent checks the pool as a part of `storage.toml`, which the user has not written.
fn in_terms_of_flags(mut failure: Failure, kind: PoolKind) -> Failure {
    let placed = failure.why.as_deref().and_then(|why| why.strip_prefix("line "));
    let Some((_, why)) = placed.and_then(|rest| rest.split_once(": ")) else { return failure };
    let why = why.to_owned();
    let remedy = match (why.split_once(" is refused").map(|(key, _)| key), kind) {
        (Some("`dataset`"), _) => {
            Some("name a dataset in the zpool, such as --dataset tank/holdfast")
        }
        (Some("`user`"), PoolKind::Smb) => {
            Some("for DOMAIN\\USER, use --domain DOMAIN --user USER")
        }
        (Some("`server`"), PoolKind::Smb) => {
            Some("for //HOST/SHARE, use --server HOST --share SHARE")
        }
        (Some("`server`"), PoolKind::Nfs) => {
            Some("for HOST:/PATH, use --server HOST --export /PATH")
        }
        _ => None,
    };
    failure.remedy = remedy.map(str::to_owned).or(failure.remedy);
    failure.why(why)
}

fn message(create: Create, kind: &str) -> Result<v1::Pool, Failure> {
    let secret_file = create.key_file.or(create.password_file);
    let secret_value = secret_file.as_deref().map(read_secret).transpose()?.unwrap_or_default();
    let time = |span: Option<TimeSpan>| span.map(|span| span.to_string()).unwrap_or_default();
    Ok(v1::Pool {
        name: create.name,
        kind: kind.to_owned(),
        path: create.path.unwrap_or_default(),
        server: create.server.unwrap_or_default(),
        export: create.export.unwrap_or_default(),
        nfs_version: create.nfs_version.unwrap_or_default(),
        share: create.share.unwrap_or_default(),
        subdir: create.subdir.unwrap_or_default(),
        domain: create.domain.unwrap_or_default(),
        fs_name: create.fs_name.unwrap_or_default(),
        vg: create.vg.unwrap_or_default(),
        nodes: create.nodes,
        encrypt: create.no_encrypt.then_some(false),
        network: create.network.unwrap_or_default(),
        resync_rate: create.resync_rate.map(|rate| rate.to_string()).unwrap_or_default(),
        replace_after: time(create.replace_after),
        verify_every: time(create.verify_every),
        monitors: create.monitors,
        ceph_pool: create.ceph_pool.unwrap_or_default(),
        user: create.user.unwrap_or_default(),
        secret: create.secret.unwrap_or_default(),
        device: create.device.unwrap_or_default(),
        portal: create.portal.unwrap_or_default(),
        target: create.target.unwrap_or_default(),
        lun: create.lun,
        thin: create.no_thin.then_some(false),
        overcommit_limit: create.overcommit_limit,
        grant_tags: create.grant_tags,
        thin_pool: create.thin_pool.unwrap_or_default(),
        dataset: create.dataset.unwrap_or_default(),
        secret_value,
        ..v1::Pool::default()
    })
}

/// The content without its last line ending.
fn read_secret(file: &Path) -> Result<Vec<u8>, Failure> {
    let mut value = input::bytes(file, input::KEY_MAX)?;
    if value.last() == Some(&b'\n') {
        value.pop();
    }
    if value.is_empty() {
        let what = format!("cannot read a key or password from {}", output::source(file));
        return Err(Failure::new(Exit::Usage, what).why("it is empty"));
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use proto::documents::{AnyDocument, DocumentKind};

    use super::*;

    #[test]
    fn a_refused_value_gets_a_flag_instead_of_a_position() {
        let smb = "kind = 'smb'\nshare = 'x'\nsecret = 's'";
        for (kind, keys, flag) in [
            (PoolKind::Zfs, "kind = 'zfs'\ndataset = 'tank'".to_owned(), "tank/holdfast"),
            (PoolKind::Smb, format!("{smb}\nserver = 'nas'\nuser = 'DOM\\u'"), "--domain"),
            (PoolKind::Smb, format!("{smb}\nserver = '//nas/x'\nuser = 'u'"), "--share"),
        ] {
            let text = format!("[pools.p]\npath = '/p'\n{keys}\n");
            let error = AnyDocument::parse(DocumentKind::Storage, &text).map(drop).unwrap_err();
            let failure = Failure::new(Exit::Usage, "cannot create").why(error.to_string());
            let shown = in_terms_of_flags(failure, kind).to_string();
            assert!(shown.contains("why: `") && shown.contains(flag), "{shown}");
        }
    }
}
