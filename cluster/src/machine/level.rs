//! The cluster's feature level, as a state holds it.

use std::io;

use proto_types::record::LevelRecord;
use proto_types::{Level, keys};

use super::{Read, Record, Table, decode};

/// The level of a state.
pub(crate) fn level(state: &impl Read) -> io::Result<Level> {
    level_in(state.get(Table::Data, keys::LEVEL.as_bytes())?.as_deref())
}

/// The level in the Data row of [`keys::LEVEL`]. An unreadable record enables no feature.
pub(crate) fn level_in(row: Option<&[u8]>) -> io::Result<Level> {
    let Some(row) = row else { return Ok(Level::FIRST_RELEASE) };
    let record: Record = decode(row)?;
    let stored = serde_json::from_slice::<LevelRecord>(&record.value);
    Ok(stored.map_or(Level::FIRST_RELEASE, |stored| stored.level))
}

/// Refuses a level whose data this release might misread.
pub(crate) fn check_level(level: Level) -> Result<(), String> {
    if level <= Level::MAX {
        return Ok(());
    }
    Err(format!(
        "the cluster's data is at feature level {level}, but Holdfast {} supports only levels up \
         to {}; install a newer release on this node",
        env!("CARGO_PKG_VERSION"),
        Level::MAX
    ))
}
