//! Runs the programs `rbd` and `ceph` for one pool. They read nothing in /etc/ceph, and get the key on
//! their standard input.

use std::time::Duration;

use proto_internal::Reason;
use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

use super::Result;
use super::monitors::{self, Monitors};
use crate::StorageError;
use crate::block::{Context, Finished, Program};

/// Ten years. Ceph's default of an hour would let a node that was cut off for longer write again.
pub(super) const BLOCKLIST_S: u64 = 10 * 365 * 86_400;
const LIMIT: Duration = Duration::from_secs(60);
/// For work on all of an image's objects. Each request to Ceph has its own limit.
const SLOW_LIMIT: Duration = Duration::from_secs(24 * 3600);
const OPTIONS: [&str; 6] = [
    "--conf=/dev/null",
    "--keyring=/dev/null",
    "--ms-client-mode=secure crc",
    "--client-mount-timeout=10",
    "--rados-mon-op-timeout=30",
    "--rados-osd-op-timeout=30",
];

pub(super) fn ceph_pool(context: &Context) -> &str {
    context.spec.ceph_pool.as_deref().unwrap_or_default()
}

/// What it takes to connect to Ceph. Its methods do not use the store.
pub(super) struct Client {
    pub(super) context: Context,
    pub(super) monitors: Monitors,
    /// Base64. `None`: the cluster has no authentication.
    pub(super) key: Option<Zeroizing<String>>,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "Ceph client of pool {}", self.context.name)
    }
}

impl Client {
    pub(super) fn new(context: &Context) -> Result<Self> {
        let user = context.spec.ceph_user();
        let parse = |secret: Zeroizing<Vec<u8>>| {
            let key = std::str::from_utf8(&secret).ok().and_then(|text| find_key(text, user));
            key.map(|key| Zeroizing::new(key.to_owned())).ok_or_else(|| {
                let message = format!(
                    "the secret of pool `{}` holds no Ceph key of client.{user}: store the output of \
                     `ceph auth get-key client.{user}` in it",
                    context.name
                );
                StorageError::refused(Reason::BadCredentials, message)
            })
        };
        let key = context.secret()?.map(parse).transpose()?;
        Ok(Self { context: context.clone(), monitors: Monitors::resolve(context)?, key })
    }

    pub(super) fn image(&self, name: &str) -> String {
        format!("{}/{name}", ceph_pool(&self.context))
    }

    pub(super) fn snapshot(&self, name: &str, tag: &str) -> String {
        format!("{}@holdfast-{tag}", self.image(name))
    }

    fn execute(&self, program: &str, args: &[&str], limit: Duration) -> Result<Finished> {
        let protocol = if self.monitors.are_legacy() { "v1:" } else { "v2:" };
        let monitors = self.monitors.list(protocol);
        let program = Program::new(program, "ceph-common").limit(limit).args(OPTIONS);
        let program =
            program.args(["--mon-host", &monitors, "--id", self.context.spec.ceph_user()]);
        let program = match &self.key {
            Some(key) => program.args(["--keyfile=/proc/self/fd/0"]).input(key.as_bytes()),
            None => program.args(["--auth-client-required=none"]),
        };
        // A rollback that outlived the agent would still write after the VM is unlocked.
        let program = if limit == SLOW_LIMIT { program.die_with_agent() } else { program };
        program.args(args).output()
    }

    fn run(&self, program: &str, args: &[&str], limit: Duration) -> Result<String> {
        let finished = self.execute(program, args, limit)?;
        self.check(program, args, finished)
    }

    /// Both programs exit with the error number, but `ceph` not after a timeout.
    fn check(&self, program: &str, args: &[&str], finished: Finished) -> Result<String> {
        let Finished { code, stdout, stderr } = finished;
        let said = stderr.lines().rfind(|line| !line.trim().is_empty()).unwrap_or_default();
        let line = format!("`{program} {}`", args.join(" "));
        let (reason, remedy) = match code {
            Some(0) => return Ok(stdout),
            Some(libc::EACCES | libc::EPERM) => return Err(self.denied()),
            // This message quotes the key.
            _ if stderr.contains("failed to decode key") => return Err(self.denied()),
            Some(libc::ETIMEDOUT) => return Err(monitors::unreachable(&self.context)),
            _ if said.contains("timed out") => return Err(monitors::unreachable(&self.context)),
            _ if stderr.contains("error opening pool") => return Err(self.no_pool()),
            Some(libc::ENOSPC | libc::EDQUOT) => (Reason::StorageFull, "see `ceph df`"),
            Some(libc::EBUSY) => (Reason::InUse, "`rbd status` shows who uses the image"),
            Some(libc::ENOTEMPTY) => (Reason::InUse, "`rbd snap ls` shows the snapshots"),
            _ => (Reason::FailedPrecondition, "see `ceph status`"),
        };
        let message = format!("{line} failed for pool `{}` ({said}): {remedy}", self.context.name);
        Err(StorageError::refused(reason, message))
    }

