//! New containers, from a template or as a clone.

use http::StatusCode;
use proto::v1::container_images_client::ContainerImagesClient;
use proto::v1::{
    ContainerCreateHeader, ContainerCreateRequest, CreateVmResponse, ImageSource, TaskRef, Vm,
};
use proto::{ByteSize, ContainerKind, ContainerSpec, Name, Reason, VmSpec};
use tonic::Status;

use super::{context, keep, settings, volumes};
use crate::client::api;
use crate::proxmox::wire::{Error, Params, Reply, Result};
use crate::proxmox::{Call, tasks, vms};

/// The names that a new container may get, in order. Host names need not be unique, but names are.
pub(super) fn names(hostname: Option<&str>, vmid: u32) -> Vec<Name> {
    let label = hostname.and_then(|name| name.split('.').next()).map(str::to_ascii_lowercase);
    let names = match label.filter(|label| label.contains(|it: char| it.is_ascii_lowercase())) {
        Some(label) => vec![label.clone(), format!("{label:.53}-{vmid}")],
        None => Vec::new(),
    };
    names.into_iter().chain([format!("ct-{vmid}")]).filter_map(|it| it.parse().ok()).collect()
}

/// `POOL:vztmpl/NAME` as `POOL/NAME`. A URL or a name in the catalogue stays as it is.
fn template(value: &str) -> Result<String> {
    match value.split_once(":vztmpl/") {
        Some((pool, name)) => Ok(format!("{pool}/{name}")),
        None if value.contains("://") || !value.contains([':', '/']) => Ok(value.to_owned()),
        None => Err(Error::parameter(
            "ostemplate",
            "write POOL:vztmpl/NAME; restore a backup with `clusterctl vm import`",
        )),
    }
}

/// The keys in which `spec` differs from `empty`, with the required ones.
pub(super) fn document(empty: &VmSpec, spec: &VmSpec) -> Result<String, toml::ser::Error> {
    let (defaults, mut table) = (toml::Table::try_from(empty)?, toml::Table::try_from(spec)?);
    for (key, value) in &defaults {
        if !["name", "memory"].contains(&key.as_str()) && table.get(key) == Some(value) {
            table.remove(key);
        }
    }
    toml::to_string(&table)
}

pub(super) async fn create(call: &Call, node: &str, mut params: Params) -> Result<Reply> {
    let vmid = vms::parse_vmid("vmid", &params.required("vmid")?)?;
    let reference = template(&params.required("ostemplate")?)?;
    for key in ["force", "restore", "unique", "ignore-unpack-errors"] {
        if params.flag(key)? {
            return Err(Error::parameter(key, "Holdfast supports only 0"));
        }
    }
    let (start, storage) = (params.flag("start")?, params.take("storage").unwrap_or_default());
    let root = volumes::new_root(&params.take("rootfs").unwrap_or_default(), storage);
    let root = root.map_err(|problem| Error::parameter("rootfs", problem))?;
    params.0.entry("cores".to_owned()).or_default();
    let context = context(call, &Vm::default()).await?;
    for name in names(params.0.get("hostname").map(String::as_str), vmid) {
        let empty = VmSpec::new(name, ByteSize(512 << 20));
        let container = Some(ContainerSpec::new(ContainerKind::System));
        let mut spec = VmSpec { vmid: Some(vmid), container, ..empty.clone() };
        let mut warnings = settings::apply(&mut spec, &[], &params, &context)?;
        keep(&mut spec, "rootfs", &root.kept);
        warnings.extend(root.warnings.iter().cloned());
        let document = document(&empty, &spec);
        let header = ContainerCreateHeader {
            document: document.map_err(|it| Error::new(StatusCode::BAD_REQUEST, it.to_string()))?,
            rootfs: Some(ImageSource { reference: reference.clone(), ..ImageSource::default() }),
            disk_bytes: Some(root.size_bytes),
            pool: root.pool.clone(),
            network: Some(String::new()),
            node: node.to_owned(),
            start,
            detach: true,
            ..ContainerCreateHeader::default()
        };
        match send(call, header).await {
            Ok(begun) => {
                let vm = Vm { vmid: Some(vmid), container: true, ..Vm::default() };
                warnings.extend(begun.warnings);
                let task = TaskRef { task_id: begun.task_id };
                return Ok(Reply { warnings, ..tasks::started(call, &vm, task).await? });
            }
            Err(status) if Reason::of(&status) == Reason::VmExists => {}
            Err(status) => return Err(status.into()),
        }
    }
    Err(Error::conflict(format!(
        "CT {vmid} already exists, or the name `ct-{vmid}` is taken: choose another ID"
    )))
}

async fn send(call: &Call, header: ContainerCreateHeader) -> Result<CreateVmResponse, Status> {
    let requests = tokio_stream::once(ContainerCreateRequest { header: Some(header), piece: None });
    let mut answers = api!(ContainerImagesClient, call.client).create(requests).await?.into_inner();
    let mut begun = None;
    // To its end, so that the audit log does not take the call for interrupted.
    while let Some(answer) = answers.message().await? {
        begun = answer.created.or(begun);
    }
    begun.ok_or_else(|| Reason::OutcomeUnknown.status("the call ended without a result"))
}

pub(super) async fn clone(call: &Call, vm: &Vm, mut params: Params) -> Result<Reply> {
    let newid = params.0.get("newid").map_or("", String::as_str);
    let vmid = vms::parse_vmid("newid", newid)?;
    if params.0.contains_key("name") {
        return Err(Error::parameter("name", "a container has a `hostname`"));
    }
    params.0.retain(|key, value| key != "hostname" || !value.is_empty());
    let candidates = names(params.0.get("hostname").map(String::as_str), vmid);
    let mut taken = Error::conflict(format!("CT {vmid} already exists"));
    for name in candidates {
        params.0.insert("name".to_owned(), name.to_string());
        match vms::clone(call, vm, params.clone()).await {
            Err(error) if error.message.contains("already exists") => taken = error,
            outcome => return outcome,
        }
    }
    Err(taken)
}
