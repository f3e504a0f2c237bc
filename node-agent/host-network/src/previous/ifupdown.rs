//! ifupdown: interfaces(5). The interface's stanzas are commented out.

use super::{Previous, is_among, unsupported};
use crate::document::{hex, octets};
use crate::{Host, Link, Refusal, refuse};

const MAIN: &str = "/etc/network/interfaces";
const DIRECTORY: &str = "/etc/network/interfaces.d";
/// Their effect is in the live state, or in /etc/resolv.conf.
const OPTIONS: &str = "address netmask network broadcast gateway metric mtu accept_ra autoconf \
                       dns-nameservers dns-search dns-domain";
const STANZAS: &str = "iface mapping auto rename source source-directory no-auto-down no-scripts";

pub(super) fn find(host: &Host, link: &Link) -> Result<Option<Previous>, Refusal> {
    let name = &link.ifname;
    let mut previous = Previous {
        manager: "ifupdown",
        release: Some(format!("ifdown --force {name}")),
        restore: Some(format!("timeout 90 ifup --force {name}")),
        ..Previous::default()
    };
    let mut has_stanza = false;
    for path in included(host)? {
        let parsed = without(name, path, host.file(path))?;
        has_stanza |= parsed.has_stanza;
        previous.dhcp |= parsed.dhcp;
        if parsed.is_changed {
            previous.permanent.insert(path.to_owned(), parsed.text);
        }
    }
    previous.client_id = client_id(host, link);
    Ok(has_stanza.then_some(previous))
}

fn included(host: &Host) -> Result<Vec<&str>, Refusal> {
    let mut paths = vec![MAIN];
    for line in host.file(MAIN).lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [keyword @ ("source" | "source-directory"), target] = words[..] else { continue };
        let relative = target.strip_prefix("/etc/network/").unwrap_or(target);
        let pattern = relative.strip_prefix("interfaces.d").map(|it| it.trim_start_matches('/'));
        let Some(pattern) = pattern.filter(|it| !it.contains(['/', '?', '['])) else {
            let cause = format!("{MAIN} includes {target}, which Holdfast does not read");
            return refuse(cause, format!("move those files to {DIRECTORY}"));
        };
        let matches = |file: &str| match pattern.split_once('*') {
            _ if keyword == "source-directory" => !file.contains(['.', '~']),
            Some((start, end)) => file.starts_with(start) && file.ends_with(end),
            None => file == pattern,
        };
        let files = host.files.keys().map(String::as_str);
        paths.extend(files.filter(|path| {
            path.strip_prefix(DIRECTORY).and_then(|it| it.strip_prefix('/')).is_some_and(matches)
        }));
    }
    Ok(paths)
}

#[derive(Default)]
struct Parsed {
    text: String,
    is_changed: bool,
    has_stanza: bool,
    dhcp: bool,
}

/// A file without the interface.
fn without(name: &str, path: &str, text: &str) -> Result<Parsed, Refusal> {
    let (mut parsed, mut is_inside) = (Parsed::default(), false);
    let is_alias =
        |word: &str| word.strip_prefix(name).is_some_and(|it| it.starts_with([':', '.', '=']));
    // A backslash continues a line. The marker keeps the line break of a line that stays.
    for line in text.replace("\\\n", "\0").lines() {
        let joined = line.replace('\0', " ");
        let words: Vec<&str> = joined.split_whitespace().collect();
        let (mut is_removed, mut rest) = (false, String::new());
        match words[..] {
            [] => {}
            [first, ..] if first.starts_with('#') => {}
            ["iface", found, ref method @ ..] if found == name => {
                match method {
                    ["inet", "dhcp"] => parsed.dhcp = true,
                    ["inet" | "inet6", "static" | "manual"] | ["inet6", "auto"] => {}
                    _ => return unsupported(name, path, &format!("`{}`", words.join(" "))),
                }
                (is_inside, is_removed, parsed.has_stanza) = (true, true, true);
            }
            [first, ref names @ ..] if is_among(first, STANZAS) || first.starts_with("allow-") => {
                is_inside = false;
                let is_listed = names.contains(&name);
                let is_list = first == "auto" || first.starts_with("allow-");
                let is_nested = path != MAIN && first.starts_with("source");
                if is_nested || (is_listed && !is_list) || names.iter().any(|it| is_alias(it)) {
                    return unsupported(name, path, &format!("`{}`", words.join(" ")));
                }
                let others: Vec<&str> = names.iter().copied().filter(|it| *it != name).collect();
                is_removed = is_listed;
                if is_listed && !others.is_empty() {
                    rest = format!("{first} {}\n", others.join(" "));
                }
            }
            [option, ..] if is_inside && is_among(option, OPTIONS) => is_removed = true,
            // Only the option's name: its value may be a secret.
            [option, ..] if is_inside => return unsupported(name, path, &format!("`{option}`")),
            [option, ref values @ ..] => {
                let takes_it =
                    ["ports", "slaves", "device"].iter().any(|end| option.ends_with(*end));
                if takes_it && values.contains(&name) {
                    return unsupported(name, path, &format!("`{option}` of another interface"));
                }
            }
        }
        parsed.is_changed |= is_removed;
        parsed.text += &match is_removed {
            true => format!("# Moved to Holdfast: {joined}\n{rest}"),
            false => format!("{}\n", line.replace('\0', "\\\n")),
        };
    }
    Ok(parsed)
}

/// dhclient and dhcpcd send a DUID, and the last four octets of the MAC address as the IAID.
fn client_id(host: &Host, link: &Link) -> Option<String> {
    let leases = host.file(&format!("/var/lib/dhcp/dhclient.{}.leases", link.ifname));
    let quoted = leases.lines().find_map(|line| line.strip_prefix("default-duid \""));
    let duid = match quoted {
        Some(quoted) => unescape(quoted.strip_suffix("\";")?)?,
        None if leases.is_empty() => octets(host.file("/var/lib/dhcpcd/duid").trim())?,
        None => return None,
    };
    Some(format!("ff:{}:{}", link.address.get(6..)?, hex(&duid)))
}

/// A string of dhclient.leases(5), with escapes such as `\001` and `\"`.
fn unescape(text: &str) -> Option<Vec<u8>> {
    let (mut rest, mut bytes) = (text.as_bytes(), Vec::new());
    loop {
        let (byte, after) = match rest {
            [] => return Some(bytes),
            [b'\\', a @ b'0'..=b'3', b, c, after @ ..] => {
                (u8::from_str_radix(std::str::from_utf8(&[*a, *b, *c]).ok()?, 8).ok()?, after)
            }
            [b'\\', byte, after @ ..] | [byte, after @ ..] => (*byte, after),
        };
        bytes.push(byte);
        rest = after;
    }
}
