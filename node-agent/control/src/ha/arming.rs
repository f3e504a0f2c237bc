//! Disarmed HA, on each node: its lease ends nothing, and the cluster knows that.
//!
//! For planned work on the network or the storage's network: nothing is fenced, started or moved by
//! itself, and no node ends its HA VMs because it hears no leader.
//!
//! ```text
//!  status/ha/disarmed put ─► status/ha/unarmed/<id> put (compares that HA is disarmed)
//!                              └► note for the next agent ─► lease lifted ─► VM processes told ─► done
//!  status/ha/disarmed gone ─► lease binds ─► VM processes told ─► note ─► unarmed/<id> deleted
//! ```
//!
//! Invariant: while a VM process here may run without a deadline, `unarmed/<id>` is there: the silence
//! of a node that has it proves nothing, and nothing is started elsewhere for it. Only this node
//! deletes it. It is put anew before each lifting: a deletion that an earlier agent still has under way
//! compares the revision of the one before, and comes to nothing. A node that was fenced puts it only
//! when it is clean.
//!
//! VMs are started under the lease meanwhile, too, and lifted once they run: that a start was decided
//! long ago is seen by its deadline.

use std::sync::Arc;
use std::time::Duration;

use cluster::{Consistency, Txn, TxnOutcome};
use futures::StreamExt as _;
use proto::record::{Disarm, DisarmedRecord, UnarmedRecord};
use proto::{Reason, Revision, keys};
use tonic::Status;

use crate::failure::Failure;
use crate::host::clock::{boottime_ns, unix_ms};
use crate::node::Node;
use crate::store::{RecordError, Store, json};

/// How soon it is looked again while something is left to do, or a process may have been started in
/// between.
const AGAIN: Duration = Duration::from_secs(2);
/// How soon it is looked again when there is nothing: a change wakes it at once.
const AT_REST: Duration = Duration::from_secs(60);

/// Has HA do nothing by itself, and no lease end a VM, from now on. Each node says when it has heard of
/// it ([`keys::unarmed`]).
pub async fn set_disarmed(store: &Store, mode: Disarm, by: String) -> Result<(), Failure> {
    tracing::warn!(%by, "HA is disarmed ({})", mode.word());
    let record = DisarmedRecord { mode, by, since_unix_ms: unix_ms() };
    store.cluster().txn(Txn::new().put(keys::HA_DISARMED, json(&record))).await?;
    Ok(())
}

/// Has HA act again, and the leases bind: each node says when its does.
///
/// Refused while a node that is not fenced can still roll a network change back, which would outlast its lease.
pub async fn set_armed(store: &Store, by: &str) -> Result<(), Failure> {
    let (cluster, at) = (store.cluster(), Consistency::Linearizable);
    let fenced = store.fenced(at).await?;
    let mut members = cluster.members();
    members.retain(|member| !fenced.contains_key(&member.node_id));
    let mut txn = Txn::new();
    for member in members {
        let key = keys::network_change(member.node_id);
        if cluster.get(&key, at).await?.0.is_some() {
            let name = member.name;
            let cause = format!("a network change of {name} is in progress, so HA stays disarmed");
            return Err(Failure::new(Reason::WrongState, cause).with_remedy(format!(
                "confirm it or roll it back; if the node is lost, switch it off and run \
                 `clusterctl node fence {name} --yes-it-is-off` first"
            )));
        }
        txn = txn.if_absent(key);
    }
    if !cluster.txn(txn.delete(keys::HA_DISARMED)).await?.committed() {
        return Err(Failure::contended("the state of HA"));
    }
    tracing::warn!(by, "HA is armed");
    Ok(())
}

/// The released form of `set_disarmed`.
///
/// # Errors
/// It was not written.
pub async fn disarm(node: &Node, mode: Disarm, by: String) -> Result<(), Status> {
    Ok(set_disarmed(&node.store, mode, by).await?)
}

