//! The daemon: opens the data folder, serves the local socket at once, and becomes a member when
//! the folder says so, or when `cluster init` or `join` makes it one. No restart is needed; only a
//! member that joins another cluster ends, and [`run`] starts it again (`join`).
//!
//! ```text
//!   keeper of the watchdog ─► open ─┬─ Fresh ──── init / join ──┐
//!                                   └─ Member ──────────────────┴─► member: adopt VM processes,
//!                                                                   listeners, loops
//! ```
//!
//! Invariants: VM processes are adopted before anything is started; a graceful end leaves them
//! running; a member that can take no part any more ends its HA VMs before the agent ends.

mod cleanup;
mod join;
pub mod mount;
pub mod rebuild;
pub mod recover;
mod restore;
pub mod stand_in;
mod successors;
pub mod witness;

use std::fs::{File, TryLockError};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use cluster::{
    Cluster, ClusterConfig, Consistency, OpenError, Opened, RaftTimings, StoreError, Uninitialized,
};
use futures::future::BoxFuture;
use ha_manager::Timing;
use node_agent_control::resets::Recorder;
use proto::record::NodeRecord;
use proto::v1::{
    InitRequest, InitResponse, JoinRequest, JoinResponse, RestoreNames, RestoreRequest,
    RestoreResponse,
};
use proto::{Name, Reason, keys};
use tokio::net::TcpListener;
use tokio::sync::{Mutex, Notify, mpsc};
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

use self::join::join_another;
use crate::access::{Access, Guard};
use crate::api::{self, Api, Former};
use crate::audit::{self, RecordedWriter};
use crate::config::{Config, address};
use crate::documents::Documents;
use crate::failure::Failure;
use crate::ha::{Leader, arming};
use crate::health::Health;
use crate::host::hardware::{self, Hardware};
use crate::host::{kvm, reserve, systemd, telemetry};
use crate::https::Https;
use crate::lease::{Keeper, Lease, take_leave, this_machine};
use crate::maintenance::{leader_transfer, termination};
use crate::monitoring::{self, Monitor};
use crate::node::departure::Departure;
use crate::node::{Node, Slot};
use crate::notify::{self, Outbox};
use crate::operation::Operations;
use crate::reconcile::{liveness, memory, migrated_disks, nfs, readiness};
use crate::store::{Board, Store};
use crate::supervisor::{NodeFirmware, Supervisor, SupervisorConfig};
use crate::task::vm_lock::Jobs;
use crate::task::{Shutdowns, TaskStore, history};
use crate::{ha, health, reconcile, upgrade};

/// The exit status of [`Ended::Removed`]. The systemd unit does not start the agent again after it.
pub const EXIT_REMOVED: u8 = 3;

/// Why the agent ended by itself.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Ended {
    /// The node was removed from its cluster: to start the agent again changes nothing.
    #[error("{0}")]
    Removed(String),
    /// A member that cannot go on.
    #[error("{0}")]
    Failed(String),
    /// The node has joined another cluster: the next agent is a member of that.
    #[error("this node has joined another cluster: start its agent again")]
    Moved,
}

/// How long the agent waits for its listeners and threads when it ends.
const END_LIMIT: Duration = Duration::from_secs(5);
/// How long `cluster join` waits for a new member's copy: clients wait for an answer for 30 s. It is a
/// member whatever becomes of that.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(15);

/// The agent, member or not.
#[derive(Debug)]
pub struct Agent {
    config: Arc<Config>,
    slot: Slot,
    /// The data folder as long as it belongs to no cluster.
    fresh: Mutex<Option<Uninitialized>>,
    stop: CancellationToken,
    /// Why a member cannot go on.
    failure: mpsc::UnboundedSender<Ended>,
    /// Keeps the tree mounted until the agent ends.
    tree: std::sync::Mutex<Option<tokio::task::JoinHandle<()>>>,
    /// Has the watchdog, and this node's lease, from the first moment on.
    keeper: Arc<Keeper>,
    /// Saves the evidence that explains a reset, once the node is a member.
    recorder: std::sync::OnceLock<Recorder>,
    /// The state of the HTTPS listener.
    https: Https,
    open_backups: crate::backups::files::Sessions,
    monitor: Arc<Monitor>,
    outbox: Outbox,
    audit: audit::Log,
    /// Locked until the agent has ended: another one would adopt, and end, this one's VMs.
    run_folder: std::sync::Mutex<Option<File>>,
}

