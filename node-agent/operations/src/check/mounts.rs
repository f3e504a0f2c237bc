//! Finds the mount that holds a path, from /proc/self/mountinfo (proc_pid_mountinfo(5)). Never touches
//! the path itself, so it works while a server is down.

use std::path::{Path, PathBuf};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Mount {
    pub(super) point: PathBuf,
    pub(super) fs_type: String,
    /// The file system's own options, as the kernel has negotiated them.
    pub(super) options: Vec<String>,
}

impl Mount {
    pub(super) fn of(path: &Path) -> Option<Self> {
        let mountinfo = std::fs::read("/proc/self/mountinfo").ok()?;
        Self::find(&String::from_utf8_lossy(&mountinfo), path)
    }

    /// The deepest mount above `path`; of several at one place, the last.
    pub(super) fn find(mountinfo: &str, path: &Path) -> Option<Self> {
        let mounts = mountinfo.lines().filter_map(Self::parse);
        let above = mounts.filter(|mount| path.starts_with(&mount.point));
        above.max_by_key(|mount| mount.point.components().count())
    }

    fn parse(line: &str) -> Option<Self> {
        let (mount, file_system) = line.split_once(" - ")?;
        let point = mount.split(' ').nth(4)?.replace("\\040", " ").replace("\\134", "\\");
        let mut fields = file_system.split(' ');
        let fs_type = fields.next()?.to_owned();
        let options = fields.nth(1)?.split(',').map(str::to_owned).collect();
        Some(Self { point: point.into(), fs_type, options })
    }

    /// Such as `3` or `4.2`; `None` if this is not NFS.
    pub(super) fn nfs_version(&self) -> Option<&str> {
        let version = self.options.iter().find_map(|option| option.strip_prefix("vers="));
        version.filter(|_| matches!(self.fs_type.as_str(), "nfs" | "nfs4"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deepest_and_latest_mount_holds_a_path() {
        let mountinfo = "22 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n\
            30 22 0:30 / /srv/vm\\040pool rw - autofs systemd-1 rw,fd=5\n\
            31 30 0:31 / /srv/vm\\040pool rw - nfs4 nas:/vms rw,vers=4.2,hard,local_lock=none\n\
            32 22 0:32 / /srv/smb rw - cifs //nas/vms rw,vers=3.1.1\n";
        let find = |path: &str| Mount::find(mountinfo, Path::new(path)).unwrap();
        assert_eq!(find("/srv/vm pool/a").nfs_version(), Some("4.2"));
        assert_eq!(find("/srv/vm pools").fs_type, "ext4");
        assert_eq!(find("/srv/smb").nfs_version(), None);
    }
}
