//! Copies pool images to new disks of a VM, on the VM's node. The operation commits by writing the
//! VM's document, so no VM ever has a disk that is half copied.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;

use cluster::FileChange;
use proto::documents::rewrite_vm;
use proto::v1::{self, CreateVmRequest, ImportDisksRequest};
use proto::{ByteSize, DiskFormat, DiskSpec, Level, Name, Reason, Revision, VmSpec, keys};

use super::media::{self, Media};
use super::plan::{Plan, Source};
use super::{check_sources, commit};
use crate::access::Caller;
use crate::documents::{self, Documents, Rejection, Wanted, belongings};
use crate::failure::Failure;
use crate::images::{Destination, Head, Images, NoFiles, Progress, source_failure};
use crate::operation::{Begin, Kind, Operation};
use crate::storage::block::VolumeTarget;
use crate::task::TaskResult;
use crate::vms::Vms;
use crate::vms::copying::blocking;
use crate::vms::create::create_on_leader;

struct Import {
    vms: Vms,
    documents: Documents,
    caller: Caller,
    request: ImportDisksRequest,
    spec: VmSpec,
    copies: Vec<(Plan, Destination)>,
}

/// Checks the request, and starts the task. Returns its ID.
pub async fn import_disks(
    vms: Vms,
    documents: Documents,
    images: &Images,
    caller: &Caller,
    request: ImportDisksRequest,
) -> Result<String, Failure> {
    if vms.store.cluster().level() < Level::TWO {
        let cause = "copying an image to a new disk needs feature level 2";
        return Err(Failure::new(Reason::FeatureLevelTooLow, cause)
            .with_remedy("see `clusterctl cluster upgrade status`"));
    }
    let spec = VmSpec::parse(&request.document).map(|spec| spec.get().clone());
    let spec = spec.map_err(|error| Failure::new(Reason::InvalidDocument, error))?;
    if spec.name.as_str() != request.vm {
        return Err(Failure::new(Reason::InvalidArgument, "the document is of another VM"));
    }
    let mut copies = Vec::new();
    for (image, source) in &request.sources {
        let is_target = |disk: &DiskSpec| {
            disk.image == *image && !disk.readonly && disk.format == DiskFormat::Raw
        };
        if !spec.disks.iter().any(is_target) {
            let cause = format!("`{image:.200}` is not a writable raw disk of the VM");
            return Err(Failure::new(Reason::InvalidArgument, cause));
        }
        let plan = Plan::of_copy(&spec.name, image, source)?;
        check_sources(&vms, &plan).await?;
        let copy = (plan.clone(), images.destination(&plan.pool).await?);
        copies.push(blocking(move || media::check(&copy.0, &copy.1).map(|()| copy)).await??);
    }
    let resources = copies.iter().flat_map(|(plan, _)| plan.resources()).collect();
    let begin = Begin::new(Kind::Import, &spec.name, &caller.user).unlocked().making(resources);
    let caller = caller.for_new_request();
    let import = Import { vms: vms.clone(), documents, caller, request, spec, copies };
    Box::pin(import.check()).await?;
    let work = move |operation: Operation| async move { Box::pin(import.run(&operation)).await };
    vms.operations.start(begin, work).await
}

impl Import {
    fn creation(&self, document: String, dry_run: bool) -> CreateVmRequest {
        let (node, start) = (self.request.node.clone(), self.request.start && !dry_run);
        CreateVmRequest { document, node, start, dry_run, ..CreateVmRequest::default() }
    }

    /// The VM's document with these sizes of the copies.
    fn document(&self, sizes: &[u64]) -> Result<String, Failure> {
        let mut sized = self.spec.clone();
        for ((plan, _), bytes) in self.copies.iter().zip(sizes) {
            let image = plan.disk_image();
            for disk in sized.disks.iter_mut().filter(|disk| disk.image == image) {
                disk.size = Some(ByteSize(bytes.next_multiple_of(512)));
            }
        }
        rewrite_vm(&self.request.document, &self.spec, &sized).map_err(Failure::internal)
    }

    /// With the real sizes, so that a pool's `overcommit_limit` refuses the disks before the copy.
    async fn check(&self) -> Result<(), Failure> {
        let copies = self.copies.clone();
        let sizes = blocking(move || measure(&copies)).await??;
        let document = self.document(&sizes)?;
        if self.request.revision != 0 {
            return self.change(&self.caller, document, true).await;
        }
        let trial = self.creation(document, true);
        create_on_leader(&self.vms, &self.documents, &self.caller, trial).await.map(drop)
    }

