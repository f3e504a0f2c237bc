//! The features of release 0.2.0 that a cluster uses beside its two writing VMs, and their checks.
//!
//! The VMs here are idle, because the emulated nodes have no CPU time for more busy guests.

use std::ffi::OsStr;

use anyhow::{anyhow, ensure};
use proto::VmSpec;
use tests::lab::debian::{EXPORT, SERVER};
use tests::lab::{qemu, wait_until};

use super::{install, slow_ctl};
use crate::conformance::backends::{ceph_flags, start_ceph, store_secret, target};
use crate::site::{LIMIT, Pool, Site};
use crate::tenants::run_in;

/// The node on which `pc` and `san` start.
pub(super) const HOME: u32 = 2;
pub(super) const VMS: [&str; 4] = ["left", "right", "pc", "san"];
/// The Linux guests on the overlay: name, node and address.
const TENANTS: [(&str, u32, &str); 2] = [("left", HOME, "10.10.0.50"), ("right", 3, "10.10.0.51")];
const BOOT_ID: &str = "cat /proc/sys/kernel/random/boot_id";
const PASSWORD: &str = "upgrade-test-password";

const PC: &str = "name = 'pc'
machine = 'q35'
memory = '64MiB'
tpm = true
boot.firmware = 'nfs4/idle.bin'
cloud_init.user_data = '#cloud-config'
nics = [{ network = 'lab', model = 'e1000' }]
disks = [
    { image = 'nfs4/pc.raw', bus = 'sata' },
    { image = 'nfs4/pc.qcow2', size = '2MiB', format = 'qcow2', bus = 'scsi' },
]
";
const SAN: &str = "name = 'san'
memory = '64MiB'
memory_max = '256MiB'
boot.firmware = 'nfs4/idle.bin'
nics = [{ network = 'lan' }]
disks = [{ image = 'lun/san.raw', size = '4MiB' }, { image = 'ceph/san.raw', size = '4MiB' }]
";
const WEBHOOK: &str = "from http.server import BaseHTTPRequestHandler, HTTPServer
class Hook(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers['Content-Length']))
        self.send_response(204)
        self.end_headers()
HTTPServer(('', 8080), Hook).serve_forever()
";

#[derive(Debug)]
pub(super) struct Features {
    /// Of a user who has one grant, on the guests of the overlay.
    token: String,
    /// The boot IDs of [`TENANTS`].
    boots: Vec<String>,
}

impl Features {
    pub(super) fn set_up(site: &mut Site) -> anyhow::Result<Self> {
        site.provide(Pool::Nfs)?;
        let site = &*site;
        let (shared, server) = (site.lab.shared(), qemu::address(SERVER));
        let initrds = ["shell.cpio", "guest.cpio"].map(|file| shared.join(file));
        install::script("deploy/guest/shell", &[OsStr::new(&initrds[0]), OsStr::new(&initrds[1])])?;
        std::fs::write(shared.join("idle.bin"), tests::guest::idle_firmware())?;
        std::fs::write(shared.join("hook.py"), WEBHOOK)?;
        std::fs::write(shared.join("password"), PASSWORD)?;
        let serve = format!(
            "cd /shared && head -c 2M /dev/urandom >pc.raw && cp shell.cpio idle.bin pc.raw {} \
             && systemd-run python3 /shared/hook.py",
            Pool::Nfs.export()
        );
        site.sh(SERVER, &serve)?;
        slow_ctl(site, 1, &format!("storage create lun {}", target(site, "lun", false)?))?;
        store_secret(site, &start_ceph(site)?)?;
        slow_ctl(site, 1, &format!("storage create ceph {}", ceph_flags()))?;

        let boots = start_tenants(site)?;
        site.create_slow_vm(HOME, "pc", PC)?;
        site.create_slow_vm(HOME, "san", SAN)?;
        let hook = format!("notifications.webhooks.hook.url=http://{server}:8080/");
        site.ctl(1, &format!("config set cluster migration.downtime=2s {hook}"))?;
        for line in [
            "vm clone pc base",
            "vm template base",
            "backup repo create nas --url /shared/restic --password-file /shared/password",
            "backup job create nightly --repo nas --schedule monthly --vm pc --cluster-config",
            "backup create pc --repo nas",
            "user create eve --grant operator:tag=tenant --quota-cpus 8 --password-file /shared/password",
        ] {
            slow_ctl(site, HOME, line)?;
        }
        site.sh(1, "clusterctl web ca >/shared/ca.pem")?;
        Ok(Self { token: site.ctl(1, "user token create eve scripts")?, boots })
    }

