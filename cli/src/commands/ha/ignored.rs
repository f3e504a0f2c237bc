//! `ha ignore`, `ha manage`: HA leaves one VM alone, and looks after it again.

use proto::v1;
use proto::v1::ha_client::HaClient;

use crate::connect::Session;
use crate::failure::Failure;
use crate::output::{self, or_dash};

pub(super) async fn ignore(session: &Session, vm: String) -> Result<(), Failure> {
    let mut client = HaClient::new(session.channel.clone());
    let request = client.ignore(v1::IgnoreRequest { vm: vm.clone() });
    let answer = session.call(&format!("make HA ignore VM {vm}"), request).await?;
    output::print(session.global.output, &answer, |_| {
        format!("HA ignores {vm} until you run `clusterctl ha manage {vm}`")
    })
}

pub(super) async fn manage(session: &Session, vm: String) -> Result<(), Failure> {
    let mut client = HaClient::new(session.channel.clone());
    let request = client.manage(v1::ManageRequest { vm: vm.clone() });
    let answer = session.call(&format!("make HA manage VM {vm}"), request).await?;
    output::print(session.global.output, &answer, |answer| match answer.requested.as_str() {
        "started" => format!("HA manages {vm} again and keeps it running"),
        _ => format!(
            "HA manages {vm} again; it stays stopped until you run `clusterctl vm start {vm}`"
        ),
    })
}

/// Why a VM is where it is, with who had HA leave it alone.
pub(super) fn reason(resource: &v1::HaResource) -> String {
    match asked(resource) {
        Some(asked) => format!("{} ({asked})", resource.reason),
        None => or_dash(&resource.reason),
    }
}

/// Who had HA leave it alone, if it does.
pub(super) fn asked(resource: &v1::HaResource) -> Option<String> {
    let since = || output::ago(resource.ignored_unix_ms);
    (!resource.ignored_by.is_empty())
        .then(|| format!("requested by {}, {}", resource.ignored_by, since()))
}
