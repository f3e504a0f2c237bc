//! The steps of a restore: plan, check, make the images, write the document.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use cluster::{Consistency, FileChange};
use proto::record::{Phase, Placement};
use proto::v1::CreateVmRequest;
use proto::{Name, Reason, Revision, VmId, keys, parse_image};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use uuid::Uuid;

use super::contents::Contents;
use super::download::download;
use super::names::split;
use super::plan::{Found, Item, Mode, Plan, Surroundings, Wish, plan};
use super::second_copy;
use crate::access::Caller;
use crate::backups::catalog::Entry;
use crate::backups::dump::Dumps;
use crate::backups::handles::Restores;
use crate::backups::repo::Repo;
use crate::documents::{apply_to_stopped, firewall};
use crate::failure::Failure;
use crate::images::{Destination, NoFiles, Progress, Wanted, io_failure};
use crate::storage::StorageError;
use crate::store::events::stamped;
use crate::task::TaskContext;
use crate::vms::clone::{delete_unused, may_still_commit};
use crate::vms::create::{create_on_leader, free_vmid};
use crate::vms::journal::Journal;

/// The VM that a restore writes.
#[derive(Debug)]
pub(in crate::backups) enum Target {
    /// A stopped VM, and the revision of its document.
    Present(Box<Placement>, Revision),
    /// `node` may be empty.
    New { id: VmId, node: String, start: bool },
}

