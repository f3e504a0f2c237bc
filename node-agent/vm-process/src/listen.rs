//! The listener of an incoming migration.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};

use proto_types::MIGRATION_PORTS;
use vmm_core::gate::boottime_ns;

/// Listens at `address`. Port 0 stands for any free port of [`MIGRATION_PORTS`].
///
/// # Errors
/// The address is not this node's, or all ports are in use.
pub fn listen_for_migration(address: SocketAddr) -> io::Result<TcpListener> {
    if address.port() != 0 {
        return TcpListener::bind(address);
    }
    let mut ports: Vec<u16> = MIGRATION_PORTS.collect();
    // A late connection of an aborted migration should not reach the next one's listener.
    let first = usize::try_from(boottime_ns() / 1000).unwrap_or_default() % ports.len();
    ports.rotate_left(first);
    for port in ports {
        match TcpListener::bind((address.ip(), port)) {
            Err(error) if error.kind() == ErrorKind::AddrInUse => {}
            result => return result,
        }
    }
    let (first, last) = MIGRATION_PORTS.into_inner();
    let message = format!(
        "TCP ports {first} to {last} are all in use: run fewer migrations at once, or stop the \
         program that uses them"
    );
    Err(io::Error::new(ErrorKind::AddrInUse, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn migrations_use_their_range_until_it_is_full() {
        // No other test listens at this address.
        let address = SocketAddr::from(([127, 0, 37, 1], 0));
        let mut listeners = Vec::new();
        let error = loop {
            match listen_for_migration(address) {
                Ok(listener) => {
                    assert!(MIGRATION_PORTS.contains(&listener.local_addr().unwrap().port()));
                    listeners.push(listener);
                }
                Err(error) => break error,
            }
        };
        assert!(listeners.len() > 200, "{}", listeners.len());
        assert!(error.to_string().contains("60000 to 60255 are all in use"), "{error}");
    }
}
