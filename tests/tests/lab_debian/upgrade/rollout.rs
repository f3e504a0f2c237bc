//! What an operator does during an upgrade, and what must hold after each step.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use anyhow::{Context, ensure};
use proto::v1::ListVmsResponse;
use tests::lab::debian::SERVER;
use tests::lab::wait_until;

use super::{CHECK_LIMIT, install};
use crate::failover::{self, Failure};
use crate::operations;
use crate::site::{LIMIT, Pool, Site, Spec, Vm, plain};

/// A cluster during its upgrade, with two VMs that run from beginning to end.
#[derive(Debug)]
pub(super) struct Rollout<'a> {
    pub(super) site: &'a mut Site,
    /// An HA VM that starts on node1. Only power cuts restart it.
    pub(super) web: Vm,
    /// A VM without HA that stays on node3 until the drain. Nothing restarts it.
    pub(super) db: Vm,
    /// Each node's boot id.
    boots: BTreeMap<u32, String>,
    /// When an agent was last replaced.
    replaced: Instant,
    /// The failures that did not end the run.
    failures: Vec<String>,
}

impl<'a> Rollout<'a> {
    /// `pool` and `web` are those of the HA VM.
    pub(super) fn start(site: &'a mut Site, pool: Pool, web: Spec) -> anyhow::Result<Self> {
        site.say("start an HA VM on node1 and a VM without HA on node3");
        let boot = |node: u32| Ok((node, site.machine_boot(node)?));
        let boots = site.lab.numbers().into_iter().map(boot).collect::<anyhow::Result<_>>()?;
        let web = site.start(pool, web, 1)?;
        let db = site.start(Pool::SharedDir, plain("db"), 3)?;
        Ok(Self { site, web, db, boots, replaced: Instant::now(), failures: Vec::new() })
    }

