//! Decodes stored data with postcard, whose own errors are single words such as "Pop".

use postcard::{DecodeError, DeserializerError};
use serde::Deserialize;

/// The value at the start of `bytes`. The error is a reason for a message.
pub(crate) fn first<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, String> {
    postcard::from_bytes(bytes).map_err(|error| match error {
        DeserializerError::Decode(DecodeError::Pop(_)) => "the data ends too early".to_owned(),
        DeserializerError::Custom(error) => error.message().unwrap_or_default().to_owned(),
        error => format!("the data has an invalid value: {error}"),
    })
}
