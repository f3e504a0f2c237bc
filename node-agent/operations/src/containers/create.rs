//! `container create`: makes a container's disks from a template or an OCI image, and creates its VM.

use std::collections::BTreeMap;

use proto::documents::{is_mount_path, rewrite_vm};
use proto::v1::{ContainerCreateHeader, CreateVmRequest, CreateVmResponse, ImageSource};
use proto::{ByteSize, Name, NodeId, Reason, VmSpec, parse_image};
use proto_guest::container::Image;
use tokio::sync::oneshot;
use toml_edit::DocumentMut;

use super::disks::{DEFAULT_SIZE, Naming, check_count, total_bytes};
use super::fill::{Content, Fill};
use super::pull::{Pull, check_command};
use super::reference::Reference;
use super::registries::{self, Registry};
use super::{ContainerImages, invalid, require_level};
use crate::access::Caller;
use crate::documents::confined::{denied, may_read};
use crate::failure::Failure;
use crate::images::catalogue::Catalogue;
use crate::images::checksum::Checksum;
use crate::images::download::given_checksum;
use crate::images::url::Url;
use crate::images::{Progress, Remote, check_disk_size, shown};
use crate::operation::{Begin, Kind, Operation};
use crate::storage::StorageError;
use crate::store::Store;
use crate::vms::create::create_on_leader;
use crate::vms::provision::{self, Locality};

const LARGER: &str = "pass a larger --disk, --volume or --max-size";

/// Where the root file system comes from.
enum Source {
    File(String, Option<Checksum>),
    /// A URL or a name in the catalogue, and a SHA-256 that may be empty.
    Download(String, String),
    /// A template in a pool.
    Stored(Name, String, Option<Checksum>),
    Oci(Reference, Registry),
}

impl Source {
    /// Also returns the `origin` of a template. A user with only grants has the node fetch no URL, and
    /// stores no file outside the quota.
    async fn of(
        store: &Store,
        caller: &Caller,
        header: &ContainerCreateHeader,
    ) -> Result<(Self, Option<String>), Failure> {
        let ImageSource { file, reference, sha256 } = header.rootfs.clone().unwrap_or_default();
        let checksum = given_checksum(&sha256)?;
        match (file.is_empty(), reference.is_empty(), header.oci.is_empty()) {
            (true, true, false) if checksum.is_none() => {
                let image = Reference::parse(&header.oci)?;
                let registry = registries::for_pull(store, caller, &image.host).await?;
                Ok((Self::Oci(image, registry), None))
            }
            (true, false, true) if !reference.contains("://") && reference.contains('/') => {
                let (pool, name) = parse_image(&reference).map_err(StorageError::from)?;
                Ok((Self::Stored(pool, name.to_owned(), checksum), Some(name.to_owned())))
            }
            (true, false, true) if !reference.contains("://") => {
                Catalogue::read(store).await?.templates().check(&reference)?;
                Ok((Self::Download(reference.clone(), sha256), Some(reference)))
            }
            (true, false, true) | (false, true, true) if caller.scope().is_some() => {
                Err(denied("a grant allows no upload and no URL")
                    .with_remedy("use a name from `clusterctl container templates`"))
            }
            (true, false, true) => {
                let origin = shown(&Url::parse(&reference)?.to_string());
                Ok((Self::Download(reference, sha256), Some(origin)))
            }
            (false, true, true) if header.detach => {
                Err(invalid("`detach` needs a source that is not a file of the client"))
            }
            (false, true, true) => {
                let origin = file.rsplit('/').next().filter(|name| *name != "-").map(shown);
                Ok((Self::File(file, checksum), origin))
            }
            _ => {
                Err(invalid("a container needs one source: a file, a URL, a template or an image"))
            }
        }
    }
}

/// The new VM's document.
struct Plan {
    naming: Naming,
    /// The request's document with the NIC, and what it says.
    base: (String, VmSpec),
    /// The same with only the disks that are filled from the source.
    spec: VmSpec,
}

