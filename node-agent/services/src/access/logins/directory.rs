//! The users, groups and private records as this node has applied them, and the rights that follow.

use std::collections::{BTreeMap, HashMap};

use cluster::{Cluster, Consistency, KeyValue, StoreError};
use proto::documents::parse::{Document, parse};
use proto::documents::{DocumentPath, GrantSpec, GroupDocument, QuotaSpec, Role, UserDocument};
use proto::record::CertificateRecord;
use proto::{Name, Revision, keys};

use super::{Account, UserId};

/// A record for each session that was logged out: the time after which it can be deleted.
pub(super) const ENDED: &str = "priv/logins/ended/";
const ACCOUNTS: &str = "priv/logins/accounts/";

/// What a credential may do now.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rights {
    /// On the whole cluster.
    pub role: Option<Role>,
    /// Each has the role `viewer` or `operator`.
    pub grants: Vec<GrantSpec>,
    pub quota: QuotaSpec,
    pub groups: Vec<Name>,
}

impl Rights {
    pub(super) fn capped(mut self, cap: Role) -> Self {
        self.role = self.role.map(|role| role.min(cap));
        for grant in &mut self.grants {
            grant.role = grant.role.min(cap);
        }
        self
    }
}

/// A stored document, or why it is invalid.
pub struct Stored<T> {
    pub document: Result<T, String>,
    pub revision: Revision,
}

impl<T: Document> Stored<T> {
    fn of(kv: &KeyValue) -> Self {
        let document = parse(&String::from_utf8_lossy(&kv.value));
        let document = document.map_err(|error| format!("{} is invalid: {error}", kv.key));
        Self { document, revision: kv.mod_revision }
    }
}

/// Everything that authentication reads.
#[derive(Default)]
pub struct Directory {
    /// The revision of [`keys::LOGINS_CHANGED`] before the rest was read. `None`: nothing was read.
    pub(super) version: Option<Revision>,
    /// Whether a quorum has confirmed, since the agent started, that this node is up to date.
    pub(super) confirmed: bool,
    pub users: BTreeMap<Name, Stored<UserDocument>>,
    pub groups: BTreeMap<Name, Stored<GroupDocument>>,
    /// `None`: the record is unreadable, which locks its user out.
    pub accounts: HashMap<UserId, Option<Account>>,
    /// The user and the name of each token, by its hash.
    pub(super) tokens: HashMap<String, (UserId, String)>,
    pub(super) epochs: HashMap<String, u64>,
    pub(super) ended: HashMap<String, u64>,
    pub(super) certificates: HashMap<String, CertificateRecord>,
}

impl Directory {
    pub(super) async fn version(cluster: &Cluster) -> Result<Revision, StoreError> {
        let (marker, _) = cluster.get(keys::LOGINS_CHANGED, Consistency::Stale).await?;
        Ok(marker.map(|kv| kv.mod_revision).unwrap_or_default())
    }

