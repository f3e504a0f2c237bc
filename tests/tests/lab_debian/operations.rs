//! An operator checks nodes, migrates a VM, and reinstalls and removes the package.

use std::time::Instant;

use anyhow::ensure;
use tests::lab::wait_until;

use crate::site::{LIMIT, Pool, Site, Vm, ha, plain};

/// `clusterctl node check` passes on freshly installed nodes, which use the modules that udev loaded.
pub(crate) fn node_check(site: &mut Site) -> anyhow::Result<()> {
    site.provide(Pool::Nfs)?;
    for node in site.lab.numbers() {
        let watchdogs = site.sh(node, "cat /sys/class/watchdog/*/identity")?;
        ensure!(watchdogs.trim() == "i6300ESB timer", "node{node} has the watchdogs {watchdogs}");
        println!("{}", site.lab.ctl(node, &["node", "check"])?);
    }
    Ok(())
}

/// Migrates a VM live and checks that its guest keeps writing.
pub(crate) fn migrate(site: &Site, vm: &Vm, target: u32) -> anyhow::Result<()> {
    site.wait_writes(vm, 1)?;
    let name = format!("node{target}");
    let arguments = ["vm", "migrate", vm.name(), &name, "--downtime", "2s"];
    println!("{}", site.lab.ctl(target, &arguments)?.trim_end());
    ensure!(site.placement(vm)?.0 == name, "{} is not on {name}", vm.name());
    site.wait_writes(vm, 1).map(drop)
}

pub(crate) fn migration(site: &mut Site, pool: Pool) -> anyhow::Result<()> {
    let vm = site.start(pool, ha("web"), 1)?;
    // The way back meets the first node's cached pages and its former lock.
    migrate(site, &vm, 2)?;
    migrate(site, &vm, 1)?;
    site.finish(&vm)
}

/// Reinstallation keeps VMs running. Removal is refused while they run, keeps the data, and stops
/// the watchdog. A new installation rejoins the cluster.
pub(crate) fn package(site: &mut Site) -> anyhow::Result<()> {
    const NODE: u32 = 3;
    const APT: &str = "cd /shared && DEBIAN_FRONTEND=noninteractive apt-get -y";
    let vms = [
        site.start(Pool::SharedDir, ha("web"), NODE)?,
        site.start(Pool::SharedDir, plain("db"), NODE)?,
    ];
    site.lab.roles(vms[0].name(), false)?;
    let machine = site.machine_boot(NODE)?;
    let (agent, processes) = (site.lab.agent_pid(NODE)?, site.lab.vm_pids(NODE)?);

    site.sh(NODE, &format!("{APT} install --reinstall ./holdfast_*.deb"))?;
    ensure!(site.lab.agent_pid(NODE)? != agent, "the reinstallation did not restart the agent");
    let reinstalled = Instant::now();
    let refusal = site.sh(NODE, &format!("! ({APT} remove holdfast) 2>&1"))?;
    ensure!(refusal.contains("VMs are running on this node"), "{refusal}");
    // The HA VM has outlived the old agent's lease only once that much time has passed.
    wait_until(LIMIT, "the old agent's lease has expired", || {
        site.wait_writes(&vms[0], 10)?;
        Ok(reinstalled.elapsed() > site.lease)
    })?;
    ensure!(site.lab.vm_pids(NODE)? == processes, "the VM processes changed");
    vms.iter().try_for_each(|vm| site.finish(vm))?;

    wait_until(LIMIT, "the VM processes exit", || Ok(site.lab.vm_pids(NODE)?.is_empty()))?;
    site.sh(NODE, &format!("{APT} remove holdfast"))?;
    site.sh(NODE, "! pidof node-agent && test ! -e /usr/bin/node-agent")?;
    site.sh(NODE, "test -s /etc/holdfast/node-agent.toml && ls /var/lib/holdfast/*")?;
    let watchdog = site.sh(NODE, "cat /sys/class/watchdog/watchdog0/state")?;
    ensure!(watchdog.trim() == "inactive", "after the removal, the watchdog is {watchdog}");

    site.sh(NODE, &format!("{APT} install ./holdfast_*.deb"))?;
    site.sh(NODE, "systemctl is-enabled holdfast-node-agent && sync")?;
    site.lab.wait_healthy(NODE)?;
    ensure!(site.machine_boot(NODE)? == machine, "node{NODE} was reset");
    Ok(())
}
