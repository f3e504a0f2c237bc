//! `vm create`, on the leader: writes the document.

use std::collections::BTreeSet;

use proto::record::Phase;
use proto::v1::{CreateVmRequest, CreateVmResponse};
use proto::{MachineType, Name, Reason, VmId, VmSpec, keys};

use super::Vms;
use super::start::start;
use super::view::show;
use crate::access::Caller;
use crate::documents::{self, Documents, Rejection, Wanted, belongings};
use crate::failure::Failure;
use crate::store::Store;

/// Runs [`create`] on the leader, which may be this node.
pub async fn create_on_leader(
    vms: &Vms,
    documents: &Documents,
    caller: &Caller,
    request: CreateVmRequest,
) -> Result<CreateVmResponse, Failure> {
    let forwarded = vms.peers.create_vm(caller, &request).await?;
    match forwarded {
        Some(created) => {
            belongings::ensure_rules(documents, caller, &request).await.map(|()| created)
        }
        None => create(vms, documents, caller, request).await,
    }
}

/// Checks everything and creates the VM; starts it where asked.
///
/// # Errors
/// `INVALID_ARGUMENT`, `ALREADY_EXISTS`, `NOT_FOUND`, `FAILED_PRECONDITION`: nothing was changed.
pub(super) async fn create(
    vms: &Vms,
    documents: &Documents,
    caller: &Caller,
    mut request: CreateVmRequest,
) -> Result<CreateVmResponse, Failure> {
    let invalid = |error: proto::DocumentError| Failure::new(Reason::InvalidDocument, error);
    let newest = MachineType::newest_q35_at(vms.store.cluster().level());
    // So many vCPUs are valid only once the document names its version.
    let unchecked = toml::from_str::<VmSpec>(&request.document).ok();
    let large = unchecked.filter(|spec| spec.cpus > proto::CPUS_MAX);
    if let Some(pinned) = large.and_then(|spec| pinned(&request.document, &spec, newest)) {
        request.document = pinned;
    }
    let mut spec = VmSpec::parse(&request.document).map_err(invalid)?;
    if let Some(pinned) = pinned(&request.document, &spec, newest) {
        spec = VmSpec::parse(&pinned).map_err(invalid)?;
        request.document = pinned;
    }
    let no_id = || Failure::new(Reason::InvalidArgument, "`id` is not a valid VM ID (a UUID)");
    let id = match request.id.as_str() {
        "" => None,
        id => Some(VmId(id.parse().map_err(|_| no_id())?)),
    };
    if id.is_some() && caller.scope().is_some() {
        // What a deleted VM has left, such as its console log, goes by its ID.
        return Err(documents::confined::denied("a grant does not allow choosing a VM's `id`"));
    }
    let (node_name, dry_run) = (request.node.clone(), request.dry_run);
    let wanted = Wanted { node: node_name, id, dry_run, make_folders: false };
    let done = match belongings::create(documents, caller, &spec, &request, &wanted).await? {
        Ok(done) => done,
        Err(refusals) => {
            let taken = |refusal: &&Rejection| refusal.present.is_some();
            return Err(match (refusals.iter().find(taken), refusals.first()) {
                (Some(_), _) | (None, None) => name_taken(&spec.name),
                (None, Some(refusal)) => refusal.failure(),
            });
        }
    };
    let (owner, warnings) = (done.owner, done.warnings());
    if request.dry_run {
        let owner = owner.map(|owner| vms.peers.name_of(owner)).unwrap_or_default();
        let vm = checked(&spec, owner, request.document);
        return Ok(CreateVmResponse { vm: Some(vm), task_id: String::new(), warnings });
    }
    tracing::info!(vm = %spec.name, user = %caller.user, "created");
    let task_id = match request.start {
        true => start(vms, caller, &spec.name).await.map_err(|it| not_started(&spec.name, it))?,
        false => String::new(),
    };
    Ok(CreateVmResponse { vm: Some(show(vms, &spec.name).await?), task_id, warnings })
}

/// The failure of the start that follows a creation. `clusterctl` recognizes its words.
pub(super) fn not_started(vm: &Name, failure: Failure) -> Failure {
    let created = format!("VM `{vm}` was created, but not started");
    if failure.cause().starts_with(&created) {
        return failure;
    }
    Failure::new(failure.reason_after_a_change(), format!("{created}: {failure}"))
}

/// The document with `version` as its machine, if it has a Q35 machine without a version.
pub(super) fn pinned(document: &str, spec: &VmSpec, version: MachineType) -> Option<String> {
    if !spec.is_pc() || !matches!(spec.machine, None | Some(MachineType::Q35)) {
        return None;
    }
    let mut document: toml_edit::DocumentMut = document.parse().ok()?;
    let mut word = toml_edit::Value::from(version.word());
    if let Some(present) = document.get("machine").and_then(toml_edit::Item::as_value) {
        *word.decor_mut() = present.decor().clone();
    }
    document["machine"] = toml_edit::Item::Value(word);
    Some(document.to_string())
}

/// `wanted` if no VM has that numeric ID, or without it the lowest free one. Reserves nothing.
pub async fn free_vmid(store: &Store, wanted: Option<u32>) -> Result<u32, Failure> {
    // This node may not have applied the VM that the caller has just created.
    store.cluster().get(keys::VMIDS, cluster::Consistency::Linearizable).await?;
    let Some(id) = wanted else {
        let free = store.reserve_vmids(1, &BTreeSet::new()).await?;
        let none = || Failure::new(Reason::ResourceExhausted, "no numeric ID is free");
        return free.ids().first().copied().ok_or_else(none);
    };
    if !proto::VMIDS.contains(&id) {
        return Err(Failure::new(Reason::InvalidArgument, "a numeric ID is 100 to 999999999"));
    }
    match store.vmid_holder(id).await? {
        Some(_) => Err(Failure::new(Reason::VmExists, format!("VM {id} already exists"))),
        None => Ok(id),
    }
}

/// What a VM that was only checked looks like.
fn checked(spec: &VmSpec, node: String, document: String) -> proto::v1::Vm {
    proto::v1::Vm {
        name: spec.name.to_string(),
        node,
        phase: Phase::Stopped.word().to_owned(),
        ha: spec.ha.enabled,
        cpus: spec.cpus,
        memory_bytes: spec.memory.0,
        document,
        vmid: spec.vmid,
        description: spec.description.clone(),
        tags: spec.tags.clone(),
        template: spec.template,
        protected: spec.protected,
        display: spec.has_display(),
        container: spec.container.is_some(),
        message: "checked only, nothing was created".to_owned(),
        ..proto::v1::Vm::default()
    }
}

fn name_taken(name: &Name) -> Failure {
    Failure::new(Reason::VmExists, format!("VM `{name}` already exists")).with_remedy(format!(
        "choose another name, or delete it with `clusterctl vm delete {name}`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_without_a_quorum_does_not_deny_the_creation() {
        let vm = "web".parse().unwrap();
        let reason = |reason| not_started(&vm, Failure::new(reason, "cause")).reason();
        assert_eq!(reason(Reason::NoQuorum), Reason::OutcomeUnknown);
        assert_eq!(reason(Reason::ResourceExhausted), Reason::ResourceExhausted);
    }
}
