//! Copies into a thin pool leave the space that its guests need.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use proto_internal::Reason;

use super::SnapshotMode;
use super::test_driver::Hook;
use super::tests::{SIZE, Site, byte_at, with_site};
use crate::{DiskCopy, ImageKind, StorageError};

/// The test driver's watermark, and a quarter of it.
const KEPT: u64 = 80 << 20;
const DATA: usize = 4 << 20;

fn leave(site: &Site, spare_bytes: u64) {
    *site.driver.free_bytes.lock().unwrap() = KEPT + spare_bytes;
}

/// Creates `dir/a`, a disk of 2 TiB with [`DATA`] bytes of sevens.
fn sparse_source(site: &Site) {
    let path = site.pools.create_disk("dir/a", 2 << 40).unwrap();
    let file = File::options().write(true).open(path).unwrap();
    file.write_all_at(&vec![7; DATA], 1 << 40).unwrap();
}

fn begin(site: &Site, from: &str, to: &str) -> Result<DiskCopy, StorageError> {
    site.owner.begin_clone(from, &site.image(to), ImageKind::Disk)
}

#[tokio::test]
async fn a_full_clone_needs_room_for_its_data_and_a_linked_one_needs_none() {
    with_site("lvm-thin", SnapshotMode::Native, |site| {
        sparse_source(site);
        site.owner.ensure_disk(&site.image("small"), SIZE).unwrap();
        leave(site, 2 << 20);
        let refused = begin(site, "dir/a", "b").unwrap_err();
        assert_eq!(refused.reason(), Reason::StorageFull, "{refused}");
        assert!(site.driver.names("staged").is_empty());

        leave(site, 6 << 20);
        let [first, second] = ["b", "c"].map(|name| begin(site, "dir/a", name).unwrap());
        let together = DiskCopy::check_room([&first, &second].into_iter());
        assert_eq!(together.unwrap_err().reason(), Reason::StorageFull);
        first.copy_all(&mut |_| Ok(())).unwrap();
        first.commit().unwrap();
        assert_eq!(byte_at(&site.driver.path("volumes", "b"), 1 << 40), 7);

        leave(site, 0);
        begin(site, &site.image("small"), "linked").unwrap().commit().unwrap();
    })
    .await;
}

#[tokio::test]
async fn the_zeros_of_a_preallocated_disk_need_no_room() {
    with_site("lvm-thin", SnapshotMode::Native, |site| {
        let path = site.pools.create_disk("dir/a", DATA as u64).unwrap();
        File::options().write(true).open(path).unwrap().write_all_at(&vec![0; DATA], 0).unwrap();
        leave(site, 2 << 20);
        *site.driver.hook.lock().unwrap() =
            Some(Hook("await_usage", Box::new(|| panic!("zeros were counted"))));
        let copy = begin(site, "dir/a", "b").unwrap();
        copy.copy_all(&mut |_| Ok(())).unwrap();
        copy.commit().unwrap();
    })
    .await;
}

#[tokio::test]
async fn a_clone_ends_when_others_fill_its_pool() {
    with_site("lvm-thin", SnapshotMode::Native, |site| {
        sparse_source(site);
        let copy = begin(site, "dir/a", "b").unwrap();
        leave(site, 1 << 20);
        let mut done = 0;
        let all = copy.copy_all(&mut |bytes| {
            done += bytes;
            leave(site, 0);
            Ok(())
        });
        assert_eq!(done, 1 << 20);
        let again = copy.copy(1 << 40, 4096, &mut |_| Ok(()));
        for ended in [all, again] {
            let error = ended.unwrap_err().downcast::<StorageError>().unwrap();
            assert_eq!(error.reason(), Reason::StorageFull, "{error}");
        }
    })
    .await;
}

/// Copies slowly, so that the pool is measured after each MiB. Returns the bytes copied and the failure's reason.
fn copy_until_it_fails(copy: &DiskCopy, after_write: impl Fn()) -> (u64, Reason) {
    let mut done = 0;
    let all = copy.copy_all(&mut |bytes| {
        done += bytes;
        after_write();
        std::thread::sleep(std::time::Duration::from_secs(1));
        Ok(())
    });
    (done, all.unwrap_err().downcast::<StorageError>().unwrap().reason())
}

#[tokio::test]
async fn a_clone_stops_at_the_watermark_although_ceph_reports_its_writes_late() {
    with_site("rbd", SnapshotMode::Native, |site| {
        sparse_source(site);
        let copy = begin(site, "dir/a", "b").unwrap();
        leave(site, 2 << 20);
        let driver = Arc::clone(&site.driver);
        let report = move || *driver.free_bytes.lock().unwrap() = KEPT;
        *site.driver.hook.lock().unwrap() = Some(Hook("await_usage", Box::new(report)));
        assert_eq!(copy_until_it_fails(&copy, || ()), (2 << 20, Reason::StorageFull));
    })
    .await;
}

#[tokio::test]
async fn a_clone_uses_the_known_room_while_its_pool_cannot_be_measured() {
    for kind in ["lvm-thin", "rbd"] {
        with_site(kind, SnapshotMode::Native, |site| {
            sparse_source(site);
            let copy = begin(site, "dir/a", "b").unwrap();
            leave(site, 2 << 20);
            let ended =
                copy_until_it_fails(&copy, || *site.driver.failing.lock().unwrap() = "usage");
            assert_eq!(ended.0, 2 << 20);
            assert_ne!(ended.1, Reason::StorageFull);
        })
        .await;
    }
}

#[tokio::test]
async fn an_imported_disk_stays_a_file_while_its_data_does_not_fit() {
    with_site("lvm-thin", SnapshotMode::Native, |site| {
        site.import("a");
        let disk = site.disk("a", "");
        leave(site, 512);
        assert_eq!(site.owner.boot_disk(&disk).unwrap_err().reason(), Reason::StorageFull);

        leave(site, SIZE);
        let driver = Arc::clone(&site.driver);
        let fill = move || *driver.free_bytes.lock().unwrap() = KEPT;
        *site.driver.hook.lock().unwrap() = Some(Hook("stage", Box::new(fill)));
        assert_eq!(site.owner.boot_disk(&disk).unwrap_err().reason(), Reason::StorageFull);
        assert!(site.driver.names("volumes").is_empty() && site.driver.names("staged").is_empty());

        leave(site, SIZE);
        assert_eq!(byte_at(&site.owner.boot_disk(&disk).unwrap(), 1 << 20), 7);
    })
    .await;
}
