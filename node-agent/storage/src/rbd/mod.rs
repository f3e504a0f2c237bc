//! Pools in an existing Ceph cluster. A volume is an RBD image that the kernel maps.
//!
//! `kernel.rs` maps images, `client.rs` runs Ceph's programs, and `writers.rs` decides which
//! mappings may write.

mod client;
mod kernel;
mod monitors;
mod space;
mod staged;
mod udev;
mod writers;
#[cfg(test)]
mod writers_tests;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proto_internal::Reason;
use serde::Deserialize;
use serde::de::IgnoredAny;

pub(crate) use client::find_key;
pub use kernel::is_device;
pub(crate) use monitors::Monitors;

use self::client::Client;
use self::kernel::Mapping;
use self::writers::{Host, Writers};
use super::block::{BlockDriver, Context, Hint, SnapshotMode, Staged, User, Volume, load_module};
use super::{PoolUsage, Resume, StorageError};

type Result<T> = std::result::Result<T, StorageError>;

/// Without `exclusive-lock`, which is no fence and would delay failovers and migrations.
const FEATURES: [&str; 2] = ["--image-feature", "layering"];
/// The key of an image's unique ID in its metadata.
const ID_KEY: &str = "holdfast.id";
/// A pool with less free space gets no new image.
const FREE_MIN_BYTES: u64 = 64 << 20;
const RESIZE_LIMIT: Duration = Duration::from_secs(10);

pub fn driver(context: Context) -> Arc<dyn BlockDriver> {
    Arc::new(Rbd { context })
}

#[derive(Debug)]
struct Rbd {
    context: Context,
}

/// The output of `rbd info`.
#[derive(Debug, Deserialize)]
struct Info {
    size: u64,
    parent: Option<IgnoredAny>,
}

/// One entry of `rbd ls --long`.
#[derive(Debug, Deserialize)]
struct Listed {
    image: String,
    size: u64,
    snapshot: Option<String>,
}

/// The output of `rbd status`.
#[derive(Debug, Deserialize)]
struct Status {
    watchers: Vec<Watcher>,
}

#[derive(Debug, Deserialize)]
struct Watcher {
    address: String,
}

fn volumes_of(listed: Vec<Listed>) -> Vec<Volume> {
    let images =
        listed.into_iter().filter(|it| it.snapshot.is_none() && !it.image.starts_with('.'));
    let mut volumes: Vec<Volume> =
        images.map(|it| Volume { name: it.image, size_bytes: it.size }).collect();
    volumes.sort_by(|left, right| left.name.cmp(&right.name));
    volumes
}

fn missing(context: &Context, name: &str) -> StorageError {
    let message = format!(
        "image `{}` does not exist in Ceph pool `{}`: see `clusterctl image list`",
        context.reference(name),
        client::ceph_pool(context)
    );
    StorageError::refused(Reason::ImageNotFound, message)
}

impl Rbd {
    fn client(&self) -> Result<Client> {
        Client::new(&self.context)
    }

    fn writers(&self) -> Writers<'_> {
        Writers { context: &self.context, host: self }
    }

    fn info(&self, client: &Client, name: &str) -> Result<Option<Info>> {
        let found =
            client.rbd_unless(libc::ENOENT, &["info", "--format=json", &client.image(name)]);
        found?.map(|text| client.parse(&text)).transpose()
    }

    fn check_room(&self, name: &str) -> Result<()> {
        let space = space::last_known(&self.context);
        if space.is_some_and(|it| it.capacity_bytes > 0 && it.free_bytes < FREE_MIN_BYTES) {
            let message = format!(
                "disk `{}` does not fit: Ceph pool `{}` is full; see `ceph df`",
                self.context.reference(name),
                client::ceph_pool(&self.context)
            );
            return Err(StorageError::refused(Reason::StorageFull, message));
        }
        Ok(())
    }
}

impl Host for Rbd {
    fn find(&self, name: &str) -> Option<Mapping> {
        kernel::mappings(&self.context.name).into_iter().find(|mapping| mapping.image == name)
    }

    fn map(&self, name: &str, is_read_only: bool) -> Result<Mapping> {
        kernel::map(&self.client()?, name, is_read_only)
    }

    fn unmap(&self, mapping: &Mapping) -> Result<bool> {
        kernel::unmap(mapping)
    }

    fn blocklist(&self, address: &str) -> Result<()> {
        self.client()?.blocklist(address, client::BLOCKLIST_S)
    }

    fn watchers(&self, name: &str) -> Result<Vec<String>> {
        let client = self.client()?;
        let found =
            client.rbd_unless(libc::ENOENT, &["status", "--format=json", &client.image(name)]);
        let status: Status = client.parse(&found?.ok_or_else(|| missing(&self.context, name))?)?;
        Ok(status.watchers.into_iter().map(|watcher| watcher.address).collect())
    }
}

impl BlockDriver for Rbd {
    /// Writes nothing to the Ceph pool. Checks that the user may fence, before a failover depends on it.
    fn initialise(&self) -> Result<()> {
        let client = self.client()?;
        client.image_names()?;
        // An address for documentation (RFC 5737), for one second.
        client.blocklist("192.0.2.1:0/1", 1)
    }

    fn activate(&self) -> Result<()> {
        load_module("rbd")?;
        udev::install_rule()?;
        monitors::probe(&self.context)?;
        let client = self.client()?;
        staged::delete_abandoned(&client, &client.image_names()?);
        Ok(())
    }

