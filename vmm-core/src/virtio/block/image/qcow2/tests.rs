use std::cell::{Cell, RefCell};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Barrier;

use proptest::prelude::*;
use proto_types::DiskFormat;

use super::*;
use crate::memory::PAGE_SIZE;
use crate::virtio::{Image, ImageError};

/// Of the images here: the least that there is.
const BITS: u32 = 16;
const CLUSTER: u64 = 1 << BITS;
/// The last cluster is cut.
const DISK: u64 = 40 * CLUSTER - 512;

fn new_file() -> File {
    let file = tempfile::tempfile().unwrap();
    Qcow2Header::create_with(&file, DISK, BITS).unwrap();
    file
}

fn open(file: &File) -> Result<Image, ImageError> {
    let image = Image::from_file(file.try_clone().unwrap(), Path::new("disk"), false)?;
    let image = image.with_format(DiskFormat::Qcow2)?;
    image.lock()?;
    Ok(image)
}

fn content(image: &Image) -> Vec<u8> {
    let mut bytes = vec![0xee; usize::try_from(DISK).unwrap()];
    image.read_pages(0, &mut bytes).unwrap();
    bytes
}

fn bytes_of(file: &File) -> Vec<u8> {
    let mut bytes = vec![0; usize::try_from(file.metadata().unwrap().len()).unwrap()];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

fn file_of(bytes: &[u8]) -> File {
    let file = tempfile::tempfile().unwrap();
    file.write_all_at(bytes, 0).unwrap();
    file
}

/// An image with something in its first, third and last cluster.
fn filled() -> File {
    let file = new_file();
    let image = open(&file).unwrap();
    for offset in [512, 2 * CLUSTER, DISK - 512] {
        image.write_at(offset, &[7; 512]).unwrap();
    }
    file
}

#[derive(Debug, Clone)]
enum Step {
    Write { offset: u64, length: u64, byte: u8 },
    Discard { offset: u64, length: u64 },
    Zero { offset: u64, length: u64 },
    Reopen,
}

fn step() -> impl Strategy<Value = Step> {
    let range = (0..DISK / 512, 1..400_u64).prop_map(|(from, sectors)| {
        let offset = from * 512;
        (offset, (sectors * 512).min(DISK - offset))
    });
    prop_oneof![
        4 => (range.clone(), 1..=u8::MAX)
            .prop_map(|((offset, length), byte)| Step::Write { offset, length, byte }),
        2 => range.clone().prop_map(|(offset, length)| Step::Discard { offset, length }),
        1 => range.prop_map(|(offset, length)| Step::Zero { offset, length }),
        1 => Just(Step::Reopen),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn it_holds_what_a_disk_would(steps in proptest::collection::vec(step(), 1..40)) {
        let file = new_file();
        let mut image = open(&file).unwrap();
        let mut disk = vec![0; usize::try_from(DISK).unwrap()];
        let range = |offset: u64, length: u64| index(offset)..index(offset + length);
        for step in steps {
            match step {
                Step::Write { offset, length, byte } => {
                    disk[range(offset, length)].fill(byte);
                    image.write_at(offset, &disk[range(offset, length)]).unwrap();
                }
                Step::Discard { offset, length } => {
                    disk[range(offset, length)].fill(0);
                    image.punch(offset, length, || Ok(())).unwrap();
                }
                Step::Zero { offset, length } => {
                    disk[range(offset, length)].fill(0);
                    image.zero(offset, length, false, || Ok(())).unwrap();
                }
                Step::Reopen => image = open(&file).unwrap(),
            }
        }
        prop_assert!(content(&image) == disk, "another content");
        prop_assert!(content(&open(&file).unwrap()) == disk, "another content when it is opened again");
        // Header, refcounts, two tables, and the disk.
        prop_assert!(file.metadata().unwrap().len() <= 44 * CLUSTER);
    }
}

/// Storage that keeps of what was written since the last flush whatever it likes when the power goes.
#[derive(Debug)]
struct Storage {
    kept: RefCell<Vec<u8>>,
    written: RefCell<Vec<(u64, Vec<u8>)>>,
    lengths: RefCell<Vec<u64>>,
    /// The power goes before so many more calls.
    calls: Cell<usize>,
}

impl Storage {
    fn new(kept: Vec<u8>, calls: usize) -> Self {
        let (written, lengths) = (RefCell::default(), RefCell::default());
        Self { kept: RefCell::new(kept), written, lengths, calls: Cell::new(calls) }
    }

    fn call(&self) -> io::Result<()> {
        let left = self.calls.get().checked_sub(1).ok_or(io::ErrorKind::BrokenPipe)?;
        self.calls.set(left);
        Ok(())
    }

    /// Lengths in their order, as a journal has them; writes in any.
    fn keep(&self, lengths: usize, mut keeps: impl FnMut() -> bool) {
        let mut kept = self.kept.borrow_mut();
        for length in self.lengths.take().into_iter().take(lengths) {
            kept.resize(index(length), 0);
        }
        for (at, bytes) in self.written.take() {
            let at = index(at);
            if keeps() && at + bytes.len() <= kept.len() {
                kept[at..at + bytes.len()].copy_from_slice(&bytes);
            }
        }
    }
}

impl Store for Storage {
    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.call()?;
        self.written.borrow_mut().push((at, bytes.to_vec()));
        Ok(())
    }
    fn punch(&self, at: u64, length: u64) -> io::Result<()> {
        self.write(at, &vec![0; index(length)])
    }
    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.call()?;
        self.lengths.borrow_mut().push(bytes);
        Ok(())
    }
    fn sync(&self) -> io::Result<()> {
        self.call()?;
        self.keep(usize::MAX, || true);
        Ok(())
    }
}

