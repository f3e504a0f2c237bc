//! The names, sizes and times of a view. They are computed, so a large disk costs no memory.

use std::io;

use crate::backups::manifest::{
    DISKS, FILES, FOLDER_SEGMENTS, SEGMENT_BYTES, folder_name, segment_name,
};

/// restic walks the names in order, so this one comes last.
const WHOLE: &str = "whole";
const COMPLETE: &str = "complete";

/// Fills a buffer from an offset. Blocks.
type Reader = Box<dyn Fn(u64, &mut [u8]) -> io::Result<()> + Send + Sync>;

/// A disk or a file.
pub(in crate::backups) struct Content {
    pub(in crate::backups) name: String,
    pub(in crate::backups) size_bytes: u64,
    /// The modification time of each segment of a disk, or the one of a file. restic does not read
    /// what has the same path, size and time as in the previous backup.
    pub(in crate::backups) times_unix_ns: Vec<u64>,
    pub(in crate::backups) read: Reader,
}

/// All that restic gets.
#[derive(Default)]
pub(in crate::backups) struct Tree {
    pub(in crate::backups) disks: Vec<Content>,
    pub(in crate::backups) files: Vec<Content>,
}

/// A file or a folder. The fields are positions in the tree's lists, and folder or segment numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Node {
    Root,
    Disks,
    Files,
    Whole,
    Complete,
    File(u16),
    Disk(u16),
    Folder(u16, u64),
    Segment(u16, u64),
}

/// The part of a disk or file that a node shows.
pub(super) struct Extent<'a> {
    pub(super) content: &'a Content,
    pub(super) offset: u64,
    pub(super) size_bytes: u64,
    pub(super) time_unix_ns: u64,
}

impl Node {
    pub(super) fn inode(self) -> u64 {
        let (kind, position, number): (u64, u16, u64) = match self {
            Self::Root => (1, 0, 0),
            Self::Disks => (2, 0, 0),
            Self::Files => (3, 0, 0),
            Self::Whole => (4, 0, 0),
            Self::Complete => (5, 0, 0),
            Self::File(file) => (6, file, 0),
            Self::Disk(disk) => (7, disk, 0),
            Self::Folder(disk, folder) => (8, disk, folder),
            Self::Segment(disk, segment) => (9, disk, segment),
        };
        kind | (u64::from(position) << 4) | (number << 20)
    }

    pub(super) fn of(inode: u64) -> Self {
        let (position, number) = (u16::try_from((inode >> 4) & 0xffff).unwrap_or(0), inode >> 20);
        match inode & 0xf {
            2 => Self::Disks,
            3 => Self::Files,
            4 => Self::Whole,
            5 => Self::Complete,
            6 => Self::File(position),
            7 => Self::Disk(position),
            8 => Self::Folder(position, number),
            9 => Self::Segment(position, number),
            _ => Self::Root,
        }
    }

    pub(super) fn is_file(self) -> bool {
        matches!(self, Self::Complete | Self::File(_) | Self::Segment(..))
    }
}

impl Content {
    fn segments(&self) -> u64 {
        self.size_bytes.div_ceil(SEGMENT_BYTES)
    }
}

impl Tree {
    /// What `restic backup` is given. It reads the attributes of `whole` only on its way to the
    /// last target, after it has opened all other files.
    pub(in crate::backups) const TARGETS: [&'static str; 3] = [DISKS, FILES, "whole/complete"];

    pub(in crate::backups) fn file_count(&self) -> u64 {
        self.disks.iter().map(Content::segments).sum::<u64>() + self.files.len() as u64 + 1
    }

    pub(in crate::backups) fn size_bytes(&self) -> u64 {
        self.disks.iter().chain(&self.files).map(|content| content.size_bytes).sum()
    }

    /// The entry at a position of a folder.
    pub(super) fn entry(&self, folder: Node, at: u64) -> Option<(String, Node)> {
        let position = u16::try_from(at).ok();
        let name = |list: &[Content]| Some(list.get(usize::from(position?))?.name.clone());
        let segments = |disk: u16| self.disks.get(usize::from(disk)).map_or(0, Content::segments);
        match (folder, at) {
            (Node::Root, 0) => Some((DISKS.to_owned(), Node::Disks)),
            (Node::Root, 1) => Some((FILES.to_owned(), Node::Files)),
            (Node::Root, 2) => Some((WHOLE.to_owned(), Node::Whole)),
            (Node::Whole, 0) => Some((COMPLETE.to_owned(), Node::Complete)),
            (Node::Files, _) => Some((name(&self.files)?, Node::File(position?))),
            (Node::Disks, _) => Some((name(&self.disks)?, Node::Disk(position?))),
            (Node::Disk(disk), _) if at < segments(disk).div_ceil(FOLDER_SEGMENTS) => {
                Some((folder_name(at), Node::Folder(disk, at)))
            }
            (Node::Folder(disk, folder), _) if at < FOLDER_SEGMENTS => {
                let segment = folder * FOLDER_SEGMENTS + at;
                (segment < segments(disk))
                    .then(|| (segment_name(segment), Node::Segment(disk, segment)))
            }
            _ => None,
        }
    }

    pub(super) fn find(&self, folder: Node, name: &str) -> Option<Node> {
        let named = |(found, node): (String, Node)| (found == name).then_some(node);
        match folder {
            Node::Disk(_) | Node::Folder(..) => named(self.entry(folder, name.parse().ok()?)?),
            _ => (0..).map_while(|at| self.entry(folder, at)).find_map(named),
        }
    }

    /// `None`: a folder, or the empty file.
    pub(super) fn extent(&self, node: Node) -> Option<Extent<'_>> {
        let (content, segment, most) = match node {
            Node::File(file) => (self.files.get(usize::from(file))?, 0, u64::MAX),
            Node::Segment(disk, segment) => {
                (self.disks.get(usize::from(disk))?, segment, SEGMENT_BYTES)
            }
            _ => return None,
        };
        let time_unix_ns = *content.times_unix_ns.get(usize::try_from(segment).ok()?)?;
        let offset = segment * SEGMENT_BYTES;
        let size_bytes = content.size_bytes.saturating_sub(offset).min(most);
        Some(Extent { content, offset, size_bytes, time_unix_ns })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backups::manifest::segment_path;

    #[test]
    fn a_disk_is_shown_as_segments_with_a_short_last_one() {
        let disk = Content {
            name: "3".to_owned(),
            size_bytes: 1025 * SEGMENT_BYTES + 512,
            times_unix_ns: (1..=1026).collect(),
            read: Box::new(|_, _| Ok(())),
        };
        let tree = Tree { disks: vec![disk], files: Vec::new() };
        let walk = |path: &str| {
            path.split('/').try_fold(Node::Root, |at, name| tree.find(Node::of(at.inode()), name))
        };
        let last = tree.extent(Node::of(walk(&segment_path(3, 1025)).unwrap().inode())).unwrap();
        assert_eq!(last.offset, 1025 * SEGMENT_BYTES);
        assert_eq!((last.size_bytes, last.time_unix_ns), (512, 1026));
        assert_eq!(walk(&segment_path(3, 1026)), None);
        assert_eq!(walk("disks/3/00000/1024"), None);
        assert_eq!(walk(Tree::TARGETS[2]), Some(Node::Complete));
        assert_eq!(tree.file_count(), 1027);
    }
}
