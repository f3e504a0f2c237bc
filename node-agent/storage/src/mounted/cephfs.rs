//! Mounts a directory of a Ceph file system with the kernel's client.
//!
//! Ceph keeps a dead client's locks until it evicts that client, and the agent does not evict. So HA
//! VMs may not write to these pools.

use std::fmt;
use std::path::Path;

use nix::errno::Errno;
use proto_types::Name;
use proto_types::documents::PoolSpec;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::share::mount_directly;
use crate::rbd::{Monitors, find_key};

/// docs/how-to/smb-cephfs.md gives the reason for each.
const OPTIONS: &str = "noshare,recover_session=clean,mount_timeout=10";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CephShare {
    monitors: Vec<String>,
    pub(super) fs_name: Option<String>,
    pub(super) subdir: String,
    user: String,
    pub(super) secret: Option<Name>,
}

impl fmt::Display for CephShare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fs_name = self.fs_name.as_deref().unwrap_or("CephFS");
        write!(f, "{fs_name}:{} on {}", self.subdir, self.monitors.join(", "))
    }
}

impl CephShare {
    pub(super) fn of(spec: &PoolSpec) -> Option<Self> {
        Some(Self {
            monitors: spec.monitors.clone()?,
            fs_name: spec.fs_name.clone(),
            subdir: spec.subdir.clone().unwrap_or_else(|| "/".to_owned()),
            user: spec.ceph_user().to_owned(),
            secret: spec.secret.clone(),
        })
    }

    /// `None`: the Ceph cluster has no authentication.
    pub(super) fn key<'a>(&self, secret: &'a [u8]) -> Result<Option<&'a str>, String> {
        let Self { secret: Some(name), user, .. } = self else { return Ok(None) };
        let key = std::str::from_utf8(secret).ok().and_then(|text| find_key(text, user));
        key.map(Some).ok_or_else(|| {
            format!(
                "secret `{name}` holds no Ceph key of client.{user}: store the output of \
                 `ceph auth get-key client.{user}` in it"
            )
        })
    }

    pub(super) fn mount(&self, secret: &[u8], path: &Path) -> Result<(), String> {
        let (source, options) = self.arguments(secret)?;
        mount_directly("ceph", &source, path, &options).map_err(|errno| self.explain(errno))
    }

    /// The source and the options of mount(2).
    fn arguments(&self, secret: &[u8]) -> Result<(String, Zeroizing<String>), String> {
        let (key, monitors) = (self.key(secret)?, Monitors::of(&self.monitors));
        let addresses = monitors.list("");
        if addresses.is_empty() {
            return Err("no monitor resolves to an address: check `monitors` and DNS".to_owned());
        }
        let mode = match (monitors.are_legacy(), key) {
            (true, _) => "",
            (false, Some(_)) => ",ms_mode=prefer-secure",
            (false, None) => ",ms_mode=prefer-crc",
        };
        let fs_name = self.fs_name.as_ref().map(|name| format!(",mds_namespace={name}"));
        let head = format!("{OPTIONS},name={}{}{mode}", self.user, fs_name.unwrap_or_default());
        let (option, key) = key.map_or(("", ""), |key| (",secret=", key));
        let options = Zeroizing::new([head.as_str(), option, key].concat());
        Ok((format!("{addresses}:{}", self.subdir), options))
    }

    fn explain(&self, errno: Errno) -> String {
        let cause = match errno {
            Errno::EACCES | Errno::EPERM => {
                return format!(
                    "Ceph denies access to client.{}: check the user and its key, and allow it `rw` on \
                     the directory with `ceph fs authorize`",
                    self.user
                );
            }
            // The kernel replaces every error with this one until it has a map of the metadata servers.
            Errno::EHOSTUNREACH => {
                return format!(
                    "Ceph denies access to client.{}, has no such file system, or does not answer \
                     (`dmesg` tells which): check the user and its key, `fs_name`, the monitors, and \
                     `ceph fs status`",
                    self.user
                );
            }
            Errno::ENOENT => {
                "Ceph has no such file system or directory: compare `fs_name` with `ceph fs ls`, and create `subdir`"
            }
            Errno::ETIMEDOUT | Errno::EIO => {
                "Ceph does not answer: check the monitors, the metadata servers (`ceph fs status`) and the network"
            }
            Errno::ENODEV => {
                "this node's kernel has no CephFS client: check that the module `ceph` can be loaded"
            }
            _ => return format!("{}: see `dmesg`", errno.desc()),
        };
        cause.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mounted::Share;
    use crate::mounted::share::tests::{CEPHFS, share};

    fn arguments(keys: &str, secret: &str) -> Result<String, String> {
        let Share::Cephfs(share) = share(&format!("{CEPHFS}{keys}")) else { panic!("{keys}") };
        let (source, options) = share.arguments(secret.as_bytes())?;
        Ok(format!("{source} {}", options.strip_prefix(OPTIONS).unwrap()))
    }

    #[test]
    fn only_a_ceph_key_reaches_the_options_of_a_cephfs_mount() {
        assert_eq!(arguments("", "").unwrap(), "192.0.2.1:3300:/ ,name=admin,ms_mode=prefer-crc");
        let keys = "fs_name = 'data'\nsubdir = '/a,b'\nuser = 'vm'\nsecret = 'ceph'";
        let key = format!("AQ{}==", "B".repeat(36));
        assert_eq!(
            arguments(keys, &format!("[client.vm]\n\tkey = {key}\n")).unwrap(),
            format!(
                "192.0.2.1:3300:/a,b ,name=vm,mds_namespace=data,ms_mode=prefer-secure,secret={key}"
            )
        );
        let error = arguments(keys, &format!("{key},ro,")).unwrap_err();
        assert!(error.contains("no Ceph key of client.vm") && !error.contains(&key), "{error}");
    }
}
