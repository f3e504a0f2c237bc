//! Reads what is there, has the changes judged, and commits what they come to; again, if others
//! were faster.

use cluster::{Consistency, FileChange, FileRefused, StoreError, Txn, TxnOutcome};
use ha_manager::{ClusterState, admit_running};
use proto::documents::DocumentPath;
use proto::v1::config_client::ConfigClient;
use proto::{Name, NodeId, Reason, Revision, VmId, keys, v1};
use tonic::Response;

use super::HotPlug;
use super::belongings::{self, Revert};
use super::hot_plug::{Stage, refit_at};
use super::overlays::{self, Completed, Completion};
use super::owner::{check_images, choose};
use super::plan::{Largest, NewVm, Plan, Present, Refit, plan};
use super::read::{has_documents, read};
use super::refusal::{failure_refused, store_refused};
use super::{Documents, Refusal, Rejection, confined, memory, paths, pools, quota, review, space};
use crate::access::Caller;
use crate::failure::Failure;
use crate::failure::vm::more_room;
use crate::ha::{Leader, Snapshot, await_heartbeats};
use crate::peers::Peers;
use crate::storage::mounted::Share;
use crate::storage::{Pool, Pools};
use crate::store::RecordError;
use crate::store::events::stamped;

/// What the asker wants besides the changes.
#[derive(Debug, Clone, Default)]
pub struct Wanted {
    /// The node for a VM that is made; empty: the one that `ha-manager` picks.
    pub node: String,
    /// The id for it; `None`: a new one.
    pub id: Option<VmId>,
    /// Only judge.
    pub dry_run: bool,
    /// Make the folder of a new pool where it is missing.
    pub make_folders: bool,
}

/// What became of changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Done {
    /// Of the commit, or with `dry_run` or where nothing was changed the store's.
    pub revision: Revision,
    /// Where the first VM that they make or change is, or would be.
    pub owner: Option<NodeId>,
    /// Warnings: what a running VM has not got of it, and stored values that cannot work. Empty: none.
    pub pending: String,
    /// When running VMs have it, or would: at once, or after their next start.
    pub effects: Vec<String>,
}

impl Done {
    /// `pending` as the `warnings` of a response.
    pub(crate) fn warnings(self) -> Vec<String> {
        if self.pending.is_empty() { Vec::new() } else { vec![self.pending] }
    }
}

/// Whether only the leader can judge them: it knows the nodes' load, which a new VM's place
/// depends on.
#[must_use]
pub fn need_leader(changes: &[FileChange]) -> bool {
    changes.iter().any(|change| {
        change.content.is_some()
            && matches!(DocumentPath::of(&change.path), Some(DocumentPath::Vm(_)))
    })
}

/// Validates and commits changes on this node. The inner error lists each rejected change.
pub async fn apply(
    documents: &Documents,
    caller: &Caller,
    changes: &[FileChange],
    wanted: &Wanted,
) -> Result<Result<Done, Vec<Rejection>>, Failure> {
    apply_as(documents, caller, changes, wanted, Mode::Plain).await
}

/// How a commit differs from a user's write.
#[derive(Clone, Copy)]
pub(super) enum Mode<'a> {
    Plain,
    /// A new VM uses the UEFI and TPM state that exists under its name.
    KeepState,
    /// The VM exists, and must be stopped.
    Stopped,
    /// As `Stopped`, for a restore in place or a rollback.
    Revert(&'a Revert<'a>),
    /// It also writes the VM's pending changes, applies them, or deletes them with the VM.
    Pending(Extra<'a>),
    /// The VM has no process while its placement has this revision, whatever its phase.
    Off(&'a Name, Revision),
}

/// See [`Mode::Pending`].
#[derive(Clone, Copy)]
pub(super) struct Extra<'a> {
    /// The VM counts as stopped, whatever its phase.
    pub(super) is_cold: bool,
    /// Adds to the transaction.
    pub(super) extend: &'a (dyn Fn(Txn) -> Txn + Sync),
}

pub(super) async fn apply_with(
    documents: &Documents,
    caller: &Caller,
    change: FileChange,
    dry_run: bool,
    extra: Extra<'_>,
) -> Result<Result<Done, Vec<Rejection>>, Failure> {
    let wanted = Wanted { dry_run, ..Wanted::default() };
    apply_as(documents, caller, &[change], &wanted, Mode::Pending(extra)).await
}

