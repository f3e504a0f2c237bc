//! Changes of this node's own network. The crate `host-network` plans a change, and its script applies
//! it in a systemd unit of its own, so the rollback needs no agent.
//!
//! Invariant: only [`change`] starts that script. Nothing here touches the network by itself.

mod disarm;
mod edits;
mod inspect;
mod trial;

use std::net::IpAddr;
use std::time::Duration;

use cluster::Cluster;
use host_network::{Change, DOCUMENT, Document, Refusal};
use proto::{NodeId, Reason, v1};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

pub use self::disarm::arm_after_changes;
use self::trial::State;
use crate::failure::Failure;
use crate::store::Store;

const DEFAULT_CONFIRM_S: u32 = 120;
const CONFIRM_S_MAX: u32 = 3600;
const POLL: Duration = Duration::from_millis(200);
/// For networkd to configure the links, and for the script to finish.
const SETTLE_LIMIT: Duration = Duration::from_secs(15);

/// Held from the check that no change is open until the next one has started.
static STARTING: Mutex<()> = Mutex::const_new(());

/// What a change is to do.
pub enum Wanted {
    Document(String),
    Bridge { interface: String, name: String, vlan_aware: bool },
}

/// This node. It may not belong to a cluster yet.
pub struct Local {
    pub name: String,
    pub node: Option<Membership>,
}

/// This node in its cluster.
pub struct Membership {
    pub id: NodeId,
    pub store: Store,
}

impl Membership {
    fn cluster(&self) -> &Cluster {
        self.store.cluster()
    }
}

fn refused(reason: Reason) -> impl Fn(Refusal) -> Failure {
    move |refusal| Failure::new(reason, refusal.cause).with_remedy(refusal.remedy)
}

pub async fn show(local: &Local) -> Result<v1::HostNetwork, Failure> {
    let host = inspect::links().await?;
    let links = host.links.iter().filter(|link| !["loopback", "tun"].contains(&link.kind()));
    let interfaces = links.map(|link| v1::HostInterface {
        name: link.ifname.clone(),
        kind: link.kind().to_owned(),
        state: link.operstate.to_lowercase(),
        mac: link.address.clone(),
        mtu: link.mtu,
        master: link.master.clone().unwrap_or_default(),
        addresses: link.addresses(),
    });
    let interfaces = interfaces.collect();
    let state = trial::state();
    Ok(v1::HostNetwork {
        node: local.name.clone(),
        document: tokio::fs::read_to_string(DOCUMENT).await.unwrap_or_default(),
        change: state.word().to_owned(),
        seconds_left: if state == State::Pending { trial::seconds_left() } else { 0 },
        log: trial::read("log"),
        interfaces,
    })
}

/// Starts a change, and returns before the network is touched.
pub async fn change(
    local: Local,
    wanted: Wanted,
    confirm_within_s: u32,
    dry_run: bool,
) -> Result<v1::HostNetworkChange, Failure> {
    if confirm_within_s > CONFIRM_S_MAX {
        let cause = format!("the time to confirm is at most {CONFIRM_S_MAX} s");
        return Err(Failure::new(Reason::InvalidArgument, cause));
    }
    let seconds = if confirm_within_s == 0 { DEFAULT_CONFIRM_S } else { confirm_within_s };
    // In a task, so that a client that hangs up does not release the lock halfway.
    tokio::spawn(start(local, wanted, (!dry_run).then_some(seconds))).await?
}

/// Without `seconds`, only plans.
async fn start(
    local: Local,
    wanted: Wanted,
    seconds: Option<u32>,
) -> Result<v1::HostNetworkChange, Failure> {
    let _starting = STARTING.lock().await;
    if trial::state().is_open() {
        let cause = format!("a network change of {} is in progress", local.name);
        return Err(Failure::new(Reason::WrongState, cause)
            .with_remedy("run `clusterctl node network confirm` or `rollback` first"));
    }
    let host = inspect::host().await?;
    let document = match wanted {
        Wanted::Document(text) if text.trim().is_empty() => {
            return Err(Failure::new(Reason::InvalidArgument, "the document is empty")
                .with_remedy("to remove all interfaces, apply the line `[interfaces]`"));
        }
        Wanted::Document(text) => {
            Document::parse(&text).map_err(refused(Reason::InvalidDocument))?
        }
        Wanted::Bridge { interface, name, vlan_aware } => {
            host_network::bridged(&host, &interface, &name, vlan_aware)
                .map_err(refused(Reason::FailedPrecondition))?
        }
    };
    let own = match &local.node {
        Some(node) => inspect::own_address(node, &host).await,
        None => None,
    };
    let mut change =
        Change::plan(&host, document, own).map_err(refused(Reason::FailedPrecondition))?;
    let is_changed = host.document().is_ok_and(|confirmed| confirmed != change.document);
    if !is_changed {
        change.notes = vec!["the document is unchanged".to_owned()];
    }
    let seconds = seconds.filter(|_| is_changed);
    if let Some(seconds) = seconds {
        trial::require_systemd()?;
        edits::remember(&host, &mut change)?;
        if let Some(node) = &local.node {
            disarm::for_change(node).await?;
        }
        change.files.insert("address".to_owned(), own.map(|ip| ip.to_string()).unwrap_or_default());
        trial::start(&change.files, seconds).await?;
        tracing::warn!(
            "the host's network changes, and rolls back unless confirmed in {seconds} s"
        );
    }
    Ok(v1::HostNetworkChange {
        node: local.name,
        document: change.document.to_toml(),
        notes: change.notes,
        confirm_within_s: seconds.unwrap_or(0),
    })
}

