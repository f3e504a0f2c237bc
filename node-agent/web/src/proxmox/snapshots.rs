//! Snapshots. A name with capitals or underscores is kept as the snapshot's alias.

use proto::Reason;
use proto::v1::vms_client::VmsClient;
use proto::v1::{SnapshotRequest, Vm, VmSnapshot};
use serde_json::{Value, json};

use super::wire::{Error, Params, Reply, Result, without_nulls};
use super::{Call, tasks, vms};
use crate::client::api;

async fn all(call: &Call, vm: &Vm) -> Result<Vec<VmSnapshot>> {
    Ok(api!(VmsClient, call.client).list_snapshots(vms::request(vm)).await?.into_inner().snapshots)
}

fn shown_name(snapshot: &VmSnapshot) -> &str {
    if snapshot.alias.is_empty() { &snapshot.name } else { &snapshot.alias }
}

/// The request for an existing snapshot, with its memory if it has any.
async fn request_for(call: &Call, vm: &Vm, name: &str) -> Result<SnapshotRequest> {
    let found = all(call, vm).await?.into_iter().find(|snapshot| shown_name(snapshot) == name);
    let found = found.ok_or_else(|| Error::missing(format!("snapshot '{name}'")))?;
    let memory = found.memory_bytes > 0;
    Ok(SnapshotRequest {
        vm: vm.name.clone(),
        snapshot: found.name,
        memory,
        ..SnapshotRequest::default()
    })
}

pub(super) async fn list(call: &Call, vm: &Vm) -> Result<Reply> {
    let snapshots = all(call, vm).await?;
    let entries = snapshots.iter().map(|snapshot| {
        let parent = snapshots.iter().find(|it| it.name == snapshot.parent).map(shown_name);
        without_nulls(json!({
            "name": shown_name(snapshot), "description": snapshot.description,
            "snaptime": snapshot.taken_unix_ms / 1000, "vmstate": u8::from(snapshot.memory_bytes > 0),
            "snapstate": (!snapshot.complete).then_some("prepare"), "parent": parent,
        }))
    });
    // Ansible expects this entry to be the last.
    let current = without_nulls(json!({
        "name": "current", "description": "", "running": u8::from(!vms::is_stopped(vm)),
        "parent": snapshots.iter().find(|it| it.current).map(shown_name),
    }));
    Ok(Value::Array(entries.chain([current]).collect()).into())
}

pub(super) async fn create(call: &Call, vm: &Vm, mut params: Params) -> Result<Reply> {
    let name = params.required("snapname")?;
    let is_plain =
        name.chars().all(|letter| letter.is_ascii_alphanumeric() || "_-".contains(letter));
    if !is_plain || name.len() > 63 || name == "current" {
        return Err(Error::parameter(
            "snapname",
            "use at most 63 letters, digits, _ and -, and not `current`",
        ));
    }
    let snapshot = name.to_ascii_lowercase().replace('_', "-").trim_matches('-').to_owned();
    let request = SnapshotRequest {
        vm: vm.name.clone(),
        alias: if name == snapshot { String::new() } else { name },
        snapshot,
        memory: params.flag("vmstate")? && vms::has_process(vm),
        description: params.take("description").unwrap_or_default(),
        ..SnapshotRequest::default()
    };
    params.finish()?;
    let task = api!(VmsClient, call.client).create_snapshot(request).await?.into_inner();
    tasks::started(call, vm, task).await
}

pub(super) async fn delete(call: &Call, vm: &Vm, name: &str, mut params: Params) -> Result<Reply> {
    params.ignore(&["force"]);
    params.finish()?;
    let request = request_for(call, vm, name).await?;
    let task = api!(VmsClient, call.client).delete_snapshot(request).await?.into_inner();
    tasks::started(call, vm, task).await
}

/// As in Proxmox, a running VM is stopped first, and a snapshot with memory is started afterwards.
pub(super) async fn rollback(
    call: &Call,
    vm: &Vm,
    name: &str,
    mut params: Params,
) -> Result<Reply> {
    let request = request_for(call, vm, name).await?;
    let start = params.flag("start")? || request.memory;
    params.finish()?;
    let mut client = api!(VmsClient, call.client);
    // The restore checks the VM's state last, so the VM is not stopped for a snapshot that is unusable.
    let task = match client.restore_snapshot(request.clone()).await {
        Err(status) if Reason::of(&status) == Reason::WrongState && vm.phase == "started" => {
            let stop = client.stop(vms::request(vm)).await?.into_inner();
            tasks::wait(&call.client, &stop).await?;
            client.restore_snapshot(request).await?.into_inner()
        }
        restored => restored?.into_inner(),
    };
    if start {
        let (channel, restore, named) = (call.client.clone(), task.clone(), vms::request(vm));
        tokio::spawn(async move {
            if tasks::wait(&channel, &restore).await.is_ok()
                && let Err(status) = client.start(named.clone()).await
            {
                tracing::warn!(vm = %named.vm, "not started after its rollback: {}", status.message());
            }
        });
    }
    tasks::started(call, vm, task).await
}
