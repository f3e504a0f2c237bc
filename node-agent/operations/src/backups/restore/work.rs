//! The steps of a restore: plan, check, make the images, write the document.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cluster::Consistency;
use proto::record::{Phase, Placement};
use proto::v1::CreateVmRequest;
use proto::{Name, Reason, Revision, VmId, VmSpec, parse_image};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use uuid::Uuid;

use super::contents::Contents;
use super::download::download;
use super::names::split;
use super::plan::{Found, Item, Mode, Plan, Surroundings, Wish, plan};
use super::{finish, second_copy};
use crate::access::Caller;
use crate::backups::catalog::Entry;
use crate::backups::dump::Dumps;
use crate::backups::handles::Restores;
use crate::backups::repo::Repo;
use crate::documents::belongings::{self, Origin, Past, Revert};
use crate::failure::Failure;
use crate::images::{Destination, NoFiles, Progress, Wanted, io_failure};
use crate::operation::{Operation, Resource};
use crate::reconcile::disk_moves::former_images;
use crate::storage::StorageError;
use crate::task::TaskContext;
use crate::vms::cleanup;
use crate::vms::create::{create_on_leader, free_vmid};

/// The pool of a replaced image may hang, and be the reason for the restore.
const OLD_POOL_LIMIT: Duration = Duration::from_secs(30);

/// The VM that a restore writes.
#[derive(Debug)]
pub(in crate::backups) enum Target {
    /// A stopped VM, and the revision of its document.
    Present(Box<Placement>, Revision),
    /// `node` may be empty. A `temporary` VM is started, and its creation commits nothing.
    New { id: VmId, node: String, temporary: bool },
}

/// The restore of one backup, on the node that makes its images.
#[derive(Debug)]
pub(in crate::backups) struct Work<'a> {
    handles: &'a Restores,
    op: &'a Operation,
    task: &'a TaskContext,
    repo: Repo,
    snapshot: String,
    name: Name,
    plan: Plan,
    /// The backup's firewall document.
    firewall: Option<String>,
    /// The networks that replace those of the backup.
    networks: BTreeMap<String, Name>,
    /// The ID of the VM that was backed up.
    pub(in crate::backups) vm_id: VmId,
    /// The VM gets that ID again.
    pub(super) is_original: bool,
}

/// Stops waiting for `work` when the task is cancelled. So `work` must not change anything.
async fn abandonable<T: Send + 'static>(
    task: &TaskContext,
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    tokio::select! {
        done = spawn_blocking(work) => done?,
        () = task.cancel().cancelled() => Err(cancelled()),
    }
}

pub(in crate::backups) fn cancelled() -> Failure {
    Failure::new(Reason::Cancelled, "the task was cancelled")
}

pub(in crate::backups) fn is_stopped(placement: &Placement) -> bool {
    matches!(placement.phase, Phase::Stopped | Phase::Error | Phase::Unplaceable)
}

