//! The certificate that this node presents, and the state of its renewal. [`crate::pki`] renews it.

use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, PoisonError};

use proto_types::NodeId;
use tokio::sync::Notify;

use crate::identity::{Certificate, Identity, Pair, PeerIdentity};

/// What this node knows of its own certificate.
#[derive(Debug)]
pub(crate) struct Renewal {
    pub(crate) held: Mutex<Held>,
    /// The next pair, whose use failed: it is tried again before another is asked for.
    next: Mutex<Option<Pair>>,
    /// The records say which certificate this node shows.
    pub(crate) settled: AtomicBool,
    /// One renewal of this node at a time.
    pub(crate) one: tokio::sync::Mutex<()>,
    /// One signature for others at a time.
    pub(crate) issuing: tokio::sync::Mutex<()>,
    /// The CA is another one: look at once.
    pub(crate) woken: Notify,
}

/// The pair that a node shows, and the one before.
#[derive(Debug, Clone)]
pub(crate) struct Held {
    pub(crate) certificate: Certificate,
    pub(crate) pair: Pair,
    pub(crate) previous: Option<Pair>,
}

impl Held {
    /// Refuses what is no certificate of this node.
    pub(crate) fn of(id: NodeId, pair: &Pair, previous: Option<Pair>) -> Result<Self, String> {
        let certificate = pair.certificate().ok_or("it is not a node certificate")?;
        if certificate.holder != PeerIdentity::Node(id) {
            return Err(format!("the certificate belongs to {}", certificate.holder));
        }
        Ok(Self { certificate, pair: pair.clone(), previous })
    }
}

impl Renewal {
    /// None where the certificate is none of this node.
    pub(super) fn of(identity: &Identity) -> Option<Self> {
        let previous = identity.previous.clone();
        let held = Held::of(identity.record.node_id, &identity.pair, previous).ok()?;
        Some(Self {
            held: Mutex::new(held),
            next: Mutex::default(),
            settled: AtomicBool::new(false),
            one: tokio::sync::Mutex::default(),
            issuing: tokio::sync::Mutex::default(),
            woken: Notify::new(),
        })
    }

    /// Has the node look at its certificate now.
    pub(crate) fn wake(&self) {
        self.woken.notify_one();
    }

    pub(crate) fn held(&self) -> Held {
        self.held.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn next(&self) -> Option<Pair> {
        self.next.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_next(&self, next: Option<Pair>) {
        *self.next.lock().unwrap_or_else(PoisonError::into_inner) = next;
    }
}
