//! A guest without a network, which people reach all the same.

use anyhow::ensure;
use tests::guest::PORT;
use tests::lab::guest::Guest;
use tests::lab::{Lab, wait_until};

use super::BOOT;

const BYTES: u32 = 10 << 20;
const BOOT_ID_LENGTH: usize = 36;

fn connect(guest: &Guest) -> String {
    format!("clusterctl vm connect {} {PORT}", guest.name)
}

/// Waits until it answers; gives its kernel's boot id.
pub(super) fn boot_id(lab: &Lab, guest: &Guest) -> anyhow::Result<String> {
    let ask = format!("echo boot-id | {}", connect(guest));
    let mut id = String::new();
    wait_until(BOOT, "it answers without a network", || {
        id = lab.sh(1, &ask).unwrap_or_default().trim().to_owned();
        Ok(id.len() == BOOT_ID_LENGTH)
    })?;
    Ok(id)
}

/// Much goes there and back; where nobody answers, it is said why.
pub(super) fn check_and_delete(lab: &Lab, guest: &Guest) -> anyhow::Result<()> {
    let (name, connect) = (&guest.name, connect(guest));
    let script = format!(
        "cd /tmp && head -c {BYTES} /dev/urandom >sent && \
         (echo back; cat sent) | {connect} >came && cmp sent came && rm sent came"
    );
    let output = lab.run(1, &["sh", "-c", &script], b"", BOOT)?;
    ensure!(output.code == 0, "it is not what was sent: {output:?}");

    let refused = |port: &str, reason: &str| {
        let output = lab.ctl_output(1, &["vm", "connect", name, port])?;
        ensure!(output.code == 4 && output.stderr.contains(reason), "{output:?}");
        Ok(())
    };
    refused("9", "nothing in the guest listens on vsock port 9")?;
    refused("22", "no SSH server")?;
    lab.ctl(1, &["vm", "stop", name])?;
    refused("9", "is not running")?;
    lab.ctl(1, &["vm", "delete", name]).map(drop)
}
