//! Unpacks the golden files. The tests of several crates include this file.

#![allow(dead_code, reason = "not every crate uses every item")]

use std::path::Path;
use std::process::Command;

use proto_types::Level;
use tempfile::TempDir;

/// A fresh copy of the files that one release wrote.
pub(crate) struct Golden {
    directory: TempDir,
    pub(crate) version: &'static str,
    pub(crate) level: Level,
}

impl Golden {
    pub(crate) fn path(&self) -> &Path {
        self.directory.path()
    }
}

/// The files of each release, oldest first.
pub(crate) fn each() -> impl Iterator<Item = Golden> {
    let releases = [("9e770f0", "0.1.0", Level(0)), ("8b4ac98", "0.2.0", Level(1))];
    releases.into_iter().map(|(name, version, level)| Golden {
        directory: unpack(name),
        version,
        level,
    })
}

/// A fresh copy of the files in `NAME.tar.xz`.
pub(crate) fn unpack(name: &str) -> TempDir {
    let above = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    let mut places = above.map(|top| top.join(format!("tests/golden/{name}.tar.xz")));
    let archive = places.find(|path| path.exists()).expect(name);
    // A failed test shows which release it had reached.
    eprintln!("unpacking {}", archive.display());
    let directory = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-xJf").arg(&archive).arg("--no-same-owner").arg("-C").arg(directory.path());
    let status = tar.status().unwrap();
    assert!(status.success(), "cannot unpack {}: is xz installed?", archive.display());
    directory
}

/// The disk of a VM that has run `guest.c`.
pub(crate) fn written_disk() -> Vec<u8> {
    let mut disk = vec![0; 8 << 20];
    for sector in [8, 6140] {
        disk[sector * 512..][..4096].copy_from_slice(&pattern(sector));
    }
    disk
}

/// What the guest's `fill` writes.
pub(crate) fn pattern(seed: usize) -> Vec<u8> {
    (seed..seed + 4096).map(|value| u8::try_from(value % 251).unwrap()).collect()
}