    pub(super) fn denied(&self) -> StorageError {
        let (user, pool) = (self.context.spec.ceph_user(), ceph_pool(&self.context));
        let message = format!(
            "Ceph denies access to client.{user}: check the `user` and the key of pool `{}`, and that \
             the user has the capabilities mon 'profile rbd' and osd 'profile rbd pool={pool}'",
            self.context.name
        );
        StorageError::refused(Reason::BadCredentials, message)
    }

    fn no_pool(&self) -> StorageError {
        let pool = ceph_pool(&self.context);
        let message = format!(
            "Ceph has no pool `{pool}`: correct `ceph_pool`, or run `ceph osd pool create {pool}` and \
             `rbd pool init {pool}`"
        );
        StorageError::refused(Reason::StorageMisconfigured, message)
    }

    pub(super) fn rbd(&self, args: &[&str]) -> Result<String> {
        self.run("rbd", args, LIMIT)
    }

    pub(super) fn rbd_slowly(&self, args: &[&str]) -> Result<()> {
        self.run("rbd", args, SLOW_LIMIT).map(drop)
    }

    /// `None` if the command fails with `errno`.
    pub(super) fn rbd_unless(&self, errno: i32, args: &[&str]) -> Result<Option<String>> {
        self.run_unless(errno, args, LIMIT)
    }

    fn run_unless(&self, errno: i32, args: &[&str], limit: Duration) -> Result<Option<String>> {
        let finished = self.execute("rbd", args, limit)?;
        if finished.code == Some(errno) && !finished.stderr.contains("error opening pool") {
            return Ok(None);
        }
        self.check("rbd", args, finished).map(Some)
    }

    pub(super) fn ceph(&self, args: &[&str]) -> Result<String> {
        self.run("ceph", args, LIMIT)
    }

    pub(super) fn parse<T: DeserializeOwned>(&self, json: &str) -> Result<T> {
        serde_json::from_str(json).map_err(|error| {
            let pool = &self.context.name;
            let message = format!("Ceph's answer for pool `{pool}` cannot be read: {error}");
            StorageError::refused(Reason::Internal, message)
        })
    }

    pub(super) fn image_names(&self) -> Result<Vec<String>> {
        self.parse(&self.rbd(&["ls", "--format=json", ceph_pool(&self.context)])?)
    }

    /// Deletes an image. Ceph keeps the parent of clones in its trash until the last one is deleted.
    /// Idempotent.
    pub(super) fn remove(&self, name: &str) -> Result<()> {
        let (keep_parent, image) = ("--rbd-move-parent-to-trash-on-remove=true", self.image(name));
        let args = ["rm", "--no-progress", keep_parent, image.as_str()];
        self.run_unless(libc::ENOENT, &args, SLOW_LIMIT).map(drop)
    }

    /// Returns when the monitors have committed the entry.
    pub(super) fn blocklist(&self, address: &str, seconds: u64) -> Result<()> {
        self.ceph(&["osd", "blocklist", "add", address, &seconds.to_string()]).map(drop)
    }
}

/// The key in the output of `ceph auth get-key`, or the user's key in a keyring file.
pub(crate) fn find_key<'a>(text: &'a str, user: &str) -> Option<&'a str> {
    let section = format!("[client.{user}]");
    let lines = text.lines().map(str::trim).skip_while(|line| *line != section).skip(1);
    let mut lines = lines.take_while(|line| !line.starts_with('['));
    let listed = lines.find_map(|line| line.strip_prefix("key")?.trim_start().strip_prefix('='));
    let key = listed.unwrap_or(text).trim();
    // A key begins with its type, a 16-bit 1 or 2.
    let is_base64 = key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte));
    let has_type = key.starts_with("AQ") || key.starts_with("Ag");
    (is_base64 && has_type && key.len() >= 40 && key.len().is_multiple_of(4)).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_found_alone_or_in_a_keyring() {
        let [key, other] = ['B', 'C'].map(|it| format!("AQ{}==", it.to_string().repeat(36)));
        let keyring = format!(
            "[client.admin]\n\tkey = {other}\n[client.vm]\n\tkey = {key}\n\tcaps mon = \"profile rbd\"\n"
        );
        assert_eq!(find_key(&format!("{key}\n"), "vm"), Some(key.as_str()));
        assert_eq!(find_key(&keyring, "vm"), Some(key.as_str()));
        assert_eq!(find_key(&keyring, "nobody"), None);
        for text in ["", "password", &key[..36], &format!("{key},ro,")] {
            assert_eq!(find_key(text, "vm"), None, "{text}");
        }
    }
}
