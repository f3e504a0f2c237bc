//! When the leader plans, and that it carries the plan out: after it has confirmed its leadership, and has
//! written that it is the one that acts.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::{Confirmed, Consistency, Txn};
use futures::future::join_all;
use ha_manager::{Now, Timing, Verdict, plan};
use proto::record::HaLeaderRecord;
use proto::{Revision, keys};
use tonic::{Code, Status};

use super::execute::execute;
use crate::host::clock::unix_ms;
use crate::lease::boottime_ms;
use crate::node::Node;
use crate::node::leader::{Epoch, confirm, confirm_in_time};
use crate::store::{RecordError, json};

/// What a plan may take to be carried out before the next one is made: a node may have died.
const CARRY_OUT_LIMIT: Duration = Duration::from_millis(500);
/// Between two plans, at most.
const PLAN_EVERY: Duration = Duration::from_secs(1);
/// While a node falls silent.
const PLAN_SOON: Duration = Duration::from_millis(100);
/// Actions that are carried out at the same time, whose transactions Raft writes together.
const TOGETHER: usize = 16;

/// Runs for the agent's life: waits while this node does not lead, else plans each second, about, and
/// whenever a placement changes.
pub async fn run(node: Arc<Node>) {
    let (ticker, mut leadership) = (node.leader.clone(), node.cluster().leadership());
    // Beside the planning, on the runtime that serves the heartbeats: if that stands still, so
    // does this, and the detector notices.
    tokio::spawn(async move {
        let mut ticks = tokio::time::interval(Duration::from_millis(250));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while leadership.wait_for(|now| now.is_leader).await.is_ok() {
            ticks.tick().await;
            ticker.tick();
        }
    });
    let mut told: Option<String> = None;
    let mut leadership = node.cluster().leadership();
    let mut board = node.board.subscribe();
    let mut next = Duration::ZERO;
    loop {
        if !leadership.borrow_and_update().is_leader {
            node.leader.follow();
            if leadership.wait_for(|now| now.is_leader).await.is_err() {
                return;
            }
            board.mark_unchanged();
            next = Duration::ZERO;
        }
        let mut by_clock = None;
        tokio::select! {
            confirmed = due(&node, next) => by_clock = Some(confirmed),
            () = node.leader.news.notified() => {}
            changed = board.changed() => {
                if changed.is_err() { return }
                // Changes come in bursts; one plan serves them all.
                tokio::time::sleep(Duration::from_millis(50)).await;
                board.borrow_and_update();
            }
            changed = leadership.changed() => {
                if changed.is_err() { return }
                next = Duration::ZERO;
                continue;
            }
        }
        next = PLAN_EVERY;
        let confirmed = match by_clock {
            Some(confirmed) => confirmed,
            None => confirm(&node).await,
        };
        match lead_once(&node, confirmed).await {
            Ok(soon) => {
                told = None;
                next = soon;
            }
            Err(error) => {
                // Nothing is fenced or started meanwhile: once it is said aloud.
                let text = error.message().to_owned();
                if told.as_ref() == Some(&text) || error.code() == Code::Unavailable {
                    tracing::debug!("HA: {text}");
                } else {
                    tracing::warn!("HA does nothing: {text}");
                    node.leader.in_trouble(&text);
                    told = Some(text);
                }
            }
        }
    }
}

/// The next plan is due by the clock. Nobody waits for it as long as all nodes are heard.
async fn due(node: &Node, next: Duration) -> Result<Confirmed, Status> {
    tokio::time::sleep(next).await;
    if next < PLAN_EVERY { confirm(node).await } else { confirm_in_time(node).await }
}

/// Plans, if this leadership was confirmed, and does what the plan says; gives the time to the next one.
async fn lead_once(
    node: &Arc<Node>,
    confirmed: Result<Confirmed, Status>,
) -> Result<Duration, Status> {
    let mut confirmed = confirmed?;
    let term = confirmed.term;
    if node.leader.epoch().is_none_or(|epoch| epoch.term != term) {
        let epoch = open_epoch(node, term).await?;
        // Another node may have committed it for this one, which leads no more.
        confirmed = confirm(node).await?;
        if confirmed.term != term {
            return Err(overtaken());
        }
        node.leader.open(epoch);
        tracing::info!(term, "this node leads the cluster and its HA");
    }
    let timing = node.lease.timing();
    let snapshot = node.store.observe_at(timing, Consistency::Since(confirmed)).await?;
    node.leader.follow_bindings(&snapshot.state);
    let observations = node.leader.observations(&snapshot);
    let now = Now { boottime_ms: boottime_ms(), unix_ms: unix_ms() };
    let plan = plan(&snapshot.state, &observations, &snapshot.policy, now);
    let actions = plan.actions.clone();
    node.leader.planned(plan, now);
    let begin = Instant::now();
    let mut actions = actions.into_iter().peekable();
    while actions.peek().is_some() {
        if begin.elapsed() > CARRY_OUT_LIMIT || !node.cluster().leadership().borrow().is_leader {
            // The next plan has the rest, if it still is to be done.
            return Ok(Duration::ZERO);
        }
        let some = actions.by_ref().take(TOGETHER);
        join_all(some.map(|action| execute(node, &snapshot, action))).await;
    }
    Ok(until_next(observations.verdicts.values(), timing))
}

