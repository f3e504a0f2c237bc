//! `vm create NAME --image`: makes a VM's disk from an image and creates the VM, or leaves nothing
//! but a cached download.

mod disks;
mod firmware;
mod media;
mod plan;

use cluster::Consistency;
use proto::documents::StorageDocument;
use proto::v1::{CreateVmRequest, CreateVmResponse, VmCreateHeader};
use proto::{Name, NodeId, Reason, keys};

pub use self::disks::import_disks;
use self::media::Media;
pub(crate) use self::plan::{Locality, choose_pool, nic, tables};
use self::plan::{Plan, Source};
use super::Vms;
use super::copying::blocking;
use super::create::{create_on_leader, not_started};
use super::free_name::free_image;
use crate::access::Caller;
use crate::documents::confined::{denied, may_read};
use crate::documents::limited::Closed;
use crate::documents::{Documents, belongings};
use crate::failure::Failure;
use crate::images::catalogue::Catalogue;
use crate::images::{Destination, Head, Images, Progress, Remote};
use crate::operation::{Begin, Kind, Operation};

/// A request that has passed validation.
#[derive(Debug)]
pub struct Provision {
    vms: Vms,
    documents: Documents,
    images: Images,
    caller: Caller,
    plan: Plan,
    /// What the validation answered.
    checked: CreateVmResponse,
    /// The request, with the node if the disk must be made on the VM's node.
    pub header: VmCreateHeader,
    /// The node that must run the request, if it is not this one.
    pub other_host: Option<NodeId>,
}

impl Provision {
    /// Validates everything that needs no image, before anything is transferred. Changes nothing.
    pub async fn prepare(
        vms: Vms,
        documents: Documents,
        images: Images,
        caller: &Caller,
        mut header: VmCreateHeader,
    ) -> Result<Self, Failure> {
        let (storage, networks) = offered(&vms, caller, &header.pool).await?;
        let mut plan = Plan::new(&header, &storage, &networks)?;
        check_sources(&vms, &plan).await?;

        let mut host = images.other_host(&plan.pool).await?.unwrap_or(vms.node_id);
        check_granted(&documents, caller, host, &plan).await?;
        // The node that makes the disk prepares the request again, and its choice counts.
        let pools = vms.store.open_pools(Consistency::Stale).await?;
        let here = (host == vms.node_id).then_some(&pools);
        let image = free_image(&vms.store, here, &plan.disk_image(), &[]).await?;
        plan.rename_disk(&image)?;
        if plan.locality == Locality::AskedNode && header.node.is_empty() {
            header.node = vms.peers.name_of(host);
        }
        let trial = CreateVmRequest {
            document: plan.trial.clone(),
            node: header.node.clone(),
            dry_run: true,
            ..CreateVmRequest::default()
        };
        let caller = caller.for_new_request();
        let checked = create_on_leader(&vms, &documents, &caller, trial).await?;
        if plan.locality != Locality::Shared {
            header.node = checked.vm.as_ref().map(|vm| vm.node.clone()).unwrap_or_default();
            let owner = vms.peers.find(&header.node);
            host = owner.ok_or_else(|| Failure::node_not_found(&header.node))?;
        }
        let other_host = Some(host).filter(|host| *host != vms.node_id);
        Ok(Self { vms, documents, images, caller, plan, checked, header, other_host })
    }

    /// Makes the images on this node, and creates the VM.
    pub async fn run(self, files: Remote, progress: Progress) -> Result<CreateVmResponse, Failure> {
        let destination = self.images.destination(&self.plan.pool).await?;
        let (plan, checked) = (self.plan.clone(), destination.clone());
        blocking(move || media::check(&plan, &checked)).await??;
        if self.header.dry_run {
            let mut checked = self.checked;
            checked.vm.get_or_insert_default().document = self.plan.document;
            return Ok(checked);
        }
        let begin = Begin::new(Kind::Create, &self.plan.vm, &self.caller.user);
        let begin = begin.unlocked().making(self.plan.resources());
        let (operation, running) = self.vms.operations.begin(begin).await?;
        let created = match self.make_images(&operation, destination, files, progress).await {
            Ok(head) => Box::pin(self.create(&operation)).await.map(|mut created| {
                created.warnings.extend(firmware::warning(&self.plan, &head));
                created
            }),
            Err(failure) => Err(failure),
        };
        running.end(created).await
    }

