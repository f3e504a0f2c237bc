//! Runs commands on a host whose key has the fingerprint that the user gave.
//!
//! ssh uses nothing of the node's: no configuration, key, agent or known host. It closes the
//! descriptors that it inherits, so it opens the agent's memory files through /proc.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::process::{Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use proto::Reason;
use proto::v1::HostImportHeader;
use ring::digest::{SHA256, digest};
use subprocess::{Confine as _, NOBODY};

use super::address::Address;
use super::program::{Running, secret_file, whole};
use super::{failed, untrusted};
use crate::failure::Failure;
use crate::images::Progress;

const PACKAGE: &str = "openssh-client";
const ARGUMENTS: &str = "-F none -T -o StrictHostKeyChecking=yes -o HostKeyAlias=source \
    -o GlobalKnownHostsFile=/dev/null -o UpdateHostKeys=no -o IdentityAgent=none \
    -o IdentitiesOnly=yes -o NumberOfPasswordPrompts=1 -o ConnectTimeout=30 \
    -o ServerAliveInterval=15 -o ServerAliveCountMax=8 -o LogLevel=ERROR";
/// How a key in OpenSSH's format begins: `openssh-key-v1` in Base64, and the same followed by the
/// cipher `none`.
const OPENSSH_KEY: &str = "b3BlbnNzaC1rZXktdjEA";
const PLAIN_OPENSSH_KEY: &str = "b3BlbnNzaC1rZXktdjEAAAAABG5vbmU";

pub(super) struct Ssh {
    address: Address,
    known_hosts: File,
    key: Option<File>,
    /// A script that prints `_password`, which is the key's passphrase if there is a key.
    askpass: File,
    _password: File,
}

impl Ssh {
    pub(super) fn connect(
        address: Address,
        header: &HostImportHeader,
        progress: &Progress,
    ) -> Result<Self, Failure> {
        let host_key = host_key(&address, &fingerprint(&header.fingerprint), progress)?;
        let key = header.ssh_key.trim().replace('\r', "");
        check_login(&key, &header.password)?;
        let password = secret_file(&format!("{}\n", header.password))?;
        Ok(Self {
            address,
            known_hosts: secret_file(&format!("source {host_key}\n"))?,
            key: (!key.is_empty()).then(|| secret_file(&format!("{key}\n"))).transpose()?,
            askpass: secret_file(&format!("#!/bin/sh\nexec /bin/cat {}\n", path(&password)))?,
            _password: password,
        })
    }

    /// `script` is for the user's shell. `what` completes "cannot".
    pub(super) fn start<'a>(
        &self,
        script: &str,
        what: &str,
        progress: &'a Progress,
    ) -> Result<Running<'a>, Failure> {
        let Address { user, host, port, .. } = &self.address;
        let mut command = Command::new("ssh");
        command.args(ARGUMENTS.split_whitespace());
        command.arg(format!("-oUserKnownHostsFile={}", path(&self.known_hosts)));
        match &self.key {
            Some(key) => {
                command.args(["-oPreferredAuthentications=publickey", "-i"]).arg(path(key))
            }
            None => command.arg("-oPreferredAuthentications=password,keyboard-interactive"),
        };
        command.arg("-l").arg(user).arg("-p").arg(port.to_string()).arg("--").arg(host).arg(script);
        command.env("SSH_ASKPASS", path(&self.askpass)).env("SSH_ASKPASS_REQUIRE", "force");
        command.stdin(Stdio::null());
        Running::start(command, PACKAGE, format!("cannot {what} on {host}"), progress)
    }

    pub(super) fn output(
        &self,
        script: &str,
        what: &str,
        progress: &Progress,
    ) -> Result<Vec<u8>, Failure> {
        whole(self.start(script, what, progress)?)
    }
}

/// ssh reports a key that it cannot use as a refusal by the host.
fn check_login(key: &str, password: &str) -> Result<(), Failure> {
    let is_encrypted = key.contains("ENCRYPTED")
        || (key.contains(OPENSSH_KEY) && !key.contains(PLAIN_OPENSSH_KEY));
    let (cause, remedy) = if key.is_empty() && password.is_empty() {
        ("the host needs a login", "pass --password-file or --ssh-key-file")
    } else if key.starts_with("PuTTY-User-Key-File") {
        ("the SSH key is in PuTTY's format", "export it as an OpenSSH key with PuTTYgen")
    } else if !key.is_empty() && !key.contains("PRIVATE KEY-----") {
        ("the SSH key is not a private key", "give the file whose name does not end in .pub")
    } else if is_encrypted && password.is_empty() {
        ("the SSH key has a passphrase", "give it as the password, with --password-file")
    } else {
        return Ok(());
    };
    Err(Failure::new(Reason::InvalidArgument, cause).with_remedy(remedy))
}

