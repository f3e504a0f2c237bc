//! The names of restored images. Pure.

/// Leaves room for a mark and for the extension of the TPM state.
const STEM_MAX: usize = 100;
const EXTENSION_MAX: usize = 12;
/// Hexadecimal digits in a mark.
pub(super) const MARK_DIGITS: usize = 6;

/// The pool and the name in `pool/name`.
pub(super) fn split(image: &str) -> (&str, &str) {
    image.split_once('/').unwrap_or(("", image))
}

/// An image name's stem, without the mark of an earlier restore, and its extension.
pub(super) fn parts(name: &str) -> (&str, &str) {
    let dot = name.rfind('.').filter(|at| name.len() - at <= EXTENSION_MAX);
    let (stem, extension) = name.split_at(dot.unwrap_or(name.len()));
    let is_mark = |it: &str| it.len() == MARK_DIGITS && it.bytes().all(|it| it.is_ascii_hexdigit());
    match stem.rsplit_once("-r") {
        Some((plain, mark)) if is_mark(mark) && !plain.is_empty() => (plain, extension),
        _ => (stem, extension),
    }
}

/// `web.raw` and `web-r00aa11.raw` both become `web-rMARK.raw`.
pub(super) fn marked(name: &str, mark: u32) -> String {
    let (stem, extension) = parts(name);
    format!("{stem:.STEM_MAX$}-r{:0MARK_DIGITS$x}{extension}", mark & 0xff_ffff)
}

/// The name for another VM, as a clone's disk would have it.
pub(super) fn renamed(name: &str, from: &str, to: &str) -> String {
    if from == to {
        return name.to_owned();
    }
    let (stem, extension) = parts(name);
    let rest = stem.strip_prefix(from);
    let stem = match rest.filter(|it| !it.starts_with(|next: char| next.is_ascii_alphanumeric())) {
        Some(rest) => format!("{to}{rest}"),
        None => format!("{to}-{stem}"),
    };
    format!("{stem:.STEM_MAX$}{extension}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_do_not_grow_with_each_restore() {
        assert_eq!(marked("web.raw", 0xab), "web-r0000ab.raw");
        assert_eq!(marked("web-r0000ab.raw", 0x1ff_ffff), "web-rffffff.raw");
        assert_eq!(marked("web-root", 1), "web-root-r000001");
        assert!(marked(&"a".repeat(128), 1).len() <= 128);
        assert_eq!(renamed("web-r0000ab.raw", "web", "shop"), "shop.raw");
        assert_eq!(renamed("website.raw", "web", "shop"), "shop-website.raw");
    }
}
