//! DHCP, DHCPv6, router advertisements and DNS for the guests of one overlay network.
//!
//! The agent runs [`run`] in a child process and writes a [`Config`] to its standard input, as one
//! line of JSON, at the start and after each change. The process answers with one line: [`READY`],
//! or a problem. It exits at the end of its input.
//!
//! There are no leases to store. An address belongs to a NIC, so every node gives the same answer.
//!
//! | Modules | Role |
//! | --- | --- |
//! | `server`, `resolver` | The process and its threads; DNS sockets and forwarding |
//! | `sockets`, `jail` | Privileged setup; confinement before the first packet is read |
//! | `directory`, `dhcp4`, `dhcp6`, `advertisement`, `dns`, `wire` | Pure functions from a request to its reply |

mod advertisement;
mod config;
mod dhcp4;
mod dhcp6;
mod directory;
mod dns;
mod jail;
mod resolver;
mod server;
mod sockets;
#[cfg(test)]
mod tests;
mod wire;

pub use config::{Config, Gateway4, Gateway6, Host, Network, parse_resolv_conf};
pub use directory::Directory;
pub use dns::Resolution;
pub use server::{READY, run};
