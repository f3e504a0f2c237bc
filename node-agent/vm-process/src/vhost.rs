//! vhost-net: the kernel moves the frames of network cards, if it has that.

use std::fs::File;
use std::io;
use std::sync::Once;

const DEVICE: &str = "/dev/vhost-net";

/// Opens it once for each queue of a tap. Empty where this node has none or it is refused, which is logged once: the VM's
/// process moves the frames then. To open it loads the module, if it is there.
#[must_use]
pub fn open_vhost(queues: usize) -> Vec<File> {
    static SAID: Once = Once::new();
    let open = || File::options().read(true).write(true).open(DEVICE);
    let opened: io::Result<Vec<File>> = (0..queues).map(|_| open()).collect();
    opened.unwrap_or_else(|error| {
        SAID.call_once(|| {
            tracing::warn!(
                %error,
                "cannot open {DEVICE}: VMs process network frames in user space, which uses more \
                 CPU; load the kernel module vhost_net"
            );
        });
        Vec::new()
    })
}
