//! The decisions of an update: the order of the nodes, what to wait for, and what to install. Pure.

use std::collections::BTreeSet;

use proto::NodeId;
use proto::v1::{NodeUpdates, PendingPackage, ReplicatedDisk};

use super::record::{Reboot, Run, Turn};

/// A member of the cluster.
#[derive(Debug, Clone)]
pub(super) struct Host {
    pub(super) id: NodeId,
    pub(super) name: String,
    pub(super) voter: bool,
    pub(super) witness: bool,
    pub(super) online: bool,
    pub(super) drained: bool,
}

/// What the decisions look at.
#[derive(Debug, Clone, Default)]
pub(super) struct View {
    /// By name.
    pub(super) hosts: Vec<Host>,
    pub(super) leader: Option<NodeId>,
    pub(super) disarmed: bool,
    pub(super) runs_ha_vms: bool,
    pub(super) disks: Vec<ReplicatedDisk>,
}

impl View {
    pub(super) fn host(&self, id: NodeId) -> Option<&Host> {
        self.hosts.iter().find(|host| host.id == id)
    }

    /// Why no further node may be taken out of service.
    pub(super) fn unsettled(&self, reboot: Reboot) -> Vec<String> {
        let offline = self.hosts.iter().filter(|host| !host.online);
        let mut causes: Vec<_> =
            offline.map(|it| format!("node {} is not online", it.name)).collect();
        let mut behind =
            self.disks.iter().filter(|it| it.state != "in-sync" || !it.moving_to.is_empty());
        if let Some(disk) = behind.next() {
            causes.push(match behind.count() {
                0 => format!("replicated disk {} is not in sync", disk.image),
                more => format!("replicated disk {} and {more} more are not in sync", disk.image),
            });
        }
        if self.disarmed && reboot != Reboot::Never {
            causes.push("HA is disarmed, so a drain moves no VM".to_owned());
        }
        causes
    }

    /// Changes as long as copies of replicated disks are catching up.
    pub(super) fn sync_counters(&self) -> Vec<[u64; 2]> {
        let copies = self.disks.iter().flat_map(|disk| &disk.copies);
        let counters = copies.map(|copy| {
            // Outside a resync, this only counts the guest's writes.
            let is_syncing = copy.connected && copy.progress_percent.is_some();
            [copy.activity_done_bytes, if is_syncing { copy.out_of_sync_bytes } else { 0 }]
        });
        counters.collect()
    }

    /// Whether the other nodes have no quorum while this one reboots.
    pub(super) fn reboot_loses_quorum(&self, host: &Host) -> bool {
        let voters = self.hosts.iter().filter(|host| host.voter).count();
        host.voter && voters <= 2 && self.hosts.len() > 1
    }

    /// Why the node must not reboot. Without a quorum, HA VMs lose their lease, and a replicated disk
    /// cannot continue with one copy. Other VMs keep running.
    pub(super) fn reboot_obstacle(&self, host: &Host) -> Option<String> {
        let needs_quorum = self.runs_ha_vms || !self.disks.is_empty();
        (needs_quorum && self.reboot_loses_quorum(host)).then(|| {
            format!(
                "a reboot of {} would lose the quorum, which HA VMs and replicated disks need: \
                 add a third voter, such as a witness, or use `--reboot never`",
                host.name
            )
        })
    }
}

/// The nodes that get a turn, in order: the one at which the last update halted, the others, the
/// leader. `found` has the updates of each of `view.hosts`.
pub(super) fn turns(
    view: &View,
    found: &[NodeUpdates],
    reboot: Reboot,
    last: Option<&Run>,
) -> Vec<Turn> {
    let halted = last.and_then(Run::unfinished);
    let mut turns = Vec::new();
    for (host, updates) in view.hosts.iter().zip(found) {
        let expects_reboot = reboot.applies(!updates.reboot_reason.is_empty());
        let halted = halted.filter(|turn| turn.node == host.id);
        if !expects_reboot && updates.packages.is_empty() && halted.is_none() {
            continue;
        }
        let mut turn = Turn { expects_reboot, ..Turn::new(host.id) };
        // Unless an operator has resumed it, and so accepted the node as it is.
        if let Some(halted) = halted.filter(|turn| turn.holds_drain() && host.drained) {
            (turn.owns_drain, turn.failed_checks) = (true, halted.failed_checks.clone());
        }
        turns.push(turn);
    }
    let first = halted.map(|turn| turn.node);
    turns.sort_by_key(|turn| (Some(turn.node) != first, Some(turn.node) == view.leader));
    turns
}

/// `NAME=VERSION` of the packages that are upgraded. apt adds new dependencies by itself.
pub(super) fn versions(packages: &[PendingPackage]) -> Vec<String> {
    let upgrades = packages.iter().filter(|it| !it.installed.is_empty());
    upgrades.map(|it| format!("{}={}", it.name, it.available)).collect()
}

/// Those of a node's pending versions that belong to the update. Every node gets the same ones, so it
/// is an error if the node's lists have changed to another version.
pub(super) fn select(
    pending: &[PendingPackage],
    pinned: &BTreeSet<String>,
) -> Result<Vec<String>, String> {
    let (selected, others): (Vec<String>, Vec<String>) =
        versions(pending).into_iter().partition(|it| pinned.contains(it));
    for other in others {
        let name = other.split_inclusive('=').next().unwrap_or_default();
        if let Some(old) = pinned.iter().find(|it| it.starts_with(name)) {
            return Err(format!("the update began with {old}, but apt now offers {other}"));
        }
    }
    Ok(selected)
}

