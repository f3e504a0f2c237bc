//! The documents as typed things. They were checked when they were committed, but perhaps by another release.

use std::collections::BTreeMap;

use cluster::{Consistency, KeyValue};
use proto::document::Document;
use proto::documents::NodeDocument;
use proto::{Name, keys};

use super::lenient::{self, Partial};
use super::{RecordError, Store};

/// The name in a key of the form `FOLDER/NAME.toml`.
pub(super) fn name_in(folder: &str, key: &str) -> Option<Name> {
    key.strip_prefix(folder)?.strip_suffix(".toml")?.parse().ok()
}

fn node_document(kv: &KeyValue) -> NodeDocument {
    lenient::node_document(&String::from_utf8_lossy(&kv.value)).value
}

impl Store {
    /// The readable entries of a cluster-wide document. A missing document counts as an empty one.
    pub async fn entries<T: Document + Default + Clone + Send + 'static>(
        &self,
        path: &str,
        consistency: Consistency,
    ) -> Result<Partial<T>, RecordError> {
        let text = self.text(path, consistency).await?;
        Ok(self.parsed.get(text.map(|text| text.value).unwrap_or_default(), lenient::by_entry))
    }

    /// A VM whose document is unusable, and has this `pool/name` in its text.
    pub async fn unreadable_user(&self, image: &str) -> Result<Option<Name>, RecordError> {
        let range = self.cluster().range(keys::VMS, "", 0, Consistency::Linearizable).await?;
        Ok(range.kvs.iter().find_map(|kv| {
            let text = String::from_utf8_lossy(&kv.value);
            let may_use = text.contains(image) && lenient::vm_spec(&text).is_err();
            name_in(keys::VMS, &kv.key).filter(|_| may_use)
        }))
    }

    /// The readable keys of all nodes' documents.
    ///
    /// # Errors
    /// [`RecordError`].
    pub async fn node_documents(
        &self,
        consistency: Consistency,
    ) -> Result<BTreeMap<Name, NodeDocument>, RecordError> {
        let range = self.cluster().range(keys::NODE_DOCUMENTS, "", 0, consistency).await?;
        let named =
            |kv: &KeyValue| Some((name_in(keys::NODE_DOCUMENTS, &kv.key)?, node_document(kv)));
        Ok(range.kvs.iter().filter_map(named).collect())
    }

    /// The readable keys of one node's document.
    ///
    /// # Errors
    /// [`RecordError`].
    pub async fn node_document(
        &self,
        node: &Name,
        consistency: Consistency,
    ) -> Result<NodeDocument, RecordError> {
        let (found, _) = self.cluster().get(&keys::node_document(node), consistency).await?;
        Ok(found.as_ref().map(node_document).unwrap_or_default())
    }
}
