//! The migration from format 8 to 9, and the refusal of newer formats.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proto_types::Level;
use rocksdb::{DB, Options};

use super::{CURSOR_KEY, FORMAT_KEY, STEP_ROWS, split_entry};
use crate::host::ThisHost;
use crate::storage::{Cf, Db, FolderLock, Frozen, LOG, STATE};

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// Three steps' worth.
const ROWS: u64 = 2 * STEP_ROWS as u64 + 50;

fn entry(index: u64) -> Vec<u8> {
    format!("entry {index}").into_bytes()
}

fn append(db: &Db, mut indices: std::ops::Range<u64>) -> Outcome {
    Ok(db.write_log(|batch| {
        indices.try_for_each(|index| {
            let row = [batch.entry_header(0), entry(index)].concat();
            batch.append(index, &row)
        })
    })?)
}

fn filled(path: &Path) -> Outcome<Db> {
    let db = Db::create(path, FolderLock::take(path)?, Arc::new(ThisHost))?;
    append(&db, 0..ROWS)?;
    db.flush()?;
    Ok(db)
}

fn open(path: &Path) -> Outcome<Db> {
    Ok(Db::open(path, FolderLock::take(path)?, Arc::new(ThisHost))?)
}

fn local(db: &Db, key: &[u8]) -> Outcome<Option<Vec<u8>>> {
    Ok(db.log(|log| log.get(Cf::Local, key))?)
}

/// Requires exactly these entries in the log. Returns how many have a header.
fn converted(db: &Db, indices: std::ops::Range<u64>) -> Outcome<u64> {
    let rows = db.log(|log| log.rows_from(Cf::Log, &[])?.collect::<std::io::Result<Vec<_>>>())?;
    assert_eq!(rows.len(), indices.clone().count());
    let mut count = 0;
    for (index, (key, row)) in indices.zip(&rows) {
        assert_eq!(key[..], index.to_be_bytes());
        assert_eq!(split_entry(row), (0, entry(index).as_slice()));
        count += u64::from(row.starts_with(&[0x80, 0, 0]));
    }
    Ok(count)
}

fn finish(db: &Db) -> Outcome {
    while db.needs_migration(Level(1)) {
        db.migrate(Level(1))?;
    }
    assert_eq!((local(db, FORMAT_KEY)?, local(db, CURSOR_KEY)?), (Some(b"9".to_vec()), None));
    Ok(())
}

/// Both databases' files, by their path in the data directory.
fn files(directory: &Path) -> Outcome<BTreeMap<PathBuf, Vec<u8>>> {
    let mut files = BTreeMap::new();
    for part in [LOG, STATE] {
        for file in fs::read_dir(directory.join(part))? {
            let file = file?;
            files.insert(Path::new(part).join(file.file_name()), fs::read(file.path())?);
        }
    }
    Ok(files)
}

/// The log's write-ahead log among `files`, and its length.
fn wal(files: &BTreeMap<PathBuf, Vec<u8>>) -> Outcome<(PathBuf, usize)> {
    let is_wal = |path: &Path| path.starts_with(LOG) && path.extension() == Some("log".as_ref());
    let (path, bytes) = files.iter().rfind(|(path, _)| is_wal(path)).ok_or("no WAL")?;
    Ok((path.clone(), bytes.len()))
}

/// The check runs on the agent's runtime. If it waited for a hung disk, the node would lose its lease and its HA VMs.
#[test]
fn the_check_for_migrations_does_not_wait_for_a_hung_write() -> Outcome {
    let directory = tempfile::tempdir()?;
    let db = &filled(directory.path())?;
    let (answer, answered) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        // This write hangs until the check has answered.
        db.write_log(|_| {
            scope.spawn(move || answer.send(db.needs_migration(Level(1))));
            let waited = answered.recv_timeout(std::time::Duration::from_secs(20));
            waited.map(drop).map_err(std::io::Error::other)
        })
    })?;
    assert!(db.needs_migration(Level(1)), "the migration was forgotten");
    Ok(())
}

