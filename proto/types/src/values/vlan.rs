//! VLAN IDs and ranges of them: `10`, `"20-29"`.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The usable VLAN IDs. IEEE 802.1Q reserves 0 and 4095.
pub const VLAN_IDS: RangeInclusive<u16> = 1..=4094;

/// One VLAN ID or a range of consecutive IDs, all within [`VLAN_IDS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct VlanRange {
    first: u16,
    last: u16,
}

/// Why a text is not a [`VlanRange`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a VLAN ID from 1 to 4094, or a range such as \"20-29\"")]
pub struct InvalidVlanRange(pub String);

impl VlanRange {
    /// `None` if an ID is reserved or `first` is greater than `last`.
    #[must_use]
    pub fn new(first: u16, last: u16) -> Option<Self> {
        let valid = VLAN_IDS.contains(&first) && VLAN_IDS.contains(&last) && first <= last;
        valid.then_some(Self { first, last })
    }

    /// The lowest ID.
    #[must_use]
    pub fn first(self) -> u16 {
        self.first
    }

    /// The highest ID.
    #[must_use]
    pub fn last(self) -> u16 {
        self.last
    }

    /// All IDs in the range.
    #[must_use]
    pub fn ids(self) -> RangeInclusive<u16> {
        self.first..=self.last
    }
}

impl FromStr for VlanRange {
    type Err = InvalidVlanRange;

    fn from_str(text: &str) -> Result<Self, InvalidVlanRange> {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let id = |digits: &str| digits.trim().parse::<u16>().ok();
        let range = id(first).zip(id(last)).and_then(|(first, last)| Self::new(first, last));
        range.ok_or_else(|| InvalidVlanRange(text.chars().take(40).collect()))
    }
}

impl fmt::Display for VlanRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last {
            write!(f, "{}", self.first)
        } else {
            write!(f, "{}-{}", self.first, self.last)
        }
    }
}

impl Serialize for VlanRange {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.first == self.last {
            serializer.serialize_u16(self.first)
        } else {
            serializer.collect_str(self)
        }
    }
}

impl<'de> Deserialize<'de> for VlanRange {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl serde::de::Visitor<'_> for Visitor {
            type Value = VlanRange;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a VLAN ID such as 10, or a range such as \"20-29\"")
            }
            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<VlanRange, E> {
                text.parse().map_err(E::custom)
            }
            fn visit_u64<E: serde::de::Error>(self, id: u64) -> Result<VlanRange, E> {
                self.visit_str(&id.to_string())
            }
            fn visit_i64<E: serde::de::Error>(self, id: i64) -> Result<VlanRange, E> {
                self.visit_str(&id.to_string())
            }
        }
        deserializer.deserialize_any(Visitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_ranges_round_trip() {
        let ranges: Vec<VlanRange> = serde_json::from_str(r#"[10, "20-29", "4094"]"#).unwrap();
        let ids: Vec<_> = ranges.iter().map(|range| range.ids()).collect();
        assert_eq!(ids, [10..=10, 20..=29, 4094..=4094]);
        assert_eq!(serde_json::to_string(&ranges).unwrap(), r#"[10,"20-29",4094]"#);
        for bad in ["", "0", "4095", "-1", "29-20", "1-2-3", "65546", "ten"] {
            assert!(bad.parse::<VlanRange>().is_err(), "{bad}");
        }
    }
}
