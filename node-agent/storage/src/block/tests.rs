//! The block layer over a driver of files and a real store.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cluster::{Retention, Txn};
use proto_internal::Reason;
use proto_types::documents::PoolSpec;
use proto_types::record::{Placement, PoolKind, PoolRecord};
use proto_types::{DiskSpec, Generation, Name, NodeId, VmId, VmSpec, keys};
use vmm_core::virtio::Image;

use super::files::Files;
use super::test_driver::{FileDriver, Hook};
use super::{Attachment, Context, Role, SnapshotMode, User, VolumeTarget};
use crate::test_store::TestStore;
use crate::{ImageKind, Pool, Pools, StorageError};

pub(super) const SIZE: u64 = 8 << 20;

/// A block pool, and the `local-dir` pool `dir`.
pub(super) struct Site {
    context: Context,
    pub(super) driver: Arc<FileDriver>,
    /// Without a user.
    pub(super) pools: Pools,
    pub(super) owner: Pools,
    root: PathBuf,
}

pub(super) fn user(role: Role) -> User {
    User { vm: "web".parse().unwrap(), generation: Generation(1), role }
}

/// The state of attachments is global, so each call has a pool name of its own.
pub(super) async fn with_site(
    kind: &str,
    mode: SnapshotMode,
    test: impl FnOnce(&Site) + Send + 'static,
) {
    let store = TestStore::start(Retention::default()).await;
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().to_owned();
    let name: Name = format!("p{:08x}", uuid::Uuid::new_v4().as_fields().0).parse().unwrap();
    let text = format!("kind = \"{kind}\"\npath = \"{}/files\"\n", root.display());
    let spec: PoolSpec = toml::from_str(&text).unwrap();
    let mut context = Context::new(name, spec, store.cluster.clone());
    let driver = FileDriver::install(&mut context, &root, mode);
    let path = root.join("dir").to_str().unwrap().to_owned();
    let local = PoolRecord { name: "dir".parse().unwrap(), kind: PoolKind::LocalDir, path };
    let pools = Pools::new(vec![local]).with_block(context.clone());
    let site = Site { context, driver, owner: pools.for_user(user(Role::Owner)), pools, root };
    tokio::task::spawn_blocking(move || test(&site)).await.unwrap();
    store.stop().await;
}

impl Site {
    pub(super) fn image(&self, name: &str) -> String {
        self.context.reference(name)
    }

    fn pool(&self) -> Pool {
        self.pools.open(&self.context.name).unwrap()
    }

    pub(super) fn disk(&self, name: &str, keys: &str) -> DiskSpec {
        let image = self.image(name);
        let text =
            format!("name = \"web\"\nmemory = \"64MiB\"\n[[disks]]\nimage = \"{image}\"\n{keys}");
        VmSpec::parse(&text).unwrap().disks[0].clone()
    }

    pub(super) fn import(&self, name: &str) -> Vec<u8> {
        let mut content = vec![0; 4 << 20];
        content[1 << 20] = 7;
        let mut import = self.pool().import(name, None).unwrap();
        import.write(&content).unwrap();
        import.commit(Some(ImageKind::Disk), "").unwrap();
        content
    }

    pub(super) fn listed(&self) -> Vec<String> {
        self.pool().images().unwrap().into_iter().map(|image| image.name).collect()
    }

    pub(super) fn fail(&self, operation: &'static str) {
        *self.driver.failing.lock().unwrap() = operation;
    }

    fn idle(&self) -> Vec<Attachment> {
        Attachment::list(&self.context).unwrap()
    }
}

pub(super) fn write(path: &Path, offset: u64, byte: u8) {
    File::options().write(true).open(path).unwrap().write_all_at(&[byte; 512], offset).unwrap();
}

pub(super) fn byte_at(path: &Path, offset: u64) -> u8 {
    let mut byte = [0];
    File::open(path).unwrap().read_exact_at(&mut byte, offset).unwrap();
    byte[0]
}

fn is_missing<T>(result: Result<T, StorageError>) -> bool {
    matches!(result, Err(StorageError::MissingImage { .. }))
}

