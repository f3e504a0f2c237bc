//! The VMs that a user may see and change through grants.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::Consistency;
use proto::documents::Role;
use proto::{Name, Reason, Revision, keys};
use serde::{Deserialize, Serialize};

use super::Caller;
use super::logins::Rights;
use crate::failure::Failure;
use crate::store::Store;

/// How long a read waits for a quorum before it uses what this node has applied.
const QUORUM_WAIT: Duration = Duration::from_millis(500);

/// The rights of a user who is no operator of the whole cluster. They go with forwarded requests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    /// The user is a viewer of the whole cluster.
    sees_all: bool,
    vms: BTreeMap<String, Role>,
    tags: BTreeMap<String, Role>,
    pub quota: Limits,
    /// The VM that this request clones.
    pub origin: Option<Name>,
    /// The images that this request has created itself, or will delete.
    pub handled: Vec<String>,
}

/// A quota. `None` is no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    pub cpus: Option<u64>,
    pub memory_bytes: Option<u64>,
    pub disk_bytes: Option<u64>,
}

impl Scope {
    /// `None`: the role on the cluster allows all that a grant can.
    pub fn of(rights: &Rights) -> Option<Self> {
        if rights.role >= Some(Role::Operator) {
            return None;
        }
        let quota = Limits {
            cpus: rights.quota.cpus.map(u64::from),
            memory_bytes: rights.quota.memory.map(|size| size.0),
            disk_bytes: rights.quota.disk.map(|size| size.0),
        };
        let mut scope = Self { sees_all: rights.role.is_some(), quota, ..Self::default() };
        for grant in &rights.grants {
            let entry = match (&grant.vm, &grant.tag) {
                (Some(vm), _) => scope.vms.entry(vm.to_string()),
                (None, Some(tag)) => scope.tags.entry(tag.clone()),
                (None, None) => continue,
            };
            let role = entry.or_insert(Role::Viewer);
            *role = grant.role.min(Role::Operator).max(*role);
        }
        Some(scope)
    }

    /// The same rights after a VM was renamed.
    pub fn renamed(mut self, from: &Name, to: &Name) -> Self {
        if let Some(role) = self.vms.remove(from.as_str()) {
            self.vms.insert(to.to_string(), role);
        }
        self
    }

    /// The user's role on the VM with this name and these tags.
    pub fn role_on(&self, vm: &str, tags: &[String]) -> Option<Role> {
        let granted = tags.iter().filter_map(|tag| self.tags.get(tag)).chain(self.vms.get(vm));
        granted.copied().max().max(self.sees_all.then_some(Role::Viewer))
    }

    pub fn operates(&self, vm: &str, tags: &[String]) -> bool {
        self.role_on(vm, tags) == Some(Role::Operator)
    }

    /// The tags with which the user may create VMs.
    pub fn own_tags(&self) -> Vec<&str> {
        let own = self.tags.iter().filter(|(_, role)| **role == Role::Operator);
        own.map(|(tag, _)| tag.as_str()).collect()
    }

    /// The user's role on a VM as this node has applied it. Only a name covers a VM that has no
    /// usable document.
    pub(super) async fn role_in(&self, store: &Store, vm: &Name) -> Result<Option<Role>, Failure> {
        let role = store.with_specs(Consistency::Stale, |specs| {
            let tags = specs.get(vm).map(|spec| spec.tags.as_slice());
            self.role_on(vm.as_str(), tags.unwrap_or_default())
        });
        Ok(role.await?)
    }
}

/// Lets this node apply recent changes, if a quorum answers soon.
async fn refresh(store: &Store) {
    if store.cluster().leader().is_some() {
        let read = store.cluster().get(keys::HA_LEADER, Consistency::Linearizable);
        drop(tokio::time::timeout(QUORUM_WAIT, read).await);
    }
}