#[test]
fn level_0_keeps_format_8() -> Outcome {
    let directory = tempfile::tempdir()?;
    let db = filled(directory.path())?;
    assert!(!db.needs_migration(Level::FIRST_RELEASE));
    db.begin_migration(Level::FIRST_RELEASE)?;
    db.migrate(Level::FIRST_RELEASE)?;
    assert_eq!(local(&db, FORMAT_KEY)?, Some(b"8".to_vec()));
    assert_eq!(converted(&db, 0..ROWS)?, 0);
    Ok(())
}

#[test]
fn the_migration_resumes_after_a_power_cut_in_or_after_any_step() -> Outcome {
    let directory = tempfile::tempdir()?;
    let db = filled(directory.path())?;
    let length = || Outcome::Ok(wal(&files(directory.path())?)?.1);
    let mut ends = vec![length()?];
    db.begin_migration(Level(1))?;
    ends.push(length()?);
    while db.needs_migration(Level(1)) {
        db.migrate(Level(1))?;
        ends.push(length()?);
    }
    let image = files(directory.path())?;
    let (wal, _) = wal(&image)?;
    let rows = STEP_ROWS as u64;
    let expected = [("8", 0), ("9", 0), ("9", rows), ("9", 2 * rows), ("9", ROWS)];
    assert_eq!(ends.len(), expected.len());
    for (step, (format, count)) in expected.into_iter().enumerate() {
        let torn = ends.get(step + 1).map(|next| ends[step].midpoint(*next));
        for cut in [ends[step]].into_iter().chain(torn) {
            let copy = tempfile::tempdir()?;
            for part in [LOG, STATE] {
                fs::create_dir(copy.path().join(part))?;
            }
            for (path, bytes) in &image {
                let kept = if *path == wal { cut } else { bytes.len() };
                fs::write(copy.path().join(path), &bytes[..kept])?;
            }
            let db = open(copy.path())?;
            assert_eq!(local(&db, FORMAT_KEY)?, Some(format.as_bytes().to_vec()), "step {step}");
            assert_eq!(converted(&db, 0..ROWS)?, count, "step {step}");
            finish(&db)?;
            assert_eq!(converted(&db, 0..ROWS)?, ROWS, "step {step}");
        }
    }
    Ok(())
}

#[test]
fn the_log_may_change_between_steps() -> Outcome {
    let directory = tempfile::tempdir()?;
    let db = filled(directory.path())?;
    db.migrate(Level(1))?;
    let (first, truncated) = (STEP_ROWS as u64 + 10, ROWS - 100);
    db.write_log(|batch| {
        batch.delete_range(Cf::Log, &[0; 8], &first.to_be_bytes())?;
        batch.delete_range(Cf::Log, &truncated.to_be_bytes(), &[0xff; 9])
    })?;
    append(&db, truncated..truncated + 20)?;
    assert_eq!(converted(&db, first..truncated + 20)?, 20);
    finish(&db)?;
    assert_eq!(converted(&db, first..truncated + 20)?, truncated + 20 - first);
    Ok(())
}

#[test]
fn a_newer_format_is_refused_and_left_unchanged() -> Outcome {
    let directory = tempfile::tempdir()?;
    let path = directory.path();
    filled(path)?.close();
    for part in [LOG, STATE] {
        let (options, part) = (Options::default(), path.join(part));
        let mut rocks = DB::open_cf(&options, &part, DB::list_cf(&options, &part)?)?;
        rocks.create_cf("future", &options)?;
        rocks.put_cf(rocks.cf_handle("future").ok_or("no family")?, b"a", b"1")?;
        rocks.put(FORMAT_KEY, b"10")?;
    }
    let before = files(path)?;
    let running = open(path).err().ok_or("it was opened")?.to_string();
    let offline = Frozen::open(path, "boot").err().ok_or("it was opened")?.to_string();
    for text in [running, offline] {
        assert!(text.contains("has format 10") && text.contains("install the release"), "{text}");
    }
    assert!(files(path)? == before, "the files changed");
    Ok(())
}