#[tokio::test]
async fn only_the_owner_creates_a_volume_and_only_a_user_attaches_one() {
    with_site("lvm", SnapshotMode::Volume, |site| {
        let (image, disk) = (site.image("a"), site.disk("a", "size = \"8MiB\""));
        let incoming = site.pools.for_user(user(Role::Incoming));
        assert!(is_missing(site.pools.existing_as(&image, ImageKind::Disk)));
        assert!(is_missing(incoming.boot_disk(&disk)));
        assert!(site.listed().is_empty());

        let device = site.owner.boot_disk(&disk).unwrap();
        write(&device, 0, 1);
        assert_eq!(byte_at(&site.owner.boot_disk(&disk).unwrap(), 0), 1);
        assert!(!site.pools.existing(&image).unwrap().exists());
        assert_eq!(incoming.existing(&image).unwrap(), device);
        site.owner.boot_disk(&site.disk("a", "readonly = true")).unwrap();
        let attaches = site.driver.attaches.lock().unwrap().clone();
        let roles: Vec<Role> = attaches.into_iter().map(|(_, role)| role).collect();
        assert_eq!(roles, [Role::Owner, Role::Owner, Role::Incoming, Role::Reader]);
        let at_device = Pool::image_at(&site.context.record(), device.to_str().unwrap());
        assert_eq!(at_device.as_deref(), Some("a"));

        let larger = site.disk("a", "size = \"16MiB\"");
        assert!(matches!(incoming.boot_disk(&larger), Err(StorageError::DiskLength { .. })));
        let (volumes, _) = site.owner.locate(&image).unwrap();
        let cut_off = volumes.boot_disk("a", &larger, Some(2 * SIZE));
        assert!(matches!(cut_off, Err(StorageError::DiskLength { .. })));
        let lost = volumes.boot_disk("lost", &larger, Some(SIZE)).unwrap_err();
        assert!(lost.to_string().contains("existed before") && site.listed() == ["a"], "{lost}");
        assert_eq!(byte_at(&site.owner.boot_disk(&larger).unwrap(), 0), 1);
        site.owner.grow_disk(&image, SIZE).unwrap();
        assert_eq!(site.pools.disk_size(&image).unwrap(), 2 * SIZE);
        let qcow2 = site.owner.boot_disk(&site.disk("b", "format = \"qcow2\"\nsize = \"8MiB\""));
        assert_eq!(qcow2.unwrap_err().refusal(), Some(Reason::UnsupportedByPool));
    })
    .await;
}

#[tokio::test]
async fn an_imported_disk_becomes_a_volume_of_its_documents_size() {
    with_site("lvm", SnapshotMode::Volume, |site| {
        let mut content = site.import("a");
        let device = site.owner.boot_disk(&site.disk("a", "size = \"16MiB\"")).unwrap();
        content.resize(16 << 20, 0);
        assert!(fs::read(device).unwrap() == content);
    })
    .await;
}

#[tokio::test]
async fn an_imported_disk_becomes_a_volume_when_it_is_first_written() {
    for kind in ["lvm", "lvm-thin"] {
        with_site(kind, SnapshotMode::Volume, |site| {
            let content = site.import("a");
            let (file, disk) = (site.root.join("files/a"), site.disk("a", ""));
            assert_eq!(site.owner.boot_disk(&site.disk("a", "readonly = true")).unwrap(), file);
            let as_kernel = site.pools.existing_as(&site.image("a"), ImageKind::Kernel);
            assert!(matches!(as_kernel, Err(StorageError::WrongKind { .. })));

            site.fail("commit");
            site.owner.boot_disk(&disk).unwrap_err();
            assert!(file.exists() && site.driver.names("volumes").is_empty());
            // As after a crash between the volume's creation and the file's removal.
            site.fail("attach");
            site.owner.boot_disk(&disk).unwrap_err();
            assert!(file.exists());
            assert_eq!(site.listed(), ["a"]);
            let volume = site.driver.path("volumes", "a");
            assert!(fs::read(&volume).unwrap() == content);
            assert!(volume.metadata().unwrap().blocks() * 512 < 256 << 10, "it is not sparse");

            site.fail("");
            write(&volume, 0, 9);
            assert_eq!(byte_at(&site.owner.boot_disk(&disk).unwrap(), 0), 9);
            assert!(!file.exists());
            assert!(matches!(site.pool().import("a", None), Err(StorageError::Exists(_))));
            site.pool().delete("a").unwrap();
            assert!(site.listed().is_empty() && is_missing(site.pool().delete("a")));
        })
        .await;
    }
}

