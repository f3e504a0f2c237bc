//! Templates: VMs that are only cloned. A template never starts, and its disks are never written.

use cluster::Consistency;
use proto::{Name, Reason};

use crate::failure::Failure;
use crate::store::{Store, lenient};

/// Fails if `vm` is a template. `refused` completes "it cannot …".
pub(super) async fn refuse(store: &Store, vm: &Name, refused: &str) -> Result<(), Failure> {
    let document = store.document(vm, Consistency::Stale).await?;
    if !document.is_some_and(|it| lenient::vm_spec(&it.value).is_ok_and(|spec| spec.template)) {
        return Ok(());
    }
    let remedy = format!(
        "clone it with `clusterctl vm clone {vm} NAME`, or make it a VM again with \
         `clusterctl vm set {vm} template=false`"
    );
    Err(Failure::new(Reason::WrongState, format!("VM `{vm}` is a template and cannot {refused}"))
        .with_remedy(remedy))
}
