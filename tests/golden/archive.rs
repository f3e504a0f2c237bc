//! Unpacks the golden files. The tests of several crates include this file.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

/// A fresh copy of the files that the first release wrote.
pub(crate) fn unpack() -> TempDir {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden/9e770f0.tar.xz");
    let directory = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-xJf").arg(&archive).arg("--no-same-owner").arg("-C").arg(directory.path());
    let status = tar.status().unwrap();
    assert!(status.success(), "cannot unpack {}: is xz installed?", archive.display());
    directory
}