/// An obstacle if the nodes would get different versions of Holdfast.
pub(super) fn mixed_releases(found: &[NodeUpdates]) -> Option<String> {
    let packages = found.iter().flat_map(|node| &node.packages);
    let offered: BTreeSet<&str> =
        packages.filter(|it| it.name == "holdfast").map(|it| it.available.as_str()).collect();
    (offered.len() > 1).then(|| {
        let offered = Vec::from_iter(offered).join(", ");
        format!("the nodes would get different versions of holdfast ({offered}): check their apt sources")
    })
}

#[cfg(test)]
mod tests {
    use super::super::record::{State, Step};
    use super::*;

    fn cluster(count: u64) -> View {
        let host = |id| Host {
            id: NodeId(id),
            name: format!("n{id}"),
            voter: true,
            witness: false,
            online: true,
            drained: false,
        };
        View { hosts: (1..=count).map(host).collect(), leader: Some(NodeId(1)), ..View::default() }
    }

    fn package(name: &str, available: &str) -> PendingPackage {
        PendingPackage { name: name.into(), installed: "1".into(), available: available.into() }
    }

    fn offering(version: &str) -> NodeUpdates {
        NodeUpdates { packages: vec![package("holdfast", version)], ..NodeUpdates::default() }
    }

    #[test]
    fn the_halted_node_goes_first_and_the_leader_last() {
        let kernel = NodeUpdates { reboot_reason: "kernel".into(), ..NodeUpdates::default() };
        let (mut view, found) =
            (cluster(4), [offering("2"), offering("2"), kernel, NodeUpdates::default()]);
        let order = |turns: Vec<Turn>| turns.iter().map(|it| it.node.0).collect::<Vec<_>>();
        assert_eq!(order(turns(&view, &found, Reboot::IfNeeded, None)), [2, 3, 1]);
        assert_eq!(order(turns(&view, &found, Reboot::Never, None)), [2, 1]);
        assert_eq!(order(turns(&view, &found, Reboot::Always, None)), [2, 3, 4, 1]);

        let failed_checks = Some(BTreeSet::new());
        let halted =
            Turn { step: Step::Check, owns_drain: true, failed_checks, ..Turn::new(NodeId(4)) };
        let last = Run { state: State::Failed, turns: vec![halted.clone()], ..Run::default() };
        assert_eq!(turns(&view, &found, Reboot::IfNeeded, Some(&last))[0], Turn::new(NodeId(4)));
        view.hosts[3].drained = true;
        let again = turns(&view, &found, Reboot::IfNeeded, Some(&last));
        assert_eq!(again[0], Turn { step: Step::Download, ..halted });
        assert_eq!(order(again), [4, 2, 3, 1]);

        let resumed = Turn { step: Step::Sync, owns_drain: true, ..Turn::new(NodeId(4)) };
        let last = Run { turns: vec![resumed], ..last };
        assert!(!turns(&view, &found, Reboot::IfNeeded, Some(&last))[0].owns_drain);
    }

    #[test]
    fn an_offline_node_or_a_disk_with_one_copy_holds_the_next_node_back() {
        let disk = |state: &str| ReplicatedDisk {
            image: "p/a".into(),
            state: state.into(),
            ..ReplicatedDisk::default()
        };
        let mut view = View { disks: vec![disk("in-sync")], ..cluster(3) };
        assert!(view.unsettled(Reboot::Always).is_empty());
        view.disks.extend([disk("syncing"), disk("degraded")]);
        (view.hosts[1].online, view.disarmed) = (false, true);
        let causes = ["node n2 is not online", "replicated disk p/a and 1 more are not in sync"];
        assert_eq!(view.unsettled(Reboot::Never), causes);
        assert_eq!(view.unsettled(Reboot::IfNeeded).len(), 3);
    }

    #[test]
    fn one_of_two_voters_reboots_only_if_nothing_needs_the_quorum() {
        let refuses = |view: View| view.reboot_obstacle(&view.hosts[0]).is_some();
        let with_ha = |count| View { runs_ha_vms: true, ..cluster(count) };
        assert_eq!([1, 2, 3].map(|count| refuses(with_ha(count))), [false, true, false]);
        assert!(!refuses(cluster(2)));
        assert!(refuses(View { disks: vec![ReplicatedDisk::default()], ..cluster(2) }));
        let mut with_learner = with_ha(2);
        with_learner.hosts[0].voter = false;
        assert!(with_learner.reboot_obstacle(&with_learner.hosts[1]).is_some());
        assert!(!refuses(with_learner));
    }

    #[test]
    fn every_node_gets_the_versions_that_the_update_began_with() {
        let pinned = BTreeSet::from(["holdfast=2".to_owned(), "vim-tiny=2".to_owned()]);
        let pending = [package("holdfast", "2"), package("vim", "5")];
        assert_eq!(select(&pending, &pinned).unwrap(), ["holdfast=2"]);
        assert!(select(&[package("holdfast", "3")], &pinned).unwrap_err().contains("holdfast=3"));
        assert_eq!(mixed_releases(&[offering("2"), NodeUpdates::default(), offering("2")]), None);
        assert!(mixed_releases(&[offering("2"), offering("3")]).unwrap().contains("(2, 3)"));
    }
}
