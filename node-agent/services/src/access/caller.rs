//! Who made a request.
//!
//! A forwarded request says for whom it is made, with which grants, and how often it was passed on.
//! That is believed from nodes only.

use std::sync::Arc;

use cluster::tls::{PeerIdentity, require_any};
use proto::documents::Role;
use proto::{Name, Revision};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Request, Status};

use super::{Granted, Scope};
use crate::store::ticket::Ticket;

const USER: &str = "holdfast-user";
const SCOPE: &str = "holdfast-scope";
const TICKET: &str = "holdfast-ticket";
const HOPS: &str = "holdfast-hops";
/// A request that was passed on this often is going round in circles: owners change.
const HOPS_MAX: u32 = 3;

/// Who asked for something, and how often it was passed on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// For tasks and logs.
    pub user: String,
    /// What it may do. A node may do all: whomever it asks for was judged there.
    pub role: Role,
    /// What it was judged by, where that may be old, see [`Granted::rests_on`].
    pub rests_on: Option<Revision>,
    hops: u32,
    /// Whose names for transactions are its own: `client/ann`, `node/2`, `root`.
    pub names: String,
    scope: Option<Arc<Scope>>,
    /// Joined to the transaction that writes this request's documents.
    pub ticket: Ticket,
}

/// Says for whom a request to another node is made.
pub fn set_user<T>(request: &mut Request<T>, user: &str) {
    if let Ok(value) = MetadataValue::<Ascii>::try_from(user) {
        request.metadata_mut().insert(USER, value);
    }
}

impl Caller {
    /// The caller of a request.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` where the connection carries no identity, `PERMISSION_DENIED` where no guard
    /// let the request through.
    pub fn of<T>(request: &Request<T>) -> Result<Self, Status> {
        let granted = request.extensions().get::<Granted>();
        let role = granted
            .map(|granted| granted.role())
            .ok_or_else(|| Status::permission_denied("this call was not authorized"));
        let text = |key| request.metadata().get(key).and_then(|value| value.to_str().ok());
        Ok(match require_any(request)? {
            PeerIdentity::Node(id) => Self {
                user: text(USER).map_or_else(|| format!("node {id}"), str::to_owned),
                role: role?,
                rests_on: None,
                names: format!("node/{id}"),
                hops: text(HOPS).and_then(|hops| hops.parse().ok()).unwrap_or(1),
                scope: text(SCOPE)
                    .map(serde_json::from_str::<Scope>)
                    .transpose()
                    .map_err(|error| {
                        Status::permission_denied(format!(
                            "the forwarded grants are invalid: {error}"
                        ))
                    })?
                    .map(Arc::new),
                ticket: text(TICKET)
                    .map_or(Ok(Ticket::default()), serde_json::from_str::<Ticket>)
                    .map_err(|_| Status::invalid_argument("the forwarded ticket is invalid"))?,
            },
            PeerIdentity::Client(user) => {
                let rests_on = granted.and_then(|granted| granted.rests_on());
                let names = format!("client/{user}");
                let scope = request.extensions().get::<Arc<Scope>>().cloned();
                Self {
                    user,
                    role: role?,
                    rests_on,
                    hops: 0,
                    names,
                    scope,
                    ticket: Ticket::default(),
                }
            }
            PeerIdentity::LocalRoot => Self { role: role?, ..Self::local("root") },
        })
    }

    /// The same caller by what it may do now.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`: nothing.
    pub fn with_role(&self, role: Option<Role>) -> Result<Self, Status> {
        let none = || {
            Status::permission_denied(format!(
                "`{}` no longer has a role: ask an administrator for one",
                self.user
            ))
        };
        Ok(Self { role: role.ok_or_else(none)?, ..self.clone() })
    }

    /// Somebody on this very node, such as a user of the mounted tree, who is root.
    #[must_use]
    pub fn local(user: &str) -> Self {
        Self {
            user: user.to_owned(),
            role: Role::Admin,
            rests_on: None,
            hops: 0,
            names: "root".to_owned(),
            scope: None,
            ticket: Ticket::default(),
        }
    }

    /// A user whose earlier request is carried out now, within the grants that it was made with.
    pub fn deferred(user: &str, scope: Option<Scope>) -> Self {
        Self { role: Role::Operator, scope: scope.map(Arc::new), ..Self::local(user) }
    }

    /// What limits a user who is no operator of the whole cluster. It holds on every node, also
    /// where `role` is that of the forwarding node.
    pub fn scope(&self) -> Option<&Scope> {
        self.scope.as_deref()
    }

    /// The same caller, for an operation that has created these images or will delete them, and
    /// that clones `origin`.
    pub fn handling(&self, images: &[String], origin: Option<&Name>) -> Self {
        let (handled, origin) = (images.to_vec(), origin.cloned());
        self.with_scope(|scope| (scope.handled, scope.origin) = (handled, origin))
    }

    /// The same caller, for a request that the leader has found to fit the quota.
    pub fn within_quota(&self) -> Self {
        self.with_scope(|scope| scope.quota = super::Limits::default())
    }

    fn with_scope(&self, change: impl FnOnce(&mut Scope)) -> Self {
        let mut caller = self.clone();
        if let Some(scope) = &mut caller.scope {
            change(Arc::make_mut(scope));
        }
        caller
    }

    /// The same caller, for a further request that may be forwarded as often as a new one.
    pub fn for_new_request(&self) -> Self {
        Self { hops: 0, ..self.clone() }
    }

    /// The same caller, for the request that is an operation's commit point.
    pub fn committing(&self, ticket: Ticket) -> Self {
        Self { ticket, ..self.clone() }
    }

    /// Whether another node passed this on.
    #[must_use]
    pub fn is_forwarded(&self) -> bool {
        self.hops > 0
    }

    /// A request to another node on this caller's behalf.
    ///
    /// # Errors
    /// `ABORTED` if it was passed on too often.
    pub fn request<T>(&self, message: T) -> Result<Request<T>, Status> {
        if self.hops >= HOPS_MAX {
            return Err(Status::aborted(
                "the request was passed from node to node without reaching its owner, which keeps \
                 changing; try again",
            ));
        }
        let mut request = Request::new(message);
        set_user(&mut request, &self.user);
        if let Some(scope) = self.scope() {
            let text = serde_json::to_string(scope).ok();
            let value = text.and_then(|text| MetadataValue::<Ascii>::try_from(text).ok());
            let value = value.ok_or_else(|| Status::internal("the grants cannot be forwarded"))?;
            request.metadata_mut().insert(SCOPE, value);
        }
        if !self.ticket.is_empty() {
            let text = serde_json::to_string(&self.ticket).ok();
            let value = text.and_then(|text| MetadataValue::<Ascii>::try_from(text).ok());
            let value = value.ok_or_else(|| Status::internal("the ticket cannot be forwarded"))?;
            request.metadata_mut().insert(TICKET, value);
        }
        if let Ok(hops) = MetadataValue::<Ascii>::try_from((self.hops + 1).to_string()) {
            request.metadata_mut().insert(HOPS, hops);
        }
        Ok(request)
    }
}
