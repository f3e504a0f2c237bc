//! The names, sizes and times of a view.

use std::io;
use std::ops::Range;

use crate::backups::manifest::{
    DISKS, FILES, FOLDER_SEGMENTS, Folders, SEGMENT_BYTES, folder_name, segment_name,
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

/// Takes segments that restic will not read any more. Blocks.
type Release = Box<dyn Fn(Range<u64>) + Send + Sync>;

/// A disk, shown as folders of segments.
pub(in crate::backups) struct Segments {
    content: Content,
    /// The numbers of the segments that are shown, and of their folders. Ascending.
    shown: Vec<u64>,
    folders: Vec<u64>,
    release: Release,
}

/// All that restic gets.
#[derive(Default)]
pub(in crate::backups) struct Tree {
    pub(in crate::backups) disks: Vec<Segments>,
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

impl Segments {
    /// `data` says which segments may hold data. The last one is always shown: it gives a disk that
    /// is rebuilt by hand its size.
    pub(in crate::backups) fn new(content: Content, data: &[bool], release: Release) -> Self {
        let shown = (0_u64..).zip(data).filter(|(at, has)| **has || at + 1 == data.len() as u64);
        let shown: Vec<u64> = shown.map(|(at, _)| at).collect();
        let by_folder = shown.chunk_by(|a, b| a / FOLDER_SEGMENTS == b / FOLDER_SEGMENTS);
        let folders = by_folder.map(|segments| segments[0] / FOLDER_SEGMENTS).collect();
        Self { content, shown, folders, release }
    }

    /// `None`: all segments are shown.
    pub(in crate::backups) fn sparse_folders(&self) -> Option<Folders> {
        let counts =
            self.folders.iter().map(|folder| (*folder, self.in_folder(*folder).len() as u64));
        (self.shown_bytes() < self.content.size_bytes).then(|| counts.collect())
    }

    fn in_folder(&self, folder: u64) -> &[u64] {
        let start = |folder: u64| self.shown.partition_point(|it| it / FOLDER_SEGMENTS < folder);
        &self.shown[start(folder)..start(folder + 1)]
    }

    fn shown_bytes(&self) -> u64 {
        let size = |at: &u64| SEGMENT_BYTES.min(self.content.size_bytes - at * SEGMENT_BYTES);
        self.shown.iter().map(size).sum()
    }
}

impl Tree {
    /// What `restic backup` is given. It reads the attributes of `whole` only on its way to the
    /// last target, after it has opened all other files.
    pub(in crate::backups) const TARGETS: [&'static str; 3] = [DISKS, FILES, "whole/complete"];

    pub(in crate::backups) fn file_count(&self) -> u64 {
        self.disks.iter().map(|disk| disk.shown.len() as u64).sum::<u64>()
            + self.files.len() as u64
            + 1
    }

    pub(in crate::backups) fn size_bytes(&self) -> u64 {
        self.disk_bytes() + self.files.iter().map(|content| content.size_bytes).sum::<u64>()
    }

    pub(in crate::backups) fn disk_bytes(&self) -> u64 {
        self.disks.iter().map(Segments::shown_bytes).sum()
    }

    pub(super) fn release(&self, disk: u16, segments: Range<u64>) {
        let Some(disk) = self.disks.get(usize::from(disk)) else { return };
        let end = segments.end.min(disk.content.size_bytes.div_ceil(SEGMENT_BYTES));
        if segments.start < end {
            (disk.release)(segments.start..end);
        }
    }

    /// The entry at a position of a folder.
    pub(super) fn entry(&self, folder: Node, at: u64) -> Option<(String, Node)> {
        let position = u16::try_from(at).ok();
        let index = usize::try_from(at).ok()?;
        match (folder, at) {
            (Node::Root, 0) => Some((DISKS.to_owned(), Node::Disks)),
            (Node::Root, 1) => Some((FILES.to_owned(), Node::Files)),
            (Node::Root, 2) => Some((WHOLE.to_owned(), Node::Whole)),
            (Node::Whole, 0) => Some((COMPLETE.to_owned(), Node::Complete)),
            (Node::Files, _) => Some((self.files.get(index)?.name.clone(), Node::File(position?))),
            (Node::Disks, _) => {
                Some((self.disks.get(index)?.content.name.clone(), Node::Disk(position?)))
            }
            (Node::Disk(disk), _) => {
                let folder = *self.disks.get(usize::from(disk))?.folders.get(index)?;
                Some((folder_name(folder), Node::Folder(disk, folder)))
            }
            (Node::Folder(disk, folder), _) => {
                let segment = *self.disks.get(usize::from(disk))?.in_folder(folder).get(index)?;
                Some((segment_name(segment), Node::Segment(disk, segment)))
            }
            _ => None,
        }
    }

    pub(super) fn find(&self, folder: Node, name: &str) -> Option<Node> {
        let named = |(found, node): (String, Node)| (found == name).then_some(node);
        match folder {
            Node::Disk(disk) => {
                let folders = &self.disks.get(usize::from(disk))?.folders;
                named(self.entry(folder, folders.binary_search(&name.parse().ok()?).ok()? as u64)?)
            }
            Node::Folder(disk, number) => {
                let shown = self.disks.get(usize::from(disk))?.in_folder(number);
                let at = shown
                    .binary_search_by_key(&name.parse::<u64>().ok()?, |it| it % FOLDER_SEGMENTS);
                named(self.entry(folder, at.ok()? as u64)?)
            }
            _ => (0..).map_while(|at| self.entry(folder, at)).find_map(named),
        }
    }

    /// `None`: a folder, or the empty file.
    pub(super) fn extent(&self, node: Node) -> Option<Extent<'_>> {
        let (content, segment, most) = match node {
            Node::File(file) => (self.files.get(usize::from(file))?, 0, u64::MAX),
            Node::Segment(disk, segment) => {
                (&self.disks.get(usize::from(disk))?.content, segment, SEGMENT_BYTES)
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
    fn a_disk_is_shown_as_its_segments_with_data_and_its_short_last_one() {
        let disk = Content {
            name: "3".to_owned(),
            size_bytes: 1025 * SEGMENT_BYTES + 512,
            times_unix_ns: (1..=1026).collect(),
            read: Box::new(|_, _| Ok(())),
        };
        let data: Vec<bool> = (0..1026).map(|segment| segment == 7).collect();
        let disk = Segments::new(disk, &data, Box::new(drop));
        assert_eq!(disk.sparse_folders(), Some(Folders::from([(0, 1), (1, 1)])));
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
        assert_eq!(walk(&segment_path(3, 7)), Some(Node::Segment(0, 7)));
        assert_eq!(walk(&segment_path(3, 0)), None);
        assert_eq!((tree.file_count(), tree.size_bytes()), (3, SEGMENT_BYTES + 512));
    }
}