/// Writes a sector as a request does.
fn write(tables: &Qcow2, storage: &Storage, sector: u64, byte: u8) -> io::Result<()> {
    tables.make_places(sector * 512, 512, storage)?;
    let at = tables.find(sector * 512, 512)?.at.unwrap();
    storage.write(at, &[byte; 512])
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Several times in a row, each time with what the cut before has left.
    #[test]
    fn a_power_cut_takes_nothing_that_was_flushed(
        lives in proptest::collection::vec(
            (proptest::collection::vec((0..DISK / 512, 1..=u8::MAX, 0..6_u8), 1..60), 1..200_usize,
             0..4_usize, any::<u64>()), 1..5),
    ) {
        let mut kept = bytes_of(&new_file());
        // What each sector may hold: what was flushed last, and all that was written since.
        let mut disk = vec![vec![0]; index(DISK / 512)];
        for (writes, calls, lengths, mut chance) in lives {
            let file = file_of(&kept);
            let tables = Qcow2::new(Qcow2Header::read(&file).unwrap());
            tables.load(&file).unwrap();
            let storage = Storage::new(bytes_of(&file), calls);
            for (sector, byte, flush) in writes {
                disk[index(sector)].push(byte);
                if write(&tables, &storage, sector, byte).is_err() {
                    break;
                }
                if flush == 0 && storage.sync().is_ok() {
                    for sector in &mut disk {
                        sector.drain(..sector.len() - 1);
                    }
                }
            }
            storage.keep(lengths, || {
                chance = chance.rotate_left(1);
                chance & 1 == 1
            });
            kept = storage.kept.take();
            let image = open(&file_of(&kept)).unwrap();
            for (number, (sector, found)) in disk.iter_mut().zip(content(&image).chunks(512)).enumerate() {
                prop_assert!(found.iter().all(|byte| *byte == found[0]), "sector {} is torn", number);
                prop_assert!(sector.contains(&found[0]), "sector {}: {} of {:?}", number, found[0], sector);
                *sector = vec![found[0]];
            }
        }
    }
}

#[test]
fn threads_that_write_to_a_new_cluster_at_once_find_one_place() {
    let file = new_file();
    let image = open(&file).unwrap();
    let barrier = Barrier::new(8);
    std::thread::scope(|scope| {
        for sector in 0..8_u8 {
            let (image, barrier) = (&image, &barrier);
            scope.spawn(move || {
                for cluster in 0..40 {
                    barrier.wait();
                    let offset = cluster * CLUSTER + 512 * u64::from(sector);
                    image.write_at(offset, &[sector + 1; 512]).unwrap();
                }
            });
        }
    });
    for cluster in content(&open(&file).unwrap()).chunks(index(CLUSTER)) {
        let sectors: Vec<u8> = cluster.chunks(512).map(|sector| sector[0]).take(9).collect();
        assert_eq!(sectors, [1, 2, 3, 4, 5, 6, 7, 8, 0]);
    }
    assert_eq!(file.metadata().unwrap().len(), 44 * CLUSTER);
}

