//! Whole Debian machines: nodes installed from the holdfast package, and a kernel NFS server.
//!
//! The scripts in `deploy/debian/` build the images. This module gives each machine its identity.
//! The server is machine [`SERVER`]: commands, power and network faults work on it as on a node,
//! but [`Lab::numbers`] does not list it.

use std::ffi::OsStr;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};

use super::assets::{self, BootFiles};
use super::{LEASE_MS, Lab, RAFT_HEARTBEAT_MS, qemu, up, wait_until};

/// The NFS server's machine number. Nodes are 1 to 9.
pub const SERVER: u32 = 10;
/// The directory that the server exports to all nodes.
pub const EXPORT: &str = "/srv/nfs";
/// Time limit for a boot while other emulated machines compete for the CPUs.
pub const BOOT: Duration = Duration::from_secs(300);

/// A Debian release.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum,
)]
pub enum Release {
    /// Debian 12, with Linux 6.1.
    #[serde(rename = "12")]
    #[value(name = "12")]
    Bookworm,
    /// Debian 13, with Linux 6.12.
    #[serde(rename = "13")]
    #[value(name = "13")]
    Trixie,
}

impl Release {
    /// The oldest release that runs programs built on this host.
    #[must_use]
    pub fn oldest_usable() -> Self {
        let host = std::fs::read_to_string("/etc/debian_version").unwrap_or_default();
        if host.starts_with("12.") { Self::Bookworm } else { Self::Trixie }
    }
}

impl fmt::Display for Release {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(match self {
            Self::Bookworm => "12",
            Self::Trixie => "13",
        })
    }
}

/// The machines of a Debian lab.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Debian {
    /// The nodes' release.
    pub nodes: Release,
    /// The NFS server's release.
    pub server: Release,
    /// Nodes whose CPUID shows a hypervisor. The others appear to be physical machines.
    pub virtual_nodes: Vec<u32>,
    /// Whether the nodes have ZFS. The first such lab compiles it.
    #[serde(default)]
    pub zfs: bool,
}

impl Debian {
    /// Physical nodes and a server of one release.
    #[must_use]
    pub fn new(release: Release) -> Self {
        Self { nodes: release, server: release, virtual_nodes: Vec::new(), zfs: false }
    }
}

/// A machine's host name.
#[must_use]
pub fn host_name(number: u32) -> String {
    if number == SERVER { "nfs".to_owned() } else { format!("node{number}") }
}

/// The kernel and initramfs that `deploy/debian/machine` made for a machine.
pub(super) fn boot_files(lab: &Path, number: u32) -> BootFiles {
    let own = lab.join(number.to_string());
    BootFiles { kernel: own.join("kernel"), initrd: own.join("initrd") }
}

impl Lab {
    /// Builds the images if the cache lacks them, and creates each machine's disk.
    pub(super) fn create_debian_machines(&self, debian: &Debian) -> anyhow::Result<()> {
        let oldest = Release::oldest_usable();
        ensure!(
            debian.nodes.min(debian.server) >= oldest,
            "programs built on this host need Debian {oldest} or newer: use `--debian {oldest}`"
        );
        let agent = assets::program("node-agent")?;
        let programs = agent.parent().context("node-agent has no directory")?;
        let variant = format!("{}{}", debian.nodes, if debian.zfs { "-zfs" } else { "" });
        let nodes = self.image("nodes", &variant, self.state.agent.then_some(programs))?;
        let server = self.image("server", &debian.server.to_string(), None)?;
        for entry in std::fs::read_dir(&nodes)? {
            let entry = entry?;
            if entry.path().extension() == Some(OsStr::new("deb")) {
                std::fs::hard_link(entry.path(), self.shared().join(entry.file_name()))?;
            }
        }
        assets::collect_programs(&self.folder.join("programs"), &["lab-node"])?;
        for number in self.machines() {
            let own = self.folder.join(number.to_string());
            self.write_machine_files(number, &own.join("files/machine"))?;
            let image = if number == SERVER { &server } else { &nodes };
            let mut arguments = vec![image.as_os_str(), own.as_os_str()];
            if self.state.has_volatile_disk(number) {
                arguments.push(OsStr::new("raw"));
            }
            assets::run_script("deploy/debian/machine", &arguments)?;
        }
        Ok(())
    }

    fn image(&self, name: &str, variant: &str, programs: Option<&Path>) -> anyhow::Result<PathBuf> {
        let out = self.folder.join("images").join(name);
        let mut arguments = vec![OsStr::new(variant), out.as_os_str()];
        arguments.extend(programs.map(Path::as_os_str));
        assets::run_script("deploy/debian/image", &arguments)?;
        Ok(out)
    }

