//! The names of cached downloads. A name vouches for the content, so no VM may write to such an image.

const PREFIX: &str = "cache-";
/// Hexadecimal digits of the checksum in a name.
const DIGITS: usize = 16;
/// What an image's name has left for the rest, in bytes.
const REST_MAX: usize = 128 - PREFIX.len() - DIGITS - 1;

/// The name under which the download with this checksum is cached. `name` is a valid image name.
pub fn cached_name(checksum: &str, name: &str) -> String {
    let digits = checksum.get(..DIGITS).unwrap_or(checksum);
    let rest = name.get(name.len().saturating_sub(REST_MAX)..).unwrap_or(name);
    format!("{PREFIX}{digits}-{rest}")
}

/// Whether `pool/name` is a cached download.
pub fn is_cached(image: &str) -> bool {
    let name = image.split_once('/').and_then(|(_, name)| name.strip_prefix(PREFIX));
    name.and_then(|name| name.split_once('-')).is_some_and(|(digits, _)| {
        digits.len() == DIGITS && digits.bytes().all(|digit| digit.is_ascii_hexdigit())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_of_downloads_count_as_cached() {
        let image = format!("p/{}", cached_name(&"0a".repeat(32), &"x".repeat(128)));
        assert!(is_cached(&image) && proto_types::parse_image(&image).is_ok(), "{image}");
        assert!(!is_cached("p/cache-server-1.raw") && !is_cached("p/cache-01-data.raw"));
    }
}
