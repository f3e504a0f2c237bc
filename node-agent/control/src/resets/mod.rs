//! Explains after a boot how the previous one ended.
//!
//! ```text
//!  lease thread ─► atomics ─► writer thread ─► boots.json ─ reset ─► next agent ─► event
//! ```
//!
//! Invariant: the lease thread, the agent's start and its restart never wait for the file.

mod evidence;
mod file;
mod writer;

use std::sync::{Arc, mpsc};
use std::time::Duration;

use cluster::Txn;
use proto::keys;
use proto::record::PowerRecord;
use tokio::sync::oneshot;

use self::evidence::{Evidence, Exit};
use self::writer::{Message, Writer};
use crate::node::Node;
use crate::store::events::plain;
use crate::store::json;

const RETRY_EVERY: Duration = Duration::from_millis(500);
/// How long a machine that shuts down waits for the last save.
const SAVE_LIMIT: Duration = Duration::from_secs(5);
const EVENT_BYTES_MAX: usize = 512;

/// Handle on the thread that saves the evidence.
#[derive(Debug)]
pub struct Recorder(mpsc::Sender<Message>);

impl Recorder {
    /// Starts the thread. The future writes the events of earlier boots.
    pub fn start(node: Arc<Node>) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let (sender, messages) = mpsc::channel();
        let (found, unreported) = oneshot::channel();
        let writer = Writer {
            data_dir: node.config.data_dir.clone(),
            timing: node.lease.timing(),
            vitals: node.health.vitals.clone(),
            watchdog: node.watchdog.clone(),
            messages,
        };
        let thread = std::thread::Builder::new().name("reset-evidence".to_owned());
        if let Err(error) = thread.spawn(move || writer.run(found)) {
            tracing::warn!(%error, "cannot start the thread that saves evidence of resets");
        }
        (Self(sender.clone()), report(node, unreported, sender))
    }

    /// Notes that the agent exits. Waits for the disk only if the machine shuts down.
    pub async fn end(&self, node: &Node) {
        let exit = if node.absence.takes_machine_down() { Exit::Shutdown } else { Exit::Agent };
        let (done, saved) = oneshot::channel();
        if self.0.send(Message::Exit(exit, done)).is_ok() && exit == Exit::Shutdown {
            let _ = tokio::time::timeout(SAVE_LIMIT, saved).await;
        }
    }
}

/// The events go into the node's power record, which every release reads and shows.
async fn report(
    node: Arc<Node>,
    unreported: oneshot::Receiver<Vec<Evidence>>,
    writer: mpsc::Sender<Message>,
) {
    let mut events = Vec::new();
    for boot in unreported.await.unwrap_or_default() {
        let event = plain(&boot.event(), EVENT_BYTES_MAX);
        match boot.exit {
            Some(Exit::Shutdown) => tracing::info!("{event}"),
            Some(Exit::Agent) | None => tracing::warn!("{event}"),
        }
        events.push((boot.boot_id, PowerRecord { event }));
    }
    for (boot_id, record) in events {
        let txn = Txn::new()
            .if_absent(keys::removal(node.id))
            .put(keys::power(node.id), json(&record))
            // Named, so that a retry adds no second event.
            .named(format!("boot-{}-{boot_id}", node.id), 1);
        // A machine without the lease may be a copy of this node.
        while !node.lease.may_start() || node.cluster().txn(txn.clone()).await.is_err() {
            tokio::time::sleep(RETRY_EVERY).await;
        }
        drop(writer.send(Message::Reported(boot_id)));
    }
}