pub async fn confirm(local: &Local) -> Result<v1::HostNetwork, Failure> {
    let not_yet = |cause: String| {
        Failure::new(Reason::FailedPrecondition, cause)
            .with_remedy("try again, or run `clusterctl node network rollback`")
    };
    // No other change starts between the checks and the verdict.
    let starting = STARTING.lock().await;
    require_undecided(local)?;
    let document = trial::read(&format!("permanent{DOCUMENT}"));
    let document = Document::parse(&document).map_err(refused(Reason::Internal))?;
    let own: Option<IpAddr> = trial::read("address").parse().ok();
    let end = Instant::now() + SETTLE_LIMIT;
    let host = loop {
        let is_applied = require_undecided(local)? == State::Pending;
        let host = inspect::links().await?;
        let checked = match is_applied {
            true => host_network::check_applied(&host, &document, own),
            false => Err("the change is still being applied".to_owned()),
        };
        match checked {
            Ok(()) => break host,
            Err(cause) if Instant::now() > end => return Err(not_yet(cause)),
            Err(_) => sleep(POLL).await,
        }
    };
    inspect::check_gateways(&host, &document).await.map_err(not_yet)?;
    if let Some(node) = &local.node {
        inspect::check_cluster(node).await.map_err(not_yet)?;
    }
    edits::require_none().await?;
    if !trial::decide("confirm") {
        return Err(nothing_pending(local));
    }
    let end = Instant::now() + SETTLE_LIMIT;
    while trial::state().is_open() && Instant::now() < end {
        sleep(POLL).await;
    }
    require_saved(trial::state(), &trial::read("log"))?;
    tracing::info!("the change of the host's network is confirmed");
    drop(starting);
    // At once, because a script's next command may be `ha arm`.
    if let Some(node) = &local.node {
        disarm::allow_arming(node).await;
    }
    show(local).await
}

/// Judges the state in which the wait after a confirmation has ended.
fn require_saved(state: State, log: &str) -> Result<(), Failure> {
    match state {
        State::Confirmed => Ok(()),
        State::Applying | State::Pending | State::Finishing => {
            let cause = "the change is confirmed, and the node is still saving it";
            Err(Failure::new(Reason::WrongState, cause)
                .with_remedy("do not reboot until `clusterctl node network show` says `confirmed`"))
        }
        State::None | State::RolledBack => {
            let cause = format!("the change was not saved: {}", log.trim());
            Err(Failure::new(Reason::Internal, cause)
                .with_remedy("see `clusterctl node network show`"))
        }
    }
}

pub async fn roll_back(local: &Local) -> Result<v1::HostNetwork, Failure> {
    require_undecided(local)?;
    // First, because the answer may not get out afterwards.
    let shown = show(local).await?;
    if !trial::decide("rollback") {
        return Err(nothing_pending(local));
    }
    Ok(v1::HostNetwork { change: State::Finishing.word().to_owned(), seconds_left: 0, ..shown })
}

fn require_undecided(local: &Local) -> Result<State, Failure> {
    match trial::state() {
        state @ (State::Applying | State::Pending) => Ok(state),
        State::None | State::Finishing | State::Confirmed | State::RolledBack => {
            Err(nothing_pending(local))
        }
    }
}

fn nothing_pending(local: &Local) -> Failure {
    let cause = format!("no network change of {} awaits confirmation", local.name);
    Failure::new(Reason::NothingToConfirm, cause)
        .with_remedy("it was confirmed or rolled back; see `clusterctl node network show`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_commit_is_not_reported_as_a_failed_one() {
        assert!(require_saved(State::Confirmed, "").is_ok());
        let slow = require_saved(State::Finishing, "").unwrap_err();
        assert_eq!(slow.reason(), Reason::WrongState);
        assert!(slow.cause().contains("still saving"), "{slow}");
        let failed = require_saved(State::RolledBack, "No space left\n").unwrap_err();
        assert_eq!(failed.cause(), "the change was not saved: No space left");
    }
}
