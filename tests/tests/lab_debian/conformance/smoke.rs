//! The default set's test of a shared LUN and of Ceph. It borrows a running VM, so that nothing has to boot.

use super::backends::{ceph_flags, start_ceph, stop_ceph, store_secret, target};
use super::{suite, whole_disk};
use crate::site::{Pool, Site, Vm};

/// The VM must run on node 1. The VM and the cluster's pools end as they began.
pub(crate) fn run(site: &Site, vm: &Vm) -> anyhow::Result<()> {
    use_pool(site, vm, "san", &target(site, "san", false)?, || Ok(()))?;
    // An emulated guest would take CPU time from LVM and from Ceph.
    site.lab.ctl(1, &["vm", "pause", vm.name()])?;
    whole_disk::run(site)?;
    store_secret(site, &start_ceph(site)?)?;
    let resume = || site.lab.ctl(1, &["vm", "resume", vm.name()]).map(drop);
    use_pool(site, vm, "ceph", &ceph_flags(), resume)?;
    stop_ceph(site)
}

/// The guest reads and writes a disk that was imported into a new pool.
fn use_pool(
    site: &Site,
    vm: &Vm,
    name: &'static str,
    flags: &str,
    once_added: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    site.ctl(1, &format!("storage create {name} {flags}"))?;
    let vm = Vm { guest: vm.guest.clone(), pool: Pool::Block(name), boot_id: vm.boot_id.clone() };
    let content = suite::add_second_disk(site, &vm)?;
    once_added()?;
    suite::wait_second_disk(site, &vm, Some(&content))?;
    suite::unplug(site, &vm)?;
    site.ctl(1, &format!("storage delete {name}")).map(drop)
}