    /// Checks what every node must serve at every moment of the upgrade.
    pub(super) fn check(&self, site: &Site) -> anyhow::Result<()> {
        for (from, to) in [(0, 1), (1, 0)] {
            let ((name, node, own), (peer, _, address)) = (TENANTS[from], TENANTS[to]);
            let got =
                run_in(site, node, own, &format!("echo {BOOT_ID} | nc -w 30 {address} 7000"))?;
            ensure!(got.contains(&self.boots[to]), "{name} got `{got}` from {peer}");
            ensure!(!can_ping(site, from, to)?, "the firewall lets {name} ping {peer}");
        }
        for node in site.lab.numbers() {
            let got = site.sh(SERVER, &format!("echo {BOOT_ID} | nc -N -w 30 node{node} 2222"))?;
            ensure!(got.contains(&self.boots[0]), "the port forward of node{node} gives `{got}`");
            self.check_https(site, node)?;
            site.ctl(node, "notification test hook")?;
        }
        for vm in VMS {
            let shown = site.lab.vm(1, vm)?;
            ensure!(shown.phase == "started", "{vm} is {}: {}", shown.phase, shown.message);
        }
        Ok(())
    }

    fn check_https(&self, site: &Site, node: u32) -> anyhow::Result<()> {
        let curl = |options: &str, path: &str| {
            let line = format!(
                "curl -fsS --retry 10 --retry-connrefused --cacert /shared/ca.pem {options} \
                 https://node{node}:8006{path}"
            );
            site.sh(SERVER, &line)
        };
        for path in ["/api/v1/vms", "/metrics"] {
            let got = curl(&format!("-H 'Authorization: Bearer {}'", self.token), path)?;
            let has_only_granted = got.contains("\"left\"") && !got.contains("\"pc\"");
            ensure!(has_only_granted, "{path} on node{node} gives {got}");
        }
        let login = format!("-d username=eve@pve -d password={PASSWORD}");
        let got = curl(&login, "/api2/json/access/ticket")?;
        ensure!(got.contains("\"ticket\""), "the login on node{node} gives {got}");
        curl("-o /dev/null", "/").map(drop)
    }
}

/// Migrates `pc` and `san`.
pub(super) fn migrate(site: &Site, node: u32) -> anyhow::Result<()> {
    for vm in ["pc", "san"] {
        slow_ctl(site, node, &format!("vm migrate {vm} node{node}"))?;
        ensure!(site.lab.owner(node, vm)? == node, "{vm} is not on node{node}");
    }
    Ok(())
}

/// Restores the newest backup of `pc` on [`HOME`], and runs the job that makes the next one.
pub(super) fn restore_and_back_up(site: &Site) -> anyhow::Result<()> {
    slow_ctl(site, HOME, &format!("backup restore pc --repo nas --as copy --node node{HOME}"))?;
    check_copy(site)?;
    slow_ctl(site, HOME, "backup job run nightly")
}

pub(super) fn clone_template(site: &Site) -> anyhow::Result<()> {
    site.ctl(HOME, "vm clone base copy")?;
    check_copy(site)
}

/// Checks that the VM `copy` has the data of `pc`, and deletes it.
fn check_copy(site: &Site) -> anyhow::Result<()> {
    let document = site.ctl(HOME, "config get vms/copy")?;
    let spec = VmSpec::parse(&document).map_err(|error| anyhow!("{error:?}"))?;
    let image = &spec.get().disks[0].image;
    ensure!(image != "nfs4/pc.raw", "the copy has the original's disk");
    site.sh(SERVER, &format!("cmp /shared/pc.raw {EXPORT}/{image}"))?;
    site.ctl(HOME, "vm delete copy --with-disks --yes").map(drop)
}

/// Starts the guests of an encrypted overlay with a rule and a port forward. Returns their boot IDs.
fn start_tenants(site: &Site) -> anyhow::Result<Vec<String>> {
    site.ctl(1, "network create lab --subnet 10.10.0.0/24 --encrypt")?;
    let mut boots = Vec::new();
    for (name, node, address) in TENANTS {
        wait_until(LIMIT, "the gateway is ready", || {
            Ok(site.sh(node, "nft list tables")?.contains("holdfast_gateway"))
        })?;
        let document = format!(
            "name = '{name}'\nmemory = '128MiB'\ntags = ['tenant']\n\
             nics = [{{ network = 'lab', ip = '{address}' }}]\n\
             [boot]\nkernel = 'nfs4/vmlinuz'\ninitrd = 'nfs4/shell.cpio'\n\
             cmdline = 'console=ttyS0 quiet panic=-1 guest.address={address}/24'\n"
        );
        site.lab.create_vm(node, name, &document, Some(node))?;
        wait_until(LIMIT, "the guest answers", || Ok(run_in(site, node, address, "true").is_ok()))?;
        run_in(site, node, address, "ip route add default via 10.10.0.1")?;
        boots.push(run_in(site, node, address, BOOT_ID)?);
    }
    site.ctl(1, "network forward add lab 2222 left:7000")?;
    wait_until(LIMIT, "the guests reach each other", || can_ping(site, 0, 1))?;
    site.ctl(1, "firewall add --tag tenant in drop --protocol icmp")?;
    wait_until(LIMIT, "the rule is applied", || {
        Ok(!can_ping(site, 0, 1)? && !can_ping(site, 1, 0)?)
    })?;
    Ok(boots)
}

fn can_ping(site: &Site, from: usize, to: usize) -> anyhow::Result<bool> {
    let ((_, node, own), (_, _, peer)) = (TENANTS[from], TENANTS[to]);
    Ok(run_in(site, node, own, &format!("ping -c 1 -W 5 {peer} || true"))?.contains("bytes from"))
}
