//! All that can break in a migration, at each of its moments. Afterwards one copy of the VM runs, as if nothing had
//! happened. Or there is none, since the process that had it was lost: then it can be started anew, with its disk.
//!
//! Here processes die, and what agents do; whole nodes lose their power in the lab's tests.

use std::time::{Duration, Instant};

use async_trait::async_trait;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use node_agent::migration::{
    CommitOutcome, MigrationError, Moved, SourceOptions, TargetPeer, run_source,
};
use node_agent::supervisor::{DiskFile, Supervisor, VmState};
use proto::Generation;
use proto::v1::{
    AbortMigrationRequest, FinishMigrationRequest, FinishMigrationResponse, MigrationProgress,
    PrepareMigrationRequest, PrepareMigrationResponse,
};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use vmm_core::memory::fault::Userfault;
use vmm_core::migrate::Phase;

use super::link::Link;
use super::{Pair, Target, outrun};
use crate::common::{LIMIT, Node, is_in_order, keep_busy, lacks_kvm_or_root, launch, wait_for};

/// What breaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    SourceDies,
    TargetDies,
    /// Between both processes; and the target's agent is not told that the migration has failed.
    LinkIsCut,
    /// Its successor finds the VM's process, and reads the placement.
    SourceAgentEnds,
    TargetAgentEnds,
    /// Somebody cancels it.
    Cancelled,
}

/// Where the VM runs afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    Source,
    Target,
    Nowhere,
}

/// When it breaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Moment {
    /// The target has a process for it, and the source's has not heard of that yet.
    Prepared,
    In(Phase),
}

const COMMIT: Moment = Moment::In(Phase::Commit);

/// Where it runs if that happens while it is still the source's (the target is prepared, its disks are copied, or its memory,
/// or the guest stands still for the rest), and while the cluster's log is asked for the commit, which it writes.
const TABLE: [(Fault, [Place; 2]); 6] = [
    (Fault::SourceDies, [Place::Nowhere, Place::Target]),
    (Fault::TargetDies, [Place::Source, Place::Nowhere]),
    (Fault::LinkIsCut, [Place::Source, Place::Target]),
    (Fault::SourceAgentEnds, [Place::Source, Place::Target]),
    (Fault::TargetAgentEnds, [Place::Target, Place::Target]),
    (Fault::Cancelled, [Place::Source, Place::Target]),
];

/// Every byte of the VM's disk.
const ON_DISK: u8 = 7;

