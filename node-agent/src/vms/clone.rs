//! `vm clone`: copies the disks of a VM for another one, and says what that one's document is. Whoever asked
//! creates it then, as any other VM.

use std::sync::Arc;

use cluster::Consistency;
use proto::{LifeSign, Name, VmSpec};
use toml_edit::{DocumentMut, value};
use tonic::Status;
use vmm_core::machine::VARIABLES_IMAGE;

use super::copying::{Source, parse};
use super::{image_uses, no_task};
use crate::access::Caller;
use crate::node::Node;
use crate::storage::{ImageKind, Pools};

/// Begins to copy a VM's disks for the VM `name`; gives the task's id. Its result has that one's document, and
/// the node that it must be created on where only that has the disks. For the owner.
///
/// # Errors
/// `NOT_FOUND`, `ALREADY_EXISTS`, `FAILED_PRECONDITION`: nothing was changed.
pub async fn copy(
    node: &Arc<Node>,
    caller: &Caller,
    vm: &Name,
    name: &Name,
) -> Result<String, Status> {
    let source = Source::find(node, vm).await?;
    if node.store.placement(name).await?.is_some() {
        return Err(Status::already_exists(format!("VM `{name}` already exists")));
    }
    let renamed = |image: &str| image_of(image, vm, name);
    let document = document_of(&source, name, renamed)?;
    let spec = parse(vm, &source.document.value)?;
    let uses = image_uses(&spec).map(|used| (used.image.into_owned(), used.kind));
    let uses: Vec<(String, ImageKind)> = uses.collect();
    let made: Vec<_> = source.disks.iter().map(|(_, image)| renamed(image)).collect();
    let (node_, vm_, name_) = (node.clone(), vm.clone(), name.clone());
    node.tasks
        .spawn("vm.copy", vm.as_str(), &caller.user, move |task| async move {
            let task = Arc::new(task);
            let pools = node_.store.pools(Consistency::Stale).await.map_err(Status::from)?;
            let pools = Pools::new(pools);
            let shared = uses.iter().all(|(image, _)| pools.is_shared(image).unwrap_or(true));
            let begin = {
                let (vm, name) = (vm_.clone(), name_.clone());
                move |image: &str| {
                    let used = uses.iter().find(|(used, _)| used == image);
                    let kind = used.map_or(ImageKind::Disk, |(_, kind)| *kind);
                    pools.begin_clone(image, &image_of(image, &vm, &name), kind)
                }
            };
            source.copy(&node_, &task, begin, None).await?.commit().await?;
            task.log(format!("the disks of {vm_} are copied for {name_}"));
            let at = if shared { String::new() } else { node_.name().to_string() };
            Ok(Some(serde_json::json!({ "document": document, "node": at, "images": made })))
        })
        .map_err(no_task)
}

/// The copy's name: the VM's own at its beginning is replaced, else the new one goes before it.
fn image_of(image: &str, vm: &Name, name: &Name) -> String {
    let (pool, file) = image.split_once('/').unwrap_or(("", image));
    let rest = file.strip_prefix(vm.as_str());
    match rest.filter(|rest| !rest.starts_with(|next: char| next.is_ascii_alphanumeric())) {
        Some(rest) => format!("{pool}/{name}{rest}"),
        None => format!("{pool}/{name}-{file}"),
    }
}

/// The source's document with another name and the new disks, less what is the source's alone: addresses.
fn document_of(
    source: &Source,
    name: &Name,
    renamed: impl Fn(&str) -> String,
) -> Result<String, Status> {
    let broken = |error: String| Status::failed_precondition(format!("its document: {error}"));
    let mut document: DocumentMut = source
        .document
        .value
        .parse()
        .map_err(|error: toml_edit::TomlError| broken(error.to_string()))?;
    document["name"] = value(name.as_str());
    // The variables of its firmware follow from its name.
    let is_disk = |(index, _): &&(u32, String)| *index != u32::from(VARIABLES_IMAGE);
    for (index, image) in source.disks.iter().filter(is_disk) {
        let index = usize::try_from(*index).unwrap_or(usize::MAX);
        document["disks"][index]["image"] = value(renamed(image));
    }
    let cards = VmSpec::parse(&source.document.value).map_or(0, |spec| spec.nics.len());
    for card in 0..cards {
        if let Some(card) = document["nics"][card].as_table_like_mut() {
            card.remove("mac");
        }
    }
    if let Some(table) = document.get_mut("cloud_init").and_then(|it| it.as_table_like_mut()) {
        table.remove("network");
    }
    if let Some(ha) = document.get_mut("ha").and_then(|it| it.as_table_like_mut()) {
        for key in ["ready", "heartbeat"] {
            let sign: Option<LifeSign> = ha.get(key).and_then(|it| it.as_str()?.parse().ok());
            if sign != Some(LifeSign::GuestAgent) {
                ha.remove(key);
            }
        }
    }
    let document = document.to_string();
    VmSpec::parse(&document).map_err(|error| broken(error.to_string()))?;
    Ok(document)
}

#[cfg(test)]
mod tests {
    use proto::{Generation, Revision};

    use super::*;
    use crate::store::Versioned;

    #[test]
    fn a_clone_has_its_own_disks_and_no_address_of_the_others() {
        let text = "# the shop\nname = \"web\"\nmemory = \"64MiB\"\nboot.uefi = true\n\
                    [[disks]]\nimage = \"p/web.raw\"\n\
                    [[disks]]\nimage = \"p/base\"\nreadonly = true\n[[disks]]\nimage = \"p/data\"\n\
                    [[nics]]\nnetwork = \"lan\"\nmac = \"52:54:00:12:34:56\"\n\
                    [cloud_init]\nnetwork = \"version: 2\"\n[ha]\nenabled = true\nready = \"10.0.0.5:80\"\n\
                    heartbeat = \"guest-agent\"\n";
        let (web, shop): (Name, Name) = ("web".parse().unwrap(), "shop".parse().unwrap());
        let variables = VmSpec::parse(text).unwrap().uefi_variables().unwrap();
        let disks = vec![
            (0, "p/web.raw".to_owned()),
            (2, "p/data".to_owned()),
            (u32::from(VARIABLES_IMAGE), variables.clone()),
        ];
        let document = Versioned { value: text.to_owned(), revision: Revision(1) };
        let source = Source::of(web.clone(), false, Generation(1), document, disks);
        let copied = document_of(&source, &shop, |image| image_of(image, &web, &shop)).unwrap();
        let expected = text
            .replace("name = \"web\"", "name = \"shop\"")
            .replace("p/web.raw", "p/shop.raw")
            .replace("p/data", "p/shop-data")
            .replace("mac = \"52:54:00:12:34:56\"\n", "")
            .replace("network = \"version: 2\"\n", "")
            .replace("ready = \"10.0.0.5:80\"\n", "");
        assert_eq!(copied, expected);
        let copy = VmSpec::parse(&copied).unwrap().uefi_variables();
        assert_eq!(copy, Some(image_of(&variables, &web, &shop)));
        assert_eq!(image_of("p/website.raw", &web, &shop), "p/shop-website.raw");
    }
}
