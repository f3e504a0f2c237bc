//! Creates VMs, and reads and writes their documents as Proxmox settings.

use std::collections::BTreeMap;

use http::StatusCode;
use proto::v1::config_client::ConfigClient;
use proto::v1::storage_client::StorageClient;
use proto::v1::upgrades_client::UpgradesClient;
use proto::v1::vms_client::VmsClient;
use proto::v1::{
    CommitRequest, CreateVmRequest, DeleteImageRequest, FileChange, GetRequest, ImportDisksRequest,
    ListImagesRequest, Refusal, RenameVmRequest, ShowVmRequest, TaskRef, Vm,
};
use proto::{ByteSize, MachineType, Name, Reason, VmId, VmSpec};
use serde_json::{Map, Value};
use tonic::{Code, Status};

use super::config::{self, Context};
use super::wire::{Error, Params, Reply, Result, items};
use super::{Call, cluster, files, tasks, vms};
use crate::client::api;

/// How often a change is repeated when somebody else writes the document meanwhile.
const TRIES: usize = 8;
/// Makes `Storage.ListImages` look only at the images that it names.
const ONLY_IMAGES: &str = "holdfast-only-images";

async fn context(call: &Call, vm: &Vm) -> Result<Context> {
    Ok(Context {
        networks: cluster::networks(call).await?,
        id: vm.id.parse().ok().map(VmId),
        vmid: vm.vmid,
        runs: vms::has_process(vm),
        has_run: vm.generation > 1,
        macs: vm.network_cards.iter().map(|card| card.mac.clone()).collect(),
        ..Context::default()
    })
}

/// Whether `machine`, `keyboard` or a disk's `backup` is given, but the cluster's level does not allow it yet.
async fn lacks_level(call: &Call, params: &Params) -> bool {
    let depends = |(key, value): (&String, &String)| {
        key == "machine" || key == "keyboard" || value.contains("backup=")
    };
    if !params.0.iter().any(depends) {
        return false;
    }
    let status = api!(UpgradesClient, call.client).status(proto::v1::UpgradeStatusRequest {}).await;
    status.is_ok_and(|status| status.into_inner().level < proto::Level::TWO.0)
}

fn apply(
    spec: &mut VmSpec,
    params: Params,
    context: &Context,
    lacks_level: bool,
) -> Result<config::Applied> {
    let mut applied = config::apply(spec, params, context)?;
    for disk in spec.disks.iter_mut().filter(|disk| lacks_level && disk.backup.is_some()) {
        disk.backup = None;
        applied.warnings.push(
            "`backup=0` has no effect until the upgrade is finished: set it again then".to_owned(),
        );
    }
    if lacks_level && spec.machine == Some(MachineType::Q35V2) {
        spec.machine = Some(MachineType::Q35V1);
    }
    if let Some(layout) = spec.keyboard.take_if(|_| lacks_level) {
        spec.proxmox.insert("keyboard".to_owned(), layout.proxmox_word().to_owned());
    }
    Ok(applied)
}

pub(super) async fn show(call: &Call, vm: &Vm, mut params: Params) -> Result<Reply> {
    let document =
        if params.flag("current")? { vm.document.as_str() } else { vms::next_document(vm) };
    params.finish()?;
    Ok(Value::Object(settings(call, vm, document).await?).into())
}

pub(super) async fn pending(call: &Call, vm: &Vm, params: Params) -> Result<Reply> {
    params.finish()?;
    let current = settings(call, vm, &vm.document).await?;
    let next = settings(call, vm, vms::next_document(vm)).await?;
    Ok(config::list_pending(&current, &next).into())
}

async fn settings(call: &Call, vm: &Vm, document: &str) -> Result<Map<String, Value>> {
    let spec = vms::parse_document(document)?;
    let context = Context { sizes: image_sizes(call, &spec).await, ..context(call, vm).await? };
    let mut settings = config::show(&spec, &context);
    settings.insert("digest".to_owned(), config::digest(vms::next_document(vm)).into());
    // Holdfast uses a guest agent without being told to.
    if vm.guest_agent.as_ref().is_some_and(|agent| agent.answers) {
        settings.entry("agent").or_insert_with(|| "1".into());
    }
    Ok(settings)
}

