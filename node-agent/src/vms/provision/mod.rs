//! `vm create NAME --image`: makes a VM's disk from an image and creates the VM, or leaves nothing
//! but a cached download.

mod media;
mod plan;

use cluster::Consistency;
use proto::documents::StorageDocument;
use proto::v1::{CreateVmRequest, CreateVmResponse, VmCreateHeader};
use proto::{Name, NodeId, Reason, keys};

use self::media::Media;
use self::plan::{Locality, Plan, Source};
use super::Vms;
use super::clone::may_still_commit;
use super::copying::blocking;
use super::create::create_on_leader;
use super::journal::Journal;
use crate::access::Caller;
use crate::documents::Documents;
use crate::documents::confined::{denied, may_read};
use crate::documents::limited::Closed;
use crate::failure::Failure;
use crate::images::catalogue::Catalogue;
use crate::images::{Images, Progress, Remote};

/// A request that has passed validation.
#[derive(Debug)]
pub(crate) struct Provision {
    vms: Vms,
    documents: Documents,
    images: Images,
    caller: Caller,
    plan: Plan,
    /// What the validation answered.
    checked: CreateVmResponse,
    /// The request, with the node if the disk must be made on the VM's node.
    pub(crate) header: VmCreateHeader,
    /// The node that must run the request, if it is not this one.
    pub(crate) other_host: Option<NodeId>,
}

impl Provision {
    /// Validates everything that needs no image, before anything is transferred. Changes nothing.
    pub(crate) async fn prepare(
        vms: Vms,
        documents: Documents,
        images: Images,
        caller: &Caller,
        mut header: VmCreateHeader,
    ) -> Result<Self, Failure> {
        let store = &vms.store;
        let storage =
            store.entries::<StorageDocument>(keys::STORAGE_DOCUMENT, Consistency::Linearizable);
        let mut storage = storage.await?.value;
        let networks = store.networks(Consistency::Stale).await?;
        let mut networks: Vec<Name> = networks.into_iter().map(|network| network.name).collect();
        // The defaults are chosen among what the caller may use.
        let closed = Closed::read(store, caller.scope()).await?;
        networks.retain(|name| !closed.networks.contains(name.as_str()));
        storage.pools.retain(|name, _| {
            name.as_str() == header.pool || !closed.pools.contains(name.as_str())
        });
        let plan = Plan::new(&header, &storage, &networks)?;
        check_sources(&vms, &plan).await?;

        let mut host = images.other_host(&plan.pool).await?.unwrap_or(vms.node_id);
        check_granted(&documents, caller, host, &plan).await?;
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
    pub(crate) async fn run(
        self,
        mut files: Remote,
        progress: Progress,
    ) -> Result<CreateVmResponse, Failure> {
        let destination = self.images.destination(&self.plan.pool).await?;
        let pools = destination.pools.clone();
        let (plan, dry_run) = (self.plan.clone(), self.header.dry_run);
        let journal = Journal::new(&self.vms.store);
        let path = journal.path.clone();
        let make = move || {
            let (plan, destination, progress) = (&plan, &destination, &progress);
            let media = Media { plan, destination, progress, journal: &path };
            media::check(plan, destination)
                .and_then(|()| if dry_run { Ok(()) } else { media.make(&mut files) })
                .and_then(|()| progress.check())
        };
        let outcome = blocking(make).await?;
        let failure = match outcome {
            Ok(()) if dry_run => {
                let mut checked = self.checked;
                checked.vm.get_or_insert_default().document = self.plan.document;
                return Ok(checked);
            }
            Ok(()) => match self.create().await {
                Err(failure) if !may_still_commit(failure.reason()) => failure,
                created => {
                    journal.close().await;
                    return created;
                }
            },
            Err(failure) => failure,
        };
        let vm = &self.plan.vm;
        let exists = matches!(self.vms.store.placement(vm).await, Ok(Some(_)));
        journal.discard(&self.vms.store, &pools).await;
        if exists && self.header.start && failure.reason() != Reason::VmExists {
            let cause = format!("VM `{vm}` was created, but not started: {failure}");
            return Err(Failure::new(failure.reason(), cause));
        }
        Err(failure)
    }

    async fn create(&self) -> Result<CreateVmResponse, Failure> {
        let request = CreateVmRequest {
            document: self.plan.document.clone(),
            node: self.header.node.clone(),
            start: self.header.start,
            ..CreateVmRequest::default()
        };
        let made = self.plan.image.as_ref().map(|_| self.plan.disk_image());
        let caller = self.caller.handling(made.as_slice(), None);
        create_on_leader(&self.vms, &self.documents, &caller, request).await
    }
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
