//! Writing file contents without allocating space for zeros.
//!
//! NFS before 4.2 cannot report holes, and an upload has none: there, zeros are the only sign of one.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// The smallest hole that file systems make.
const BLOCK: usize = 4096;

pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    static ZEROS: [u8; BLOCK] = [0; BLOCK];
    bytes.chunks(BLOCK).all(|block| block == &ZEROS[..block.len()])
}

/// Writes `data` to a range that reads as zeros, skipping blocks of zeros. If `data` ends in zeros, the
/// file may stay shorter than the range.
pub(crate) fn write_to_blank(file: &File, data: &[u8], offset: u64) -> io::Result<()> {
    write_blocks(file, data, offset, |_, block| !is_zero(block))
}

/// Writes `data` to a range within the file, skipping blocks that are and stay zeros.
pub(super) fn overwrite(file: &File, data: &[u8], offset: u64) -> io::Result<()> {
    if !data.chunks(BLOCK).any(is_zero) {
        return file.write_all_at(data, offset);
    }
    let mut old = vec![0; data.len()];
    file.read_exact_at(&mut old, offset)?;
    write_blocks(file, data, offset, |at, block| {
        !is_zero(block) || !is_zero(&old[at..at + block.len()])
    })
}

/// Writes the blocks that `needed` selects by position in `data` and content, adjacent ones together.
fn write_blocks(
    file: &File,
    data: &[u8],
    offset: u64,
    needed: impl Fn(usize, &[u8]) -> bool,
) -> io::Result<()> {
    let mut start = 0;
    for (at, block) in (0..).step_by(BLOCK).zip(data.chunks(BLOCK)) {
        if !needed(at, block) {
            file.write_all_at(&data[start..at], offset + start as u64)?;
            start = at + block.len();
        }
    }
    file.write_all_at(&data[start..], offset + start as u64)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use proto_types::record::{PoolKind, PoolRecord};

    use crate::{ImageKind, Pools};

    const SIZE: usize = 8 << 20;

    fn content(marks: &[usize]) -> Vec<u8> {
        let mut content = vec![0; SIZE];
        marks.iter().for_each(|at| content[*at] = 7);
        content
    }

    #[test]
    fn imports_clones_and_snapshots_of_a_disk_without_holes_are_sparse() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_str().unwrap().to_owned();
        let record = PoolRecord { name: "p".parse().unwrap(), kind: PoolKind::LocalDir, path };
        let pools = Pools::new(vec![record.clone()]);
        let data = content(&[4095, 4096, (3 << 20) + 17]);
        let check = |name: &str| {
            let path = directory.path().join(name);
            assert!(std::fs::read(&path).unwrap() == data, "{name} differs");
            let used = path.metadata().unwrap().blocks() * 512;
            assert!(used < 256 << 10, "{name} takes {used} bytes");
        };
        let mut import = pools.open(&record.name).unwrap().import("imported", None).unwrap();
        data.chunks(100_000).for_each(|chunk| import.write(chunk).unwrap());
        import.commit(Some(ImageKind::Disk), "").unwrap();
        check("imported");

        // Every byte is written, so SEEK_HOLE finds nothing, as on NFS 3.
        let disk = directory.path().join("disk");
        std::fs::write(&disk, &data).unwrap();
        let clone = pools.begin_clone("p/disk", "p/clone", ImageKind::Disk).unwrap();
        clone.copy_all(&mut |_| Ok(())).unwrap();
        clone.commit().unwrap();
        check("clone");

        // Blocks that the guest zeroes after the first pass must not keep their old content.
        std::fs::write(&disk, content(&[4095, 9000, 5 << 20])).unwrap();
        let copy = pools.begin_copy("p/disk", "one").unwrap();
        copy.copy_all(&mut |_| Ok(())).unwrap();
        std::fs::write(&disk, &data).unwrap();
        copy.copy(0, SIZE as u64, &mut |_| Ok(())).unwrap();
        copy.commit().unwrap();
        check(".snapshots/disk@one");
    }
}