/// Refuses a user who lacks a role on the VM with this name or numeric ID, and returns its name. A
/// VM that the user may not see seems not to exist.
pub(super) async fn require(
    scope: &Scope,
    store: &Store,
    (user, asked): (&str, &Name),
    needs: Role,
) -> Result<Name, Failure> {
    let vm = store.resolve_vm(asked.clone()).await?;
    if scope.role_in(store, &vm).await? >= Some(needs) {
        return Ok(vm);
    }
    refresh(store).await;
    match scope.role_in(store, &vm).await? {
        None => Err(Failure::vm_not_found(asked)),
        Some(role) if role >= needs => Ok(vm),
        Some(_) => {
            let cause = format!("`{user}` may see VM `{vm}`, but is not its operator");
            Err(Failure::new(Reason::PermissionDenied, cause)
                .with_remedy("ask an administrator for an operator grant"))
        }
    }
}

/// The VMs that a caller may see at one moment, each with the revision at which it got its name.
/// `None`: all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sight(Option<BTreeMap<String, Revision>>);

impl Sight {
    pub fn is_all(&self) -> bool {
        self.0.is_none()
    }

    pub fn sees(&self, vm: &str) -> bool {
        self.0.as_ref().is_none_or(|vms| vms.contains_key(vm))
    }

    /// Whether the caller sees the VM, and it had this name already at that revision. An earlier VM
    /// of the same name may have been another user's.
    pub fn sees_at(&self, vm: &str, revision: Revision) -> bool {
        self.0.as_ref().is_none_or(|vms| vms.get(vm).is_some_and(|since| revision >= *since))
    }
}

impl Caller {
    /// The caller's scope, if it hides VMs.
    pub fn limited(&self) -> Option<&Scope> {
        self.scope().filter(|scope| !scope.sees_all)
    }

    /// Whether the caller sees only granted VMs.
    pub fn is_limited(&self) -> bool {
        self.limited().is_some()
    }

    pub async fn sight(&self, store: &Store) -> Result<Sight, Failure> {
        let Some(scope) = self.limited() else { return Ok(Sight(None)) };
        refresh(store).await;
        let (mut seen, next) =
            store.named_since(|vm, tags| scope.role_on(vm, tags).is_some()).await?;
        for vm in scope.vms.keys() {
            seen.entry(vm.clone()).or_insert(next);
        }
        Ok(Sight(Some(seen)))
    }

    pub async fn sees(&self, store: &Store, vm: &Name) -> bool {
        !self.is_limited() || self.require(store, vm, Role::Viewer).await.is_ok()
    }

    /// Refuses a caller who was let in by a grant, and lacks this role on this VM.
    pub async fn require(&self, store: &Store, vm: &Name, needs: Role) -> Result<(), Failure> {
        match self.scope() {
            Some(scope) => require(scope, store, (self.user.as_str(), vm), needs).await.map(drop),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::documents::GrantSpec;

    use super::*;

    #[test]
    fn the_highest_grant_counts_and_survives_forwarding() {
        let tag = |role, tag: &str| GrantSpec { role, vm: None, tag: Some(tag.to_owned()) };
        let web = GrantSpec { role: Role::Viewer, vm: "web".parse().ok(), tag: None };
        let grants = vec![tag(Role::Admin, "a"), tag(Role::Viewer, "a"), web];
        let rights = Rights { grants, ..Rights::default() };
        let text = serde_json::to_string(&Scope::of(&rights).unwrap()).unwrap();
        let scope: Scope = serde_json::from_str(&text).unwrap();
        assert_eq!(scope.role_on("web", &[]), Some(Role::Viewer));
        assert_eq!(scope.role_on("web", &["a".to_owned()]), Some(Role::Operator));
        assert_eq!(scope.role_on("a", &["web".to_owned()]), None);
        assert_eq!(scope.own_tags(), ["a"]);
        assert_eq!(Scope::of(&Rights { role: Some(Role::Operator), ..rights }), None);
    }
}
