//! The default name of an imported image.

use crate::storage::ImageKind;

const WRAPPERS: [&str; 16] = [
    "gz", "xz", "zst", "zstd", "bz2", "lz4", "lzo", "lzma", "zip", "tar", "tgz", "txz", "tzst",
    "tbz2", "box", "xva",
];
const CONVERTED: [&str; 10] =
    ["qcow2", "qcow", "qed", "vmdk", "vhd", "vhdx", "vpc", "vdi", "hdd", "hds"];
const KEPT: [&str; 3] = ["raw", "img", "iso"];
/// Leaves room for an extension within the 128 bytes of an image's name.
const STEM_MAX: usize = 122;

/// The file's name, with an extension that says what is stored.
pub(crate) fn image_name(file_name: &str, kind: ImageKind) -> String {
    let file_name = file_name.rsplit('/').next().unwrap_or(file_name);
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    let plain: String = file_name.chars().map(|c| if is_plain(c) { c } else { '-' }).collect();
    let whole = plain.trim_start_matches('.');
    let mut name = whole;
    // An initrd is stored compressed.
    while let Some(stem) = stem(name, &WRAPPERS).filter(|_| kind != ImageKind::Initrd) {
        name = stem;
    }
    let was_wrapped = kind.is_disk() && name != whole && stem(name, &KEPT).is_none();
    let extension = if kind == ImageKind::Qcow2 { "qcow2" } else { "raw" };
    match stem(name, &CONVERTED).or(was_wrapped.then_some(name)) {
        Some(stem) => format!("{stem:.STEM_MAX$}.{extension}"),
        None => format!("{name:.128}"),
    }
}

fn stem<'a>(name: &'a str, extensions: &[&str]) -> Option<&'a str> {
    let (stem, extension) = name.rsplit_once('.')?;
    extensions.iter().any(|known| known.eq_ignore_ascii_case(extension)).then_some(stem)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_extension_says_what_is_stored() {
        use ImageKind::{Disk, Initrd, Kernel, Qcow2};
        for (file, kind, name) in [
            ("debian.qcow2", Disk, "debian.raw"),
            ("debian.qcow2", Qcow2, "debian.qcow2"),
            ("dir/My Disk.VHDX.zip", Disk, "My-Disk.raw"),
            ("noble.img", Disk, "noble.img"),
            ("base.raw.xz", Disk, "base.raw"),
            ("debian-13.tar.xz", Disk, "debian-13.raw"),
            ("install.iso.bz2", Disk, "install.iso"),
            ("initrd.gz", Initrd, "initrd.gz"),
            ("vmlinuz-6.1", Kernel, "vmlinuz-6.1"),
        ] {
            assert_eq!(image_name(file, kind), name);
        }
    }
}
