//! Reads and writes the kernel's table of tracked connections, by ctnetlink.
//!
//! The numbers are those of linux/netfilter/nfnetlink_conntrack.h. Every function blocks.
//!
//! Invariant: only connections that have seen a reply are listed. An entry without one may stand
//! for a packet that the receiver's rules dropped on another node, and must never become an
//! established connection there.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr};

use nix::sys::socket::{
    AddressFamily, SockFlag, SockProtocol, SockType, setsockopt, socket, sockopt,
};
use nix::sys::time::TimeVal;

pub const TCP: u8 = 6;
pub const UDP: u8 = 17;
/// The firewall writes the NIC at each end of a connection into one half of its mark.
pub const MARK_HALVES: [u32; 2] = [0xffff_0000, 0xffff];

// Message types and flags.
const ERROR: u16 = 2;
const DONE: u16 = 3;
const NEW: u16 = 0x100;
const GET: u16 = 0x101;
const DELETE: u16 = 0x102;
const REQUEST: u16 = 0x1;
const ACK: u16 = 0x4;
const DUMP: u16 = 0x300;
const CREATE_ONLY: u16 = 0x600;
const HEADER_BYTES: usize = 16;

// Attributes of an entry.
const NESTED: u16 = 0x8000;
const TUPLE_ORIGINAL: u16 = 1;
const TUPLE_REPLY: u16 = 2;
const STATUS: u16 = 3;
const PROTOINFO: u16 = 4;
const TIMEOUT: u16 = 7;
const MARK: u16 = 8;
const ZONE: u16 = 18;
const MARK_MASK: u16 = 21;
// Of a tuple, and of its two parts.
const TUPLE_IP: u16 = 1;
const TUPLE_PROTO: u16 = 2;
const V4_SOURCE: u16 = 1;
const V4_DESTINATION: u16 = 2;
const V6_SOURCE: u16 = 3;
const V6_DESTINATION: u16 = 4;
const PROTO_NUMBER: u16 = 1;
const SOURCE_PORT: u16 = 2;
const DESTINATION_PORT: u16 = 3;
// Of PROTOINFO, and of its TCP part.
const PROTOINFO_TCP: u16 = 1;
const TCP_STATE: u16 = 1;
const TCP_FLAGS_ORIGINAL: u16 = 4;
const TCP_FLAGS_REPLY: u16 = 5;

// Bits of STATUS.
const SEEN_REPLY: u32 = 0x2;
const ASSURED: u32 = 0x4;
const CONFIRMED: u32 = 0x8;
const NAT: u32 = 0x30;
// TCP states.
const ESTABLISHED: u8 = 3;
const TIME_WAIT: u8 = 7;
const CLOSE: u8 = 8;
/// The flag that turns off the check of sequence numbers, and its mask. Netlink carries no windows.
const BE_LIBERAL: [u8; 2] = [0x8, 0x8];

/// An open TCP or UDP connection without NAT.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Flow {
    pub zone: u16,
    /// The IP protocol number.
    pub protocol: u8,
    /// The end that opened the connection.
    pub source: SocketAddr,
    pub destination: SocketAddr,
}

/// A [`Flow`] as the kernel tracks it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry {
    pub flow: Flow,
    pub mark: u32,
    pub timeout_s: u32,
}

/// A connection to the table of this network namespace.
#[derive(Debug)]
pub struct Table {
    socket: File,
    buffer: Vec<u8>,
}

impl Table {
    pub fn open() -> io::Result<Self> {
        let (family, protocol) = (AddressFamily::Netlink, SockProtocol::NetlinkNetFilter);
        let socket = socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
        setsockopt(&socket, sockopt::ReceiveTimeout, &TimeVal::new(5, 0))?;
        Ok(Self { socket: socket.into(), buffer: vec![0; 64 << 10] })
    }

    /// The entries for which `wanted` holds.
    pub fn list(&mut self, wanted: impl Fn(&Entry) -> bool) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        self.exchange(&message(GET, DUMP, 0, &[]), |attributes| {
            entries.extend(parse(attributes).filter(&wanted));
        })?;
        Ok(entries)
    }

    /// Adds an established connection. If it is tracked already, it keeps its TCP state, each half
    /// of its mark that is 0 in `entry`, and its timeout unless `renew` is set.
    pub fn insert(&mut self, entry: &Entry, renew: bool) -> io::Result<()> {
        match self.exchange(&creation(entry), |_| {}) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                unless_missing(self.exchange(&update(entry, renew), |_| {}))
            }
            result => result,
        }
    }

    pub fn remove(&mut self, flow: &Flow) -> io::Result<()> {
        let request = message(DELETE, ACK, family(flow), &key(flow));
        unless_missing(self.exchange(&request, |_| {}))
    }

    /// Sends a request, and passes the attributes of each answer to `found`.
    fn exchange(&mut self, request: &[u8], mut found: impl FnMut(&[u8])) -> io::Result<()> {
        self.socket.write_all(request)?;
        loop {
            let length = match self.socket.read(&mut self.buffer) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                result => result?,
            };
            let mut rest = &self.buffer[..length];
            while !rest.is_empty() {
                let (kind, first, attributes) =
                    next_message(&mut rest).ok_or(io::ErrorKind::InvalidData)?;
                match (kind, i32::from_ne_bytes(first)) {
                    (ERROR | DONE, 0) => return Ok(()),
                    (ERROR | DONE, code) => {
                        return Err(io::Error::from_raw_os_error(code.saturating_neg()));
                    }
                    _ => found(attributes),
                }
            }
        }
    }
}

