//! The target's agent: starts the receiving process, and runs or ends it as its caller has read.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use proto::record::NetworkRecord;
use proto::v1::{FinishMigrationResponse, PrepareMigrationRequest, PrepareMigrationResponse};
use proto::{Generation, LifeSign, NIC_QUEUES_MAX, Name, VmId, VmSpec, parse_image};
use vmm_core::machine::{TPM_IMAGE, VARIABLES_IMAGE};
use vmm_core::memory::fault::Userfault;
use vmm_core::virtio::FencedLock;

use super::{LocalFiles, Manifest, MigrationError, MovedDisk, PROTOCOL, cpu};
use crate::config::address::host_port;
use crate::storage::{Arrival, Pools, STORAGE_LIMIT, StorageError, Transit};
use crate::supervisor::{
    IncomingLaunch, Launch, Purpose, RunningVm, StartError, Stop, Supervisor, VmState, resolve,
};

/// The receiving side of this node.
#[derive(Debug, Clone)]
pub struct Incoming {
    supervisor: Supervisor,
    /// Where receiving processes listen; each takes one of [`proto::MIGRATION_PORTS`].
    listen: IpAddr,
    /// The host that sources reach them at.
    advertise: String,
    fenced_locks: Vec<FencedLock>,
}

/// An incoming VM whose disks are ready on this node.
#[derive(Debug)]
pub struct Attached {
    launch: Launch,
    protocol: u32,
}

impl Incoming {
    /// Receives on `listen`; sources connect to `advertise` (a host name or address).
    #[must_use]
    pub fn new(supervisor: Supervisor, listen: IpAddr, advertise: String) -> Self {
        Self { supervisor, listen, advertise, fenced_locks: Vec::new() }
    }

    /// The same, for a VM whose disks may still have these locks of fenced generations.
    #[must_use]
    pub fn passing(self, fenced_locks: Vec<FencedLock>) -> Self {
        Self { fenced_locks, ..self }
    }

    /// Starts a receiving VM process. An HA VM needs this node's lease deadline. The disks that come with
    /// the VM are made, marked as in transit. As long as `guard` lives, nobody else makes them.
    ///
    /// # Errors
    /// [`MigrationError`]: what is missing here. Marked disks may be left.
    pub async fn prepare(
        &self,
        request: &PrepareMigrationRequest,
        pools: &Pools,
        networks: &[NetworkRecord],
        deadline_ns: Option<u64>,
        guard: impl Send + 'static,
    ) -> Result<PrepareMigrationResponse, MigrationError> {
        self.start(self.attach(request, pools, networks, guard).await?, deadline_ns).await
    }

    /// The first half of [`Self::prepare`], which waits for storage. It can take longer than a lease lasts.
    pub async fn attach(
        &self,
        request: &PrepareMigrationRequest,
        pools: &Pools,
        networks: &[NetworkRecord],
        guard: impl Send + 'static,
    ) -> Result<Attached, MigrationError> {
        if let Ok(name) = request.vm.parse::<Name>()
            && self.supervisor.is_busy(&name)
        {
            // It may be filling the disks that would be made anew.
            return Err(StartError::AlreadyRunning(name).into());
        }
        let Resolved { mut launch, protocol, disks, heard } =
            self.resolve(request, pools, networks, Disks::Make, guard).await?;
        cpu::check(&launch, &request.vcpu_sample).await?;
        launch.fenced_locks.clone_from(&self.fenced_locks);
        launch.incoming = Some(IncomingLaunch {
            migration_id: request.migration_id.clone(),
            source_fingerprint: request.source_fingerprint.clone(),
            listen: SocketAddr::new(self.listen, 0),
            protocol,
            disks,
            post_copy: request.post_copy,
            heard,
        });
        Ok(Attached { launch, protocol })
    }

    /// The second half of [`Self::prepare`].
    pub async fn start(
        &self,
        Attached { mut launch, protocol }: Attached,
        deadline_ns: Option<u64>,
    ) -> Result<PrepareMigrationResponse, MigrationError> {
        let name = launch.name.clone();
        launch.deadline_ns = deadline_ns.filter(|_| launch.ha);
        let started = self.supervisor.start(launch).await?;
        let (Some(listen), Some(target_fingerprint)) = (started.listen, started.fingerprint) else {
            self.supervisor.stop(&name, Stop::Kill).await?;
            return Err(MigrationError::Request("the receiving process is not listening".into()));
        };
        let address = host_port(&self.advertise, listen.port());
        Ok(PrepareMigrationResponse { address, target_fingerprint, protocol })
    }

    /// Whether [`Self::prepare`] would find all that it needs, and what that is: a line each. Starts nothing.
    ///
    /// # Errors
    /// [`MigrationError`]: what is missing here.
    pub async fn check(
        &self,
        request: &PrepareMigrationRequest,
        pools: &Pools,
        networks: &[NetworkRecord],
    ) -> Result<Vec<String>, MigrationError> {
        let Resolved { launch, protocol, .. } =
            self.resolve(request, pools, networks, Disks::Check, ()).await?;
        cpu::check(&launch, &request.vcpu_sample).await?;
        self.supervisor.check_networks(&launch).await?;
        self.supervisor.check_room(&launch)?;
        let mut checks = found(&launch, protocol);
        if !request.vcpu_sample.is_empty() {
            checks.push("KVM accepts the vCPU state: MSRs, XSAVE area and TSC rate".to_owned());
        }
        Ok(checks)
    }

