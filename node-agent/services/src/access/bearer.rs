//! Requests that come through the HTTPS gateway, with a token, a session or no credential.
//!
//! Invariants: a user's rights come from [`Logins`] alone, never from the roles of certificates. A
//! call that changes something is judged after a quorum has confirmed them. A stream ends when its
//! credential or its right does.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use cluster::tls::{ConnectInfo, PeerIdentity};
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use http::header::AUTHORIZATION;
use http::request::Parts;
use proto::documents::Role;
use proto::v1::VmRequest;
use proto::{Name, Reason, Revision, keys};
use tonic::Status;
use tonic::body::Body;

use super::frames::peek;
use super::logins::{Login, Logins, Rights};
use super::reach::{By, Reach, allows, is_confirmed, needed_role};
use super::scope::{Scope, require};
use super::table::rule;
use super::{Access, Granted, Refused, Rule};
use crate::store::Store;

/// Before a watch that broke is opened again.
const PAUSE: Duration = Duration::from_millis(200);

/// The client's address, as an extension of each request through the gateway.
#[derive(Debug, Clone, Copy)]
pub struct Remote(pub IpAddr);

/// What became of a gateway request's credential.
#[derive(Debug, Clone)]
pub(super) struct Presented(Result<Login, Status>);

/// Turns the gateway's headers into extensions. No other listener calls this.
pub async fn identify(logins: &Logins, parts: &mut Parts) {
    let remote = parts.headers.remove(web::REMOTE_HEADER);
    let remote = remote.and_then(|value| value.to_str().ok()?.parse::<IpAddr>().ok());
    let remote = remote.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    let header = parts.headers.remove(AUTHORIZATION);
    let secret = header.as_ref().and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    let login = match secret {
        Some(secret) => logins.authenticate(secret).await.map_err(Status::from),
        None => Err(Reason::Unauthenticated.status(
            "the request has no credential: log in, or send a token as `Authorization: Bearer SECRET`",
        )),
    };
    let connection = login.as_ref().ok().map(|login| ConnectInfo {
        peer: PeerIdentity::Client(login.user().to_owned()),
        serial: Arc::from(""),
        remote: SocketAddr::new(remote, 0),
    });
    parts.extensions.insert(connection);
    parts.extensions.insert(Remote(remote));
    if let Ok(login) = &login {
        parts.extensions.insert(login.clone());
    }
    parts.extensions.insert(Presented(login));
}

/// Whether a user with these rights may make a call on some VM.
pub fn may_call(rule: &Rule, login: &Login, rights: &Rights) -> bool {
    judge(rule, login, rights).is_ok()
}

fn judge(rule: &Rule, login: &Login, rights: &Rights) -> Result<By, Status> {
    let (call, user) = (&rule.call, login.user());
    let denied = |text: String| Reason::PermissionDenied.status(text);
    let Some(needs) = needed_role(rule) else {
        return Err(denied(format!("{call} needs {}, and is not for users", rule.needs.words())));
    };
    if login.is_token() && call == "Membership.IssueClient" {
        return Err(denied(
            "a token cannot issue a certificate, which would outlive it: log in with a password, \
             or use `clusterctl context create-admin`"
                .to_owned(),
        ));
    }
    let granted = rights.grants.iter().map(|grant| grant.role).max();
    // A user who deletes a VM may lose the last grant with it, and still waits for that task.
    let granted = granted.max((call == "Tasks.Get").then_some(Role::Viewer));
    allows(rule, rights.role, granted).ok_or_else(|| {
        let has = rights.role.map_or("no role", Role::word);
        let holder = if login.is_token() { "this token of " } else { "" };
        denied(format!(
            "{call} needs the role `{}`, and {holder}`{user}` has {has}: ask an administrator",
            needs.word()
        ))
    })
}

/// A call that was let in.
struct Admitted {
    rule: &'static Rule,
    logins: Logins,
    store: Store,
    login: Login,
    rights: Rights,
    by: By,
    /// The VM whose grant let it in.
    vm: Option<Name>,
}