    fn probe(&self) -> Result<()> {
        monitors::probe(&self.context)
    }

    fn usage(&self) -> Result<PoolUsage> {
        space::usage(&self.context)
    }

    fn await_usage(&self) {
        space::catch_up(&self.context);
    }

    fn volumes(&self) -> Result<Vec<Volume>> {
        let client = self.client()?;
        let pool = client::ceph_pool(&self.context);
        let text = client.rbd(&["ls", "--long", "--format=json", pool])?;
        Ok(volumes_of(client.parse(&text)?))
    }

    fn volume(&self, name: &str) -> Result<Option<Volume>> {
        let info = self.info(&self.client()?, name)?;
        Ok(info.map(|info| Volume { name: name.to_owned(), size_bytes: info.size }))
    }

    fn volume_id(&self, name: &str) -> Result<Option<String>> {
        let client = self.client()?;
        let id =
            client.rbd_unless(libc::ENOENT, &["image-meta", "get", &client.image(name), ID_KEY])?;
        Ok(id.map(|id| id.trim().to_owned()))
    }

    fn stage(&self, name: &str, size_bytes: u64, hint: &Hint) -> Result<Box<dyn Staged>> {
        let client = self.client()?;
        if self.info(&client, name)?.is_some() {
            return Err(StorageError::Exists(self.context.reference(name)));
        }
        self.check_room(name)?;
        staged::begin(client, name, size_bytes, hint)
    }

    fn attach(&self, name: &str, user: &User) -> Result<PathBuf> {
        Ok(self.writers().attach(name, user)?.device())
    }

    fn check_resume(&self, name: &str) -> Result<Resume> {
        self.writers().check_resume(name)
    }

    fn attached(&self) -> Result<Vec<(String, PathBuf)>> {
        let all = kernel::mappings(&self.context.name).into_iter();
        let volumes = all.filter(|mapping| !mapping.image.starts_with('.'));
        Ok(volumes.map(|mapping| (mapping.image.clone(), mapping.device())).collect())
    }

    fn detach(&self, name: &str) -> Result<()> {
        self.writers().detach(name)
    }

    fn grow(&self, name: &str, size_bytes: u64) -> Result<()> {
        let client = self.client()?;
        let info = self.info(&client, name)?.ok_or_else(|| missing(&self.context, name))?;
        if info.size < size_bytes {
            self.check_room(name)?;
            let size = format!("--size={size_bytes}B");
            client.rbd(&["resize", "--no-progress", &size, &client.image(name)])?;
        }
        // Ceph notifies the kernel, but does not wait for long.
        let deadline = Instant::now() + RESIZE_LIMIT;
        while self.find(name).is_some_and(|mapping| mapping.size_bytes < size_bytes) {
            if Instant::now() >= deadline {
                return Err(self.context.unavailable(format!(
                    "image `{name}` has grown, but its device has not: check the network to Ceph, \
                     then resize the disk again"
                )));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.detach(name)?;
        // Ceph deletes no image that a dead node still watches.
        self.writers().fence_others(name)?;
        self.client()?.remove(name)?;
        self.writers().forget(name)
    }

    fn snapshot_mode(&self) -> SnapshotMode {
        SnapshotMode::Native
    }

    fn snapshot(&self, name: &str, tag: &str) -> Result<()> {
        let client = self.client()?;
        client.rbd(&["snap", "create", "--no-progress", &client.snapshot(name, tag)]).map(drop)
    }

    fn rollback(&self, name: &str, tag: &str) -> Result<()> {
        self.writers().fence_others(name)?;
        let client = self.client()?;
        client.rbd_slowly(&["snap", "rollback", "--no-progress", &client.snapshot(name, tag)])
    }

    fn clone_snapshot(&self, name: &str, tag: &str, new: &str, hint: &Hint) -> Result<()> {
        let client = self.client()?;
        let info = self.info(&client, name)?.ok_or_else(|| missing(&self.context, name))?;
        self.check_room(new)?;
        staged::clone(client, name, tag, new, info.parent.is_some(), hint)
    }

    fn delete_snapshot(&self, name: &str, tag: &str) -> Result<()> {
        let client = self.client()?;
        let snapshot = client.snapshot(name, tag);
        client.rbd_unless(libc::ENOENT, &["snap", "rm", "--no-progress", &snapshot]).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From Ceph 16.2.15.
    #[test]
    fn the_output_of_rbd_is_understood() {
        let listed = r#"[{"image":".stage-1","id":"100c53690e04","size":67108864,"format":2},
            {"image":"vars","id":"1009ce3e41ad","size":540672,"format":2},
            {"image":"vars","id":"1009ce3e41ad","snapshot":"t1","snapshot_id":4,"size":540672,
             "format":2,"protected":"false"}]"#;
        let expected = Volume { name: "vars".to_owned(), size_bytes: 540_672 };
        assert_eq!(volumes_of(serde_json::from_str(listed).unwrap()), [expected]);
        let clone = r#"{"name":"c1","size":540672,"features":["layering","operations"],
            "parent":{"pool":"vms","image":"vars","snapshot":"t2","trash":false,"overlap":540672}}"#;
        assert!(serde_json::from_str::<Info>(clone).unwrap().parent.is_some());
        let status = r#"{"watchers":[{"address":"10.77.0.1:0/1831638533","client":4149,
            "cookie":18446462598732840961}]}"#;
        let status: Status = serde_json::from_str(status).unwrap();
        assert_eq!(status.watchers[0].address, "10.77.0.1:0/1831638533");
    }
}
