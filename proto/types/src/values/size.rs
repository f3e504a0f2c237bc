//! Sizes as people write them: `256MiB`, `2G`, `1.5GiB`, `1048576`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A number of bytes. Written with a binary unit (K, Ki or KiB, and so on up to TiB, in either
/// case) or as plain bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ByteSize(pub u64);

/// Why a text is not a [`ByteSize`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidSize(pub String);

impl std::error::Error for InvalidSize {}

impl fmt::Display for InvalidSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown: String = self.0.chars().take(40).flat_map(char::escape_debug).collect();
        write!(f, "`{shown}` is not a size: ")?;
        let (number, unit) = split(&self.0);
        let power = ["kb", "mb", "gb", "tb"].into_iter().zip(1_u32..).find(|(it, _)| *it == unit);
        let choice = power.and_then(|(_, power)| {
            let (binary, _) = UNITS.iter().find(|(_, shift)| *shift == 10 * power)?;
            Some((binary, scaled(number, 1000_u64.pow(power), 1)?))
        });
        match choice {
            Some((binary, bytes)) => write!(
                f,
                "{} is ambiguous; write {number}{binary} for the binary unit that VM tools use, or \
                 {bytes} for the decimal number of bytes",
                unit.to_uppercase()
            ),
            None => f.write_str("write a number with KiB, MiB, GiB or TiB, as in 512MiB"),
        }
    }
}

/// What a small VM takes of its node beside the guest's memory: page tables, queues, buffers, the
/// process itself. [`crate::VmOverhead`] has the figure for any VM.
pub const VM_OVERHEAD_BYTES: u64 = 48 << 20;

/// The least that a VM takes of its node's memory, and what releases up to 0.2.0 count for each VM.
/// See [`crate::VmOverhead::needs_bytes`].
#[must_use]
pub const fn vm_needs_bytes(guest_memory_bytes: u64) -> u64 {
    guest_memory_bytes.saturating_add(VM_OVERHEAD_BYTES)
}

const UNITS: [(&str, u32); 5] = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10), ("", 0)];

impl ByteSize {
    /// Parses the size of a disk or of memory from a command line. Other tools read a number without
    /// a unit as MiB or GiB, so a small one is refused.
    ///
    /// # Errors
    /// The message for the user.
    pub fn from_input(text: &str) -> Result<Self, String> {
        let size = text.parse::<Self>().map_err(|error| error.to_string())?;
        match Self::missing_unit(size.0).filter(|_| split(text).1.is_empty()) {
            Some(hint) => Err(hint),
            None => Ok(size),
        }
    }

    /// The message for a number without a unit that is too small to mean bytes.
    #[must_use]
    pub fn missing_unit(number: u64) -> Option<String> {
        let meant = match number {
            1..1024 => format!("{number}MiB or {number}GiB"),
            1024..0x10_0000 => format!("{number}MiB"),
            _ => return None,
        };
        Some(format!("{number} is read as bytes; did you mean {meant}?"))
    }

    /// Whether the first release reads this spelling: a whole number, and a unit from `UNITS`.
    pub(crate) fn is_first_release_form(text: &str) -> bool {
        let digits = UNITS.iter().find_map(|(unit, _)| text.trim().strip_suffix(unit));
        digits.is_some_and(|digits| digits.trim_end().parse::<u64>().is_ok())
    }
}

/// The number, and the unit in lower case.
fn split(text: &str) -> (&str, String) {
    let text = text.trim();
    let number = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    (number.trim_end(), text[number.len()..].to_ascii_lowercase())
}

/// A decimal number times `unit`. An inexact result is rounded up to a multiple of `step`.
fn scaled(number: &str, unit: u64, step: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    if fraction.len() > 18 || !fraction.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let whole: u64 = if whole.is_empty() && number.len() > 1 { 0 } else { whole.parse().ok()? };
    let divisor = 10_u128.pow(u32::try_from(fraction.len()).ok()?) * u128::from(step);
    let steps = (fraction.parse::<u128>().ok()? * u128::from(unit)).div_ceil(divisor);
    whole.checked_mul(unit)?.checked_add(u64::try_from(steps).ok()? * step)
}

