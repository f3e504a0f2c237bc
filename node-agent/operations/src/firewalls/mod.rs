//! The operations of the firewall service. `documents/firewall/` validates and commits the changes,
//! and `reconcile/networks/` applies them on each node.

pub mod change;
pub mod explain;
mod forwarded;
mod handles;
mod messages;
pub mod reports;
pub mod show;

use proto::documents::{FirewallScope, Role};
use proto::{NodeId, Reason, v1};

use crate::access::Caller;
use crate::documents::Documents;
use crate::failure::Failure;
use crate::network::Networks;
use crate::peers::Peers;
use crate::store::Store;
use crate::store::firewall::FirewallState;

/// The handles that the operations take.
#[derive(Debug, Clone)]
pub struct Firewalls {
    node_id: NodeId,
    store: Store,
    peers: Peers,
    documents: Documents,
    networks: Networks,
}

fn invalid(cause: impl std::fmt::Display) -> Failure {
    Failure::new(Reason::InvalidArgument, cause)
}

/// A short, printable part of a client's text.
fn excerpt(text: &str) -> String {
    text.chars().take(80).flat_map(char::escape_debug).collect()
}

fn require_admin(caller: &Caller) -> Result<(), Failure> {
    if caller.role >= Role::Admin && caller.scope().is_none() {
        return Ok(());
    }
    let cause = format!("`{}` may change only the firewall rules of single VMs", caller.user);
    Err(Failure::new(Reason::PermissionDenied, cause).with_remedy("ask an administrator"))
}

impl Firewalls {
    /// The scope that a request names, if the caller may read it (`Viewer`) or change it. A VM or
    /// node may be named by its numeric ID.
    async fn scope(
        &self,
        caller: &Caller,
        text: &str,
        needs: Role,
    ) -> Result<FirewallScope, Failure> {
        let scope = FirewallScope::parse(text).ok_or_else(|| {
            invalid(format!("`{}` is not a firewall scope", excerpt(text)))
                .with_remedy("use vms, nodes, vm/NAME, node/NAME or group/NAME")
        })?;
        if let FirewallScope::Vm(vm) = scope {
            caller.require(&self.store, &vm, needs).await?;
            let vm = self.store.resolve_vm(vm).await?;
            let document = self.store.document(&vm, self.store.freshest()).await?;
            return match document {
                Some(_) => Ok(FirewallScope::Vm(vm)),
                None => Err(Failure::vm_not_found(&vm)),
            };
        }
        if needs > Role::Viewer {
            require_admin(caller)?;
        } else if caller.is_limited() {
            let cause = format!("`{}` may see only the firewall rules of granted VMs", caller.user);
            return Err(Failure::new(Reason::PermissionDenied, cause).with_remedy("name a VM"));
        }
        let FirewallScope::Node(node) = &scope else { return Ok(scope) };
        let name = self.peers.name_of(self.member(node.as_str())?);
        Ok(FirewallScope::Node(name.parse().map_err(Failure::internal)?))
    }

    fn member(&self, node: &str) -> Result<NodeId, Failure> {
        self.peers.find(node).ok_or_else(|| Failure::node_not_found(node))
    }

    fn pending(&self, state: &FirewallState) -> Option<v1::FirewallPending> {
        let trial = state.trial.as_ref()?;
        let seconds = self.store.trial_left(trial).as_millis().div_ceil(1000);
        Some(v1::FirewallPending {
            revision: trial.revision.0,
            seconds_left: u32::try_from(seconds).unwrap_or(u32::MAX),
            documents: trial.paths.clone(),
        })
    }
}
