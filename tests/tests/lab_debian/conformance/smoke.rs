//! The default set's test of a shared LUN and of Ceph. It borrows a running VM, so that nothing has to boot.

use super::backends::{ceph_flags, start_ceph, stop_ceph, store_secret, target};
use super::{suite, whole_disk};
use crate::site::{Pool, Site, Vm};

/// The VM must run on node 1. The VM and the cluster's pools end as they began.
pub(crate) fn run(site: &Site, vm: &Vm) -> anyhow::Result<()> {
    // An emulated guest would take CPU time from LVM and from Ceph.
    let pause = || site.lab.ctl(1, &["vm", "pause", vm.name()]);
    pause()?;
    use_pool(site, vm, "san", &target(site, "san", false)?)?;
    pause()?;
    whole_disk::run(site)?;
    store_secret(site, &start_ceph(site)?)?;
    use_pool(site, vm, "ceph", &ceph_flags())?;
    stop_ceph(site)
}

/// The paused guest resumes, and reads and writes a disk that was imported into a new pool.
fn use_pool(site: &Site, vm: &Vm, name: &'static str, flags: &str) -> anyhow::Result<()> {
    site.ctl(1, &format!("storage create {name} {flags}"))?;
    let vm = Vm { guest: vm.guest.clone(), pool: Pool::Block(name), boot_id: vm.boot_id.clone() };
    let content = suite::add_second_disk(site, &vm)?;
    site.lab.ctl(1, &["vm", "resume", vm.name()])?;
    suite::wait_second_disk(site, &vm, Some(&content))?;
    suite::unplug(site, &vm)?;
    site.ctl(1, &format!("storage delete {name}")).map(drop)
}
