//! A whole distribution, as people bring it: an image that knows nothing of its VM.

use std::time::Duration;

use anyhow::{Context, ensure};
use tests::lab::assets::cloud_image;
use tests::lab::wait_until;

use super::{BOOT, OneNode};

const ADDRESS: &str = "10.77.0.100";
/// Seconds on hardware, minutes on an emulated node.
const PATIENCE: Duration = Duration::from_secs(1200);

/// Its boot loader, initramfs and systemd find their devices, and cloud-init its disk: the guest takes name, key and address
/// from there, and runs what it is told to. In the end it powers off when the button is pressed.
pub(super) fn a_debian_with_cloud_init(stage: &mut OneNode) -> anyhow::Result<()> {
    const KEY: &str =
        "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f ann";
    let OneNode { lab } = stage;
    let image = lab.shared().join("import/cloud.img");
    cloud_image(&image)?;
    lab.put(&image, "cloud.img")?;
    let document = format!(
        r##"name = "cloud"
memory = "512MiB"
[[disks]]
image = "shared/cloud.img"
[[nics]]
network = "lan"
[cloud_init]
ssh_keys = ["{KEY}"]
network = "{{version: 2, ethernets: {{lan: {{match: {{name: 'en*'}}, addresses: [{ADDRESS}/24]}}}}}}"
user_data = """#cloud-config
runcmd: ['echo "set up: $(hostname), $(cut -d " " -f 3 /home/*/.ssh/authorized_keys)." >/dev/console']
"""
"##
    );
    lab.create_vm(1, "cloud", &document, None)?;
    let mut console = lab.console(1, "cloud")?;
    let said = console.wait(PATIENCE, "cloud-init has run its command", |rows| {
        Ok(rows.iter().find(|row| row.contains("set up: ") && row.contains('.')).cloned())
    })?;
    drop(console);
    ensure!(said.contains("set up: cloud, ann."), "it says: {said}");
    let log = || lab.ctl(1, &["vm", "log", "cloud"]).unwrap_or_default();
    let answers = || Ok(lab.exec(1, &["ping", "-c", "1", "-W", "5", ADDRESS]).is_ok());
    wait_until(BOOT, "it answers at its address", answers).with_context(log)?;
    lab.ctl(1, &["vm", "shutdown", "cloud", "--limit", "170s"])?;
    lab.ctl(1, &["vm", "delete", "cloud"])?;
    lab.ctl(1, &["image", "delete", "shared/cloud.img"]).map(drop)
}