    fn write_machine_files(&self, number: u32, root: &Path) -> anyhow::Result<()> {
        let write = |path: &str, content: &str| {
            let path = root.join(path);
            std::fs::create_dir_all(path.parent().unwrap_or(root))?;
            std::fs::write(path, content)
        };
        let hosts = self.machines().into_iter();
        let hosts = hosts.map(|other| format!("{} {}\n", qemu::address(other), host_name(other)));
        write("etc/hosts", &format!("127.0.0.1 localhost\n{}", hosts.collect::<String>()))?;
        write("etc/hostname", &format!("{}\n", host_name(number)))?;
        write("etc/machine-id", &format!("{}\n", up::token()?))?;
        // The image has the name that open-iscsi generated when it was installed.
        let initiator = format!("InitiatorName=iqn.2026-01.test.holdfast:{}\n", host_name(number));
        write("etc/iscsi/initiatorname.iscsi", &initiator)?;
        write("etc/lab/token", &self.state.token)?;
        write("etc/lab/network", &network(number))?;
        std::fs::create_dir_all(root.join("usr/local/bin"))?;
        let lab_node = self.folder.join("programs/bin/lab-node");
        std::fs::copy(lab_node, root.join("usr/local/bin/lab-node"))?;
        if number == SERVER {
            let clients = "10.77.0.0/24(rw,no_root_squash,no_subtree_check)";
            write("etc/exports", &format!("{EXPORT} {clients}\n"))?;
            std::fs::create_dir_all(root.join(EXPORT.trim_start_matches('/')))?;
            let wants = root.join("etc/systemd/system/multi-user.target.wants");
            std::fs::create_dir_all(&wants)?;
            let unit = "/usr/lib/systemd/system/nfs-server.service";
            std::os::unix::fs::symlink(unit, wants.join("nfs-server.service"))?;
        } else if (self.state.lease_ms, self.state.raft_heartbeat_ms)
            != (LEASE_MS, RAFT_HEARTBEAT_MS)
        {
            // With default timing, a node keeps the configuration file of the package.
            write("etc/holdfast/node-agent.toml", &up::timing_config(&self.state))?;
        }
        Ok(())
    }

    /// The numbers of all machines: the NFS server, if there is one, and the nodes.
    #[must_use]
    pub fn machines(&self) -> Vec<u32> {
        self.state.server.iter().map(|server| server.number).chain(self.numbers()).collect()
    }

    /// Waits until systemd and udev have finished booting a Debian machine, even if some units failed.
    ///
    /// # Errors
    /// If that takes longer than [`BOOT`].
    pub fn wait_booted(&self, number: u32) -> anyhow::Result<()> {
        self.wait_up(number, BOOT)?;
        wait_until(BOOT, &format!("{} has booted", host_name(number)), || {
            let ask = "udevadm settle; systemctl is-system-running --wait";
            let state = self.run(number, &["sh", "-c", ask], b"", BOOT);
            Ok(state.is_ok_and(|state| matches!(state.stdout.trim(), "running" | "degraded")))
        })
    }

    /// Shows or hides the hypervisor in a Debian node's CPUID, from its next power-on.
    ///
    /// # Errors
    /// If this is not a Debian lab.
    pub fn set_virtual(&mut self, number: u32, is_virtual: bool) -> anyhow::Result<()> {
        let debian = self.state.debian.as_mut().context("this lab has no Debian nodes")?;
        debian.virtual_nodes.retain(|node| *node != number);
        debian.virtual_nodes.extend(is_virtual.then_some(number));
        self.state.save(&self.folder)
    }
}

/// Input for `ip -batch`. No machine has the gateway's address: the default route only tells the
/// agent which address to advertise.
fn network(number: u32) -> String {
    let (address, mtu) = (qemu::address(number), qemu::MTU);
    let (bridge, device) = if number == SERVER {
        (String::new(), "eth0")
    } else {
        let mac = qemu::lan_mac(number);
        let bridge = format!(
            "link add name hfbr0 address {mac} type bridge forward_delay 0\n\
             link set eth0 master hfbr0\nlink set hfbr0 mtu {mtu} up\n"
        );
        (bridge, "hfbr0")
    };
    format!(
        "{bridge}link set eth0 up\naddress add {address}/24 dev {device}\n\
         route add default via 10.77.0.254\n"
    )
}
