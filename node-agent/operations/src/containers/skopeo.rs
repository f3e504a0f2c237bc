//! Runs skopeo without privileges. Everything here blocks.
//!
//! It reads the credentials and the CA from files in memory, so they reach neither its arguments
//! nor a disk. It dies with the thread that started it.

use std::fs::{File, Permissions};
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use nix::unistd::geteuid;
use proto::Reason;
use subprocess::{Child, Confine as _, find_in_path, is_unprintable, memory_file, wait_readable};
use zeroize::Zeroizing;

use super::reference::Reference;
use super::registries::Registry;
use crate::failure::Failure;
use crate::images::{Progress, io_failure};

/// Debian reserves this ID and gives it to no account. Nothing else runs under it.
pub(super) const USER: u32 = 65_530;
/// The largest manifest or configuration.
pub(super) const DOCUMENT_MAX: u64 = 4 << 20;
/// skopeo is stopped if it has received nothing for so long.
const STALL_LIMIT: Duration = Duration::from_secs(120);
const TICK: Duration = Duration::from_millis(200);
/// How much of the end of its messages is kept.
const MESSAGES_MAX: usize = 64 << 10;

/// Gets skopeo's output, and returns how many bytes it has received. An error stops skopeo.
pub(super) type Measure<'a> = &'a mut dyn FnMut(&File) -> Result<u64, Failure>;

/// Pulls one image.
pub(super) struct Skopeo {
    program: PathBuf,
    registry: Registry,
    /// As the user named it.
    image: Reference,
}

impl Skopeo {
    pub(super) fn new(registry: Registry, image: Reference) -> Result<Self, Failure> {
        let program = find_in_path("skopeo").ok_or_else(|| {
            Failure::new(Reason::PackageMissing, "this node cannot pull images: skopeo is missing")
                .with_remedy_after("; ", "install the Debian packages skopeo and ca-certificates")
        })?;
        Ok(Self { program, registry, image })
    }

    /// A manifest, or with `config` its configuration, as the registry sends it. skopeo does not
    /// compare a manifest with its digest.
    pub(super) fn inspect(
        &self,
        reference: &Reference,
        config: bool,
        progress: &Progress,
    ) -> Result<Vec<u8>, Failure> {
        let source = reference.for_skopeo();
        let mut arguments = vec!["--raw"];
        arguments.extend(config.then_some("--config"));
        arguments.extend(self.registry.insecure.then_some("--tls-verify=false"));
        arguments.push(&source);
        let mut measure = |output: &File| -> Result<u64, Failure> {
            progress.report("resolving", &self.image.to_string(), 0, None)?;
            match output.metadata().map_err(io_failure)?.len() {
                bytes @ ..=DOCUMENT_MAX => Ok(bytes),
                _ => Err(self.failed("its manifest or configuration exceeds 4 MiB")),
            }
        };
        let output = self.run("inspect", &arguments, &mut measure)?;
        let mut content = vec![0; usize::try_from(measure(&output)?).map_err(Failure::internal)?];
        output.read_exact_at(&mut content, 0).map_err(io_failure)?;
        Ok(content)
    }

    /// Downloads the blobs as they are, each into a file that is named by its digest.
    pub(super) fn copy(
        &self,
        reference: &Reference,
        directory: &Path,
        measure: Measure<'_>,
    ) -> Result<(), Failure> {
        let (source, target) = (reference.for_skopeo(), format!("dir:{}", directory.display()));
        let mut arguments =
            vec!["--quiet", "--preserve-digests", "--remove-signatures", "--retry-times=2"];
        arguments.extend(self.registry.insecure.then_some("--src-tls-verify=false"));
        arguments.extend([source.as_str(), target.as_str()]);
        self.run("copy", &arguments, measure).map(drop)
    }

