//! The zvols and snapshots that `zfs list` shows, and which of them are no longer needed. Does no I/O.
//!
//! A zvol is named `hf.NAME.ID`, and is never renamed, so a late link of udev cannot lead to another disk. The property
//! `holdfast:image` says what it holds: `POOL/NAME`, or `none` while it is being filled and after it is deleted. A
//! snapshot has `POOL/NAME@TAG` there, because `zfs promote` moves it between zvols.

use std::collections::BTreeMap;

use crate::block::Volume;

pub(super) const COLUMNS: &str =
    "name,createtxg,origin,written,defer_destroy,sync,holdfast:size,holdfast:image";
/// The value of `holdfast:image` for a zvol without a name. A zvol without the property is somebody else's.
pub(super) const UNNAMED: &str = "none";

#[derive(Debug, Clone)]
pub(super) struct Zvol {
    /// The last part of the dataset's name.
    pub(super) leaf: String,
    pub(super) id: String,
    pub(super) name: Option<String>,
    /// Of the disk, without the guards.
    pub(super) size_bytes: u64,
    pub(super) ignores_flushes: bool,
    /// `leaf@snapshot`, if it is a clone.
    origin: Option<String>,
    /// It holds data that its newest snapshot does not.
    has_changes: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Snapshot {
    /// `leaf@snapshot`.
    pub(super) path: String,
    pub(super) size_bytes: u64,
    /// `NAME@TAG`. `None`: it is somebody else's, or it is deleted and stays for its clones.
    name: Option<String>,
}

/// One step of a cleanup. Earlier variants go first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// Takes the name from a zvol that a restore has replaced.
    Unname(String),
    Destroy(String),
    /// Moves all snapshots of an unnamed zvol to a clone of the newest, so that the zvol can be destroyed.
    Promote {
        clone: String,
        origin: String,
    },
    /// Frees what an unnamed zvol holds beyond its snapshots, by a rollback to the newest.
    Rollback(String),
}

/// A pool's zvols, and all their snapshots, each from the oldest to the newest.
#[derive(Debug, Default)]
pub(super) struct Report {
    zvols: Vec<Zvol>,
    snapshots: Vec<Snapshot>,
}

/// A new name for a zvol or a snapshot. It begins like `name`, for the readers of `zfs list`.
pub(super) fn leaf_name(name: &str, id: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() { c } else { '.' };
    format!("hf.{}.{id}", name.chars().take(32).map(plain).collect::<String>())
}

fn id_of(leaf: &str) -> Option<&str> {
    let (_, id) = leaf.strip_prefix("hf.")?.rsplit_once('.')?;
    let is_id = id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    (is_id && !leaf.contains('/')).then_some(id)
}

impl Report {
    /// `listing` has the [`COLUMNS`] of the datasets below `root`, as `zfs list -H -p` prints them.
    pub(super) fn parse(listing: &str, root: &str, pool: &str) -> Self {
        let below = |text: &str, parent: &str| -> Option<String> {
            Some(text.strip_prefix(parent)?.strip_prefix('/')?.to_owned())
        };
        let mut rows: Vec<[&str; 8]> = listing
            .lines()
            .filter_map(|line| line.split('\t').collect::<Vec<_>>().try_into().ok())
            .collect();
        rows.sort_by_key(|row| row[1].parse::<u64>().unwrap_or(0));
        let mut report = Self::default();
        for [dataset, _, origin, written, deferred, sync, size, image] in rows {
            let Some(path) = below(dataset, root) else { continue };
            let (name, size_bytes) = (below(image, pool), size.parse::<u64>().ok());
            if path.contains('@') {
                // Somebody else's snapshot inherits the value of its zvol, which has no tag.
                let name = name.filter(|name| name.contains('@') && deferred != "on");
                report.snapshots.push(Snapshot { path, size_bytes: size_bytes.unwrap_or(0), name });
            } else if let (Some(id), Some(size_bytes)) = (id_of(&path), size_bytes)
                && (name.is_some() || image == UNNAMED)
            {
                report.zvols.push(Zvol {
                    leaf: path.clone(),
                    id: id.to_owned(),
                    name,
                    size_bytes,
                    ignores_flushes: sync == "disabled",
                    origin: below(origin, root),
                    has_changes: written != "0",
                });
            }
        }
        report
    }

    /// The zvols with this name. After an interrupted restore there are two.
    pub(super) fn named(&self, name: &str) -> Vec<&Zvol> {
        self.zvols.iter().filter(|zvol| zvol.name.as_deref() == Some(name)).collect()
    }

    /// The newest zvol with this name.
    pub(super) fn volume(&self, name: &str) -> Option<&Zvol> {
        self.named(name).pop()
    }

    pub(super) fn volumes(&self) -> Vec<Volume> {
        let mut sizes = BTreeMap::new();
        for zvol in &self.zvols {
            sizes.extend(zvol.name.clone().map(|name| (name, zvol.size_bytes)));
        }
        sizes.into_iter().map(|(name, size_bytes)| Volume { name, size_bytes }).collect()
    }

    pub(super) fn snapshot(&self, name: &str, tag: &str) -> Option<&Snapshot> {
        let wanted = Some(format!("{name}@{tag}"));
        self.snapshots.iter().find(|snapshot| snapshot.name == wanted)
    }

    /// The steps that can be taken now, most urgent first. Each may make the others obsolete. None
    /// destroys a snapshot, or changes the data of a named zvol.
    pub(super) fn cleanup(&self, is_being_filled: impl Fn(&str) -> bool) -> Vec<Step> {
        let mut steps = Vec::new();
        for zvol in &self.zvols {
            match &zvol.name {
                Some(name) if self.volume(name).is_some_and(|it| it.leaf != zvol.leaf) => {
                    steps.push(Step::Unname(zvol.leaf.clone()));
                }
                None if !is_being_filled(&zvol.leaf) => steps.extend(self.removal(zvol)),
                _ => {}
            }
        }
        steps.sort();
        steps
    }

    pub(super) fn newest_snapshot(&self, zvol: &Zvol) -> Option<&Snapshot> {
        let prefix = format!("{}@", zvol.leaf);
        self.snapshots.iter().rfind(|it| it.path.starts_with(&prefix))
    }

    fn removal(&self, zvol: &Zvol) -> Option<Step> {
        let Some(newest) = self.newest_snapshot(zvol) else {
            return Some(Step::Destroy(zvol.leaf.clone()));
        };
        let origin = newest.path.clone();
        match self.zvols.iter().find(|it| it.origin.as_ref() == Some(&origin)) {
            Some(clone) => Some(Step::Promote { clone: clone.leaf.clone(), origin }),
            None => zvol.has_changes.then_some(Step::Rollback(origin)),
        }
    }
}
