//! Two directories stand for two nodes. They share one real store, and the copier calls the server
//! side directly.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::{Arc, Mutex};

use cluster::Retention;
use futures::StreamExt as _;
use proto_internal::v1::ReadPoolFileRequest;
use proto_types::documents::PoolSpec;
use proto_types::record::{PoolKind, PoolRecord};
use tonic::Status;

use super::copier::{Opening, Source};
use super::serve::Chunks;
use super::*;
use crate::test_store::TestStore;

const OTHER: NodeId = NodeId(77);
const DEAD: NodeId = NodeId(0);
const SIZE: u64 = 1 << 30;

/// Runs `test` with the contexts of the store's node and of [`OTHER`].
fn with_two_nodes(test: impl FnOnce(&Context, &Context)) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let store = runtime.block_on(TestStore::start(Retention::default()));
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [first, second] = directories.each_ref().map(|directory| {
        let text = format!("kind = 'replicated'\npath = '{}'", directory.path().display());
        let spec: PoolSpec = toml::from_str(&text).unwrap();
        let _inside = runtime.enter();
        Context::new("data".parse().unwrap(), spec, store.cluster.clone())
    });
    test(&first, &second);
    runtime.block_on(store.stop());
}

fn path(context: &Context, file: &str) -> PathBuf {
    Path::new(&context.spec.path).join(file)
}

fn add(context: &Context, file: &str, text: &str) -> FileRecord {
    fs::create_dir_all(path(context, file).parent().unwrap()).unwrap();
    fs::write(path(context, file), text).unwrap();
    publish(context, file).unwrap()
}

/// A copier for [`OTHER`] that reads from `holder`, and passes each stream through `tamper`.
fn copier_from(
    holder: &Context,
    tamper: impl Fn(u64, Chunks) -> Chunks + Send + Sync + 'static,
) -> Copier {
    let (holder, tamper) = (holder.clone(), Arc::new(tamper));
    let source: Source =
        Box::new(move |_: &Context, node: NodeId, request: ReadPoolFileRequest| -> Opening {
            let (holder, tamper) = (holder.clone(), Arc::clone(&tamper));
            Box::pin(async move {
                if node == DEAD {
                    return Err(Status::unavailable("down"));
                }
                let offset = request.offset;
                read_file(holder, request).await.map(|chunks| tamper(offset, chunks))
            })
        });
    Copier::with_source(OTHER, source)
}

/// Runs passes at one instant, so nothing that failed is tried again.
fn settle(copier: &mut Copier, context: &Context) {
    let now = Instant::now();
    assert!((0..100).any(|_| !copier.pass(context, now).unwrap()), "the copier never rests");
}

/// As a node that has just started.
fn catch_up(holder: &Context, context: &Context) {
    settle(&mut copier_from(holder, |_, chunks| chunks), context);
}

fn rewrite(context: &Context, file: &str, change: impl FnOnce(&mut FileRecord)) {
    let mut record = get(context, file).unwrap().unwrap();
    change(&mut record);
    assert!(context.commit(Txn::new().put(key(context, file), record.json())).unwrap());
}

#[test]
fn an_interrupted_copy_resumes_and_stays_sparse() {
    with_two_nodes(|first, second| {
        let marks = [5, 300 << 20, 700 << 20];
        let disk = File::create(path(first, "disk")).unwrap();
        disk.set_len(SIZE).unwrap();
        marks.iter().for_each(|at| disk.write_all_at(b"data", *at).unwrap());
        publish(first, "disk").unwrap();
        rewrite(first, "disk", |record| assert!(record.holders.insert(DEAD)));

        let cut = |_: u64, chunks: Chunks| {
            chunks.take(1).chain(futures::stream::iter([Err(Status::aborted("cut"))])).boxed()
        };
        settle(&mut copier_from(first, cut), second);
        assert!(!path(second, "disk").exists());
        assert!(ensure_local(second, "disk").unwrap_err().is_unavailable());

        let offsets = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&offsets);
        let watch = move |offset: u64, chunks: Chunks| {
            seen.lock().unwrap().push(offset);
            chunks
        };
        settle(&mut copier_from(first, watch), second);
        assert!(offsets.lock().unwrap()[0] > 0, "the copy began again");
        let copy = File::open(ensure_local(second, "disk").unwrap()).unwrap();
        for at in marks {
            let mut found = [0; 4];
            copy.read_exact_at(&mut found, at).unwrap();
            assert_eq!(&found, b"data");
        }
        let found = copy.metadata().unwrap();
        assert!(found.len() == SIZE && found.blocks() < 2048, "{found:?}");
        assert!(get(first, "disk").unwrap().unwrap().holders.contains(&OTHER));
    });
}

#[test]
fn a_node_that_returns_follows_deletions_and_replacements() {
    with_two_nodes(|first, second| {
        for file in ["deleted", "edited", "lost", ".snapshots/a@one"] {
            add(first, file, "old");
        }
        assert!(matches!(publish(first, "lost"), Err(StorageError::Exists(_))));
        catch_up(first, second);
        fs::write(path(second, "foreign"), "mine").unwrap();
        fs::write(path(second, "edited"), "changed by hand").unwrap();
        fs::remove_file(path(second, "lost")).unwrap();
        for file in ["deleted", "edited", ".snapshots/a@one"] {
            remove(first, file).unwrap();
            assert!(!path(first, file).exists());
        }
        add(first, ".snapshots/a@one", "new");

        catch_up(first, second);
        let read = |file: &str| fs::read_to_string(path(second, file)).ok();
        assert_eq!(read("deleted"), None);
        assert_eq!(read(".snapshots/a@one").unwrap(), "new");
        assert_eq!(read("lost").unwrap(), "old");
        assert_eq!(read("foreign").unwrap(), "mine");
        assert_eq!(read("edited").unwrap(), "changed by hand");
        assert!(matches!(ensure_local(second, "foreign"), Err(StorageError::MissingImage { .. })));
    });
}

