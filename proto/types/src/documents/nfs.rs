//! The NFS export behind a pool of kind `nfs`, and the valid names of servers and shares.

use core::net::{Ipv4Addr, Ipv6Addr};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::schema::{Described, Shape};

/// An NFS protocol version. 4.0 is not offered: its clients cannot decline delegations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NfsVersion {
    /// The only version that supports discard.
    #[default]
    #[serde(rename = "4.2")]
    V4_2,
    /// NFS 4.1.
    #[serde(rename = "4.1")]
    V4_1,
    /// NFS 3.
    #[serde(rename = "3")]
    V3,
}

impl NfsVersion {
    /// The version as written in documents and mount options.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::V4_2 => "4.2",
            Self::V4_1 => "4.1",
            Self::V3 => "3",
        }
    }
}

impl Described for NfsVersion {
    const SHAPE: Shape = Shape::Words(&["4.2", "4.1", "3"]);
}

/// What nodes mount for a pool. Displays as the source argument of mount.nfs(8).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NfsShare {
    /// Host name or IP address.
    pub server: String,
    /// Exported directory.
    pub export: String,
    /// Protocol version.
    pub version: NfsVersion,
}

impl fmt::Display for NfsShare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.server.parse::<Ipv6Addr>() {
            Ok(_) => write!(f, "[{}]:{}", self.server, self.export),
            Err(_) => write!(f, "{}:{}", self.server, self.export),
        }
    }
}

/// Accepts nothing that mount.nfs could read as an option, a port or a list of servers.
pub(super) fn is_server(server: &str) -> bool {
    let unbracketed = server.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    if unbracketed.unwrap_or(server).parse::<Ipv6Addr>().is_ok() {
        return true;
    }
    if server.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return server.parse::<Ipv4Addr>().is_ok();
    }
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    server.len() <= 253 && server.strip_suffix('.').unwrap_or(server).split('.').all(is_label)
}

pub(super) fn is_export(export: &str) -> bool {
    export.starts_with('/')
        && !export.starts_with("//")
        && export.len() <= 1024
        && !export.split('/').any(|part| part == "..")
        && !export.chars().any(char::is_control)
}

/// The name of an SMB share. It never becomes part of the mount options, so it may have commas.
pub(super) fn is_share(share: &str) -> bool {
    (1..=80).contains(&share.chars().count())
        && !share.chars().any(|letter| letter.is_control() || "\\/:*?\"<>|".contains(letter))
}

/// SMB takes a backslash for a separator.
pub(super) fn is_subdir(subdir: &str) -> bool {
    is_export(subdir) && !subdir.contains('\\')
}

#[cfg(test)]
mod tests {
    use crate::documents::StorageDocument;
    use crate::documents::parse::parse;

    fn pool(keys: &str) -> Result<StorageDocument, String> {
        parse(&format!("[pools.a]\npath = \"/mnt/a\"\n{keys}")).map_err(|error| error.to_string())
    }

    fn share(server: &str, export: &str) -> Result<String, String> {
        let document = pool(&format!("kind = \"nfs\"\nserver = {server:?}\nexport = {export:?}"))?;
        Ok(document.pools.values().next().unwrap().nfs_share().unwrap().to_string())
    }

    #[test]
    fn nfs_servers_are_host_names_or_addresses() {
        assert_eq!(share("nas-1.example.", "/srv/a b").unwrap(), "nas-1.example.:/srv/a b");
        assert_eq!(share("192.0.2.1", "/").unwrap(), "192.0.2.1:/");
        for server in ["fd00::1", "[fd00::1]"] {
            assert_eq!(share(server, "/srv").unwrap(), "[fd00::1]:/srv");
        }
        let odd = ["", "-osoft", "a,b", "nas:2049", "nas:/srv", "a b", "a..b", "[nas]", "1.2.3"];
        for server in odd.into_iter().chain(["fe80::1%eth0", "[fd00::1]:2049", "nfs://nas"]) {
            assert!(share(server, "/srv").unwrap_err().contains("`server`"), "{server}");
        }
        for export in ["", "srv", "-o", "//srv", "/srv/../etc", "/a\nb"] {
            assert!(share("nas", export).unwrap_err().contains("`export`"), "{export}");
        }
    }

    #[test]
    fn nfs_keys_go_with_the_kind() {
        let refused = |keys: &str| pool(keys).unwrap_err();
        assert!(refused("kind = \"nfs\"\nexport = \"/a\"").contains("needs `server`"));
        assert!(refused("kind = \"nfs\"\nserver = \"nas\"").contains("needs `export`"));
        assert!(refused("kind = \"shared-dir\"\nnfs_version = \"3\"").contains("only for pools"));
        let nested = "kind = \"nfs\"\nserver = \"nas\"\nexport = \"/a\"\n\
                      [pools.b]\nkind = \"local-dir\"\npath = \"/mnt/a/b\"";
        assert!(refused(nested).contains("nested"));
    }

    #[test]
    fn smb_and_cephfs_keys_go_with_the_kind_and_hold_no_mount_options() {
        let smb =
            "kind = 'smb'\nserver = 'nas'\nshare = 'VM disks, é$'\nuser = 'a'\nsecret = 's'\n";
        let cephfs = "kind = 'cephfs'\nmonitors = ['mon']\n";
        pool(&format!("{smb}domain = 'lab.example'\nsubdir = '/a b'")).unwrap();
        pool(&format!("{cephfs}fs_name = 'data'\nsubdir = '/a'")).unwrap();
        for (keys, expected) in [
            (smb.replace("secret = 's'", ""), "needs `secret`"),
            (smb.replace("VM ", "VM/"), "`share` is refused"),
            (smb.replace("'a'", "'a,soft'"), "`user` is refused"),
            (format!("{smb}domain = 'a,soft'"), "`domain` is refused"),
            (format!("{smb}subdir = '/a\\..'"), "`subdir` is refused"),
            (format!("{cephfs}fs_name = 'a,ro'"), "`fs_name` is refused"),
            (format!("{cephfs}share = 'a'"), "only for pools of kind `smb`"),
        ] {
            let error = pool(&keys).unwrap_err();
            assert!(error.contains(expected), "{keys}: {error}");
        }
    }

    #[test]
    fn pools_without_nfs_keys_serialize_without_them() {
        let json = serde_json::to_string(&pool("kind = \"shared-dir\"").unwrap()).unwrap();
        assert_eq!(json, r#"{"pools":{"a":{"kind":"shared-dir","path":"/mnt/a"}}}"#);
    }
}