/// An entry can expire at any time.
fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| match error.kind() {
        io::ErrorKind::NotFound => Ok(()),
        _ => Err(error),
    })
}

/// Takes a message's type, the first four bytes of its body, and the rest of its body.
fn next_message<'a>(bytes: &mut &'a [u8]) -> Option<(u16, [u8; 4], &'a [u8])> {
    let all: &'a [u8] = bytes;
    let length = usize::try_from(u32::from_ne_bytes(*all.first_chunk()?)).ok()?;
    let kind = u16::from_ne_bytes(*all.get(4..)?.first_chunk()?);
    let (first, rest) = all.get(HEADER_BYTES..length)?.split_first_chunk::<4>()?;
    *bytes = all.get(length.next_multiple_of(4)..).unwrap_or_default();
    Some((kind, *first, rest))
}

/// The value of an attribute.
fn find(mut attributes: &[u8], wanted: u16) -> Option<&[u8]> {
    loop {
        let [a, b, c, d] = *attributes.first_chunk::<4>()?;
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = attributes.get(4..length)?;
        if u16::from_ne_bytes([c, d]) & !NESTED == wanted {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

fn fixed<const N: usize>(attributes: &[u8], wanted: u16) -> Option<[u8; N]> {
    find(attributes, wanted)?.try_into().ok()
}

/// `None` for an entry that is no [`Flow`].
fn parse(attributes: &[u8]) -> Option<Entry> {
    let status = u32::from_be_bytes(fixed(attributes, STATUS)?);
    let tuple = find(attributes, TUPLE_ORIGINAL)?;
    let (addresses, ports) = (find(tuple, TUPLE_IP)?, find(tuple, TUPLE_PROTO)?);
    let protocol = u8::from_be_bytes(fixed(ports, PROTO_NUMBER)?);
    let is_open = match protocol {
        TCP => {
            let tcp = find(find(attributes, PROTOINFO)?, PROTOINFO_TCP)?;
            !matches!(u8::from_be_bytes(fixed(tcp, TCP_STATE)?), TIME_WAIT | CLOSE)
        }
        other => other == UDP,
    };
    if !is_open || status & (SEEN_REPLY | NAT) != SEEN_REPLY {
        return None;
    }
    let end = |v4: u16, v6: u16, port: u16| {
        let address = fixed::<4>(addresses, v4).map(IpAddr::from);
        let address = address.or_else(|| fixed::<16>(addresses, v6).map(IpAddr::from))?;
        Some(SocketAddr::new(address, u16::from_be_bytes(fixed(ports, port)?)))
    };
    let flow = Flow {
        zone: fixed(attributes, ZONE).map_or(0, u16::from_be_bytes),
        protocol,
        source: end(V4_SOURCE, V6_SOURCE, SOURCE_PORT)?,
        destination: end(V4_DESTINATION, V6_DESTINATION, DESTINATION_PORT)?,
    };
    let mark = fixed(attributes, MARK).map_or(0, u32::from_be_bytes);
    Some(Entry { flow, mark, timeout_s: u32::from_be_bytes(fixed(attributes, TIMEOUT)?) })
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(4 + value.len()).unwrap_or(u16::MAX);
    let mut bytes = [length.to_ne_bytes().as_slice(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

fn nested(kind: u16, attributes: &[Vec<u8>]) -> Vec<u8> {
    attribute(kind | NESTED, &attributes.concat())
}

fn message(kind: u16, flags: u16, family: u8, attributes: &[Vec<u8>]) -> Vec<u8> {
    let attributes = attributes.concat();
    let length = u32::try_from(HEADER_BYTES + 4 + attributes.len()).unwrap_or(u32::MAX);
    let mut bytes = length.to_ne_bytes().to_vec();
    bytes.extend(kind.to_ne_bytes());
    bytes.extend((REQUEST | flags).to_ne_bytes());
    // No sequence number and no port: one request is outstanding at a time.
    bytes.resize(HEADER_BYTES, 0);
    bytes.extend([family, 0, 0, 0]);
    bytes.extend(attributes);
    bytes
}

/// `AF_INET` or `AF_INET6`.
fn family(flow: &Flow) -> u8 {
    if flow.source.is_ipv4() { 2 } else { 10 }
}

fn tuple(kind: u16, protocol: u8, from: SocketAddr, to: SocketAddr) -> Vec<u8> {
    let address = |end: SocketAddr, v4: u16, v6: u16| match end.ip() {
        IpAddr::V4(address) => attribute(v4, &address.octets()),
        IpAddr::V6(address) => attribute(v6, &address.octets()),
    };
    let addresses =
        [address(from, V4_SOURCE, V6_SOURCE), address(to, V4_DESTINATION, V6_DESTINATION)];
    let ports = [
        attribute(PROTO_NUMBER, &[protocol]),
        attribute(SOURCE_PORT, &from.port().to_be_bytes()),
        attribute(DESTINATION_PORT, &to.port().to_be_bytes()),
    ];
    nested(kind, &[nested(TUPLE_IP, &addresses), nested(TUPLE_PROTO, &ports)])
}

/// The attributes that name one entry. A deletion without them would empty the table.
fn key(flow: &Flow) -> Vec<Vec<u8>> {
    vec![
        tuple(TUPLE_ORIGINAL, flow.protocol, flow.source, flow.destination),
        attribute(ZONE, &flow.zone.to_be_bytes()),
    ]
}

fn liberal_tcp(state: Option<u8>) -> Vec<u8> {
    let mut tcp =
        vec![attribute(TCP_FLAGS_ORIGINAL, &BE_LIBERAL), attribute(TCP_FLAGS_REPLY, &BE_LIBERAL)];
    tcp.extend(state.map(|state| attribute(TCP_STATE, &[state])));
    nested(PROTOINFO, &[nested(PROTOINFO_TCP, &tcp)])
}

fn creation(Entry { flow, mark, timeout_s }: &Entry) -> Vec<u8> {
    let mut attributes = key(flow);
    attributes.extend([
        tuple(TUPLE_REPLY, flow.protocol, flow.destination, flow.source),
        attribute(STATUS, &(SEEN_REPLY | ASSURED | CONFIRMED).to_be_bytes()),
        attribute(TIMEOUT, &timeout_s.to_be_bytes()),
        attribute(MARK, &mark.to_be_bytes()),
    ]);
    attributes.extend((flow.protocol == TCP).then(|| liberal_tcp(Some(ESTABLISHED))));
    message(NEW, ACK | CREATE_ONLY, family(flow), &attributes)
}

fn update(Entry { flow, mark, timeout_s }: &Entry, renew: bool) -> Vec<u8> {
    let mask: u32 = MARK_HALVES.into_iter().filter(|half| *mark & *half != 0).sum();
    let mut attributes = key(flow);
    attributes.push(attribute(STATUS, &(SEEN_REPLY | ASSURED | CONFIRMED).to_be_bytes()));
    attributes.push(attribute(MARK, &mark.to_be_bytes()));
    attributes.push(attribute(MARK_MASK, &mask.to_be_bytes()));
    attributes.extend(renew.then(|| attribute(TIMEOUT, &timeout_s.to_be_bytes())));
    attributes.extend((flow.protocol == TCP).then(|| liberal_tcp(None)));
    message(NEW, ACK, family(flow), &attributes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(zone: u16, protocol: u8, source: &str, destination: &str) -> Entry {
        let (source, destination) = (source.parse().unwrap(), destination.parse().unwrap());
        Entry { flow: Flow { zone, protocol, source, destination }, mark: 7, timeout_s: 100 }
    }

    #[test]
    fn only_open_connections_with_a_reply_and_without_nat_are_read() {
        let sent = entry(9, TCP, "10.0.0.2:40000", "10.0.0.3:22");
        let read = |status: u32, state: u8| {
            // The first of two equal attributes counts.
            let mut bytes = attribute(STATUS, &status.to_be_bytes());
            bytes.extend(liberal_tcp(Some(state)));
            bytes.extend(&creation(&sent)[HEADER_BYTES + 4..]);
            parse(&bytes)
        };
        assert_eq!(read(CONFIRMED | SEEN_REPLY, ESTABLISHED), Some(sent));
        assert_eq!(read(CONFIRMED, ESTABLISHED), None);
        assert_eq!(read(CONFIRMED | SEEN_REPLY | 0x10, ESTABLISHED), None);
        assert_eq!(read(CONFIRMED | SEEN_REPLY, TIME_WAIT), None);
    }

    #[test]
    fn the_kernel_takes_lists_renews_and_removes_entries() {
        super::super::tests::in_own_network(|| async {
            let mut table = Table::open().unwrap();
            let tcp = entry(9, TCP, "10.0.0.2:40000", "10.0.0.3:22");
            let udp = entry(10, UDP, "[fd00::2]:40000", "[fd00::3]:53");
            table.insert(&tcp, false).unwrap();
            table.insert(&udp, false).unwrap();
            for renew in [false, true] {
                table.insert(&Entry { timeout_s: 9000, mark: 0x5_0000, ..tcp }, renew).unwrap();
                let listed = table.list(|entry| entry.flow == tcp.flow).unwrap();
                assert_eq!((listed[0].mark, listed[0].timeout_s > 100), (0x5_0007, renew));
            }
            table.remove(&tcp.flow).unwrap();
            table.remove(&tcp.flow).unwrap();
            let left = table.list(|_| true).unwrap();
            assert_eq!(left.iter().map(|entry| entry.flow).collect::<Vec<_>>(), [udp.flow]);
        });
    }
}
