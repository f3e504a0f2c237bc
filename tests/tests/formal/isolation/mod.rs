//! A model of a VM that is isolated when its lease ends, and later resumes or ends. [`ha_manager::isolation`] decides.
//!
//! It has one node in detail. Every step but the clock's is optional, which covers any number of partitions, hangs and
//! agent restarts, of any length. A virtual node can also be paused with its clock and its watchdog.
//!
//! The rest of the cluster is more hostile than the real one. The leader's clock is a fifth faster, and it renews the
//! lease of a fenced node. The new owner passes a physical node's lock at once, and holds no lock itself.
//!
//! The other models cover leader changes, migration, the pet at an agent's death, and the states of DRBD.

mod model;
mod rules;

use ha_manager::isolation::Storage;
use stateright::{Checker, HasDiscoveries, Model};

use self::model::{ENDS, FAILS_OVER, ONE_WRITER, RESUMES, SURVIVES_FAILOVER};
use self::rules::{Mistake, Rules};

const FILE: Rules = Rules {
    storage: Storage::Drains,
    has_dma: false,
    is_virtual: false,
    tick_ms: 2_000,
    mistake: None,
};
const VIRTUAL: Rules = Rules { is_virtual: true, ..FILE };
const REPLICATED: Rules = Rules { storage: Storage::Fences, ..FILE };
/// With the longer ticks, any deadline in the future has the margin for a resume.
const SHORT_TICKS: Rules = Rules { tick_ms: 1_000, ..FILE };
const NFS: Rules = Rules { storage: Storage::MayWriteLate, ..FILE };
const DMA: Rules = Rules { has_dma: true, ..FILE };

/// Checks every reachable state.
fn check(rules: Rules, isolates: bool) {
    let checker = rules.checker().spawn_bfs().join();
    println!("{rules:?}: {} states", checker.unique_state_count());
    checker.assert_no_discovery(ONE_WRITER);
    assert!(checker.discovery(FAILS_OVER).is_some(), "{rules:?} never fails over");
    for name in [RESUMES, SURVIVES_FAILOVER, ENDS] {
        assert_eq!(checker.discovery(name).is_some(), isolates, "{rules:?}: {name}");
    }
}

#[test]
fn an_isolated_vm_never_disturbs_its_successor() {
    for rules in [SHORT_TICKS, VIRTUAL, REPLICATED] {
        check(rules, true);
    }
}

#[test]
fn a_vm_on_nfs_or_with_dma_ends_with_its_lease() {
    for rules in [NFS, DMA] {
        check(rules, false);
    }
}

#[test]
fn each_rule_of_isolation_is_needed() {
    for (rules, mistake) in [
        (FILE, Mistake::RenewalResumes),
        (FILE, Mistake::IgnoresGeneration),
        (FILE, Mistake::IgnoresWrites),
        (SHORT_TICKS, Mistake::NoResumeMargin),
        (VIRTUAL, Mistake::UnlocksBeforeDraining),
        (VIRTUAL, Mistake::ReadsOnlyBeforeLocking),
        (VIRTUAL, Mistake::IgnoresUnlocking),
        (REPLICATED, Mistake::IgnoresVhost),
        (REPLICATED, Mistake::IgnoresCopy),
        (REPLICATED, Mistake::ReconnectsAsPrimary),
        (NFS, Mistake::AlwaysIsolates),
        (DMA, Mistake::AlwaysIsolates),
    ] {
        let checker = Rules { mistake: Some(mistake), ..rules }.checker();
        let checker = checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
        let path = checker.discovery(ONE_WRITER).map(stateright::Path::into_actions);
        println!("{mistake:?}: {path:?}");
        assert!(path.is_some(), "{mistake:?} is not noticed with {rules:?}");
    }
}
