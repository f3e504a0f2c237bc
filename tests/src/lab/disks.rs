//! Node disks that lose unflushed writes at a power cut, and backing files that fail.

use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};

use super::process::{Lifetime, spawn};
use super::{Lab, assets};

/// QEMU's options for a disk that [`serve`] provides on QEMU's standard input.
pub(super) const DRIVE: &str =
    "format=raw,file.driver=nbd,file.server.type=fd,file.server.str=0,cache=writeback";

/// Fetches the disk server's package. Otherwise the first node would wait for the download.
pub(super) fn fetch_server() -> anyhow::Result<()> {
    let mut fetch = Command::new(assets::repository().join("deploy/package"));
    let status = fetch.arg("nbdkit").stdout(Stdio::null()).status();
    ensure!(status.context("cannot run deploy/package")?.success(), "nbdkit was not fetched");
    Ok(())
}

/// Serves `image` with a volatile write cache, and returns QEMU's end of the connection. The server
/// ends, and its cache is lost, when that end is closed.
pub(super) fn serve(image: &Path, log: File) -> anyhow::Result<Stdio> {
    let (server, client) = UnixStream::pair()?;
    let mut command = Command::new(assets::repository().join("deploy/node/disk"));
    command.arg(image).stderr(log);
    command.stdin(OwnedFd::from(server.try_clone()?)).stdout(OwnedFd::from(server));
    let (mut child, _) = spawn(&mut command, Lifetime::Detached).context("deploy/node/disk")?;
    std::thread::spawn(move || child.wait());
    Ok(OwnedFd::from(client).into())
}

impl Lab {
    /// Makes every write to these files of a node fail, also through open descriptors and loop
    /// devices. The files keep their content, and the failure outlasts a power cut.
    ///
    /// # Errors
    /// If a file is missing, or the node does not answer.
    pub fn fail_files(&self, number: u32, files: &[String]) -> anyhow::Result<()> {
        self.run_on_files(number, "fail-files", files)
    }

    /// Undoes [`Self::fail_files`].
    ///
    /// # Errors
    /// As [`Self::fail_files`].
    pub fn repair_files(&self, number: u32, files: &[String]) -> anyhow::Result<()> {
        self.run_on_files(number, "repair-files", files)
    }

    fn run_on_files(&self, number: u32, verb: &str, files: &[String]) -> anyhow::Result<()> {
        let mut argv = vec!["lab-node", verb];
        argv.extend(files.iter().map(String::as_str));
        self.exec(number, &argv).map(drop)
    }
}