impl<'a> Work<'a> {
    /// Reads the backup's description, and plans. Changes nothing.
    pub(in crate::backups) async fn plan(
        handles: &'a Restores,
        op: &'a Operation,
        (repo, entry): (&Repo, &Entry),
        mut wish: Wish,
    ) -> Result<Work<'a>, Failure> {
        let task: &TaskContext = op.task();
        task.progress("reading the backup", 0, 0);
        let dumps = Dumps::new(repo, &entry.id, task);
        let contents = abandonable(task, move || Contents::read(&dumps)).await?;
        let store = handles.backups.store.clone();
        let pools = store.open_pools(Consistency::Linearizable).await?;
        let (vm_id, name) = (contents.vm_id, wish.name.clone());
        let vms: BTreeSet<Name> = handles.board.view().placements.keys().cloned().collect();
        if matches!(wish.mode, Mode::Original) && is_alive(handles, vm_id).await? {
            wish.mode = Mode::Copy;
        }
        let is_original = matches!(wish.mode, Mode::Original);
        let (firewall, networks) = (contents.firewall.clone(), wish.networks.clone());
        let vmid = contents.spec.vmid;
        let is_vmid_free = vmid.is_none() || free_vmid(&store, vmid).await.is_ok();
        let mut former = Vec::new();
        if let Mode::InPlace(text) = &wish.mode {
            let disks = VmSpec::parse(text).map(|spec| spec.disks.clone()).unwrap_or_default();
            for disk in disks {
                former.push(former_images(&store, &disk.image).await?);
            }
        }
        let decide = move || {
            let find = |image: &str| -> Result<Found, Failure> {
                match pools.existing(image) {
                    Err(StorageError::MissingImage { .. }) => {}
                    found => return Ok(found.map(|_| Found::Image)?),
                }
                let uses = BTreeSet::from([(image.to_owned(), false), (image.to_owned(), true)]);
                let users =
                    Handle::current().block_on(store.image_users(&uses, Consistency::Stale));
                Ok(if users?.is_empty() { Found::Nothing } else { Found::Reference })
            };
            let records: Vec<_> = pools.records().cloned().collect();
            let around = Surroundings {
                pools: &records,
                find: &find,
                has_vm: &|vm: &Name| vms.contains(vm),
                former: &former,
                is_vmid_free,
                mark: Uuid::new_v4().as_fields().0,
            };
            plan(&contents, &wish, &around)
        };
        let plan = abandonable(task, decide).await?;
        let (repo, snapshot) = (repo.clone(), entry.id.clone());
        Ok(Self {
            handles,
            op,
            task,
            repo,
            snapshot,
            name,
            plan,
            firewall,
            networks,
            vm_id,
            is_original,
        })
    }

    /// The images that [`Self::run`] makes.
    pub(in crate::backups) fn images(&self) -> Vec<String> {
        self.plan.items.iter().map(|item| item.image.clone()).collect()
    }

    /// The UEFI variables and the TPM state. The first start creates those that the backup lacks.
    pub(in crate::backups) fn state_images(&self) -> Vec<String> {
        VmSpec::parse(&self.plan.document).map(|spec| spec.state_images()).unwrap_or_default()
    }

    /// Makes the images, then writes the document. Returns the VM's former images that stay.
    pub(in crate::backups) async fn run(
        &self,
        caller: &Caller,
        target: &Target,
    ) -> Result<Vec<String>, Failure> {
        let op = self.op;
        if let Some(trial) = &self.plan.trial {
            self.write(&caller.for_new_request(), target, trial, true).await?;
        }
        let images = self.images().into_iter().map(|image| Resource::NewImage { image }).collect();
        op.making("restoring", images).await?;
        self.make_images().await?;
        let mut kept = BTreeMap::new();
        let afterwards = match target {
            Target::New { temporary: true, .. } => {
                let caller = caller.for_new_request().committing(op.ticket().guard_only());
                self.write(&caller, target, &self.plan.document, false).await?;
                return Ok(Vec::new());
            }
            Target::New { id, .. } => {
                vec![Resource::RestoredVm {
                    id: *id,
                    is_pc: self.is_pc(),
                    event: self.event(caller),
                }]
            }
            Target::Present(present, _) => {
                let mut replaced = Vec::new();
                for image in &self.plan.replaced {
                    match self.deletion(image, present).await {
                        Ok(resource) => replaced.extend(resource),
                        Err(failure) => {
                            drop(kept.insert(image.clone(), failure.cause().to_owned()))
                        }
                    }
                }
                replaced
            }
        };
        op.afterwards("switching", afterwards).await?;
        let caller = caller.for_new_request().committing(op.ticket());
        self.write(&caller, target, &self.plan.document, false).await?;
        op.committed().await;
        match target {
            Target::Present(..) => Ok(self.report_former(kept).await),
            Target::New { .. } => Ok(Vec::new()),
        }
    }

    fn is_pc(&self) -> bool {
        VmSpec::parse(&self.plan.document).is_ok_and(|spec| spec.is_pc())
    }

    fn event(&self, caller: &Caller) -> String {
        format!("restored from backup {:.8} by {}", self.snapshot, caller.user)
    }

    async fn make_images(&self) -> Result<(), Failure> {
        let bytes = |item: &Item| item.data_bytes().unwrap_or(item.size_bytes);
        let total: u64 = self.plan.items.iter().map(bytes).sum();
        let mut done = 0;
        for item in &self.plan.items {
            let (pool, name) = parse_image(&item.image).map_err(StorageError::from)?;
            let destination = self.handles.images.destination(&pool).await?;
            let dumps = Dumps::new(&self.repo, &self.snapshot, self.task);
            let (own, vm, task) = (item.clone(), self.name.clone(), self.task.clone());
            let wanted = Wanted {
                name: name.to_owned(),
                kind: Some(item.kind),
                raw: item.kind.is_disk(),
                of_vm: true,
                ..Wanted::default()
            };
            let id = self.op.id().to_string();
            let make = move || {
                let destination = destination.making(&id)?;
                let to = if own.is_written {
                    destination.for_disk(&wanted.name, &vm, 0)?
                } else {
                    destination
                };
                make_image(&dumps, &own, (&to, &wanted), |step, more| {
                    task.progress(step, total.min(done + more), total)
                })
            };
            spawn_blocking(make).await??;
            done += bytes(item);
            self.op.point("restored");
            self.task.log(format!("restored {}", item.image));
        }
        if self.task.cancel().is_cancelled() { Err(cancelled()) } else { Ok(()) }
    }

    async fn write(
        &self,
        caller: &Caller,
        target: &Target,
        document: &str,
        dry_run: bool,
    ) -> Result<(), Failure> {
        let (backups, vm) = (&self.handles.backups, &self.name);
        let firewall = self.firewall.as_deref();
        let warnings = match target {
            Target::New { id, node, temporary } => {
                let mut request = CreateVmRequest {
                    document: document.to_owned(),
                    node: if self.plan.is_bound { backups.peers.own_name() } else { node.clone() },
                    id: id.0.to_string(),
                    start: *temporary && !dry_run,
                    dry_run,
                    ..CreateVmRequest::default()
                };
                let firewall = if *temporary { None } else { firewall };
                let origin = Origin::Backup { firewall, networks: &self.networks };
                let warnings = belongings::prepare(&backups.store, origin, &mut request).await?;
                let created = create_on_leader(&backups.vms, &backups.documents, caller, request);
                [warnings, Box::pin(created).await?.warnings].concat()
            }
            Target::Present(then, revision) => {
                if self.plan.is_bound && then.owner != backups.node_id {
                    let owner = backups.peers.name_of(then.owner);
                    let cause = format!("the disks of VM `{vm}` must be restored on its node");
                    return Err(Failure::new(Reason::FailedPrecondition, cause)
                        .with_remedy(format!("add `--node {owner}`")));
                }
                let (is_pc, event) = (self.is_pc(), self.event(caller));
                let mark = |placement: &mut Placement| -> Result<(), Failure> {
                    if placement.generation != then.generation {
                        let cause = format!("VM `{vm}` was started or moved during the restore");
                        return Err(Failure::new(Reason::Conflict, cause).with_remedy("try again"));
                    }
                    // Saved memory must never resume on other disks. Its snapshot still has it.
                    placement.resume = None;
                    finish::mark_restored(placement, is_pc, &event);
                    Ok(())
                };
                let revert = Revert {
                    past: Past::Backup { firewall },
                    vm,
                    vm_id: then.vm_id,
                    document,
                    revision: *revision,
                    dry_run,
                    placement: &mark,
                    extend: &|txn| txn,
                };
                Box::pin(belongings::revert(&backups.documents, caller, revert)).await?
            }
        };
        if !dry_run {
            for warning in self.plan.notes.iter().chain(&warnings) {
                self.task.log(format!("warning: {warning}"));
            }
        }
        Ok(())
    }

    /// Logs and returns the former images that stay. `kept` has those known before the commit, with
    /// the reasons.
    async fn report_former(&self, mut kept: BTreeMap<String, String>) -> Vec<String> {
        self.warn_of_snapshots().await;
        if let Err(failure) = self.await_second_copies().await {
            self.op.forget(|resource| matches!(resource, Resource::ReplacedImage { .. }));
            for image in &self.plan.replaced {
                kept.insert(image.clone(), failure.cause().to_owned());
            }
        }
        for image in &self.plan.detached {
            kept.insert(image.clone(), "it is not in the backup, and is now detached".to_owned());
        }
        for (image, reason) in &kept {
            self.task.log(format!("kept {image}: {reason}"));
        }
        kept.into_keys().collect()
    }

    async fn await_second_copies(&self) -> Result<(), Failure> {
        let pools = self.handles.backups.store.open_pools(Consistency::Stale).await?;
        let (task, images) = (self.task.clone(), self.images());
        spawn_blocking(move || {
            images.iter().try_for_each(|it| second_copy::wait(&pools, &task, it))
        })
        .await?
    }

    async fn warn_of_snapshots(&self) {
        let (vm, Plan { replaced, detached, .. }) = (&self.name, &self.plan);
        let Ok(snapshots) = self.handles.backups.store.snapshots(vm).await else { return };
        for (name, snapshot) in snapshots {
            if snapshot
                .disks
                .iter()
                .any(|it| replaced.contains(&it.image) || detached.contains(&it.image))
            {
                self.task.log(format!(
                    "warning: snapshot `{name}` is of the former disks, and cannot be restored while the VM \
                     has the new ones; `clusterctl vm snapshot delete {vm} {name}` removes it"
                ));
            }
        }
    }

    /// The deletion of a replaced image, or why it must stay. `None`: it does not exist.
    async fn deletion(
        &self,
        image: &str,
        present: &Placement,
    ) -> Result<Option<Resource>, Failure> {
        let store = &self.handles.backups.store;
        if present.vm_id != self.vm_id {
            return Err(Failure::new(Reason::InUse, "the backup is of another VM with this name"));
        }
        for (name, snapshot) in store.snapshots(&self.name).await? {
            if snapshot.disks.iter().any(|disk| disk.image == image) {
                return Err(Failure::new(Reason::InUse, format!("snapshot `{name}` needs it")));
            }
        }
        let pools = store.open_pools(Consistency::Stale).await?;
        let pool = split(image).0;
        let is_local =
            pools.records().any(|it| it.name.as_str() == pool && !it.kind.capabilities().shared);
        // This node's image with that name is another one.
        if is_local && present.owner != self.handles.backups.node_id {
            return Err(Failure::new(Reason::InUse, "it is in a local pool of another node"));
        }
        let old = tokio::time::timeout(OLD_POOL_LIMIT, cleanup::old(&pools, image)).await;
        let old =
            old.map_err(|_| Failure::new(Reason::StorageUnavailable, "its pool does not answer"))??;
        let Some(Resource::OldImage { image, identity }) = old else { return Ok(None) };
        Ok(Some(Resource::ReplacedImage { image, identity, by: self.images() }))
    }
}