    async fn run(&self, operation: &Operation) -> TaskResult {
        let mut sizes = Vec::new();
        for (plan, destination) in &self.copies {
            let image = plan.disk_image();
            let (plan, destination, own) = (plan.clone(), destination.clone(), operation.clone());
            sizes.push(blocking(move || copy(&plan, &destination, &own)).await??);
            operation.task().log(format!("made the disk {image}"));
        }
        operation.point("published");
        let Self { vms, documents, caller, request, spec, .. } = self;
        let document = self.document(&sizes)?;
        if request.revision != 0 {
            let caller = caller.committing(operation.ticket());
            self.change(&caller, document, false).await?;
            operation.committed().await;
            return Ok(None);
        }
        let document = belongings::with_fresh_state(documents, caller, document).await?;
        let creation = self.creation(document, false);
        let created = commit(vms, documents, caller, operation, &spec.name, creation).await?;
        for warning in &created.warnings {
            operation.task().log(format!("warning: {warning}"));
        }
        Ok(None)
    }

    /// Writes the document of an existing VM, on the leader.
    async fn change(&self, caller: &Caller, text: String, dry_run: bool) -> Result<(), Failure> {
        // The VM is not locked. On another node it would get an empty disk in place of a local copy.
        let placement = self.vms.store.placement(&self.spec.name).await?;
        if placement.is_some_and(|placement| placement.value.owner != self.vms.node_id) {
            let cause = format!("VM `{}` has moved to another node", self.spec.name);
            return Err(Failure::new(Reason::Conflict, cause).with_remedy("try again"));
        }
        let (path, revision) = (keys::vm_document(&self.spec.name), self.request.revision);
        let content = Some(text.clone().into_bytes());
        let file =
            v1::FileChange { path: path.clone(), expected_revision: Some(revision), content };
        let message = v1::CommitRequest { changes: vec![file], dry_run, pending: false };
        let forwarded = self.vms.peers.commit_on_leader(caller, &message).await?;
        let refusals: Vec<v1::Refusal> = match forwarded {
            Some(answer) => answer.refusals,
            None => {
                let changes = [FileChange::write(path, text).if_revision(Revision(revision))];
                let wanted = Wanted { dry_run, ..Wanted::default() };
                let applied =
                    Box::pin(documents::apply(&self.documents, caller, &changes, &wanted));
                let refused = applied.await?.err().unwrap_or_default();
                refused.into_iter().map(Rejection::into_message).collect()
            }
        };
        let Some(refusal) = refusals.into_iter().next() else { return Ok(()) };
        let reason = Reason::from_name(&refusal.reason_code).unwrap_or(Reason::FailedPrecondition);
        Err(Failure::new(reason, refusal.reason))
    }
}

/// Returns the size of each source. Fails if a block pool has no room for the data of its copies. A
/// directory is checked at the start of each copy, which may share the source's blocks. Blocks.
fn measure(copies: &[(Plan, Destination)]) -> Result<Vec<u64>, Failure> {
    let (mut sizes, mut data_bytes) = (Vec::new(), BTreeMap::<&Name, u64>::new());
    for (plan, Destination { pools, .. }) in copies {
        let Some(Source::Pool(source)) = &plan.image else {
            return Err(Failure::internal("the source of a copy is not a pool image"));
        };
        sizes.push(pools.backing_disk(source).map_err(source_failure)?.sectors() * 512);
        let Some(pool) = pools.block(&plan.pool) else { continue };
        let used_bytes = pools.existing(source)?.metadata()?.blocks().saturating_mul(512);
        let total = data_bytes.entry(&plan.pool).or_default();
        *total = total.saturating_add(used_bytes);
        VolumeTarget::new(&pool, &plan.disk, &plan.vm, 0)?.check_room(*total)?;
    }
    Ok(sizes)
}

/// Makes one disk, and returns its size. Blocks.
fn copy(plan: &Plan, destination: &Destination, operation: &Operation) -> Result<u64, Failure> {
    let destination = &destination.making(&operation.id().to_string())?;
    let progress = &Progress::none().until(operation.task().cancel());
    Media { plan, destination, progress, operation, head: Head::default() }.make(&mut NoFiles)?;
    progress.check()?;
    Ok(destination.pools.disk_size(&plan.disk_image())?)
}