/// The sizes that the document does not state, as far as this node finds the images.
async fn image_sizes(call: &Call, spec: &VmSpec) -> BTreeMap<String, u64> {
    let disks = spec.disks.iter().filter(|disk| disk.size.is_none()).map(|disk| &disk.image);
    let images: Vec<&String> = disks.chain(spec.discs()).collect();
    let mut sizes = BTreeMap::new();
    for image in images {
        let (Some((pool, name)), Ok(only)) = (image.split_once('/'), image.parse()) else {
            continue;
        };
        let mut request = tonic::Request::new(ListImagesRequest { pool: pool.to_owned() });
        request.metadata_mut().insert(ONLY_IMAGES, only);
        if let Ok(listed) = api!(StorageClient, call.client).list_images(request).await {
            let found = listed.into_inner().images.into_iter().find(|found| found.name == name);
            sizes.extend(found.map(|found| (image.clone(), found.size_bytes)));
        }
    }
    sizes
}

/// The name in the cluster for the name that a client gives. `present` is the VM's name, if it exists.
pub(super) async fn own_name(
    call: &Call,
    given: Option<&str>,
    vmid: u32,
    present: &str,
) -> Result<Name> {
    // The cluster would refuse the name first, which may only be derived from the ID.
    if present.is_empty() && vms::find_any(call, &vmid.to_string()).await.is_ok() {
        return Err(Error::conflict(format!("VM {vmid} already exists: choose another ID")));
    }
    let Some(given) = given else { return vms::parse_name(None, vmid) };
    let [plain, numbered] =
        config::own_names(given, vmid).map_err(|why| Error::parameter("name", why))?;
    let request = ShowVmRequest { vm: plain.clone() };
    let is_taken = plain != present && api!(VmsClient, call.client).show(request).await.is_ok();
    vms::parse_name(Some(if is_taken { numbered } else { plain }), vmid)
}

pub(super) async fn create(call: &Call, node: &str, mut params: Params) -> Result<Reply> {
    let vmid = vms::parse_vmid("vmid", &params.required("vmid")?)?;
    let (given, start) = (params.take("name").filter(|it| !it.is_empty()), params.flag("start")?);
    let name = own_name(call, given.as_deref(), vmid, "").await?;
    // These matter only with `archive`, which is refused.
    params.ignore(&["node", "storage", "force", "unique", "skiplock"]);
    let text =
        format!("name = \"{name}\"\nvmid = {vmid}\nmachine = \"q35\"\nmemory = \"512MiB\"\n");
    let empty = VmSpec::new(name.clone(), ByteSize(512 << 20));
    let empty = VmSpec { vmid: Some(vmid), machine: Some(MachineType::Q35), ..empty };
    let mut spec = empty.clone();
    config::set_name(&mut spec, given.as_deref(), &name);
    let lacks_level = lacks_level(call, &params).await;
    let snippets = files::snippets(call, node, &params).await?;
    let context = Context { snippets, ..context(call, &Vm::default()).await? };
    let mut applied = apply(&mut spec, params, &context, lacks_level)?;
    if !applied.imports.is_empty() {
        let request = ImportDisksRequest {
            vm: name.to_string(),
            node: node.to_owned(),
            document: config::rewrite(&text, &empty, &spec)?,
            start,
            ..ImportDisksRequest::default()
        };
        let task = files::import(call, request, &applied).await?;
        let started = tasks::started(call, &Vm { vmid: Some(vmid), ..Vm::default() }, task).await?;
        return Ok(Reply { warnings: applied.warnings, ..started });
    }
    let created = loop {
        let document = config::rewrite(&text, &empty, &spec)?;
        let request = CreateVmRequest {
            document,
            start,
            node: node.to_owned(),
            ..CreateVmRequest::default()
        };
        let status = match api!(VmsClient, call.client).create(request).await {
            Ok(created) => break created.into_inner(),
            Err(status) => status,
        };
        if Reason::of(&status) == Reason::VmExists {
            return Err(Error::conflict(format!(
                "VM {vmid} or its name already exists: {}",
                status.message()
            )));
        }
        // A user with only grants cannot ask for the feature level beforehand.
        if Reason::of(&status) != Reason::FeatureLevelTooLow || !config::drop_cpu_level(&mut spec) {
            return Err(status.into());
        }
        applied.warnings.push(config::NO_CPU_LEVELS.to_owned());
    };
    let vm = created.vm.unwrap_or_default();
    if created.task_id.is_empty() {
        return Ok(tasks::finished(call, "qmcreate", &vm, applied.warnings));
    }
    let started = tasks::started(call, &vm, TaskRef { task_id: created.task_id }).await?;
    Ok(Reply { warnings: applied.warnings, ..started })
}

