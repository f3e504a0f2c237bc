//! Mounts an SMB share with the kernel's cifs client.
//!
//! The client reopens files after a reconnect and ignores a failure to get their locks back, and
//! nothing can lock a node out. So HA VMs may not write to these pools. `directory/smb.rs` has what
//! else differs from other directories.

use std::fmt;
use std::net::{IpAddr, ToSocketAddrs};
use std::path::Path;

use nix::errno::Errno;
use proto_types::documents::PoolSpec;
use proto_types::{Name, unbracketed};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::share::mount_directly;

/// docs/how-to/smb-cephfs.md gives the reason for each.
const OPTIONS: &str = "vers=3,hard,cache=none,nolease,nohandlecache,actimeo=0,serverino,nodfs,\
                       nosharesock,iocharset=utf8,dir_mode=0700,file_mode=0666";
const PORT: u16 = 445;
/// The kernel's limit.
const PASSWORD_MAX: usize = 512;

/// Displays as the source argument of mount(2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SmbShare {
    server: String,
    share: String,
    subdir: String,
    user: String,
    domain: Option<String>,
    pub(super) secret: Name,
}

impl fmt::Display for SmbShare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "//{}/{}{}", self.server, self.share, self.subdir.trim_end_matches('/'))
    }
}

impl SmbShare {
    pub(super) fn of(spec: &PoolSpec) -> Option<Self> {
        Some(Self {
            server: unbracketed(spec.server.as_deref()?).to_owned(),
            share: spec.share.clone()?,
            subdir: spec.subdir.clone().unwrap_or_default(),
            user: spec.user.clone()?,
            domain: spec.domain.clone(),
            secret: spec.secret.clone()?,
        })
    }

    /// The secret without its line ending.
    pub(super) fn password<'a>(&self, secret: &'a [u8]) -> Result<&'a str, String> {
        let line = std::str::from_utf8(secret).ok().map(|it| it.trim_end_matches(['\r', '\n']));
        let is_password = |text: &&str| {
            (1..=PASSWORD_MAX).contains(&text.len()) && !text.contains(['\0', '\r', '\n'])
        };
        line.filter(is_password).ok_or_else(|| {
            format!(
                "secret `{}` holds no SMB password: store one line of UTF-8 text in it, of at most \
                 {PASSWORD_MAX} bytes",
                self.secret
            )
        })
    }

    /// Tries each of the server's addresses until one answers.
    pub(super) fn mount(&self, secret: &[u8], path: &Path) -> Result<(), String> {
        let (password, source) = (self.password(secret)?, self.to_string());
        let mut cause =
            "the server's name cannot be resolved: check the name and this node's DNS settings"
                .to_owned();
        for address in (self.server.as_str(), PORT).to_socket_addrs().into_iter().flatten() {
            match mount_directly("cifs", &source, path, &self.options(address.ip(), password)) {
                Ok(()) => return Ok(()),
                Err(errno) if is_unreachable(errno) => cause = self.explain(errno),
                Err(errno) => return Err(self.explain(errno)),
            }
        }
        Err(cause)
    }

    /// The kernel reads two commas as one in a value. The password comes last, so it may end in one.
    fn options(&self, address: IpAddr, password: &str) -> Zeroizing<String> {
        let domain = self.domain.as_ref().map(|it| format!(",domain={it}")).unwrap_or_default();
        let head = format!("{OPTIONS},ip={address},username={}{domain},password=", self.user);
        // Growing would leave copies of the password behind.
        let mut options = Zeroizing::new(String::with_capacity(head.len() + 2 * password.len()));
        options.push_str(&head);
        for letter in password.chars() {
            options.extend(std::iter::repeat_n(letter, if letter == ',' { 2 } else { 1 }));
        }
        options
    }

    fn explain(&self, errno: Errno) -> String {
        let Self { user, secret, .. } = self;
        let cause = match errno {
            Errno::EACCES | Errno::EKEYEXPIRED | Errno::EKEYREVOKED => {
                return format!(
                    "the server denies access to `{user}`: check the user, its domain, the password in \
                     secret `{secret}` and the share's permissions"
                );
            }
            Errno::ENOENT | Errno::ENXIO => {
                "the server has no such share or directory: check `share`, and create `subdir` on the server"
            }
            Errno::EREMOTE => "it is a DFS link: name the server and the share that it leads to",
            Errno::EOPNOTSUPP => "the server does not offer SMB 3: enable it there",
            Errno::ENODEV => {
                "this node's kernel has no SMB client: check that the module `cifs` can be loaded"
            }
            Errno::EPERM => "mounting is not permitted: the agent must run as root",
            _ if is_unreachable(errno) => {
                "the server does not answer: check that it is up, offers SMB 3, and that no firewall blocks port 445"
            }
            _ => return format!("{}: see `dmesg`", errno.desc()),
        };
        cause.to_owned()
    }
}

fn is_unreachable(errno: Errno) -> bool {
    matches!(
        errno,
        Errno::ECONNREFUSED
            | Errno::EHOSTDOWN
            | Errno::EHOSTUNREACH
            | Errno::ENETUNREACH
            | Errno::EINPROGRESS
            | Errno::ETIMEDOUT
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mounted::share::tests::{SMB, share};
    use crate::mounted::{Share, check_options};

    fn smb(keys: &str) -> SmbShare {
        let Share::Smb(share) = share(&format!("{SMB}{keys}")) else { panic!("{keys}") };
        share
    }

    #[test]
    fn smb_share_names_and_passwords_cannot_become_options() {
        let share = smb("domain = 'LAB'\nsubdir = '/a b/'");
        assert_eq!(share.to_string(), "//nas/VM disks, old/a b");
        let password = share.password(b",soft, x=%\\,\r\n").unwrap();
        let options = share.options([192, 0, 2, 1].into(), password);
        assert_eq!(
            options.strip_prefix(OPTIONS),
            Some(",ip=192.0.2.1,username=ann,domain=LAB,password=,,soft,, x=%\\,,")
        );
        check_options(&["cifs"], Path::new("/a"), "cifs", OPTIONS).unwrap();
    }

    #[test]
    fn an_unusable_smb_password_is_refused_and_not_quoted() {
        let long = "hunter".repeat(100);
        let secrets: [&[u8]; 5] =
            [b"\n", b"hunter\0", b"hunter\n2", b"hunter\xff", long.as_bytes()];
        for secret in secrets {
            let error = smb("").password(secret).unwrap_err();
            assert!(error.contains("secret `nas`") && !error.contains("hunter"), "{error}");
        }
    }
}
