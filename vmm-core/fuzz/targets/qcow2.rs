//! A qcow2 image that somebody imports: damaged, or made to do damage.

#![no_main]

mod file;
#[allow(dead_code)]
mod number;
// It is the agent's alone: it is tried by its source.
#[allow(dead_code)]
#[path = "../../../node-agent/storage/src/directory/qcow2.rs"]
mod qcow2;

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::OnceLock;

use imago::qcow2::Qcow2;
use imago::{DenyImplicitOpenGate, FormatAccess, FormatCreateBuilder, FormatDriverBuilder};
use libfuzzer_sys::arbitrary::{self, Arbitrary};
use libfuzzer_sys::fuzz_target;
use number::{Number, Patch};
use proto::DiskFormat;
use vmm_core::virtio::Image;

/// What [`qcow2`] needs of its neighbour.
mod snapshot {
    use std::fs::File;
    use std::io;

    pub(super) type Copied<'a> = &'a mut dyn FnMut(u64) -> io::Result<()>;

    pub(super) fn length(file: &File) -> io::Result<u64> {
        Ok(file.metadata()?.len())
    }

    /// So much room there is, whatever the machine has: an image may hold all that fits.
    pub(super) fn free_bytes(_: &File) -> io::Result<u64> {
        Ok(16 << 20)
    }
}

const SIZE: u64 = 1 << 20;
const CLUSTER: usize = 4096;
/// Sectors that hold something.
const FILLED: [u64; 3] = [0, SIZE / 2, SIZE - 512];

/// Of an image that is whole.
#[derive(Debug, Arbitrary)]
struct Input {
    changes: Vec<(u8, Change)>,
    /// Where it is cut off.
    end: Option<u16>,
}

/// Within a cluster.
#[derive(Debug, Arbitrary)]
enum Change {
    Field(Patch),
    Bytes(Number, Vec<u8>),
    /// Of a table: its highest and lowest bits, which are flags or say how it is compressed, and a cluster.
    Entry {
        index: u8,
        high: u8,
        to: u8,
        low: u8,
    },
    /// The first extension of a header of the usual length: one that the format has, and what it holds.
    Extension {
        kind: u8,
        length: Number,
        bytes: Vec<u8>,
    },
}

/// Backing file's format, feature names, bitmaps, encryption, data file (QEMU's docs/interop/qcow2.txt).
const EXTENSIONS: [u32; 5] = [0xe279_2aca, 0x6803_f857, 0x2385_2875, 0x0537_be77, 0x4441_5441];

fuzz_target!(|input: Input| {
    let mut bytes = whole().clone();
    let clusters = bytes.len() / CLUSTER;
    let is_whole = input.changes.is_empty() && input.end.is_none();
    for (cluster, change) in input.changes {
        change.apply(&mut bytes[usize::from(cluster) % clusters * CLUSTER..][..CLUSTER]);
    }
    bytes.truncate(input.end.map_or(usize::MAX, usize::from));
    let [raw, packed] = [(); 2].map(|()| file::holding(&[]));
    let size = qcow2::unpack(file::holding(&bytes), None, &raw, DiskFormat::Raw);
    assert!(size.is_ok() || !is_whole);
    let Ok(size) = size else { return };
    assert_eq!(raw.metadata().unwrap().len(), size);

    // As a qcow2 image it is the same disk.
    if qcow2::unpack(file::holding(&bytes), None, &packed, DiskFormat::Qcow2).is_err() {
        return;
    }
    let image = Image::from_file(packed, Path::new("disk"), false).unwrap();
    let image = image.with_format(DiskFormat::Qcow2).unwrap();
    image.lock().unwrap();
    assert_eq!(image.sectors(), size / 512);
    for offset in FILLED.into_iter().filter(|offset| offset + 512 <= size) {
        let (mut sector, mut page) = ([0; 512], [0; 4096]);
        raw.read_exact_at(&mut sector, offset).unwrap();
        image.read_pages(offset / 4096, &mut page).unwrap();
        assert!(page[offset as usize % 4096..][..512] == sector);
        assert!(sector == [7; 512] || !is_whole);
    }
});

impl Change {
    fn apply(self, cluster: &mut [u8]) {
        let (at, bytes) = match self {
            Self::Field(patch) => return patch.apply_big_endian(cluster),
            Self::Bytes(at, bytes) => (at.below(CLUSTER), bytes),
            Self::Entry { index, high, to, low } => {
                let entry = u64::from(high) << 56 | u64::from(to % 16) << 12 | u64::from(low);
                (usize::from(index) * 8, entry.to_be_bytes().to_vec())
            }
            Self::Extension { kind, length, bytes } => {
                let kind = EXTENSIONS[usize::from(kind) % EXTENSIONS.len()];
                let head = [104, kind, length.get() as u32].map(u32::to_be_bytes);
                (100, [head.concat(), bytes].concat())
            }
        };
        cluster[at..].iter_mut().zip(bytes).for_each(|(old, new)| *old = new);
    }
}

/// An image with something at its begin, in its middle and at its end.
fn whole() -> &'static Vec<u8> {
    static WHOLE: OnceLock<Vec<u8>> = OnceLock::new();
    WHOLE.get_or_init(|| {
        let file = file::holding(&[]);
        let storage = || imago::file::File::try_from(file.try_clone().unwrap()).unwrap();
        let builder = Qcow2::<imago::file::File>::create_builder(storage());
        builder.size(SIZE).cluster_size(CLUSTER).create().unwrap();
        let image = Qcow2::<imago::file::File>::builder(storage()).write(true);
        let image = FormatAccess::new(image.open(DenyImplicitOpenGate::default()).unwrap());
        for offset in FILLED {
            image.write(&[7; 512][..], offset).unwrap();
        }
        drop(image);
        let mut bytes = file::content(&file);
        bytes.resize(bytes.len().next_multiple_of(CLUSTER), 0);
        bytes
    })
}
