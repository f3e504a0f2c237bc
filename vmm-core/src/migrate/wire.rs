//! The frames of the migration protocol, and the messages of the control connection.
//!
//! ```text
//! frame   kind u8 | 0 u8 | 0 u16 | length u32 | crc32 u32 | payload
//! ```
//!
//! Integers are little-endian. The CRC-32 covers kind, length and payload; the network is covered
//! by TLS, this finds damage before and after it. Payloads of `Hello` and `Accept` may grow at their end:
//! what a reader does not know there, it ignores.

use super::stream::{Patience, Stream, flush, read_exact, write_all};
use super::{StreamError, Subject};
use crate::state::STATE_BYTES_MAX;

/// Oldest protocol version that this build speaks.
pub const PROTOCOL_MIN: u16 = 1;
/// Newest protocol version that this build speaks.
pub const PROTOCOL_MAX: u16 = 3;
/// The first version in which a VM can run before all of its memory has come.
pub(crate) const POST_COPY_SINCE: u16 = 2;
/// The first version in which pages may come compressed.
pub(crate) const COMPRESSED_SINCE: u16 = 3;
/// Most data connections of one migration.
pub(crate) const DATA_CONNECTIONS_MAX: u16 = 16;
/// Bytes before a frame's payload.
pub(crate) const HEADER_BYTES: usize = 12;
/// Most bytes of a batch of pages.
pub(crate) const PAGES_BYTES_MAX: usize = 2 << 20;
/// Most bytes of a bitmap of missing pages: that of 2 TiB.
pub(crate) const MISSING_BYTES_MAX: usize = 64 << 20;
/// Most pages that are asked for at once: all of them fit a batch.
pub(crate) const REQUEST_PAGES_MAX: usize = 32;

/// The payload of a `Committed` frame that lets the target run the VM at once. Earlier releases ignore it.
pub(crate) const HANDOVER: &[u8] = b"handover";

const CONTROL_BYTES_MAX: usize = 64 << 10;
const REGIONS_MAX: usize = 64;
const DISKS_MAX: u16 = 64;
const TEXT_BYTES_MAX: usize = 4096;
const MAGIC: u32 = u32::from_le_bytes(*b"HFMG");
/// A payload is allocated in steps, as it arrives: a length alone costs a hostile peer nothing.
const READ_STEP: usize = 1 << 20;

/// What a frame holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    Hello = 1,
    Accept = 2,
    Attach = 3,
    Pages = 4,
    RoundEnd = 5,
    RoundAck = 6,
    State = 7,
    Ready = 8,
    Committed = 9,
    Abandoned = 10,
    Running = 11,
    Failed = 12,
    /// Post-copy: the pages that the target does not have yet.
    Missing = 13,
    /// Of these the target wants some now; or none, to see whether the source is still there. Answered with `Pages`.
    Request = 14,
    /// The target has them all; answered with the same.
    Fetched = 15,
    /// The payload of a `Pages` frame as one zstd frame (RFC 8878); it stands wherever that may, but for answers.
    Compressed = 16,
}

impl std::fmt::Display for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "type {}", *self as u8)
    }
}

impl Kind {
    fn parse(code: u8) -> Option<Self> {
        use Kind::*;
        let all = [
            Hello, Accept, Attach, Pages, RoundEnd, RoundAck, State, Ready, Committed, Abandoned,
            Running, Failed, Missing, Request, Fetched, Compressed,
        ];
        all.into_iter().find(|kind| *kind as u8 == code)
    }

    fn payload_max(self) -> usize {
        match self {
            Self::Pages | Self::Compressed => PAGES_BYTES_MAX,
            Self::State => STATE_BYTES_MAX,
            Self::Missing => MISSING_BYTES_MAX,
            _ => CONTROL_BYTES_MAX,
        }
    }
}

