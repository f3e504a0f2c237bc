//! `backup create`, on the VM's owner, and backups of the cluster's configuration.

use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cluster::Consistency;
use proto::record::Placement;
use proto::{Level, Name, Reason, VmSpec, keys, v1};
use serde_json::json;

use super::catalog::{self, Entry};
use super::manifest::{
    CONFIGURATION, CONFIGURATION_FILE, DOCUMENT, Disk, FIREWALL, FIRMWARE, Gaps, INITRD, KERNEL,
    Label, StoredFile, TPM_STATE, UEFI_VARIABLES, VM,
};
use super::repo::{Repo, digest, named};
use super::restic::cancelled;
use super::save::{self, Attempts, Snapshot};
use super::view::{Content, Segments, Tree};
use super::{Backups, coverage};
use crate::access::Caller;
use crate::failure::Failure;
use crate::host::clock::unix_ms;
use crate::operation::{Begin, Kind, Operation, Resource};
use crate::storage::{Pools, StorageError};
use crate::task::{TaskContext, TaskError, TaskResult};
use crate::vms::instant::{DiskInstant, Part, Quiescence};

const OWNER_POLL: Duration = Duration::from_millis(200);

/// Starts the task, and returns its ID.
pub async fn start(
    backups: &Backups,
    caller: &Caller,
    vm: &Name,
    request: v1::CreateBackupRequest,
) -> Result<String, Failure> {
    if !request.job.is_empty() {
        request
            .job
            .parse::<Name>()
            .map_err(|error| Failure::new(Reason::InvalidArgument, error))?;
    }
    let repo = named(backups, &request.repo).await?.limited(request.bandwidth_bytes_s);
    let mut begin = Begin::new(Kind::Backup, vm, &caller.user);
    if backups.store.cluster().level() >= Level::TWO {
        begin = begin.making(vec![Resource::Backup { repo: repo.name.clone() }]);
    }
    let (own, name) = (backups.clone(), vm.clone());
    let work = move |op: Operation| async move {
        let has_moved = AtomicBool::new(false);
        let mut backup = Box::pin(async {
            let has_lapsed = own.vms.watch_lease(&name);
            let result = run(&own, &repo, &op, &name, &request, &has_moved).await;
            // The outcome is known without asking the repository.
            op.forget(|resource| matches!(resource, Resource::Backup { .. }));
            result.map_err(|error| if has_lapsed() { after_lapse(error) } else { error })
        });
        tokio::select! {
            result = &mut backup => return result,
            () = await_move(&own, &name) => has_moved.store(true, Ordering::Relaxed),
        }
        // The lock keeps the volumes attached here, and the new owner must not wait for restic.
        tokio::join!(backup, op.unlock()).0
    };
    backups.operations.start(begin, work).await
}

/// Without a lease, an HA VM's disks cannot be read. A job tries again after `no-quorum`.
fn after_lapse(error: TaskError) -> TaskError {
    let effects = [Reason::BackupFailed, Reason::StorageUnavailable, Reason::VmProcessFailed];
    match error {
        TaskError::Failed(failure) if effects.contains(&failure.reason()) => {
            let cause = format!("the VM's node lost contact with the cluster: {}", failure.cause());
            let remedy = "run the backup again when `clusterctl cluster status` shows a quorum";
            Failure::new(Reason::NoQuorum, cause).with_remedy(remedy).into()
        }
        other => other,
    }
}

/// Returns once another node owns the VM.
async fn await_move(backups: &Backups, vm: &Name) {
    let key = keys::placement(vm);
    loop {
        tokio::time::sleep(OWNER_POLL).await;
        let placement = backups.store.record::<Placement>(&key, Consistency::Stale).await;
        if matches!(placement, Ok(Some(it)) if it.value.owner != backups.node_id) {
            return;
        }
    }
}

