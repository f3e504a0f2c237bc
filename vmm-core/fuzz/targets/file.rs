//! Files in memory.

use std::fs::File;
use std::os::unix::fs::FileExt;

pub fn holding(bytes: &[u8]) -> File {
    let file = tempfile::tempfile_in("/dev/shm").unwrap();
    file.set_len(bytes.len() as u64).unwrap();
    // Most of an image is holes, and to fill them would take longer than all else.
    let pages = (0..).step_by(4096).zip(bytes.chunks(4096));
    for (at, page) in pages.filter(|(_, page)| **page != [0; 4096]) {
        file.write_all_at(page, at).unwrap();
    }
    file
}

pub fn content(file: &File) -> Vec<u8> {
    let mut bytes = vec![0; usize::try_from(file.metadata().unwrap().len()).unwrap()];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}
