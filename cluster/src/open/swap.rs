//! One member's files in the place of another one's, in one data folder.
//!
//! The new ones are made in a folder of their own in it. Then the old identity and database are
//! moved to `before-…-ID.partial/`, which becomes `before-…-ID/`, and the new ones in, the identity
//! last. Nothing of the old is changed or deleted. Interrupted before the move, nothing has happened;
//! in it, the folder is that of no member, and [`Exchange::finish`] does the rest.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use crate::identity::SEALING_KEY;
use crate::storage::{LOG, STATE, sync_dir};

/// The survivor of a lost majority becomes a cluster of its own.
pub(crate) const RECOVERY: Exchange = Exchange { made: "recovered", kept: "before-recover-" };
/// The only member of a cluster joins another one.
pub(crate) const JOINING: Exchange = Exchange { made: "joined", kept: "before-join-" };

/// Where it is, a folder is a member's.
pub(crate) const IDENTITY: &str = "identity.json";
/// What a member's folder holds of its cluster; the identity first.
const PARTS: [&str; 7] = [IDENTITY, "node.pem", "ca.crt", SEALING_KEY, LOG, STATE, "snapshots"];
/// Of the name of the folder that the old files are being moved to.
const PARTIAL: &str = ".partial";

/// What an exchange calls its folders.
#[derive(Debug)]
pub(crate) struct Exchange {
    made: &'static str,
    /// Before the old cluster's id.
    kept: &'static str,
}

impl Exchange {
    /// Where the new files are made.
    pub(crate) fn made(&self, folder: &Path) -> PathBuf {
        folder.join(self.made)
    }

    /// Where the old files are kept.
    pub(crate) fn kept(&self, folder: &Path, cluster_id: &str) -> PathBuf {
        folder.join(format!("{}{cluster_id}", self.kept))
    }

    /// Whether the new files are all there, and not moved yet.
    pub(crate) fn is_made(&self, folder: &Path) -> bool {
        self.made(folder).join(IDENTITY).exists()
    }

    /// Whether it was interrupted while files were moved.
    pub(crate) fn is_interrupted(&self, folder: &Path) -> bool {
        // The first thing that it does is to make the folder for the old files.
        let begun = || {
            let entries = fs::read_dir(folder).into_iter().flatten().flatten();
            entries.into_iter().any(|it| it.file_name().to_string_lossy().starts_with(self.kept))
        };
        !folder.join(IDENTITY).exists() && self.is_made(folder) && begun()
    }

    /// Moves the old files away and the new ones in.
    pub(crate) fn swap(&self, folder: &Path, kept: &Path) -> io::Result<()> {
        // With the old CA's key in it, and what opens it, also where it is moved to some day.
        match DirBuilder::new().mode(0o700).create(partial(kept)) {
            // Of an attempt that moved nothing.
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => sync_dir(folder)?,
        }
        move_out(folder, kept)?;
        self.move_in(folder)
    }

    /// Does the rest of one that was interrupted; where the old files are.
    pub(crate) fn finish(&self, folder: &Path) -> io::Result<PathBuf> {
        let mut kept: Option<PathBuf> = None;
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let Some(of) = name.strip_prefix(self.kept) else { continue };
            if let Some(of) = of.strip_suffix(PARTIAL) {
                let whole = self.kept(folder, of);
                move_out(folder, &whole)?;
                kept = Some(whole);
            } else if kept.is_none() {
                kept = Some(path);
            }
        }
        self.move_in(folder)?;
        Ok(kept.unwrap_or_else(|| folder.to_owned()))
    }

    /// The identity comes last.
    fn move_in(&self, folder: &Path) -> io::Result<()> {
        let made = self.made(folder);
        for part in PARTS.iter().rev() {
            rename(&made.join(part), &folder.join(part))?;
            sync_dir(folder)?;
        }
        fs::remove_dir_all(made)
    }
}

fn partial(kept: &Path) -> PathBuf {
    let mut name = kept.as_os_str().to_owned();
    name.push(PARTIAL);
    name.into()
}

/// The identity goes first: from then on the folder is that of no member.
fn move_out(folder: &Path, kept: &Path) -> io::Result<()> {
    let leaving = partial(kept);
    for part in PARTS {
        rename(&folder.join(part), &leaving.join(part))?;
        sync_dir(&leaving)?;
        sync_dir(folder)?;
    }
    fs::rename(&leaving, kept)?;
    sync_dir(folder)
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        // A member has no snapshot at first; or it was moved before an interruption.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: [&str; 6] = [IDENTITY, "node.pem", "ca.crt", SEALING_KEY, LOG, STATE];

    fn folder() -> io::Result<tempfile::TempDir> {
        let folder = tempfile::tempdir()?;
        let made = RECOVERY.made(folder.path());
        fs::create_dir(&made)?;
        for part in OLD {
            fs::write(folder.path().join(part), "old")?;
        }
        for part in PARTS {
            fs::write(made.join(part), "new")?;
        }
        fs::write(made.join("lock"), "1")?;
        Ok(folder)
    }

    fn is_exchanged(folder: &Path, kept: &Path) -> io::Result<()> {
        for part in PARTS {
            assert_eq!(fs::read_to_string(folder.join(part))?, "new", "{part}");
        }
        for part in OLD {
            assert_eq!(fs::read_to_string(kept.join(part))?, "old", "{part}");
        }
        assert!(!kept.join("snapshots").exists() && !RECOVERY.made(folder).exists());
        Ok(())
    }

    #[test]
    fn files_are_exchanged() -> io::Result<()> {
        let folder = folder()?;
        fs::rename(folder.path().join(IDENTITY), folder.path().join("aside"))?;
        assert!(!RECOVERY.is_interrupted(folder.path()), "an identity that is lost is no recovery");
        fs::rename(folder.path().join("aside"), folder.path().join(IDENTITY))?;
        let kept = RECOVERY.kept(folder.path(), "c1");
        assert!(!RECOVERY.is_interrupted(folder.path()), "nothing was moved yet");
        RECOVERY.swap(folder.path(), &kept)?;
        is_exchanged(folder.path(), &kept)
    }

    /// Interrupted after each step there is: the rest comes to the same.
    #[test]
    fn an_exchange_that_was_interrupted_anywhere_is_finished() -> io::Result<()> {
        for steps in 1..=OLD.len() + 1 + PARTS.len() - 1 {
            let folder = folder()?;
            let kept = RECOVERY.kept(folder.path(), "c1");
            let (leaving, made) = (partial(&kept), RECOVERY.made(folder.path()));
            let mut left = steps;
            let mut step = |from: PathBuf, to: PathBuf| {
                if left > 0 {
                    left -= 1;
                    fs::rename(from, to)?;
                }
                Ok::<_, io::Error>(())
            };
            fs::create_dir(&leaving)?;
            for part in OLD {
                step(folder.path().join(part), leaving.join(part))?;
            }
            step(leaving.clone(), kept.clone())?;
            for part in PARTS.iter().rev() {
                step(made.join(part), folder.path().join(part))?;
            }
            assert!(RECOVERY.is_interrupted(folder.path()), "after {steps} steps");
            assert_eq!(RECOVERY.finish(folder.path())?, kept, "after {steps} steps");
            is_exchanged(folder.path(), &kept)?;
            assert!(!RECOVERY.is_interrupted(folder.path()));
        }
        Ok(())
    }
}