/// Leaves nothing to undo: an incomplete backup is never listed.
async fn run(
    backups: &Backups,
    repo: &Repo,
    op: &Operation,
    vm: &Name,
    request: &v1::CreateBackupRequest,
    has_moved: &AtomicBool,
) -> TaskResult {
    let task: &TaskContext = op.task();
    let scratch = backups.store.backups().await?.scratch_dir;
    let scratch =
        scratch.map_or_else(|| backups.config.data_dir.join("backup-scratch"), Into::into);
    let mut attempts = Attempts::new(request.full);
    let (vm_id, label, saved) = loop {
        if task.cancel().is_cancelled() {
            return Err(cancelled().into());
        }
        if has_moved.load(Ordering::Relaxed) {
            let failure = Failure::new(Reason::Conflict, format!("VM `{vm}` has moved"));
            return Err(failure.with_remedy("try again").into());
        }
        let instant = Arc::new(DiskInstant::take(&backups.vms, vm, &scratch, request.full).await?);
        op.point("opened");
        let mut snapshot = describe(backups, repo, task, vm, &instant).await?;
        snapshot.label.job.clone_from(&request.job);
        if backups.store.cluster().level() >= Level::TWO {
            snapshot.label.operation = op.id().to_string();
        }
        let (vm_id, label) = (instant.vm_id, snapshot.label.clone());
        let outcome = save::attempt(repo, task, snapshot, Some(&*instant), attempts.force).await;
        // Dropping is not enough: a restic that hangs in the kernel keeps the view, and so the instant.
        instant.end().await;
        match outcome {
            Ok(saved) => break (vm_id, label, saved),
            Err(unsaved) => attempts.recover(repo, task, unsaved).await?,
        }
    };
    coverage::note_backup(&backups.store, op, vm_id, &repo.name, label.at_unix_ms).await;
    // The backup is complete even if that note could not be written.
    op.committed().await;
    let backup = Entry { id: saved.id, label, proven_unix_ms: None }.describe(&repo.name);
    task.log(format!(
        "{vm}: backup {} is complete in repository {}: read {} MiB, added {} MiB",
        backup.id,
        repo.name,
        saved.read_bytes >> 20,
        saved.added_bytes >> 20
    ));
    let disks = backup.disks.iter().map(
        |disk| json!({ "index": disk.index, "image": disk.image, "size_bytes": disk.size_bytes }),
    );
    Ok(Some(json!({
        "id": backup.id,
        "repo": backup.repo,
        "kind": backup.kind,
        "vm": backup.vm,
        "vm_uuid": backup.vm_uuid,
        "cluster": backup.cluster,
        "at_unix_ms": backup.at_unix_ms,
        "consistency": backup.consistency,
        "disks": disks.collect::<Vec<_>>(),
        "size_bytes": backup.size_bytes,
        "job": backup.job,
        "full": saved.full,
        "read_bytes": saved.read_bytes,
        "added_bytes": saved.added_bytes,
    })))
}

