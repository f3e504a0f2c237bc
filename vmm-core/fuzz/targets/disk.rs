//! A qcow2 image that a VM is to run on: damaged, or made to do damage. If it is taken, it is a disk: what is written
//! stays, and changes nothing else.

#![no_main]

mod file;
#[allow(dead_code)]
mod number;

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::OnceLock;

use libfuzzer_sys::arbitrary::{self, Arbitrary};
use libfuzzer_sys::fuzz_target;
use number::{Number, Patch};
use proto::DiskFormat;
use vmm_core::virtio::{Image, ImageError, Qcow2Header};

const DISK: u64 = 3 << 20;
const CLUSTER: u64 = 1 << 20;
const PAGE: usize = 4096;

#[derive(Debug, Arbitrary)]
struct Input {
    changes: Vec<Change>,
    /// Of the file, if it is cut off or made longer.
    length: Option<Number>,
    /// Pages of the disk, and whether each is written.
    pages: Vec<(Number, bool)>,
}

/// To one of the first clusters: the header, refcounts, the first table, a second one, and data that may be taken for one.
#[derive(Debug, Arbitrary)]
enum Change {
    Field(u8, Patch),
    /// An entry that leads to so many times the smallest cluster there is.
    Entry {
        cluster: u8,
        index: u8,
        to: u8,
        copied: bool,
    },
}

fuzz_target!(|input: Input| {
    let Whole { bytes, pages } = whole();
    let file = file::holding(&[]);
    file.set_len(*bytes).unwrap();
    pages.iter().for_each(|(at, page)| file.write_all_at(page, *at).unwrap());
    input.changes.into_iter().for_each(|change| change.apply(&file));
    input.length.inspect(|length| file.set_len(length.get() % (1 << 32)).unwrap());
    let Ok(image) = open(&file) else { return };

    // The last page need not be whole.
    let whole_pages = image.sectors() / 8;
    let pages = input.pages.into_iter().take(8);
    let pages =
        pages.filter_map(|(page, writes)| Some((page.get().checked_rem(whole_pages)?, writes)));
    let pages: BTreeMap<u64, bool> = pages.collect();
    let mut expected: Vec<_> = pages.keys().map(|page| read(&image, *page)).collect();
    for (number, ((page, writes), expected)) in (1..).zip(pages.iter().zip(&mut expected)) {
        if *writes {
            expected.fill(number);
            image.write_at(page * PAGE as u64, expected).unwrap();
        }
    }
    let image = open(&file).unwrap();
    for (page, expected) in pages.keys().zip(expected) {
        assert!(read(&image, *page) == expected, "page {page}");
    }
});

impl Change {
    fn apply(self, file: &File) {
        let (Self::Field(cluster, _) | Self::Entry { cluster, .. }) = self;
        // Most of a table is empty, and means the same.
        let (at, mut table) = (u64::from(cluster % 5) * CLUSTER, [0; 256]);
        file.read_exact_at(&mut table, at).unwrap();
        match self {
            Self::Field(_, patch) => patch.apply_big_endian(&mut table),
            Self::Entry { index, to, copied, .. } => {
                let entry = u64::from(copied) << 63 | u64::from(to) << 16;
                table[usize::from(index % 32) * 8..][..8].copy_from_slice(&entry.to_be_bytes());
            }
        }
        file.write_all_at(&table, at).unwrap();
    }
}

fn read(image: &Image, page: u64) -> Vec<u8> {
    let mut bytes = vec![0; PAGE];
    image.read_pages(page, &mut bytes).unwrap();
    bytes
}

fn open(file: &File) -> Result<Image, ImageError> {
    let image = Image::from_file(file.try_clone().unwrap(), Path::new("disk"), false)?;
    let image = image.with_format(DiskFormat::Qcow2)?;
    image.lock()?;
    Ok(image)
}

/// An image with something in its first and last cluster.
struct Whole {
    bytes: u64,
    /// Those that are not zero, with their places: to look through all of it would take longer than all else.
    pages: Vec<(u64, Vec<u8>)>,
}

fn whole() -> &'static Whole {
    static WHOLE: OnceLock<Whole> = OnceLock::new();
    WHOLE.get_or_init(|| {
        let file = file::holding(&[]);
        Qcow2Header::create(&file, DISK).unwrap();
        let image = open(&file).unwrap();
        for offset in [512, DISK - 512] {
            image.write_at(offset, &[7; 512]).unwrap();
        }
        let bytes = file::content(&file);
        let pages = (0..).step_by(PAGE).zip(bytes.chunks(PAGE).map(<[u8]>::to_vec));
        let pages = pages.filter(|(_, page)| page.iter().any(|byte| *byte != 0)).collect();
        Whole { bytes: bytes.len() as u64, pages }
    })
}
