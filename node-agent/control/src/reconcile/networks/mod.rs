//! The control loop of overlay networks and the firewall. It works from this node's own copy of the
//! configuration, so it needs no quorum.
//!
//! A pass follows each change and each request, such as for a new tap. While there is an overlay or a
//! rule, one also runs every few seconds: it repairs drift and follows the membership.

mod firewall;
mod members;
mod protected;
mod view;

use std::sync::Arc;
use std::time::Duration;

use cluster::Consistency;
use proto::{Revision, keys};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::store_changes::StoreChanges;
use crate::network::firewall::Documents;
use crate::network::services::Services;
use crate::network::view::View;
use crate::network::{Kernel, Part, Problem, Request, Status};
use crate::node::Node;

const CHECK_EVERY: Duration = Duration::from_secs(3);
/// Collects the changes of many VMs into one pass.
const SETTLE: Duration = Duration::from_millis(100);

/// Runs for the agent's life. `requests` are those of the supervisor's `Networks`.
pub async fn follow(node: Arc<Node>, mut requests: UnboundedReceiver<Request>) {
    let mut networks = StoreChanges::of(node.cluster(), &[keys::NETWORKS_DOCUMENT]);
    let mut rules = StoreChanges::of(node.cluster(), firewall::PREFIXES);
    // These two are polled only while they matter.
    let mut vms = StoreChanges::of(node.cluster(), &[keys::VMS]);
    let mut placements = StoreChanges::of(node.cluster(), &[keys::PLACEMENTS]);
    let mut state = State::new(node);
    let mut waiting: Vec<Request> = Vec::new();
    let mut check_at = Instant::now() + CHECK_EVERY;
    loop {
        while let Ok(request) = requests.try_recv() {
            waiting.push(request);
        }
        if Instant::now() >= check_at {
            state.find_drift().await;
            check_at = Instant::now() + CHECK_EVERY;
        }
        state.reread |= rules.take() || waiting.iter().any(|request| request.reread);
        let outcome = state.pass().await;
        for request in waiting.drain(..) {
            drop(request.done.send(outcome.clone()));
        }
        let is_active = outcome.is_err() || state.kernel.as_ref().is_none_or(Kernel::is_in_use);
        let has_forwards = state.reader.has_forwards();
        tokio::select! {
            Some(request) = requests.recv() => waiting.push(request),
            () = networks.wait(None) => {}
            () = rules.wait(None) => state.reread = true,
            () = vms.wait(None), if is_active => settle(&mut requests, &mut waiting).await,
            () = placements.wait(None), if has_forwards => settle(&mut requests, &mut waiting).await,
            () = tokio::time::sleep_until(check_at), if is_active => {}
        }
    }
}

/// Waits for further changes, but keeps no request waiting.
async fn settle(requests: &mut UnboundedReceiver<Request>, waiting: &mut Vec<Request>) {
    waiting.extend(tokio::time::timeout(SETTLE, requests.recv()).await.ok().flatten());
}

struct State {
    node: Arc<Node>,
    reader: view::Reader,
    documents: Arc<Documents>,
    /// The revision of the last change of a firewall document that `documents` includes.
    revision: Option<Revision>,
    reread: bool,
    /// `None` while a blocking thread has it, and after that has panicked.
    kernel: Option<Kernel>,
    services: Services,
}

impl State {
    fn new(node: Arc<Node>) -> Self {
        Self {
            node,
            reader: view::Reader::default(),
            documents: Arc::default(),
            revision: None,
            reread: true,
            kernel: None,
            services: Services::default(),
        }
    }

    async fn with_kernel<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Kernel) -> T + Send + 'static,
    ) -> Result<T, String> {
        let mut kernel = self.take_kernel();
        let done = spawn_blocking(move || (work(&mut kernel), kernel)).await;
        let (result, kernel) = done.map_err(|error| format!("internal error: {error}"))?;
        self.kernel = Some(kernel);
        Ok(result)
    }

    fn take_kernel(&mut self) -> Kernel {
        let marker = || self.node.config.run_dir.join("networks-in-use");
        self.kernel.take().unwrap_or_else(|| Kernel::new(marker()))
    }

    async fn find_drift(&mut self) {
        if self.kernel.as_ref().is_some_and(Kernel::is_in_use) {
            // Rules on trial are written with the time that they have left, so that is read again.
            let has_drifted = self.with_kernel(Kernel::find_drift).await.unwrap_or(true);
            self.reread |= has_drifted;
        }
    }

    async fn read_documents(&mut self) -> Result<(), String> {
        // A watch may lag behind a read, and a new tap must get the latest rules.
        let changed = self.node.cluster().get(keys::FIREWALL_CHANGED, Consistency::Stale).await;
        let revision = changed.map_err(|error| error.to_string())?.0.map(|kv| kv.mod_revision);
        if self.reread || revision != self.revision {
            self.documents = Arc::new(firewall::read(&self.node).await?);
            (self.revision, self.reread) = (revision, false);
        }
        Ok(())
    }

    /// After an error the kernel is unchanged.
    async fn pass(&mut self) -> Result<Arc<Status>, String> {
        let unreadable = |error: String| format!("the configuration cannot be read: {error}");
        self.read_documents().await.map_err(unreadable)?;
        let has_rules = !self.documents.is_empty();
        let view = Arc::new(self.reader.read(&self.node, has_rules).await.map_err(unreadable)?);
        let kernel = self.take_kernel();
        let has_work = kernel.is_in_use() || has_rules || !view.overlays.is_empty();
        self.kernel = Some(kernel);
        let mut problems = Vec::new();
        if has_work {
            let (view, documents) = (Arc::clone(&view), Arc::clone(&self.documents));
            problems = self.with_kernel(move |kernel| kernel.apply(&view, &documents)).await?;
        }
        let mut served = View::clone(&view);
        served.overlays.retain(|overlay| crate::network::has_interface(&overlay.bridge));
        let failed = self.services.apply(&served).await.into_iter();
        problems.extend(failed.map(|message| Problem { part: Part::Services, message }));

        let networks = self.node.supervisor.networks();
        let before = networks.status();
        for problem in problems.iter().filter(|problem| !before.problems.contains(problem)) {
            tracing::error!("{problem}");
        }
        let underlay = self.kernel.as_ref().and_then(Kernel::underlay);
        let firewall = Arc::clone(&self.documents);
        let status = Arc::new(Status { view, firewall, problems, underlay });
        networks.publish(Arc::clone(&status));
        Ok(status)
    }
}