/// What comes next for a node that falls silent, to be switched off or fenced, comes by the clock; and so does the moment
/// from which on it counts as silent.
fn until_next<'a>(verdicts: impl IntoIterator<Item = &'a Verdict>, timing: Timing) -> Duration {
    let next = |verdict: &Verdict| match verdict {
        Verdict::Alive { age_ms } => {
            let left_ms = timing.unknown_after_ms().saturating_sub(*age_ms).saturating_add(1);
            Duration::from_millis(left_ms).clamp(PLAN_SOON, PLAN_EVERY)
        }
        silent if falls_silent(silent, timing.lease_ms()) => PLAN_SOON,
        Verdict::Unknown { .. } | Verdict::Dead { .. } | Verdict::NotLeading => PLAN_EVERY,
    };
    verdicts.into_iter().map(next).min().unwrap_or(PLAN_EVERY)
}

pub(super) fn falls_silent(verdict: &Verdict, lease_ms: u64) -> bool {
    matches!(verdict, Verdict::Unknown { age_ms } if *age_ms < lease_ms)
}

fn overtaken() -> Status {
    Status::unavailable("another node is the leader now")
}

/// Writes that this leadership is the one that acts, unless that of a later term is written already.
async fn open_epoch(node: &Node, term: u64) -> Result<Epoch, Status> {
    let lease_ms = node.lease.timing().lease_ms();
    let record = HaLeaderRecord { node: node.id, term, lease_ms };
    loop {
        let at = Consistency::Linearizable;
        let present =
            node.store.record_if_readable::<serde_json::Value>(keys::HA_LEADER, at).await?;
        // Field by field: the term and the lease time count even if the rest is unreadable.
        let former = present.as_ref().and_then(|present| present.value.as_ref());
        let number = |field: &str| former.and_then(|it| it.get(field)?.as_u64()).unwrap_or(0);
        let (former_term, counted_ms) = (number("term"), number("lease_ms"));
        // Written anew even where it says this node and term already: what this node proposed
        // before it lost sight of its leadership must not be committed any more either.
        if former_term > term {
            return Err(overtaken());
        }
        if counted_ms != 0 && counted_ms != lease_ms && node.store.disarmed().await?.is_none() {
            // Others may still hold a lease of the former length.
            if node.leader.may_transfer() {
                drop(node.cluster().transfer_leader(None).await);
            }
            return Err(Status::failed_precondition(format!(
                "the cluster uses a lease of {counted_ms} ms, this node {lease_ms} ms: set \
                 `[timing] lease_ms` to the same on all nodes. To change it for all: `clusterctl \
                 ha disarm`, set it and restart the agents, `clusterctl ha arm`"
            )));
        }
        let revision = present.map_or(Revision(0), |present| present.revision);
        let txn =
            Txn::new().if_revision(keys::HA_LEADER, revision).put(keys::HA_LEADER, json(&record));
        let outcome = node.cluster().txn(txn).await.map_err(RecordError::from)?;
        if outcome.committed() {
            return Ok(Epoch { term, revision: outcome.revision() });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plans_come_faster_only_while_a_node_falls_silent() {
        let timing = Timing::default();
        let next = |verdict| until_next(&[Verdict::Alive { age_ms: 10 }, verdict], timing);
        assert_eq!(next(Verdict::Alive { age_ms: 1_500 }), PLAN_EVERY);
        assert_eq!(next(Verdict::Alive { age_ms: 2_700 }), Duration::from_millis(301));
        assert_eq!(next(Verdict::Alive { age_ms: 3_000 }), PLAN_SOON);
        assert_eq!(next(Verdict::Unknown { age_ms: 3_100 }), PLAN_SOON);
        // Dead, or silent for another reason, perhaps for ever.
        assert_eq!(next(Verdict::Dead { age_ms: 10_000 }), PLAN_EVERY);
        assert_eq!(next(Verdict::Unknown { age_ms: 10_000 }), PLAN_EVERY);
    }
}
