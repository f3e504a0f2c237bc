//! The life of zvols, against a model of `zfs`. tests/system/test_zfs.py covers the pool's dataset and its key.

mod model;

use std::sync::Arc;

use proto_internal::Reason;

use self::model::{Model, ROOT};
use super::Datasets;
use crate::StorageError;

const SIZE: u64 = 540_672;

struct Site {
    pool: Datasets,
    model: Arc<Model>,
}

impl Site {
    /// Has the volume `a` with the data 3, and its snapshots `one` and `two` with the data 1 and 2.
    fn new() -> Self {
        let model = Arc::new(Model::default());
        model.state().free_bytes = 1000;
        let pool =
            Datasets { pool: "p".parse().unwrap(), root: ROOT.to_owned(), runner: model.clone() };
        let site = Self { pool, model };
        let (leaf, _reserved) = site.pool.create("a", SIZE, None).unwrap();
        site.pool.publish(&leaf, "a").unwrap();
        for (data, tag) in [(1, "one"), (2, "two")] {
            site.write("a", data);
            site.pool.snapshot("a", tag).unwrap();
        }
        site.write("a", 3);
        site
    }

    fn path(&self, name: &str) -> String {
        self.pool.path_of(&self.pool.existing(name).unwrap().leaf)
    }

    fn write(&self, name: &str, data: u8) {
        let path = self.path(name);
        self.model.state().get(&path).data = data;
    }

    fn read(&self, name: &str) -> u8 {
        let path = self.path(name);
        self.model.state().get(&path).data
    }

    fn names(&self) -> Vec<String> {
        self.pool.zvols().unwrap().volumes().into_iter().map(|volume| volume.name).collect()
    }

    /// The data of all zvols and snapshots, from the oldest to the newest.
    fn stored(&self) -> Vec<u8> {
        self.model.state().datasets.iter().map(|it| it.data).collect()
    }
}

#[test]
fn a_restore_keeps_newer_snapshots_and_frees_what_it_replaces() {
    let site = Site::new();
    site.pool.grow("a", 2 << 40).unwrap();
    assert_eq!(site.pool.existing("a").unwrap().size_bytes, 2 << 40);
    let path = site.path("a");
    let volsize = site.model.state().get(&path).properties["volsize"].clone();
    assert_eq!(volsize, ((2_u64 << 40) + (8 << 20)).to_string());

    site.pool.restore("a", "one").unwrap();
    assert_eq!((site.read("a"), site.pool.existing("a").unwrap().size_bytes), (1, SIZE));
    assert_eq!(site.stored(), [2, 1, 2, 1], "the old zvol has only its snapshots");
    site.pool.restore("a", "two").unwrap();
    assert_eq!(site.read("a"), 2);
    assert_eq!(site.stored(), [1, 2, 2], "one zvol has all snapshots again");
    for tag in ["one", "two", "two"] {
        site.pool.delete_snapshot("a", tag).unwrap();
    }
    assert_eq!(site.stored(), [2]);
}

#[test]
fn a_copy_needs_room_for_the_data_and_never_more_than_the_size() {
    let site = Site::new();
    assert_eq!(site.pool.data_bytes("a").unwrap(), Some(SIZE));
    site.pool.grow("a", 2 << 40).unwrap();
    assert_eq!(site.pool.data_bytes("a").unwrap(), Some(1 << 20));
    assert_eq!(site.pool.data_bytes("b").unwrap(), None);
}

#[test]
fn clones_outlive_their_snapshot_and_their_source() {
    let site = Site::new();
    for (name, data) in [("b", 4), ("c", 5)] {
        site.pool.clone_snapshot("a", "one", name, None).unwrap();
        assert_eq!(site.read(name), 1);
        site.write(name, data);
    }
    site.pool.delete_snapshot("a", "one").unwrap();
    assert_eq!(site.pool.restore("a", "one").unwrap_err().reason(), Reason::ImageNotFound);
    site.pool.snapshot("a", "one").unwrap();
    site.pool.delete("a").unwrap();
    assert_eq!(site.names(), ["b", "c"]);
    for tag in ["one", "two"] {
        site.pool.delete_snapshot("a", tag).unwrap();
    }
    assert_eq!(site.stored(), [1, 4, 5], "only what the clones share remains of the source");
    site.pool.delete("b").unwrap();
    assert_eq!((site.read("c"), site.stored()), (5, vec![5]));
}

