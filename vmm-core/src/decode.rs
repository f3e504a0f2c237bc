//! Decodes saved state with postcard, whose own errors are single words such as "Pop".

use postcard::{DecodeError, DeserializerError};
use serde::Deserialize;

/// The value at the start of `bytes`, and the bytes after it. The error is a reason for a message.
pub(crate) fn first<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<(T, &'a [u8]), String> {
    postcard::take_from_bytes(bytes).map_err(|error| match error {
        DeserializerError::Decode(DecodeError::Pop(_)) => "the data ends too early".to_owned(),
        DeserializerError::Custom(error) => error.message().unwrap_or_default().to_owned(),
        error => format!("the data has an invalid value: {error}"),
    })
}

#[cfg(test)]
mod tests {
    use super::first;

    #[test]
    fn errors_say_what_is_wrong() {
        assert_eq!(first::<bool>(&[1, 7]), Ok((true, &[7][..])));
        assert_eq!(first::<u32>(&[0x80]).unwrap_err(), "the data ends too early");
        assert!(first::<bool>(&[2]).unwrap_err().starts_with("the data has an invalid value"));
        assert!(first::<Result<u8, u8>>(&[2]).unwrap_err().contains("expected `Ok` or `Err`"));
    }
}