/// Deletes a VM. `extend` adds to the transaction.
pub(crate) async fn remove_vm(
    documents: &Documents,
    caller: &Caller,
    vm: &Name,
    extend: &(dyn Fn(Txn) -> Txn + Sync),
) -> Result<(), Failure> {
    let removal = FileChange::remove(keys::vm_document(vm));
    let applied = apply_with(documents, caller, removal, false, Extra { is_cold: false, extend });
    let Err(refusals) = applied.await? else { return Ok(()) };
    Err(refusals.first().map_or_else(|| Failure::vm_not_found(vm), Rejection::failure))
}

pub(super) async fn apply_as(
    documents: &Documents,
    caller: &Caller,
    changes: &[FileChange],
    wanted: &Wanted,
    mode: Mode<'_>,
) -> Result<Result<Done, Vec<Rejection>>, Failure> {
    Box::pin(try_commit(documents, caller, changes, wanted, mode)).await.map_err(Failure::from)
}

/// Changes or removes the document of an existing VM, only while the VM is stopped. No node is chosen,
/// so this need not run on the leader.
pub(crate) async fn apply_to_stopped(
    documents: &Documents,
    caller: &Caller,
    change: FileChange,
    dry_run: bool,
) -> Result<(), Failure> {
    let wanted = Wanted { dry_run, ..Wanted::default() };
    let Err(refusals) = try_commit(documents, caller, &[change], &wanted, Mode::Stopped).await?
    else {
        return Ok(());
    };
    Err(refusals.first().map_or_else(|| Failure::internal("refused"), Rejection::failure))
}

/// Changes the document of a VM on its owner, which keeps it without a process for as long as its
/// placement has this revision.
pub(crate) async fn apply_to_off(
    documents: &Documents,
    caller: &Caller,
    (vm, placement): (&Name, Revision),
    change: FileChange,
    dry_run: bool,
) -> Result<Done, Failure> {
    let wanted = Wanted { dry_run, ..Wanted::default() };
    let applied = apply_as(documents, caller, &[change], &wanted, Mode::Off(vm, placement)).await?;
    applied.map_err(|refusals| {
        refusals.first().map_or_else(|| Failure::internal("refused"), Rejection::failure)
    })
}

/// Why nothing was judged, or not committed.
enum Failed {
    Store(StoreError),
    Other(Failure),
}

impl From<Failed> for Failure {
    fn from(failed: Failed) -> Self {
        match failed {
            Failed::Store(error) => error.into(),
            Failed::Other(failure) => failure,
        }
    }
}