#[tokio::test(flavor = "multi_thread")]
async fn one_copy_runs_whatever_breaks_once_the_target_is_prepared() {
    break_all(Moment::Prepared).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_copy_runs_whatever_breaks_while_its_disk_is_copied() {
    break_all(Moment::In(Phase::Disks)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_copy_runs_whatever_breaks_in_precopy() {
    break_all(Moment::In(Phase::Precopy)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_copy_runs_whatever_breaks_while_the_guest_stands_still() {
    break_all(Moment::In(Phase::StopAndCopy)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_copy_runs_whatever_breaks_at_the_commit() {
    break_all(COMMIT).await;
}

/// What costs the VM its life then, the loss of one of its processes, takes whole agents (`tests/tests/clusterctl/moves.rs`).
#[tokio::test(flavor = "multi_thread")]
async fn memory_that_follows_its_vm_arrives_whatever_breaks_between_the_processes() {
    if lacks_kvm_or_root() {
        return;
    }
    if let Err(error) = Userfault::open() {
        return crate::skip::this_test(&format!("userfaultfd cannot be opened: {error}"));
    }
    for fault in [Fault::LinkIsCut, Fault::SourceAgentEnds, Fault::TargetAgentEnds] {
        let mut pair = Pair::with(|wanted| keep_busy(wanted)).await;
        pair.peer.link = Some(Link::new());
        let (link, cancel) = (pair.peer.link.as_ref().unwrap(), CancellationToken::new());
        let commit = || async {
            // What is still missing stays so.
            link.hold();
            *pair.peer.committed.lock().unwrap() = Some(Generation(2));
            CommitOutcome::Committed(Generation(2))
        };
        let (source, stop) = (&pair.source.supervisor, cancel.clone());
        let moved = run_source(source, &pair.vm, &pair.peer, outrun(), commit, |_| (), stop).await;
        let rest = moved.unwrap().rest.expect("all of its memory came before it ran");
        let rest = (fault != Fault::SourceAgentEnds).then_some(rest);
        strike(&pair, fault, &cancel);
        if fault == Fault::LinkIsCut {
            for node in [&pair.source, &pair.target] {
                let log = node.supervisor.console_log(&pair.vm).with_file_name("process.log");
                let noticed =
                    || std::fs::read_to_string(&log).ok()?.find("lost the connection to the");
                wait_for("both ends to notice", noticed).await;
            }
        }
        link.mend();
        if let Some(rest) = rest {
            let done = tokio::time::timeout(LIMIT, rest.follow(|_| ())).await;
            assert_eq!(done.unwrap().unwrap().missing_bytes, 0, "{fault:?}");
        }
        runs_at_the_target(&mut pair, Place::Target).await;
    }
}

async fn break_all(moment: Moment) {
    if lacks_kvm_or_root() {
        return;
    }
    for (fault, places) in TABLE {
        let (begin, place) = (Instant::now(), places[usize::from(moment == COMMIT)]);
        let mut pair = Pair::with(|wanted| keep_busy(wanted)).await;
        let (own_disk, content) = (pair.shared.path().join("web.raw"), vec![ON_DISK; 1 << 20]);
        std::fs::write(&own_disk, &content).unwrap();
        let local_pool = tempfile::tempdir().unwrap();
        if moment == Moment::In(Phase::Disks) {
            pair.take_disk_to(local_pool.path(), 1 << 20);
        }
        pair.peer.link = Some(Link::new());
        let outcome = tokio::time::timeout(LIMIT, meet(&pair, moment, fault)).await;
        let outcome = outcome.unwrap_or_else(|_| panic!("{fault:?}, {moment:?}: it hangs"));
        println!("{fault:?}, {moment:?}: {outcome:?} after {:?}", begin.elapsed());
        if fault == Fault::SourceAgentEnds {
            follow(&pair, moment == COMMIT).await;
        }
        if moment == Moment::Prepared && place == Place::Source {
            // Nobody has called at the process, which would wait for a minute: its agent reads the placement sooner.
            give_up_at_the_target(&pair).await;
        }
        check_report(fault, place, outcome);
        match place {
            Place::Source => runs_on_and_moves(&mut pair).await,
            Place::Target => {}
            Place::Nowhere => start_anew(&mut pair).await,
        }
        runs_at_the_target(&mut pair, place).await;
        assert!(
            std::fs::read(own_disk).unwrap() == content,
            "{fault:?}: the source's disk changed"
        );
        if place != Place::Nowhere {
            let there = pair.peer.pools.existing("test/web.raw").unwrap();
            assert!(std::fs::read(there).unwrap() == content, "{fault:?}: its disk came changed");
        }
    }
}

/// Migrates, with a fault at this moment. `None`: the source's agent has ended, or has nothing more to do.
async fn meet(pair: &Pair, moment: Moment, fault: Fault) -> Option<Result<Moved, MigrationError>> {
    // The guest writes to 512 KiB all the time, so it stands still for a quarter of a second: long enough to be met.
    let options =
        SourceOptions { downtime_limit_ms: 2_000, bandwidth_limit_mib_s: 2, ..pair.options() };
    let (reached, broken, cancel) = (Notify::new(), Notify::new(), CancellationToken::new());
    let link = pair.peer.link.as_ref().unwrap();
    let mut is_met = false;
    let progress = |now: MigrationProgress| {
        let is_now = matches!(moment, Moment::In(phase) if now.phase == phase.as_str());
        if is_now && moment != COMMIT && !is_met {
            is_met = true;
            // It gets no further before that has happened.
            link.hold();
            reached.notify_one();
        }
    };
    let committed = pair.peer.committed.clone();
    let commit = || async {
        if moment == COMMIT {
            reached.notify_one();
        }
        broken.notified().await;
        *committed.lock().unwrap() = Some(Generation(2));
        CommitOutcome::Committed(Generation(2))
    };
    let (source, stop) = (&pair.source.supervisor, cancel.clone());
    let struck = Notify::new();
    let waits = (moment == Moment::Prepared).then_some([&reached, &struck]);
    let peer = Preparing { target: &pair.peer, waits };
    let migration = run_source(source, &pair.vm, &peer, options, commit, progress, stop);
    let breaking = async {
        reached.notified().await;
        strike(pair, fault, &cancel);
        link.let_go();
        if fault == Fault::SourceAgentEnds {
            return;
        }
        struck.notify_one();
        broken.notify_one();
        if (fault, moment) != (Fault::TargetDies, COMMIT) {
            std::future::pending::<()>().await;
        }
        // The agent would ask it for 15 s more.
        let refused = || (!pair.peer.refusals.lock().unwrap().is_empty()).then_some(());
        wait_for("the dead target to be asked to run the VM", refused).await;
    };
    tokio::select! {
        outcome = migration => Some(outcome),
        () = breaking => None,
    }
}

/// The target's agent.
struct Preparing<'a> {
    target: &'a Target,
    /// Once it is prepared it tells the first, and waits for the second before it answers.
    waits: Option<[&'a Notify; 2]>,
}

#[async_trait]
impl TargetPeer for Preparing<'_> {
    async fn prepare(
        &self,
        request: PrepareMigrationRequest,
    ) -> Result<PrepareMigrationResponse, Status> {
        let prepared = self.target.prepare(request).await;
        if let Some([reached, struck]) = self.waits {
            reached.notify_one();
            struck.notified().await;
        }
        prepared
    }

    async fn finish(
        &self,
        request: FinishMigrationRequest,
    ) -> Result<FinishMigrationResponse, Status> {
        self.target.finish(request).await
    }

    async fn abort(&self, request: AbortMigrationRequest) -> Result<(), Status> {
        self.target.abort(request).await
    }
}

async fn give_up_at_the_target(pair: &Pair) {
    let waiting = pair.target.supervisor.get(&pair.vm).and_then(|vm| vm.migration_id);
    if let Some(id) = waiting {
        pair.peer.incoming().abort(&pair.vm, &id, "it stays where it is").await.unwrap();
    }
}

fn strike(pair: &Pair, fault: Fault, cancel: &CancellationToken) {
    let end = |node: &Node| {
        let pid = node.supervisor.get(&pair.vm).unwrap().pid;
        kill(Pid::from_raw(i32::try_from(pid).unwrap()), Signal::SIGKILL).unwrap();
    };
    match fault {
        Fault::SourceDies => end(&pair.source),
        Fault::TargetDies => end(&pair.target),
        Fault::LinkIsCut => pair.peer.link.as_ref().unwrap().cut(),
        Fault::SourceAgentEnds => {}
        Fault::TargetAgentEnds => pair.peer.become_that_of(&successor(&pair.target)),
        Fault::Cancelled => cancel.cancel(),
    }
}

/// The node's next agent, which has found the VM's process.
fn successor(node: &Node) -> Supervisor {
    let (next, _exits) = Supervisor::new(crate::common::config(node.folder.path())).unwrap();
    assert_eq!(next.adopt_all().unwrap().len(), 1);
    next
}

/// The source's next agent does as the placement says, and so does the target's.
async fn follow(pair: &Pair, committed: bool) {
    let (next, begin) = (successor(&pair.source), Instant::now());
    // The process may have to notice first that nobody listens to it any more.
    while let Err(early) = next.resolve_commit(&pair.vm, "", committed).await {
        assert!(begin.elapsed() < LIMIT, "{early}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    if committed {
        *pair.peer.committed.lock().unwrap() = Some(Generation(2));
        let migration_id = pair.target.supervisor.get(&pair.vm).unwrap().migration_id.unwrap();
        let vm = pair.vm.to_string();
        let finish = FinishMigrationRequest { vm, migration_id, generation: 2 };
        pair.peer.finish(finish).await.unwrap();
    }
}

/// Who asked for the migration is told the truth.
fn check_report(fault: Fault, place: Place, outcome: Option<Result<Moved, MigrationError>>) {
    let Some(outcome) = outcome else {
        assert!(matches!(fault, Fault::SourceAgentEnds | Fault::TargetDies));
        return;
    };
    let words = match (place, fault) {
        (Place::Target, _) => {
            assert!(outcome.unwrap().is_confirmed);
            return;
        }
        (Place::Source, Fault::Cancelled) => "was cancelled; the VM is still running on the source",
        (Place::Source, _) => "failed; the VM is still running on the source: ",
        (Place::Nowhere, _) => "ended during its migration: ",
    };
    let said = outcome.unwrap_err().to_string();
    assert!(said.contains(words), "{fault:?}: {said}");
}

/// Nothing is left of what has failed, and the next migration succeeds.
async fn runs_on_and_moves(pair: &mut Pair) {
    let (target, vm) = (pair.target.supervisor.clone(), pair.vm.clone());
    let gone = || (!target.is_busy(&vm)).then_some(());
    wait_for("the target's process to be gone", gone).await;
    pair.still_at_the_source().await;
    pair.peer.link = None;
    let committed = pair.peer.committed.clone();
    let commit = || async move {
        *committed.lock().unwrap() = Some(Generation(2));
        CommitOutcome::Committed(Generation(2))
    };
    pair.migrate(commit, CancellationToken::new()).await.unwrap();
}

/// As HA does it with a VM whose process was lost.
async fn start_anew(pair: &mut Pair) {
    for node in [&mut pair.source, &mut pair.target] {
        node.exit().await;
    }
    let mut again = launch(pair.shared.path(), pair.vm.as_str());
    again.generation = Generation(2);
    let path = pair.shared.path().join("web.raw");
    again.disks.push(DiskFile { path, readonly: false, image: "test/web.raw".into() });
    pair.target.supervisor.start(again).await.unwrap();
}

async fn runs_at_the_target(pair: &mut Pair, place: Place) {
    if place != Place::Nowhere {
        pair.source.exit().await;
    }
    assert!(!pair.source.supervisor.is_busy(&pair.vm), "it has a process at the source");
    let status = pair.target.supervisor.status(&pair.vm).await.unwrap();
    assert_eq!((status.state, status.generation), (VmState::Running, Generation(2)));
    let there = pair.target.printed(&pair.vm, 20).await;
    let before = match place {
        // The guest has begun anew.
        Place::Nowhere => String::new(),
        Place::Source | Place::Target => pair.source.console(&pair.vm),
    };
    let whole = format!("{before}{there}");
    assert!(is_in_order(&whole), "{whole}");
}
