//! Replicated disks of real size on nodes with small system disks. Costs are counted in bytes.

mod costs;
mod full;
mod identical;
mod large;
mod meter;
mod moves;
mod queue;

use anyhow::Context;
use tests::lab::debian::Release;
use tests::lab::scenario::{CHOICE_VARIABLE, Scenario, Stage, is_wanted, play, play_all};
use tests::lab::{LEASE_MS, Options};

use self::large::Large;
use crate::replicated::{boot, print_state, setting};
use crate::site::{Site, uses_thin};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// Those that share the large disk come first. The last one leaves a volume group on loop devices,
/// which no boot attaches again.
const SCENARIOS: &[Scenario<Sizes>] = &[
    ("sizes-snapshot-rollback", |it| it.with_large(costs::snapshot_and_rollback)),
    ("sizes-clone", |it| it.with_large(costs::clone)),
    ("sizes-migrate", |it| it.with_large(moves::migrate)),
    ("sizes-verify", |it| it.with_large(costs::verify)),
    ("sizes-cancel", |it| it.with_large(moves::cancel)),
    ("sizes-cut-target", |it| it.with_large(moves::cut_target)),
    ("sizes-cut-secondary", |it| it.with_large(moves::cut_secondary)),
    ("sizes-cut-primary", |it| it.with_large(moves::cut_primary)),
    ("sizes-replacement", |it| it.with_large(moves::replacement)),
    ("sizes-throttled-move", |it| it.with_large(moves::throttled)),
    ("sizes-backup-restore", costs::backup_and_restore),
    ("sizes-import", |it| costs::import_and_restore_in_place(it.empty()?)),
    ("sizes-snapshots-follow", |it| moves::snapshots_follow(it.empty()?)),
    ("sizes-retired", |it| moves::retired(it.empty()?)),
    ("sizes-full-pool", |it| full::pause_and_resume(it.empty()?)),
    ("sizes-discards", |it| identical::partial_discards(it.empty()?)),
    ("sizes-unflushed", |it| identical::unflushed_writes(it.empty()?)),
    ("sizes-40-volumes", |it| queue::forty_volumes(it.empty()?)),
    ("sizes-vg-restore", full::restore_into_volume_group),
];

#[test]
fn on_small_system_disks() -> anyhow::Result<()> {
    if !SCENARIOS.iter().any(|(name, _)| is_wanted(name)) {
        tests::skip::this_test(&format!("{CHOICE_VARIABLE} selects none of its scenarios"));
        return Ok(());
    }
    let release = (setting("HOLDFAST_SIZES_LIGHT", 0)? == 0).then_some(Release::Trixie);
    let data_bytes = setting("HOLDFAST_SIZES_DATA_MIB", 256)? * MIB;
    run(release, 2048 * GIB, data_bytes, |sizes| play(sizes, SCENARIOS))
}

/// The quick test of the default set.
pub(crate) fn smoke() -> anyhow::Result<()> {
    const STEPS: &[Scenario<Sizes>] = &[
        ("import", |it| costs::import_last_blocks(it.empty()?)),
        ("no flushes", |it| it.with_large(|site, large| large.check_no_flushes(site))),
        ("clone", |it| it.with_large(costs::clone)),
        ("snapshot, migration, verify and rollback", |it| {
            it.with_large(|site, large| {
                let snapshot = costs::snapshot(site, large)?;
                moves::migrate(site, large)?;
                costs::verify(site, large)?;
                costs::rollback(site, large, snapshot)
            })
        }),
        ("failover", |it| it.with_large(|site, large| large.fail_over(site))),
    ];
    run(None, 256 * GIB, 16 * MIB, |sizes| play_all(sizes, STEPS))
}

fn run(
    release: Option<Release>,
    disk_bytes: u64,
    data_bytes: u64,
    test: impl FnOnce(&mut Sizes) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    if !uses_thin() {
        tests::skip::this_test("it needs thin pools, and HOLDFAST_NO_THIN is set");
        return Ok(());
    }
    // Debian nodes prove the default lease. The quick runs must also pass on a busy host.
    let lease_ms = if release.is_some() { LEASE_MS } else { 3 * LEASE_MS };
    let site = boot(release, &Options { lease_ms, ..Options::crowded(3) })?;
    site.form_cluster()?;
    let mut sizes = Sizes { site, disk_bytes, data_bytes, large: None, backup: None };
    test(&mut sizes).inspect_err(|error| {
        sizes.site.say(&format!("FAILED: {error:#}"));
        print_state(&sizes.site.lab);
    })?;
    sizes.site.lab.down()
}

/// The nodes, and what scenarios share. Each shared thing is made when it is first needed.
struct Sizes {
    site: Site,
    disk_bytes: u64,
    data_bytes: u64,
    large: Option<Large>,
    backup: Option<costs::Backup>,
}

impl Sizes {
    fn with_large<T>(
        &mut self,
        work: impl FnOnce(&mut Site, &mut Large) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        if self.large.is_none() {
            self.large = Some(Large::create(&mut self.site, self.disk_bytes, self.data_bytes)?);
        }
        work(&mut self.site, self.large.as_mut().context("there is no large disk")?)
    }

    /// The site without any VM.
    fn empty(&mut self) -> anyhow::Result<&mut Site> {
        if let Some(large) = self.large.take() {
            large.delete(&self.site)?;
        }
        Ok(&mut self.site)
    }

    /// A backup of the large disk.
    fn backup(&mut self) -> anyhow::Result<costs::Backup> {
        if self.backup.is_none() {
            self.backup = Some(self.with_large(costs::backup)?);
        }
        self.backup.clone().context("there is no backup")
    }
}

impl Stage for Sizes {
    fn check_whole(&mut self) -> anyhow::Result<()> {
        self.site.wait_ready()
    }
}
