//! Keeps pools out of the agent's own directories. A pool's files can be listed, given to a VM and
//! deleted, and these directories hold the node's keys. A pool that is stored already keeps its
//! images, and the agent's files are hidden from it.

use std::path::{Path, PathBuf};
use std::sync::{PoisonError, RwLock};

use proto_internal::Reason;
use proto_types::record::PoolRecord;

use super::StorageError;

/// The default path of the agent's configuration file.
pub const AGENT_CONFIG: &str = "/etc/holdfast/node-agent.toml";

/// The one place for pools in the data directory. Restores, rebuilds and joins leave it alone.
pub const POOLS: &str = "pools";

/// In the data directory and in its copies: directories, files, and the extensions of files.
const DIRECTORIES: [&str; 5] = ["db", "log", "snapshots", "tasks", "local-pools"];
const FILES: [&str; 4] = ["address", "lock", "members", "removed"];
const EXTENSIONS: [&str; 8] = ["pem", "key", "crt", "tmp", "new", "json", "toml", "sock"];

/// The data and run directory of each agent in this process. Pools are also opened from their
/// records alone, where no configuration is at hand.
static AGENTS: RwLock<Vec<(PathBuf, PathBuf)>> = RwLock::new(Vec::new());

/// Hides an agent's files from every pool that this process opens from now on.
pub fn hide_own_files(data_dir: &Path, run_dir: &Path) {
    let own = (resolved(data_dir), resolved(run_dir));
    let mut agents = AGENTS.write().unwrap_or_else(PoisonError::into_inner);
    if !agents.contains(&own) {
        agents.push(own);
    }
}

/// Which files in a pool's directory are the agent's.
#[derive(Debug, Clone, Copy)]
pub(crate) enum OwnFiles {
    Absent,
    /// Those with the names that the agent uses.
    ByName,
    /// Also every file that was not imported or created as an image.
    AllButImages,
}

impl OwnFiles {
    pub(crate) fn of(directory: &Path) -> Self {
        let path = resolved(directory);
        let agents = AGENTS.read().unwrap_or_else(PoisonError::into_inner).clone();
        for (data_dir, run_dir) in &agents {
            if let Ok(below) = path.strip_prefix(data_dir) {
                if below.starts_with(POOLS) {
                    return Self::Absent;
                }
                let is_own = below.iter().any(|part| DIRECTORIES.iter().any(|it| part == *it));
                return if is_own { Self::AllButImages } else { Self::ByName };
            }
            if path.starts_with(run_dir) {
                return Self::AllButImages;
            }
        }
        match Path::new(AGENT_CONFIG).parent() {
            Some(configuration) if path.starts_with(resolved(configuration)) => Self::AllButImages,
            _ => Self::Absent,
        }
    }

    pub(crate) fn include(self, name: &str, is_image: impl FnOnce() -> bool) -> bool {
        let is_reserved =
            FILES.contains(&name) || name.split('.').skip(1).any(|part| EXTENSIONS.contains(&part));
        match self {
            Self::Absent => false,
            Self::ByName => is_reserved,
            Self::AllButImages => is_reserved || !is_image(),
        }
    }
}

/// Refuses a pool whose directory is the agent's or inside one, also through symbolic links.
pub fn check_pool_path(
    pool: &PoolRecord,
    data_dir: &Path,
    run_dir: &Path,
) -> Result<(), StorageError> {
    let (path, pools) = (resolved(Path::new(&pool.path)), data_dir.join(POOLS));
    if path.starts_with(resolved(data_dir).join(POOLS)) {
        return Ok(());
    }
    let own = [
        ("data", Some(data_dir)),
        ("run", Some(run_dir)),
        ("configuration", Path::new(AGENT_CONFIG).parent()),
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
    let existing =
        |above: &Path| Some(above.canonicalize().ok()?.join(path.strip_prefix(above).ok()?));
    path.ancestors().find_map(existing).unwrap_or_else(|| path.to_owned())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use proto_types::record::PoolKind;

    use super::*;
    use crate::Pool;

    #[test]
    fn a_stored_pool_keeps_its_images_and_does_not_reach_the_agents_files() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        let open = |path: &str| {
            let (name, path) = ("p".parse().unwrap(), at(path).display().to_string());
            Pool::open(&PoolRecord { name, kind: PoolKind::LocalDir, path }).unwrap()
        };
        let cases = [
            ("data", "node.pem"),
            ("link", "sealing.key"),
            ("data/db", "000004.sst"),
            ("run", "lease"),
        ];
        for directory in ["data", "data/db", "run"] {
            open(directory).create_disk("web.raw", 512).unwrap();
        }
        std::os::unix::fs::symlink(at("data"), at("link")).unwrap();
        hide_own_files(&at("data"), &at("run"));
        for (directory, name) in cases {
            let file = at(directory).join(name);
            fs::write(&file, [7; 512]).unwrap();
            let pool = open(directory);
            let listed: Vec<String> =
                pool.images().unwrap().into_iter().map(|it| it.name).collect();
            assert_eq!(listed, ["web.raw"]);
            pool.existing("web.raw").unwrap();
            pool.existing(name).unwrap_err();
            pool.ensure_disk(name, 512).unwrap_err();
            pool.delete(name).unwrap_err();
            assert_eq!(fs::read(file).unwrap(), [7; 512]);
        }
        open("data").import("wireguard.key", None).unwrap_err();
        open("data").create_disk("new.raw", 512).unwrap();
        open("data/pools/p").create_disk("disk.new", 512).unwrap();
    }
}