/// After `operation`, deletes the image `a` as another node would, and perhaps imports it again with nines.
fn delete_after(site: &Site, operation: &'static str, import_again: bool) {
    let files = Files::open(&site.context).unwrap();
    let delete = move || {
        files.remove("a").unwrap();
        if import_again {
            fs::write(files.path("a"), [9_u8; 4096]).unwrap();
            files.publish(&["a".to_owned()]).unwrap();
        }
    };
    *site.driver.hook.lock().unwrap() = Some(Hook(operation, Box::new(delete)));
}

#[tokio::test]
async fn an_image_that_is_deleted_during_its_copy_does_not_become_a_volume() {
    with_site("lvm", SnapshotMode::Volume, |site| {
        let disk = site.disk("a", "");
        for import_again in [false, true] {
            site.import("a");
            delete_after(site, "stage", import_again);
            assert_eq!(site.owner.boot_disk(&disk).unwrap_err().refusal(), Some(Reason::Conflict));
            assert!(site.driver.names("volumes").is_empty());
            assert_eq!(site.listed().len(), usize::from(import_again));
        }
        assert_eq!(byte_at(&site.owner.boot_disk(&disk).unwrap(), 0), 9);
    })
    .await;
}

#[tokio::test]
async fn an_upload_replaces_a_file_but_not_a_volume() {
    for kind in ["lvm", "lvm-thin"] {
        with_site(kind, SnapshotMode::Volume, |site| {
            let replace = || {
                let staged = site.pool().stage().unwrap();
                staged.write_at(&[9; 4096], 0).unwrap();
                site.pool().replace("a", staged, "disk", "ab".to_owned(), &mut || Ok(()))
            };
            site.import("a");
            let new = replace().unwrap();
            assert_eq!(site.pool().images().unwrap(), [new]);
            assert_eq!(byte_at(&site.owner.boot_disk(&site.disk("a", "")).unwrap(), 0), 9);
            assert!(matches!(replace(), Err(StorageError::Exists(_))));
        })
        .await;
    }
}

#[tokio::test]
async fn an_image_is_neither_deleted_nor_replaced_without_confirmation() {
    // The files of the first are in a catalog, and those of the second in a directory.
    for kind in ["lvm", "lvm-thin"] {
        with_site(kind, SnapshotMode::Volume, |site| {
            let mut refuse = || Err(StorageError::refused(Reason::InUse, "no"));
            let (content, pool) = (site.import("a"), site.pool());
            let staged = pool.stage().unwrap();
            staged.write_at(&[9; 4096], 0).unwrap();
            pool.replace("a", staged, "disk", String::new(), &mut refuse).unwrap_err();
            pool.delete_confirmed("a", &mut refuse).unwrap_err();
            let device = site.owner.boot_disk(&site.disk("a", "")).unwrap();
            pool.delete_confirmed("a", &mut refuse).unwrap_err();
            assert!(fs::read(device).unwrap() == content);

            let file = site.pools.create_disk("dir/a", SIZE).unwrap();
            let directory = site.pools.open(&"dir".parse().unwrap()).unwrap();
            directory.delete_confirmed("a", &mut refuse).unwrap_err();
            assert!(file.exists());
        })
        .await;
    }
}

#[tokio::test]
async fn a_copy_removes_only_the_file_that_it_copied() {
    with_site("lvm", SnapshotMode::Volume, |site| {
        site.import("a");
        delete_after(site, "attach", true);
        site.owner.boot_disk(&site.disk("a", "")).unwrap();
        assert_eq!(byte_at(&site.root.join("files/a"), 0), 9);
    })
    .await;
}

#[tokio::test]
async fn uefi_variables_begin_as_the_template_and_keep_their_content() {
    with_site("lvm", SnapshotMode::Volume, |site| {
        let (template, image) = (site.root.join("vars.fd"), site.image("web.efivars"));
        fs::write(&template, [7; 4096]).unwrap();
        let device = site.owner.ensure_variables(&image, &template).unwrap();
        write(&device, 0, 8);
        site.owner.ensure_variables(&image, &template).unwrap();
        assert_eq!((byte_at(&device, 0), byte_at(&device, 4095)), (8, 7));
        fs::write(&template, [7; 8192]).unwrap();
        let other = site.owner.ensure_variables(&image, &template).unwrap_err();
        assert_eq!(other.refusal(), Some(Reason::ImageUnusable));
    })
    .await;
}

