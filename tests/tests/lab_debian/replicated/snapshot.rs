//! A snapshot of a guest that writes records, and what a rollback to it must bring back.

use anyhow::{Context, ensure};
use tests::lab::acknowledged::{Acknowledgement, now};

use super::subject::Subject;
use super::watch;
use crate::site::Site;

#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) name: &'static str,
    /// What was acknowledged before the snapshot began.
    acknowledged: Vec<Acknowledgement>,
    /// A record that was written after it had ended.
    later_record: u64,
}

impl Snapshot {
    pub(crate) fn take(site: &Site, subject: &Subject, name: &'static str) -> anyhow::Result<Self> {
        let acknowledged = subject.acknowledged(site, subject.promised_since)?;
        site.ctl(
            subject.pair.primary,
            &format!("vm snapshot create {} {name}", subject.vm.name()),
        )?;
        Self::taken(site, subject, name, acknowledged)
    }

    /// A snapshot that has been taken since these records were acknowledged.
    pub(super) fn taken(
        site: &Site,
        subject: &Subject,
        name: &'static str,
        acknowledged: Vec<Acknowledgement>,
    ) -> anyhow::Result<Self> {
        Ok(Self { name, acknowledged, later_record: subject.wait_writes(site, now())?.number })
    }

    /// Checks that the stopped VM's copies are identical and have all that the snapshot must have.
    /// Returns whether the later records are gone.
    pub(crate) fn is_restored(&self, site: &Site, subject: &Subject) -> anyhow::Result<bool> {
        let (vm, nodes) = (&subject.vm, watch::settled(site, 1, subject.vm.name())?);
        let records =
            site.lab.check_copies(&nodes, vm.pool.name(), &vm.guest, &self.acknowledged)?;
        Ok(records.last().context("the disk has no record")?.number < self.later_record)
    }

    /// Rolls the stopped VM back, and checks the records in both copies.
    pub(crate) fn restore(&self, site: &Site, subject: &Subject) -> anyhow::Result<()> {
        site.ctl(1, &format!("vm snapshot restore {} {}", subject.vm.name(), self.name))?;
        ensure!(self.is_restored(site, subject)?, "the rollback has kept later records");
        Ok(())
    }

    /// Deletes the snapshot after a rollback, and starts the VM.
    pub(crate) fn finish(self, site: &mut Site, subject: &mut Subject) -> anyhow::Result<()> {
        site.ctl(1, &format!("vm snapshot delete {} {}", subject.vm.name(), self.name))?;
        subject.promised_since = now();
        site.ctl(1, &format!("vm start {}", subject.vm.name()))?;
        subject.recover(site)
    }
}
