//! Ethernet, IP and UDP headers, and DNS names.
//!
//! Received checksums are not verified: a guest with checksum offload leaves them incomplete.

use std::net::{Ipv4Addr, Ipv6Addr};

pub(crate) type Mac = [u8; 6];

pub(crate) const IPV4: u16 = 0x0800;
pub(crate) const IPV6: u16 = 0x86dd;
pub(crate) const UDP: u8 = 17;
pub(crate) const ICMPV6: u8 = 58;

/// Reads big-endian fields. Each method returns `None` if too few bytes are left.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    pub(crate) fn u8(&mut self) -> Option<u8> {
        self.array::<1>().map(u8::from_be_bytes)
    }

    pub(crate) fn u16(&mut self) -> Option<u16> {
        self.array::<2>().map(u16::from_be_bytes)
    }
}

/// An IP packet with addresses of type `A`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Packet<'a, A> {
    pub(crate) source: A,
    pub(crate) destination: A,
    pub(crate) protocol: u8,
    pub(crate) hop_limit: u8,
    pub(crate) payload: &'a [u8],
}

impl<'a, A> Packet<'a, A> {
    /// The data of a UDP datagram to `port`.
    pub(crate) fn udp_to(&self, port: u16) -> Option<&'a [u8]> {
        let mut reader = Reader(self.payload);
        let (_source, destination) = (reader.u16()?, reader.u16()?);
        let (length, _checksum) = (reader.u16()?, reader.u16()?);
        let data = reader.take(usize::from(length).checked_sub(8)?)?;
        (self.protocol == UDP && destination == port).then_some(data)
    }
}

/// Returns `None` for a fragment.
pub(crate) fn parse_ipv4(bytes: &[u8]) -> Option<Packet<'_, Ipv4Addr>> {
    let mut reader = Reader(bytes);
    let [version, _service] = reader.array::<2>()?;
    let (length, _id, fragment) = (reader.u16()?, reader.u16()?, reader.u16()?);
    let [hop_limit, protocol, _, _] = reader.array::<4>()?;
    let source = Ipv4Addr::from(reader.array::<4>()?);
    let destination = Ipv4Addr::from(reader.array::<4>()?);
    let header_length = usize::from(version & 0x0f) * 4;
    if version >> 4 != 4 || header_length < 20 || fragment & 0x3fff != 0 {
        return None;
    }
    let payload = bytes.get(header_length..usize::from(length))?;
    Some(Packet { source, destination, protocol, hop_limit, payload })
}

pub(crate) fn parse_ipv6(bytes: &[u8]) -> Option<Packet<'_, Ipv6Addr>> {
    let mut reader = Reader(bytes);
    let [version, ..] = reader.array::<4>()?;
    let length = reader.u16()?;
    let [protocol, hop_limit] = reader.array::<2>()?;
    let source = Ipv6Addr::from(reader.array::<16>()?);
    let destination = Ipv6Addr::from(reader.array::<16>()?);
    let payload = reader.take(length.into())?;
    (version >> 4 == 6).then_some(Packet { source, destination, protocol, hop_limit, payload })
}

pub(crate) fn ethernet(from: Mac, to: Mac, kind: u16, packet: &[u8]) -> Vec<u8> {
    join(&[&to, &from, &kind.to_be_bytes(), packet])
}

/// A datagram whose checksum [`ipv4_udp`] or [`ipv6`] fills in.
pub(crate) fn udp(from: u16, to: u16, data: &[u8]) -> Option<Vec<u8>> {
    let length = u16::try_from(data.len() + 8).ok()?;
    Some(join(&[&from.to_be_bytes(), &to.to_be_bytes(), &length.to_be_bytes(), &[0, 0], data]))
}

pub(crate) fn ipv4_udp(from: Ipv4Addr, to: Ipv4Addr, mut datagram: Vec<u8>) -> Option<Vec<u8>> {
    let addresses = join(&[&from.octets(), &to.octets()]);
    fill_checksum(&addresses, UDP, &mut datagram)?;
    let length = u16::try_from(datagram.len() + 20).ok()?.to_be_bytes();
    let mut packet = join(&[&[0x45, 0], &length, &[0, 0, 0, 0, 64, UDP, 0, 0], &addresses]);
    let sum = checksum(&packet).to_be_bytes();
    packet.get_mut(10..12)?.copy_from_slice(&sum);
    packet.extend(datagram);
    Some(packet)
}

/// `protocol` is [`UDP`] or [`ICMPV6`]. Neighbor discovery requires the hop limit of 255.
pub(crate) fn ipv6(
    from: Ipv6Addr,
    to: Ipv6Addr,
    protocol: u8,
    mut payload: Vec<u8>,
) -> Option<Vec<u8>> {
    let addresses = join(&[&from.octets(), &to.octets()]);
    fill_checksum(&addresses, protocol, &mut payload)?;
    let length = u16::try_from(payload.len()).ok()?.to_be_bytes();
    Some(join(&[&[0x60, 0, 0, 0], &length, &[protocol, 255], &addresses, &payload]))
}

fn fill_checksum(addresses: &[u8], protocol: u8, payload: &mut [u8]) -> Option<()> {
    let length = u16::try_from(payload.len()).ok()?.to_be_bytes();
    let sum = checksum(&join(&[addresses, &[0, protocol], &length, &*payload]));
    // For UDP, zero means that there is no checksum.
    let sum = if sum == 0 { u16::MAX } else { sum };
    let offset = if protocol == UDP { 6 } else { 2 };
    payload.get_mut(offset..offset + 2)?.copy_from_slice(&sum.to_be_bytes());
    Some(())
}

/// RFC 1071.
pub(crate) fn checksum(bytes: &[u8]) -> u16 {
    let sum = bytes.chunks(2).fold(0_u16, |sum, pair| {
        let word = u16::from_be_bytes([pair[0], pair.get(1).copied().unwrap_or(0)]);
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    });
    !sum
}

pub(crate) fn join(parts: &[&[u8]]) -> Vec<u8> {
    parts.concat()
}

/// The labels of a name (RFC 1035 §3.1), or `None` if DNS cannot represent the name.
pub(crate) fn encode_name(name: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    for label in name.split('.') {
        bytes.push(u8::try_from(label.len()).ok().filter(|length| (1..=63).contains(length))?);
        bytes.extend(label.bytes());
    }
    bytes.push(0);
    (bytes.len() <= 255).then_some(bytes)
}
