//! Writes a local file or directory as a tar archive whose entries belong to root.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::libc;
use tar::{Builder, Header};

use super::{CHUNK_BYTES, Skipped, at, lookup_error, own_name};

/// One archive: `source` as the entry `top`, to be unpacked at `path` in the container.
#[derive(Debug)]
pub(super) struct Upload {
    source: PathBuf,
    top: PathBuf,
    pub(super) path: String,
}

/// The archives that copy `source` to the absolute `path`.
pub(super) fn plan(source: &Path, path: &str) -> io::Result<Vec<Upload>> {
    let upload = |source: &Path, top: &OsStr, path: &str| Upload {
        source: source.to_owned(),
        top: top.into(),
        path: path.to_owned(),
    };
    if source.as_os_str() != "-" {
        source.symlink_metadata().map_err(|error| lookup_error(source, &error))?;
    }
    if let Some(name) = own_name(&source.to_string_lossy()) {
        return Ok(vec![upload(source, OsStr::new(name), path)]);
    }
    // To copy only its contents, the directory goes into the destination's parent, under the
    // destination's name. With the `.`, a missing parent is an error instead of the copy's name.
    let to = Path::new(path);
    if let (Some(parent), Some(name)) = (to.parent(), to.file_name()) {
        return Ok(vec![upload(source, name, &parent.join(".").to_string_lossy())]);
    }
    let entries = fs::read_dir(source)?;
    entries.map(|entry| entry.map(|it| upload(&it.path(), &it.file_name(), path))).collect()
}

impl Upload {
    /// The source `-` is an archive already.
    pub(super) fn pack(self, mut out: impl Write, skipped: &mut Skipped) -> io::Result<()> {
        if self.source.as_os_str() == "-" {
            return io::copy(&mut io::stdin().lock(), &mut out).map(drop);
        }
        let mut archive = Builder::new(BufWriter::with_capacity(CHUNK_BYTES, out));
        let mut waiting = vec![(self.source.clone(), self.top)];
        while let Some((path, name)) = waiting.pop() {
            let packed = append(&mut archive, &path, &name, &mut waiting);
            match packed.map_err(|error| at(&path, &error))? {
                true => {}
                false if path == self.source => {
                    let why = "it is not a regular file, a directory or a symbolic link";
                    return Err(at(&path, &io::Error::new(io::ErrorKind::InvalidInput, why)));
                }
                false => skipped.add(&path),
            }
        }
        archive.into_inner()?.flush()
    }
}

/// Adds a directory's entries to `waiting`. Returns false for a kind of file that is not copied.
fn append(
    archive: &mut Builder<impl Write>,
    path: &Path,
    name: &Path,
    waiting: &mut Vec<(PathBuf, PathBuf)>,
) -> io::Result<bool> {
    let found = path.symlink_metadata()?;
    let mut header = Header::new_gnu();
    header.set_metadata(&found);
    header.set_uid(0);
    header.set_gid(0);
    // With root as the owner, a setuid bit would give more than the original does.
    header.set_mode(found.mode() & 0o1777);
    header.set_mtime(u64::try_from(found.mtime()).unwrap_or(0));
    if found.is_symlink() {
        archive.append_link(&mut header, name, fs::read_link(path)?)?;
    } else if found.is_dir() {
        archive.append_data(&mut header, name, io::empty())?;
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            waiting.push((entry.path(), name.join(entry.file_name())));
        }
    } else if found.is_file() {
        let file = File::options().read(true).custom_flags(libc::O_NOFOLLOW).open(path)?;
        // The data must have the length that the header states, even if the file changes.
        let mut data = file.take(found.len());
        archive.append_data(&mut header, name, &mut data)?;
        if data.limit() > 0 {
            return Err(io::Error::other("the file shrank while it was read"));
        }
    } else {
        return Ok(false);
    }
    Ok(true)
}
