//! The credentials and settings of OCI registries. Each registry is one cluster secret, so a change
//! replaces all of them at once.

use cluster::{SECRET_MAX, SecretError};
use proto::{Name, Reason, v1};
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize as _, Zeroizing};

use super::reference::{Digest, registry_host};
use super::{invalid, require_level};
use crate::access::Caller;
use crate::documents::confined::denied;
use crate::failure::Failure;
use crate::store::Store;

/// How the names of the secrets begin. A hash of the host follows.
const SECRET_PREFIX: &str = "oci-registry-";
const CA_MAX: usize = 64 << 10;

/// Has no `Debug`, because of the password.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Registry {
    pub(super) host: String,
    /// Empty: anonymous.
    pub(super) user: String,
    pub(super) password: String,
    pub(super) insecure: bool,
    /// Empty: only the node's CAs.
    pub(super) ca_pem: String,
    shared: bool,
}

impl Drop for Registry {
    fn drop(&mut self) {
        self.password.zeroize();
    }
}

impl Registry {
    fn describe(&self) -> v1::Registry {
        v1::Registry {
            host: self.host.clone(),
            user: self.user.clone(),
            insecure: self.insecure,
            own_ca: !self.ca_pem.is_empty(),
            shared: self.shared,
        }
    }

    /// The command that adds `flag`. It repeats the stored settings, because `set` replaces them all.
    pub(super) fn command_with(&self, flag: &str) -> String {
        let sets_trust = flag == "--insecure" || flag.starts_with("--ca-file");
        let stored = [
            ("--user USER", !self.user.is_empty()),
            ("--insecure", self.insecure && !sets_trust),
            ("--ca-file FILE", !self.ca_pem.is_empty() && !sets_trust),
            ("--shared", self.shared),
        ];
        let kept = stored.into_iter().filter(|(it, is_set)| *is_set && *it != flag);
        let flags: Vec<&str> = kept.map(|(it, _)| it).chain([flag]).collect();
        format!("`clusterctl container registry set {} {}`", self.host, flags.join(" "))
    }

    fn check(&self) -> Result<(), Failure> {
        let Self { user, password, ca_pem, .. } = self;
        if user.is_empty() != password.is_empty() {
            return Err(invalid("a login needs both a user and a password"));
        }
        if user.len() > 255 || user.contains(|it: char| it == ':' || it.is_control()) {
            return Err(invalid("a user's name has at most 255 bytes, in one line, and no colon"));
        }
        if password.len() > SECRET_MAX {
            return Err(invalid(format!("a password has at most {SECRET_MAX} bytes")));
        }
        let is_pem = ca_pem.contains("-BEGIN CERTIFICATE-") && !ca_pem.contains("PRIVATE KEY");
        if !ca_pem.is_empty() && (!is_pem || ca_pem.len() > CA_MAX) {
            return Err(invalid(
                "the CA file must have at most 64 KiB of PEM certificates, and no key",
            ));
        }
        Ok(())
    }
}

/// A user who sees only granted VMs gets the shared registries, without their users.
pub async fn list(store: &Store, caller: &Caller) -> Result<v1::RegistryList, Failure> {
    let mut registries = Vec::new();
    for name in store.cluster().secret_names(SECRET_PREFIX).await? {
        registries.extend(read(store, &name).await?.map(|registry| registry.describe()));
    }
    if caller.is_limited() {
        registries.retain(|registry| registry.shared);
        registries.iter_mut().for_each(|registry| registry.user.clear());
    }
    registries.sort_by(|one, other| one.host.cmp(&other.host));
    Ok(v1::RegistryList { registries })
}

pub async fn set(
    store: &Store,
    caller: &Caller,
    request: v1::SetRegistryRequest,
) -> Result<v1::Registry, Failure> {
    require_level(store)?;
    let v1::SetRegistryRequest { host, user, password, insecure, ca_pem, shared } = request;
    let registry = Registry { host: parse_host(&host)?, user, password, insecure, ca_pem, shared };
    registry.check()?;
    let json = Zeroizing::new(serde_json::to_vec(&registry).map_err(Failure::internal)?);
    let name = secret_name(&registry.host)?;
    store.cluster().set_secret(&name, &json, &caller.user).await?;
    Ok(registry.describe())
}

pub async fn delete(store: &Store, caller: &Caller, host: &str) -> Result<(), Failure> {
    let host = parse_host(host)?;
    let name = secret_name(&host)?;
    store.cluster().delete_secret(&name, &caller.user).await.map_err(|error| match error {
        SecretError::Unknown(_) => {
            Failure::new(Reason::NotFound, format!("registry `{host}` has no settings"))
                .with_remedy("see `clusterctl container registry list`")
        }
        other => other.into(),
    })
}

/// How the caller pulls from `host`. A user with only grants has the node contact only shared
/// registries.
pub(super) async fn for_pull(
    store: &Store,
    caller: &Caller,
    host: &str,
) -> Result<Registry, Failure> {
    let name = secret_name(host)?;
    let stored = match store.cluster().secret_names(name.as_str()).await?.contains(&name) {
        true => read(store, &name).await?,
        false => None,
    };
    let mut registry = stored.unwrap_or_default();
    host.clone_into(&mut registry.host);
    if caller.scope().is_some() && !registry.shared {
        let cause = format!("a grant allows only shared registries, and `{host}` is not shared");
        // This caller may not learn the registry's settings.
        return Err(denied(cause).with_remedy(format!(
            "ask an administrator for `clusterctl container registry set {host} --shared`, \
             together with any other settings of the registry"
        )));
    }
    Ok(registry)
}

/// `None`: it has just been deleted, or is another secret with such a name.
async fn read(store: &Store, name: &Name) -> Result<Option<Registry>, Failure> {
    match store.cluster().secret(name).await {
        Ok(json) => Ok(serde_json::from_slice(&json).ok()),
        Err(SecretError::Unknown(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// The text is not quoted, because it may have a password in it.
fn parse_host(text: &str) -> Result<String, Failure> {
    let host = text.strip_prefix("https://").unwrap_or(text).trim_end_matches('/');
    registry_host(host).ok_or_else(|| {
        invalid("the registry's name is invalid")
            .with_remedy("write a host with a dot or a port, such as docker.io or registry:5000")
    })
}

fn secret_name(host: &str) -> Result<Name, Failure> {
    let name = format!("{SECRET_PREFIX}{:.32}", Digest::of(host.as_bytes()).hex());
    name.parse::<Name>().map_err(Failure::internal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suggested_command_keeps_the_stored_settings() {
        let mut registry = Registry::default();
        registry.host = "a.test".to_owned();
        let set = |flags: &str| format!("`clusterctl container registry set a.test {flags}`");
        assert_eq!(registry.command_with("--insecure"), set("--insecure"));
        registry.insecure = true;
        assert_eq!(registry.command_with("--user USER"), set("--insecure --user USER"));
        (registry.user, registry.shared) = ("ann".to_owned(), true);
        assert_eq!(registry.command_with("--user USER"), set("--insecure --shared --user USER"));
        assert_eq!(
            registry.command_with("--ca-file FILE"),
            set("--user USER --shared --ca-file FILE")
        );
    }
}