/// Threads that serve requests.
const WORKERS_MIN: usize = 2;
const WORKERS_MAX: usize = 4;

/// The two listeners of a member, bound before it becomes one.
struct Listeners {
    api: TcpListener,
    enrol: TcpListener,
}

/// Runs the agent, on a runtime of its own, until SIGTERM or SIGINT, which leave the VMs running
/// unless the machine goes down.
///
/// # Errors
/// What keeps it from starting, or going on.
pub fn run(config: Config) -> anyhow::Result<()> {
    loop {
        match on_a_runtime(run_until_told(config.clone())) {
            // Its data folder is another cluster's now.
            Err(error) if matches!(error.downcast_ref::<Ended>(), Some(Ended::Moved)) => {}
            Ok(Next::Restart) => {}
            Ok(Next::Exit) => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}

/// What the process does after an agent has ended without an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    Exit,
    Restart,
}

pub(crate) fn on_a_runtime<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    // tokio's own setting goes first.
    if std::env::var_os("TOKIO_WORKER_THREADS").is_none() {
        runtime.worker_threads(workers());
    }
    let runtime = runtime.enable_all().build()?;
    let ended = runtime.block_on(work);
    runtime.shutdown_timeout(Duration::from_secs(2));
    ended
}

/// A lease that is not held yet. One that the agent before this one had lifted ends nothing until it
/// is known what holds now.
fn lease_after(keeper: &Keeper, timing: Timing) -> Lease {
    let lease = Lease::new(timing);
    if keeper.lifted_before() {
        lease.lift();
    }
    lease
}

/// Threads that serve requests: half of the cores, four at most, and two at least: one may wait for
/// the disk. The other cores are the VMs', and a thread more than there is work for costs the ones
/// that work: each wakes the next one.
fn workers() -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    (cores / 2).clamp(WORKERS_MIN, WORKERS_MAX)
}

async fn run_until_told(mut config: Config) -> anyhow::Result<Next> {
    let provisional = address::early::pin(&mut config);
    let stop = CancellationToken::new();
    let (agent, mut failures) = Agent::start(config, stop.clone()).await?;
    telemetry::notify_ready();
    let ended = tokio::select! {
        signal = terminated() => {
            systemd::extend_stop_timeout();
            if let Some(node) = agent.node() {
                termination::prepare(&node, signal).await;
            }
            Ok(Next::Exit)
        }
        () = address::early::outdated(provisional) => Ok(Next::Restart),
        failure = failures.recv() => failure.map_or(Ok(Next::Exit), Err),
    };
    // To systemd an agent that starts again at once does not stop.
    if !matches!(ended, Ok(Next::Restart) | Err(Ended::Moved)) {
        telemetry::notify_stopping();
    }
    agent.end().await;
    Ok(ended?)
}

async fn terminated() -> &'static str {
    use tokio::signal::unix::{SignalKind, signal};
    let (Ok(mut term), Ok(mut int)) =
        (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = term.recv() => "SIGTERM",
        _ = int.recv() => "SIGINT",
    }
}

/// A started agent, and where it says why it cannot go on.
pub type Started = anyhow::Result<(Arc<Agent>, mpsc::UnboundedReceiver<Ended>)>;