impl Plan {
    fn new(header: &ContainerCreateHeader, pool: Name, networks: &[Name]) -> Result<Self, Failure> {
        let parsed = header.document.parse::<DocumentMut>();
        let mut document = parsed.map_err(|error| invalid_document(error.message()))?;
        if !document.contains_key("container") {
            return Err(invalid("the document must have `[container]`"));
        }
        let network = header.network.as_deref();
        if document.contains_key("nics") {
            if network.is_some_and(|name| !name.is_empty()) || header.vlan.is_some() {
                return Err(invalid("a document with `nics` takes no `network` or `vlan`"));
            }
        } else if let Some(nic) = provision::nic(network, header.vlan, networks)? {
            document["nics"] = provision::tables(nic);
        }
        let text = document.to_string();
        // Without its disks it is not valid yet. The full parser words the errors better.
        let base = match toml::from_str::<VmSpec>(&text) {
            Ok(base) => base,
            Err(_) => VmSpec::parse(&text).map_err(invalid_document)?.get().clone(),
        };
        let unique = uuid::Uuid::new_v4().as_fields().0;
        let (naming, mut spec) = (Naming { vm: base.name.clone(), pool, unique }, base.clone());
        check_count(1 + header.volumes.len() + spec.disks.len())?;
        spec.disks.clear();
        let mut sizes = BTreeMap::from([("/", header.disk_bytes.unwrap_or(DEFAULT_SIZE.0))]);
        for (path, size_bytes) in &header.volumes {
            if !is_mount_path(path) || sizes.insert(path.as_str(), *size_bytes).is_some() {
                return Err(invalid(format!("a volume cannot be mounted at {}", shown(path)))
                    .with_remedy("give an absolute path below /, without `..` or a final slash"));
            }
        }
        for (path, size_bytes) in sizes {
            check_disk_size(path, size_bytes)?;
            let disk = naming.disk(&spec, path, ByteSize(size_bytes));
            spec.disks.push(disk);
        }
        Ok(Self { naming, base: (text, base), spec })
    }

    fn set_origin(&mut self, origin: Option<String>) {
        if let Some(root) = self.spec.disks.first_mut() {
            root.origin = origin;
        }
    }

    fn check_command(&self, image: &Image) -> Result<(), Failure> {
        self.spec.container.as_ref().map_or(Ok(()), |container| check_command(container, image))
    }

    fn request(&self, node: &str) -> Result<CreateVmRequest, Failure> {
        let ((text, base), mut spec) = (&self.base, self.spec.clone());
        spec.disks.extend(base.disks.iter().cloned());
        spec.clone().validate().map_err(invalid_document)?;
        let document = rewrite_vm(text, base, &spec).map_err(invalid_document)?;
        Ok(CreateVmRequest { document, node: node.to_owned(), ..CreateVmRequest::default() })
    }

    /// What the cluster says to the document, the quota included. Changes nothing.
    async fn check(
        &self,
        handles: &ContainerImages,
        caller: &Caller,
        node: &str,
    ) -> Result<CreateVmResponse, Failure> {
        let trial = CreateVmRequest { dry_run: true, ..self.request(node)? };
        Box::pin(create_on_leader(&handles.vms, &handles.documents, caller, trial)).await
    }

    async fn commit(
        &self,
        handles: &ContainerImages,
        caller: &Caller,
        operation: &Operation,
        header: &ContainerCreateHeader,
    ) -> Result<CreateVmResponse, Failure> {
        let request = CreateVmRequest { start: header.start, ..self.request(&header.node)? };
        let made: Vec<String> = self.spec.disks.iter().map(|disk| disk.image.clone()).collect();
        let (caller, vm) = (caller.handling(&made, None), &self.spec.name);
        let ContainerImages { vms, documents, .. } = handles;
        Box::pin(provision::commit(vms, documents, &caller, operation, vm, request)).await
    }
}

fn invalid_document(cause: impl std::fmt::Display) -> Failure {
    Failure::new(Reason::InvalidDocument, cause)
}

