//! HA resources: the VMs whose documents enable HA.

use proto::VmSpec;
use proto::v1::ha_client::HaClient;
use proto::v1::vms_client::VmsClient;
use proto::v1::{IgnoreRequest, ManageRequest, ShutdownVmRequest, Vm};
use serde_json::{Value, json};

use super::wire::{Error, Params, Reply, Result};
use super::{Call, edit, not_implemented, vms};
use crate::client::api;

/// The key of the document's `proxmox` table that has the resource's comment.
const COMMENT: &str = "ha-comment";

pub(super) async fn route(
    call: &Call,
    method: &str,
    path: &[&str],
    mut params: Params,
) -> Result<Reply> {
    let sid = match (method, path) {
        ("GET", []) => {
            let all = vms::all(call).await?;
            let entries =
                move || all.iter().filter(|vm| vm.ha).filter_map(|vm| entry(vm).ok()).collect();
            return Ok(Value::Array(vms::off_runtime(entries).await?).into());
        }
        ("POST", []) => params.required("sid")?,
        ("GET" | "PUT" | "DELETE", [sid]) => (*sid).to_owned(),
        _ => return Err(not_implemented(method, path)),
    };
    let vmid = sid.strip_prefix("vm:").or(sid.strip_prefix("ct:")).unwrap_or(&sid);
    let vm = vms::find_any(call, vmid).await?;
    match (method, vm.ha) {
        ("POST", true) => return Err(Error::conflict(format!("resource '{sid}' already exists"))),
        ("POST", false) | ("PUT", true) => set(call, &vm, params).await?,
        (_, false) => return Err(Error::missing(format!("resource '{sid}'"))),
        ("GET", true) => return Ok(entry(&vm)?.into()),
        (_, true) => remove(call, &vm).await?,
    }
    Ok(Value::Null.into())
}

async fn remove(call: &Call, vm: &Vm) -> Result<()> {
    let disable = |spec: &mut VmSpec| -> Result<()> {
        spec.ha.enabled = false;
        spec.proxmox.remove(COMMENT);
        Ok(())
    };
    edit::change(call, vm, None, disable).await?;
    Ok(())
}

fn entry(vm: &Vm) -> Result<Value> {
    let spec = vms::parse_document(&vm.document)?;
    let kind = if vm.container { "ct" } else { "vm" };
    Ok(json!({
        "sid": format!("{kind}:{}", vm.vmid.unwrap_or_default()), "type": kind, "state": vm.requested,
        "max_restart": spec.ha.max_restarts, "max_relocate": spec.ha.max_relocations,
        "comment": spec.proxmox.get(COMMENT).map_or("", String::as_str),
    }))
}

async fn set(call: &Call, vm: &Vm, mut params: Params) -> Result<()> {
    let state = params.take("state").or_else(|| (!vm.ha).then(|| "started".to_owned()));
    let states = ["started", "enabled", "stopped", "disabled", "ignored"];
    if state.as_deref().is_some_and(|state| !states.contains(&state)) {
        return Err(Error::parameter("state", "use started, stopped, disabled or ignored"));
    }
    if params.take("group").is_some_and(|group| !group.is_empty()) {
        return Err(Error::parameter(
            "group",
            "Holdfast has no HA groups: write a rule in ha/rules.toml",
        ));
    }
    let (restarts, relocations) =
        (params.number::<u32>("max_restart")?, params.number::<u32>("max_relocate")?);
    let comment = params.take("comment");
    params.ignore(&["type"]);
    params.finish()?;
    let enable = |spec: &mut VmSpec| -> Result<()> {
        spec.ha.enabled = true;
        spec.ha.max_restarts = restarts.unwrap_or(spec.ha.max_restarts);
        spec.ha.max_relocations = relocations.unwrap_or(spec.ha.max_relocations);
        spec.proxmox.extend(comment.clone().map(|comment| (COMMENT.to_owned(), comment)));
        spec.proxmox.retain(|key, value| key != COMMENT || !value.is_empty());
        Ok(())
    };
    edit::change(call, vm, None, enable).await?;

    let Some(state) = state else { return Ok(()) };
    let outcome = request_state(call, vm, &state).await;
    if outcome.is_err() && !vm.ha {
        // A client repeats a failed POST, which an existing resource would refuse.
        remove(call, vm).await?;
    }
    outcome
}

async fn request_state(call: &Call, vm: &Vm, state: &str) -> Result<()> {
    let (mut ha, mut power) = (api!(HaClient, call.client), api!(VmsClient, call.client));
    if state == "ignored" {
        if vm.requested != "ignored" {
            ha.ignore(IgnoreRequest { vm: vm.name.clone() }).await?;
        }
        return Ok(());
    }
    if vm.requested == "ignored" {
        ha.manage(ManageRequest { vm: vm.name.clone() }).await?;
    }
    let should_run = matches!(state, "started" | "enabled");
    if should_run && vms::is_stopped(vm) {
        power.start(vms::request(vm)).await?;
    } else if !should_run && vms::has_process(vm) {
        power
            .shutdown(ShutdownVmRequest { vm: vm.name.clone(), timeout_s: 0, force: true })
            .await?;
    } else if !should_run && !vms::is_stopped(vm) {
        power.stop(vms::request(vm)).await?;
    }
    Ok(())
}