    /// The VM with this node's files and bridges.
    async fn resolve(
        &self,
        request: &PrepareMigrationRequest,
        pools: &Pools,
        networks: &[NetworkRecord],
        coming: Disks,
        guard: impl Send + 'static,
    ) -> Result<Resolved, MigrationError> {
        let manifest = manifest(request)?;
        if manifest.spec.name.as_str() != request.vm {
            return Err(MigrationError::Request("the request names two different VMs".into()));
        }
        let spec =
            manifest.spec.clone().validate().map_err(|error| {
                MigrationError::Request(format!("invalid VM description: {error}"))
            })?;
        // Its guest knows of so many, there or not.
        let (cpus_max, limit) = (manifest.cpus_room(), spec.cpus_limit());
        if cpus_max > limit {
            return Err(MigrationError::Request(format!(
                "the VM was started with room for {cpus_max} vCPUs, but this node supports at \
                 most {limit}: upgrade the older node"
            )));
        }
        let memory_start = manifest.memory_start;
        if memory_start > spec.memory {
            return Err(MigrationError::Request(format!(
                "the VM was started with {memory_start} of memory, and cannot have {}",
                spec.memory
            )));
        }
        let mut queues = manifest.queues.iter().copied().map(u32::from);
        if let Some(queues) = queues.find(|it| !(1..=NIC_QUEUES_MAX).contains(it)) {
            return Err(MigrationError::Request(format!(
                "a NIC of the VM has {queues} queue pairs, but this node supports 1 to \
                 {NIC_QUEUES_MAX}: upgrade the older node"
            )));
        }
        let protocol = request.protocol_max.min(*PROTOCOL.end());
        if protocol < request.protocol_min.max(*PROTOCOL.start()) {
            return Err(MigrationError::Request(format!(
                "the source supports versions {} to {} of the migration stream, this node {} to \
                 {}: upgrade the older node",
                request.protocol_min,
                request.protocol_max,
                PROTOCOL.start(),
                PROTOCOL.end()
            )));
        }
        if request.post_copy {
            vm_process::check_post_copy(spec.get()).map_err(MigrationError::Request)?;
            // The VM's process opens its own, with the same rights.
            drop(Userfault::open().map_err(MigrationError::NoPostCopy)?);
        }
        let generation = Generation(request.generation);
        // Off the async threads: storage that hangs must not hold up the leases, if this node leads.
        let disks = manifest.local.disks.iter().map(|disk| disk.index).collect();
        let resolved = tokio::task::spawn_blocking({
            let (spec, vm_id) = (spec.get().clone(), manifest.vm_id);
            let local = manifest.local.clone();
            let (pools, networks) = (pools.clone(), networks.to_vec());
            let firmware = self.supervisor.firmware().clone();
            move || {
                let transit = Transit { vm_id, generation: generation.next() };
                let without = coming.look_after(&spec, &local, transit, &pools)?;
                let purpose = Purpose::Receive { without: &without };
                let launch =
                    resolve(&spec, vm_id, generation, &pools, &networks, &firmware, purpose);
                // Held until nothing is made here any more, even if nobody waits for it.
                drop(guard);
                launch
            }
        });
        let mut launch = tokio::time::timeout(STORAGE_LIMIT, resolved)
            .await
            .map_err(|_| MigrationError::StorageHangs(STORAGE_LIMIT))?
            .map_err(|error| MigrationError::Request(format!("internal error: {error}")))??;
        manifest.fit(&mut launch);
        Ok(Resolved { launch, protocol, disks, heard: manifest.heard })
    }

    /// Runs an incoming VM: only after the caller has read the commit. Asking again is fine.
    ///
    /// # Errors
    /// [`MigrationError::UnknownIncoming`], or the process's own.
    pub async fn run(
        &self,
        name: &Name,
        migration_id: &str,
        generation: Generation,
        deadline_ns: Option<u64>,
    ) -> Result<FinishMigrationResponse, MigrationError> {
        let begin = Instant::now();
        // The guest is paused: its process is not asked for what the supervisor knows. It checks the ID itself.
        let is_awaited = |vm: &RunningVm| vm.migration_id.as_deref() == Some(migration_id);
        let vm = match self.supervisor.get(name).filter(is_awaited) {
            Some(vm) => vm,
            None => self.supervisor.status(name).await?,
        };
        let runs_already = vm.migration_id.is_none()
            && vm.generation == generation
            && matches!(vm.state, VmState::Running | VmState::Paused);
        if !runs_already {
            if vm.migration_id.as_deref() != Some(migration_id) {
                return Err(self.unknown(name, migration_id));
            }
            let deadline_ns = deadline_ns.filter(|_| vm.ha);
            self.supervisor.run_incoming(name, migration_id, generation, deadline_ns).await?;
        }
        let resumed_after_us = u64::try_from(begin.elapsed().as_micros()).unwrap_or(u64::MAX);
        Ok(FinishMigrationResponse { resumed_after_us })
    }