/// A request that has passed validation.
pub struct Create {
    handles: ContainerImages,
    caller: Caller,
    source: Source,
    plan: Plan,
    /// What the validation answered.
    checked: CreateVmResponse,
    /// The request, with the node if the disks must be made on the container's node.
    pub header: ContainerCreateHeader,
    /// The node that must run the request, if it is not this one.
    pub other_host: Option<NodeId>,
}

impl Create {
    /// Validates everything that needs neither the source nor the node that unpacks it. Changes nothing.
    pub async fn prepare(
        handles: ContainerImages,
        caller: &Caller,
        mut header: ContainerCreateHeader,
    ) -> Result<Self, Failure> {
        let ContainerImages { node_id, store, supervisor, peers, vms, images, .. } = &handles;
        require_level(store)?;
        let (source, origin) = Source::of(store, caller, &header).await?;
        let (storage, networks) = provision::offered(vms, caller, &header.pool).await?;
        let pool = provision::choose_pool(&header.pool, None, &storage)?;
        let spec = storage.pools.get(&pool);
        let locality =
            Locality::of(spec.ok_or_else(|| StorageError::UnknownPool(pool.clone()))?.kind);
        let mut host = images.other_host(&pool).await?.unwrap_or(*node_id);
        let mut plan = Plan::new(&header, pool, &networks)?;
        if !matches!(source, Source::Oci(..)) {
            plan.set_origin(origin);
            plan.check_command(&Image::default())?;
        }
        // Not every node has the files of such a pool.
        let is_pinned = matches!(&source, Source::Stored(pool, ..)
            if storage.pools.get(pool).is_some_and(|it| !it.kind.is_shared() || it.kind.capabilities().block));
        if (is_pinned || locality == Locality::AskedNode) && header.node.is_empty() {
            header.node = peers.name_of(host);
        }
        // A witness, say, has the container's node make its shared disks.
        let delegates = !caller.is_forwarded() && supervisor.check_helper().is_err();
        let caller = caller.for_new_request();
        let checked = plan.check(&handles, &caller, &header.node).await?;
        let owner = checked.vm.as_ref().map(|vm| vm.node.clone()).unwrap_or_default();
        if locality != Locality::Shared || is_pinned || delegates {
            host = peers.find(&owner).ok_or_else(|| Failure::node_not_found(&owner))?;
        }
        if locality != Locality::Shared || is_pinned {
            header.node = owner;
        }
        if let Source::Stored(pool, name, _) = &source {
            may_read(&handles.documents, &caller, host, &format!("{pool}/{name}")).await?;
        }
        let other_host = Some(host).filter(|host| host != node_id);
        Ok(Self { handles, caller, source, plan, checked, header, other_host })
    }

