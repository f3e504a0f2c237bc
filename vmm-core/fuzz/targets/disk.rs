//! A qcow2 image that a VM is to run on: damaged, or made to do damage.

#![no_main]

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::OnceLock;

use libfuzzer_sys::arbitrary::{self, Arbitrary};
use libfuzzer_sys::fuzz_target;
use proto::DiskFormat;
use vmm_core::virtio::{Image, Qcow2Header};

const DISK: u64 = 3 << 20;
const CLUSTER: usize = 1 << 20;
/// The header, and what the tables lie in.
const TABLES: [usize; 3] = [0, 2, 3];

#[derive(Debug, Arbitrary)]
struct Change {
    table: u8,
    at: u16,
    bytes: Vec<u8>,
}

fuzz_target!(|changes: Vec<Change>| {
    let Whole { bytes, pages } = whole();
    let file = in_memory();
    file.set_len(*bytes).unwrap();
    pages.iter().for_each(|(at, page)| file.write_all_at(page, *at).unwrap());
    for Change { table, at, bytes: new } in changes {
        // Most of a table is empty, and means the same.
        let from = TABLES[usize::from(table) % TABLES.len()] * CLUSTER + usize::from(at) % 256;
        file.write_all_at(&new[..new.len().min(256)], from as u64).unwrap();
    }
    let Ok(image) = open(&file) else { return };
    // What it takes it keeps, and its tables stay whole.
    let is_written = image.write_at(0, &[1; 512]).is_ok();
    for offset in [CLUSTER as u64 - 512, DISK - 512] {
        let _ = image.write_at(offset, &[2; 1024]);
    }
    let image = open(&file).unwrap();
    let mut page = [0; 4096];
    image.read_pages(0, &mut page).unwrap();
    assert!(!is_written || page[..512] == [1; 512]);
});

fn in_memory() -> File {
    tempfile::tempfile_in("/dev/shm").unwrap()
}

fn open(file: &File) -> Result<Image, vmm_core::virtio::ImageError> {
    let image = Image::from_file(file.try_clone().unwrap(), Path::new("disk"), false)?;
    let image = image.with_format(DiskFormat::Qcow2)?;
    image.lock()?;
    Ok(image)
}

/// An image with something in its first and last cluster.
struct Whole {
    bytes: u64,
    /// Those that are not zero, with their places: to write all of it would take longer than all else.
    pages: Vec<(u64, Vec<u8>)>,
}

fn whole() -> &'static Whole {
    static WHOLE: OnceLock<Whole> = OnceLock::new();
    WHOLE.get_or_init(|| {
        let file = in_memory();
        Qcow2Header::create(&file, DISK).unwrap();
        let image = open(&file).unwrap();
        for offset in [0, DISK - 512] {
            image.write_at(offset, &[7; 512]).unwrap();
        }
        let mut bytes = vec![0; usize::try_from(file.metadata().unwrap().len()).unwrap()];
        file.read_exact_at(&mut bytes, 0).unwrap();
        let pages = (0..).step_by(4096).zip(bytes.chunks(4096).map(<[u8]>::to_vec));
        let pages = pages.filter(|(_, page)| page.iter().any(|byte| *byte != 0)).collect();
        Whole { bytes: bytes.len() as u64, pages }
    })
}