pub(super) async fn update(call: &Call, vm: &Vm, params: Params) -> Result<Reply> {
    let (warnings, task) = begin_update(call, vm, params).await?;
    if let Some(task) = task {
        tasks::wait(&call.client, &task).await?;
    }
    Ok(Reply { data: Value::Null, warnings })
}

pub(super) async fn update_as_task(call: &Call, vm: &Vm, params: Params) -> Result<Reply> {
    match begin_update(call, vm, params).await? {
        (warnings, Some(task)) => Ok(Reply { warnings, ..tasks::started(call, vm, task).await? }),
        (warnings, None) => Ok(tasks::finished(call, "qmconfig", vm, warnings)),
    }
}

/// A change of the VM's name in this API.
struct NewName {
    given: Option<String>,
    /// The VM's name in the cluster afterwards. Only a stopped VM can get another.
    own: Name,
}

/// Takes `name`, also from the list in `delete`.
async fn new_name(call: &Call, vm: &Vm, params: &mut Params) -> Result<Option<NewName>> {
    let deleted = params.take("delete").unwrap_or_default();
    let (names, others): (Vec<&str>, Vec<&str>) = items(&deleted).partition(|key| *key == "name");
    params.0.insert("delete".to_owned(), others.join(","));
    let given = match params.take("name") {
        None if names.is_empty() => return Ok(None),
        given => given.filter(|name| !name.is_empty()),
    };
    let spec = vms::parse_document(vms::next_document(vm))?;
    if given.as_deref() == config::shown_name(&spec) {
        return Ok(None);
    }
    let wanted = own_name(call, given.as_deref(), vm.vmid.unwrap_or_default(), &vm.name).await?;
    let own = if given.is_some() && vms::is_stopped(vm) { wanted } else { spec.name };
    Ok(Some(NewName { given, own }))
}

/// Returns the warnings, and the task of `import-from` if it may still run.
async fn begin_update(
    call: &Call,
    vm: &Vm,
    mut params: Params,
) -> Result<(Vec<String>, Option<TaskRef>)> {
    let name = new_name(call, vm, &mut params).await?;
    let (digest, reverted) = (params.take("digest"), params.take("revert"));
    params.ignore(&["background_delay", "storage"]);
    let snippets = files::snippets(call, &vm.node, &params).await?;
    let context = Context { snippets, ..context(call, vm).await? };
    let lacks_level = lacks_level(call, &params).await;
    let apply = |spec: &mut VmSpec| -> Result<config::Applied> {
        if let Some(keys) = &reverted {
            config::revert(spec, &vms::parse_document(&vm.document)?, keys, &context)?;
        }
        let applied = apply(spec, params.clone(), &context, lacks_level)?;
        if let Some(name) = &name {
            config::set_name(spec, name.given.as_deref(), &name.own);
        }
        Ok(applied)
    };
    let renamed = name.as_ref().map(|name| name.own.to_string()).filter(|own| *own != vm.name);
    let (mut applied, pending) = if files::has_imports(&params) {
        let (applied, task) =
            files::change_with_imports(call, vm, digest.as_deref(), apply).await?;
        if renamed.is_none() && applied.destroy.is_empty() {
            return Ok((applied.warnings, Some(task)));
        }
        tasks::wait(&call.client, &task).await?;
        (applied, String::new())
    } else {
        change(call, vm, digest.as_deref(), apply).await?
    };
    for (key, image) in &applied.destroy {
        destroy(call, vm, key, image).await?;
    }
    if let Some(name) = renamed {
        api!(VmsClient, call.client).rename(RenameVmRequest { vm: vm.name.clone(), name }).await?;
    } else if name.is_some_and(|name| name.given.is_some()) && !vms::is_stopped(vm) {
        applied.warnings.push(config::warnings::NAME_STAYS.to_owned());
    }
    applied.warnings.extend(Some(pending).filter(|pending| !pending.is_empty()));
    Ok((applied.warnings, None))
}

