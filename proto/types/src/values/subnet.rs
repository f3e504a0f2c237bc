//! The address range of a network: `10.10.0.0/24`, `fd10::/64`.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// An IPv4 or IPv6 prefix whose host bits are zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subnet {
    address: IpAddr,
    prefix: u8,
}

/// Why a text is not a [`Subnet`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidSubnet(String);

impl Subnet {
    /// The subnet of this prefix length that contains `address`. `None` if the prefix is too long.
    #[must_use]
    pub fn around(address: IpAddr, prefix: u8) -> Option<Self> {
        let bits: u8 = if address.is_ipv4() { 32 } else { 128 };
        let host_bits = u32::from(bits.checked_sub(prefix)?);
        let mask = u128::MAX.checked_shl(host_bits).unwrap_or(0);
        Some(Self { address: like(address, number(address) & mask)?, prefix })
    }

    /// The lowest address.
    #[must_use]
    pub fn address(self) -> IpAddr {
        self.address
    }

    /// The prefix length, in bits.
    #[must_use]
    pub fn prefix(self) -> u8 {
        self.prefix
    }

    /// Whether the address is in the subnet.
    #[must_use]
    pub fn contains(self, address: IpAddr) -> bool {
        Self::around(address, self.prefix) == Some(self)
    }

    /// Whether the subnets have an address in common.
    #[must_use]
    pub fn overlaps(self, other: Self) -> bool {
        self.contains(other.address) || other.contains(self.address)
    }

    /// The address at an offset from the lowest one, if it is in the subnet.
    #[must_use]
    pub fn nth(self, offset: u128) -> Option<IpAddr> {
        let address = like(self.address, number(self.address).checked_add(offset)?)?;
        self.contains(address).then_some(address)
    }

    /// The inverse of [`Self::nth`].
    #[must_use]
    pub fn offset(self, address: IpAddr) -> Option<u128> {
        self.contains(address).then(|| number(address) - number(self.address))
    }

    /// The gateway's address: the second one, if the subnet has more than one.
    #[must_use]
    pub fn gateway(self) -> IpAddr {
        self.nth(1).unwrap_or(self.address)
    }

    /// The offsets that NICs can have: not the lowest, the gateway's or the highest (broadcast).
    #[must_use]
    pub fn hosts(self) -> RangeInclusive<u128> {
        let all = if self.address.is_ipv4() { u128::from(u32::MAX) } else { u128::MAX };
        2..=all.checked_shr(u32::from(self.prefix)).unwrap_or(0).saturating_sub(1)
    }

    /// Whether a NIC can have the address.
    #[must_use]
    pub fn has_host(self, address: IpAddr) -> bool {
        self.offset(address).is_some_and(|offset| self.hosts().contains(&offset))
    }
}

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(u32::from(address)),
        IpAddr::V6(address) => u128::from(address),
    }
}

/// An address of the same family as `model`.
fn like(model: IpAddr, number: u128) -> Option<IpAddr> {
    match model {
        IpAddr::V4(_) => u32::try_from(number).ok().map(|it| IpAddr::V4(Ipv4Addr::from(it))),
        IpAddr::V6(_) => Some(IpAddr::V6(Ipv6Addr::from(number))),
    }
}

impl FromStr for Subnet {
    type Err = InvalidSubnet;

    fn from_str(text: &str) -> Result<Self, InvalidSubnet> {
        let read = || {
            let (address, prefix) = text.trim().split_once('/')?;
            let address: IpAddr = address.parse().ok()?;
            Some((address, Self::around(address, prefix.parse().ok()?)?))
        };
        let shown: String = text.chars().take(60).flat_map(char::escape_debug).collect();
        match read() {
            Some((address, subnet)) if subnet.address == address => Ok(subnet),
            Some((_, subnet)) => Err(InvalidSubnet(format!(
                "`{shown}` is an address, not a subnet: did you mean {subnet}?"
            ))),
            None => Err(InvalidSubnet(format!(
                "`{shown}` is not a subnet such as 10.10.0.0/24 or fd10::/64"
            ))),
        }
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix)
    }
}

impl Serialize for Subnet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Subnet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subnet(text: &str) -> Subnet {
        text.parse().unwrap()
    }

    #[test]
    fn hosts_exclude_the_gateway_and_both_ends() {
        let small = subnet("10.0.0.8/30");
        assert_eq!((small.gateway().to_string().as_str(), small.hosts()), ("10.0.0.9", 2..=2));
        let is_host = |last: u8| small.has_host(IpAddr::from([10, 0, 0, last]));
        assert_eq!((0..20).filter(|last| is_host(*last)).collect::<Vec<u8>>(), [10]);
        assert_eq!(subnet("fd10::/64").nth(0x12).unwrap().to_string(), "fd10::12");
        assert!(subnet("10.0.0.1/32").hosts().is_empty());
        assert_eq!(subnet("255.255.255.0/24").nth(256), None);
    }

    #[test]
    fn overlap_is_symmetric_and_within_one_family() {
        let (wide, narrow) = (subnet("10.0.0.0/8"), subnet("10.9.0.0/24"));
        assert!(wide.overlaps(narrow) && narrow.overlaps(wide));
        assert!(!narrow.overlaps(subnet("10.9.1.0/24")));
        assert!(!subnet("::/0").overlaps(wide));
    }

    #[test]
    fn an_address_is_not_a_subnet() {
        let error = "10.1.2.3/24".parse::<Subnet>().unwrap_err().to_string();
        assert!(error.ends_with("did you mean 10.1.2.0/24?"), "{error}");
        for bad in ["10.0.0.0", "10.0.0.0/33", "fd00::/129", "lan/24", ""] {
            assert!(bad.parse::<Subnet>().is_err(), "{bad}");
        }
    }
}
