//! The interface between the agent and a kind of network.

use std::path::Path;

use proto::record::NetworkRecord;
use vm_process::{Nic, Port, Tap};

use super::NetworkError;
use super::bridge::Bridge;

/// One network on this node.
#[async_trait::async_trait]
pub trait NetworkDriver: Send + Sync {
    /// Checks that `ensure` would succeed. Changes nothing. May block while it resolves a name.
    fn check(&self) -> Result<(), NetworkError>;

    /// Sets the network up on this node. Idempotent.
    async fn ensure(&self) -> Result<(), NetworkError>;

    /// Creates a tap for a NIC, configures it and connects it to the network, which must be set up.
    /// The tap is still down.
    async fn create_tap(&self, queues: u16) -> Result<Tap, NetworkError>;

    /// Whether the network has lost its link to the outside. `sysfs` is `/sys/class/net`.
    fn is_link_down(&self, sysfs: &Path) -> bool;
}

/// The driver of a network in the configuration.
pub fn driver_of_network(network: &NetworkRecord) -> Box<dyn NetworkDriver + '_> {
    let NetworkRecord { vlan, mtu, .. } = *network;
    let port = Port { vlan, trunks: Vec::new(), mtu, node_address: network.node_address.clone() };
    Box::new(Bridge { name: &network.bridge, uplink: &network.uplink, port })
}

/// The driver of the network that a NIC connects to.
pub(crate) fn driver_of_nic(nic: &Nic) -> Box<dyn NetworkDriver + '_> {
    Box::new(Bridge { name: &nic.bridge, uplink: &nic.uplink, port: nic.port.clone() })
}