/// The released form of `set_armed`.
///
/// # Errors
/// It was not written.
pub async fn arm(node: &Node, by: &str) -> Result<(), Status> {
    Ok(set_armed(&node.store, by).await?)
}

/// Follows what the cluster says, for the agent's life.
pub async fn follow(node: Arc<Node>) {
    let mut arming = Arming { node, lifted: None, done: false, sequence: 0, told: None };
    loop {
        // Before it is read, so that no change is missed.
        let mut changes = arming.node.cluster().watch(keys::HA_DISARMED, Revision(0)).ok();
        let again = match arming.settle().await {
            Ok(Settled::AtRest) => AT_REST,
            Ok(Settled::Lifted | Settled::Waits) => AGAIN,
            Ok(Settled::AtOnce) => continue,
            Err(error) => {
                tracing::debug!("cannot read whether HA is armed: {error}");
                AGAIN
            }
        };
        let changed = async {
            match &mut changes {
                Some(changes) => drop(changes.next().await),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = changed => {}
            () = tokio::time::sleep(again) => {}
        }
    }
}

/// What is left to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Settled {
    /// The lease binds, and the cluster knows.
    AtRest,
    /// The lease is lifted; what is started in between is looked after.
    Lifted,
    /// A process has not taken it yet, or the cluster.
    Waits,
    /// One step is done, and the next one due.
    AtOnce,
}

struct Arming {
    node: Arc<Node>,
    /// The revision of the record that this agent put before it lifted the lease.
    lifted: Option<Revision>,
    /// The record says that the lease ends nothing any more.
    done: bool,
    /// Of the last word to the VM processes.
    sequence: u64,
    /// What was said last of those that have not taken it.
    told: Option<String>,
}

impl Arming {
    async fn settle(&mut self) -> Result<Settled, RecordError> {
        // First: what was started just now has a deadline, and nobody may be there to be asked.
        self.go_on().await;
        let store = &self.node.store;
        let at = Consistency::Linearizable;
        let disarmed = store.record_if_readable::<DisarmedRecord>(keys::HA_DISARMED, at).await?;
        match disarmed {
            Some(disarmed) => {
                if self.lifted.is_none() && !self.put_record(disarmed.revision).await? {
                    return Ok(Settled::Waits);
                }
                if !self.lift().await {
                    return Ok(Settled::Waits);
                }
                self.put_done().await?;
                Ok(Settled::Lifted)
            }
            None => self.bind().await,
        }
    }

    /// What this node has said holds until it takes it back, and so does what follows from it.
    async fn go_on(&mut self) {
        if self.lifted.is_some() && self.node.lease.is_lifted() {
            self.lift().await;
        }
    }

    /// Says that this node's lease ends nothing from now on; `false`: HA is armed again, or this node
    /// was fenced and is not clean yet.
    async fn put_record(&mut self, disarmed: Revision) -> Result<bool, RecordError> {
        let id = self.node.id;
        let record =
            UnarmedRecord { since_unix_ms: unix_ms(), done: false, unknown: Default::default() };
        let txn = Txn::new()
            .if_revision(keys::HA_DISARMED, disarmed)
            .if_absent(keys::removal(id))
            .if_absent(keys::fenced(id))
            .put(keys::unarmed(id), json(&record));
        let TxnOutcome::Committed { revision } = self.node.cluster().txn(txn).await? else {
            return Ok(false);
        };
        (self.lifted, self.done) = (Some(revision), false);
        Ok(true)
    }

    /// Says that it is done, for whoever waits to begin the work.
    async fn put_done(&mut self) -> Result<(), RecordError> {
        let Some(lifted) = self.lifted.filter(|_| !self.done && self.told.is_none()) else {
            return Ok(());
        };
        let key = keys::unarmed(self.node.id);
        let record =
            UnarmedRecord { since_unix_ms: unix_ms(), done: true, unknown: Default::default() };
        let txn = Txn::new().if_revision(key.clone(), lifted).put(key, json(&record));
        match self.node.cluster().txn(txn).await? {
            TxnOutcome::Committed { revision } => {
                (self.lifted, self.done) = (Some(revision), true);
            }
            // Its outcome was not known the last time, or the record is another one: put anew.
            TxnOutcome::Conflict { .. } => self.lifted = None,
        }
        Ok(())
    }

