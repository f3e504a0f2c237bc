//! Who may do what.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::DocumentPath;
use super::parse::{Document, parse};
use crate::Name;
use crate::schema::{Described, Shape, table};

table! {
    /// Permissions of a client certificate. The file name is the name in the certificate. If no
    /// access document exists, every client certificate has the `admin` role. Once one exists,
    /// certificates without a document have no access. There is always an administrator: the first
    /// document must grant `admin`, and the last `admin` document can be removed only if it is the
    /// only access document. Root on a node has full access through the agent's local socket. A
    /// change applies on each node as soon as the node receives it, including to open connections.
    pub struct AccessDocument {
        /// `viewer`: read-only access to everything. `operator`: can also create, change, run,
        /// migrate and delete VMs and images, connect to guests and their consoles, and write files
        /// that are not documents. `admin`: full access.
        role: Role, required;
    }
}

impl Document for AccessDocument {}

/// What somebody may do; each may do what the one before it may.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// See.
    Viewer,
    /// Work with VMs and images.
    Operator,
    /// Everything.
    Admin,
}

impl Role {
    /// The word in the document.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }
}

impl Described for Role {
    const SHAPE: Shape = Shape::Words(&["viewer", "operator", "admin"]);
}

/// Who has which role, by the name in the certificate. Of a document that does not hold: none.
pub type RolesByName = BTreeMap<Name, Option<Role>>;

/// The roles that documents give, of files with their contents.
#[must_use]
pub fn roles<'a>(files: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> RolesByName {
    let role = |text: &[u8]| {
        let text = std::str::from_utf8(text).ok()?;
        parse::<AccessDocument>(text).ok().map(|document| document.role)
    };
    let entries = files.into_iter().filter_map(|(path, text)| match DocumentPath::of(path) {
        Some(DocumentPath::Access(name)) => Some((name, role(text))),
        _ => None,
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_no_document_gives_no_role_and_a_broken_one_none_either() {
        let given = roles([
            ("access/ann.toml", "role = \"admin\"".as_bytes()),
            ("access/bob.toml", b"role = \"king\""),
            ("access/eve.toml", b"\xff"),
            ("access/.ann.toml.swp", b"role = \"admin\""),
            ("access/README", b""),
            ("vms/ann.toml", b"role = \"admin\""),
        ]);
        let given: Vec<_> = given.iter().map(|(name, role)| (name.as_str(), *role)).collect();
        assert_eq!(given, [("ann", Some(Role::Admin)), ("bob", None), ("eve", None)]);
        assert!(Role::Viewer < Role::Operator && Role::Operator < Role::Admin);
    }
}
