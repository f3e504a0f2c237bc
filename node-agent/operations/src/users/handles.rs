//! Takes the handles of these operations from the node.

use std::sync::Arc;

use super::Users;
use crate::access::logins::Logins;
use crate::documents::Documents;
use crate::node::Node;

impl Users {
    pub fn of(node: &Arc<Node>) -> Self {
        Self {
            logins: Logins::new(&node.access, &node.store),
            store: node.store.clone(),
            documents: Documents::of(node),
        }
    }
}
