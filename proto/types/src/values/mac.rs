//! MAC addresses in the spellings that other tools print.

use serde::{Deserialize, Deserializer};

/// Parses a unicast MAC address: `52:54:00:12:34:56`, `52-54-00-12-34-56`, `5254.0012.3456`,
/// `525400-123456`, `525400123456` or `52:54:0:12:34:56`, in either case.
#[must_use]
pub fn parse_mac(text: &str) -> Option<[u8; 6]> {
    let mac = with_colons(text).or_else(|| in_groups(text.trim()))?;
    (mac[0] & 1 == 0 && mac != [0; 6]).then_some(mac)
}

/// The usual spelling of a MAC address: lower case, with colons.
#[must_use]
pub fn format_mac(mac: [u8; 6]) -> String {
    mac.map(|octet| format!("{octet:02x}")).join(":")
}

/// The usual spelling of a valid address that the first release cannot read.
pub(crate) fn respelled(text: &str) -> Option<String> {
    parse_mac(text).filter(|_| with_colons(text).is_none()).map(format_mac)
}

/// Reads the `mac` key. Parsed documents have only spellings that every release can read.
pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    Ok(Option::<String>::deserialize(from)?.map(|text| respelled(&text).unwrap_or(text)))
}

/// Exactly what the first release reads.
fn with_colons(text: &str) -> Option<[u8; 6]> {
    let mut mac = [0; 6];
    let mut parts = text.split(':');
    for octet in &mut mac {
        let part = parts.next().filter(|part| part.len() == 2)?;
        *octet = u8::from_str_radix(part, 16).ok()?;
    }
    parts.next().is_none().then_some(mac)
}

fn in_groups(text: &str) -> Option<[u8; 6]> {
    let groups: Vec<&str> = text.split([':', '-', '.', ' ']).collect();
    let widths = match groups.len() {
        // BSD and macOS omit leading zeros.
        6 => 1..=2,
        3 => 4..=4,
        2 => 6..=6,
        1 => 12..=12,
        _ => return None,
    };
    let mut number = 0_u64;
    for group in &groups {
        if !widths.contains(&group.len()) || !group.bytes().all(|it| it.is_ascii_hexdigit()) {
            return None;
        }
        number = (number << (48 / groups.len())) | u64::from_str_radix(group, 16).ok()?;
    }
    let [_, _, mac @ ..] = number.to_be_bytes();
    Some(mac)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spellings_of_other_tools_are_read() {
        for text in [
            "BC-24-11-0A-BB-CC",
            "bc24.110a.bbcc",
            "bc24-110a-bbcc",
            "bc2411-0abbcc",
            "BC24110ABBCC",
            "bc:24:11:a:bb:cc",
            "BC 24 11 0A BB CC",
            "bc:24:11:0a:bb:cc\n",
        ] {
            assert_eq!(respelled(text).as_deref(), Some("bc:24:11:0a:bb:cc"), "{text}");
        }
        assert_eq!(respelled("BC:24:11:0A:BB:CC"), None);
        for bad in
            ["01005E000001", "000000000000", "bc24.110a.bbc", "bc24110abbcg", "bc:24:11::b:c"]
        {
            assert_eq!(parse_mac(bad), None, "{bad}");
        }
    }
}
