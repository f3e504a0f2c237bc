//! References to images: `pool/name`.

use super::Name;

/// Not `pool/name`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{}` does not name an image: write pool/name, with a-z, A-Z, 0-9, ., _ and - in the name",
    .0.chars().take(200).collect::<String>().escape_debug()
)]
pub struct InvalidImage(pub String);

/// Splits and checks `pool/name`.
///
/// # Errors
/// [`InvalidImage`] if it is anything else; so no path can escape a pool.
pub fn parse_image(reference: &str) -> Result<(Name, &str), InvalidImage> {
    let invalid = || InvalidImage(reference.chars().take(200).collect());
    let (pool, image) = reference.split_once('/').ok_or_else(invalid)?;
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if image.is_empty() || image.len() > 128 || image.starts_with('.') || !image.chars().all(plain)
    {
        return Err(invalid());
    }
    Ok((pool.parse().map_err(|_| invalid())?, image))
}
