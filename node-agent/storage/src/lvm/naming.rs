//! How volumes are found among logical volumes.
//!
//! LVM limits the length of names, reserves some words and rounds sizes up to extents. So an LV's name is derived
//! from the volume's, and its tags hold the exact name and size. An LV is a volume only if name and tags agree.

use proto_internal::Reason;
use proto_types::{Name, NodeId};
use ring::digest::{SHA256, digest};

use super::Result;
use crate::block::Volume;
use crate::{Creator, StorageError};

const ID_TAG: &str = "holdfast.id=";
const NAME_TAG: &str = "holdfast.name=";
const SIZE_TAG: &str = "holdfast.size=";

/// 64 bits that identify a text.
pub(crate) fn hash(text: &str) -> u64 {
    let sum = digest(&SHA256, text.as_bytes());
    sum.as_ref().iter().take(8).fold(0, |hash, byte| (hash << 8) | u64::from(*byte))
}

/// The LV of a volume or snapshot. It begins like the volume's name, for the readers of `lvs`.
pub(super) fn lv_name(pool: &Name, volume: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() { c } else { '.' };
    let start: String = volume.chars().take(32).map(plain).collect();
    format!("hf.{start}.{:016x}", hash(&format!("{pool}/{volume}")))
}

/// A new name for an LV that `node` is still filling.
pub(super) fn draft_name(node: NodeId) -> String {
    format!("hfnew.{}.{}", node.0, uuid::Uuid::new_v4().simple())
}

/// The node that created an LV with [`draft_name`].
pub(super) fn draft_owner(lv: &str) -> Option<NodeId> {
    let (node, id) = lv.strip_prefix("hfnew.")?.split_once('.')?;
    node.parse().ok().filter(|_| id.len() == 32).map(NodeId)
}

fn size_tag(size_bytes: u64) -> String {
    format!("{SIZE_TAG}{size_bytes}")
}

/// The arguments of `lvcreate` that give an LV a volume's tags. A tag cannot contain `@`.
pub(super) fn tag_arguments(volume: &str, size_bytes: u64) -> [String; 4] {
    let name = format!("{NAME_TAG}{}", volume.replace('@', "#"));
    ["--addtag".to_owned(), name, "--addtag".to_owned(), size_tag(size_bytes)]
}

/// The arguments of `lvcreate` that give an LV a new ID.
pub(super) fn id_arguments(creator: Option<Creator>) -> [String; 2] {
    ["--addtag".to_owned(), format!("{ID_TAG}{}", Creator::new_id(creator))]
}

pub(super) fn id_of(tags: &str) -> Option<String> {
    tags.split(',').find_map(|tag| tag.strip_prefix(ID_TAG)).map(str::to_owned)
}

/// The arguments of `lvchange` that replace the size tag.
pub(super) fn resize_arguments(old_bytes: u64, new_bytes: u64) -> [String; 4] {
    ["--deltag".to_owned(), size_tag(old_bytes), "--addtag".to_owned(), size_tag(new_bytes)]
}

/// The volume or snapshot that an LV with these comma-separated tags holds.
pub(super) fn volume_of(pool: &Name, lv: &str, tags: &str) -> Option<Volume> {
    let value = |key: &str| tags.split(',').find_map(|tag| tag.strip_prefix(key));
    let name = value(NAME_TAG)?.replace('#', "@");
    let size_bytes = value(SIZE_TAG)?.parse().ok()?;
    (lv_name(pool, &name) == lv).then_some(Volume { name, size_bytes })
}

/// Sorts volumes by name and leaves out snapshots.
pub(super) fn listing(all: impl Iterator<Item = Volume>) -> Vec<Volume> {
    let mut volumes: Vec<Volume> = all.filter(|volume| !volume.name.contains('@')).collect();
    volumes.sort_by(|a, b| a.name.cmp(&b.name));
    volumes
}

/// Refuses a size that a device with such blocks cannot have.
pub(crate) fn check_size(image: &str, size_bytes: u64, block_bytes: u64) -> Result<()> {
    if size_bytes > 0 && size_bytes.is_multiple_of(block_bytes) {
        return Ok(());
    }
    let message = format!(
        "disk `{image}` cannot have {size_bytes} bytes: choose a multiple of the storage's block size of {block_bytes} bytes"
    );
    Err(StorageError::refused(Reason::InvalidArgument, message))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_image_name_gets_its_own_legal_lv_name() {
        let pool: Name = "san".parse().unwrap();
        let long = "x".repeat(127);
        let (one, two) = (format!("{long}1"), format!("{long}2"));
        let names = ["a-b", "a_b", "-a", "snapshot", "x_tmeta", "a@1", one.as_str(), two.as_str()];
        let lvs: BTreeSet<String> = names.iter().map(|name| lv_name(&pool, name)).collect();
        assert_eq!(lvs.len(), names.len());
        for name in names {
            let lv = lv_name(&pool, name);
            assert!(lv.len() <= 52 && lv.chars().all(|c| c.is_ascii_alphanumeric() || c == '.'));
            let [_, name_tag, _, size] = tag_arguments(name, 540_672);
            assert!(!name_tag.contains('@'));
            let tags = format!("{size},other,{name_tag}");
            let expected = Volume { name: name.to_owned(), size_bytes: 540_672 };
            assert_eq!(volume_of(&pool, &lv, &tags), Some(expected));
            assert_eq!(volume_of(&pool, &draft_name(NodeId(1)), &tags), None);
            assert_eq!(volume_of(&"other".parse().unwrap(), &lv, &tags), None);
        }
    }

    #[test]
    fn lv_names_are_stable() {
        assert_eq!(lv_name(&"san".parse().unwrap(), "web-1.raw"), "hf.web.1.raw.aca5ad9f39f95a4c");
    }

    #[test]
    fn only_drafts_have_an_owner() {
        assert_eq!(draft_owner(&draft_name(NodeId(12))), Some(NodeId(12)));
        assert_eq!(draft_owner("hfnew.1.mine"), None);
        assert_eq!(draft_owner("root"), None);
    }
}
