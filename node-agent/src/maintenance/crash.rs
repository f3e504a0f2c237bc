//! Resets this machine for a rehearsal, as a crash would: nothing is written out, no VM is told.

use std::time::Duration;

use crate::node::Node;

/// The answer to whoever asked gets out in this time.
const FAREWELL: Duration = Duration::from_millis(300);

/// Resets the machine in a moment.
///
/// # Errors
/// Why it is not: this agent guards no machine of its own, as one of several on a host does not.
pub(crate) fn soon(node: &Node, user: &str) -> Result<(), String> {
    if node.watchdog.borrow().is_empty() {
        let name = node.name();
        return Err(format!(
            "no watchdog guards node {name}: its agent may be one of several on a machine, which is \
             not reset for it. Cut its power by hand instead"
        ));
    }
    tracing::warn!(user, "this machine is reset, for a rehearsal");
    tokio::spawn(async {
        tokio::time::sleep(FAREWELL).await;
        // Documentation/admin-guide/sysrq.rst: reboots at once, without syncing or unmounting.
        if let Err(error) = std::fs::write("/proc/sysrq-trigger", "b") {
            tracing::error!("this machine is not reset: /proc/sysrq-trigger: {error}");
        }
    });
    Ok(())
}
