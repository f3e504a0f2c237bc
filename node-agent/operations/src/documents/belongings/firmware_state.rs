//! UEFI variables and TPM state. Their images are named after the VM by default, so a new VM can
//! find those of an earlier one.

use cluster::Consistency;
use proto::{NodeId, Reason, VmSpec, keys};
use toml_edit::DocumentMut;

use super::history::had_state;
use crate::access::Caller;
use crate::documents::Documents;
use crate::documents::confined::find_image;
use crate::failure::Failure;

/// The state images whose names follow from the VM's name.
pub(super) fn default_images(spec: &VmSpec) -> Vec<String> {
    if spec.boot.variables.is_some() { Vec::new() } else { spec.state_images() }
}

pub(super) fn set_name(document: &mut DocumentMut, variables: &str) {
    if let Some(boot) = document.entry("boot").or_insert(toml_edit::table()).as_table_like_mut() {
        boot.insert("variables", toml_edit::value(variables));
    }
}

/// The document with state images that no VM has had.
pub(super) fn with_new_name(text: &str, spec: &VmSpec) -> Result<String, Failure> {
    let mut document: DocumentMut = text.parse().map_err(Failure::internal)?;
    let name = format!("{}-{:08x}.efivars", spec.name, uuid::Uuid::new_v4().as_fields().0);
    set_name(&mut document, &name);
    Ok(document.to_string())
}

/// For a VM whose disks this node is about to make: names other state images if the default ones
/// exist or are claimed.
pub(crate) async fn with_fresh_state(
    documents: &Documents,
    caller: &Caller,
    document: String,
) -> Result<String, Failure> {
    let cluster = documents.store.cluster();
    let spec = VmSpec::parse(&document).ok().filter(|_| !cluster.level().is_first_release());
    let Some(spec) = spec else { return Ok(document) };
    for image in default_images(&spec) {
        let (claim, _) = cluster.get(&keys::disk_claim(&image), Consistency::Stale).await?;
        if claim.is_some()
            || find_image(documents, caller, documents.node_id, &image).await?.is_some()
        {
            return with_new_name(&document, &spec);
        }
    }
    Ok(document)
}

/// Refuses a new VM that would get an earlier VM's state. A VM on a used first disk keeps the state,
/// which may hold the key of that disk. State that a user has imported is meant to be used.
pub(super) async fn check_new(
    documents: &Documents,
    caller: &Caller,
    spec: &VmSpec,
    owner: NodeId,
) -> Result<(), Failure> {
    let Some(first) = spec.disks.first() else { return Ok(()) };
    for image in default_images(spec) {
        if is_used(documents, caller, owner, &image).await?
            && !is_used(documents, caller, owner, &first.image).await?
        {
            let cause = format!("`{image}` holds the UEFI or TPM state of an earlier VM");
            return Err(refusal(spec, cause));
        }
    }
    Ok(())
}

/// Refuses used state that an existing VM would begin to use, unless its history shows that the state
/// is its own, as after `tpm = false`.
pub(super) async fn check_gained(
    documents: &Documents,
    caller: &Caller,
    before: &VmSpec,
    spec: &VmSpec,
    owner: NodeId,
) -> Result<(), Failure> {
    let had = before.state_images();
    for image in default_images(spec) {
        if !had.contains(&image)
            && is_used(documents, caller, owner, &image).await?
            && !had_state(&documents.store, &spec.name, &image).await?
        {
            let cause = format!("`{image}` may hold the UEFI or TPM state of an earlier VM");
            return Err(refusal(spec, cause));
        }
    }
    Ok(())
}

fn refusal(spec: &VmSpec, cause: String) -> Failure {
    Failure::new(Reason::InUse, cause).with_remedy(format!(
        "set `boot.variables` to another image name, or to \"{}\" to use that state",
        spec.variables_name()
    ))
}

async fn is_used(
    documents: &Documents,
    caller: &Caller,
    owner: NodeId,
    image: &str,
) -> Result<bool, Failure> {
    match find_image(documents, caller, owner, image).await {
        Ok(found) => Ok(found.is_some_and(|found| !found.unchanged)),
        // The same commit adds the pool, as when an export is applied to a new cluster.
        Err(failure) if failure.reason() == Reason::PoolNotFound => Ok(false),
        Err(failure) => Err(failure),
    }
}
