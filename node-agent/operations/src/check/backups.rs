//! Checks that this node has what the cluster's backup repositories need.

use std::path::Path;

use proto::documents::{BackupsDocument, backup_repo_kind};

use super::Finding;
use crate::storage::block::Program;

/// No repository is contacted. Without repositories there is no finding.
pub(super) fn check(document: &BackupsDocument) -> Vec<Finding> {
    if document.repos.is_empty() {
        return Vec::new();
    }
    let uses_sftp = document.repos.values().any(|repo| backup_repo_kind(&repo.url) == Some("sftp"));
    let mut findings = Vec::new();
    for (program, package, needed) in
        [("restic", "restic", true), ("ssh", "openssh-client", uses_sftp)]
    {
        if needed && Program::new(program, package).find().is_none() {
            let found = format!("the program `{program}` is missing: backups fail on this node");
            findings.push(Finding::failed(found, format!("`apt install {package}`")));
        }
    }
    if !Path::new("/dev/fuse").exists() {
        let found = "/dev/fuse is missing: backups fail on this node";
        findings.push(Finding::failed(found, "run `modprobe fuse`"));
    }
    if findings.is_empty() { vec![Finding::ok("restic and FUSE are available")] } else { findings }
}