#[tokio::test]
async fn a_snapshot_is_restored_and_deleted_in_every_mode() {
    for mode in [SnapshotMode::Native, SnapshotMode::Volume, SnapshotMode::File] {
        with_site("lvm-thin", mode, |site| {
            let image = site.image("a");
            let device = site.owner.ensure_disk(&image, SIZE).unwrap();
            write(&device, 0, 1);
            let copy = site.owner.begin_copy(&image, "one").unwrap();
            copy.copy_all(&mut |_| Ok(())).unwrap();
            write(&device, 4096, 2);
            copy.copy(4096, 4096, &mut |_| Ok(())).unwrap();
            copy.capture().unwrap();
            write(&device, 8192, 3);
            copy.commit().unwrap();
            assert_eq!(site.listed(), ["a"]);

            site.owner.grow_disk(&image, 2 * SIZE).unwrap();
            write(&device, 0, 4);
            write(&device, SIZE, 5);
            let vm = Image::open(&device, false).unwrap();
            vm.lock().unwrap();
            assert!(site.owner.begin_restore(&image, "one").is_err(), "a VM has the disk");
            vm.unlock().unwrap();
            site.owner.begin_restore(&image, "one").unwrap().run(&mut |_| Ok(())).unwrap();
            site.owner.grow_disk(&image, 2 * SIZE).unwrap();
            assert_eq!([0, 4096, 8192, SIZE].map(|offset| byte_at(&device, offset)), [1, 2, 0, 0]);

            site.pools.delete_copy(&image, "one").unwrap();
            site.pools.delete_copy(&image, "one").unwrap();
            assert_eq!(site.driver.names("volumes"), ["a"]);
            assert!(site.driver.names("snapshots").is_empty());
            assert!(!site.root.join("files/.snapshots/a@one").exists());
        })
        .await;
    }
}

#[tokio::test]
async fn the_memory_of_a_snapshot_in_a_shared_pool_is_published() {
    with_site("lvm", SnapshotMode::Volume, |site| {
        let image = site.image("a");
        let published = || super::catalog::list(&site.context).unwrap().len();
        let memory = site.owner.begin_memory(&image, "one", 1 << 20).unwrap();
        memory.files()[0].write_all_at(b"state", 0).unwrap();
        memory.commit().unwrap();
        let files = site.owner.memory_files(&image, "one").unwrap();
        assert_eq!(fs::read(&files[0]).unwrap(), b"state");
        assert_eq!((published(), site.listed().len()), (files.len(), 0));
        site.pools.delete_memory(&image, "one").unwrap();
        assert!(published() == 0 && !files[0].exists());
    })
    .await;
}

#[tokio::test]
async fn a_disk_is_cloned_within_a_pool_and_between_pools() {
    for mode in [SnapshotMode::Native, SnapshotMode::Volume] {
        with_site("lvm-thin", mode, move |site| {
            write(&site.owner.ensure_disk(&site.image("a"), SIZE).unwrap(), 4096, 7);
            let route = [site.image("a"), site.image("b"), "dir/c".to_owned(), site.image("d")];
            for (step, pair) in route.windows(2).enumerate() {
                let clone = site.owner.begin_clone(&pair[0], &pair[1], ImageKind::Disk).unwrap();
                assert_eq!(clone.is_native(), step == 0 && mode == SnapshotMode::Native);
                clone.copy_all(&mut |_| Ok(())).unwrap();
                assert!(is_missing(site.pools.existing(&pair[1])));
                clone.commit().unwrap();
            }
            let last = site.owner.existing(&route[3]).unwrap();
            assert_eq!((byte_at(&last, 4096), last.metadata().unwrap().len()), (7, SIZE));
            assert!(last.metadata().unwrap().blocks() * 512 < 256 << 10, "it is not sparse");
            let taken = site.owner.begin_clone(&route[0], &route[1], ImageKind::Disk);
            assert!(matches!(taken, Err(StorageError::Exists(_))));
            assert!(site.driver.names("snapshots").is_empty());
        })
        .await;
    }
}