fn upload(context: &Context, text: &str) -> crate::Staged {
    let directory = PoolRecord { kind: PoolKind::LocalDir, ..context.record() };
    let staged = crate::Pool::open(&directory).unwrap().stage().unwrap();
    staged.write_at(text.as_bytes(), 0).unwrap();
    staged
}

/// Lets the uploading node and the other one settle, and checks that each has only this version.
fn assert_only(first: &Context, second: &Context, text: &str) {
    let unreachable: Source =
        Box::new(|_: &Context, _: NodeId, _: ReadPoolFileRequest| -> Opening {
            Box::pin(async { Err(Status::unavailable("down")) })
        });
    settle(&mut Copier::with_source(first.me(), unreachable), first);
    catch_up(first, second);
    for node in [first, second] {
        assert_eq!(fs::read_to_string(ensure_local(node, "a").unwrap()).unwrap(), text);
        assert_eq!(fs::read_dir(path(node, ".catalog")).unwrap().count(), 1, "only its marker");
    }
    assert_eq!(get(first, "a").unwrap().unwrap().holders.len(), 2);
}

#[test]
fn a_replacement_leaves_one_whole_file_wherever_it_stops() {
    with_two_nodes(|first, second| {
        let prepare = |text: &str| {
            let described = (String::new(), String::new());
            super::replace::prepare(first, "a", upload(first, text), described).unwrap()
        };
        add(first, "a", "old");
        assert_only(first, second, "old");

        // A crash before the switch, whose transaction arrives late.
        let key = key(first, "a");
        let read = first.get::<FileRecord>(&key, Consistency::Linearizable);
        let (_, revision) = read.unwrap().unwrap();
        let (record, publishing) = prepare("lost");
        publishing.unlock().unwrap();
        assert_only(first, second, "old");
        let late = Txn::new().if_revision(&key, revision).put(&key, record.json());
        assert!(!first.commit(late).unwrap());

        // A crash after the switch. The other node deletes its old copy meanwhile.
        let (record, publishing) = prepare("second");
        super::replace::switch(first, "a", &record).unwrap();
        catch_up(first, second);
        publishing.unlock().unwrap();
        assert_only(first, second, "second");

        let mut refuse = || Err(StorageError::Exists("a".to_owned()));
        replace(first, "a", upload(first, "no"), "iso", String::new(), &mut refuse).unwrap_err();
        assert_eq!(fs::read_to_string(path(first, "a")).unwrap(), "second");

        replace(first, "a", upload(first, "third"), "iso", String::new(), &mut || Ok(())).unwrap();
        assert_eq!(fs::read_to_string(path(first, "a")).unwrap(), "third");
        assert_only(first, second, "third");

        let absent =
            replace(first, "b", upload(first, "new"), "iso", String::new(), &mut || Ok(()));
        assert!(matches!(absent, Err(StorageError::MissingImage { .. })));
    });
}

#[test]
fn a_file_that_is_being_published_is_not_deleted() {
    with_two_nodes(|first, second| {
        fs::write(path(second, "new"), "data").unwrap();
        let local = Local::of(second);
        let publishing = local.mark("new", "1", &local.open("new").unwrap(), true).unwrap();
        catch_up(first, second);
        assert!(path(second, "new").exists());
        publishing.unlock().unwrap();
        catch_up(first, second);
        assert!(!path(second, "new").exists(), "its record never came");
    });
}

#[test]
fn a_copy_that_fails_says_why_and_leaves_no_file() {
    with_two_nodes(|first, second| {
        for file in ["damaged", "huge", "taken", "same"] {
            add(first, file, "content");
        }
        rewrite(first, "damaged", |record| record.checksum = "0".repeat(64));
        rewrite(first, "huge", |record| record.used_bytes = 1 << 60);
        fs::write(path(second, "taken"), "CONTENT").unwrap();
        fs::write(path(second, "same"), "content").unwrap();
        catch_up(first, second);
        for (file, why) in
            [("damaged", "checksum"), ("huge", "too full"), ("taken", "other content")]
        {
            let error = ensure_local(second, file).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
            assert_eq!(path(second, file).exists(), file == "taken");
            assert!(!get(first, file).unwrap().unwrap().holders.contains(&OTHER));
        }
        assert!(problem(second).is_some() && problem(first).is_none());
        ensure_local(second, "same").unwrap();
        remove(second, "same").unwrap();
        assert!(path(second, "same").exists(), "the pool did not make this file");
    });
}

#[test]
fn only_published_files_are_served() {
    with_two_nodes(|first, _| {
        let id = add(first, "kernel", "content").id;
        fs::write(path(first, "private"), "secret").unwrap();
        let is_served = |file: &str, id: &str| {
            let (file, id) = (file.to_owned(), id.to_owned());
            let request = ReadPoolFileRequest { pool: "data".to_owned(), file, id, offset: 0 };
            first.wait(read_file(first.clone(), request)).is_ok()
        };
        assert!(is_served("kernel", &id) && !is_served("kernel", "0"));
        let absolute = path(first, "private").display().to_string();
        for file in ["private", "", ".snapshots/../private", "./kernel", absolute.as_str()] {
            assert!(!is_served(file, &id), "{file}");
        }
        fs::remove_file(path(first, "kernel")).unwrap();
        std::os::unix::fs::symlink("private", path(first, "kernel")).unwrap();
        assert!(!is_served("kernel", &id));
    });
}
