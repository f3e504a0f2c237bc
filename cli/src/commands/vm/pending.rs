//! `clusterctl vm pending` and `vm revert`.

use proto::v1;
use proto::v1::vms_client::VmsClient;
use tonic::transport::Channel;

use crate::connect::Session;
use crate::failure::{Failure, printable};
use crate::output::{self, or_dash};

pub(super) async fn list(
    session: &Session,
    client: &mut VmsClient<Channel>,
    vm: String,
) -> Result<(), Failure> {
    let what = format!("list the pending changes of vm {vm}");
    print(session, &session.call(&what, client.show(v1::ShowVmRequest { vm })).await?)
}

pub(super) async fn revert(
    session: &Session,
    client: &mut VmsClient<Channel>,
    vm: String,
    keys: Vec<String>,
) -> Result<(), Failure> {
    let what = format!("revert pending changes of vm {vm}");
    let request = v1::RevertPendingRequest { vm, keys };
    print(session, &session.call(&what, client.revert_pending(request)).await?)
}

fn print(session: &Session, vm: &v1::Vm) -> Result<(), Failure> {
    output::print(session.global.output, &vm.pending, |changes| {
        if changes.is_empty() {
            return format!("vm {} has no pending changes", vm.name);
        }
        output::columns(["KEY", "CURRENT", "PENDING"], changes.iter().map(cells))
    })
}

/// For `vm show`.
pub(super) fn lines(changes: &[v1::PendingChange]) -> String {
    let lines = changes.iter().map(cells).map(|[key, old, new]| format!("{key}: {old} -> {new}"));
    lines.collect::<Vec<_>>().join("\n")
}

fn cells(change: &v1::PendingChange) -> [String; 3] {
    [&change.key, &change.current, &change.pending]
        .map(|text| or_dash(&printable(&text.replace('\n', " "))))
}
