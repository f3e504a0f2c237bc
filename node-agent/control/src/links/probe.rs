//! The probe packet.
//!
//! ```text
//!   HMAC-SHA256 (32) | kind (1) | sender's ID (8) | token (8) | sender's addresses (16 each)
//! ```
//!
//! The HMAC also covers the source and destination addresses, so a packet is valid on one link and in
//! one direction. A reply repeats the request's token, so a replay proves nothing.

use std::net::{IpAddr, Ipv6Addr};

use proto::NodeId;
use ring::hmac;

const TAG_BYTES: usize = 32;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Probe {
    pub(super) is_reply: bool,
    pub(super) sender: NodeId,
    pub(super) token: u64,
    /// The link addresses that the sender's interfaces have.
    pub(super) addresses: Vec<IpAddr>,
}

/// Derives the key for probes from one that all members have.
pub(super) fn key(shared: &hmac::Key) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(shared, b"holdfast link probes").as_ref())
}

fn octets(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    }
}

fn signed(from: IpAddr, to: IpAddr, body: &[u8]) -> Vec<u8> {
    [octets(from).as_slice(), octets(to).as_slice(), body].concat()
}

impl Probe {
    pub(super) fn encode(&self, key: &hmac::Key, from: IpAddr, to: IpAddr) -> Vec<u8> {
        let mut body = vec![u8::from(self.is_reply)];
        body.extend(self.sender.0.to_be_bytes());
        body.extend(self.token.to_be_bytes());
        body.extend(self.addresses.iter().copied().flat_map(octets));
        [hmac::sign(key, &signed(from, to, &body)).as_ref(), body.as_slice()].concat()
    }

    /// Parses nothing before the packet is authenticated.
    pub(super) fn decode(packet: &[u8], key: &hmac::Key, from: IpAddr, to: IpAddr) -> Option<Self> {
        let (tag, body) = packet.split_at_checked(TAG_BYTES)?;
        hmac::verify(key, &signed(from, to, body), tag).ok()?;
        let (kind, rest) = body.split_first().filter(|(kind, _)| **kind <= 1)?;
        let (sender, rest) = rest.split_first_chunk::<8>()?;
        let (token, rest) = rest.split_first_chunk::<8>()?;
        let (addresses, _) = rest.as_chunks::<16>();
        Some(Self {
            is_reply: *kind == 1,
            sender: NodeId(u64::from_be_bytes(*sender)),
            token: u64::from_be_bytes(*token),
            addresses: addresses.iter().map(|it| Ipv6Addr::from(*it).to_canonical()).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_is_valid_only_unchanged_and_on_its_path() {
        let [ours, theirs] = [b"a", b"b"].map(|it| key(&hmac::Key::new(hmac::HMAC_SHA256, it)));
        let [from, to, other]: [IpAddr; 3] =
            ["192.0.2.1", "192.0.2.2", "2001:db8::1"].map(|it| it.parse().unwrap());
        let probe =
            Probe { is_reply: true, sender: NodeId(3), token: 7, addresses: vec![from, other] };
        let packet = probe.encode(&ours, from, to);
        assert_eq!(Probe::decode(&packet, &ours, from, to), Some(probe));
        assert_eq!(Probe::decode(&packet, &theirs, from, to), None);
        assert_eq!(Probe::decode(&packet, &ours, to, from), None);
        for at in 0..packet.len() {
            let mut changed = packet.clone();
            changed[at] ^= 1;
            assert_eq!(Probe::decode(&changed, &ours, from, to), None);
            assert_eq!(Probe::decode(&packet[..at], &ours, from, to), None);
        }
    }
}
