//! Encodes Raft's values for the wire and the disk.
//!
//! openraft is built without its `serde` feature, so its types cannot be serialized. Each one is
//! converted to a type of [`v0`], which defines the bytes. An openraft update can break the
//! conversions at compile time, but cannot change a format.

mod convert;
mod v0;

#[cfg(test)]
mod tests;

use std::io;

use proto_internal::v1::RaftMessage;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tonic::Status;

/// The version of the encoding that this release reads and writes.
pub(crate) const VERSION: u8 = 0;

/// A value that is sent to members or stored.
pub(crate) trait Encoded: Sized + 'static {
    /// The value in encoding version 0. It borrows commands, so encoding does not clone them.
    type V0<'a>: Serialize + DeserializeOwned
    where
        Self: 'a;

    fn to_v0(&self) -> Self::V0<'_>;

    /// Fails for a value that openraft cannot represent.
    fn from_v0(v0: Self::V0<'static>) -> io::Result<Self>;
}

fn invalid(error: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

pub(crate) fn encode<T: Encoded>(value: &T) -> io::Result<Vec<u8>> {
    encode_after(&[], value)
}

/// Encodes a value into a buffer that begins with `header`.
pub(crate) fn encode_after<T: Encoded>(header: &[u8], value: &T) -> io::Result<Vec<u8>> {
    let mut bytes = header.to_vec();
    postcard::to_extend(&value.to_v0(), &mut bytes).map_err(invalid)?;
    Ok(bytes)
}

pub(crate) fn decode<T: Encoded>(bytes: &[u8]) -> io::Result<T> {
    let v0 = crate::decode::first::<T::V0<'static>>(bytes);
    T::from_v0(v0.map_err(|error| invalid(format!("damaged Raft data: {error}")))?)
}

/// Refuses data in an encoding that this release does not know.
pub(crate) fn check_version(version: u32) -> io::Result<()> {
    if version == u32::from(VERSION) {
        return Ok(());
    }
    Err(invalid(format!(
        "the Raft data has encoding version {version}, but Holdfast {} reads only version \
         {VERSION}; upgrade this node",
        env!("CARGO_PKG_VERSION")
    )))
}

pub(crate) fn to_message<T: Encoded>(value: &T) -> Result<RaftMessage, Status> {
    let payload = encode(value).map_err(|error| Status::internal(error.to_string()))?;
    Ok(RaftMessage { payload, version: VERSION.into() })
}

pub(crate) fn from_message<T: Encoded>(message: &RaftMessage) -> Result<T, Status> {
    check_version(message.version)
        .map_err(|error| Status::failed_precondition(error.to_string()))?;
    decode(&message.payload)
        .map_err(|error| Status::invalid_argument(format!("not a Raft message: {error}")))
}

/// For `#[serde(with = "encoding")]` on a field that holds one of openraft's types.
pub(super) fn serialize<T: Encoded, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
    value.to_v0().serialize(to)
}

/// The counterpart of [`serialize`].
pub(super) fn deserialize<'de, T: Encoded, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    let v0 = <T::V0<'static> as Deserialize<'de>>::deserialize(from)?;
    T::from_v0(v0).map_err(D::Error::custom)
}
