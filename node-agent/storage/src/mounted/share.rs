//! What the agent mounts for a pool, whatever the protocol.

use std::path::Path;
use std::{fmt, fs};

use nix::errno::Errno;
use nix::mount::MsFlags;
use proto_types::Name;
use proto_types::documents::{NfsShare, PoolSpec};
use proto_types::record::PoolKind;
use serde::{Deserialize, Serialize};

use super::cephfs::CephShare;
use super::nfs;
use super::smb::SmbShare;

/// It has the name of a secret, but never its value.
///
/// Untagged, because release 0.2.0 reads and writes lists of bare [`NfsShare`]s.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Share {
    Nfs(NfsShare),
    Smb(SmbShare),
    Cephfs(CephShare),
}

impl Share {
    /// `None`: the agent does not mount pools of this kind.
    pub fn of(spec: &PoolSpec) -> Option<Self> {
        match spec.kind {
            PoolKind::Smb => SmbShare::of(spec).map(Self::Smb),
            PoolKind::Cephfs => CephShare::of(spec).map(Self::Cephfs),
            _ => spec.nfs_share().map(Self::Nfs),
        }
    }

    /// The cluster secret that a mount needs.
    pub fn secret(&self) -> Option<&Name> {
        match self {
            Self::Nfs(_) => None,
            Self::Smb(share) => Some(&share.secret),
            Self::Cephfs(share) => share.secret.as_ref(),
        }
    }

    /// Whether a mount of `other` serves for this one. Credentials and monitors may change while VMs
    /// use a pool, so they count only for the next mount.
    pub(super) fn is_served_by(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Smb(a), Self::Smb(b)) => a.to_string() == b.to_string(),
            (Self::Cephfs(a), Self::Cephfs(b)) => {
                (&a.fs_name, &a.subdir) == (&b.fs_name, &b.subdir)
            }
            _ => self == other,
        }
    }

    /// Refuses a value that cannot be this share's secret. Does no I/O.
    pub(super) fn check_secret(&self, secret: &[u8]) -> Result<(), String> {
        match self {
            Self::Nfs(_) => Ok(()),
            Self::Smb(share) => share.password(secret).map(drop),
            Self::Cephfs(share) => share.key(secret).map(drop),
        }
    }

    /// Mounts it, creating the mount point. `secret` is empty if the share names none. An error is a
    /// sentence for the operator.
    pub(super) fn mount(&self, secret: &[u8], path: &Path) -> Result<(), String> {
        let mounted = match self {
            Self::Nfs(share) => return nfs::mount(share, path),
            Self::Smb(share) => prepare_mount_point(path).and_then(|()| share.mount(secret, path)),
            Self::Cephfs(share) => {
                prepare_mount_point(path).and_then(|()| share.mount(secret, path))
            }
        };
        mounted.map_err(|cause| format!("cannot mount {self}: {cause}"))
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nfs(share) => fmt::Display::fmt(share, f),
            Self::Smb(share) => fmt::Display::fmt(share, f),
            Self::Cephfs(share) => fmt::Display::fmt(share, f),
        }
    }
}

/// A mount must hide nothing: the path may be a typing error for a system directory.
pub(super) fn prepare_mount_point(path: &Path) -> Result<(), String> {
    let shown = path.display();
    if path.is_symlink() {
        return Err(format!("the mount point {shown} is a symbolic link: give a directory"));
    }
    match fs::create_dir_all(path).and_then(|()| fs::read_dir(path)).map(|mut all| all.next()) {
        Ok(None) => Ok(()),
        Ok(Some(_)) => {
            Err(format!("the mount point {shown} is not empty: empty it or choose another path"))
        }
        Err(error) => Err(format!("cannot create the mount point {shown}: {error}")),
    }
}

/// Calls mount(2) without a helper program, so that a secret in `options` reaches only the kernel.
pub(super) fn mount_directly(
    fs_type: &str,
    source: &str,
    path: &Path,
    options: &str,
) -> Result<(), Errno> {
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    nix::mount::mount(Some(source), path, Some(fs_type), flags, Some(options))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::mounted) const SMB: &str =
        "kind = 'smb'\nserver = 'nas'\nshare = 'VM disks, old'\nuser = 'ann'\nsecret = 'nas'\n";
    pub(in crate::mounted) const CEPHFS: &str = "kind = 'cephfs'\nmonitors = ['192.0.2.1']\n";

    pub(in crate::mounted) fn share(keys: &str) -> Share {
        Share::of(&toml::from_str(&format!("path = '/a'\n{keys}")).unwrap()).unwrap()
    }

    #[test]
    fn stored_shares_keep_their_kind_and_nfs_keeps_its_released_form() {
        let nfs = share("kind = 'nfs'\nserver = 'nas'\nexport = '/vms'");
        let released = r#"{"server":"nas","export":"/vms","version":"4.2"}"#;
        assert_eq!(serde_json::to_string(&nfs).unwrap(), released);
        for share in [nfs, share(SMB), share(CEPHFS)] {
            let text = serde_json::to_string(&share).unwrap();
            assert_eq!(serde_json::from_str::<Share>(&text).unwrap(), share);
        }
    }

    #[test]
    fn only_another_directory_needs_a_new_mount() {
        for (keys, changed) in
            [(SMB, SMB.replace("ann", "bob")), (CEPHFS, CEPHFS.replace("2.1", "2.2"))]
        {
            assert!(share(&changed).is_served_by(&share(keys)), "{changed}");
            assert!(!share(&format!("{keys}subdir = '/b'")).is_served_by(&share(keys)), "{keys}");
        }
    }
}
