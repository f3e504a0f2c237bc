//! Network outages and failovers on a replicated pool, with the default lease.

mod all_links;
mod baseline;
mod no_agent;
mod owner;
mod resets;
mod steps;
mod two_links;

use std::time::Duration;

use tests::lab::debian::Release;
use tests::lab::scenario::{CHOICE_VARIABLE, Scenario, is_wanted, play};
use tests::lab::{LEASE_MS, Options};

use self::owner::Heal;
use self::two_links::Fault;
use crate::replicated::{boot, perform, setting};
use crate::site::Site;

/// Those that fence nodes come last, because a node that is fenced often is quarantined.
const SCENARIOS: &[Scenario<Site>] = &[
    ("outages-all-10s", |site| all_links::cut(site, Duration::from_secs(10))),
    ("outages-all-2min", |site| all_links::cut(site, Duration::from_secs(120))),
    ("outages-all-10min", |site| all_links::cut(site, Duration::from_secs(600))),
    ("outages-quorum-only", all_links::cut_agents),
    ("outages-after-moves", all_links::cut_after_moves),
    ("outages-after-unplug", all_links::cut_after_unplug),
    ("outages-link-fails", |site| two_links::survive(site, Fault::MainFails)),
    ("outages-link-flaps", |site| two_links::survive(site, Fault::MainFlaps)),
    ("outages-link-one-way", |site| two_links::survive(site, Fault::OneWay { lost_one_in: 1 })),
    ("outages-link-lossy", |site| two_links::survive(site, Fault::OneWay { lost_one_in: 2 })),
    ("outages-link-spare", |site| two_links::survive(site, Fault::SpareFails)),
    ("outages-no-agent", no_agent::slow_restart),
    ("outages-reset-causes", resets::causes),
    ("outages-owner-follower", |site| owner::cut_off(site, false)),
    ("outages-owner-leader", |site| owner::cut_off(site, true)),
    ("outages-heal-before", |site| owner::heal(site, &[Heal::AtPercent(70)])),
    ("outages-heal-during", |site| owner::heal(site, &[85, 92, 100].map(Heal::AtPercent))),
    ("outages-heal-after", |site| owner::heal(site, &[Heal::OnceFenced])),
    ("outages-steps-follower", |site| steps::report(site, false)),
    ("outages-steps-leader", |site| steps::report(site, true)),
];

#[test]
fn on_a_replicated_pool() -> anyhow::Result<()> {
    if !SCENARIOS.iter().any(|(name, _)| is_wanted(name)) {
        tests::skip::this_test(&format!("{CHOICE_VARIABLE} selects none of its scenarios"));
        return Ok(());
    }
    let release = (setting("HOLDFAST_OUTAGES_LIGHT", 0)? == 0).then_some(Release::Trixie);
    let site = boot(release, &Options { lease_ms: LEASE_MS, ..Options::crowded(3) })?;
    perform(site, |site| play(site, SCENARIOS))
}
