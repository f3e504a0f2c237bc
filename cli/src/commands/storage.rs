//! `clusterctl storage`: pools that images live in.

use clap::{Subcommand, ValueEnum};
use proto::documents::{NfsShare, NfsVersion};
use proto::v1;
use proto::v1::storage_client::StorageClient;

use crate::connect::Session;
use crate::failure::Failure;
use crate::output;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List storage pools
    #[command(visible_alias = "ls", after_help = "Examples:\n  clusterctl storage list")]
    List,
    /// Create a storage pool from a directory or an NFS export
    #[command(
        after_help = "Examples:\n  clusterctl storage create nas --kind nfs --server nas.example.com --export /srv/vms\n  clusterctl storage create shared --kind shared-dir --path /mnt/nas/holdfast\n  clusterctl storage create local --kind local-dir --path /srv/holdfast --create"
    )]
    Create {
        /// Name of the pool
        name: String,
        /// Type of the pool
        #[arg(long)]
        kind: Kind,
        /// Directory of the pool, the same path on every node. For nfs, the mount point [default
        /// for nfs: /mnt/holdfast/NAME]
        #[arg(long, required_if_eq_any([("kind", "local-dir"), ("kind", "shared-dir")]))]
        path: Option<String>,
        /// Host name or IP address of the NFS server
        #[arg(long, value_name = "HOST", required_if_eq("kind", "nfs"))]
        server: Option<String>,
        /// Directory exported by the NFS server
        #[arg(long, value_name = "PATH", required_if_eq("kind", "nfs"))]
        export: Option<String>,
        /// NFS protocol version. Discard frees space only with 4.2 [default: 4.2]
        #[arg(long, value_name = "VERSION", value_parser = ["4.2", "4.1", "3"])]
        nfs_version: Option<String>,
        /// Create the directory if it is missing on the connected node
        #[arg(long)]
        create: bool,
    },
    /// Delete an unused storage pool, keeping its image files
    #[command(visible_alias = "rm", after_help = "Examples:\n  clusterctl storage delete old")]
    Delete {
        /// Name of the pool
        name: String,
    },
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
        Command::Create { name, kind, path, server, export, nfs_version, create } => {
            let [path, server, export, nfs_version] =
                [path, server, export, nfs_version].map(Option::unwrap_or_default);
            let what = format!("create storage pool {name}");
            if matches!(kind, Kind::LocalDir) {
                eprintln!("note: each node creates {path} when it first uses the pool");
            }
            let kind = match kind {
                Kind::LocalDir => "local-dir",
                Kind::SharedDir => "shared-dir",
                Kind::Nfs => "nfs",
            };
            let pool = v1::Pool {
                name,
                kind: kind.to_owned(),
                path,
                server,
                export,
                nfs_version,
                ..v1::Pool::default()
            };
            let request = v1::CreatePoolRequest { pool: Some(pool), create_folder: create };
            let pool = session.call(&what, client.create_pool(request)).await?;
            output::print(format, &pool, |pool| table(std::slice::from_ref(pool)))
        }
        Command::Delete { name } => {
            let what = format!("delete storage pool {name}");
            let deleted = client.delete_pool(v1::DeletePoolRequest { name });
            let deleted = session.call(&what, deleted).await?;
            output::print(format, &deleted, |_| format!("done: {what}"))
        }
    }
}

fn table(pools: &[v1::Pool]) -> String {
    let size = |bytes: Option<u64>| bytes.map_or_else(|| "-".to_owned(), output::size);
    let rows = pools.iter().map(|pool| {
        let (capacity, free) = (size(pool.capacity_bytes), size(pool.free_bytes));
        [pool.name.clone(), pool.kind.clone(), pool.path.clone(), capacity, free, source(pool)]
    });
    let table = output::columns(["POOL", "KIND", "PATH", "CAPACITY", "FREE", "SOURCE"], rows);
    let unavailable = pools.iter().filter(|pool| !pool.unavailable.is_empty());
    unavailable.fold(table, |text, pool| {
        format!("{}\n{} is unavailable: {}", text.trim_end(), pool.name, pool.unavailable)
    })
}

fn source(pool: &v1::Pool) -> String {
    if pool.server.is_empty() {
        return "-".to_owned();
    }
    let (server, export) = (pool.server.clone(), pool.export.clone());
    NfsShare { server, export, version: NfsVersion::default() }.to_string()
}
