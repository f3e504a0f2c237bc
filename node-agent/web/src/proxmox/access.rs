//! Users, and the caller's rights as Proxmox privileges.

use std::collections::{BTreeMap, BTreeSet};

use proto::v1::users_client::UsersClient;
use proto::v1::{ListUsersRequest, Session, User, UserRef, Vm};
use serde_json::{Map, Value, json};

use super::wire::{Error, Params, Reply, Result};
use super::{Call, auth, cluster, vms};
use crate::client::api;

/// A call, and the privileges of those who may make it. A session lists none of these calls for a
/// grant alone. What Holdfast lacks, such as resource pools, counts as administration.
const PRIVILEGES: [(&str, &str); 19] = [
    ("Vms.Show", "VM.Audit"),
    ("Vms.Start", "VM.PowerMgmt"),
    ("Vms.Console", "VM.Console"),
    ("Vms.Delete", "VM.Allocate"),
    ("Vms.Copy", "VM.Clone"),
    ("Vms.Migrate", "VM.Migrate"),
    ("Vms.CreateSnapshot", "VM.Snapshot"),
    ("Vms.RestoreSnapshot", "VM.Snapshot.Rollback"),
    ("Guests.StartCommand", "VM.Monitor"),
    ("Backups.Create", "VM.Backup"),
    (
        "Config.Commit",
        "VM.Config.CDROM VM.Config.CPU VM.Config.Cloudinit VM.Config.Disk VM.Config.HWType \
         VM.Config.Memory VM.Config.Network VM.Config.Options",
    ),
    ("Membership.Status", "Sys.Audit Pool.Audit SDN.Audit Mapping.Audit Datastore.Audit"),
    ("Vms.Create", "Datastore.AllocateSpace SDN.Use"),
    ("Imports.ImportImage", "Datastore.AllocateTemplate Sys.AccessNetwork"),
    ("Storage.CreatePool", "Datastore.Allocate Pool.Allocate"),
    ("Storage.CreateNetwork", "SDN.Allocate"),
    ("Mappings.Create", "Mapping.Modify"),
    ("Nodes.Shutdown", "Sys.PowerMgmt Sys.Modify Sys.Console Sys.Syslog"),
    (
        "Users.Update",
        "User.Modify Group.Allocate Permissions.Modify Realm.Allocate Realm.AllocateUser",
    ),
];
/// The paths that Proxmox lists for a right on `/`.
const PATHS: [&str; 8] =
    ["/", "/access", "/access/groups", "/nodes", "/pool", "/sdn", "/storage", "/vms"];

type Privileges = BTreeSet<&'static str>;

fn privileges(calls: &[String]) -> Privileges {
    let allowed = PRIVILEGES.into_iter().filter(|(call, _)| calls.iter().any(|it| it == call));
    allowed.flat_map(|(_, names)| names.split(' ')).collect()
}

/// What the caller's grants allow on a VM that the caller sees.
fn granted(session: &Session, vm: &Vm) -> Privileges {
    let covering = session.grants.iter().filter(|it| it.vm == vm.name || vm.tags.contains(&it.tag));
    let mut found: Privileges = covering.flat_map(|grant| privileges(&grant.calls)).collect();
    found.retain(|name| name.starts_with("VM."));
    // A clone needs a tag of the caller's own. Of a template, it needs no more than sight.
    let may_clone = vm.template || found.contains("VM.Allocate");
    found.remove("VM.Clone");
    found.extend((may_clone && !session.create_tags.is_empty()).then_some("VM.Clone"));
    found
}