    /// Returns the output.
    fn run(&self, verb: &str, arguments: &[&str], measure: Measure<'_>) -> Result<File, Failure> {
        let broken = |error: io::Error| self.failed(&format!("cannot run skopeo: {error}"));
        let output = memory_file(&[]).map_err(broken)?;
        let mut child = self.spawn(verb, arguments, &output).map_err(broken)?;
        let mut stderr = child.stderr.take().ok_or_else(|| Failure::internal("no pipe"))?;
        let (mut messages, mut buffer) = (Vec::new(), [0; 4096]);
        let mut last = (0, Instant::now());
        loop {
            if wait_readable(&stderr, TICK).map_err(broken)? {
                match stderr.read(&mut buffer).map_err(broken)? {
                    0 => break,
                    count => messages.extend_from_slice(&buffer[..count]),
                }
                messages.drain(..messages.len().saturating_sub(MESSAGES_MAX));
            }
            let bytes = measure(&output)?;
            if bytes != last.0 {
                last = (bytes, Instant::now());
            } else if last.1.elapsed() > STALL_LIMIT {
                let why = format!("the registry has sent nothing for {} s", STALL_LIMIT.as_secs());
                return Err(self.failed(&why).with_remedy_after("; ", "try again later"));
            }
        }
        let status = child.wait().map_err(broken)?;
        if status.success() {
            return Ok(output);
        }
        let login = self.login();
        let secrets = [login.as_str(), self.registry.password.as_str()];
        let message = last_message(&String::from_utf8_lossy(&messages), secrets);
        Err(self.explain(&message.unwrap_or_else(|| format!("skopeo ended with {status}"))))
    }

