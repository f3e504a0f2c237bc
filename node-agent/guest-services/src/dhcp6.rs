//! Stateful DHCPv6 (RFC 8415). A client is identified by its MAC address, not by its DUID, which
//! clones share.

use std::net::Ipv6Addr;

use crate::config::{Host, Network};
use crate::dhcp4::{LEASE_SECONDS, REBIND_SECONDS, RENEW_SECONDS};
use crate::wire::{self, Packet, Reader};

pub(crate) const SERVER_PORT: u16 = 547;
const CLIENT_PORT: u16 = 546;
pub(crate) const ALL_SERVERS: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 1, 2);

// These limits keep a reply within IPv6's minimum MTU.
const MAX_DUID_BYTES: usize = 130;
const MAX_ASSOCIATIONS: usize = 4;
const MAX_ADDRESSES: usize = 4;

const SOLICIT: u8 = 1;
const ADVERTISE: u8 = 2;
const REQUEST: u8 = 3;
const CONFIRM: u8 = 4;
const RENEW: u8 = 5;
const REBIND: u8 = 6;
const REPLY: u8 = 7;
const RELEASE: u8 = 8;
const DECLINE: u8 = 9;
const INFORMATION_REQUEST: u8 = 11;

const CLIENT_ID: u16 = 1;
const SERVER_ID: u16 = 2;
const IA_NA: u16 = 3;
const IA_ADDRESS: u16 = 5;
const PREFERENCE: u16 = 7;
const STATUS: u16 = 13;
const RAPID_COMMIT: u16 = 14;
const DNS_SERVERS: u16 = 23;
const DOMAIN_LIST: u16 = 24;

const SUCCESS: [u8; 2] = [0, 0];
const NO_ADDRESSES: [u8; 2] = [0, 2];
const NOT_ON_LINK: [u8; 2] = [0, 4];

#[derive(Default)]
struct Request<'a> {
    kind: u8,
    transaction: [u8; 3],
    client: Option<&'a [u8]>,
    server: Option<&'a [u8]>,
    is_rapid: bool,
    associations: Vec<Association>,
}

/// An IA_NA option, with the addresses that the client has or wants.
struct Association {
    id: [u8; 4],
    addresses: Vec<Ipv6Addr>,
}

fn parse_options(mut reader: Reader<'_>) -> Option<Vec<(u16, &[u8])>> {
    let mut options = Vec::new();
    while !reader.0.is_empty() {
        let (code, length) = (reader.u16()?, reader.u16()?);
        options.push((code, reader.take(length.into())?));
    }
    Some(options)
}

fn parse_association(value: &[u8]) -> Option<Association> {
    let mut reader = Reader(value);
    let (id, _timers) = (reader.array::<4>()?, reader.take(8)?);
    let options = parse_options(reader)?.into_iter().filter(|(code, _)| *code == IA_ADDRESS);
    let addresses = options.filter_map(|(_, value)| Reader(value).array::<16>());
    Some(Association { id, addresses: addresses.map(Ipv6Addr::from).take(MAX_ADDRESSES).collect() })
}

fn parse(message: &[u8]) -> Option<Request<'_>> {
    let mut reader = Reader(message);
    let (kind, transaction) = (reader.u8()?, reader.array::<3>()?);
    let mut request = Request { kind, transaction, ..Request::default() };
    for (code, value) in parse_options(reader)? {
        match code {
            CLIENT_ID if value.len() <= MAX_DUID_BYTES => request.client = Some(value),
            SERVER_ID => request.server = Some(value),
            RAPID_COMMIT => request.is_rapid = true,
            IA_NA if request.associations.len() < MAX_ASSOCIATIONS => {
                request.associations.push(parse_association(value)?);
            }
            _ => {}
        }
    }
    Some(request)
}

/// RFC 8415 §16.
fn is_valid(request: &Request<'_>, server: &[u8]) -> bool {
    match request.kind {
        SOLICIT | CONFIRM | REBIND => request.client.is_some() && request.server.is_none(),
        REQUEST | RENEW | RELEASE | DECLINE => {
            request.client.is_some() && request.server == Some(server)
        }
        INFORMATION_REQUEST => {
            request.associations.is_empty() && request.server.is_none_or(|id| id == server)
        }
        _ => false,
    }
}