/// The restore of one backup, on the node that makes its images.
#[derive(Debug)]
pub(in crate::backups) struct Work<'a> {
    handles: &'a Restores,
    task: &'a TaskContext,
    repo: Repo,
    snapshot: String,
    name: Name,
    plan: Plan,
    /// The backup's firewall document, and the networks that replace those in it.
    rules: Option<(String, BTreeMap<String, Name>)>,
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
        task: &'a TaskContext,
        (repo, entry): (&Repo, &Entry),
        mut wish: Wish,
    ) -> Result<Work<'a>, Failure> {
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
        let rules = contents.firewall.clone().map(|text| (text, wish.networks.clone()));
        let vmid = contents.spec.vmid;
        let is_vmid_free = vmid.is_none() || free_vmid(&store, vmid).await.is_ok();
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
                is_vmid_free,
                mark: Uuid::new_v4().as_fields().0,
            };
            plan(&contents, &wish, &around)
        };
        let plan = abandonable(task, decide).await?;
        let (repo, snapshot) = (repo.clone(), entry.id.clone());
        Ok(Self { handles, task, repo, snapshot, name, plan, rules, vm_id, is_original })
    }

    /// The images that [`Self::run`] makes.
    pub(in crate::backups) fn images(&self) -> Vec<String> {
        self.plan.items.iter().map(|item| item.image.clone()).collect()
    }

    /// Makes the images, then writes the document. A failure leaves no image that no VM uses.
    pub(in crate::backups) async fn run(
        &self,
        caller: &Caller,
        target: &Target,
    ) -> Result<(), Failure> {
        if let Some(trial) = &self.plan.trial {
            self.write(caller, target, trial, true).await?;
        }
        let store = &self.handles.backups.store;
        let pools = store.open_pools(Consistency::Stale).await?;
        let (journal, mut made) = (Journal::new(store), Vec::new());
        let mut outcome = self.make_images(journal.path.clone(), &mut made).await;
        if outcome.is_ok() {
            outcome = self.write(caller, target, &self.plan.document, false).await;
            if outcome.as_ref().is_err_and(|failure| may_still_commit(failure.reason())) {
                self.task.log(format!("kept {}: the VM may have them", made.join(", ")));
                journal.close().await;
                return outcome;
            }
        }
        if outcome.is_ok() {
            journal.close().await;
            self.plan.notes.iter().for_each(|note| self.task.log(format!("warning: {note}")));
            return outcome;
        }
        for image in &made {
            if let Err(failure) = delete_unused(store, &pools, image).await {
                self.task.log(format!("kept {image}: {failure}"));
            }
        }
        journal.discard(store, &pools).await;
        outcome
    }

    async fn make_images(&self, journal: PathBuf, made: &mut Vec<String>) -> Result<(), Failure> {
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
                journal: Some(journal.clone()),
                ..Wanted::default()
            };
            let make = move || {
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
            made.push(item.image.clone());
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
        let (backups, caller, vm) = (&self.handles.backups, caller.for_new_request(), &self.name);
        match target {
            Target::New { id, node, start } => {
                let request = CreateVmRequest {
                    document: document.to_owned(),
                    node: if self.plan.is_bound { backups.peers.own_name() } else { node.clone() },
                    id: id.0.to_string(),
                    start: *start && !dry_run,
                    dry_run,
                };
                create_on_leader(&backups.vms, &backups.documents, &caller, request).await.map(drop)
            }
            Target::Present(then, revision) => {
                let now = backups.store.placement(vm).await?.map(|it| it.value);
                if now.is_none_or(|it| (it.vm_id, it.generation) != (then.vm_id, then.generation)) {
                    let cause =
                        format!("VM `{vm}` was started, moved or deleted during the restore");
                    return Err(Failure::new(Reason::Conflict, cause).with_remedy("try again"));
                }
                if self.plan.is_bound && then.owner != backups.node_id {
                    let owner = backups.peers.name_of(then.owner);
                    let cause = format!("the disks of VM `{vm}` must be restored on its node");
                    return Err(Failure::new(Reason::FailedPrecondition, cause)
                        .with_remedy(format!("add `--node {owner}`")));
                }
                // Saved memory must never resume on other disks. Its snapshot still has it.
                if !dry_run && then.resume.is_some() {
                    let forget = |placement: &mut Placement| -> Result<(), String> {
                        if is_stopped(placement) {
                            placement.resume = None;
                        }
                        Ok(())
                    };
                    backups.store.update_placement(vm, forget).await?;
                }
                let change = FileChange::write(keys::vm_document(vm), document.to_owned());
                let change = change.if_revision(*revision);
                apply_to_stopped(&backups.documents, &caller, change, dry_run).await
            }
        }
    }

    /// Gives a new VM the backup's firewall rules. A VM that was there keeps its own, which may have
    /// closed a port since.
    pub(super) async fn restore_rules(&self, caller: &Caller, target: &Target) {
        let Some((text, networks)) = &self.rules else { return };
        let (backups, vm) = (&self.handles.backups, &self.name);
        let problem = match target {
            Target::New { .. } => {
                let caller = caller.for_new_request();
                let written = firewall::restore(&backups.documents, &caller, vm, text, networks);
                let Err(failure) = written.await else { return };
                format!(
                    "{vm} has no firewall rules of its own ({failure}); add them before it starts"
                )
            }
            Target::Present(..) => {
                if firewall::of_vm(&backups.store, vm).await.ok().flatten().as_ref() == Some(text) {
                    return;
                }
                format!("{vm} keeps its present firewall rules, which differ from the backup's")
            }
        };
        let file = format!("`restic dump {:.8} /files/firewall.toml`", self.snapshot);
        self.task.log(format!("warning: {problem}. {file} prints the rules in the backup"));
    }

    /// Tells the guest that it was restored, and drops saved memory, which belongs to the old disks.
    pub(super) async fn note_restored(&self, event: &str) {
        let is_pc = proto::VmSpec::parse(&self.plan.document).is_ok_and(|spec| spec.is_pc());
        let note = |placement: &mut Placement| -> Result<(), String> {
            if is_stopped(placement) {
                (placement.resume, placement.generation_id) = (None, is_pc.then(Uuid::new_v4));
            }
            placement.note(stamped(event));
            Ok(())
        };
        if let Err(error) = self.handles.backups.store.update_placement(&self.name, note).await {
            self.task.log(format!("warning: the VM's generation ID is unchanged: {error}"));
        }
    }

    /// Deletes the images that the restore has replaced. Returns the old images that remain.
    pub(super) async fn delete_replaced(&self, present: &Placement) -> Vec<String> {
        let mut kept = Vec::new();
        self.warn_of_snapshots().await;
        let redundant = self.await_second_copies().await;
        for image in &self.plan.replaced {
            let deleted = match &redundant {
                Ok(()) => self.delete_old(image, present).await,
                Err(failure) => Err(failure.clone()),
            };
            match deleted {
                Ok(()) => self.task.log(format!("deleted {image}")),
                Err(failure) if failure.reason() == Reason::ImageNotFound => {}
                Err(failure) => {
                    self.task.log(format!("kept {image}: {}", failure.cause()));
                    kept.push(image.clone());
                }
            }
        }
        for image in &self.plan.detached {
            self.task.log(format!("kept {image}: it is not in the backup, and is now detached"));
            kept.push(image.clone());
        }
        kept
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

    async fn delete_old(&self, image: &str, present: &Placement) -> Result<(), Failure> {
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
        delete_unused(store, &pools, image).await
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
