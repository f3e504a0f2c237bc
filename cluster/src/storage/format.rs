//! The database's format number, and the migrations that raise it.
//!
//! | Format | Feature level | Change |
//! | --- | --- | --- |
//! | 8 | 0 | Release 0.1.0 |
//! | 9 | 1 | Log rows begin with the entry's encoding version |
//!
//! A migration runs while the member serves. Its first write sets the new format number and an empty
//! cursor, so older releases refuse the database before any row changes. Each later step converts
//! some rows and moves the cursor in the same batch; the last one deletes the cursor. All batches go
//! through the log's write-ahead log, so a power cut leaves a prefix of the steps, and the member
//! resumes at the cursor. Readers accept converted and unconverted rows.

use std::io;
use std::path::Path;

use proto_types::Level;
use rocksdb::{DB, WriteBatch};

use super::db::{LOG, io_error, open_error};
use super::families::{Cf, handle, log_options};
use super::view::LogView;
use crate::error::OpenError;

const FORMAT_KEY: &[u8] = b"format";
const CURSOR_KEY: &[u8] = b"migration";

/// The format of feature level 0. Every database is created in it.
const FIRST: u32 = 8;
const NEWEST: u32 = 9;
/// The first format whose log rows have a header.
const VERSIONED_ENTRIES: u32 = 9;

/// Begins a log row, followed by one byte with the encoding version. A row of format 8 begins with
/// the term as a varint, and postcard never writes a varint this way.
const ENTRY_MARK: [u8; 2] = [0x80, 0x00];

/// One step holds up appends to the log, so it ends after this many rows or bytes.
const STEP_ROWS: usize = 1024;
const STEP_BYTES: usize = 1 << 20;

/// Converts some rows from a cursor on. Returns the next cursor, or `None` after the last row.
type Step = fn(&DB, &[u8], &mut WriteBatch) -> io::Result<Option<Vec<u8>>>;

struct Migration {
    /// The resulting format.
    to: u32,
    /// It begins once the member has applied this feature level.
    level: Level,
    step: Step,
}

const MIGRATIONS: [Migration; 1] =
    [Migration { to: VERSIONED_ENTRIES, level: Level(1), step: add_entry_headers }];

/// The format of an open database.
#[derive(Debug)]
pub(super) struct Format {
    number: u32,
    /// Where the migration to `number` resumes; `None`: it is complete.
    cursor: Option<Vec<u8>>,
}

impl Format {
    /// Marks a new database.
    pub(super) fn create(log: &DB) -> Result<(), rocksdb::Error> {
        if log.get(FORMAT_KEY)?.is_none() {
            log.put(FORMAT_KEY, FIRST.to_string())?;
        }
        Ok(())
    }

    /// Reads the format, and refuses one that this release does not know.
    pub(super) fn read(log: &DB, directory: &Path) -> Result<Self, OpenError> {
        let fail = |error: rocksdb::Error| open_error(directory, &io_error(error));
        // It is written before the member's identity.
        let stored = log.get(FORMAT_KEY).map_err(fail)?.ok_or_else(|| OpenError::Corrupt {
            path: directory.to_owned(),
            detail: "the database has lost its rows".to_owned(),
        })?;
        match parse(&stored) {
            Some(number @ FIRST..=NEWEST) => {
                Ok(Self { number, cursor: log.get(CURSOR_KEY).map_err(fail)? })
            }
            _ => Err(unknown(directory, &stored)),
        }
    }

    /// What precedes an entry of this encoding version in a new log row.
    pub(super) fn entry_header(&self, version: u8) -> Vec<u8> {
        if self.number >= VERSIONED_ENTRIES { header(version).to_vec() } else { Vec::new() }
    }

    /// Whether [`Self::step`] has work at this level.
    pub(super) fn is_behind(&self, level: Level) -> bool {
        self.cursor.is_some() || self.next(level).is_some()
    }

    fn next(&self, level: Level) -> Option<u32> {
        let next = MIGRATIONS.iter().find(|migration| migration.to > self.number)?;
        (next.level <= level).then_some(next.to)
    }