/// The IP packet that answers a packet from `host`.
pub(crate) fn answer(
    network: &Network,
    host: &Host,
    packet: &Packet<'_, Ipv6Addr>,
) -> Option<Vec<u8>> {
    let gateway = network.ipv6?;
    let request = parse(packet.udp_to(SERVER_PORT)?)?;
    // A DUID-LL. It is the same on every node, so a guest renews wherever it runs.
    let server = wire::join(&[&[0, 3, 0, 1], &network.gateway_mac]);
    if packet.destination != ALL_SERVERS || !is_valid(&request, &server) {
        return None;
    }
    let kind = if request.kind == SOLICIT && !request.is_rapid { ADVERTISE } else { REPLY };
    let mut message = wire::join(&[&[kind], &request.transaction]);
    put(&mut message, SERVER_ID, &server)?;
    if let Some(client) = request.client {
        put(&mut message, CLIENT_ID, client)?;
    }
    match request.kind {
        SOLICIT if request.is_rapid => put(&mut message, RAPID_COMMIT, &[])?,
        // With the highest preference, the client does not wait for other servers.
        SOLICIT => put(&mut message, PREFERENCE, &[255])?,
        CONFIRM => put(&mut message, STATUS, &confirm(&request, host)?)?,
        RELEASE | DECLINE => put(&mut message, STATUS, &SUCCESS)?,
        _ => {}
    }
    if !matches!(request.kind, CONFIRM | RELEASE | DECLINE) {
        for (index, association) in request.associations.iter().enumerate() {
            let address = host.ipv6.filter(|_| index == 0);
            put(&mut message, IA_NA, &assign(request.kind, association, address)?)?;
        }
        put(&mut message, DNS_SERVERS, &gateway.address.octets())?;
        if let Some(domain) = wire::encode_name(&network.domain) {
            put(&mut message, DOMAIN_LIST, &domain)?;
        }
    }
    let datagram = wire::udp(SERVER_PORT, CLIENT_PORT, &message)?;
    wire::ipv6(gateway.link_local, packet.source, wire::UDP, datagram)
}

/// Any address but the NIC's own is refused, so that the client solicits a new one.
fn confirm(request: &Request<'_>, host: &Host) -> Option<[u8; 2]> {
    let mut addresses = request.associations.iter().flat_map(|each| &each.addresses).peekable();
    addresses.peek()?;
    Some(if addresses.all(|address| host.ipv6 == Some(*address)) { SUCCESS } else { NOT_ON_LINK })
}

/// The value of the IA_NA option that assigns `address` and withdraws the client's other addresses.
fn assign(kind: u8, association: &Association, address: Option<Ipv6Addr>) -> Option<Vec<u8>> {
    let lease = |address: Ipv6Addr, seconds: u32| {
        wire::join(&[&address.octets(), &seconds.to_be_bytes(), &seconds.to_be_bytes()])
    };
    let (renew, rebind) = (RENEW_SECONDS.to_be_bytes(), REBIND_SECONDS.to_be_bytes());
    let mut value = wire::join(&[&association.id, &renew, &rebind]);
    match address {
        Some(address) => put(&mut value, IA_ADDRESS, &lease(address, LEASE_SECONDS))?,
        None => put(&mut value, STATUS, &NO_ADDRESSES)?,
    }
    if matches!(kind, RENEW | REBIND) {
        for stale in association.addresses.iter().filter(|held| address != Some(**held)) {
            put(&mut value, IA_ADDRESS, &lease(*stale, 0))?;
        }
    }
    Some(value)
}

fn put(message: &mut Vec<u8>, code: u16, value: &[u8]) -> Option<()> {
    message.extend(code.to_be_bytes());
    message.extend(u16::try_from(value.len()).ok()?.to_be_bytes());
    message.extend_from_slice(value);
    Some(())
}
