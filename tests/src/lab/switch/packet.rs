//! The TCP or UDP header of an Ethernet frame with IPv4.

const TCP: u8 = 6;
const UDP: u8 = 17;

/// A TCP segment or a UDP datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Packet<'a> {
    /// The last octet of the source address.
    pub(super) host: u8,
    /// Source and destination.
    pub(super) ports: [u16; 2],
    /// The payload, if it is a whole UDP datagram.
    pub(super) datagram: Option<&'a [u8]>,
}

impl<'a> Packet<'a> {
    /// `None` for other protocols, and for fragments after the first.
    pub(super) fn parse(frame: &'a [u8]) -> Option<Self> {
        let ip = frame.get(14..)?;
        let (protocol, fragment_offset) = (*ip.get(9)?, word(ip, 6)? & 0x1fff);
        if word(frame, 12)? != 0x0800 || fragment_offset != 0 || !matches!(protocol, TCP | UDP) {
            return None;
        }
        let transport = ip.get(usize::from(ip[0] & 0xf) * 4..)?;
        let datagram = match protocol {
            UDP => transport.get(8..usize::from(word(transport, 4)?)),
            _ => None,
        };
        let ports = [word(transport, 0)?, word(transport, 2)?];
        Some(Self { host: *ip.get(15)?, ports, datagram })
    }
}

fn word(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_be_bytes([*bytes.get(at)?, *bytes.get(at + 1)?]))
}

/// A padded UDP broadcast from 10.77.0.101, port 40000.
#[cfg(test)]
pub(super) fn udp_frame(port: u16, payload: &[u8]) -> Vec<u8> {
    let mut frame = vec![0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2, 0, 0, 0, 0, 1, 0x08, 0];
    frame.extend([0x45, 0, 0, 0, 0, 0, 0x40, 0, 64, UDP, 0, 0, 10, 77, 0, 101, 10, 77, 0, 255]);
    let length = u16::try_from(8 + payload.len()).unwrap();
    frame.extend([40_000, port, length, 0].into_iter().flat_map(u16::to_be_bytes));
    frame.extend(payload);
    frame.resize(frame.len().max(60), 0);
    frame
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_datagram_is_read_without_its_padding() {
        let frame = udp_frame(7799, b"hi");
        let expected = Packet { host: 101, ports: [40_000, 7799], datagram: Some(&b"hi"[..]) };
        assert_eq!(Packet::parse(&frame), Some(expected));
        assert_eq!(Packet::parse(&frame[..36]), None);
        let mut fragment = frame;
        fragment[21] = 1;
        assert_eq!(Packet::parse(&fragment), None);
    }
}