/// Also takes the whole line of `ssh-keygen -l`, or the fingerprint without `SHA256:`.
fn fingerprint(given: &str) -> String {
    match given.split_whitespace().find(|word| word.starts_with("SHA256:")) {
        Some(word) => word.to_owned(),
        None if given.trim().is_empty() => String::new(),
        None => format!("SHA256:{}", given.trim()),
    }
}

fn path(file: &File) -> String {
    format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd())
}

/// The type and the text of the host's key that has the fingerprint `pinned`.
fn host_key(address: &Address, pinned: &str, progress: &Progress) -> Result<String, Failure> {
    let mut first = None;
    // One type at a time: sshd penalizes every connection that ends without a login.
    for kind in ["ed25519", "ecdsa", "rsa"] {
        let mut command = Command::new("ssh-keyscan");
        command.args(["-T", "10", "-t", kind, "-p"]).arg(address.port.to_string());
        command.arg(&address.host).stdin(Stdio::null()).unprivileged(NOBODY);
        // It fails if the host has no key of this type.
        let output = whole(Running::start(command, PACKAGE, String::new(), progress)?);
        progress.check()?;
        let output = output.unwrap_or_default();
        let Some((key, found)) = String::from_utf8_lossy(&output).lines().find_map(scanned) else {
            continue;
        };
        if found == pinned {
            return Ok(key);
        }
        first = first.or(Some(found));
        if pinned.is_empty() {
            break;
        }
    }
    Err(match first {
        Some(found) => untrusted("SSH key", address, &found, !pinned.is_empty()),
        None => failed(format!("no SSH server answers at {}", address.authority()))
            .with_remedy("check the address, and that the node can reach it"),
    })
}

/// The key in a line of ssh-keyscan, and its fingerprint as `ssh-keygen -l` shows it.
fn scanned(line: &str) -> Option<(String, String)> {
    let mut words = line.split(' ').filter(|_| !line.starts_with('#'));
    let (kind, key) = (words.nth(1)?, words.next()?);
    let sum = digest(&SHA256, &STANDARD.decode(key).ok()?);
    Some((format!("{kind} {key}"), format!("SHA256:{}", STANDARD_NO_PAD.encode(sum))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_ssh_cannot_use_is_refused_with_the_cause() {
        let key = |kind: &str, body: &str| format!("-----BEGIN {kind} PRIVATE KEY-----\n{body}");
        let plain = key("OPENSSH", "b3BlbnNzaC1rZXktdjEAAAAABG5vbmUAAAAEbm9u");
        let locked = key("OPENSSH", "b3BlbnNzaC1rZXktdjEAAAAACmFlczI1Ni1jdHIA");
        let (pem, locked_pem) = (key("RSA", "MIIE"), key("RSA", "Proc-Type: 4,ENCRYPTED"));
        assert!(check_login(&plain, "").is_ok() && check_login(&pem, "").is_ok());
        assert!(check_login(&locked, "word").is_ok() && check_login("", "word").is_ok());
        for (key, cause) in [
            ("", "needs a login"),
            ("ssh-ed25519 AAAA ann", "not a private key"),
            ("PuTTY-User-Key-File-3: ssh-ed25519", "PuTTY"),
            (locked.as_str(), "passphrase"),
            (locked_pem.as_str(), "passphrase"),
        ] {
            assert!(check_login(key, "").unwrap_err().to_string().contains(cause), "{key}");
        }
    }

    #[test]
    fn a_fingerprint_is_read_as_it_is_copied() {
        for given in [" SHA256:a+b\n", "a+b", "256 SHA256:a+b root@pve1 (ED25519)"] {
            assert_eq!(fingerprint(given), "SHA256:a+b", "{given}");
        }
        assert_eq!(fingerprint(" "), "");
    }
}