    async fn make_images(
        &self,
        operation: &Operation,
        destination: Destination,
        files: Remote,
        progress: Progress,
    ) -> Result<Head, Failure> {
        let cancel = operation.task().cancel();
        let (mut files, progress) = (files.until(cancel), progress.until(cancel));
        let (plan, operation) = (self.plan.clone(), operation.clone());
        let make = move || -> Result<Head, Failure> {
            let destination = &destination.making(&operation.id().to_string())?;
            let (plan, progress, operation) = (&plan, &progress, &operation);
            let media = Media { plan, destination, progress, operation, head: Head::default() };
            media.make(&mut files)?;
            operation.point("published");
            progress.check().map(|()| media.head)
        };
        blocking(make).await?
    }

    async fn create(&self, operation: &Operation) -> Result<CreateVmResponse, Failure> {
        let Self { vms, documents, caller, plan, header, .. } = self;
        let request = CreateVmRequest {
            document: belongings::with_fresh_state(documents, caller, plan.document.clone())
                .await?,
            node: header.node.clone(),
            start: header.start,
            ..CreateVmRequest::default()
        };
        let made = plan.image.as_ref().map(|_| plan.disk_image());
        let caller = caller.handling(made.as_slice(), None);
        commit(vms, documents, &caller, operation, &plan.vm, request).await
    }
}

/// The pools and networks among which the defaults are chosen: those that the caller may use, and
/// the pool that it names.
pub(crate) async fn offered(
    vms: &Vms,
    caller: &Caller,
    pool: &str,
) -> Result<(StorageDocument, Vec<Name>), Failure> {
    let store = &vms.store;
    let storage =
        store.entries::<StorageDocument>(keys::STORAGE_DOCUMENT, Consistency::Linearizable);
    let mut storage = storage.await?.value;
    let networks = store.networks(Consistency::Stale).await?;
    let mut networks: Vec<Name> = networks.into_iter().map(|network| network.name).collect();
    let closed = Closed::read(store, caller.scope()).await?;
    networks.retain(|name| !closed.networks.contains(name.as_str()));
    storage.pools.retain(|name, _| name.as_str() == pool || !closed.pools.contains(name.as_str()));
    Ok((storage, networks))
}

/// Creates the VM, which commits the operation that has made its disks.
pub(crate) async fn commit(
    vms: &Vms,
    documents: &Documents,
    caller: &Caller,
    operation: &Operation,
    vm: &Name,
    request: CreateVmRequest,
) -> Result<CreateVmResponse, Failure> {
    let (caller, start) = (caller.committing(operation.ticket()), request.start);
    let failure = match create_on_leader(vms, documents, &caller, request).await {
        Ok(created) => {
            operation.committed().await;
            return Ok(created);
        }
        Err(failure) => failure,
    };
    let is_start = start
        && !matches!(
            failure.reason(),
            Reason::VmExists | Reason::OutcomeUnknown | Reason::DeadlineExceeded
        );
    if is_start && matches!(vms.store.placement(vm).await, Ok(Some(_))) {
        // A leader of an earlier release does not say so.
        return Err(not_started(vm, failure));
    }
    Err(failure)
}

/// A user with only grants has the node fetch no URL, and stores no file outside the quota.
async fn check_granted(
    documents: &Documents,
    caller: &Caller,
    host: NodeId,
    plan: &Plan,
) -> Result<(), Failure> {
    if caller.scope().is_none() {
        return Ok(());
    }
    for source in [plan.image.as_ref(), plan.iso.as_ref().map(|(iso, _)| iso)] {
        match source {
            None => {}
            Some(Source::Pool(image)) => may_read(documents, caller, host, image).await?,
            Some(Source::Download(name, _)) if !name.contains("://") => {}
            Some(_) => {
                return Err(denied("a grant allows no upload and no URL")
                    .with_remedy("use an image in a pool or from the catalogue"));
            }
        }
    }
    Ok(())
}

/// Refuses a name that the catalogue lacks, and the disk of another VM.
async fn check_sources(vms: &Vms, plan: &Plan) -> Result<(), Failure> {
    for source in [plan.image.as_ref(), plan.iso.as_ref().map(|(iso, _)| iso)] {
        if let Some(Source::Download(name, _)) = source
            && !name.contains("://")
        {
            Catalogue::read(&vms.store).await?.check(name)?;
        }
    }
    if let Some(Source::Pool(image)) = &plan.image
        && vms.store.text(&keys::disk_claim(image), Consistency::Stale).await?.is_some()
    {
        return Err(Failure::new(Reason::InUse, format!("image `{image}` is the disk of a VM"))
            .with_remedy("copy that VM with `clusterctl vm clone`"));
    }
    Ok(())
}