    pub(super) async fn read(cluster: &Cluster, confirmed: bool) -> Result<Self, StoreError> {
        let version = Some(Self::version(cluster).await?);
        let mut read = Self { version, confirmed, ..Self::default() };
        // Documents come first, so that a user who was created again never has the old secrets.
        for kv in cluster.range(keys::ACCESS, "", 0, Consistency::Stale).await?.kvs {
            match DocumentPath::of(&kv.key) {
                Some(DocumentPath::User(name)) => drop(read.users.insert(name, Stored::of(&kv))),
                Some(DocumentPath::Group(name)) => drop(read.groups.insert(name, Stored::of(&kv))),
                _ => {}
            }
        }
        for kv in cluster.range(keys::SESSION_EPOCHS, "", 0, Consistency::Stale).await?.kvs {
            read.epochs.insert(kv.key[keys::SESSION_EPOCHS.len()..].to_owned(), kv.mod_revision.0);
        }
        for kv in cluster.login_records(ACCOUNTS, Consistency::Stale).await?.kvs {
            let Ok(user) = UserId::parse(&kv.key[ACCOUNTS.len()..]) else { continue };
            let account = serde_json::from_slice::<Account>(&kv.value).ok();
            for (name, token) in account.iter().flat_map(|account| &account.tokens) {
                read.tokens.insert(token.hash.clone(), (user.clone(), name.clone()));
            }
            read.accounts.insert(user, account);
        }
        for kv in cluster.login_records(ENDED, Consistency::Stale).await?.kvs {
            let until = serde_json::from_slice(&kv.value).unwrap_or(u64::MAX);
            read.ended.insert(kv.key[ENDED.len()..].to_owned(), until);
        }
        for kv in cluster.range(keys::CERTIFICATES, "", 0, Consistency::Stale).await?.kvs {
            if let Ok(record) = serde_json::from_slice(&kv.value) {
                read.certificates.insert(kv.key[keys::CERTIFICATES.len()..].to_owned(), record);
            }
        }
        Ok(read)
    }

    pub fn account(&self, user: &UserId) -> Option<&Account> {
        self.accounts.get(user)?.as_ref()
    }

    /// A user's own rights, joined with those of the groups. An invalid or missing group adds nothing.
    pub fn rights(&self, user: &UserDocument) -> Rights {
        let groups: Vec<&GroupDocument> = user
            .groups
            .iter()
            .filter_map(|name| self.groups.get(name)?.document.as_ref().ok())
            .collect();
        let mut grants: Vec<GrantSpec> = Vec::new();
        for grant in user.grants.iter().chain(groups.iter().flat_map(|group| &group.grants)) {
            let grant = GrantSpec { role: grant.role.min(Role::Operator), ..grant.clone() };
            if !grants.contains(&grant) {
                grants.push(grant);
            }
        }
        let quotas = || groups.iter().map(|group| group.quota);
        let quota = QuotaSpec {
            cpus: user.quota.cpus.or_else(|| quotas().filter_map(|quota| quota.cpus).max()),
            memory: user.quota.memory.or_else(|| quotas().filter_map(|quota| quota.memory).max()),
            disk: user.quota.disk.or_else(|| quotas().filter_map(|quota| quota.disk).max()),
        };
        let role = groups.iter().map(|group| group.role).fold(user.role, Ord::max);
        Rights { role, grants, quota, groups: user.groups.clone() }
    }
}

#[cfg(test)]
mod tests {
    use proto::ByteSize;

    use super::*;

    #[test]
    fn rights_are_joined_and_a_cap_only_lowers_them() {
        let mut directory = Directory::default();
        for (name, text) in [
            ("a", "role = 'operator'\nquota = { cpus = 8, memory = '1GiB' }"),
            ("b", "grants = [{ role = 'admin', tag = 'x' }]\nquota = { memory = '2GiB' }"),
            ("broken", "role = 'admin'\nnonsense = 1"),
        ] {
            let document = parse::<GroupDocument>(text).map_err(|error| error.to_string());
            let stored = Stored { document, revision: Revision(1) };
            directory.groups.insert(name.parse().unwrap(), stored);
        }
        let user = "role = 'viewer'\ngroups = ['a', 'b', 'broken', 'gone']\nquota = { cpus = 2 }";
        let rights = directory.rights(&parse(user).unwrap());
        assert_eq!((rights.role, rights.grants[0].role), (Some(Role::Operator), Role::Operator));
        let quota = QuotaSpec { cpus: Some(2), memory: Some(ByteSize(2 << 30)), disk: None };
        assert_eq!(rights.quota, quota);
        assert_eq!(rights.clone().capped(Role::Admin), rights);
        let capped = rights.capped(Role::Viewer);
        assert_eq!((capped.role, capped.grants[0].role), (Some(Role::Viewer), Role::Viewer));
        assert_eq!(directory.rights(&UserDocument::default()), Rights::default());
    }
}