impl Agent {
    /// Starts the agent: the local socket, and everything else where it is a member. Boxed here, so
    /// that the whole agent is not compiled once more in every program that starts one.
    ///
    /// # Errors
    /// The data folder, the socket, a port.
    pub fn start(config: Config, stop: CancellationToken) -> BoxFuture<'static, Started> {
        Box::pin(Self::start_up(config, stop))
    }

    async fn start_up(config: Config, stop: CancellationToken) -> Started {
        let config = Arc::new(config);
        let run_folder = std::sync::Mutex::new(Some(lock_run_folder(&config.run_dir)?));
        crate::storage::hide_own_files(&config.data_dir, &config.run_dir);
        let timing = Timing::new(config.timing.lease_ms)?;
        // First of all: the way to a lease of its own may be longer than the watchdog's patience.
        let keeper = Arc::new(Keeper::start(&config, timing)?);
        if !config.node.witness {
            kvm::load_module().await;
        }
        // Opening the store writes files. It reports a disk that is still full.
        drop(cluster::Reserve::of(&config.data_dir).release());
        let opened = cluster::open(cluster_config(&config)).await.map_err(not_opened)?;
        let socket = api::bind_local(&config.socket_path()).await?;
        let (failure, failures) = mpsc::unbounded_channel();
        let (fresh, member) = match opened {
            Opened::Fresh(fresh) => (Some(fresh), None),
            Opened::Member(cluster) => (None, Some(cluster)),
        };
        if fresh.is_some() {
            reserve::mark_new_node(&config);
        }
        let audit = audit::Log::open(config.data_dir.join("audit"))?;
        let agent = Arc::new(Self {
            config,
            slot: Arc::new(ArcSwapOption::empty()),
            fresh: Mutex::new(fresh),
            stop,
            failure,
            tree: std::sync::Mutex::default(),
            keeper,
            recorder: std::sync::OnceLock::new(),
            https: Https::default(),
            open_backups: crate::backups::files::Sessions::default(),
            monitor: Arc::default(),
            outbox: Outbox::default(),
            audit,
            run_folder,
        });
        if let Some(cluster) = member {
            let listeners = agent.bind_listeners(address::early::bind_early).await?;
            agent.become_member(cluster, listeners).await?;
        } else {
            agent.keeper.release();
            tracing::info!(
                "this node belongs to no cluster yet; run `clusterctl cluster init` or `join`"
            );
        }
        let api = agent.api().with_config(agent.config.clone());
        let guard = Guard::new(Access::default(), &agent.config.socket_path());
        let former = Arc::new(agent.clone());
        let watches = agent.config.limits.client_watches;
        let serve = api::serve_local(api, former, guard, socket, watches, agent.stop.clone());
        agent.watch("the local socket", serve);
        Ok((agent, failures))
    }

    /// The node, once it is a member.
    #[must_use]
    pub fn node(&self) -> Option<Arc<Node>> {
        self.slot.load_full()
    }

    fn api(&self) -> Api {
        Api::new(self.slot.clone())
            .with_https(self.https.clone())
            .with_open_backups(self.open_backups.clone())
            .with_monitoring(self.monitor.clone(), self.outbox.clone())
            .with_audit(self.audit.clone())
    }

    /// Runs a server; its failure ends the agent.
    fn watch<E: std::fmt::Display>(
        &self,
        what: &'static str,
        serve: impl Future<Output = Result<(), E>> + Send + 'static,
    ) {
        let (failure, stop) = (self.failure.clone(), self.stop.clone());
        tokio::spawn(async move {
            if let Err(error) = serve.await
                && !stop.is_cancelled()
            {
                // Nobody listens any more where the agent is ending.
                drop(failure.send(Ended::Failed(format!("{what} failed: {error}"))));
            }
        });
    }

    async fn bind(&self) -> anyhow::Result<Listeners> {
        self.bind_listeners(TcpListener::bind).await
    }

    async fn bind_listeners<F: Future<Output = std::io::Result<TcpListener>>>(
        &self,
        listen: impl Fn(std::net::SocketAddr) -> F + Copy,
    ) -> anyhow::Result<Listeners> {
        let bind = |what, address| async move {
            listen(address).await.map_err(|error| {
                anyhow::anyhow!("cannot listen on {address} ({what}): {error}; choose another in the configuration")
            })
        };
        Ok(Listeners {
            api: bind("listen", self.config.api_bind_address()).await?,
            enrol: bind("enrol_listen", self.config.enrol_bind_address()).await?,
        })
    }

    async fn become_member(
        self: &Arc<Self>,
        cluster: Cluster,
        listeners: Listeners,
    ) -> anyhow::Result<()> {
        let config = self.config.clone();
        let timing = Timing::new(config.timing.lease_ms)?;
        let id = cluster.node_id();
        let name: Name = cluster.node_name().borrow().parse()?;
        let (supervisor, exits) = Supervisor::new(supervisor_config(&config, timing))?;
        if !config.node.witness
            && let Err(missing) = supervisor.check_program()
        {
            tracing::error!("no VM can start here: {missing}");
        }
        let network_requests = supervisor.networks().attach();
        let adopted = supervisor.adopt_all()?;
        tracing::info!(node = %name, id = %id, adopted = adopted.len(), "member of `{}`", cluster.cluster_name());
        if config.node.witness {
            self.keeper.release(); // a watchdog guards what runs here
        } else {
            self.keeper.guard().await;
        }
        let tasks = TaskStore::open(id, name.clone(), config.data_dir.join("tasks"))?;
        let tasks = tasks.in_cluster(cluster.clone());
        address::early::remember(&config);
        let hardware = look_at_hardware(&config);
        let (store, copies) = (Store::new(cluster.clone()), Jobs::default());
        let node = Arc::new(Node {
            id,
            first_name: name,
            operations: Operations::new(store.clone(), tasks.clone(), copies.clone()),
            store,
            board: Board::default(),
            access: Access::default(),
            named: std::sync::Mutex::default(),
            supervisor,
            tasks,
            lease: lease_after(&self.keeper, timing),
            holder: this_machine(&config.run_dir)?,
            lease_note: self.keeper.memory(),
            leader: Leader::new(id, timing),
            jobs: Jobs::default(),
            copies,
            shutdowns: Shutdowns::default(),
            absence: Departure::default(),
            ends: AtomicBool::new(false),
            health: Health::new(hardware.clone()),
            https: self.https.clone(),
            kick: Notify::new(),
            transit: Notify::new(),
            hardware,
            watchdog: self.keeper.watchdog(),
            config,
        });
        node.operations.set_cleaner(Arc::new(cleanup::NodeCleaner(Arc::downgrade(&node))));
        if let Err(error) = node.access.load(&node.store).await {
            tracing::warn!("the roles are not loaded yet: {error}");
        }
        let api = self.api();
        self.slot.store(Some(node.clone()));
        let gateway = api::web_gateway(api.clone(), &node);
        let (https, networks) = (self.https.clone(), node.supervisor.networks().clone());
        self.background(https.run(node.config.clone(), cluster.clone(), networks, gateway));
        let stop = &self.stop;
        let members = api::serve_members(api, node.clone(), listeners.api, stop.clone());
        self.watch("the api port", members);
        let enrolment = api::serve_enrolment(node.clone(), listeners.enrol, stop.clone());
        self.watch("the enrolment port", enrolment);
        self.background({
            let node = node.clone();
            async move { node.board.follow(&node.store).await }
        });
        self.background({
            let node = node.clone();
            async move { node.access.follow(&node.store).await }
        });
        let links = self.background(node_agent_control::links::follow(node.clone()));
        self.background(reconcile::networks::follow(node.clone(), network_requests));
        self.background(reconcile::run(node.clone(), exits));
        self.background(reconcile::vmids::assign_missing(node.store.clone()));
        self.background(ha::run(node.clone()));
        self.background(ha::checks::run(node.clone()));
        self.background(reconcile::free_space::follow(node.clone()));
        self.background(history::follow(node.tasks.clone(), cluster.clone()));
        self.background(keep_record(node.clone()));
        self.background(monitoring::events::relay(node.clone(), self.monitor.clone()));
        self.background(notify::run(node.clone(), self.outbox.clone()));
        self.background(health::smart::follow(node.clone()));
        self.background(health::raid::follow(node.clone()));
        if node.config.node.witness {
            self.background(witness::stay_small(node.clone()));
        } else {
            // What runs VMs needs.
            self.background(node.store.clone().keep_index_warm());
            self.background(arming::follow(node.clone()));
            self.background(nfs::keep_mounted(node.clone()));
            self.background(nfs::delegations::recall(node.clone()));
            self.background(reconcile::volumes::follow(node.clone()));
            self.background(health::follow(node.clone()));
            self.background(monitoring::history::record(node.clone(), self.monitor.clone()));
            self.background(liveness::follow(node.clone()));
            self.background(kvm::follow(
                node.config.clone(),
                node.health.hardware.clone(),
                look_at_hardware,
            ));
            self.background(nfs::retry_failed_mounts(node.clone()));
            self.background(memory::follow(node.clone()));
            self.background(readiness::follow(node.clone()));
            self.background(migrated_disks::follow(node.clone()));
            self.background(reconcile::space::follow(node.clone()));
            self.background(reconcile::crashes::follow(node.clone()));
            self.background(reconcile::run_directories::follow(node.clone()));
            self.background(reconcile::isolation::follow(node.clone()));
            self.background(reconcile::disk_moves::follow(node.clone()));
            self.background(node.operations.clone().recover());
            self.background(successors::follow(node.clone()));
            self.background(reconcile::local_pools::follow(node.clone()));
            self.background(crate::vms::journal::remove_interrupted(node.store.clone()));
            let jobs = crate::backups::jobs::BackupJobs::of(&node);
            self.background(crate::backups::jobs::schedule(jobs));
            self.background(crate::vms::snapshots::schedule::follow(crate::vms::Vms::of(&node)));
            self.background(crate::documents::firewall::trial::roll_back_expired(
                node.store.clone(),
            ));
            let backups = crate::backups::Backups::of(&node);
            self.background(crate::backups::repo::remove_own_locks(backups));
            let restores = crate::backups::restore::Restores::of(&node);
            self.background(crate::backups::verify::remove_interrupted(restores));
            self.background(crate::containers::remove_interrupted());
            self.background(reconcile::pool_files::follow(node.clone()));
            self.background(reconcile::replication_link::follow(node.clone()));
            self.background(reconcile::replication::follow(node.clone()));
        }
        let updater = crate::maintenance::update::Updater::of(&node);
        self.background(crate::maintenance::update::follow(updater));
        let member = crate::host_networks::Membership { id: node.id, store: node.store.clone() };
        self.background(crate::host_networks::arm_after_changes(member));
        self.background(leader_transfer::leave_while_drained(node.clone()));
        let (writer, log) = (Documents::new(node.clone()), self.audit.clone());
        let writer = Arc::new(RecordedWriter { writer, log });
        let tree = mount::run(node.config.tree.clone(), cluster.clone(), writer);
        let tree = self.background(tree);
        *self.tree.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = Some(tree);
        self.background(self.clone().watch_member(node.clone(), cluster, links));
        self.keeper.member(node.clone());
        self.recorder.get_or_init(|| {
            let (recorder, report) = Recorder::start(node);
            self.background(report);
            recorder
        });
        Ok(())
    }

    fn background(
        &self,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> tokio::task::JoinHandle<()> {
        let stop = self.stop.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = work => {}
            }
        })
    }

    /// Ends the agent when its member cannot go on: removed, or its database broken.
    async fn watch_member(
        self: Arc<Self>,
        node: Arc<Node>,
        cluster: Cluster,
        links: tokio::task::JoinHandle<()>,
    ) {
        let error = cluster.failed().await;
        let ended = node.supervisor.kill_all_ha();
        tracing::error!(ha_vms_ended = ended.len(), "{error}");
        // Gone, not only killed: else the watchdog is left running, and resets the machine.
        drop(tokio::time::timeout(END_LIMIT, node.supervisor.end_all_ha()).await);
        // A removed node deletes its routes.
        drop(tokio::time::timeout(END_LIMIT, links).await);
        drop(self.failure.send(match error {
            StoreError::Removed => Ended::Removed(error.to_string()),
            error => Ended::Failed(error.to_string()),
        }));
    }

    /// Ends the agent and leaves the VMs running.
    pub async fn end(&self) {
        // Before the listeners go: the next leader needs this node's vote, where there are only two.
        if let Some(node) = self.node() {
            if let Some(recorder) = self.recorder.get() {
                recorder.end(&node).await;
            }
            history::flush_at_exit(&node.tasks, node.cluster()).await;
            node.cluster().hand_over().await;
            take_leave(&node).await;
            monitoring::history::save_at_exit(&node, &self.monitor).await;
        }
        self.stop.cancel();
        let tree = self.tree.lock().unwrap_or_else(std::sync::PoisonError::into_inner).take();
        if let Some(tree) = tree
            && tokio::time::timeout(END_LIMIT, tree).await.is_err()
        {
            tracing::warn!("the configuration file system is still being mounted; exiting anyway");
        }
        if let Some(node) = self.slot.swap(None) {
            let shutdown = node.cluster().shutdown();
            if tokio::time::timeout(END_LIMIT, shutdown).await.is_err() {
                tracing::warn!("the database is still busy; exiting anyway");
            }
        }
        let keeper = self.keeper.clone();
        let ended = tokio::task::spawn_blocking(move || keeper.end());
        drop(tokio::time::timeout(END_LIMIT, ended).await);
        drop(std::fs::remove_file(self.config.socket_path()));
        self.run_folder.lock().unwrap_or_else(std::sync::PoisonError::into_inner).take();
    }

    fn internal(error: &anyhow::Error) -> Failure {
        Failure::new(Reason::FailedPrecondition, format!("{error:#}"))
    }
}