/// Fetches and publishes one image. `report` gets the bytes fetched so far. Blocks.
fn make_image(
    dumps: &Dumps,
    item: &Item,
    (destination, wanted): (&Destination, &Wanted),
    report: impl Fn(&str, u64) + Sync,
) -> Result<(), Failure> {
    let (staged, fetched) =
        (destination.stage(item.size_bytes, item.data_bytes())?, AtomicU64::new(0));
    report("restoring", 0);
    download(dumps, item, &|data, offset| {
        let length = data.len() as u64;
        let done = fetched.fetch_add(length, Ordering::Relaxed) + length;
        if done % (64 << 20) < length {
            report("restoring", done);
        }
        staged.write_at(data, offset).map_err(io_failure)
    })?;
    report("storing", fetched.into_inner());
    destination
        .store_staged(staged, &wanted.name, wanted, &mut NoFiles, &Progress::none())
        .map(drop)
}

/// Whether a VM has this ID. The board may still show one that was just deleted.
async fn is_alive(handles: &Restores, id: VmId) -> Result<bool, Failure> {
    let holder = {
        let view = handles.board.view();
        view.placements.iter().find(|(_, it)| it.value.vm_id == id).map(|(name, _)| name.clone())
    };
    let Some(holder) = holder else { return Ok(false) };
    Ok(handles.backups.store.placement(&holder).await?.is_some_and(|it| it.value.vm_id == id))
}
