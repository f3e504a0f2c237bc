//! A member's share of the lease's thread: sends heartbeats, ends HA VMs when the lease runs out,
//! says when the watchdog may be petted.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use cluster::{Consistency, Txn};
use ha_manager::owner::{Step, decide};
use proto::record::FencedRecord;
use proto::{Name, NodeId, keys};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tonic::Code;

use super::ask::ask_leader;
use super::awake::keep_awake;
use super::expiry::Expiry;
use super::guard::{Allowed, Guard, Source};
use super::link::Links;
use super::takeover::Takeover;
use crate::host::clock::boottime_ns;
use crate::host::telemetry::LastFailure;
use crate::node::Node;
use crate::node::lease::boottime_ms;
use crate::node::lease_file::{LeaseFile, PreviousLease};
use crate::node::vitals::Pass;
use crate::supervisor::RunningVm;

/// How often the lease is looked at while there are HA VMs. The self-stop is late by at most this much.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(100);

/// How often a fenced node that is back looks whether it is clean.
const STRANGERS_EVERY: Duration = Duration::from_millis(200);

/// What a member works with.
#[derive(Debug)]
pub(super) struct Beat {
    node: Arc<Node>,
    /// What all of the agent runs on but this.
    agent: Handle,
    /// Counts until this node has had a lease of its own.
    former: PreviousLease,
    had_lease: Arc<AtomicBool>,
    /// Set while this node cleans up after it was fenced.
    cleaning: Arc<AtomicBool>,
    memory: Arc<LeaseFile>,
    links: Arc<Links>,
    /// What the leader refuses this node a lease for.
    refused: Arc<Mutex<LastFailure>>,
    takeover: Arc<Takeover>,
}

impl Beat {
    /// Of a member that has no lease yet.
    pub(super) fn new(
        node: Arc<Node>,
        agent: Handle,
        memory: Arc<LeaseFile>,
        former: PreviousLease,
    ) -> Self {
        let beat_ms = node.lease.timing().heartbeat_interval_ms();
        Self {
            node,
            agent,
            former,
            had_lease: Arc::default(),
            cleaning: Arc::default(),
            memory,
            links: Arc::new(Links::new(Duration::from_millis(beat_ms))),
            refused: Arc::default(),
            takeover: Arc::default(),
        }
    }

    /// Runs until `stop` is cancelled. The watchdog is left running then, unless no HA VM process
    /// exists.
    pub(super) async fn run<S: Source>(&self, mut guard: Guard<S>, stop: CancellationToken) {
        let timing = self.node.lease.timing();
        let beat_every = Duration::from_millis(timing.heartbeat_interval_ms());
        let mut next_beat = Instant::now();
        let mut expiry = Expiry::new(timing);
        while !stop.is_cancelled() {
            self.self_stop(&mut expiry);
            let now = Instant::now();
            guard.look(self.allowed(), now);
            // What is left of the lease after an election may be less than the time to the next heartbeat.
            let may_hurry = now + beat_every * 3 / 4 >= next_beat;
            if now >= next_beat || (may_hurry && self.takeover.awaits_new_leader(&self.node)) {
                next_beat = now + beat_every;
                keep_awake(&self.agent);
                self.takeover.poll(&self.node, &self.agent);
                self.send(Duration::from_millis(timing.self_stop_ms()));
            }
            // Without an HA VM there is none to end, and one that comes has 0.2 L left: more than until the next
            // heartbeat.
            let due = guard.next_pet().map_or(next_beat, |next_pet| next_pet.min(next_beat));
            let wait = match self.ha_processes() {
                0 => due.saturating_duration_since(now),
                _ => LOOK_EVERY,
            };
            self.measure(wait);
            tokio::select! {
                () = stop.cancelled() => {}
                () = tokio::time::sleep(wait) => {}
            }
        }
        // While HA is disarmed no other node takes these VMs, so a reset would protect nothing.
        let allowed = self.allowed();
        guard.end(Allowed { stop: allowed.stop || self.node.lease.is_lifted(), ..allowed });
    }

    fn allowed(&self) -> Allowed {
        // The processes first: one that ends is counted as in flight before it leaves them.
        let processes = self.node.supervisor.ha_count_for_watchdog();
        let in_flight = self.node.supervisor.ended_in_flight();
        let alive = processes + in_flight;
        let of_former = !self.had_lease() && self.former.may_pet(boottime_ns());
        Allowed { pet: self.node.lease.may_pet(alive) || of_former, stop: alive == 0 }
    }

    fn measure(&self, wait: Duration) {
        let (lease, allowed) = (&self.node.lease, self.allowed());
        let pass = Pass {
            lease_age_ms: lease.age_ms(),
            has_ha_vms: !allowed.stop && !lease.is_lifted(),
            may_pet: allowed.pet,
            wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
        };
        self.node.health.vitals.note_pass(boottime_ms(), pass);
    }

    fn had_lease(&self) -> bool {
        self.had_lease.load(Ordering::Acquire)
    }

    fn ha_processes(&self) -> usize {
        self.node.supervisor.ha_count()
    }

    /// Without a fresh lease, ends the HA VMs that do not isolate themselves.
    /// An agent that just came up leaves the VMs it adopted to
    /// their own deadlines, until the lease that those come from has ended.
    fn self_stop(&self, expiry: &mut Expiry) {
        let lease = &self.node.lease;
        if lease.is_fresh() {
            expiry.clear();
            return;
        }
        let due = self.had_lease() || self.former.has_ended(boottime_ns());
        if !due || self.ha_processes() == 0 {
            return;
        }
        let ended = self.node.supervisor.kill_ha_except(expiry.exempt(Instant::now()));
        if !ended.is_empty() {
            let names: Vec<String> = ended.iter().map(ToString::to_string).collect();
            tracing::warn!(
                "the node lease ran out ({} ms without an acknowledged heartbeat): ending HA VMs {}",
                lease.age_ms().unwrap_or(0),
                names.join(", ")
            );
        }
    }

