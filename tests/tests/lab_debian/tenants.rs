//! A Linux guest behind NAT and the pool's NFS export, which trusts the address of the guest's node.

use std::process::Command;

use anyhow::{Context, ensure};
use tests::lab::debian::SERVER;
use tests::lab::{assets, qemu, wait_until};

use crate::site::{LIMIT, Pool, Site};

const NODE: u32 = 1;
const GUEST: &str = "10.10.0.50";
/// An export for guests. It accepts unprivileged source ports.
const PUBLIC: &str = "/mnt/public";

pub(crate) fn nat_and_nfs(site: &mut Site) -> anyhow::Result<()> {
    let (server, pool) = (qemu::address(SERVER), Pool::Nfs.export());
    let export = format!(
        "mkdir {PUBLIC} && mount -t tmpfs public {PUBLIC} && touch {PUBLIC}/welcome \
         && exportfs -o ro,insecure,fsid=7 10.77.0.0/24:{PUBLIC}"
    );
    site.sh(SERVER, &export)?;
    site.provide(Pool::Nfs)?;
    let site = &*site;
    start_guest(site)?;
    let expect = |export: &str, wanted: &str| -> anyhow::Result<()> {
        let got = in_guest(site, &format!("list-export {server} {export}"))?;
        site.say(&format!("  the guest mounts {export}: {got:?}"));
        ensure!(got.contains(wanted), "{export}: expected `{wanted}`, but got `{got}`");
        Ok(())
    };

    in_guest(site, &format!("ip route add default via 10.10.0.1; ping -c 1 -W 30 {server}"))?;
    expect(&pool, "no answer")?;

    site.ctl(NODE, "network set nat --reach-storage")?;
    wait_until(LIMIT, "the gateway has opened the storage ports", || {
        Ok(!site.sh(NODE, "nft list table inet holdfast_gateway")?.contains("20048"))
    })?;
    expect(PUBLIC, "welcome")?;
    expect(&pool, "refused")?;

    // The control: from the nodes' own network, the same command gets the pool's files.
    in_guest(site, "ip link set eth1 up; ip address add 10.77.0.150/24 dev eth1")?;
    expect(&pool, "vmlinuz")
}

/// Starts a guest whose first NIC is behind NAT. Its second NIC, on the lab's switch, stays down.
fn start_guest(site: &Site) -> anyhow::Result<()> {
    let status = Command::new(assets::repository().join("deploy/guest/nfs"))
        .args(["nfs.cpio", "guest.cpio"].map(|file| site.lab.shared().join(file)))
        .status()?;
    ensure!(status.success(), "deploy/guest/nfs failed ({status})");
    site.sh(SERVER, &format!("cp /shared/nfs.cpio {}", Pool::Nfs.export()))?;
    site.ctl(NODE, "network create nat --subnet 10.10.0.0/24")?;
    // An emulated node takes a while to load the kernel modules.
    wait_until(LIMIT, "the gateway is ready", || {
        Ok(site.sh(NODE, "nft list tables")?.contains("holdfast_connections"))
    })?;
    let pool = Pool::Nfs.name();
    let document = format!(
        "name = 'tenant'\nmemory = '192MiB'\n\
         nics = [{{ network = 'nat', ip = '{GUEST}' }}, {{ network = 'lan' }}]\n\
         [boot]\nkernel = '{pool}/vmlinuz'\ninitrd = '{pool}/nfs.cpio'\n\
         cmdline = 'console=ttyS0 quiet panic=-1 guest.address={GUEST}/24'\n"
    );
    site.lab.create_vm(NODE, "tenant", &document, Some(NODE))?;
    wait_until(LIMIT, "the guest answers", || Ok(in_guest(site, "true").is_ok()))
}

fn in_guest(site: &Site, line: &str) -> anyhow::Result<String> {
    run_in(site, NODE, GUEST, line)
}

/// The output of a command in a guest of that node. See `deploy/guest/shell`.
pub(crate) fn run_in(site: &Site, node: u32, address: &str, line: &str) -> anyhow::Result<String> {
    let output = site.sh(node, &format!("echo '{line}' | nc -N {address} 7000"))?;
    let printed = output.trim_end().strip_suffix("exit 0");
    Ok(printed.with_context(|| format!("`{line}` in the guest: {output}"))?.trim().to_owned())
}