/// Deletes a detached disk, and then its key. After a failure the key is still there.
pub(super) async fn destroy(call: &Call, vm: &Vm, key: &str, image: &str) -> Result<()> {
    let (pool, name) = image.split_once('/').unwrap_or_default();
    // This node can have another image of the same name.
    if !cluster::is_shared(&cluster::find_pool(call, pool).await?) && vm.node != call.session.node {
        let node = &vm.node;
        return Err(Error::conflict(format!(
            "`{image}` is local to node {node}: send `delete={key}` to that node"
        )));
    }
    let request = DeleteImageRequest { pool: pool.to_owned(), name: name.to_owned() };
    match api!(StorageClient, call.client).delete_image(request).await {
        // The disk of a VM that never ran has no image.
        Err(status) if Reason::of(&status) != Reason::ImageNotFound => {
            let error = Error::from(status);
            return Err(Error::new(
                error.status,
                format!("`{image}` is kept as {key}: {}", error.message),
            ));
        }
        _ => {}
    }
    let forget = |spec: &mut VmSpec| -> Result<()> {
        spec.proxmox.remove(key);
        Ok(())
    };
    change(call, vm, None, forget).await.map(drop)
}

pub(super) async fn unlink(call: &Call, vm: &Vm, mut params: Params) -> Result<Reply> {
    let (keys, force) = (params.required("idlist")?, params.flag("force")?);
    params.finish()?;
    let settings = [("delete".to_owned(), keys), ("force".to_owned(), force.to_string())];
    update(call, vm, Params(settings.into())).await
}

pub(super) async fn template(call: &Call, vm: &Vm, params: Params) -> Result<Reply> {
    params.finish()?;
    let convert = |spec: &mut VmSpec| -> Result<()> {
        spec.template = true;
        Ok(())
    };
    change(call, vm, None, convert).await?;
    Ok(tasks::finished(call, "qmtemplate", vm, Vec::new()))
}

/// Changes a VM's document with its pending changes. Returns the result of `edit`, and what does not hold yet for a running VM.
pub(super) async fn change<T: Send>(
    call: &Call,
    vm: &Vm,
    digest: Option<&str>,
    edit: impl Fn(&mut VmSpec) -> Result<T> + Send,
) -> Result<(T, String)> {
    let (path, mut client) = (format!("vms/{}.toml", vm.name), api!(ConfigClient, call.client));
    let mut lacks_cpu_levels = false;
    for _ in 0..TRIES {
        let file = client
            .get(GetRequest { key: path.clone(), pending: true, ..GetRequest::default() })
            .await?
            .into_inner()
            .kv;
        let file = file.ok_or_else(|| Error::missing(format!("VM `{}`", vm.name)))?;
        let text = String::from_utf8_lossy(&file.value).into_owned();
        config::check_digest(digest, &text)?;
        let before = vms::parse_document(&text)?;
        let mut after = before.clone();
        let result = edit(&mut after)?;
        let is_baseline = lacks_cpu_levels && config::drop_cpu_level(&mut after);
        let content = Some(config::rewrite(&text, &before, &after)?.into_bytes());
        let change =
            FileChange { path: path.clone(), expected_revision: Some(file.mod_revision), content };
        let committed = client
            .commit(CommitRequest { changes: vec![change], dry_run: false, pending: true })
            .await?
            .into_inner();
        let needs_level = |it: &Refusal| it.reason_code == Reason::FeatureLevelTooLow.as_str();
        if committed.refusals.iter().any(needs_level) && config::drop_cpu_level(&mut after) {
            lacks_cpu_levels = true;
            continue;
        }
        match committed.refusals.first() {
            None if is_baseline => return Ok((result, config::NO_CPU_LEVELS.to_owned())),
            None => return Ok((result, committed.pending)),
            Some(refusal) if refusal.present_revision.is_some() => {}
            Some(refusal) => {
                let code = i32::try_from(refusal.code).map_or(Code::Unknown, Code::from_i32);
                return Err(Status::new(code, refusal.reason.clone()).into());
            }
        }
    }
    Err(Error::new(StatusCode::CONFLICT, "others keep changing the VM's configuration: try again"))
}
