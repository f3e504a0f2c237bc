//! DNS answers for the network's names and addresses (RFC 1035). Only the question is parsed, so
//! queries of any type can be forwarded unchanged.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::directory::Directory;
use crate::wire::{self, Reader};

const HEADER_BYTES: usize = 12;
const TTL_SECONDS: u32 = 10;
/// Keeps a reply within 512 bytes, so that none is truncated.
const MAX_RECORDS: usize = 8;
/// An EDNS record that announces 1,232 bytes (RFC 6891).
const OPT_RECORD: [u8; 11] = [0, 0, 41, 0x04, 0xd0, 0, 0, 0, 0, 0, 0];

const RESPONSE: u16 = 0x8000;
const OPCODE: u16 = 0x7800;
const AUTHORITATIVE: u16 = 0x0400;
const RECURSION_DESIRED: u16 = 0x0100;
const RECURSION_AVAILABLE: u16 = 0x0080;

const FORMAT_ERROR: u16 = 1;
const SERVER_FAILURE: u16 = 2;
const NO_SUCH_NAME: u16 = 3;
const NOT_IMPLEMENTED: u16 = 4;
const REFUSED: u16 = 5;

const INTERNET: u16 = 1;
const A: u16 = 1;
const PTR: u16 = 12;
const AAAA: u16 = 28;
const IXFR: u16 = 251;
const AXFR: u16 = 252;
const ANY: u16 = 255;

/// A record's type and data.
type Record = (u16, Vec<u8>);

/// What to do with a query.
#[derive(Debug, PartialEq, Eq)]
pub enum Resolution {
    /// Send this reply.
    Reply(Vec<u8>),
    /// Ask the node's resolvers, and send `failure` if none answers.
    Forward { failure: Vec<u8> },
}

struct Question<'a> {
    /// In lower case, without the final dot.
    name: String,
    kind: u16,
    class: u16,
    /// As it was sent. Some clients compare the case of the name in the reply.
    bytes: &'a [u8],
    has_edns: bool,
}

fn parse_question(body: &[u8]) -> Option<Question<'_>> {
    let mut reader = Reader(body);
    let mut name = String::new();
    loop {
        let length = usize::from(reader.u8()?);
        if length == 0 {
            break;
        }
        if !name.is_empty() {
            name.push('.');
        }
        // This also refuses compression: no name precedes the question.
        if length > 63 || name.len() + length > 253 {
            return None;
        }
        for byte in reader.take(length)? {
            // A dot within a label must not separate labels. No VM's name has a question mark.
            let is_plain = byte.is_ascii_graphic() && *byte != b'.';
            name.push(if is_plain { char::from(byte.to_ascii_lowercase()) } else { '?' });
        }
    }
    let (kind, class) = (reader.u16()?, reader.u16()?);
    let bytes = body.get(..body.len() - reader.0.len())?;
    Some(Question { name, kind, class, bytes, has_edns: reader.0.starts_with(&OPT_RECORD[..3]) })
}

pub(crate) fn resolve(directory: &Directory, message: &[u8]) -> Option<Resolution> {
    let mut reader = Reader(message);
    let (id, flags, questions) = (reader.u16()?, reader.u16()?, reader.u16()?);
    reader.take(6)?;
    if flags & RESPONSE != 0 {
        return None;
    }
    let question = parse_question(reader.0).filter(|_| questions == 1);
    let common = RESPONSE | RECURSION_AVAILABLE | (flags & (OPCODE | RECURSION_DESIRED));
    let reply =
        |code: u16, records: &[Record]| encode(id, common | code, question.as_ref(), records);
    let bytes = match &question {
        // Other servers may trust the node's address with updates and zone transfers.
        _ if flags & OPCODE != 0 => reply(NOT_IMPLEMENTED, &[]),
        None => reply(FORMAT_ERROR, &[]),
        Some(asked) if asked.class != INTERNET || matches!(asked.kind, IXFR | AXFR) => {
            reply(REFUSED, &[])
        }
        Some(asked) => match lookup(directory, &asked.name) {
            Lookup::Outside => {
                return Some(Resolution::Forward { failure: reply(SERVER_FAILURE, &[])? });
            }
            Lookup::Missing => reply(AUTHORITATIVE | NO_SUCH_NAME, &[]),
            Lookup::Found(mut records) => {
                records.retain(|(kind, _)| asked.kind == ANY || asked.kind == *kind);
                records.truncate(MAX_RECORDS);
                reply(AUTHORITATIVE, &records)
            }
        },
    };
    bytes.map(Resolution::Reply)
}