/// In tasks of their own: whoever asked may hang up in the middle (Ctrl-C), and a node that is half
/// a member could then neither go on nor begin anew.
#[tonic::async_trait]
impl Former for Arc<Agent> {
    async fn init(&self, request: InitRequest) -> Result<InitResponse, Status> {
        let agent = self.clone();
        formed(tokio::spawn(async move { agent.form_init(&agent, request).await })).await
    }

    async fn join(&self, request: JoinRequest) -> Result<JoinResponse, Status> {
        let agent = self.clone();
        formed(tokio::spawn(async move { agent.form_join(&agent, request).await })).await
    }

    async fn restore(&self, chunks: Streaming<RestoreRequest>) -> Result<RestoreResponse, Status> {
        if self.fresh.lock().await.is_none() {
            return Err(self.already().into());
        }
        // It would own all of the VMs.
        if self.config.node.witness {
            let cause = "this node is a witness and runs no VMs, so it cannot be the first node of \
                         a restored cluster";
            let remedy = "restore on another node, or remove `witness` from this agent's \
                          configuration and restart the agent";
            return Err(Failure::new(Reason::FailedPrecondition, cause).with_remedy(remedy).into());
        }
        let (names, file) = restore::receive(&self.config.data_dir, chunks).await?;
        let agent = self.clone();
        formed(tokio::spawn(async move { agent.form_restore(&agent, names, file).await })).await
    }
}

