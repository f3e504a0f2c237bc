//! Logs in to a pool's iSCSI target through open-iscsi, and finds the LUN's device.
//!
//! `iscsiadm` takes a password only as an argument, where every local user could read it. The agent writes it into
//! open-iscsi's record of the target instead, which only root can read.

use std::fs;
use std::io::{self, Write};
use std::net::Ipv6Addr;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cluster::{Consistency, Txn};
use proto_internal::Reason;
use proto_types::{NodeId, keys};
use zeroize::Zeroizing;

use super::group::Lun;
use super::reservations::node_name;
use super::{Result, misconfigured};
use crate::StorageError;
use crate::block::{Context, Finished, Program, load_module};

const NAME_FILE: &str = "/etc/iscsi/initiatorname.iscsi";
/// The directory depends on how open-iscsi was built.
const RECORD_DIRECTORIES: [&str; 2] = ["/etc/iscsi/nodes", "/var/lib/iscsi/nodes"];
/// The kernel scans a session for LUNs after the login has returned.
const SCAN_LIMIT: Duration = Duration::from_secs(10);

/// A LUN behind an iSCSI portal.
#[derive(Debug)]
pub(super) struct Target<'a> {
    context: &'a Context,
    portal: &'a str,
    name: &'a str,
    lun: u32,
}

impl<'a> Target<'a> {
    /// `None`: the operator connects the pool's LUN.
    pub(super) fn of(context: &'a Context) -> Option<Self> {
        let spec = &context.spec;
        let (portal, name) = (spec.portal.as_deref()?, spec.target.as_deref()?);
        Some(Self { context, portal, name, lun: spec.lun? })
    }

    fn session(&self) -> Option<PathBuf> {
        children(Path::new("/sys/class/iscsi_session")).into_iter().find(|session| {
            let name = fs::read_to_string(session.join("targetname"));
            name.is_ok_and(|name| name.trim().eq_ignore_ascii_case(self.name))
        })
    }

    /// Only reads /sys.
    pub(super) fn device(&self) -> Option<Lun> {
        let targets = children(&self.session()?.join("device"));
        let targets = targets.iter().filter(|path| file_name(path).starts_with("target"));
        let suffix = format!(":{}", self.lun);
        let mut units = targets.flat_map(|target| children(target));
        let unit = units.find(|unit| file_name(unit).ends_with(&suffix))?;
        let disk = children(&unit.join("block")).pop()?;
        Lun::at(&Path::new("/dev").join(file_name(&disk)))
    }