#[test]
fn an_interrupted_restore_is_whole_and_its_old_zvol_never_returns() {
    for changes in 0..=4 {
        let site = Site::new();
        site.model.state().changes_left = Some(changes);
        assert_eq!(site.pool.restore("a", "two").is_ok(), changes > 0);
        assert_eq!(site.read("a"), if changes > 0 { 2 } else { 3 }, "{changes}");
        assert_eq!(site.names(), ["a"]);

        site.model.state().changes_left = Some(1);
        let is_deleted = site.pool.delete("a").is_ok();
        assert_eq!(site.names().is_empty(), is_deleted, "{changes}");
        assert!(is_deleted || site.read("a") == 2, "{changes}");

        site.model.state().changes_left = None;
        site.pool.delete("a").unwrap();
        for tag in ["one", "two"] {
            site.pool.delete_snapshot("a", tag).unwrap();
        }
        assert!(site.stored().is_empty(), "{changes}: {:?}", site.model);
    }
}

#[test]
fn a_draft_is_no_volume_and_is_removed_once_nobody_fills_it() {
    let site = Site::new();
    let (first, _filling) = site.pool.create("-", SIZE, None).unwrap();
    let (second, abandoned) = site.pool.create("-", SIZE, None).unwrap();
    assert_eq!(site.names(), ["a"]);
    site.pool.publish(&first, "-").unwrap();
    assert!(matches!(site.pool.publish(&second, "-"), Err(StorageError::Exists(_))));
    drop(abandoned);
    site.pool.clean_up();
    assert_eq!(site.names(), ["-", "a"]);
    assert_eq!(site.stored(), [3, 1, 2, 0]);
}

#[test]
fn other_zvols_and_snapshots_are_left_alone() {
    let site = Site::new();
    let (id, own) = ("0".repeat(32), site.path("a"));
    for (leaf, image) in [
        ("vm-100-disk-0".to_owned(), "none"),
        (format!("hf.a.{id}"), "other/a"),
        (format!("hf.a.{id}-copy"), "p/a"),
        (format!("hf.b.{id}"), "-"),
        (format!("hf.below/hf.a.{id}"), "none"),
    ] {
        let (label, path) = (format!("holdfast:image={image}"), site.pool.path_of(&leaf));
        site.model.state().change(&["create", "holdfast:size=512", &label, &path]);
    }
    site.model.state().change(&["snapshot", &format!("{own}@hourly")]);
    assert_eq!(site.names(), ["a"]);
    assert_eq!(site.path("a"), own);
    site.pool.delete("a").unwrap();
    for tag in ["one", "two", "hourly"] {
        site.pool.delete_snapshot("a", tag).unwrap();
    }
    assert!(site.names().is_empty());
    assert_eq!(site.stored(), [3, 0, 0, 0, 0, 0, 3]);
}

#[test]
fn bad_sizes_taken_names_and_a_full_pool_are_refused() {
    let site = Site::new();
    for size_bytes in [0, 1000, u64::MAX - 511] {
        let error = site.pool.create("b", size_bytes, None).unwrap_err();
        assert_eq!(error.reason(), Reason::InvalidArgument, "{size_bytes}");
    }
    let attempts = |name: &str, tag: &str| {
        let created = site.pool.create(name, SIZE, None).map(drop);
        let cloned = site.pool.clone_snapshot("a", "one", name, None);
        [created, cloned, site.pool.snapshot("a", tag)].map(|it| it.unwrap_err().reason())
    };
    assert_eq!(attempts("a", "one"), [Reason::ImageExists; 3]);
    site.model.state().free_bytes = 50;
    assert_eq!(attempts("b", "three"), [Reason::StorageFull; 3]);
    site.pool.delete("a").unwrap();
    assert!(site.names().is_empty());
}

#[test]
fn the_command_that_deletes_a_volume_spares_its_snapshots() {
    let site = Site::new();
    let command = |name: &str| site.pool.delete_command(name).unwrap();
    let path = site.path("a");
    assert_eq!(command("a"), Some(format!("zfs set holdfast:image=none {path}")));
    for tag in ["one", "two"] {
        site.pool.delete_snapshot("a", tag).unwrap();
    }
    assert_eq!(command("a"), Some(format!("zfs destroy {path}")));
    assert_eq!(command("b"), None);
}