async fn formed<T>(task: tokio::task::JoinHandle<Result<T, Failure>>) -> Result<T, Status> {
    task.await.map_err(Failure::internal)?.map_err(Status::from)
}

impl Agent {
    fn already(&self) -> Failure {
        let names = self
            .node()
            .map(|node| (node.cluster().cluster_name().to_owned(), node.name().to_string()));
        let (cluster, name) = names.unwrap_or_default();
        let cause = format!("this node already belongs to the cluster `{cluster}`");
        Failure::new(Reason::AlreadyExists, cause).with_remedy_after("; ", format!(
            "to remove it, run `clusterctl cluster remove {name}` on another member or, if that cluster is abandoned, shut down the VMs here and stop this agent; then empty {} and start the agent again",
            self.config.data_dir.display()
        ))
    }

    fn node_name(&self, wanted: &str) -> Result<String, Failure> {
        if !wanted.is_empty() {
            return Ok(wanted.to_owned());
        }
        let name = self.config.default_node_name();
        Ok(name.map_err(|error| Failure::new(Reason::InvalidArgument, error))?.to_string())
    }

    async fn form_init(
        &self,
        this: &Arc<Self>,
        request: InitRequest,
    ) -> Result<InitResponse, Failure> {
        let mut fresh = self.fresh.lock().await;
        let Some(folder) = fresh.as_ref() else { return Err(self.already()) };
        let node_name = self.node_name(&request.node_name)?;
        let listeners = self.bind().await.map_err(|error| Self::internal(&error))?;
        let cluster = folder.init(&request.cluster_name, &node_name).await?;
        *fresh = None;
        let answer = InitResponse {
            cluster_id: cluster.cluster_id().to_string(),
            node_id: cluster.node_id().0,
            ca_fingerprint: cluster.ca_fingerprint().to_string(),
        };
        let member = this.become_member(cluster, listeners).await;
        member.map_err(|error| Self::internal(&error))?;
        Ok(answer)
    }