/// Fills in the header of a frame whose payload stands behind `HEADER_BYTES` in `frame`.
pub(crate) fn seal(kind: Kind, frame: &mut [u8]) -> Result<(), StreamError> {
    let length =
        frame.len().checked_sub(HEADER_BYTES).filter(|length| *length <= kind.payload_max());
    let length = length.and_then(|length| u32::try_from(length).ok());
    let length = length
        .ok_or_else(|| StreamError::protocol(format!("a {kind} frame of {} bytes", frame.len())))?;
    let crc = checksum(kind, length, &frame[HEADER_BYTES..]);
    frame[..4].copy_from_slice(&[kind as u8, 0, 0, 0]);
    frame[4..8].copy_from_slice(&length.to_le_bytes());
    frame[8..12].copy_from_slice(&crc.to_le_bytes());
    Ok(())
}

fn checksum(kind: Kind, length: u32, payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&[kind as u8]);
    hasher.update(&length.to_le_bytes());
    hasher.update(payload);
    hasher.finalize()
}

/// Sends one frame at once.
pub(crate) fn send(
    stream: &mut dyn Stream,
    kind: Kind,
    payload: &[u8],
    patience: Patience<'_>,
) -> Result<(), StreamError> {
    let mut frame = vec![0; HEADER_BYTES];
    frame.extend_from_slice(payload);
    seal(kind, &mut frame)?;
    let doing = "sending to the other side";
    write_all(stream, &frame, patience, doing)?;
    flush(stream, patience, doing)
}

/// Receives one frame into `payload`, of one of the kinds `expected`. The wait for its first byte and the
/// frame itself each have the patience's limit. A `Failed` frame is an error with the peer's words.
pub(crate) fn receive(
    stream: &mut dyn Stream,
    payload: &mut Vec<u8>,
    expected: &[Kind],
    patience: Patience<'_>,
    doing: &'static str,
) -> Result<Kind, StreamError> {
    let mut header = [0; HEADER_BYTES];
    read_exact(stream, &mut header[..1], patience, doing)?;
    read_exact(stream, &mut header[1..], patience, doing)?;
    let [code, zero, zeros @ ..] = header;
    let kind = Kind::parse(code).filter(|_| zero == 0 && zeros[..2] == [0, 0]);
    let kind =
        kind.ok_or_else(|| StreamError::protocol(format!("unknown frame {code} while {doing}")))?;
    if kind != Kind::Failed && !expected.contains(&kind) {
        return Err(StreamError::protocol(format!("a {kind} frame while {doing}")));
    }
    let mut fields = Fields(&header[4..]);
    let (length, crc) = (fields.u32()?, fields.u32()?);
    let size = usize::try_from(length).unwrap_or(usize::MAX);
    if size > kind.payload_max() {
        return Err(StreamError::protocol(format!("a {kind} frame of {length} bytes")));
    }
    // What an earlier frame left is overwritten, not cleared first.
    payload.truncate(size);
    let mut done = 0;
    loop {
        read_exact(stream, &mut payload[done..], patience, doing)?;
        done = payload.len();
        if done == size {
            break;
        }
        payload.resize(size.min(done + READ_STEP), 0);
    }
    if checksum(kind, length, payload) != crc {
        return Err(StreamError::protocol(format!("a damaged {kind} frame while {doing}")));
    }
    if kind == Kind::Failed {
        let reason = String::from_utf8_lossy(&payload[..payload.len().min(TEXT_BYTES_MAX)]);
        return Err(StreamError::Refused { reason: reason.escape_debug().to_string() });
    }
    Ok(kind)
}

/// Bytes of a message that are still to be read.
pub(crate) struct Fields<'a>(pub(crate) &'a [u8]);

