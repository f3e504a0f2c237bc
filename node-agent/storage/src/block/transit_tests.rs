//! Volumes that arrive or depart with a live migration.

use std::path::PathBuf;

use proto_internal::Reason;
use proto_types::{DiskFormat, Generation, VmId};

use super::tests::{SIZE, Site, byte_at, user, with_site, write};
use super::{Role, SnapshotMode};
use crate::{Arrival, StorageError, Transit};

fn at(generation: u64) -> Transit {
    Transit { vm_id: VmId(uuid::Uuid::from_u128(7)), generation: Generation(generation) }
}

fn arrival(image: &str) -> Arrival<'_> {
    Arrival { image, size_bytes: SIZE, used_bytes: 4096, format: DiskFormat::Raw }
}

/// Creates the volume `a`, and returns the device that the receiving process gets.
fn receive(site: &Site, generation: u64) -> Result<PathBuf, StorageError> {
    let (image, incoming) = (site.image("a"), site.pools.for_user(user(Role::Incoming)));
    incoming.make_arrival(arrival(&image), at(generation))?;
    incoming.existing(&image)
}

fn boot(site: &Site) -> Result<PathBuf, StorageError> {
    site.owner.boot_disk(&site.disk("a", "size = \"8MiB\""))
}

fn reason<T: std::fmt::Debug>(result: Result<T, StorageError>) -> Option<Reason> {
    result.unwrap_err().refusal()
}

#[tokio::test]
async fn a_volume_that_a_migration_has_not_filled_is_never_used() {
    with_site("lvm-thin", SnapshotMode::Native, |site| {
        let image = site.image("a");
        write(&receive(site, 3).unwrap(), 0, 1);
        assert_eq!(site.pools.in_transit(), [(image.clone(), at(3))]);
        assert_eq!(reason(boot(site)), Some(Reason::ImageUnusable));
        assert_eq!(reason(site.owner.open_image(&image)), Some(Reason::ImageUnusable));
        assert_eq!(reason(site.pools.complete_arrival(&image, at(4))), Some(Reason::WrongState));
        // The source has died, and the VM was given to this node by hand.
        site.pools.mark(&image, None).unwrap();
        assert_eq!(site.pools.in_transit(), []);
        assert_eq!(reason(boot(site)), Some(Reason::ImageUnusable));

        let device = receive(site, 9).unwrap();
        assert_eq!(byte_at(&device, 0), 0, "the earlier attempt shows through");
        write(&device, 0, 2);
        site.pools.complete_arrival(&image, at(9)).unwrap();
        assert_eq!(byte_at(&boot(site).unwrap(), 0), 2);
        site.pools.mark(&image, None).unwrap();
        assert_eq!(site.pools.in_transit(), []);
        assert_eq!(reason(receive(site, 10)), Some(Reason::ImageExists));
        assert_eq!(byte_at(&boot(site).unwrap(), 0), 2);
    })
    .await;
}

#[tokio::test]
async fn a_volume_that_has_departed_is_replaced_or_deleted() {
    with_site("lvm-thin", SnapshotMode::Native, |site| {
        let image = site.image("a");
        write(&boot(site).unwrap(), 0, 1);
        site.pools.mark(&image, Some(at(3))).unwrap();
        assert_eq!(reason(receive(site, 6)), Some(Reason::ImageExists));
        // The VM returns before the cleanup has run.
        assert_eq!(byte_at(&receive(site, 4).unwrap(), 0), 0);
        site.pools.delete_marked(&image, at(3)).unwrap();
        assert_eq!(site.listed(), ["a"]);
        site.pools.delete_marked(&image, at(4)).unwrap();
        assert!(site.listed().is_empty() && site.pools.in_transit().is_empty());
    })
    .await;
}

#[tokio::test]
async fn a_mark_without_its_volume_does_not_pass_to_a_later_one() {
    with_site("lvm-thin", SnapshotMode::Native, |site| {
        site.fail("commit");
        receive(site, 3).unwrap_err();
        site.fail("");
        assert_eq!(site.pools.in_transit().len(), 1);
        write(&boot(site).unwrap(), 0, 1);
        assert_eq!(reason(receive(site, 3)), Some(Reason::ImageExists));
        site.pools.delete_marked(&site.image("a"), at(3)).unwrap();
        assert_eq!(byte_at(&boot(site).unwrap(), 0), 1);
        assert_eq!(site.pools.in_transit(), []);
    })
    .await;
}

#[tokio::test]
async fn only_the_data_of_a_raw_volume_needs_room() {
    with_site("lvm-thin", SnapshotMode::Native, |site| {
        let image = site.image("a");
        let check = |arrival: Arrival<'_>| site.pools.check_arrival(arrival, at(3));
        check(Arrival { size_bytes: 2 << 40, ..arrival(&image) }).unwrap();
        // The pool has 1 GiB, and keeps 80 MiB of it.
        let large = Arrival { size_bytes: 2 << 40, used_bytes: 1000 << 20, ..arrival(&image) };
        assert_eq!(reason(check(large)), Some(Reason::StorageFull));
        assert_eq!(reason(site.pools.make_arrival(large, at(3))), Some(Reason::StorageFull));
        let qcow2 = Arrival { format: DiskFormat::Qcow2, ..arrival(&image) };
        assert_eq!(reason(check(qcow2)), Some(Reason::UnsupportedByPool));
        site.import("a");
        assert_eq!(reason(check(arrival(&image))), Some(Reason::ImageExists));
        assert_eq!(site.pools.in_transit(), []);
    })
    .await;
}

#[tokio::test]
async fn a_volume_without_a_mark_stays_and_the_refusal_says_how_to_delete_it() {
    with_site("lvm-thin", SnapshotMode::Native, |site| {
        let refusal =
            |name: &str| site.pools.check_arrival(arrival(&site.image(name)), at(3)).unwrap_err();
        write(&boot(site).unwrap(), 0, 1);
        let message = refusal("a").to_string();
        assert!(message.contains(&site.image("a")), "{message}");
        assert!(message.contains("run `rm volumes/a`"), "{message}");
        assert_eq!(byte_at(&boot(site).unwrap(), 0), 1);
        site.import("b");
        let message = refusal("b").to_string();
        assert!(message.contains("/files/b on the target"), "{message}");
    })
    .await;
}