impl From<StoreError> for Failed {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl From<RecordError> for Failed {
    fn from(error: RecordError) -> Self {
        match error {
            RecordError::Store(error) => Self::Store(error),
            malformed @ RecordError::Malformed { .. } => Self::Other(malformed.into()),
        }
    }
}

async fn try_commit(
    documents: &Documents,
    caller: &Caller,
    changes: &[FileChange],
    wanted: &Wanted,
    mode: Mode<'_>,
) -> Result<Result<Done, Vec<Rejection>>, Failed> {
    if changes.len() > paths::CHANGES_MAX {
        // Before each of them is read.
        return Ok(plan(&Present::default(), changes, &mut |_| unreachable_choice())
            .map(|_| Done::default()));
    }
    let timing = documents.timing;
    let only_stopped = matches!(mode, Mode::Stopped | Mode::Revert(_));
    let is_off = matches!(mode, Mode::Off(..));
    if need_leader(changes) && !only_stopped && !is_off {
        await_heartbeats(&documents.store, &documents.leader, timing)
            .await
            .map_err(Failed::Other)?;
    }
    let quota_turn = quota::turn(caller).await.map_err(Failed::Other)?;
    let mut completion =
        Completion::new(wanted.id.is_some() || only_stopped, caller.scope().is_none());
    cluster::retry_cas!(Failed::Other(Failure::contended("the configuration")), {
        let (mut present, revision) = read(&documents.store, changes).await?;
        present.is_cold = is_off || matches!(mode, Mode::Pending(extra) if extra.is_cold);
        if let Err(refusals) = confined::check_changes(documents, caller, &present, changes).await {
            return Ok(Err(refusals));
        }
        let (completed, notes) =
            match completion.complete(&documents.store, &present, changes).await? {
                Completed::AsGiven => (None, Vec::new()),
                Completed::Changes(changes, notes) => (Some(changes), notes),
                Completed::ReadAgain => continue,
                Completed::Refused(refusal) => return Ok(Err(vec![refusal])),
            };
        let (given, changes) = (changes, completed.as_deref().unwrap_or(changes));
        if completed.is_some() && given.iter().any(|it| it.path == keys::NETWORKS_DOCUMENT) {
            // Other VMs may have got addresses, and their placements have not been read.
            let (more, _) = read(&documents.store, changes).await?;
            if changes.iter().any(|it| more.revision(&it.path) != present.revision(&it.path)) {
                continue;
            }
            present = Present { addresses: present.addresses, ..more };
        }
        if let Mode::Revert(revert) = mode {
            revert.prepare(documents, &mut present).await.map_err(Failed::Other)?;
        }
        let snapshot = match has_documents(changes) {
            // `read` has just asked the quorum.
            true => Some(documents.store.observe_at(timing, Consistency::Stale).await?),
            false => None,
        };
        if let Some(snapshot) = &snapshot {
            present.largest = largest(&snapshot.state);
            let nodes = snapshot.state.nodes.values().map(|view| &view.record);
            let nodes = nodes.filter(|record| !record.witness);
            present.nodes = nodes.map(|record| record.name.clone()).collect();
        }
        let planned = plan(&present, changes, &mut |spec| {
            let Some(snapshot) = &snapshot else { return unreachable_choice() };
            let observations = documents.leader.observations(snapshot);
            let owner = choose(&documents.peers, snapshot, &observations, spec, &wanted.node)?;
            let taken = |id: &VmId| snapshot.state.vms.values().any(|vm| vm.placement.vm_id == *id);
            if let Some(id) = wanted.id.filter(taken) {
                return Err(Failure::new(
                    Reason::VmExists,
                    format!("there is a VM with the id {id}"),
                ));
            }
            let id = wanted.id.unwrap_or_else(|| VmId(uuid::Uuid::new_v4()));
            let event = format!("created by {} on {}", caller.user, documents.peers.name_of(owner));
            Ok(NewVm { id, owner, event: stamped(&event) })
        });
        let mut plan = match planned {
            Ok(plan) => plan,
            Err(refusals) => return Ok(Err(refusals)),
        };
        if completed.is_some() {
            overlays::compare_addresses(&mut plan, present.addresses);
        }
        if let Some(refit) = plan.refits.first().filter(|_| only_stopped) {
            let reason = format!("VM `{}` was started meanwhile: stop it first", refit.spec.name);
            return Ok(Err(vec![Rejection::new(&refit.path, Reason::WrongState, reason)]));
        }
        if let Mode::Revert(revert) = mode {
            revert.complete(&present, &mut plan);
        }
        if let Mode::Pending(extra) = mode {
            super::plan::extend(&mut plan, extra.extend);
        } else if let Mode::Off(vm, placement) = mode {
            super::plan::extend(&mut plan, |txn| txn.if_revision(keys::placement(vm), placement));
        } else if matches!(mode, Mode::Plain) {
            super::pending::rebase(&documents.store, &present, changes, &mut plan).await?;
        }
        let judged = [
            look_after(&documents.leader, snapshot.as_deref(), &plan.refits),
            memory::grow(&documents.leader, snapshot.as_deref(), &plan.refits),
        ];
        drop(snapshot);
        let followed = belongings::follow(
            documents,
            caller,
            (&present, changes),
            (mode, wanted.id),
            &mut plan,
        );
        let inherited = match Box::pin(followed).await? {
            Ok(warnings) => warnings,
            Err(refusal) => return Ok(Err(vec![refusal])),
        };
        if let Err(refusals) = confined::check_plan(documents, caller, &present, &mut plan).await {
            return Ok(Err(refusals));
        }
        let refusals =
            super::firewall::follow(&documents.store, &present, changes, &mut plan).await?;
        if !refusals.is_empty() {
            return Ok(Err(refusals));
        }
        present.is_restored = wanted.id.is_some() || matches!(mode, Mode::Revert(_));
        let values = review::values(&documents.store, &present, changes).await?;
        if !values.refusals.is_empty() {
            return Ok(Err(values.refusals));
        }
        let locked = Box::pin(super::image_locks::guard(&documents.store, &present, &mut plan));
        if let Some(refusal) = locked.await? {
            return Ok(Err(vec![refusal]));
        }
        let mut refusals = look(documents, caller, &present, changes, &plan, wanted).await;
        let (addresses, turn) = review::addresses(&documents.store, &present, changes).await?;
        refusals.extend(addresses.refusals);
        let unknown = Box::pin(review::names(&documents.store, caller, &present, changes)).await?;
        let mut warnings =
            [values.warnings, addresses.warnings, unknown, notes, inherited].concat();
        let (effects, mut pending) = (std::mem::take(&mut plan.effects), Vec::new());
        for told in judged {
            match told {
                Ok(told) => pending.extend(told),
                Err(refusal) => refusals.push(refusal),
            }
        }
        if !refusals.is_empty() {
            return Ok(Err(refusals));
        }
        let (path, disks) = space::planned(&present, &plan);
        let admit = space::admit(&documents.store, &documents.peers, disks);
        let mut admitted = match Box::pin(admit).await {
            Ok(admitted) => admitted,
            Err(failure) => return Ok(Err(vec![Rejection::of(path, failure)])),
        };
        warnings.append(&mut admitted.warnings);
        let owner = plan.look_at.first().map(|(_, _, owner)| *owner);
        if wanted.dry_run || plan.unchanged && caller.ticket.is_empty() {
            return Ok(Ok(Done { revision, owner, pending: warnings.join("; "), effects }));
        }
        if plan.refits.iter().any(Refit::precedes) {
            // A guest may take long to release a device.
            completion.end_turn();
        }
        if let Err(refusal) = prepare(&documents.hot_plug, &plan.refits).await {
            return Ok(Err(vec![refusal]));
        }
        match documents.store.cluster().txn(caller.ticket.join(plan.txn).by(&caller.user)).await? {
            TxnOutcome::Committed { revision } => {
                drop((turn, quota_turn, admitted));
                completion.end_turn();
                tracing::info!(files = changes.len(), %revision, author = %caller.user, "files changed");
                let failed = follow(&documents.hot_plug, plan.refits).await;
                let effects = if failed.is_empty() { effects } else { Vec::new() };
                pending.extend(failed);
                pending.extend(warnings);
                return Ok(Ok(Done { revision, owner, pending: pending.join("; "), effects }));
            }
            TxnOutcome::Conflict { .. } => {}
        }
    })
}

/// Whether HA can look after the running VMs that it begins to; what is to be said of that.
fn look_after(
    leader: &Leader,
    snapshot: Option<&Snapshot>,
    refits: &[Refit],
) -> Result<Vec<String>, Rejection> {
    let begins = refits.iter().filter(|refit| refit.ha == Some(true));
    let vms: Vec<(&Name, NodeId)> = begins.map(|it| (&it.spec.name, it.owner)).collect();
    let (Some(snapshot), Some((first, _))) = (snapshot, vms.first()) else { return Ok(Vec::new()) };
    let policy = &snapshot.policy;
    let observations = leader.observations(snapshot);
    let short = admit_running(&snapshot.state, &observations, policy, &vms).map_err(|short| {
        let reason =
            format!("cannot enable HA for VM `{first}`: then {short}. {}", more_room(policy));
        Rejection::new(&keys::vm_document(first), Reason::HaReserve, reason)
    })?;
    let disarmed = snapshot.disarmed.is_some().then(|| {
        format!("HA is disarmed: it manages VM `{first}` once it is armed (`clusterctl ha arm`)")
    });
    Ok(short.into_iter().chain(disarmed).collect())
}

/// Has running VMs lose what their documents have no more, and the lease of their nodes bind those that HA begins to
/// look after. A VM that has no room for more vCPUs, or whose guest cannot do with less memory, keeps its document.
async fn prepare(hot_plug: &HotPlug, refits: &[Refit]) -> Result<(), Rejection> {
    for Refit { path, owner, spec, .. } in refits.iter().filter(|refit| refit.precedes()) {
        let ready = refit_at(hot_plug, *owner, &spec.name, Stage::Prepare(spec.get())).await;
        ready.map_err(|failure| Rejection::of(path, failure))?;
    }
    Ok(())
}

/// Gives running VMs what their documents have more, and other limits, and lifts the deadlines of those that HA does not
/// look after any more, whatever becomes of who has asked. What is not done yet, in words.
async fn follow(hot_plug: &HotPlug, mut refits: Vec<Refit>) -> Vec<String> {
    refits.retain(Refit::follows);
    if refits.is_empty() {
        return Vec::new();
    }
    let hot_plug = hot_plug.clone();
    let following = tokio::spawn(async move {
        let mut pending = Vec::new();
        for refit in &refits {
            let (vm, more_memory) = (&refit.spec.name, refit.grows());
            let change = Stage::Committed { more_memory };
            if let Err(why) = refit_at(&hot_plug, refit.owner, vm, change).await {
                tracing::warn!(%vm, %why, "the VM does not match its document yet");
                pending.push(if super::hot_plug::slow::waits_for_storage(&why) {
                    format!("VM `{vm}` gets the change when its storage is ready: {why}")
                } else if refit.exchange.gives() || refit.exchange.limits() {
                    format!("VM `{vm}` gets the change at its next start: {why}")
                } else if more_memory {
                    format!("VM `{vm}` does not have all of its memory yet: {why}")
                } else {
                    format!("VM `{vm}` is still bound to the node lease and will be released shortly: {why}")
                });
            }
        }
        pending
    });
    following.await.unwrap_or_default()
}

fn unreachable_choice() -> Result<NewVm, Failure> {
    Err(Failure::new(Reason::Internal, "cannot place a VM: the state of the nodes was not read"))
}

/// Of the nodes that run VMs.
fn largest(state: &ClusterState) -> Option<Largest> {
    let records = state.nodes.values().map(|view| &view.record).filter(|record| !record.witness);
    let largest = records.max_by_key(|record| record.memory_bytes)?;
    Some(Largest { node: largest.name.clone(), memory_bytes: largest.memory_bytes })
}

/// Looks at what is outside the configuration: images, and folders of new pools.
async fn look(
    documents: &Documents,
    caller: &Caller,
    present: &Present,
    changes: &[FileChange],
    plan: &Plan,
    wanted: &Wanted,
) -> Vec<Rejection> {
    let mut refusals = Vec::new();
    let storage = present.after_storage(changes);
    let after = Pools::of(&storage, documents.store.cluster());
    let (peers, node_id) = (&documents.peers, documents.node_id);
    for (path, spec, owner) in &plan.look_at {
        if let Err(failure) = check_images(peers, node_id, caller, &after, spec, *owner).await {
            refusals.push(Rejection::of(path, failure));
        }
    }
    for (pool, old) in &present.storage().pools {
        if let Some(secret) = storage.pools.get(pool).and_then(|new| new.secret.as_ref())
            && old.secret.as_ref() != Some(secret)
            && let Err(failure) = pools::check_secret(documents, pool, secret).await
        {
            refusals.push(Rejection::of(keys::STORAGE_DOCUMENT, failure));
        }
    }
    if changes.iter().any(|change| change.path == keys::NETWORKS_DOCUMENT) {
        let (old, new) = (present.networks(), present.after_networks(changes));
        let checked = super::uplinks::check_changes(documents.store.cluster(), &old, &new).await;
        refusals.extend(checked.err().map(|it| Rejection::of(keys::NETWORKS_DOCUMENT, it)));
        let checked =
            overlays::underlay::check_changes(documents.store.cluster(), &old, &new).await;
        refusals.extend(checked.err().map(|it| Rejection::of(keys::NETWORKS_DOCUMENT, it)));
    }
    for pool in &plan.retired_pools {
        let context = Pools::of(&present.storage(), documents.store.cluster()).block(pool);
        if let Err(failure) = pools::check_empty(documents, pool, context).await {
            refusals.push(Rejection::of(keys::STORAGE_DOCUMENT, failure));
        }
    }
    let (make, dry_run) = (wanted.make_folders, wanted.dry_run);
    for (path, record) in plan.new_pools.clone() {
        if documents.config.tree.holds(record.path.as_ref()) {
            let reason = format!(
                "pool `{}`: {} is inside the mounted configuration file system; choose a \
                 directory on a disk",
                record.name, record.path
            );
            refusals.push(Rejection::new(&path, Reason::InvalidDocument, reason));
            continue;
        }
        if let Err(failure) = pools::check_path(documents, &record).await {
            refusals.push(Rejection::of(&path, failure));
            continue;
        }
        if let Some(context) = after.block(&record.name) {
            // Storage is not claimed for a change that is already refused.
            if !dry_run
                && refusals.is_empty()
                && let Err(failure) = pools::prepare(documents, &after, context).await
            {
                refusals.push(Rejection::of(&path, failure));
            }
            continue;
        }
        if let Some(share) = storage.pools.get(&record.name).and_then(Share::of) {
            if let Err(reason) =
                crate::reconcile::nfs::check_mount_point(record.path.as_ref(), &documents.config)
            {
                refusals.push(Rejection::new(&path, Reason::InvalidDocument, reason));
            } else if !dry_run
                && let Err(failure) = pools::prepare_share(documents, record, share).await
            {
                refusals.push(Rejection::of(&path, failure));
            }
            continue;
        }
        let made = tokio::task::spawn_blocking(move || {
            if !make {
                Pool::check_folder(&record)?;
            }
            if dry_run { Ok(()) } else { Pool::initialise(&record).map(drop) }
        });
        match made.await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => refusals.push(Rejection::of(&path, error)),
            Err(error) => refusals.push(Rejection::of(&path, error)),
        }
    }
    refusals
}

