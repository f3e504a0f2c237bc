//! Why somebody may not do something, and who can change that.

use std::path::Path;

use proto::Reason;
use proto::documents::{PathRefused, Role};
use tonic::Status;

use super::Has;
use crate::failure::Failure;

/// Why a call is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// It is not in the table.
    #[error("the agent does not offer the call {0}")]
    Unknown(String),
    /// Nobody is at the other end.
    #[error("no identity on this connection")]
    Nobody,
    /// The documents were not read, or that there are none is not confirmed.
    #[error(
        "this node has not loaded the roles under access/: it has had no quorum since it \
         started; try again, use another node, or run the command as root on the node"
    )]
    Unread,
    /// What a client may change is asked of a quorum, and none answers.
    #[error(
        "{call} makes a change, and the role of `{client}` cannot be confirmed: {why}; a command \
         run as root on the node needs no role"
    )]
    Unconfirmed {
        /// The call.
        call: String,
        /// Who asked.
        client: String,
        /// The store's error.
        why: String,
    },
    /// A client's role is too small, or it has none.
    #[error(
        "{what} needs the role `{}`, and the certificate `{client}` has {}: an administrator can \
         give it with `clusterctl config set access/{client} role={}`",
        needs.word(), held(*has, client), needs.word()
    )]
    Role {
        /// The name in the certificate.
        client: String,
        /// What was to be done.
        what: String,
        /// The role it takes.
        needs: Role,
        /// What the client has.
        has: Has,
    },
    /// It is for nodes.
    #[error("{call} is for the cluster's nodes only; you are {who}")]
    NotANode {
        /// The call.
        call: String,
        /// Who asked.
        who: String,
    },
    /// It is for root on the node.
    #[error("{call} is only for root on the node{}", because(why))]
    NotRoot {
        /// The call.
        call: String,
        /// Why.
        why: &'static str,
    },
    /// Nobody writes there.
    #[error(transparent)]
    Path(PathRefused),
}

fn held(has: Has, client: &str) -> String {
    match has {
        Has::Role(role) => format!("the role `{}`", role.word()),
        Has::Broken => format!("none (access/{client}.toml is invalid)"),
        Has::Unread | Has::Everything | Has::Nothing => {
            format!("none (there is no access/{client}.toml)")
        }
    }
}

fn because(why: &str) -> String {
    if why.is_empty() { String::new() } else { format!(" ({why})") }
}

impl Refused {
    /// For whoever asked. `socket`: where root is served on this node.
    #[must_use]
    pub fn status(&self, socket: Option<&Path>) -> Status {
        self.failure(socket).into()
    }

    fn failure(&self, socket: Option<&Path>) -> Failure {
        let reason = match self {
            Self::Unknown(_) => Reason::Unimplemented,
            Self::Nobody => Reason::Unauthenticated,
            Self::Unread | Self::Unconfirmed { .. } => Reason::NoQuorum,
            Self::Role { .. }
            | Self::NotANode { .. }
            | Self::NotRoot { .. }
            | Self::Path(PathRefused::Denied(_)) => Reason::PermissionDenied,
            Self::Path(PathRefused::Invalid(_)) => Reason::InvalidArgument,
        };
        let failure = Failure::new(reason, self);
        match (self, socket) {
            (Self::NotRoot { .. }, Some(socket)) => failure.with_remedy(format!(
                "run it there, as root, over the agent's local socket (`clusterctl --socket {} …`)",
                socket.display()
            )),
            _ => failure,
        }
    }
}
