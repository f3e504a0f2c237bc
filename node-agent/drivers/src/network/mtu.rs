//! Raises the MTU of a bridge and its uplink to a network's. Nothing is lowered: other networks may
//! share the bridge, and a guest that is told a smaller MTU sends no larger frames.

use rtnetlink::{Handle, LinkUnspec};

use super::NetworkError;
use super::bridge::{host_address_on, number, outside_ports};

const RAISING: &str = "raising the MTU of";

fn is_below(name: &str, mtu: u16) -> bool {
    number(name, "mtu").is_some_and(|has| has < u32::from(mtu))
}

/// Refuses an MTU that would change interfaces which the host has configured.
pub(super) fn check(bridge: &str, uplink: &str, mtu: u16) -> Result<(), NetworkError> {
    let mut of_host = if uplink.is_empty() { outside_ports(bridge) } else { Vec::new() };
    if host_address_on(bridge).is_some() {
        of_host.extend([bridge, uplink].map(str::to_owned));
    }
    let Some(name) = of_host.iter().find(|name| is_below(name, mtu)) else { return Ok(()) };
    let why = format!(
        "the network needs {mtu}, but the host configures this interface; raise its MTU in the \
         host's network configuration, or lower the network's `mtu`"
    );
    Err(NetworkError::refused(RAISING, name, why))
}

pub(super) async fn ensure(
    handle: &Handle,
    bridge: &str,
    uplink: &str,
    mtu: u16,
) -> Result<(), NetworkError> {
    check(bridge, uplink, mtu)?;
    for name in [uplink, bridge] {
        if is_below(name, mtu) {
            let message = LinkUnspec::new_with_name(name).mtu(mtu.into()).build();
            let raised = handle.link().set(message).execute().await;
            raised.map_err(NetworkError::netlink(RAISING, name))?;
        }
    }
    Ok(())
}
