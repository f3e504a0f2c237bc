//! TLS 1.3 records (RFC 8446, section 5) with the keys that rustls agreed on: encrypted where they lie
//! before they are sent, decrypted where they were received. Guest memory is so copied once on each side
//! where rustls' own buffers take three copies.
//!
//! Owns the nonces. Invariant: no key encrypts two records with the same sequence number.

use std::io::{self, ErrorKind};

use ring::aead::{
    AES_128_GCM, AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey,
};
use rustls::{ConnectionTrafficSecrets, ContentType};

/// Type, version, length.
pub(super) const HEADER_BYTES: usize = 5;
/// Most bytes of data in a record.
pub(super) const DATA_MAX: usize = 1 << 14;
/// Most bytes that encryption may add: the type, the tag, and what other implementations pad.
const EXPANSION_MAX: usize = 256;
/// Most bytes of a record.
pub(super) const RECORD_MAX: usize = HEADER_BYTES + DATA_MAX + EXPANSION_MAX;
/// What a record holds beside its data: the type and the tag.
const LEAST: usize = 1 + 16;

/// What one side encrypts with.
pub(super) struct RecordKey {
    key: LessSafeKey,
    iv: [u8; NONCE_LEN],
    /// Of the next record.
    sequence: u64,
}

impl RecordKey {
    /// `secrets`: the next record's sequence number, and the key, as rustls gives them.
    pub(super) fn new(secrets: &(u64, ConnectionTrafficSecrets)) -> io::Result<Self> {
        let (sequence, secrets) = secrets;
        let (algorithm, key, iv) = match secrets {
            ConnectionTrafficSecrets::Aes128Gcm { key, iv } => (&AES_128_GCM, key, iv),
            ConnectionTrafficSecrets::Aes256Gcm { key, iv } => (&AES_256_GCM, key, iv),
            ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => (&CHACHA20_POLY1305, key, iv),
            _ => return Err(invalid("an unsupported cipher")),
        };
        let key = UnboundKey::new(algorithm, key.as_ref());
        let key = key.map_err(|_| invalid("a key of the wrong length"))?;
        let iv = iv.as_ref().try_into().map_err(|_| invalid("a nonce of the wrong length"))?;
        Ok(Self { key: LessSafeKey::new(key), iv, sequence: *sequence })
    }

    /// Records that it has encrypted or decrypted.
    pub(super) fn records(&self) -> u64 {
        self.sequence
    }

    /// The next record's nonce (section 5.3).
    fn nonce(&mut self) -> io::Result<Nonce> {
        let mut nonce = self.iv;
        let (_, counted) = nonce.split_at_mut(NONCE_LEN - size_of::<u64>());
        for (byte, number) in counted.iter_mut().zip(self.sequence.to_be_bytes()) {
            *byte ^= number;
        }
        let next = self.sequence.checked_add(1);
        self.sequence = next.ok_or_else(|| invalid("the key's record limit is reached"))?;
        Ok(Nonce::assume_unique_for_key(nonce))
    }

    /// Appends a record with `data`, at most [`DATA_MAX`] bytes, to `out`.
    pub(super) fn seal(
        &mut self,
        kind: ContentType,
        data: &[u8],
        out: &mut Vec<u8>,
    ) -> io::Result<()> {
        let length = u16::try_from(data.len() + LEAST).ok().filter(|_| data.len() <= DATA_MAX);
        let length = length.ok_or_else(|| invalid("too much data for a record"))?.to_be_bytes();
        let header = [u8::from(ContentType::ApplicationData), 3, 3, length[0], length[1]];
        let nonce = self.nonce()?;
        out.extend_from_slice(&header);
        let begin = out.len();
        out.extend_from_slice(data);
        out.push(u8::from(kind));
        let plain = out.get_mut(begin..).unwrap_or_default();
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::from(header), plain);
        out.extend_from_slice(tag.map_err(|_| invalid("a record cannot be encrypted"))?.as_ref());
        Ok(())
    }

    /// Decrypts a whole record where it lies: what it is, and how many bytes of data stand behind its
    /// header now.
    pub(super) fn open(&mut self, record: &mut [u8]) -> io::Result<(ContentType, usize)> {
        let nonce = self.nonce()?;
        let (header, encrypted) = record.split_at_mut(HEADER_BYTES.min(record.len()));
        let plain = self.key.open_in_place(nonce, Aad::from(&*header), encrypted);
        let plain = plain.map_err(|_| invalid("a record failed authentication"))?;
        // The type stands behind the data, and before zeros that hide the length.
        let at = plain.iter().rposition(|byte| *byte != 0);
        let at = at
            .filter(|at| *at <= DATA_MAX)
            .ok_or_else(|| invalid("a record without a content type"))?;
        Ok((ContentType::from(plain[at]), at))
    }
}

/// How long the record is that begins here; `None` until its header is there.
pub(super) fn length(received: &[u8]) -> io::Result<Option<usize>> {
    let Some([kind, _, _, high, low]) = received.first_chunk::<HEADER_BYTES>() else {
        return Ok(None);
    };
    let length = HEADER_BYTES + usize::from(u16::from_be_bytes([*high, *low]));
    let encrypted = ContentType::from(*kind) == ContentType::ApplicationData;
    if !encrypted || !(HEADER_BYTES + LEAST..=RECORD_MAX).contains(&length) {
        return Err(invalid("expected an encrypted record"));
    }
    Ok(Some(length))
}

pub(super) fn invalid(what: &'static str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, what)
}