impl<'a> Fields<'a> {
    pub(crate) fn bytes(&mut self, count: usize) -> Result<&'a [u8], StreamError> {
        let (bytes, rest) = self
            .0
            .split_at_checked(count)
            .ok_or_else(|| StreamError::protocol("a message that ends too early"))?;
        self.0 = rest;
        Ok(bytes)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], StreamError> {
        let bytes = self.bytes(N)?;
        <[u8; N]>::try_from(bytes)
            .map_err(|_| StreamError::protocol("a message that ends too early"))
    }

    pub(crate) fn u16(&mut self) -> Result<u16, StreamError> {
        self.array().map(u16::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, StreamError> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, StreamError> {
        self.array().map(u64::from_le_bytes)
    }

    fn text(&mut self) -> Result<String, StreamError> {
        let length = usize::from(self.u16()?);
        if length > TEXT_BYTES_MAX {
            return Err(StreamError::protocol(format!("a text of {length} bytes")));
        }
        let bytes = self.bytes(length)?.to_vec();
        String::from_utf8(bytes).map_err(|_| StreamError::protocol("a text that is not UTF-8"))
    }

    /// Nothing may be left.
    pub(crate) fn end(self) -> Result<(), StreamError> {
        match self.0.len() {
            0 => Ok(()),
            left => Err(StreamError::protocol(format!("{left} bytes too many in a message"))),
        }
    }
}

fn put_text(out: &mut Vec<u8>, text: &str) -> Result<(), StreamError> {
    let length = u16::try_from(text.len()).ok().filter(|_| text.len() <= TEXT_BYTES_MAX);
    let length =
        length.ok_or_else(|| StreamError::protocol(format!("a text of {} bytes", text.len())))?;
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(text.as_bytes());
    Ok(())
}

/// One region of guest memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RegionLayout {
    /// Guest-physical address of its first byte.
    pub(crate) start: u64,
    /// Its size.
    pub(crate) bytes: u64,
}

impl std::fmt::Display for RegionLayout {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} KiB at {:#x}", self.bytes >> 10, self.start)
    }
}

/// One disk that moves with the VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DiskLayout {
    /// Its number among the VM's disks.
    pub(crate) index: u16,
    /// Its size, in sectors of 512 bytes.
    pub(crate) sectors: u64,
}

impl std::fmt::Display for DiskLayout {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "disk {} with {} sectors", self.index, self.sectors)
    }
}

/// The source's first message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Hello {
    pub(crate) protocol_min: u16,
    pub(crate) protocol_max: u16,
    pub(crate) data_connections: u16,
    pub(crate) page_bytes: u32,
    pub(crate) subject: Subject,
    pub(crate) layout: Vec<RegionLayout>,
    pub(crate) disks: Vec<DiskLayout>,
    /// The VM may run at the target before all of its memory is there. One connection more is opened for that, the
    /// last one, by which the target asks for pages.
    pub(crate) post_copy: bool,
}

impl Hello {
    pub(crate) fn encode(&self) -> Result<Vec<u8>, StreamError> {
        let mut out = MAGIC.to_le_bytes().to_vec();
        for field in [self.protocol_min, self.protocol_max, self.data_connections] {
            out.extend_from_slice(&field.to_le_bytes());
        }
        out.extend_from_slice(&self.page_bytes.to_le_bytes());
        out.extend_from_slice(self.subject.vm_id.0.as_bytes());
        out.extend_from_slice(&self.subject.generation.0.to_le_bytes());
        put_text(&mut out, &self.subject.migration_id)?;
        put_text(&mut out, &self.subject.vm_name)?;
        let regions =
            u16::try_from(self.layout.len()).ok().filter(|_| self.layout.len() <= REGIONS_MAX);
        let regions = regions.ok_or_else(|| {
            StreamError::protocol(format!("{} memory regions", self.layout.len()))
        })?;
        out.extend_from_slice(&regions.to_le_bytes());
        for region in &self.layout {
            out.extend_from_slice(&region.start.to_le_bytes());
            out.extend_from_slice(&region.bytes.to_le_bytes());
        }
        let disks = u16::try_from(self.disks.len()).ok().filter(|disks| *disks <= DISKS_MAX);
        let disks = disks
            .ok_or_else(|| StreamError::protocol(format!("{} disks to move", self.disks.len())))?;
        out.extend_from_slice(&disks.to_le_bytes());
        for disk in &self.disks {
            out.extend_from_slice(&disk.index.to_le_bytes());
            out.extend_from_slice(&disk.sectors.to_le_bytes());
        }
        out.extend_from_slice(&u16::from(self.post_copy).to_le_bytes());
        Ok(out)
    }

