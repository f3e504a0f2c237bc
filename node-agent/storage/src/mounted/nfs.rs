//! Runs mount.nfs(8) and explains its failures, and lets VMs discard blocks on NFS.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::time::Duration;

use proto_types::documents::NfsShare;
use subprocess::{Error, Program};
use vm_process::jail::NFS_DISK_GROUP;
use vmm_core::virtio::is_on_nfs;

use super::share::prepare_mount_point;

const PROGRAM: &str = "/sbin/mount.nfs";
/// docs/how-to/storage.md gives the reason for each.
const OPTIONS: &str = "hard,timeo=100,retrans=2,retry=0,lookupcache=positive,nosuid,nodev,noexec";
/// A server that drops packets would hold one attempt for minutes.
pub(super) const LIMIT: Duration = Duration::from_secs(15);

/// Mounts a share, creating the mount point. An error is a sentence for the operator.
pub(super) fn mount(share: &NfsShare, path: &Path) -> Result<(), String> {
    mount_with(Path::new(PROGRAM), LIMIT, share, path)
}

fn mount_with(
    program: &Path,
    limit: Duration,
    share: &NfsShare,
    path: &Path,
) -> Result<(), String> {
    let cause = if program.exists() {
        prepare_mount_point(path)?;
        let mount = Program::new(&program.to_string_lossy(), "nfs-common")
            .args([share.to_string()])
            .args([path])
            .args(["-n", "-o", &format!("vers={},{OPTIONS}", share.version.word())]);
        match mount.limit(limit).wait_after_kill().output() {
            Ok(finished) if finished.code == Some(0) => return Ok(()),
            Ok(finished) => explain(&finished.stderr, share),
            Err(Error::TimedOut { .. }) => explain("timed out", share),
            Err(error) => error.to_string(),
        }
    } else {
        format!("{} is missing: install the package nfs-common", program.display())
    };
    Err(format!("cannot mount {share}: {cause}"))
}

/// Turns the error output of mount.nfs into a cause and a remedy.
fn explain(output: &str, share: &NfsShare) -> String {
    let says = |phrases: &[&str]| phrases.iter().any(|phrase| output.contains(phrase));
    let cause = if says(&["access denied", "Permission denied"]) {
        "the server refuses this node: export the directory to every node (/etc/exports on the server)"
    } else if says(&["No such file or directory"]) {
        "the server does not export this path to this node: compare with `exportfs -v` on the server"
    } else if says(&["Failed to resolve", "DNS resolution failed", "temporarily unavailable"]) {
        "the server's name cannot be resolved: check the name and this node's DNS settings"
    } else if says(&["statd"]) {
        "NFS 3 needs rpc.statd for locks, and it does not start: see `systemctl status rpc-statd`"
    } else if says(&["Connection refused"]) {
        "the server refuses the connection: check that its NFS service is running"
    } else if says(&["timed out", "No route to host", "unreachable"]) {
        "the server does not answer: check that it is up and that no firewall blocks NFS"
    } else if says(&["not supported"]) {
        let version = share.version.word();
        return format!("the server does not offer NFS {version}: choose another --nfs-version");
    } else if says(&["No such device"]) {
        "this node's kernel has no NFS client: check that the module `nfs` can be loaded"
    } else if says(&["not permitted"]) {
        "mounting is not permitted: the agent must run as root, and the server must export the directory to this node"
    } else {
        let last = output.lines().rfind(|line| !line.trim().is_empty());
        last.map_or("mount.nfs failed", |line| line.trim_start_matches("mount.nfs: "))
    };
    cause.to_owned()
}

/// Lets a VM process discard blocks of a disk image on NFS: see [`NFS_DISK_GROUP`]. Without it the VM
/// still runs, and its discards free no space.
pub(crate) fn allow_discard(path: &Path) {
    if is_on_nfs(path).unwrap_or(false)
        && let Err(error) = give_to_disk_group(path)
    {
        let path = path.display();
        tracing::warn!(%path, "discard will free no space: cannot change the image's group: {error}");
    }
}

fn give_to_disk_group(path: &Path) -> std::io::Result<()> {
    let found = fs::metadata(path)?;
    if !found.is_file() {
        return Ok(());
    }
    if found.gid() != NFS_DISK_GROUP {
        chown(path, None, Some(NFS_DISK_GROUP))?;
    }
    if found.mode() & 0o060 != 0o060 {
        fs::set_permissions(path, fs::Permissions::from_mode(found.mode() & 0o777 | 0o060))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proto_types::documents::NfsVersion;

    use super::*;

    /// Mounts at `directory/point` with a shell script in place of mount.nfs.
    fn mount_by(directory: &Path, limit: Duration, script: &str) -> Result<(), String> {
        let program = directory.join("mount.nfs");
        fs::write(&program, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        mount_with(&program, limit, &share(), &directory.join("point"))
    }

    fn share() -> NfsShare {
        NfsShare { server: "::1".into(), export: "/a b".into(), version: NfsVersion::V3 }
    }

    #[test]
    fn mount_nfs_gets_a_bracketed_address_and_hard_options() {
        let directory = tempfile::tempdir().unwrap();
        mount_by(directory.path(), LIMIT, "printf '%s\\n' \"$@\" >\"$2/arguments\"").unwrap();
        let arguments = fs::read_to_string(directory.path().join("point/arguments")).unwrap();
        assert!(arguments.starts_with("[::1]:/a b\n"), "{arguments}");
        assert!(arguments.contains("\n-o\nvers=3,hard,"), "{arguments}");
        let again = mount_by(directory.path(), LIMIT, "").unwrap_err();
        assert!(again.contains("is not empty"), "{again}");
    }

    #[test]
    fn mount_nfs_failures_name_a_cause_and_a_remedy() {
        let directory = tempfile::tempdir().unwrap();
        for (output, expected) in [
            ("access denied by server while mounting x", "/etc/exports"),
            ("mounting x failed, reason given by server: No such file or directory", "exportfs"),
            ("Protocol not supported", "does not offer NFS 3"),
            ("something new", "cannot mount [::1]:/a b: something new"),
        ] {
            let script = format!("echo 'mount.nfs: {output}' >&2; exit 32");
            let error = mount_by(directory.path(), LIMIT, &script).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        let hung = mount_by(directory.path(), Duration::from_millis(50), "exec sleep 600");
        assert!(hung.unwrap_err().contains("does not answer"));
        let missing = directory.path().join("missing");
        assert!(
            mount_with(&missing, LIMIT, &share(), &missing).unwrap_err().contains("nfs-common")
        );
    }
}