    /// Lifts the lease, and the deadlines of what runs; `false`: it cannot be.
    async fn lift(&mut self) -> bool {
        let node = &self.node;
        if let Err(error) = node.lease_note.lift() {
            tracing::warn!(
                "HA is disarmed, but the node lease is still enforced on this node: cannot save \
                 the disarmed state for an agent restart: {error}"
            );
            return false;
        }
        if node.lease.lift() || self.sequence == 0 {
            self.sequence = boottime_ns();
            tracing::warn!(
                "HA is disarmed: lease expiry stops no VM on this node until HA is armed again"
            );
        }
        let untold = node.supervisor.lift_deadlines(self.sequence).await;
        self.tell("still have their deadlines", &untold);
        true
    }

    async fn bind(&mut self) -> Result<Settled, RecordError> {
        let node = self.node.clone();
        let key = keys::unarmed(node.id);
        let mine =
            node.store.record_if_readable::<UnarmedRecord>(&key, Consistency::Linearizable).await?;
        if mine.is_none() && self.lifted.is_none() && !node.lease.is_lifted() {
            return Ok(Settled::AtRest);
        }
        // Only with enough of a lease left, so that nothing ends for it; that comes with the next
        // heartbeats.
        let held = node.lease.deadline_ns().filter(|_| node.lease.may_start());
        let Some(deadline_ns) = held else { return Ok(Settled::Waits) };
        // Whoever disarms HA again meanwhile waits until all have been told anew.
        if let Some(mine) = &mine
            && let Some(said) = mine.value.as_ref().filter(|said| said.done)
        {
            let record = UnarmedRecord { done: false, ..said.clone() };
            let txn = Txn::new().if_revision(key.clone(), mine.revision).put(key, json(&record));
            if let TxnOutcome::Committed { revision } = node.cluster().txn(txn).await? {
                (self.lifted, self.done) = (Some(revision), false);
            }
            return Ok(Settled::AtOnce);
        }
        if node.lease.bind() || self.sequence == 0 {
            self.sequence = boottime_ns();
            tracing::info!(
                "HA is armed: the node lease is enforced for the HA VMs on this node again"
            );
        }
        let untold = node.supervisor.bind_deadlines(self.sequence, deadline_ns).await;
        self.tell("run without a deadline still", &untold);
        if !untold.is_empty() {
            return Ok(Settled::Waits);
        }
        let noted = node.lease_note.bind(node.lease.deadline_ns().unwrap_or(0));
        if let Err(error) = noted {
            tracing::warn!(
                "cannot save for an agent restart that the node lease is enforced: {error}"
            );
            return Ok(Settled::Waits);
        }
        self.lifted = None;
        let Some(mine) = mine else { return Ok(Settled::AtRest) };
        let txn = Txn::new()
            .if_absent(keys::HA_DISARMED)
            .if_revision(key.clone(), mine.revision)
            .delete(key);
        match node.cluster().txn(txn).await? {
            TxnOutcome::Committed { .. } => Ok(Settled::AtRest),
            TxnOutcome::Conflict { .. } => Ok(Settled::Waits),
        }
    }

    fn tell(&mut self, what: &str, untold: &[proto::Name]) {
        let names: Vec<&str> = untold.iter().map(proto::Name::as_str).collect();
        let text = (!names.is_empty()).then(|| format!("{} {what}", names.join(", ")));
        if self.told != text {
            if let Some(text) = &text {
                tracing::warn!("{text}: their processes do not answer yet");
            }
            self.told = text;
        }
    }
}
