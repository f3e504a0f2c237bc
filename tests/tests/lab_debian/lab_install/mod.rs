//! Setting up hosts, on whole Debian nodes.

use std::process::Command;

use anyhow::{Context, ensure};
use tests::lab::debian::Release;
use tests::lab::{LEASE_MS, Options, assets};

use crate::site::{self, Pool, Site};

const NODE: u32 = 1;

#[test]
fn host_network_on_debian_12() -> anyhow::Result<()> {
    host_network(Release::Bookworm)
}

#[test]
fn host_network_on_debian_13() -> anyhow::Result<()> {
    host_network(Release::Trixie)
}

/// Plays the steps of `host_network.sh` on a node that runs an HA VM.
fn host_network(release: Release) -> anyhow::Result<()> {
    if release < Release::oldest_usable() {
        tests::skip::this_test(&format!("programs built here do not run on Debian {release}"));
        return Ok(());
    }
    let options = Options { lease_ms: 3 * LEASE_MS, ..Options::crowded(1) };
    let mut site = Site::boot_machines(release, &options)?;
    let script = assets::repository().join("tests/tests/lab_debian/lab_install/host_network.sh");
    let mut prepare = Command::new("bash");
    prepare.arg(script).arg("prepare").arg(release.to_string()).arg(site.lab.shared());
    let prepared = prepare.output().context("cannot run host_network.sh")?;
    ensure!(prepared.status.success(), "{}", String::from_utf8_lossy(&prepared.stderr));
    site.form_cluster()?;
    let vm = site.start(Pool::Nfs, site::ha("web"), NODE)?;
    for step in String::from_utf8(prepared.stdout)?.split_whitespace() {
        site.say(step);
        match step {
            "guest-writes" => site.wait_writes(&vm, 1).map(drop)?,
            "power-cut" => {
                site.lab.power_off(NODE)?;
                site.lab.power_on(NODE)?;
                site.wait_booted(NODE)?;
                site.lab.wait_agent(NODE)?;
            }
            _ => {
                drop(site.sh(NODE, &format!("bash /shared/host_network.sh {step} {}", vm.name()))?)
            }
        }
    }
    site.lab.down()
}