/// A request that may be served, and for a stream the future that says when it must end.
type Passed = (http::Request<Body>, Option<BoxFuture<'static, Status>>);

/// Judges a request through the gateway.
pub(super) async fn admit(
    access: &Access,
    store: &Store,
    presented: Presented,
    request: http::Request<Body>,
) -> Result<Passed, Status> {
    let (mut parts, mut body) = request.into_parts();
    let path = parts.uri.path();
    let rule =
        rule(path).ok_or_else(|| Refused::Unknown(path.escape_debug().to_string()).status(None))?;
    let login = match presented.0 {
        Ok(login) => login,
        Err(_) if Reach::of(rule) == Reach::Public => {
            return Ok((http::Request::from_parts(parts, body), None));
        }
        Err(status) => return Err(status),
    };
    let logins = Logins::new(access, store);
    // Users carry no revision with a transaction, so `Config.Txn` is confirmed too.
    let confirmed = if is_confirmed(rule) || needed_role(rule) == Some(Role::Admin) {
        access.catch_up(store).await
    } else {
        Ok(())
    };
    let rights = logins.rights(&login)?;
    let by = judge(rule, &login, &rights)?;
    if let Err(error) = confirmed {
        let (call, client) = (rule.call.clone(), login.user().to_owned());
        return Err(Refused::Unconfirmed { call, client, why: error.to_string() }.status(None));
    }
    let (By::Role(role) | By::Grant(role)) = by;
    parts.extensions.insert(Granted { role, rests_on: None });
    let mut vm = None;
    if let Some(scope) = Scope::of(&rights) {
        if by == By::Grant(role) && Reach::of(rule) == Reach::Vm {
            let (message, whole) = peek::<VmRequest>(body).await?;
            body = whole;
            let name = message.vm.parse::<Name>();
            let name = name.map_err(|error| Status::invalid_argument(error.to_string()))?;
            vm = Some(require(&scope, store, (login.user(), &name), role).await?);
        }
        parts.extensions.insert(Arc::new(scope));
    }
    let admitted = Admitted { rule, logins, store: store.clone(), login, rights, by, vm };
    let lost = rule.streams.then(|| admitted.lost().boxed());
    Ok((http::Request::from_parts(parts, body), lost))
}

impl Admitted {
    /// Resolves when the call would no longer be let in, or would now be filtered differently.
    async fn lost(self) -> Status {
        let status = loop {
            if let Err(status) = self.check_until_change().await {
                break status;
            }
        };
        tracing::info!(user = self.login.user(), "cut off: {}", status.message());
        status
    }

    async fn check_until_change(&self) -> Result<(), Status> {
        // Before the check, so that no change of the VM's tags is missed.
        let cluster = self.store.cluster();
        let watch = self.vm.as_ref().map(|vm| cluster.watch(&keys::vm_document(vm), Revision(0)));
        let rights = self.logins.rights(&self.login)?;
        if let By::Grant(role) = judge(self.rule, &self.login, &rights)? {
            let holds = match (&self.vm, Scope::of(&rights)) {
                (Some(vm), Some(scope)) => scope.role_in(&self.store, vm).await? >= Some(role),
                _ => self.by == By::Grant(role) && rights.grants == self.rights.grants,
            };
            if !holds {
                let user = self.login.user();
                let text = format!("the rights of `{user}` have changed: connect again");
                return Err(Reason::PermissionDenied.status(text));
            }
        }
        let retagged = async move {
            let Some(watch) = watch else { return std::future::pending::<()>().await };
            if let Ok(mut watch) = watch {
                let changed = matches!(watch.next().await, Some(Ok(_)));
                if changed {
                    return;
                }
            }
            tokio::time::sleep(PAUSE).await;
        };
        tokio::select! {
            _ = self.logins.changed(&self.login, &rights) => {}
            () = retagged => {}
        }
        Ok(())
    }
}