#[test]
fn a_large_disk_has_several_tables() {
    let file = tempfile::tempfile().unwrap();
    Qcow2Header::create_with(&file, 3 << 30, BITS).unwrap();
    // Each speaks of half a GiB.
    let offsets = [0, 1 << 30, (3 << 30) - 4096];
    let image = open(&file).unwrap();
    for (byte, offset) in (1..).zip(offsets) {
        image.write_at(offset, &[byte; 4096]).unwrap();
    }
    let image = open(&file).unwrap();
    let holes: u32 = image.holes().unwrap().iter().map(|word| word.count_ones()).sum();
    assert_eq!(holes, (3 << 18) - 3);
    for (byte, offset) in (1..).zip(offsets) {
        let mut page = [0; 4096];
        image.read_pages(offset / PAGE_SIZE, &mut page).unwrap();
        assert_eq!(page, [byte; 4096]);
    }
    assert!(Qcow2Header::create(&file, 5 << 40).unwrap_err().to_string().contains("4 TiB"));
}

#[test]
fn what_no_table_leads_to_gives_its_space_back() {
    let file = filled();
    // As after a power cut: the entry of the third cluster is not there.
    let second_table = 3 * CLUSTER;
    file.write_all_at(&[0; 8], second_table + 16).unwrap();
    let used = || {
        file.sync_all().unwrap();
        file.metadata().unwrap().blocks()
    };
    let image = open(&file).unwrap();
    let before = used();
    image.write_at(5 * CLUSTER, &[8; 512]).unwrap();
    assert!(used() <= before, "{} blocks, {before} before", used());
    let mut page = [1; 4096];
    image.read_pages(2 * CLUSTER / PAGE_SIZE, &mut page).unwrap();
    assert_eq!(page, [0; 4096]);
}

#[test]
fn what_is_discarded_gives_its_space_back() {
    let file = new_file();
    let image = open(&file).unwrap();
    let used = || {
        file.sync_all().unwrap();
        file.metadata().unwrap().blocks() * 512
    };
    let before = used();
    image.write_at(CLUSTER / 2, &vec![1; index(4 * CLUSTER)]).unwrap();
    assert!(used() >= before + 4 * CLUSTER);
    image.punch(0, 5 * CLUSTER, || Ok(())).unwrap();
    assert!(used() <= before + CLUSTER, "{} bytes, {before} before", used());
    assert!(content(&image).iter().all(|byte| *byte == 0));
}

/// Begins to copy a file that a VM runs on.
fn begin_copy(image: &Image, file: &File) -> File {
    image.settle_file(&|| Ok(())).unwrap();
    image.start_tracking_file();
    file_of(&bytes_of(file))
}

/// Copies what was written since; gives how many pages that are.
fn copy_written(image: &Image, file: &File, copy: &File) -> usize {
    let length = |file: &File| file.metadata().unwrap().len();
    copy.set_len(length(file).max(length(copy))).unwrap();
    let mut pages = 0;
    for (word, bits) in (0_u64..).zip(image.take_written()) {
        for page in (0..64).filter(|bit| bits >> bit & 1 == 1).map(|bit| word * 64 + bit) {
            let mut bytes = [0; 4096];
            file.read_exact_at(&mut bytes, page * PAGE_SIZE).unwrap();
            copy.write_all_at(&bytes, page * PAGE_SIZE).unwrap();
            pages += 1;
        }
    }
    pages
}

#[test]
fn whoever_copies_the_file_hears_of_its_tables_too() {
    let file = new_file();
    let image = open(&file).unwrap();
    let copy = begin_copy(&image, &file);
    image.write_at(3 * CLUSTER, &[5; 512]).unwrap();
    image.write_at(DISK - 512, &[6; 512]).unwrap();
    assert_eq!(copy_written(&image, &file, &copy), 4, "both tables, and two of the disk");
    assert!(bytes_of(&copy) == bytes_of(&file));
    image.start_tracking();
    image.write_at(3 * CLUSTER, &[5; 512]).unwrap();
    assert_eq!(image.take_written()[0], 1_u64 << (3 * CLUSTER / PAGE_SIZE));
}

#[test]
fn what_a_power_cut_has_left_behind_the_end_is_in_no_copy() {
    let file = filled();
    // It was written to the cluster that is taken next, and no table leads to that.
    file.write_all_at(&[9; 8192], 7 * CLUSTER).unwrap();
    let image = open(&file).unwrap();
    let copy = begin_copy(&image, &file);
    image.write_at(5 * CLUSTER, &[8; 512]).unwrap();
    copy_written(&image, &file, &copy);
    assert!(content(&open(&copy).unwrap()) == content(&image));
}

#[test]
fn an_entry_that_cannot_be_written_takes_one_cluster_however_often_it_is_tried() {
    let file = new_file();
    let tables = Qcow2::new(Qcow2Header::read(&file).unwrap());
    tables.load(&file).unwrap();
    let longest = tables.longest();
    // The file grows by three calls. Then come the entries of both tables, and the data.
    for calls in [3, 0, 0, 1, 0, 0] {
        let storage = Storage::new(Vec::new(), calls);
        write(&tables, &storage, 0, 1).unwrap_err();
        assert_eq!(tables.longest(), longest);
    }
    write(&tables, &Storage::new(Vec::new(), 2), 0, 1).unwrap();
    assert_eq!(tables.find(0, 512).unwrap().at, Some(4 * CLUSTER));
}