    /// Begins the next migration that `level` allows, unless one is running. Returns whether it did.
    pub(super) fn begin(&mut self, log: &DB, level: Level) -> io::Result<bool> {
        let Some(number) = self.next(level).filter(|_| self.cursor.is_none()) else {
            return Ok(false);
        };
        let mut batch = WriteBatch::default();
        batch.put(FORMAT_KEY, number.to_string());
        batch.put(CURSOR_KEY, b"");
        log.write(batch).map_err(io_error)?;
        tracing::info!("migrating the database from format {} to {number}", self.number);
        *self = Self { number, cursor: Some(Vec::new()) };
        Ok(true)
    }

    /// Takes the next step of the running migration, if there is one.
    pub(super) fn step(&mut self, log: &DB) -> io::Result<()> {
        let running = MIGRATIONS.iter().find(|migration| migration.to == self.number);
        let mut batch = WriteBatch::default();
        let next = match (running, &self.cursor) {
            (_, None) => return Ok(()),
            (Some(migration), Some(cursor)) => (migration.step)(log, cursor, &mut batch)?,
            (None, Some(_)) => None,
        };
        match &next {
            Some(cursor) => batch.put(CURSOR_KEY, cursor),
            None => batch.delete(CURSOR_KEY),
        }
        log.write(batch).map_err(io_error)?;
        if next.is_none() {
            tracing::info!("the database is migrated to format {}", self.number);
        }
        self.cursor = next;
        Ok(())
    }
}

fn parse(stored: &[u8]) -> Option<u32> {
    std::str::from_utf8(stored).ok()?.parse().ok()
}

fn unknown(directory: &Path, stored: &[u8]) -> OpenError {
    OpenError::Unusable {
        path: directory.to_owned(),
        detail: format!(
            "the database has format {}, but Holdfast {} reads only formats {FIRST} to {NEWEST}; \
             install the release that wrote it, or a newer one",
            String::from_utf8_lossy(stored),
            env!("CARGO_PKG_VERSION")
        ),
    }
}

/// Refuses the database of a newer release without writing to it.
///
/// This must come before a normal open, which rewrites RocksDB's files and fails with a misleading
/// error on unknown column families. Damage is left for that open to report.
pub(crate) fn refuse_newer(directory: &Path) -> Result<(), OpenError> {
    let path = directory.join(LOG);
    if !path.join("CURRENT").exists() {
        return Ok(());
    }
    let log = DB::open_for_read_only(&log_options(false), path, false);
    match log.and_then(|log| log.get(FORMAT_KEY)) {
        Ok(Some(stored)) if parse(&stored).is_some_and(|number| number > NEWEST) => {
            Err(unknown(directory, &stored))
        }
        _ => Ok(()),
    }
}

fn header(version: u8) -> [u8; 3] {
    [ENTRY_MARK[0], ENTRY_MARK[1], version]
}

/// Splits a log row of any known format into the encoding version and the entry.
pub(crate) fn split_entry(row: &[u8]) -> (u8, &[u8]) {
    match row.strip_prefix(ENTRY_MARK.as_slice()).and_then(<[u8]>::split_first) {
        Some((version, entry)) => (*version, entry),
        None => (0, row),
    }
}

/// Format 8 to 9.
fn add_entry_headers(log: &DB, from: &[u8], batch: &mut WriteBatch) -> io::Result<Option<Vec<u8>>> {
    let (family, view) = (handle(log, Cf::Log)?, LogView(log));
    let mut bytes = 0;
    for (count, row) in view.rows_from(Cf::Log, from)?.enumerate() {
        let (key, value) = row?;
        if count >= STEP_ROWS || bytes >= STEP_BYTES {
            return Ok(Some(key.into_vec()));
        }
        // Rows are converted from the first on, and appended with a header. So all that follow one
        // with a header have one too, and the migration does not chase the end of a busy log.
        if value.starts_with(&ENTRY_MARK) {
            break;
        }
        bytes += value.len();
        batch.put_cf(family, &key, [header(0).as_slice(), &value].concat());
    }
    Ok(None)
}

#[cfg(test)]
mod tests;
