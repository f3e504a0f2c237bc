//! Opens the sockets on the bridge, while the process is still root.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, Backlog, SockFlag, SockProtocol, SockType, SockaddrStorage, bind, listen,
    setsockopt, socket, sockopt,
};

use crate::{advertisement, dhcp4, dhcp6, wire};

/// A classic BPF instruction: the operation, the jumps if true and if false, and the operand.
type Instruction = (u16, u8, u8, u32);

const LOAD_BYTE: u16 = 0x30;
const LOAD_HALF: u16 = 0x28;
const LOAD_IP_HEADER_LENGTH: u16 = 0xb1;
const LOAD_HALF_AFTER_HEADER: u16 = 0x48;
const IF_EQUAL: u16 = 0x15;
const ACCEPT: Instruction = (0x06, 0, 0, 0xffff);
const IGNORE: Instruction = (0x06, 0, 0, 0);

/// The filters keep the guests' routed traffic in the kernel.
const IPV4_FILTER: [Instruction; 7] = [
    (LOAD_BYTE, 0, 0, 23),
    (IF_EQUAL, 0, 4, wire::UDP as u32),
    (LOAD_IP_HEADER_LENGTH, 0, 0, 14),
    (LOAD_HALF_AFTER_HEADER, 0, 0, 16),
    (IF_EQUAL, 0, 1, dhcp4::SERVER_PORT as u32),
    ACCEPT,
    IGNORE,
];
const IPV6_FILTER: [Instruction; 9] = [
    (LOAD_BYTE, 0, 0, 20),
    (IF_EQUAL, 0, 2, wire::UDP as u32),
    (LOAD_HALF, 0, 0, 56),
    (IF_EQUAL, 3, 4, dhcp6::SERVER_PORT as u32),
    (IF_EQUAL, 0, 3, wire::ICMPV6 as u32),
    (LOAD_BYTE, 0, 0, 54),
    (IF_EQUAL, 0, 1, advertisement::SOLICITATION as u32),
    ACCEPT,
    IGNORE,
];

/// A packet socket for requests of the EtherType `kind`. Each read or write is one Ethernet frame.
pub(crate) fn frames(bridge_index: u32, kind: u16) -> io::Result<File> {
    // Without a protocol, it receives nothing until it is bound, when the filter is in place.
    let flags = SockFlag::SOCK_CLOEXEC;
    let descriptor = socket(AddressFamily::Packet, SockType::Raw, flags, None::<SockProtocol>)?;
    let filter = if kind == wire::IPV4 { &IPV4_FILTER[..] } else { &IPV6_FILTER[..] };
    let mut filter: Vec<libc::sock_filter> =
        filter.iter().map(|&(code, jt, jf, k)| libc::sock_filter { code, jt, jf, k }).collect();
    let len = u16::try_from(filter.len()).map_err(io::Error::other)?;
    let program = libc::sock_fprog { len, filter: filter.as_mut_ptr() };
    let address = libc::sockaddr_ll {
        sll_family: u16::try_from(libc::AF_PACKET).map_err(io::Error::other)?,
        sll_protocol: kind.to_be(),
        sll_ifindex: bridge_index.cast_signed(),
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    };
    let program_size = u32::try_from(size_of_val(&program)).map_err(io::Error::other)?;
    let address_size = u32::try_from(size_of_val(&address)).map_err(io::Error::other)?;
    let (raw, level, name) = (descriptor.as_raw_fd(), libc::SOL_SOCKET, libc::SO_ATTACH_FILTER);
    // SAFETY: each pointer is valid for the size given with it, and `filter` outlives the calls.
    unsafe {
        let program = (&raw const program).cast();
        Errno::result(libc::setsockopt(raw, level, name, program, program_size))?;
        Errno::result(libc::bind(raw, (&raw const address).cast(), address_size))?;
    }
    Ok(File::from(descriptor))
}

pub(crate) fn udp(bridge: &str, address: SocketAddr) -> io::Result<UdpSocket> {
    bound(bridge, address, SockType::Datagram).map(UdpSocket::from)
}

pub(crate) fn tcp(bridge: &str, address: SocketAddr) -> io::Result<TcpListener> {
    let descriptor = bound(bridge, address, SockType::Stream)?;
    listen(&descriptor, Backlog::MAXCONN)?;
    Ok(TcpListener::from(descriptor))
}

/// The socket receives only from the bridge, so that it is no open resolver for other networks.
fn bound(bridge: &str, address: SocketAddr, kind: SockType) -> io::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let descriptor = socket(family, kind, SockFlag::SOCK_CLOEXEC, None::<SockProtocol>)?;
    setsockopt(&descriptor, sockopt::BindToDevice, &OsString::from(bridge))?;
    setsockopt(&descriptor, sockopt::ReuseAddr, &true)?;
    // An IPv6 address may be tentative while the bridge has no carrier.
    setsockopt(&descriptor, sockopt::IpFreebind, &true)?;
    bind(descriptor.as_raw_fd(), &SockaddrStorage::from(address))?;
    Ok(descriptor)
}