    async fn form_restore(
        &self,
        this: &Arc<Self>,
        names: RestoreNames,
        file: File,
    ) -> Result<RestoreResponse, Failure> {
        let mut fresh = self.fresh.lock().await;
        let Some(folder) = fresh.as_ref() else { return Err(self.already()) };
        let node_name = self.node_name(&names.node_name)?;
        let listeners = self.bind().await.map_err(|error| Self::internal(&error))?;
        let (cluster, restored) = folder.restore(file, &names.cluster_name, &node_name).await?;
        *fresh = None;
        let lost_totp_users = crate::access::logins::totp_secrets::sealed_users(&cluster).await;
        let answer = RestoreResponse {
            cluster_id: cluster.cluster_id().to_owned(),
            cluster_name: cluster.cluster_name().to_owned(),
            node_id: cluster.node_id().0,
            ca_fingerprint: cluster.ca_fingerprint().to_owned(),
            from_cluster_id: restored.header.cluster_id,
            from_revision: restored.header.revision,
            keys: restored.keys,
            vms: restored.vms,
            lost_secrets: restored.lost_secrets.iter().map(ToString::to_string).collect(),
            lost_totp_users,
        };
        let member = this.become_member(cluster, listeners).await;
        member.map_err(|error| Self::internal(&error))?;
        Ok(answer)
    }

