//! This node's end of a link: the interface with its address, and a socket for probes.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::{IpAddr, UdpSocket};

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{SockaddrStorage, setsockopt, sockopt};
use proto::Subnet;

use crate::network::bridge::index_of;
use crate::network::{NetworkError, sysctl};

/// Probes to dead peers wait for ARP in the send buffer. They must not displace the other probes.
const BUFFER_BYTES: usize = 8 << 20;

/// The interface that has an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    pub name: String,
    pub index: u32,
    pub subnet: Subnet,
}

fn ip(address: Option<SockaddrStorage>) -> Option<IpAddr> {
    let address = address?;
    let v4 = address.as_sockaddr_in().map(|it| IpAddr::from(it.ip()));
    v4.or_else(|| address.as_sockaddr_in6().map(|it| IpAddr::from(it.ip())))
}

/// The interfaces of those `addresses` that this node has.
pub fn interfaces_of(addresses: &[IpAddr]) -> std::io::Result<BTreeMap<IpAddr, Interface>> {
    let found = getifaddrs()?.filter_map(|found| {
        let address = ip(found.address).filter(|it| addresses.contains(it))?;
        let prefix = match ip(found.netmask)? {
            IpAddr::V4(mask) => mask.to_bits().count_ones(),
            IpAddr::V6(mask) => mask.to_bits().count_ones(),
        };
        let subnet = Subnet::around(address, u8::try_from(prefix).ok()?)?;
        // An IPv4 address may have a label, such as `eth0:1`.
        let name = found.interface_name.split(':').next()?.to_owned();
        Some((address, Interface { index: index_of(&name).ok()?, name, subnet }))
    });
    Ok(found.collect())
}

impl Interface {
    /// A non-blocking socket that uses only this interface, also while a detour avoids it.
    pub fn bind(&self, address: IpAddr, port: u16) -> Result<UdpSocket, NetworkError> {
        let open = || -> std::io::Result<UdpSocket> {
            let socket = UdpSocket::bind((address, port))?;
            setsockopt(&socket, sockopt::BindToDevice, &OsString::from(&self.name))?;
            socket.set_nonblocking(true)?;
            // A user namespace refuses these. The default sizes are enough for a small cluster.
            let _ = setsockopt(&socket, sockopt::SndBufForce, &BUFFER_BYTES);
            let _ = setsockopt(&socket, sockopt::RcvBufForce, &BUFFER_BYTES);
            Ok(socket)
        };
        open().map_err(NetworkError::io("opening the UDP port for probes on", &self.name))
    }

    /// Accepts packets whose source is routed through another interface.
    pub fn accept_detours(&self) -> Result<(), NetworkError> {
        if self.subnet.address().is_ipv4() { sysctl::loosen_rp_filter(&self.name) } else { Ok(()) }
    }
}
