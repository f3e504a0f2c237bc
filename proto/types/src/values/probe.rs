//! By what a guest shows that it lives, as documents have it: `guest-agent`, `10.0.0.5:5432`.

use core::net::SocketAddr;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// What a guest answers to while it lives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LifeSign {
    /// Its guest agent answers.
    GuestAgent,
    /// It accepts a TCP connection there.
    Port(SocketAddr),
}

/// Why a text is not a [`LifeSign`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is neither guest-agent nor ADDRESS:PORT, as in 10.0.0.5:5432 or [fd00::5]:5432")]
pub struct InvalidLifeSign(pub String);

const GUEST_AGENT: &str = "guest-agent";

impl FromStr for LifeSign {
    type Err = InvalidLifeSign;

    fn from_str(text: &str) -> Result<Self, InvalidLifeSign> {
        if text == GUEST_AGENT {
            return Ok(Self::GuestAgent);
        }
        let invalid = |_| InvalidLifeSign(text.chars().take(80).collect());
        text.parse::<SocketAddr>().map(Self::Port).map_err(invalid)
    }
}

impl fmt::Display for LifeSign {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::GuestAgent => f.write_str(GUEST_AGENT),
            Self::Port(address) => write!(f, "{address}"),
        }
    }
}

impl Serialize for LifeSign {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for LifeSign {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl serde::de::Visitor<'_> for Visitor {
            type Value = LifeSign;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("\"guest-agent\" or \"ADDRESS:PORT\"")
            }
            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<LifeSign, E> {
                text.parse().map_err(E::custom)
            }
        }
        deserializer.deserialize_str(Visitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signs_of_life_round_trip() {
        for text in ["guest-agent", "10.0.0.5:5432", "[fd00::5]:80"] {
            assert_eq!(text.parse::<LifeSign>().unwrap().to_string(), text);
        }
        for bad in ["", "guest", "10.0.0.5", "db:5432", "10.0.0.5:65536"] {
            assert!(bad.parse::<LifeSign>().is_err(), "{bad}");
        }
    }
}
