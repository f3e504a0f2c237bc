//! Where a copy from a container goes, by the rules of `docker cp`. It is unpacked in a private
//! directory beside its place, and moved there only when it is complete.

use std::ffi::{OsStr, OsString};
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag, open, renameat};
use nix::sys::stat::Mode;
use tempfile::TempDir;

use super::unpack::{TOP, open_directory};
use super::{DIRECTORY_ONTO_FILE, at, lookup_error, missing};

/// Dropping it removes whatever was not committed.
#[derive(Debug)]
pub(super) struct Destination {
    /// The copy becomes `name` in this directory, or is merged with it.
    parent: OwnedFd,
    name: OsString,
    /// The same place, for messages.
    path: PathBuf,
    only_contents: bool,
    /// The destination as it was given, if it names a directory that does not exist.
    new_directory: Option<PathBuf>,
    staging: OwnedFd,
    staging_path: TempDir,
}

fn unusable(why: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, why)
}

impl Destination {
    /// `own_name` is the name of the source, or `None` if only its contents are copied.
    pub(super) fn new(to: &Path, own_name: Option<&str>) -> io::Result<Self> {
        let beside = || {
            let parent = to.parent().filter(|it| !it.as_os_str().is_empty());
            let name = to.file_name().ok_or_else(|| missing(to))?;
            Ok::<_, io::Error>((parent.unwrap_or(Path::new(".")), name))
        };
        // With a trailing slash, this follows a symbolic link.
        let (is_directory, (parent, name)) = match to.symlink_metadata() {
            Ok(found) if found.is_dir() => (true, (to, OsStr::new(own_name.unwrap_or(".")))),
            Ok(found) if found.is_file() => (false, beside()?),
            // An earlier copy may have made it, so the container may have chosen where it leads.
            Ok(found) if found.is_symlink() => {
                return Err(unusable(
                    "the destination is a symbolic link; remove it, or add a trailing / to copy \
                     into the directory that it points to",
                ));
            }
            Ok(_) => return Err(unusable("the destination is not a regular file or a directory")),
            Err(error) if error.kind() == ErrorKind::NotFound => (false, beside()?),
            Err(error) => return Err(at(to, &error)),
        };
        parent.metadata().map_err(|error| lookup_error(parent, &error))?;
        let text = to.to_string_lossy();
        let names_directory = text.ends_with('/') || text.ends_with("/.");
        let path = parent.join(name);
        // A directory that is merged may be a mount point, and a rename stays in its file system.
        let merges = path.symlink_metadata().is_ok_and(|found| found.is_dir());
        let staging_path = tempfile::Builder::new()
            .prefix(".clusterctl-cp-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(if merges { path.as_path() } else { parent })?;
        let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        Ok(Self {
            parent: open(parent, flags, Mode::empty())?,
            name: name.to_owned(),
            path,
            only_contents: own_name.is_none(),
            new_directory: (names_directory && !is_directory).then(|| to.to_owned()),
            staging: open_directory(AT_FDCWD, staging_path.path().as_os_str())?,
            staging_path,
        })
    }

    /// The directory to unpack into.
    pub(super) fn staging(&self) -> io::Result<OwnedFd> {
        self.staging.try_clone()
    }

    pub(super) fn commit(self) -> io::Result<()> {
        let staged = self.staging_path.path().join(TOP);
        let found = staged.symlink_metadata().map_err(|_| {
            io::Error::other("the source is not a regular file, a directory or a symbolic link")
        })?;
        if self.only_contents && !found.is_dir() {
            return Err(unusable("the source is not a directory"));
        }
        if let Some(directory) = self.new_directory.as_deref().filter(|_| !found.is_dir()) {
            return Err(missing(directory));
        }
        let from = Spot { parent: &self.staging, name: OsStr::new(TOP), path: staged };
        merge(&from, &Spot { parent: &self.parent, name: &self.name, path: self.path })
    }
}

/// A name in an open directory. Nothing is changed through `path`.
struct Spot<'a> {
    parent: &'a OwnedFd,
    name: &'a OsStr,
    path: PathBuf,
}

/// A rename replaces a file or a link, and never writes through it. It refuses to put a directory in
/// the place of anything else, and the reverse.
fn merge(from: &Spot<'_>, to: &Spot<'_>) -> io::Result<()> {
    let opened = (open_directory(from.parent, from.name), open_directory(to.parent, to.name));
    let (Ok(source), Ok(target)) = opened else {
        let renamed = renameat(from.parent, from.name, to.parent, to.name);
        return renamed.map_err(|errno| {
            let error = match errno {
                Errno::ENOTDIR => io::Error::other(DIRECTORY_ONTO_FILE),
                Errno::EISDIR => io::Error::other("cannot copy a file onto a directory"),
                other => io::Error::from(other),
            };
            at(&to.path, &error)
        });
    };
    for entry in fs::read_dir(&from.path)? {
        let name = entry?.file_name();
        merge(
            &Spot { parent: &source, name: &name, path: from.path.join(&name) },
            &Spot { parent: &target, name: &name, path: to.path.join(&name) },
        )?;
    }
    Ok(())
}