enum Lookup {
    Found(Vec<Record>),
    Missing,
    Outside,
}

fn lookup(directory: &Directory, name: &str) -> Lookup {
    let domain = directory.network.domain.as_str();
    if let Some(address) = reverse(name).filter(|address| directory.network.contains(*address)) {
        let vm = directory.names.get(&address);
        let target = vm.and_then(|vm| wire::encode_name(&format!("{vm}.{domain}")));
        return target.map_or(Lookup::Missing, |target| Lookup::Found(vec![(PTR, target)]));
    }
    let in_domain = name.strip_suffix(domain).and_then(|rest| rest.strip_suffix('.'));
    // Without the domain, only a single label matches: a VM must not hide an outside name.
    let vm = in_domain.or((!name.contains('.')).then_some(name));
    let record = |address: &IpAddr| match address {
        IpAddr::V4(address) => (A, address.octets().to_vec()),
        IpAddr::V6(address) => (AAAA, address.octets().to_vec()),
    };
    match vm.and_then(|vm| directory.addresses.get(vm)) {
        Some(addresses) => Lookup::Found(addresses.iter().map(record).collect()),
        None if in_domain.is_some() => Lookup::Missing,
        None if name == domain => Lookup::Found(Vec::new()),
        None => Lookup::Outside,
    }
}

/// The address that a name under `in-addr.arpa` or `ip6.arpa` stands for.
fn reverse(name: &str) -> Option<IpAddr> {
    if let Some(octets) = name.strip_suffix(".in-addr.arpa") {
        let [d, c, b, a] = octets.parse::<Ipv4Addr>().ok()?.octets();
        return Some(IpAddr::V4(Ipv4Addr::new(a, b, c, d)));
    }
    let nibbles: Vec<&str> = name.strip_suffix(".ip6.arpa")?.rsplit('.').collect();
    if nibbles.len() != 32 || nibbles.iter().any(|nibble| nibble.len() != 1) {
        return None;
    }
    let bits = u128::from_str_radix(&nibbles.concat(), 16).ok()?;
    Some(IpAddr::V6(Ipv6Addr::from_bits(bits)))
}

fn encode(
    id: u16,
    flags: u16,
    question: Option<&Question<'_>>,
    records: &[Record],
) -> Option<Vec<u8>> {
    let has_edns = question.is_some_and(|question| question.has_edns);
    let answers = u16::try_from(records.len()).ok()?;
    let header = [id, flags, u16::from(question.is_some()), answers, 0, u16::from(has_edns)];
    let mut message: Vec<u8> = header.into_iter().flat_map(u16::to_be_bytes).collect();
    message.extend_from_slice(question.map(|question| question.bytes).unwrap_or_default());
    for (kind, data) in records {
        // The name is a pointer to the question.
        message.extend([0xc00c, *kind, INTERNET].into_iter().flat_map(u16::to_be_bytes));
        message.extend(TTL_SECONDS.to_be_bytes());
        message.extend(u16::try_from(data.len()).ok()?.to_be_bytes());
        message.extend_from_slice(data);
    }
    if has_edns {
        message.extend(OPT_RECORD);
    }
    Some(message)
}

/// The response code of a resolver's message, if it is a reply to `query`.
fn response_code(query: &[u8], message: &[u8]) -> Option<u16> {
    let mut header = Reader(message.get(..HEADER_BYTES)?);
    let (id, flags) = (header.take(2)?, header.u16()?);
    (query.starts_with(id) && flags & RESPONSE != 0).then_some(flags & 0x000f)
}

/// Whether a resolver's message answers `query`. If it does not, the next resolver is asked.
pub(crate) fn is_answer(query: &[u8], message: &[u8]) -> bool {
    !matches!(response_code(query, message), None | Some(SERVER_FAILURE | REFUSED))
}