#[test]
fn to_lock_it_changes_nothing_also_where_its_last_cluster_is_cut() {
    let file = filled();
    let whole = content(&open(&file).unwrap());
    // The disk ends there.
    let end = 7 * CLUSTER - 512;
    file.set_len(end).unwrap();
    let image = open(&file).unwrap();
    assert!(content(&image) == whole);
    assert_eq!(file.metadata().unwrap().len(), end);
    let cut = file_of(&bytes_of(&file)[..index(end - 512)]);
    assert!(refusal(&cut).contains("cut off"));
    image.write_at(5 * CLUSTER, &[8; 512]).unwrap();
    image.write_at(5 * CLUSTER, &[0; 512]).unwrap();
    assert!(content(&open(&file).unwrap()) == whole);
}

fn refusal(file: &File) -> String {
    match open(file).unwrap_err() {
        ImageError::Qcow2 { source, .. } => source.to_string(),
        other => panic!("{other}"),
    }
}

#[test]
fn what_needs_another_file_or_another_program_is_refused() {
    let bytes = bytes_of(&filled());
    let first_table = index(2 * CLUSTER);
    let second_table = bytes[first_table..first_table + 8].try_into().map(u64::from_be_bytes);
    let second_table = index(second_table.unwrap() & !COPIED);
    for (at, part, reason) in [
        (0, &b"QFI"[..], None),
        (0, b"raw", Some("no qcow2 image")),
        (8, &[0, 0, 0, 0, 0, 0, 1, 0], Some("backing file")),
        (7, &[2], Some("--kind qcow2")),
        (35, &[1], Some("--kind qcow2")),
        (63, &[1], Some("--kind qcow2")),
        (79, &[1 << 1], Some("marked as damaged")),
        (79, &[1 << 2], Some("external data file")),
        (79, &[1 << 3], Some("--kind qcow2")),
        // Its clusters are compressed, or shared with a snapshot.
        (second_table, &[0x40], Some("--kind qcow2")),
        (second_table, &[0], Some("--kind qcow2")),
        // Two parts of the disk in one place; one where the header is; one behind the file's end.
        (second_table + 8, &bytes[second_table..second_table + 8], Some("damaged")),
        (second_table + 8, &[0x80, 0, 0, 0, 0, 0, 0, 0], Some("damaged")),
        (second_table + 8, &[0x80, 0, 0, 1, 0, 0, 0, 0], Some("cut off")),
    ] {
        let mut changed = bytes.clone();
        changed[at..at + part.len()].copy_from_slice(part);
        let file = file_of(&changed);
        match reason {
            None => drop(open(&file).unwrap()),
            Some(reason) => {
                let refused = refusal(&file);
                assert!(refused.contains(reason), "{part:?} at {at}: {refused}");
            }
        }
    }
    for length in [512, index(4 * CLUSTER)] {
        assert!(refusal(&file_of(&bytes[..length])).contains("cut off"), "{length} bytes");
    }
}

#[test]
fn a_damaged_one_does_no_harm() {
    let bytes = bytes_of(&filled());
    let tables = (2..5).flat_map(|cluster| (0..32).map(move |at| cluster * index(CLUSTER) + at));
    for at in (0..104).chain(tables) {
        let mut changed = bytes.clone();
        changed[at] = !changed[at];
        let file = file_of(&changed);
        // An error, or a disk of whatever size.
        let Ok(image) = open(&file) else { continue };
        let _ = image.read_pages(0, &mut [0; 8192]);
        let _ = image.write_at(CLUSTER, &[1; 512]);
        let _ = image.punch(0, 4 * CLUSTER, || Ok(()));
        assert!(file.metadata().unwrap().len() < 3 << 30, "byte {at}");
    }
}

#[test]
fn an_unfinished_copy_stays_one_while_it_grows() {
    let file = new_file();
    file.set_len(3 * CLUSTER + 1).unwrap();
    let image = open(&file).unwrap();
    image.write_at(0, &vec![1; index(20 * CLUSTER)]).unwrap();
    assert_eq!(file.metadata().unwrap().len() % 512, 1);
    image.cut_rest().unwrap();
    assert_eq!(file.metadata().unwrap().len() % CLUSTER, 0);
    assert!(content(&open(&file).unwrap())[..index(20 * CLUSTER)].iter().all(|byte| *byte == 1));
}
