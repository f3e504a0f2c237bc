//! The kernel settings that overlays and cluster links need. Each is written only if it differs.

use std::io::ErrorKind;
use std::path::Path;

use super::NetworkError;
use super::bridge::entries;

fn get(setting: &str) -> Option<String> {
    let text = std::fs::read_to_string(format!("/proc/sys/net/{setting}")).ok()?;
    Some(text.trim().to_owned())
}

/// A kernel without IPv6 lacks its settings, which is no error.
fn set(setting: &str, value: &str) -> Result<(), NetworkError> {
    if get(setting).as_deref() == Some(value) {
        return Ok(());
    }
    let path = format!("/proc/sys/net/{setting}");
    match std::fs::write(&path, value) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        written => written.map_err(NetworkError::io("writing", &path)),
    }
}

/// The most connections that the kernel tracks. `None` until a table has loaded `nf_conntrack`.
pub(super) fn connection_table_size() -> Option<u32> {
    get("netfilter/nf_conntrack_max")?.parse().ok()
}

/// Makes a strict reverse path filter loose. The kernel uses the higher of the two settings.
pub(super) fn loosen_rp_filter(interface: &str) -> Result<(), NetworkError> {
    let setting = format!("ipv4/conf/{interface}/rp_filter");
    let mode = get("ipv4/conf/all/rp_filter").max(get(&setting));
    if mode.as_deref() == Some("1") { set(&setting, "2") } else { Ok(()) }
}

pub(super) fn disable_ipv6(interface: &str) -> Result<(), NetworkError> {
    set(&format!("ipv6/conf/{interface}/disable_ipv6"), "1")
}

/// The gateway answers only for its own addresses, and learns no routes from guests.
pub(super) fn configure_gateway(bridge: &str, has_ipv6: bool) -> Result<(), NetworkError> {
    for (setting, value) in [("arp_ignore", "1"), ("arp_announce", "2"), ("rp_filter", "1")] {
        set(&format!("ipv4/conf/{bridge}/{setting}"), value)?;
    }
    // `addr_gen_mode` 1 creates no link-local address: all nodes are given the same one.
    let settings = [
        ("accept_ra", "0"),
        ("accept_redirects", "0"),
        ("addr_gen_mode", "1"),
        ("disable_ipv6", if has_ipv6 { "0" } else { "1" }),
    ];
    settings
        .into_iter()
        .try_for_each(|(name, value)| set(&format!("ipv6/conf/{bridge}/{name}"), value))
}

/// Whether IP forwarding is on only for overlays, or is about to be. The file `claim` remembers that.
/// Such forwarding is turned off again when it is no longer needed.
pub(super) fn claim_forwarding(
    claim: &Path,
    is_ipv6: bool,
    is_needed: bool,
) -> Result<bool, NetworkError> {
    let setting = if is_ipv6 { "ipv6/conf/all/forwarding" } else { "ipv4/ip_forward" };
    let name = claim.display().to_string();
    if is_needed && get(setting).as_deref() == Some("0") {
        std::fs::write(claim, "").map_err(NetworkError::io("writing", &name))?;
    } else if !is_needed && claim.exists() {
        set(setting, "0")?;
        std::fs::remove_file(claim).map_err(NetworkError::io("removing", &name))?;
    }
    Ok(claim.exists())
}

pub(super) fn forward_ipv4(bridge: &str) -> Result<(), NetworkError> {
    set("ipv4/ip_forward", "1")?;
    set(&format!("ipv4/conf/{bridge}/forwarding"), "1")
}

pub(super) fn forward_ipv6() -> Result<(), NetworkError> {
    if get("ipv6/conf/all/forwarding").as_deref() != Some("0") {
        return Ok(());
    }
    // A router ignores router advertisements unless `accept_ra` is 2. The node would lose its routes.
    for interface in entries(Path::new("/proc/sys/net/ipv6/conf")) {
        let setting = format!("ipv6/conf/{interface}/accept_ra");
        if get(&setting).as_deref() == Some("1") {
            set(&setting, "2")?;
        }
    }
    set("ipv6/conf/all/forwarding", "1")
}
