use super::*;
use crate::Source;
use crate::test_support::{keys, options};

const CONFIG: &str = "name: a\nmemory: 512\nscsi0: x:vm-100-disk-0\nscsi1: x:vm-100-disk-1,backup=0\n\
    #qmdump#map:scsi0:drive-scsi0:x:raw:\n";
/// Two clusters and a sector.
const SIZE: usize = 131_584;

fn put(bytes: &mut [u8], at: usize, value: &[u8]) {
    bytes[at..at + value.len()].copy_from_slice(value);
}

fn header() -> Vec<u8> {
    let mut bytes = vec![0; 12_289];
    for (pointer, blob) in [(2044, "qemu-server.conf\0"), (3068, CONFIG), (4128, "drive-scsi0\0")] {
        let offset = u32::try_from(bytes.len() - 12_288).unwrap();
        put(&mut bytes, pointer, &offset.to_be_bytes());
        bytes.extend(u16::try_from(blob.len()).unwrap().to_le_bytes());
        bytes.extend(blob.bytes());
    }
    bytes.resize(12_800, 0);
    put(&mut bytes, 0, b"VMA\0\0\0\0\x010123456789abcdef");
    put(&mut bytes, 48, &[12_288u32, 512, 12_800].map(u32::to_be_bytes).concat());
    put(&mut bytes, 4136, &(SIZE as u64).to_be_bytes());
    let sum = md5::compute(&bytes).0;
    put(&mut bytes, 32, &sum);
    bytes
}

/// Each cluster is a number and a mask. The blocks are filled with 1, 2, 3 and so on.
fn extent(clusters: &[(u32, u16)]) -> Vec<u8> {
    let mut bytes = vec![0; 512];
    let blocks =
        u8::try_from(clusters.iter().map(|(_, mask)| mask.count_ones()).sum::<u32>()).unwrap();
    put(&mut bytes, 0, b"VMAE\0\0\0\x000123456789abcdef");
    bytes[7] = blocks;
    for (index, (number, mask)) in clusters.iter().enumerate() {
        let entry = (u64::from(*mask) << 48) | (1 << 32) | u64::from(*number);
        put(&mut bytes, 40 + index * 8, &entry.to_be_bytes());
    }
    let sum = md5::compute(&bytes).0;
    put(&mut bytes, 24, &sum);
    bytes.extend((1..=blocks).flat_map(|fill| [fill; 4096]));
    bytes
}

fn archive() -> Vec<u8> {
    [header(), extent(&[(2, 1), (0, 0x8006)]), extent(&[(1, 0)])].concat()
}

fn extracted(archive: &[u8]) -> Result<Vec<u8>, Error> {
    let mut disk = vec![0; SIZE];
    VmaReader::open(archive)?.extract(|device, offset, data| {
        assert_eq!(device, 1);
        put(&mut disk, usize::try_from(offset).unwrap(), data);
        Ok(())
    })?;
    Ok(disk)
}

#[test]
fn a_disk_is_extracted_byte_for_byte() {
    let mut expected = vec![0; SIZE];
    expected[131_072..].fill(1);
    expected[4096..8192].fill(2);
    expected[8192..12_288].fill(3);
    expected[61_440..65_536].fill(4);
    assert!(extracted(&archive()).unwrap() == expected);
}

#[test]
fn a_disk_that_was_not_backed_up_blocks() {
    let archive = archive();
    let plan = VmaReader::open(archive.as_slice()).unwrap().plan(&options("-")).unwrap();
    assert_eq!((plan.spec.vmid, plan.spec.description.as_str()), (Some(100), ""));
    let disk = &plan.images[0];
    assert_eq!(
        (&disk.source, disk.raw, disk.capacity_bytes),
        (&Source::Device(1), true, Some(SIZE as u64))
    );
    assert_eq!(keys(&plan.report.blocking), ["scsi1"]);
}

#[test]
fn truncation_is_noticed_also_between_extents() {
    let archive = archive();
    for end in [100, 12_500, 12_800, 13_000, 14_000, archive.len() - 512] {
        assert!(matches!(extracted(&archive[..end]), Err(Error::Truncated)), "{end}");
    }
}

#[test]
fn damage_is_noticed() {
    let refusal = |archive: &[u8]| extracted(archive).unwrap_err().to_string();
    for (at, cause) in [(12_300, "checksum"), (12_845, "header of an extent")] {
        let mut archive = archive();
        archive[at] ^= 1;
        assert!(refusal(&archive).contains(cause), "{at}");
    }
    assert!(refusal(&[archive(), extent(&[(1, 1)])].concat()).contains("twice"));
    assert!(refusal(&[archive(), extent(&[(3, 1)])].concat()).contains("beyond the end"));
}