/// For the mounted tree: here, or at the leader where only it can judge.
pub(super) async fn route(
    documents: &Documents,
    changes: Vec<FileChange>,
    author: &str,
) -> Result<Revision, FileRefused> {
    let caller = Caller::local(author);
    let answer = match need_leader(&changes) {
        true => at_leader(&documents.peers, &caller, &changes).await?,
        false => None,
    };
    let Some(answer) = answer else {
        return match try_commit(documents, &caller, &changes, &Wanted::default(), Mode::Plain).await
        {
            Ok(Ok(done)) => Ok(done.revision),
            Ok(Err(refusals)) => {
                Err(first(refusals.into_iter().map(Refusal::from).map(Into::into)))
            }
            Err(Failed::Store(error)) => Err(store_refused(&error)),
            Err(Failed::Other(failure)) => Err(failure_refused(failure)),
        };
    };
    match answer.refusals.is_empty() {
        true => Ok(Revision(answer.revision)),
        false => Err(first(answer.refusals.into_iter().map(of_message))),
    }
}

/// What the leader makes of changes; `None` if this node leads.
async fn at_leader(
    peers: &Peers,
    caller: &Caller,
    changes: &[FileChange],
) -> Result<Option<v1::CommitResponse>, FileRefused> {
    let there = |channel| {
        let changes = changes.iter().cloned().map(message).collect();
        let request = caller.request(v1::CommitRequest { changes, dry_run: false, pending: false });
        async move { ConfigClient::new(channel).commit(request?).await }
    };
    let answer = peers.run_on_leader(there).await;
    Ok(answer.map_err(failure_refused)?.map(Response::into_inner))
}

fn first(mut refused: impl Iterator<Item = FileRefused>) -> FileRefused {
    refused.next().unwrap_or_else(|| FileRefused::Busy("refused without a reason".to_owned()))
}

fn message(change: FileChange) -> v1::FileChange {
    v1::FileChange {
        path: change.path,
        expected_revision: change.expected.map(|revision| revision.0),
        content: change.content,
    }
}

fn of_message(refusal: v1::Refusal) -> FileRefused {
    let number = |number: u32| (number > 0).then_some(number);
    match refusal.present_revision {
        Some(present) => FileRefused::Conflict { path: refusal.path, present: Revision(present) },
        None => FileRefused::Invalid {
            path: refusal.path,
            reason: refusal.reason,
            line: number(refusal.line),
            column: number(refusal.column),
        },
    }
}