    pub(crate) fn decode(payload: &[u8]) -> Result<Self, StreamError> {
        let mut fields = Fields(payload);
        if fields.u32()? != MAGIC {
            return Err(StreamError::protocol("not a migration"));
        }
        let [protocol_min, protocol_max, data_connections] =
            [fields.u16()?, fields.u16()?, fields.u16()?];
        let page_bytes = fields.u32()?;
        let vm_id = proto_types::VmId(uuid::Uuid::from_bytes(fields.array()?));
        let generation = proto_types::Generation(fields.u64()?);
        let subject =
            Subject { migration_id: fields.text()?, vm_id, vm_name: fields.text()?, generation };
        let regions = usize::from(fields.u16()?);
        if regions > REGIONS_MAX {
            return Err(StreamError::protocol(format!("{regions} memory regions")));
        }
        let region = |_| Ok(RegionLayout { start: fields.u64()?, bytes: fields.u64()? });
        let layout = (0..regions).map(region).collect::<Result<_, StreamError>>()?;
        // Older sources end here: no disks move with their VMs.
        let count = if fields.0.is_empty() { 0 } else { fields.u16()? };
        if count > DISKS_MAX {
            return Err(StreamError::protocol(format!("{count} disks to move")));
        }
        let disk = |_| Ok(DiskLayout { index: fields.u16()?, sectors: fields.u64()? });
        let disks = (0..count).map(disk).collect::<Result<_, StreamError>>()?;
        let post_copy = !fields.0.is_empty() && fields.u16()? != 0;
        Ok(Self {
            protocol_min,
            protocol_max,
            data_connections,
            page_bytes,
            subject,
            layout,
            disks,
            post_copy,
        })
    }
}

/// The target's answer to [`Hello`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Accept {
    pub(crate) protocol: u16,
    pub(crate) data_connections: u16,
}

impl Accept {
    pub(crate) fn encode(self) -> Vec<u8> {
        [self.protocol.to_le_bytes(), self.data_connections.to_le_bytes()].concat()
    }

    pub(crate) fn decode(payload: &[u8]) -> Result<Self, StreamError> {
        let mut fields = Fields(payload);
        Ok(Self { protocol: fields.u16()?, data_connections: fields.u16()? })
    }
}

/// First message of a data connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Attach {
    pub(crate) index: u16,
    pub(crate) migration_id: String,
    /// How often the source has opened all of its connections anew since the VM runs at the target.
    pub(crate) link: u32,
}

impl Attach {
    pub(crate) fn encode(&self) -> Result<Vec<u8>, StreamError> {
        let mut out = self.index.to_le_bytes().to_vec();
        put_text(&mut out, &self.migration_id)?;
        if self.link > 0 {
            out.extend_from_slice(&self.link.to_le_bytes());
        }
        Ok(out)
    }

    pub(crate) fn decode(payload: &[u8]) -> Result<Self, StreamError> {
        let mut fields = Fields(payload);
        let (index, migration_id) = (fields.u16()?, fields.text()?);
        let link = if fields.0.is_empty() { 0 } else { fields.u32()? };
        fields.end().map(|()| Self { index, migration_id, link })
    }
}

/// The end of a round on one data connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RoundEnd {
    /// The first round is 1.
    pub(crate) round: u32,
    /// Whether the VM is paused and its state follows on the control connection.
    pub(crate) is_last: bool,
    /// Pages that this connection carried in the round, zero pages too.
    pub(crate) pages: u64,
}

impl RoundEnd {
    pub(crate) fn encode(self) -> Vec<u8> {
        let mut out = self.round.to_le_bytes().to_vec();
        out.extend_from_slice(&u32::from(self.is_last).to_le_bytes());
        out.extend_from_slice(&self.pages.to_le_bytes());
        out
    }