    /// Logs in unless this node has a session, and waits for the LUN's device.
    pub(super) fn connect(&self) -> Result<Lun> {
        // Before the login, which could end the session of a node with the same name.
        self.claim_initiator_name()?;
        match self.session() {
            None => {
                self.log_in()?;
                // iscsid generates the name when it first starts.
                self.claim_initiator_name()?;
            }
            Some(session) if self.device().is_none() => {
                let id = file_name(&session).trim_start_matches("session");
                iscsiadm().args(["--mode", "session", "--sid", id, "--rescan"]).run()?;
            }
            Some(_) => {}
        }
        let begin = Instant::now();
        while begin.elapsed() < SCAN_LIMIT {
            if let Some(lun) = self.device() {
                return Ok(lun);
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Err(misconfigured(format!(
            "iSCSI target `{}` shows this node no disk as LUN {}: check the number, and the LUN's mapping on the target",
            self.name, self.lun
        )))
    }

    /// A target cannot tell nodes with one name apart, so it could not fence one of them. The first keeps the name.
    fn claim_initiator_name(&self) -> Result<()> {
        let text = fs::read_to_string(NAME_FILE).unwrap_or_default();
        let Some(name) = initiator_name(&text) else { return Ok(()) };
        let (context, prefix) = (self.context, format!("{}lvm/initiators/", keys::STATUS));
        let key = format!("{prefix}{}", context.me().0);
        let own = context.get::<String>(&key, Consistency::Stale)?;
        let consistency = if own.is_some_and(|(own, _)| own == name) {
            Consistency::Stale
        } else {
            context.commit(Txn::new().put(key, serde_json::json!(name).to_string()))?;
            Consistency::Linearizable
        };
        let claims = context.list::<String>(&prefix, consistency)?;
        let rivals = claims.iter().filter(|(_, other, _)| *other == name);
        let members = rivals.filter_map(|(id, _, revision)| {
            let node = NodeId(id.parse().ok()?);
            Some((*revision, node, node_name(context, node)?))
        });
        match members.min() {
            Some((_, node, other)) if node != context.me() => Err(misconfigured(format!(
                "this node and {other} have the same iSCSI initiator name `{name}`: write a new name from \
                 `iscsi-iname` into {NAME_FILE} on this node, and restart iscsid"
            ))),
            _ => Ok(()),
        }
    }

    fn node_command(&self) -> Program {
        let (host, port) = split_portal(self.portal);
        let portal =
            if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        iscsiadm().args(["--mode", "node", "--targetname", self.name, "--portal", portal.as_str()])
    }

    /// The files in which open-iscsi describes this target at this portal.
    fn records(&self) -> Vec<PathBuf> {
        let (host, port) = split_portal(self.portal);
        let (plain, with_group) = (format!("{host},{port}"), format!("{host},{port},"));
        let all = RECORD_DIRECTORIES.iter().flat_map(|it| children(&Path::new(it).join(self.name)));
        let ours =
            all.filter(|path| file_name(path) == plain || file_name(path).starts_with(&with_group));
        ours.flat_map(|path| if path.is_dir() { children(&path) } else { vec![path] }).collect()
    }

    /// Leaves open-iscsi's records as they were if the login fails.
    fn log_in(&self) -> Result<()> {
        let settings = self.settings()?;
        let is_new = self.records().is_empty();
        if is_new {
            self.node_command().args(["--op", "new"]).run()?;
        }
        let mut originals = Vec::new();
        for path in self.records() {
            let text = fs::read_to_string(&path).map_err(StorageError::io("reading", &path))?;
            let text = Zeroizing::new(text);
            let changed = with_settings(&text, &settings);
            write_private(&path, &changed).map_err(StorageError::io("writing", &path))?;
            originals.push((path, text));
        }
        let login = load_module("iscsi_tcp")
            .and_then(|()| self.node_command().args(["--login"]).output())
            .and_then(|output| self.explain(&output));
        if login.is_err() {
            for (path, text) in &originals {
                write_private(path, text).map_err(StorageError::io("writing", path))?;
            }
            if is_new {
                drop(self.node_command().args(["--op", "delete"]).output());
            }
        }
        login
    }

    /// Lines for the target's record.
    fn settings(&self) -> Result<Zeroizing<String>> {
        // The agent repeats a failed login itself.
        let mut lines = Zeroizing::new(String::with_capacity(1024));
        lines.push_str("node.session.initial_login_retry_max = 1\n");
        if let (Some(user), Some(secret)) = (&self.context.spec.user, self.context.secret()?) {
            let Some(password) = password(&secret) else {
                let message = format!(
                    "the CHAP password of pool `{}` is not one line of 1 to 255 characters: store another",
                    self.context.name
                );
                return Err(StorageError::refused(Reason::BadCredentials, message));
            };
            lines.push_str("node.session.auth.authmethod = CHAP\n");
            lines.extend(["node.session.auth.username = ", user.as_str(), "\n"]);
            lines.extend(["node.session.auth.password = ", password, "\n"]);
        }
        Ok(lines)
    }

    /// The exit statuses are those of iscsiadm(8).
    fn explain(&self, login: &Finished) -> Result<()> {
        let Self { portal, name, .. } = self;
        match login.code {
            // 15: the session exists.
            Some(0 | 15) => Ok(()),
            Some(24) => {
                let given = match &self.context.spec.user {
                    Some(user) => format!("the password of CHAP user `{user}`"),
                    None => "a login without CHAP".to_owned(),
                };
                let message = format!(
                    "iSCSI target `{name}` at {portal} rejected {given}: check the pool's user and password, and \
                     that the target admits the initiator name in {NAME_FILE}"
                );
                Err(StorageError::refused(Reason::BadCredentials, message))
            }
            Some(19) => Err(misconfigured(format!(
                "the iSCSI portal {portal} offers this node no target `{name}`: check the name, and the target's \
                 list of allowed initiators"
            ))),
            Some(4 | 8) => Err(self.context.unavailable(format!(
                "the iSCSI portal {portal} does not answer: check that it is up and that no firewall blocks it"
            ))),
            _ => Err(self.context.unavailable(format!(
                "the login to iSCSI target `{name}` at {portal} failed ({}): see `journalctl -u iscsid`",
                login.stderr.lines().collect::<Vec<_>>().join("; ")
            ))),
        }
    }
}

fn iscsiadm() -> Program {
    Program::new("iscsiadm", "open-iscsi")
}

fn children(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// The host without brackets, and the port.
fn split_portal(portal: &str) -> (&str, &str) {
    let has_port = portal.parse::<Ipv6Addr>().is_err() && !portal.ends_with(']');
    let (host, port) = portal.rsplit_once(':').filter(|_| has_port).unwrap_or((portal, "3260"));
    (host.trim_matches(['[', ']']), port)
}

/// iSCSI names are case-insensitive.
fn initiator_name(file: &str) -> Option<String> {
    let name =
        file.lines().filter_map(|line| line.trim().strip_prefix("InitiatorName=")).next_back();
    name.map(str::to_ascii_lowercase)
}

fn password(secret: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(secret).ok()?.trim();
    ((1..=255).contains(&text.len()) && !text.contains(char::is_control)).then_some(text)
}

/// A record in which `settings` replace the lines with the same keys.
fn with_settings(record: &str, settings: &str) -> Zeroizing<String> {
    fn key(line: &str) -> Option<&str> {
        line.split_once('=').map(|(key, _)| key.trim())
    }
    let mut changed = Zeroizing::new(String::with_capacity(record.len() + settings.len() + 1));
    for line in record.lines().filter(|line| settings.lines().all(|new| key(new) != key(line))) {
        changed.extend([line, "\n"]);
    }
    changed.push_str(settings);
    changed
}

fn write_private(path: &Path, text: &str) -> io::Result<()> {
    let mut file =
        fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.set_permissions(fs::Permissions::from_mode(0o600))?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_portal_has_a_default_port() {
        assert_eq!(split_portal("san"), ("san", "3260"));
        assert_eq!(split_portal("10.0.0.1:860"), ("10.0.0.1", "860"));
        assert_eq!(split_portal("fd00::1"), ("fd00::1", "3260"));
        assert_eq!(split_portal("[fd00::1]"), ("fd00::1", "3260"));
        assert_eq!(split_portal("[fd00::1]:860"), ("fd00::1", "860"));
    }

    #[test]
    fn settings_replace_only_their_own_keys() {
        let record = "# BEGIN RECORD 2.1.8\nnode.session.auth.password = old\n\
                      node.session.auth.password_in = back\n# END RECORD\n";
        assert_eq!(
            *with_settings(record, "node.session.auth.password = a=b\n"),
            "# BEGIN RECORD 2.1.8\nnode.session.auth.password_in = back\n# END RECORD\n\
             node.session.auth.password = a=b\n"
        );
    }

    #[test]
    fn a_password_cannot_add_a_line_to_the_record() {
        assert_eq!(password(b"two words\n"), Some("two words"));
        assert_eq!(password(b"x\nnode.startup = automatic"), None);
        assert_eq!(password(b"\n"), None);
    }

    #[test]
    fn the_initiator_name_is_read_once_it_is_generated() {
        let file = "## InitiatorName=no\nInitiatorName=iqn.1993-08.org.debian:01:D32a\n";
        assert_eq!(initiator_name(file).unwrap(), "iqn.1993-08.org.debian:01:d32a");
        assert_eq!(initiator_name("GenerateName=yes\n"), None);
    }
}