#[tokio::test]
async fn a_volume_that_is_copied_or_was_attached_again_is_not_detached() {
    with_site("lvm-thin", SnapshotMode::Native, |site| {
        let image = site.image("a");
        let device = site.owner.ensure_disk(&image, SIZE).unwrap();
        let before = site.idle().remove(0);
        assert!(before.users.contains(&user(Role::Owner).vm));
        let copy = site.owner.begin_copy(&image, "one").unwrap();
        assert!(site.idle().is_empty());
        assert_eq!(site.pool().delete("a").unwrap_err().refusal(), Some(Reason::InUse));
        drop(copy);
        before.detach(&site.context).unwrap();
        assert!(device.exists());
        site.idle().remove(0).detach(&site.context).unwrap();
        assert!(!device.exists() && site.idle().is_empty());
    })
    .await;
}

#[tokio::test]
async fn a_start_waits_with_the_reason_while_the_pool_cannot_be_activated() {
    with_site("lvm", SnapshotMode::Volume, |site| {
        let disk = site.disk("a", "size = \"8MiB\"");
        let waits = || {
            let error = site.owner.boot_disk(&disk).unwrap_err();
            assert_eq!(error.unavailable_because(), Some("activate is broken"));
            assert!(site.pool().usage().is_err());
        };
        assert!(super::activation::is_pending(&site.context.name));
        site.fail("activate");
        waits();
        assert!(!super::activation::is_pending(&site.context.name));
        site.fail("");
        site.owner.boot_disk(&disk).unwrap();
        site.pools.probe(&site.context.name).unwrap();
        // A failed probe has the pool activated again.
        site.fail("activate");
        site.pools.probe(&site.context.name).unwrap_err();
        waits();
    })
    .await;
}

#[tokio::test]
async fn a_clone_reads_only_the_ranges_that_the_driver_reports() {
    with_site("lvm-thin", SnapshotMode::Native, |site| {
        let device = site.owner.ensure_disk(&site.image("a"), SIZE).unwrap();
        [0, 1 << 20, SIZE - 512].into_iter().for_each(|offset| write(&device, offset, 7));
        *site.driver.ranges.lock().unwrap() = Some(vec![0..512, SIZE - 512..SIZE + 512]);
        let copy = site.owner.begin_clone(&site.image("a"), "dir/b", ImageKind::Disk).unwrap();
        copy.copy_all(&mut |_| Ok(())).unwrap();
        copy.commit().unwrap();
        let clone = site.pools.existing("dir/b").unwrap();
        assert_eq!([0, 1 << 20, SIZE - 1].map(|offset| byte_at(&clone, offset)), [7, 0, 7]);
    })
    .await;
}

#[tokio::test]
async fn an_incoming_disk_is_checked_for_space_and_becomes_a_volume_without_a_file() {
    with_site("rbd", SnapshotMode::Native, |site| {
        let target = VolumeTarget::new(&site.context, "a", &user(Role::Owner).vm, 0).unwrap();
        let refused = target.stage_disk(1 << 40, Some(1 << 30)).unwrap_err();
        assert_eq!(refused.reason(), Reason::StorageFull, "{refused}");
        // This would leave only 6 MiB above the watermark.
        target.stage_disk(1 << 40, Some(954 << 20)).unwrap_err();
        assert_eq!(target.check_room(954 << 20).unwrap_err().reason(), Reason::StorageFull);
        target.check_room(900 << 20).unwrap();

        // As a fixed VHD, whose footer is cut off.
        let source = target.stage_file((1 << 40) + 512).unwrap();
        source.write_at(&[7; 1024], (1 << 40) - 512).unwrap();
        source.set_len(1 << 40).unwrap();
        source.write_at(&[7], 1 << 40).unwrap_err();
        let mut skips_holes = |offset| {
            assert!(offset >= (1 << 40) - SIZE);
            Ok(())
        };
        let disk = target.adopt(source, &mut skips_holes).unwrap();
        assert!(site.listed().is_empty());
        target.commit(disk).unwrap();
        let volume = site.driver.path("volumes", "a");
        assert_eq!(
            (volume.metadata().unwrap().len(), byte_at(&volume, (1 << 40) - 1)),
            (1 << 40, 7)
        );
        assert!(site.driver.names("staged").is_empty() && !site.root.join("files/a").exists());
        assert!(matches!(target.stage_disk(SIZE, None), Err(StorageError::Exists(_))));
    })
    .await;
}

