//! `clusterctl storage`: pools that images live in.

mod copy;
mod create;
pub(super) mod status;

use clap::Subcommand;
use proto::documents::{NfsShare, NfsVersion};
use proto::v1;
use proto::v1::storage_client::StorageClient;
use proto::v1::volumes_client::VolumesClient;

use crate::connect::Session;
use crate::failure::Failure;
use crate::output;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List storage pools
    #[command(visible_alias = "ls", after_help = "Examples:\n  clusterctl storage list")]
    List,
    /// Show a pool's settings, its space on each node, and the copies of its replicated disks
    #[command(after_help = "Examples:\n  clusterctl storage show data")]
    Show {
        /// Name of the pool
        name: String,
    },
    /// Create a storage pool
    #[command(after_help = "Examples:\n  \
        clusterctl storage create data --kind replicated\n  \
        clusterctl storage create fast --kind replicated \\\n    \
        --disk S6B0NL0T1,S6B0NL0T2,S6B0NL0T3\n  \
        clusterctl storage create nas --kind nfs --server nas.example.com \\\n    \
        --export /srv/vms\n  \
        clusterctl storage create isos --kind smb --server nas.example.com \\\n    \
        --share isos --user holdfast --password-file smb.password\n  \
        clusterctl storage create files --kind cephfs --monitors mon1,mon2 \\\n    \
        --user holdfast --key-file ceph.key\n  \
        clusterctl storage create shared --kind shared-dir --path /mnt/nas/holdfast\n  \
        clusterctl storage create local --kind local-dir --path /srv/holdfast --create\n  \
        clusterctl storage create ceph --kind rbd --monitors mon1,mon2 \\\n    \
        --ceph-pool vms --user holdfast --key-file ceph.key\n  \
        clusterctl storage create san --kind lvm --vg san --portal 192.0.2.9 \\\n    \
        --target iqn.2026-01.com.example:vms --lun 1\n  \
        clusterctl storage create thin --kind lvm-thin --vg local --thin-pool data\n  \
        clusterctl storage create tank --kind zfs --dataset tank/holdfast")]
    Create(Box<create::Create>),
    /// Convert a replicated pool and its disks to thin volumes, while its VMs run
    ///
    /// Thin volumes have instant snapshots and linked clones. Each disk is copied once and keeps two copies throughout.
    /// The command can be cancelled and repeated.
    #[command(after_help = "Examples:\n  clusterctl storage convert data")]
    Convert {
        /// Name of the pool
        name: String,
    },
    /// Delete an unused storage pool, keeping its image files
    ///
    /// A replicated pool must be empty: delete its disks and images first.
    #[command(visible_alias = "rm", after_help = "Examples:\n  clusterctl storage delete old")]
    Delete {
        /// Name of the pool
        name: String,
    },
    /// Manage the copies of replicated disks
    #[command(subcommand)]
    Copy(copy::Command),
}

pub(crate) async fn run(session: &Session, command: Command) -> Result<(), Failure> {
    let mut client = StorageClient::new(session.channel.clone());
    let format = session.global.output;
    match command {
        Command::List => {
            let pools = client.list_pools(v1::ListPoolsRequest {});
            let pools = session.call("list storage pools", pools).await?;
            output::print(format, &pools, |pools| table(&pools.pools))
        }
        Command::Show { name } => {
            let what = format!("show storage pool {name}");
            let mut client = VolumesClient::new(session.channel.clone());
            let pool = session.call(&what, client.show_pool(v1::ShowPoolRequest { name })).await?;
            output::print(format, &pool, status::pool)
        }
        Command::Create(flags) => create::run(session, *flags).await,
        Command::Convert { name } => {
            let what = format!("convert storage pool {name}");
            let mut client = VolumesClient::new(session.channel.clone());
            let task =
                session.call(&what, client.convert_pool(v1::ConvertPoolRequest { name })).await?;
            session.finish(&what, &task.task_id).await
        }
        Command::Copy(command) => copy::run(session, command).await,
        Command::Delete { name } => {
            let what = format!("delete storage pool {name}");
            let deleted = client.delete_pool(v1::DeletePoolRequest { name });
            let deleted = session.call(&what, deleted).await?;
            output::print(format, &deleted, |_| format!("done: {what}"))
        }
    }
}

fn table(pools: &[v1::Pool]) -> String {
    let rows = pools.iter().map(|pool| {
        let [capacity, used, free, promised] =
            status::space(pool.capacity_bytes, pool.free_bytes, pool.promised_bytes);
        let (name, kind, path) = (pool.name.clone(), pool.kind.clone(), pool.path.clone());
        [name, kind, path, capacity, used, free, promised, source(pool)]
    });
    let headings = ["POOL", "KIND", "PATH", "CAPACITY", "USED", "FREE", "PROMISED", "SOURCE"];
    let warnings = pools.iter().flat_map(|pool| &pool.space_warnings);
    let table = status::with_warnings(output::columns(headings, rows), warnings);
    let unavailable = pools.iter().filter(|pool| !pool.unavailable.is_empty());
    unavailable.fold(table, |text, pool| {
        format!("{}\n{} is unavailable: {}", text.trim_end(), pool.name, pool.unavailable)
    })
}

fn source(pool: &v1::Pool) -> String {
    let v1::Pool { vg, thin_pool, ceph_pool, device, portal, target, .. } = pool;
    match pool.kind.as_str() {
        "nfs" => {
            let (server, export) = (pool.server.clone(), pool.export.clone());
            NfsShare { server, export, version: NfsVersion::default() }.to_string()
        }
        "smb" => format!("//{}/{}{}", pool.server, pool.share, pool.subdir),
        "cephfs" => {
            let fs_name = if pool.fs_name.is_empty() { "CephFS" } else { pool.fs_name.as_str() };
            format!("{fs_name}{} on {}", pool.subdir, pool.monitors.join(", "))
        }
        "replicated" => {
            let nodes =
                if pool.nodes.is_empty() { "all nodes".into() } else { pool.nodes.join(", ") };
            if vg.is_empty() { nodes } else { format!("{vg} on {nodes}") }
        }
        "rbd" => format!("{ceph_pool} on {}", pool.monitors.join(", ")),
        "lvm" if device.is_empty() => format!("{vg} on {portal} {target}"),
        "lvm" => format!("{vg} on {device}"),
        "lvm-thin" => format!("{vg}/{thin_pool}"),
        "zfs" => pool.dataset.clone(),
        _ => "-".to_owned(),
    }
}