    /// Sends one heartbeat without waiting for the answer.
    fn send(&self, limit: Duration) {
        let node = self.node.clone();
        let had_lease = self.had_lease.clone();
        let cleaning = self.cleaning.clone();
        let memory = self.memory.clone();
        let links = self.links.clone();
        let refused = self.refused.clone();
        let takeover = self.takeover.clone();
        tokio::spawn(async move {
            let sequence = node.lease.begin_heartbeat();
            let answer = tokio::time::timeout(limit, ask_leader(&node, &links, sequence)).await;
            match answer {
                Ok(Ok(answer)) if answer.sequence != sequence => {
                    tracing::warn!(
                        "the leader's response does not match the heartbeat that was sent"
                    );
                }
                Ok(Ok(answer)) if answer.fenced => {
                    if node.lease.revoke(sequence) && !cleaning.swap(true, Ordering::AcqRel) {
                        come_back(&node).await;
                        cleaning.store(false, Ordering::Release);
                    }
                }
                Ok(Ok(answer)) => {
                    node.health.vitals.note_age(boottime_ms(), node.lease.age_ms());
                    refused.lock().unwrap_or_else(PoisonError::into_inner).end();
                    if let Some(deadline_ns) = node.lease.acknowledged(sequence, answer.term) {
                        had_lease.store(true, Ordering::Release);
                        takeover.renewed(answer.term);
                        memory.renewed(deadline_ns);
                        renew_deadlines(&node, deadline_ns);
                        let other = Some(NodeId(answer.leader)).filter(|id| *id != node.id);
                        node.leader.note_quorum(node.cluster().level(), other, boottime_ms());
                    }
                }
                Ok(Err(status)) if status.code() == Code::FailedPrecondition => {
                    let why = status.message();
                    if refused.lock().unwrap_or_else(PoisonError::into_inner).note(&why) {
                        tracing::warn!("the leader gives this node no lease: {why}");
                    }
                }
                Ok(Err(status)) => tracing::debug!("heartbeat: {}", status.message()),
                Err(_) => tracing::debug!("heartbeat: no answer within {limit:?}"),
            }
        });
    }
}

/// A renewal is late unless the loop in [`Beat::run`] will still pet the watchdog for it.
fn renew_deadlines(node: &Node, deadline_ns: u64) {
    let left = Duration::from_nanos(deadline_ns.saturating_sub(boottime_ns()));
    let needed = Duration::from_millis(node.lease.timing().start_margin_ms()) + 2 * LOOK_EVERY;
    if left > needed || node.watchdog.borrow().is_empty() {
        node.supervisor.renew_deadlines(deadline_ns);
    } else {
        node.supervisor.renew_deadlines_late(deadline_ns);
    }
}

/// Tells the leader that this agent ends while its VMs run on, lest it has the machine switched off.
pub async fn take_leave(node: &Node) {
    const LIMIT: Duration = Duration::from_secs(1);
    const PAUSE: Duration = Duration::from_millis(50);
    node.ends.store(true, Ordering::Release);
    let links = Links::new(LIMIT);
    let say = async {
        // Leadership may just have been handed over.
        while ask_leader(node, &links, node.lease.begin_heartbeat()).await.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
    };
    if tokio::time::timeout(LIMIT, say).await.is_err() {
        tracing::debug!("no leader acknowledged that this agent is stopping");
    }
}

/// This node was fenced: everything HA that it may still run is of an old generation. Ends it,
/// and only when all of it is gone deletes the record, which makes the node online again. The same
/// goes for VMs without HA that were taken from it by hand.
async fn come_back(node: &Node) {
    tracing::warn!("this node was declared dead and fenced; stopping its remaining HA VMs");
    node.leader.note_fenced();
    node.supervisor.end_all_ha().await;
    loop {
        match strangers(node).await {
            Ok(strangers) if strangers.is_empty() => break,
            // The reconciler ends them: it alone starts and stops VMs that no lease binds.
            Ok(_) => tokio::time::sleep(STRANGERS_EVERY).await,
            Err(error) => {
                tracing::warn!("cannot tell yet which VMs were taken from this node: {error}");
                return;
            }
        }
    }
    match delete_fenced_record(node).await {
        Ok(()) => tracing::info!("clean again after having been fenced"),
        Err(error) => tracing::warn!("cannot report that this node is clean again: {error}"),
    }
}

/// The processes here whose VMs another node may run by now.
async fn strangers(node: &Node) -> Result<Vec<Name>, crate::store::RecordError> {
    let mut strangers = Vec::new();
    for process in node.supervisor.running() {
        let placement = match node.store.placement(&process.name).await {
            // Nothing here would stop this process, so waiting would keep the whole node fenced.
            Err(crate::store::RecordError::Malformed { .. }) => continue,
            read => read?,
        };
        let placement = placement.as_ref().map(|placement| &placement.value);
        let step = decide(node.id, placement, Some(&RunningVm::seen(&process)), false, false);
        if step == Step::Kill {
            strangers.push(process.name);
        }
    }
    Ok(strangers)
}

async fn delete_fenced_record(node: &Node) -> Result<(), crate::store::RecordError> {
    let key = keys::fenced(node.id);
    let record =
        node.store.record_if_readable::<FencedRecord>(&key, Consistency::Linearizable).await?;
    if let Some(record) = record {
        let txn = Txn::new().if_revision(key.clone(), record.revision).delete(key);
        node.cluster().txn(txn).await?;
    }
    Ok(())
}