impl FromStr for ByteSize {
    type Err = InvalidSize;

    fn from_str(text: &str) -> Result<Self, InvalidSize> {
        let (number, unit) = split(text);
        // Memory needs whole MiB and a disk whole sectors, which `1.1G` is not unless it is rounded.
        let bytes = match unit.as_str() {
            "" | "b" => number.parse().ok(),
            "k" | "ki" | "kib" => scaled(number, 1 << 10, 1),
            "m" | "mi" | "mib" => scaled(number, 1 << 20, 1 << 10),
            "g" | "gi" | "gib" => scaled(number, 1 << 30, 1 << 20),
            "t" | "ti" | "tib" => scaled(number, 1 << 40, 1 << 20),
            _ => None,
        };
        bytes.map(Self).ok_or_else(|| InvalidSize(text.to_owned()))
    }
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (unit, shift) = UNITS
            .iter()
            .find(|(_, shift)| self.0 != 0 && self.0.trailing_zeros() >= *shift)
            .unwrap_or(&("", 0));
        write!(f, "{}{unit}", self.0 >> shift)
    }
}

impl Serialize for ByteSize {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ByteSize {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl serde::de::Visitor<'_> for Visitor {
            type Value = ByteSize;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a size such as 512MiB")
            }
            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<ByteSize, E> {
                text.parse().map_err(E::custom)
            }
            fn visit_u64<E: serde::de::Error>(self, bytes: u64) -> Result<ByteSize, E> {
                Ok(ByteSize(bytes))
            }
            fn visit_i64<E: serde::de::Error>(self, bytes: i64) -> Result<ByteSize, E> {
                u64::try_from(bytes).map(ByteSize).map_err(E::custom)
            }
        }
        deserializer.deserialize_any(Visitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_round_trip() {
        for (text, bytes) in [("64MiB", 64 << 20), ("1GiB", 1 << 30), ("512", 512), ("3KiB", 3072)]
        {
            assert_eq!(text.parse(), Ok(ByteSize(bytes)));
            assert_eq!(ByteSize(bytes).to_string().parse(), Ok(ByteSize(bytes)));
        }
        for bad in
            ["", "MiB", "-1", "1.5", "1.G", "1,5G", "1.2.3G", "1e3G", "64MB", "99999999999TiB"]
        {
            assert!(bad.parse::<ByteSize>().is_err(), "{bad}");
        }
    }

    #[test]
    fn sizes_are_read_as_other_vm_tools_read_them() {
        for (text, bytes) in [
            ("2G", 2 << 30),
            ("2g", 2 << 30),
            ("2Gi", 2 << 30),
            (" 2 gib ", 2 << 30),
            ("512M", 512 << 20),
            ("1.5GiB", 1536 << 20),
            (".5T", 512 << 30),
            ("1.1G", 1127 << 20),
            ("512B", 512),
        ] {
            assert_eq!(text.parse(), Ok(ByteSize(bytes)), "{text}");
            assert!(!ByteSize::is_first_release_form(text), "{text}");
        }
    }

    #[test]
    fn an_ambiguous_or_missing_unit_names_the_choice() {
        let error = ByteSize::from_input("1.5gb").unwrap_err();
        for part in ["GB is ambiguous", "write 1.5GiB", "or 1500000000 "] {
            assert!(error.contains(part), "{error}");
        }
        let error = ByteSize::from_input("20480").unwrap_err();
        assert_eq!(error, "20480 is read as bytes; did you mean 20480MiB?");
        assert!(ByteSize::from_input("20").unwrap_err().ends_with("20MiB or 20GiB?"));
        for (text, bytes) in [("20480B", 20_480), ("1048576", 1 << 20), ("0", 0)] {
            assert_eq!(ByteSize::from_input(text), Ok(ByteSize(bytes)));
        }
    }
}
