//! DHCPv4. BusyBox's udhcpc holds the lease and prints each event; this module applies them.

use std::io::{self, BufRead, BufReader};
use std::net::IpAddr;
use std::process::Stdio;
use std::time::Duration;

use super::netlink::{Link, Prefix, Route};
use crate::console::warn;
use crate::kernel;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Lease {
    address: Prefix,
    routes: Vec<Route>,
    mtu: Option<u32>,
    pub(super) dns: Vec<String>,
    pub(super) search: Vec<String>,
}

impl Lease {
    /// Parses what follows the event's name in a line of `dhcp-event` (deploy/guest/container).
    fn parse(line: &str) -> Option<Self> {
        let fields: Vec<&str> = line.split(';').collect();
        let [address, length, routers, routes, mtu, dns, search] = fields[..] else { return None };
        let routes: Vec<&str> = routes.split_whitespace().collect();
        let route = |pair: &[&str; 2]| {
            Some(Route { to: Some(Prefix::parse(pair[0])?), gateway: pair[1].parse().ok()? })
        };
        let mut routes: Vec<Route> = routes.as_chunks().0.iter().filter_map(route).collect();
        // Classless routes replace the routers (RFC 3442).
        if routes.is_empty() {
            let router = routers.split_whitespace().find_map(|it| it.parse().ok());
            routes.extend(router.map(|gateway| Route { to: None, gateway }));
        }
        let is_address = |it: &&str| it.parse::<IpAddr>().is_ok();
        Some(Self {
            address: Prefix(address.parse().ok()?, length.parse().unwrap_or(24)),
            routes,
            mtu: mtu.parse().ok().filter(|mtu| *mtu >= 576),
            dns: dns.split_whitespace().filter(is_address).map(String::from).collect(),
            search: search.split_whitespace().map(String::from).collect(),
        })
    }
}

/// The DHCP client of one NIC.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) name: String,
    pub(super) link: Link,
    pub(super) metric: u32,
    pub(super) lease: Option<Lease>,
}

impl Client {
    /// Never returns. Calls `changed` with each new lease.
    pub(super) fn run(mut self, hostname: &str, changed: impl Fn(&Lease)) {
        loop {
            warn("cannot run the DHCP client", self.follow(hostname, &changed));
            // The OOM killer may have ended it.
            std::thread::sleep(Duration::from_secs(5));
        }
    }

    fn follow(&mut self, hostname: &str, changed: &impl Fn(&Lease)) -> io::Result<()> {
        let options =
            "-f -t 5 -T 1 -A 5 -O mtu -O search -O staticroutes -s /system/bin/dhcp-event";
        let mut command = kernel::tool("udhcpc");
        command.args(options.split(' ')).args(["-i", &self.name]);
        if !hostname.is_empty() {
            command.args(["-x", &format!("hostname:{hostname}")]);
        }
        if let Some(lease) = &self.lease {
            command.args(["-r", &lease.address.0.to_string()]);
        }
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let output = BufReader::new(child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?);
        // The first event is always `deconfig`. After a restart, the address must stay.
        for line in output.split(b'\n').map_while(Result::ok).skip(1) {
            let lease = match String::from_utf8_lossy(&line).split_once(';') {
                Some(("bound" | "renew", fields)) => Lease::parse(fields),
                Some(("deconfig", _)) => None,
                _ => continue,
            };
            if lease != self.lease {
                let applied = self.set(lease);
                warn(format_args!("cannot apply the DHCP lease of {}", self.name), applied);
                self.lease.iter().for_each(changed);
            }
        }
        child.wait().map(drop)
    }

    fn set(&mut self, lease: Option<Lease>) -> io::Result<()> {
        if let Some(old) = std::mem::replace(&mut self.lease, lease) {
            for route in old.routes {
                let _ = self.link.delete_route(route, self.metric);
            }
            if self.lease.as_ref().is_none_or(|new| new.address != old.address) {
                let _ = self.link.delete_address(old.address);
            }
        }
        let Some(lease) = &self.lease else { return Ok(()) };
        self.link.add_address(lease.address)?;
        let mtu = lease.mtu.map_or(Ok(()), |mtu| self.link.set_mtu(mtu));
        let routes = lease.routes.iter().map(|route| self.link.add_route(*route, self.metric));
        routes.fold(mtu, Result::and)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classless_routes_replace_the_router() {
        let lease = Lease::parse("10.0.0.5;24;10.0.0.1 10.0.0.2;;1420;10.0.0.3 x;a.org").unwrap();
        assert_eq!(lease.address, Prefix::parse("10.0.0.5/24").unwrap());
        assert_eq!(lease.routes, [Route { to: None, gateway: [10, 0, 0, 1].into() }]);
        assert_eq!((lease.mtu, lease.dns), (Some(1420), vec!["10.0.0.3".into()]));
        let lease = Lease::parse("10.0.0.5;32;10.0.0.1;10.1.0.0/16 10.0.0.9;68;;").unwrap();
        let route = Route { to: Prefix::parse("10.1.0.0/16"), gateway: [10, 0, 0, 9].into() };
        assert_eq!((lease.routes, lease.mtu), (vec![route], None));
        assert_eq!(Lease::parse(";;;;;;"), None);
    }
}