#[tokio::test]
async fn a_qcow2_image_is_unpacked_into_a_replicated_volume_of_the_wanted_size() {
    with_site("replicated", SnapshotMode::File, |site| {
        let (raw, packed) = (site.pool().stage().unwrap(), site.pool().stage().unwrap());
        raw.write_at(&[7; 512], SIZE - 512).unwrap();
        raw.pack_qcow2(&packed, &mut |_| Ok(())).unwrap();
        let target =
            VolumeTarget::new(&site.context, "a", &user(Role::Owner).vm, 2 * SIZE).unwrap();
        let disk = target.stage_disk(SIZE, None).unwrap();
        packed.unpack_qcow2(None, &disk, &mut |_| Ok(())).unwrap();
        target.commit(target.adopt(disk, &mut |_| panic!("it is copied again")).unwrap()).unwrap();
        let volume = site.driver.path("volumes", "a");
        assert_eq!((volume.metadata().unwrap().len(), byte_at(&volume, SIZE - 1)), (2 * SIZE, 7));
    })
    .await;
}

#[tokio::test]
async fn an_undo_deletes_only_the_volumes_files_and_snapshot_of_its_operation() {
    with_site("rbd", SnapshotMode::Native, |site| {
        let images = ["taken", "empty", "clone", "file", "partial"].map(|name| site.image(name));
        let [taken, empty, clone, _, partial] = &images;
        let own = site.owner.making("own");
        site.pools.making("other").create_disk(taken, SIZE).unwrap();
        site.pools.making("own").create_disk(empty, SIZE).unwrap();
        own.begin_clone(taken, clone, ImageKind::Disk).unwrap().commit().unwrap();
        let mut import = own.open(&site.context.name).unwrap().import("file", None).unwrap();
        import.write(&[7; 512]).unwrap();
        import.commit(Some(ImageKind::Disk), "").unwrap();
        let cut_off = own.begin_clone(taken, partial, ImageKind::Disk).unwrap();
        cut_off.capture().unwrap();

        let deleted = images.each_ref().map(|image| site.pools.discard(image, "own").unwrap());
        assert_eq!(deleted, [false, true, true, true, false]);
        for (operation, left) in [("other", 1), ("own", 0)] {
            site.pools.discard_clone_snapshot(taken, operation).unwrap();
            assert_eq!(site.driver.names("snapshots").len(), left);
        }
        cut_off.commit().unwrap_err();
        assert_eq!(site.listed(), ["taken"]);
    })
    .await;
}

#[tokio::test]
async fn a_repeated_deletion_spares_a_later_image_of_the_same_name() {
    with_site("rbd", SnapshotMode::Native, |site| {
        for (image, later_bytes) in [(site.image("a"), SIZE), ("dir/a".to_owned(), 2 * SIZE)] {
            site.pools.create_disk(&image, SIZE).unwrap();
            let identity = site.pools.identity(&image).unwrap().unwrap();
            assert!(site.pools.delete_identified(&image, &identity).unwrap());
            assert_eq!(site.pools.identity(&image).unwrap(), None);
            site.pools.create_disk(&image, later_bytes).unwrap();
            assert!(!site.pools.delete_identified(&image, &identity).unwrap());
        }
    })
    .await;
}

#[tokio::test]
async fn a_former_owner_does_not_grow_a_shared_volume() {
    with_site("lvm", SnapshotMode::Volume, |site| {
        let give_to = |owner: NodeId| {
            let placement = Placement::new(VmId(uuid::Uuid::from_u128(7)), owner);
            let key = keys::placement(&user(Role::Owner).vm);
            let txn = Txn::new().put(key, serde_json::to_vec(&placement).unwrap());
            assert!(site.context.commit(txn).unwrap());
        };
        let device = site.owner.boot_disk(&site.disk("a", "size = \"8MiB\"")).unwrap();
        let larger = site.disk("a", "size = \"16MiB\"");
        give_to(NodeId(site.context.me().0 + 1));
        assert_eq!(site.owner.boot_disk(&larger).unwrap_err().refusal(), Some(Reason::Conflict));
        assert_eq!(fs::metadata(&device).unwrap().len(), SIZE);
        give_to(site.context.me());
        site.owner.boot_disk(&larger).unwrap();
        assert_eq!(fs::metadata(&device).unwrap().len(), 2 * SIZE);
    })
    .await;
}