    /// Makes the disks on this node, and creates the VM. A dry run reads only an image's manifest and
    /// configuration. `begun` gets the validation's answer with the task's ID, once there is a task.
    pub async fn run(
        self,
        files: Remote,
        progress: Progress,
        begun: Option<oneshot::Sender<CreateVmResponse>>,
    ) -> Result<CreateVmResponse, Failure> {
        let Self { handles, caller, source, mut plan, mut checked, header, .. } = self;
        let max_bytes = |plan: &Plan| {
            let disk_bytes = total_bytes(&plan.spec.disks);
            // A quota covers only the disks, so a user with grants may not stage more.
            let is_allowed = |bytes: &u64| caller.scope().is_none() || *bytes < disk_bytes;
            header.max_bytes.filter(is_allowed).unwrap_or(disk_bytes)
        };
        let content = match source {
            Source::File(name, sha256) => Content::File { name, sha256, files },
            Source::Download(source, sha256) => Content::Download { source, sha256 },
            Source::Stored(pool, name, sha256) => {
                let pool = handles.images.destination(&pool).await?;
                tokio::task::spawn_blocking(move || Content::stored(&pool, name, sha256)).await??
            }
            Source::Oci(image, registry) => {
                let pull = Pull::resolve(registry, image, header.dry_run, progress.clone()).await?;
                plan.check_command(&pull.config.image)?;
                plan.set_origin(Some(pull.origin.to_string()));
                plan.naming.add_volumes(&mut plan.spec, &pull.config.volumes)?;
                pull.check_size(max_bytes(&plan), LARGER)?;
                checked = plan.check(&handles, &caller, &header.node).await?;
                Content::Oci(Box::new(pull))
            }
        };
        let helper = handles.supervisor.check_helper();
        if header.dry_run {
            let node = handles.peers.own_name();
            let warning = |failure| format!("node {node} cannot unpack the source: {failure}");
            checked.warnings.extend(helper.err().map(warning));
            return Ok(checked);
        }
        helper?;
        let (naming, disks) = (plan.naming.clone(), plan.spec.disks.clone());
        let fill = Fill { naming, disks, content, max_bytes: max_bytes(&plan), remedy: LARGER };
        let begin = Begin::new(Kind::Create, &plan.spec.name, &caller.user).unlocked();
        let (operation, running) = handles.operations.begin(begin).await?;
        if let Some(begun) = begun {
            let task_id = operation.task().id().to_owned();
            drop(begun.send(CreateVmResponse { task_id, ..checked }));
        }
        let created = match fill.run(&handles, &operation, &progress).await {
            Ok(()) => plan.commit(&handles, &caller, &operation, &header).await,
            Err(failure) => Err(failure),
        };
        running.end(created).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCUMENT: &str = "# ours\nname = 'web'\nmemory = '1GiB'\n[container]\nkind = 'system'\n";

    fn planned(document: &str, volumes: &[(&str, u64)]) -> Result<String, Failure> {
        let header = ContainerCreateHeader {
            document: document.to_owned(),
            disk_bytes: Some(2 << 40),
            volumes: volumes.iter().map(|(path, size)| ((*path).to_owned(), *size)).collect(),
            ..ContainerCreateHeader::default()
        };
        let plan = Plan::new(&header, "p".parse().unwrap(), &["lan".parse().unwrap()])?;
        Ok(plan.request("")?.document)
    }

    #[test]
    fn the_document_gets_the_root_disk_then_the_volumes_and_a_nic() {
        let document = planned(DOCUMENT, &[("/srv/a", 1 << 30), ("/srv", 16 << 20)]).unwrap();
        assert!(document.starts_with("# ours\n"), "{document}");
        let spec = VmSpec::parse(&document).unwrap();
        let disks = spec.disks.iter().map(|it| (it.mount.as_deref().unwrap(), it.size.unwrap().0));
        assert!(disks.eq([("/", 2 << 40), ("/srv", 16 << 20), ("/srv/a", 1 << 30)]), "{document}");
        assert_eq!(spec.nics[0].network.as_str(), "lan");
    }

    #[test]
    fn the_documents_own_devices_are_kept() {
        let own = "[[disks]]\nimage = 'q/data'\nsize = '1GiB'\nmount = '/data'\n[[nics]]\nnetwork = 'dmz'\n";
        let spec = VmSpec::parse(&planned(&format!("{DOCUMENT}{own}"), &[]).unwrap()).unwrap();
        assert!(spec.disks.iter().map(|it| it.mount.as_deref().unwrap()).eq(["/", "/data"]));
        assert!(spec.nics.iter().map(|it| it.network.as_str()).eq(["dmz"]));
    }

    #[test]
    fn a_faulty_request_is_named() {
        for (refused, words) in [
            (planned("name = 'web'\nmemory = '1GiB'", &[]), "must have `[container]`"),
            (planned(&format!("colour = 1\n{DOCUMENT}"), &[]), "colour"),
            (planned(DOCUMENT, &[("/", 1 << 30)]), "cannot be mounted at /"),
            (planned(DOCUMENT, &[("/a/../b", 1 << 30)]), "cannot be mounted at /a/../b"),
            (planned(DOCUMENT, &[("/a", 1 << 20)]), "cannot have 1MiB"),
        ] {
            let refusal = refused.unwrap_err().to_string();
            assert!(refusal.contains(words), "{refusal}");
        }
    }
}
