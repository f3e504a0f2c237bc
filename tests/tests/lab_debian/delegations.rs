//! Delegations that would hold up a failover for the NFS server's lease. Needs a server that grants
//! write delegations, as Linux 6.12 does.

use std::time::Duration;

use anyhow::ensure;
use tests::lab::debian::SERVER;
use tests::lab::wait_until;

use crate::site::{LIMIT, Pool, Site, ha, plain};

/// Three rounds of recalls. A client returns an unused delegation by itself after a minute or more.
const RECALL_LIMIT: Duration = Duration::from_secs(30);

/// The server's delegations on files whose names contain `name`.
fn held(site: &Site, name: &str) -> anyhow::Result<Vec<String>> {
    let states = site.sh(SERVER, "cat /proc/fs/nfsd/clients/*/states")?;
    let is_held = |line: &&str| line.contains("type: deleg") && line.contains(name);
    Ok(states.lines().filter(is_held).map(str::to_owned).collect())
}

/// A first boot leaves no delegation, and one that another program takes on the disk's record is recalled.
pub(crate) fn declined_and_recalled(site: &mut Site) -> anyhow::Result<()> {
    // Nothing recalls the delegations of a VM without HA.
    let vm = site.start(Pool::Nfs, plain("new"), 1)?;
    for name in [vm.name(), ".holdfast-pool"] {
        let found = held(site, name)?;
        ensure!(found.is_empty(), "a node holds delegations: {found:#?}");
    }
    site.finish(&vm)?;

    let vm = site.start(Pool::Nfs, ha("web"), 1)?;
    let record = format!("/mnt/holdfast/{}.json", vm.disk().replace('/', "/."));
    wait_until(LIMIT, "a plain open of the record gets a delegation", || {
        site.sh(1, &format!("test -f {record} && : 3<>{record}"))?;
        Ok(!held(site, vm.name())?.is_empty())
    })?;
    wait_until(RECALL_LIMIT, "the delegation is recalled", || {
        Ok(held(site, vm.name())?.is_empty())
    })?;
    site.finish(&vm)
}