async fn describe(
    backups: &Backups,
    repo: &Repo,
    task: &TaskContext,
    vm: &Name,
    instant: &Arc<DiskInstant>,
) -> Result<Snapshot, Failure> {
    let parsed = crate::store::lenient::vm_spec(&instant.document);
    let parsed = parsed.map_err(|error| Failure::new(Reason::UnreadableDocument, error))?;
    let spec: &VmSpec = parsed.get();
    let consistency = match instant.quiescence {
        Quiescence::Stopped => "stopped",
        Quiescence::Frozen => "frozen",
        Quiescence::Crash => "crash",
    };
    let label = Label {
        vm: vm.to_string(),
        vm_uuid: instant.vm_id.to_string(),
        consistency: consistency.to_owned(),
        ..catalog::label(repo, VM, instant.at_unix_ms)
    };
    let mut snapshot =
        Snapshot { label, tree: Tree::default(), stored: Vec::new(), gaps: Gaps::default() };
    snapshot.tree.files.push(save::file(DOCUMENT, instant.document.clone().into_bytes()));
    if let Some(rules) = crate::documents::firewall::of_vm(&backups.store, vm).await? {
        add_file(&mut snapshot, &keys::vm_firewall(vm), save::file(FIREWALL, rules.into_bytes()));
    }
    let pools = backups.store.open_pools(Consistency::Stale).await?.reading();
    // Release 0.2.0 restores only a backup that has every segment.
    let mapped = (backups.store.cluster().level() >= Level::TWO).then(|| pools.clone());
    let (own_spec, source) = (spec.clone(), Arc::clone(instant));
    let add =
        move || add_disks(&mut snapshot, &own_spec, &source, mapped.as_ref()).map(|()| snapshot);
    let mut snapshot = tokio::task::spawn_blocking(add).await??;
    for disk in &snapshot.gaps.excluded {
        task.log(format!("{vm}: disk {} is left out, because it has `backup = false`", disk.image));
    }

    let boot = &spec.boot;
    for (name, image) in
        [(KERNEL, &boot.kernel), (INITRD, &boot.initrd), (FIRMWARE, &boot.firmware)]
    {
        let Some(image) = image else { continue };
        let (pools, wanted) = (pools.clone(), image.clone());
        let opened = tokio::task::spawn_blocking(move || boot_file(&pools, name, &wanted));
        match opened.await.map_err(Failure::internal)? {
            Ok(content) => add_file(&mut snapshot, image, content),
            // A running VM no longer needs it, and its disks are worth saving.
            Err(error @ StorageError::MissingImage { .. }) => {
                task.log(format!("{vm}: the backup has no {name}: {error}"));
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(snapshot)
}

/// With `mapped`, holes are left out. Blocks.
fn add_disks(
    snapshot: &mut Snapshot,
    spec: &VmSpec,
    instant: &Arc<DiskInstant>,
    mapped: Option<&Pools>,
) -> Result<(), Failure> {
    for (position, disk) in instant.disks.iter().enumerate() {
        let (source, size_bytes) = (Arc::clone(instant), disk.size_bytes);
        let content = |name: String, times_unix_ns: Vec<u64>| Content {
            name,
            size_bytes,
            times_unix_ns,
            read: Box::new(move |offset: u64, buffer: &mut [u8]| {
                source.read_at(position, offset, buffer)
            }),
        };
        let name = match disk.part {
            Part::Variables => UEFI_VARIABLES,
            Part::Tpm => TPM_STATE,
            Part::Disk(index) => {
                let described = Disk {
                    index: u32::try_from(index).unwrap_or(u32::MAX),
                    image: disk.image.clone(),
                    size_bytes,
                    readonly: spec.disks.get(index).is_some_and(|disk| disk.readonly),
                };
                if spec.disks.get(index).is_some_and(|disk| disk.backup == Some(false)) {
                    instant.release(position, 0..disk.versions.len() as u64);
                    snapshot.gaps.excluded.push(described);
                    continue;
                }
                let data = match mapped {
                    Some(pools) => instant.data_segments(position, pools)?,
                    None => vec![true; disk.versions.len()],
                };
                let (content, source) =
                    (content(index.to_string(), disk.versions.clone()), Arc::clone(instant));
                let segments =
                    Segments::new(content, &data, Box::new(move |it| source.release(position, it)));
                snapshot
                    .gaps
                    .sparse
                    .extend(segments.sparse_folders().map(|it| (described.index, it)));
                snapshot.tree.disks.push(segments);
                snapshot.label.disks.push(described);
                continue;
            }
        };
        add_file(snapshot, &disk.image, content(name.to_owned(), vec![save::now_unix_ns()]));
    }
    Ok(())
}

fn add_file(snapshot: &mut Snapshot, image: &str, content: Content) {
    let (name, size_bytes) = (content.name.clone(), content.size_bytes);
    snapshot.stored.push(StoredFile { name, image: image.to_owned(), size_bytes });
    snapshot.tree.files.push(content);
}

/// Its time changes with the file, so that an unchanged kernel is not read again. Blocks.
fn boot_file(pools: &Pools, name: &str, image: &str) -> Result<Content, StorageError> {
    let opened = pools.open_image(image)?;
    let time = match opened.file().metadata() {
        Ok(file) if file.is_file() => {
            // Any time before the year 2007.
            digest(&format!("{image} {} {} {}", file.ino(), file.ctime(), file.ctime_nsec())) >> 4
        }
        _ => save::now_unix_ns(),
    };
    Ok(Content {
        name: name.to_owned(),
        size_bytes: opened.size_bytes(),
        times_unix_ns: vec![time],
        read: Box::new(move |offset: u64, buffer: &mut [u8]| {
            opened.file().read_exact_at(buffer, offset)
        }),
    })
}

/// Saves the file of `cluster backup` for a job.
pub async fn configuration(
    backups: &Backups,
    task: &TaskContext,
    repo: &Name,
    job: &Name,
    file: Vec<u8>,
) -> Result<(), Failure> {
    let limit = backups.store.backups().await?.jobs.get(job).and_then(|job| job.bandwidth);
    let repo = Repo::open(backups, repo).await?.limited(limit.map_or(0, |limit| limit.0));
    let label = Label { job: job.to_string(), ..catalog::label(&repo, CONFIGURATION, unix_ms()) };
    let saved = save::files(&repo, task, &label, &[(CONFIGURATION_FILE, file)]).await?;
    task.log(format!("the configuration is backup {:.8} in repository {}", saved.id, repo.name));
    Ok(())
}