    async fn form_join(
        &self,
        this: &Arc<Self>,
        request: JoinRequest,
    ) -> Result<JoinResponse, Failure> {
        let mut fresh = self.fresh.lock().await;
        let node_name = self.node_name(&request.node_name)?;
        let Some(folder) = fresh.as_ref() else {
            let (Some(node), Some(brings)) = (self.node(), request.brings) else {
                let already = Failure::new(Reason::AlreadyExists, self.already());
                return Err(already.with_remedy_after(
                    ". ",
                    "If it is the only member, it can join another cluster with `--with-vms`",
                ));
            };
            let ended = self.failure.clone();
            return join_another(&node, &request.token, &node_name, brings, ended).await;
        };
        let listeners = self.bind().await.map_err(|error| Self::internal(&error))?;
        let cluster = folder.join(&request.token, &node_name).await?;
        *fresh = None;
        let member = this.become_member(cluster.clone(), listeners).await;
        member.map_err(|error| Self::internal(&error))?;
        drop(fresh);
        Ok(JoinResponse {
            cluster_id: cluster.cluster_id().to_string(),
            node_id: cluster.node_id().0,
            caught_up: has_caught_up(&cluster).await,
        })
    }
}

/// Waits until a new member's own copy holds what the cluster was when it joined, itself included:
/// until then its status would show a cluster of nobody. False: it did not get so far in time.
async fn has_caught_up(cluster: &Cluster) -> bool {
    let is_listed = || cluster.members().iter().any(|member| member.node_id == cluster.node_id());
    let copied = async {
        while cluster.get(keys::CLUSTER_DOCUMENT, Consistency::Linearizable).await.is_err()
            || !is_listed()
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(CATCH_UP_LIMIT, copied).await.is_ok()
}

/// One agent for each run folder: the VM processes in it are its own.
pub(crate) fn lock_run_folder(folder: &Path) -> anyhow::Result<File> {
    use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
    let failed = |error: std::io::Error| {
        anyhow::anyhow!("cannot use the run directory {}: {error}", folder.display())
    };
    std::fs::DirBuilder::new().recursive(true).mode(0o755).create(folder).map_err(failed)?;
    let mut options = File::options();
    let file = options.write(true).create(true).truncate(false).mode(0o600);
    let file = file.open(folder.join("lock")).map_err(failed)?;
    // The last agent's stand-in takes the lock for moments.
    for _ in 0..100 {
        if file.try_lock().is_ok() {
            return Ok(file);
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => anyhow::bail!(
            "the run directory {} belongs to another node-agent that is running: give each agent its own run directory",
            folder.display()
        ),
        Err(TryLockError::Error(error)) => Err(failed(error)),
    }
}

fn not_opened(error: OpenError) -> anyhow::Error {
    match error {
        OpenError::Removed { .. } => Ended::Removed(error.to_string()).into(),
        error => error.into(),
    }
}

pub(crate) fn cluster_config(config: &Config) -> ClusterConfig {
    let timing = &config.timing;
    let (api, enrol) = (config.advertised_api(), config.advertised_enrol());
    ClusterConfig {
        timings: RaftTimings {
            heartbeat_ms: timing.raft_heartbeat_ms,
            election_min_ms: timing.election_min_ms,
            election_max_ms: timing.election_max_ms,
        },
        request_timeout: Duration::from_millis(timing.quorum_wait_ms),
        zone: config.node.zone.clone(),
        witness: config.node.witness,
        voter_patience: timing.lease() * 3,
        limits: cluster::Limits {
            client_watches: config.limits.client_watches,
            client_requests_per_s: config.limits.client_requests_per_s,
            ..cluster::Limits::default()
        },
        ..ClusterConfig::new(config.data_dir.clone(), api, enrol)
    }
}

fn supervisor_config(config: &Config, timing: Timing) -> SupervisorConfig {
    let root = nix::unistd::geteuid().is_root();
    let defaults = SupervisorConfig::new(&config.run_dir);
    let hang_limit = Duration::from_millis(config.timing.hang_limit_ms);
    SupervisorConfig {
        binary: config.vm_program.clone().unwrap_or_else(|| defaults.binary.clone()),
        firmware: NodeFirmware {
            bios: config.bios.clone(),
            uefi: config.uefi.clone(),
            uefi_variables: config.uefi_variables.clone(),
            guest: config.guest_dir.clone(),
        },
        uid_base: root.then_some(config.uid_base),
        reserve_memory_bytes: reserve::bytes(config),
        start_margin: Duration::from_millis(timing.start_margin_ms()),
        probe_every: hang_limit / 6,
        hang_limit,
        ..defaults
    }
}

fn look_at_hardware(config: &Config) -> Hardware {
    if config.node.witness {
        return Hardware { cpus: hardware::cpus(), kvm: "none".to_owned(), ..Hardware::default() };
    }
    Hardware {
        cpus: hardware::cpus(),
        memory_bytes: hardware::memory_total_bytes().saturating_sub(reserve::bytes(config)),
        in_vm: hardware::in_vm(),
        kvm: hardware::kvm(),
        cpuid: hardware::cpuid(),
    }
}

/// Writes this node's record when it comes up, under a new name at once, and again whenever it is
/// not as it should be.
///
/// A machine that has booted gets no lease before the leader has not heard it for a lease's time, and a VM that it was
/// given meanwhile would have it fenced: so it stays absent until it has one. But no longer than that takes: one with other
/// hardware gets its lease only when it is absent no more (`node/leader/holders.rs`).
async fn keep_record(node: Arc<Node>) {
    let timing = node.lease.timing();
    let lease_due = Duration::from_millis(timing.lease_ms() + 2 * timing.heartbeat_interval_ms());
    let (mut term, mut since) = (node.cluster().term(), Instant::now());
    let (mut name, mut watchdog) = (node.cluster().node_name(), node.watchdog.clone());
    let mut hardware = node.health.hardware.subscribe();
    loop {
        watchdog.mark_unchanged();
        hardware.mark_unchanged();
        let level_dropped = upgrade::max_level_dropped(node.cluster());
        node.tasks.rename(node.name());
        // Each leader counts anew.
        if node.cluster().term() != term {
            (term, since) = (node.cluster().term(), Instant::now());
        }
        let is_overdue = || node.cluster().term() == term && since.elapsed() >= lease_due;
        let is_back = || node.lease.is_fresh() || is_overdue();
        let record = |present: Option<NodeRecord>| Some(node.record(present.as_ref(), is_back()));
        let wait = match node.store.update_node(node.id, record).await {
            Ok(Some(record)) if record.absence.is_some() && !node.absence.is_leaving() => {
                Duration::from_millis(200)
            }
            Ok(_) => {
                node.absence.arrived();
                node.kick.notify_one();
                Duration::from_secs(30)
            }
            Err(error) => {
                tracing::debug!("cannot update this node's record: {error}");
                Duration::from_millis(500)
            }
        };
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            renamed = name.changed() => if renamed.is_err() { return },
            // Nothing changes it any more once the agent is ending, which ends this too.
            Ok(()) = watchdog.changed() => {}
            Ok(()) = hardware.changed() => {}
            () = level_dropped => {}
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn systemd_starts_no_removed_node_again() {
        let unit = include_str!("../../../deploy/systemd/holdfast-node-agent.service");
        let line = format!("RestartPreventExitStatus={}", super::EXIT_REMOVED);
        assert!(unit.lines().any(|l| l == line), "{line} is missing");
    }
}