    /// Ends the receiving process of a migration that was not committed. One that runs the VM
    /// already, or belongs to another attempt, is left alone.
    ///
    /// # Errors
    /// [`VmError`] if it cannot be killed.
    pub async fn abort(
        &self,
        name: &Name,
        migration_id: &str,
        reason: &str,
    ) -> Result<(), MigrationError> {
        let Ok(vm) = self.supervisor.status(name).await else { return Ok(()) };
        if vm.migration_id.as_deref() == Some(migration_id) {
            tracing::info!(vm = %name, migration_id, reason, "incoming migration aborted");
            self.supervisor.stop(name, Stop::Kill).await?;
        }
        Ok(())
    }

    fn unknown(&self, name: &Name, migration_id: &str) -> MigrationError {
        MigrationError::UnknownIncoming {
            name: name.clone(),
            migration_id: migration_id.chars().take(64).collect(),
        }
    }
}

/// What a VM needs of this node, and has been found.
fn found(launch: &Launch, protocol: u32) -> Vec<String> {
    let spec = &launch.spec;
    let mut found = vec![
        "the CPU has all features that the guest uses".to_owned(),
        format!("there is room for {} of memory", spec.memory),
    ];
    let files = [&spec.boot.kernel, &spec.boot.initrd, &spec.boot.firmware].into_iter().flatten();
    let disks = spec.disks.iter().map(|disk| &disk.image);
    let images: Vec<&str> = disks.chain(spec.discs()).chain(files).map(String::as_str).collect();
    if !images.is_empty() {
        found.push(format!("the images exist, or there is space for them: {}", images.join(", ")));
    }
    let networks: Vec<String> = spec
        .nics
        .iter()
        .zip(&launch.nics)
        .map(|(said, nic)| format!("{} (bridge {})", said.network, nic.bridge))
        .collect();
    if !networks.is_empty() {
        found.push(format!("the networks exist: {}", networks.join(", ")));
    }
    found.push(format!("both nodes support version {protocol} of the migration stream"));
    found
}

/// The id of the VM that a request names.
///
/// # Errors
/// [`MigrationError::Request`] if its description cannot be read.
pub fn vm_of(request: &PrepareMigrationRequest) -> Result<VmId, MigrationError> {
    manifest(request).map(|manifest| manifest.vm_id)
}

fn manifest(request: &PrepareMigrationRequest) -> Result<Manifest, MigrationError> {
    serde_json::from_slice(&request.launch)
        .map_err(|error| MigrationError::Request(format!("invalid VM description: {error}")))
}

/// What a request means on this node.
struct Resolved {
    launch: Launch,
    /// The version of the stream.
    protocol: u32,
    /// The disks that come with the VM.
    disks: Vec<u16>,
    /// The sign of life that its guest has given.
    heard: Option<LifeSign>,
}

/// What to do about the disks that come with the VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Disks {
    Make,
    /// See whether they could be made.
    Check,
}

impl Disks {
    /// Gives those that are not there then, as `pool/name`.
    fn look_after(
        self,
        spec: &VmSpec,
        LocalFiles { disks, boot, .. }: &LocalFiles,
        transit: Transit,
        pools: &Pools,
    ) -> Result<Vec<String>, StorageError> {
        for (image, digest) in boot {
            if pools.digest(image)?.is_some_and(|here| here != *digest) {
                return Err(StorageError::OtherContent(image.clone()));
            }
        }
        let (mut missing, mut needed) = (Vec::new(), BTreeMap::<Name, u64>::new());
        for disk in disks {
            // A number without an image is found where the process is to receive it.
            let Some(image) = image_of(spec, disk.index) else { continue };
            let MovedDisk { size_bytes, mut used_bytes, .. } = *disk;
            let (pool, _) = parse_image(&image)?;
            if pools.block(&pool).is_some() {
                // The volumes before it are still empty.
                let sum = needed.entry(pool).or_default();
                *sum = sum.saturating_add(used_bytes);
                used_bytes = *sum;
            }
            let format = spec.disks.get(usize::from(disk.index)).map(|disk| disk.format);
            let format = format.unwrap_or_default();
            let arrival = Arrival { image: &image, size_bytes, used_bytes, format };
            if pools.is_shared(&image)? {
                // Whatever the source says: other nodes may write to it.
                return Err(StorageError::Exists(image));
            }
            match self {
                Self::Make => drop(pools.make_arrival(arrival, transit)?),
                Self::Check => {
                    pools.check_arrival(arrival, transit)?;
                    missing.push(image);
                }
            }
        }
        Ok(missing)
    }
}

/// The image that a VM's process knows by this number.
fn image_of(spec: &VmSpec, index: u16) -> Option<String> {
    match index {
        VARIABLES_IMAGE => spec.uefi_variables(),
        TPM_IMAGE => spec.tpm_state(),
        index => spec.disks.get(usize::from(index)).map(|disk| disk.image.clone()),
    }
}
