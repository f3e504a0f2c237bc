use super::*;
use crate::Source;
use crate::test_support::{assert_imports_as, keys, pc_options};

const FILES: &str = include_str!("../../samples/ova.xml");
/// A quarter of a disk.
const BLOCK: usize = 256 << 10;

/// Each member is a name, a length and the byte that fills it.
fn archive(description: &str, members: &[(&str, usize, u8)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    let mut add = |name: &str, data: &[u8]| {
        let mut header = tar::Header::new_old();
        header.set_size(data.len() as u64);
        builder.append_data(&mut header, name, data).unwrap();
    };
    add(DESCRIPTION, description.as_bytes());
    for &(name, length, fill) in members {
        add(name, &vec![fill; length]);
    }
    builder.into_inner().unwrap()
}

fn planned(description: &str) -> Plan {
    let archive = archive(description, &[]);
    assert!(is_xva(&archive));
    XvaReader::open(archive.as_slice()).unwrap().plan_at(&pc_options(), Level::TWO).unwrap()
}

/// The byte in each quarter of both disks.
fn extracted(members: &[(&str, usize, u8)]) -> Result<[[u8; 4]; 2], Error> {
    let (archive, mut disks) = (archive(FILES, members), [[0; 4]; 2]);
    XvaReader::open(archive.as_slice())?.extract(|id, offset, data| {
        if let Some(byte) = data.first() {
            disks[usize::from(id) - 1][usize::try_from(offset).unwrap() / BLOCK] = *byte;
        }
        Ok(())
    })?;
    Ok(disks)
}

#[test]
fn an_xva_keeps_its_settings() {
    let plan = planned(FILES);
    let document = r#"
        name = "files"
        description = "Shares"
        tags = ["prod"]
        machine = "q35-1"
        os = "linux"
        cpus = 2
        memory = "128MiB"
        smbios = { uuid = "7b10d7af-b932-4c66-b2c3-3996152ec465" }
        boot = { uefi = true }
        disks = [
            { image = "pool/files-disk0.raw", bus = "scsi" },
            { image = "pool/files-disk1.raw", bus = "scsi" },
        ]
        nics = [{ network = "lan", mac = "02:00:00:00:00:07", model = "virtio" }]
    "#;
    assert_imports_as(&plan, document);
    let disks: Vec<_> =
        plan.images.iter().map(|it| (it.key.as_str(), &it.source, it.raw)).collect();
    assert_eq!(disks, [("disk0", &Source::Device(1), true), ("disk1", &Source::Device(2), true)]);
    assert_eq!(keys(&plan.report.ignored), ["cdrom3", "xenstore_data"]);
    assert!(!format!("{:?}", plan.report).contains("hunter2"));
}

#[test]
fn what_the_guest_would_miss_blocks() {
    for (from, to, key) in [
        ("BIOS order", "", "domain_type"),
        ("<data/>", "<data><value>Ref:9</value></data>", "VGPUs"),
        ("<name>VDI</name><value>Ref:4", "<name>VDI</name><value>Ref:44", "disk1"),
    ] {
        assert_eq!(keys(&planned(&FILES.replace(from, to)).report.blocking), [key]);
    }
}

#[test]
fn every_disk_is_extracted_whole_or_not_at_all() {
    let members = [
        ("Ref:4/00000000", BLOCK, 1),
        ("Ref:4/00000000.xxhash", 16, b'0'),
        ("Ref:4/00000003", BLOCK, 2),
        ("Ref:5/00000000", BLOCK, 3),
        ("Ref:5/00000001", 0, 0),
        ("Ref:5/00000002", BLOCK, 4),
        ("Ref:5/00000004", BLOCK, 5),
    ];
    assert_eq!(extracted(&members).unwrap(), [[3, 4, 0, 5], [1, 0, 0, 2]]);
    for count in [0, 3, 6] {
        assert!(matches!(extracted(&members[..count]), Err(Error::Truncated)), "{count}");
    }
    for name in ["Ref:4/00000000", "Ref:4/00000004"] {
        let error = extracted(&[members[0], (name, BLOCK, 9)]).unwrap_err();
        assert!(error.to_string().contains("damaged"), "{error}");
    }
}

#[test]
fn a_sha1_is_verified_and_other_checksums_give_a_warning() {
    // Of "abc", from FIPS 180.
    let sha1 = "a9993e364706816aba3e25717850c26c9cd0d89d";
    let checked = |members: &[(&str, &str)]| -> Result<Option<String>, Error> {
        let mut checksums = XvaChecksums::default();
        for (name, content) in members {
            checksums.add(&format!("Ref:4/{name}"), content.as_bytes())?;
        }
        Ok(checksums.warning().map(|line| line.detail))
    };
    assert_eq!(checked(&[("0", "abc"), ("0.checksum", sha1)]).unwrap(), None);
    let mixed = [("0", "abc"), ("0.checksum", sha1), ("1", "a"), ("1.xxhash", "0"), ("2", "b")];
    assert!(checked(&mixed).unwrap().unwrap().starts_with("2 of 3 blocks"));
    for block in [("1", "abd"), ("0", "abc")] {
        let error = checked(&[block, ("1.checksum", sha1)]).unwrap_err();
        assert!(error.to_string().contains("`Ref:4/1` does not match"), "{error}");
    }
}