    pub(crate) fn decode(payload: &[u8]) -> Result<Self, StreamError> {
        let mut fields = Fields(payload);
        let (round, last, pages) = (fields.u32()?, fields.u32()?, fields.u64()?);
        fields.end()?;
        if last > 1 {
            return Err(StreamError::protocol("an invalid last-round flag"));
        }
        Ok(Self { round, is_last: last == 1, pages })
    }
}

/// What a side has, counted and summed: all pages of a round, or of the whole migration with the state's checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tally {
    /// The round that is acknowledged.
    pub(crate) round: u32,
    /// CRC-32 of the state; 0 in a round's acknowledgement.
    pub(crate) state_crc: u32,
    /// Pages received so far, over all rounds.
    pub(crate) pages: u64,
}

impl std::fmt::Display for Tally {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} pages in round {} (state checksum {:#x})",
            self.pages, self.round, self.state_crc
        )
    }
}

impl Tally {
    pub(crate) fn encode(self) -> Vec<u8> {
        let mut out = self.round.to_le_bytes().to_vec();
        out.extend_from_slice(&self.state_crc.to_le_bytes());
        out.extend_from_slice(&self.pages.to_le_bytes());
        out
    }

    pub(crate) fn decode(payload: &[u8]) -> Result<Self, StreamError> {
        let mut fields = Fields(payload);
        let tally = Self { round: fields.u32()?, state_crc: fields.u32()?, pages: fields.u64()? };
        fields.end().map(|()| tally)
    }
}

/// What a `Request` holds: the frame numbers of the pages.
pub(crate) fn encode_request(frames: &[u64]) -> Vec<u8> {
    frames.iter().flat_map(|frame| frame.to_le_bytes()).collect()
}

/// The pages that a `Request` asks for.
pub(crate) fn decode_request(payload: &[u8]) -> Result<Vec<u64>, StreamError> {
    let (frames, rest) = payload.as_chunks::<8>();
    if frames.len() > REQUEST_PAGES_MAX || !rest.is_empty() {
        return Err(StreamError::protocol(format!("a request of {} bytes", payload.len())));
    }
    Ok(frames.iter().map(|frame| u64::from_le_bytes(*frame)).collect())
}

/// A reason for the peer, cut to what a frame holds.
pub(crate) fn reason_bytes(reason: &str) -> &[u8] {
    &reason.as_bytes()[..reason.len().min(TEXT_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello() -> Hello {
        Hello {
            protocol_min: PROTOCOL_MIN,
            protocol_max: PROTOCOL_MAX,
            data_connections: 2,
            page_bytes: 4096,
            subject: Subject {
                migration_id: "7".to_owned(),
                vm_id: proto_types::VmId(uuid::Uuid::from_u128(7)),
                vm_name: "web".to_owned(),
                generation: proto_types::Generation(3),
            },
            layout: vec![RegionLayout { start: 0, bytes: 1 << 20 }],
            disks: vec![DiskLayout { index: 1, sectors: 8 }],
            post_copy: true,
        }
    }

    #[test]
    fn what_older_sources_do_not_say_is_not_wanted() {
        let bytes = hello().encode().unwrap();
        assert_eq!(Hello::decode(&bytes).unwrap(), hello());
        let version_1 = Hello::decode(&bytes[..bytes.len() - 2]).unwrap();
        assert_eq!(version_1, Hello { post_copy: false, ..hello() });
        for link in [0, 3] {
            let attach = Attach { index: 1, migration_id: "7".to_owned(), link };
            let bytes = attach.encode().unwrap();
            assert_eq!(bytes.len(), 5 + if link == 0 { 0 } else { 4 });
            assert_eq!(Attach::decode(&bytes).unwrap(), attach);
        }
    }

    #[test]
    fn a_request_names_few_pages() {
        let frames: Vec<u64> = (0..32).map(|frame| frame << 40).collect();
        assert_eq!(decode_request(&encode_request(&frames)).unwrap(), frames);
        assert!(decode_request(&[]).unwrap().is_empty());
        for bytes in [7, 33 * 8] {
            assert!(decode_request(&vec![0; bytes]).is_err(), "{bytes}");
        }
    }
}
