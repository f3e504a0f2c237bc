//! The files that people bring from VMware and Proxmox, made with `qemu-img` and `tar` from a raw disk.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};

/// `openssl passwd -6 -salt holdfast lab`
pub(super) const PASSWORD_HASH: &str = "$6$holdfast$2r35F9/AyoKz5UeaUVOKgQwdpZYPqJM640HPXh22CAXwbSFSpk8YmBXgcHiye6GIhNjfAIxaP5CrnM6jx996R0";

/// A VM on another platform.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) scenario: &'static str,
    /// The VM's name, and the guest's host name.
    pub(super) name: &'static str,
    /// The node that imports it.
    pub(super) node: u32,
    pub(super) mac: &'static str,
    pub(super) vlan: u16,
    /// A VLAN that the guest may tag itself.
    pub(super) trunk: Option<u16>,
    /// Who gets the password.
    pub(super) user: &'static str,
    /// The file to import, and options for that.
    pub(super) file: &'static str,
    pub(super) options: &'static [&'static str],
    /// Writes the files into a directory, from a raw disk.
    pub(super) write: fn(&Source, &Path, &Path) -> anyhow::Result<()>,
}

pub(super) const SOURCES: [Source; 2] = [
    // An OVF has no VLAN tags: the network `dmz` has this one.
    Source {
        scenario: "import-ova",
        name: "appliance",
        node: 1,
        mac: "00:50:56:17:77:20",
        vlan: 20,
        trunk: None,
        user: "debian",
        file: "appliance.ova",
        options: &["--drop", "machine"],
        write: write_ova,
    },
    Source {
        scenario: "import-proxmox",
        name: "shop",
        node: 2,
        mac: "bc:24:11:17:77:10",
        vlan: 10,
        trunk: Some(31),
        user: "ann",
        file: "4711.conf",
        options: &["--network", "vmbr0=lan", "--drop", "machine"],
        write: write_proxmox,
    },
];

/// A guest's address on a VLAN.
pub(super) fn address(vlan: u16) -> String {
    format!("10.77.{vlan}.100")
}

fn write_ova(source: &Source, directory: &Path, disk: &Path) -> anyhow::Result<()> {
    let (mac, address) = (source.mac, address(source.vlan));
    let nic = format!("{{match: {{macaddress: '{mac}'}}, addresses: [{address}/24]}}");
    fs::write(directory.join("network"), format!("{{version: 2, ethernets: {{lan: {nic}}}}}"))?;
    let network = shell(directory, disk, "base64 -w 0 network")?;
    let convert = "qemu-img convert -f raw -O vmdk -o subformat=streamOptimized \"$1\" disk1.vmdk";
    shell(directory, disk, convert)?;
    let descriptor = include_str!("appliance.ovf")
        .replace("@FILE_BYTES@", &fs::metadata(directory.join("disk1.vmdk"))?.len().to_string())
        .replace("@DISK_BYTES@", &fs::metadata(disk)?.len().to_string())
        .replace("@MAC@", mac)
        .replace("@PASSWORD@", PASSWORD_HASH)
        .replace("@NETWORK@", &network);
    fs::write(directory.join("appliance.ovf"), descriptor)?;
    let pack = "sha256sum --tag appliance.ovf disk1.vmdk | sed 's/ (/(/; s/ =/=/' >appliance.mf
        tar --format=ustar --remove-files -cf appliance.ova appliance.ovf appliance.mf disk1.vmdk";
    shell(directory, disk, pack).map(drop)
}

fn write_proxmox(source: &Source, directory: &Path, disk: &Path) -> anyhow::Result<()> {
    // Compressed, because an emulated node receives and hashes slowly.
    shell(directory, disk, "qemu-img convert -c -f raw -O qcow2 \"$1\" vm-4711-disk-0.qcow2")?;
    let Source { name, mac, vlan, user, .. } = source;
    let (address, disk_mib) = (address(*vlan), fs::metadata(disk)?.len() >> 20);
    let configuration = format!(
        "agent: 1
boot: order=scsi0;net0
cipassword: {PASSWORD_HASH}
ciuser: {user}
cores: 1
ide2: local:4711/vm-4711-cloudinit.qcow2,media=cdrom
ipconfig0: ip={address}/24,gw=10.77.{vlan}.254
memory: 384
name: {name}
net0: virtio={mac},bridge=vmbr0,tag={vlan},trunks=30-32
ostype: l26
scsi0: local:4711/vm-4711-disk-0.qcow2,discard=on,size={disk_mib}M
scsihw: virtio-scsi-single
serial0: socket
sockets: 1
"
    );
    Ok(fs::write(directory.join(source.file), configuration)?)
}

/// Runs a script in `directory` on this machine, with `disk` as `$1`. Returns its output.
fn shell(directory: &Path, disk: &Path, script: &str) -> anyhow::Result<String> {
    let mut command = Command::new("sh");
    command.args(["-ec", script, "sh"]).arg(disk).current_dir(directory);
    let output = command.output().context("cannot run sh")?;
    ensure!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}
