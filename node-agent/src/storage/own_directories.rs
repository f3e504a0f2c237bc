//! Keeps pools out of the agent's own directories. A pool's files can be listed, given to a VM and
//! deleted, and these directories hold the node's keys.

use std::path::{Path, PathBuf};

use proto::Reason;
use proto::record::PoolRecord;

use super::StorageError;
use crate::config::{Config, DEFAULT_PATH};

/// The one place for pools in the data directory. Restores, rebuilds and joins leave it alone.
pub(crate) const POOLS: &str = "pools";

/// Refuses a pool whose directory is the agent's or inside one, also through symbolic links.
pub(crate) fn check_pool_path(pool: &PoolRecord, config: &Config) -> Result<(), StorageError> {
    let (path, pools) = (resolved(Path::new(&pool.path)), config.data_dir.join(POOLS));
    if path.starts_with(resolved(&config.data_dir).join(POOLS)) {
        return Ok(());
    }
    let own = [
        ("data", Some(config.data_dir.as_path())),
        ("run", Some(config.run_dir.as_path())),
        ("configuration", Path::new(DEFAULT_PATH).parent()),
    ];
    for (what, directory) in own {
        if let Some(directory) = directory.filter(|it| path.starts_with(resolved(it))) {
            let message = format!(
                "pool `{}`: {} is in the agent's own {what} directory, {}: choose another \
                 directory, such as {}",
                pool.name,
                pool.path,
                directory.display(),
                pools.join(pool.name.as_str()).display()
            );
            return Err(StorageError::refused(Reason::InvalidDocument, message));
        }
    }
    Ok(())
}

/// The path without symbolic links, as far as it exists.
fn resolved(path: &Path) -> PathBuf {
    let existing = |above: &Path| {
        Some(above.canonicalize().ok()?.join(path.strip_prefix(above).ok()?))
    };
    path.ancestors().find_map(existing).unwrap_or_else(|| path.to_owned())
}
