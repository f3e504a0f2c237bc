//! This node's end of one link. It follows the address from interface to interface.

use std::collections::BTreeMap;
use std::net::{IpAddr, UdpSocket};

use super::topology::Member;
use crate::network::links::socket::Interface;

#[derive(Debug)]
pub(super) struct Endpoint {
    pub(super) name: String,
    pub(super) address: IpAddr,
    pub(super) interface: Option<Interface>,
    pub(super) socket: Option<UdpSocket>,
    pub(super) problem: Option<String>,
}

impl Endpoint {
    pub(super) fn new((name, address): (String, IpAddr)) -> Self {
        Self { name, address, interface: None, socket: None, problem: None }
    }

    /// Whether `remote` is reached without a router.
    pub(super) fn is_adjacent(&self, remote: IpAddr) -> bool {
        self.interface.as_ref().is_some_and(|it| it.subnet.contains(remote))
    }

    /// `interfaces` are those of all of `own`'s links.
    pub(super) fn refresh(&mut self, own: &Member, interfaces: &BTreeMap<IpAddr, Interface>) {
        let interface = interfaces.get(&self.address);
        if self.interface.as_ref() != interface {
            (self.interface, self.socket) = (interface.cloned(), None);
        }
        self.problem = self.open(own, interfaces).err();
    }

    fn open(
        &mut self,
        own: &Member,
        interfaces: &BTreeMap<IpAddr, Interface>,
    ) -> Result<(), String> {
        let address = self.address;
        if !own.matches_family(address) {
            return Err(format!(
                "{address} is not in the family of the cluster address: use only IPv4 or only IPv6"
            ));
        }
        let interface = self.interface.as_ref().ok_or_else(|| {
            format!("no interface has the address {address}: configure it on the node")
        })?;
        let mut earlier = own.links.iter().take_while(|(name, _)| *name != self.name);
        let same = earlier.find(|(_, other)| {
            interfaces.get(other).is_some_and(|other| other.index == interface.index)
        });
        if let Some((other, _)) = same {
            return Err(format!(
                "link {other} already uses {}: give each link its own interface",
                interface.name
            ));
        }
        if self.socket.is_none() {
            self.socket = Some(interface.bind(address, own.port).map_err(|it| it.to_string())?);
        }
        interface.accept_detours().map_err(|it| it.to_string())
    }
}