    fn spawn(&self, verb: &str, arguments: &[&str], output: &File) -> io::Result<Child> {
        let Registry { host, user, ca_pem, .. } = &self.registry;
        // Neither a host nor base64 needs escapes.
        let auths = Zeroizing::new(match user.is_empty() {
            true => r#"{"auths":{}}"#.to_owned(),
            false => format!(r#"{{"auths":{{"{host}":{{"auth":"{}"}}}}}}"#, self.login().as_str()),
        });
        let (auths, ca) = (private_file(&auths)?, private_file(ca_pem)?);
        let path = |file: &File| format!("/proc/self/fd/{}", file.as_raw_fd());
        let mut command = Command::new(&self.program);
        command.args([verb, "--authfile"]).arg(path(&auths)).args(arguments);
        let inherited = std::env::vars_os().filter(|(name, _)| {
            let name = name.to_string_lossy().to_ascii_uppercase();
            name == "PATH" || name.ends_with("_PROXY") || name.starts_with("SSL_CERT_")
        });
        command.env_clear().envs(inherited).env("HOME", "/nonexistent");
        if !ca_pem.is_empty() {
            // Go still reads /etc/ssl/certs, for the servers that the registry redirects to.
            command.env("SSL_CERT_FILE", path(&ca));
        }
        command.unprivileged(USER).die_with_thread();
        command.inherit(auths.as_raw_fd()).inherit(ca.as_raw_fd());
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(Stdio::piped());
        let child = Child::spawn(command)?;
        child.set_oom_score_adj(1000);
        Ok(child)
    }

    /// As in HTTP's basic authentication. Empty: anonymous.
    fn login(&self) -> Zeroizing<String> {
        let Registry { user, password, .. } = &self.registry;
        let login = Zeroizing::new(format!("{user}:{password}"));
        Zeroizing::new(if user.is_empty() {
            String::new()
        } else {
            STANDARD.encode(login.as_bytes())
        })
    }

    pub(super) fn failed(&self, why: &str) -> Failure {
        Failure::new(Reason::DownloadFailed, format!("cannot pull {}: {why}", self.image))
    }

    /// skopeo tells its errors apart only by their text.
    fn explain(&self, message: &str) -> Failure {
        let text = message.replace(&format!("/{}", self.image.path), "").to_ascii_lowercase();
        let has = |words: &[&str]| words.iter().any(|word| text.contains(word));
        let set = |flag: &str| self.registry.command_with(flag);
        let (reason, remedy) = if has(&["x509:"]) {
            (Reason::DownloadFailed, format!("if it has its own CA, run {}", set("--ca-file FILE")))
        } else if has(&["http response to https", "not look like a tls handshake"]) {
            (Reason::DownloadFailed, format!("to use it without TLS, run {}", set("--insecure")))
        } else if has(&["toomanyrequests", "too many requests"]) {
            (
                Reason::DownloadFailed,
                format!("try again later, or log in with {}", set("--user USER")),
            )
        } else if has(&["unauthorized", "denied:", "is denied", "invalid username", "forbidden"]) {
            // Docker Hub gives this answer also for a name that does not exist.
            (
                Reason::BadCredentials,
                format!("check the name, or log in with {}", set("--user USER")),
            )
        } else if has(&["manifest unknown", "name unknown", "not found", "statuscode: 404"]) {
            (Reason::ImageNotFound, "check the image's name, tag and digest".to_owned())
        } else if has(&["did not match", "does not match", "size mismatch"]) {
            (Reason::DownloadFailed, "the registry's copy is damaged: push it again".to_owned())
        } else if has(&["no space left"]) {
            (Reason::StorageFull, "free some space in the node's /var/tmp".to_owned())
        } else {
            (Reason::DownloadFailed, "check that the node can reach the registry".to_owned())
        };
        Failure::new(reason, self.failed(message).cause()).with_remedy_after("; ", remedy)
    }
}

/// A file in memory that only skopeo's user can open.
fn private_file(content: &str) -> io::Result<File> {
    let file = memory_file(content.as_bytes())?;
    file.set_permissions(Permissions::from_mode(0o600))?;
    if geteuid().is_root() {
        fchown(&file, Some(USER), None)?;
    }
    Ok(file)
}

/// The text of the last line, which is `time="…" level=fatal msg="TEXT"`. A registry may have repeated
/// the `secrets` in its answer.
fn last_message(messages: &str, secrets: [&str; 2]) -> Option<String> {
    let line = messages.lines().map(str::trim).rfind(|line| !line.is_empty())?;
    let quoted = line.split_once(" msg=\"").and_then(|(_, text)| text.strip_suffix('"'));
    let quoted = quoted.unwrap_or(line);
    let mut text = serde_json::from_str::<String>(&format!("\"{quoted}\""))
        .unwrap_or_else(|_| quoted.replace("\\\"", "\"").replace("\\\\", "\\"));
    for secret in secrets.into_iter().filter(|secret| !secret.is_empty()) {
        text = text.replace(secret, "***");
    }
    // skopeo blames the name for whatever goes wrong when it first reaches the registry.
    let cause = text.strip_prefix("Error parsing image name").and_then(|it| it.split_once("\": "));
    let words: Vec<&str> = cause.map_or(text.as_str(), |(_, it)| it).split_whitespace().collect();
    Some(words.join(" ").chars().filter(|it| !is_unprintable(*it)).take(500).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_loses_its_frame_and_the_password() {
        let messages = r#"time="2026-01-01T00:00:00Z" level=warning msg="Failed, retrying in 1s"
time="2026-01-01T00:00:01Z" level=fatal msg="Error parsing image name \"docker://a.test/app:1\": reading manifest 1 in a.test/app: errors:\ndenied: not YW5u with se\"cret\n"
"#;
        let secrets = ["YW5u", "se\"cret"];
        assert_eq!(
            last_message(messages, secrets).unwrap(),
            "reading manifest 1 in a.test/app: errors: denied: not *** with ***"
        );
        assert_eq!(last_message("\n", secrets), None);
    }

    #[test]
    fn each_known_error_gets_its_remedy() {
        let image = Reference::parse("a.test/unauthorized").unwrap();
        let skopeo = Skopeo { program: PathBuf::new(), registry: Registry::default(), image };
        for (message, reason, remedy) in [
            ("x509: certificate signed by unknown authority", Reason::DownloadFailed, "--ca-file"),
            (
                "http: server gave HTTP response to HTTPS client",
                Reason::DownloadFailed,
                "--insecure",
            ),
            ("unauthorized: authentication required", Reason::BadCredentials, "--user"),
            ("requested access to the resource is denied", Reason::BadCredentials, "--user"),
            (
                "reading manifest 1 in a.test/unauthorized: manifest unknown",
                Reason::ImageNotFound,
                "tag",
            ),
            ("writing blob: Digest did not match", Reason::DownloadFailed, "damaged"),
            ("connect: connection refused", Reason::DownloadFailed, "reach"),
        ] {
            let failure = skopeo.explain(message);
            assert_eq!(failure.reason(), reason, "{message}");
            assert!(failure.remedy().unwrap().contains(remedy), "{failure}");
        }
    }
}