    /// Runs a step, and checks that it has reset no node and restarted no VM.
    pub(super) fn step<T>(
        &mut self,
        what: &str,
        run: impl FnOnce(&mut Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        self.site.say(what);
        let result = run(self).with_context(|| format!("in step `{what}`"))?;
        self.check_undisturbed().with_context(|| format!("after step `{what}`"))?;
        Ok(result)
    }

    /// Runs a step that later ones can do without. Its failure is kept for [`Self::report`].
    pub(super) fn check(
        &mut self,
        what: &str,
        run: impl FnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.step(what, |it| {
            if let Err(error) = run(it) {
                it.note_failure(format!("in step `{what}`: {error:#}"));
            }
            Ok(())
        })
    }

    fn note_failure(&mut self, failure: String) {
        self.site.say(&format!("FAILED {failure}"));
        self.failures.push(failure);
    }

    /// Fails with every failed check, and with the error that ended the run.
    pub(super) fn report(mut self, outcome: anyhow::Result<()>) -> anyhow::Result<()> {
        self.failures.extend(outcome.err().map(|error| format!("the run ended: {error:#}")));
        ensure!(self.failures.is_empty(), "failures:\n- {}", self.failures.join("\n- "));
        Ok(())
    }

    fn check_undisturbed(&self) -> anyhow::Result<()> {
        for (node, boot) in &self.boots {
            ensure!(self.site.machine_boot(*node)? == *boot, "node{node} was reset");
        }
        self.site.status(&self.web)?;
        self.site.status(&self.db).map(drop)
    }

    /// Checks that both VMs still write, and that their disks have every record.
    pub(super) fn end(&self) -> anyhow::Result<()> {
        self.site.say("check the records");
        for vm in [&self.web, &self.db] {
            self.site.wait_writes(vm, 1)?;
            self.site.finish(vm)?;
        }
        Ok(())
    }

    pub(super) fn lead(&mut self, node: u32) -> anyhow::Result<()> {
        self.step(&format!("make node{node} the leader"), |it| {
            it.site.lab.set_leader(node, node)?;
            it.site.lab.wait_healthy(node)
        })
    }

    pub(super) fn upgrade(&mut self, node: u32) -> anyhow::Result<()> {
        install::package(self.site, node)?;
        self.replaced = Instant::now();
        Ok(())
    }

    pub(super) fn roll_back(&mut self, node: u32) -> anyhow::Result<()> {
        install::roll_back(self.site, node)?;
        self.replaced = Instant::now();
        Ok(())
    }

    pub(super) fn downgrade(&mut self, node: u32, version: &str) -> anyhow::Result<()> {
        install::downgrade(self.site, node, version)?;
        self.replaced = Instant::now();
        Ok(())
    }

    /// The HA VM would end within this time if the next agent did not extend its deadline.
    pub(super) fn outlive_lease(&self) -> anyhow::Result<()> {
        wait_until(LIMIT, "the lease of the replaced agent has expired", || {
            self.site.wait_writes(&self.web, 10)?;
            Ok(self.replaced.elapsed() > self.site.lease)
        })
    }

    pub(super) fn migrate(&self, vm: &Vm, target: u32) -> anyhow::Result<()> {
        operations::migrate(self.site, vm, target)
    }

    /// Writes on new node1 and reads on old node3, and the reverse.
    pub(super) fn write_configuration(&self, number: u32) -> anyhow::Result<()> {
        let web = format!("vms/{}", self.web.name());
        // A generous downtime also keeps the drain from throttling emulated guests.
        let (downtime, priority) = (format!("\"{number}s\""), format!("priority = {number}"));
        for (writer, reader, path, assignment, expected) in [
            (1, 3, "cluster", format!("migration.downtime={number}s"), downtime),
            (3, 1, web.as_str(), format!("ha.priority={number}"), priority),
        ] {
            self.site.lab.ctl(writer, &["config", "set", path, &assignment])?;
            let document = self.site.lab.ctl(reader, &["config", "get", path])?;
            ensure!(document.contains(&expected), "node{reader} lacks {assignment}:\n{document}");
        }
        Ok(())
    }

    /// Adds a NIC to the HA VM through its owner.
    pub(super) fn plug_nic(&self, owner: u32) -> anyhow::Result<()> {
        self.site.lab.ctl(owner, &["vm", "set", self.web.name(), "nics[+].network=lan"])?;
        wait_until(CHECK_LIMIT, "the guest sees its second NIC", || {
            Ok(self.site.status(&self.web)?.cards.len() == 2)
        })
    }

    /// Adds a disk to the HA VM through its owner.
    pub(super) fn plug_disk(&self, owner: u32) -> anyhow::Result<()> {
        let image = format!("disks[+].image={}/more.raw", self.web.pool.name());
        self.site.lab.ctl(owner, &["vm", "set", self.web.name(), &image, "disks[1].size=1MiB"])?;
        // The probe reads its second disk on request. Its next status has the result.
        let address = self.web.guest.address().replace(':', " ");
        let look = format!("echo look | timeout 5 nc -N {address} || true");
        wait_until(CHECK_LIMIT, "the guest sees its second disk", || {
            self.site.sh(SERVER, &look)?;
            Ok(self.site.status(&self.web)?.second_disk.is_some_and(|disk| disk.bytes == 1 << 20))
        })
    }

    /// Waits until `vm list` marks exactly these VMs as running an old VMM.
    pub(super) fn wait_old_vmm(&self, expected: &[&Vm]) -> anyhow::Result<()> {
        let expected: BTreeSet<String> = expected.iter().map(|vm| vm.name().to_owned()).collect();
        let mut marked: anyhow::Result<BTreeSet<String>> = Ok(BTreeSet::new());
        let waited = wait_until(CHECK_LIMIT, &format!("old_vmm is set for {expected:?}"), || {
            // The request may fail during an election.
            let list = self.site.lab.ctl_json::<ListVmsResponse>(1, &["vm", "list"]);
            marked = list.map(|list| {
                list.vms.into_iter().filter(|vm| vm.old_vmm).map(|vm| vm.name).collect()
            });
            Ok(marked.as_ref().is_ok_and(|marked| *marked == expected))
        });
        waited.with_context(|| format!("old_vmm is set for {marked:?}"))
    }

    /// Waits until the HA VM has arrived on a node.
    pub(super) fn wait_web_on(&self, node: u32) -> anyhow::Result<()> {
        let name = format!("node{node}");
        let waited = self.site.lab.wait_vm(1, self.web.name(), LIMIT, "the VM arrives", |vm| {
            vm.phase == "started" && vm.node == name
        });
        waited.map(drop)
    }

    /// Cuts the power of the HA VM's owner, checks the VM's recovery, and brings the node back.
    pub(super) fn cut_power(&mut self, owner: u32, watcher: u32) -> anyhow::Result<()> {
        let (name, node) = (self.web.name().to_owned(), format!("node{owner}"));
        if self.site.lab.owner(watcher, &name)? != owner {
            self.note_failure(format!("the power cut of {node} is skipped: {name} is not there"));
            return Ok(());
        }
        let synced = self.site.wait_writes(&self.web, 5)?;
        let cut = Instant::now();
        self.site.lab.power_off(owner)?;
        let (shown, seen) =
            self.site.lab.wait_vm(watcher, &name, LIMIT, "the VM runs on another node", |vm| {
                vm.phase == "started" && vm.node != node
            })?;
        let took = seen.duration_since(cut);
        println!("{name} runs on {} after {took:.1?}", shown.node);
        self.site.lab.power_on(owner)?;
        failover::check_recovery(self.site, &mut self.web, &Failure { owner, synced, took })?;
        self.site.wait_ready()?;
        self.boots.insert(owner, self.site.machine_boot(owner)?);
        Ok(())
    }
}