/// `GET access/permissions`
pub(super) async fn permissions(call: &Call, mut params: Params) -> Result<Reply> {
    let session = &call.session;
    if let Some(id) = params.take("userid") {
        let (user, token) = id.split_once('!').unwrap_or((id.as_str(), session.token.as_str()));
        let is_caller = user == session.user || auth::user_name(user) == session.user;
        if !is_caller || token != session.token {
            return Err(Error::parameter("userid", "only the caller's own rights are shown"));
        }
    }
    let wanted = params.take("path");
    params.finish()?;
    let everywhere = privileges(&session.calls);
    let mut paths: BTreeMap<String, Privileges> = BTreeMap::new();
    if !session.grants.is_empty() {
        for vm in vms::all(call).await? {
            paths.insert(format!("/vms/{}", vm.vmid.unwrap_or_default()), granted(session, &vm));
        }
        for pool in cluster::list_pools(call).await? {
            paths.insert(format!("/storage/{}", pool.name), ["Datastore.Audit"].into());
        }
        paths.retain(|_, own| !own.is_subset(&everywhere));
    }
    if let Some(path) = wanted {
        let path = format!("/{}", path.trim_matches('/'));
        let own = paths.remove(&path).unwrap_or_default();
        paths = [(path, own)].into();
    } else if !everywhere.is_empty() {
        paths.extend(PATHS.map(|path| (path.to_owned(), Privileges::new())));
    }
    let shown = paths.into_iter().map(|(path, own)| {
        let names = own.union(&everywhere).map(|name| ((*name).to_owned(), Value::from(1)));
        (path, Value::Object(names.collect()))
    });
    Ok(Value::Object(shown.collect::<Map<_, _>>()).into())
}

/// `GET access/users`: all users for an administrator, and else the caller.
pub(super) async fn users(call: &Call, mut params: Params) -> Result<Reply> {
    let full = params.flag("full")?;
    let enabled = params.0.contains_key("enabled").then(|| params.flag("enabled")).transpose()?;
    params.finish()?;
    let (session, mut client) = (&call.session, api!(UsersClient, call.client));
    let users = if session.calls.iter().any(|it| it == "Users.List") {
        client.list(ListUsersRequest {}).await?.into_inner().users
    } else {
        vec![client.show(UserRef { user: session.user.clone() }).await?.into_inner()]
    };
    let mut entries = Vec::new();
    for user in users {
        let mut entry = describe(&user, full);
        if enabled.is_some_and(|enabled| entry["enable"] != u8::from(enabled)) {
            continue;
        }
        if full && user.tokens > 0 {
            let listed = client.list_tokens(UserRef { user: user.user.clone() }).await?;
            let tokens = listed.into_inner().tokens.into_iter().map(|token| {
                json!({
                    "tokenid": token.name, "comment": token.description, "expire": token.expires_unix_s,
                    "privsep": u8::from(!token.role.is_empty()),
                })
            });
            entry["tokens"] = Value::Array(tokens.collect());
        }
        entries.push(entry.clone());
        // The Telmate provider looks for its user under the name with which it logs in.
        let alias = format!("{}@pam", user.name);
        if user.realm == "local" && auth::user_name(&alias) == session.user {
            entry["userid"] = alias.into();
            entries.push(entry);
        }
    }
    Ok(Value::Array(entries).into())
}

fn describe(user: &User, with_groups: bool) -> Value {
    let settings = user.settings.clone().unwrap_or_default();
    let realm = if user.realm == "local" { "pve" } else { user.realm.as_str() };
    let mut entry = json!({
        "userid": format!("{}@{realm}", user.name), "enable": u8::from(!settings.disabled), "expire": 0,
        "comment": settings.full_name, "email": settings.email,
    });
    if with_groups {
        entry["groups"] = settings.groups.join(",").into();
    }
    entry
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_privilege_follows_from_a_call_that_exists() {
        let calls = proto::methods::METHODS.iter().map(|it| format!("{}.{}", it.service, it.name));
        let calls: Vec<String> = calls.collect();
        for (call, _) in PRIVILEGES {
            assert!(calls.contains(&call.to_owned()), "{call}");
        }
    }

    #[test]
    fn a_template_that_only_a_role_shows_can_be_cloned_with_a_tag() {
        let session = Session { create_tags: vec!["team".to_owned()], ..Session::default() };
        let template = Vm { template: true, ..Vm::default() };
        assert_eq!(granted(&session, &template), Privileges::from(["VM.Clone"]));
        assert!(granted(&session, &Vm::default()).is_empty());
        assert!(granted(&Session::default(), &template).is_empty());
    }
}
