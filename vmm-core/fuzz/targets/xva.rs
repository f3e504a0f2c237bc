//! The ova.xml of an XVA. After a NUL byte, each line is a member, as `NAME LENGTH [CONTENT]`.

#![no_main]

mod plan;

use std::collections::BTreeMap;

use libfuzzer_sys::fuzz_target;
use vm_import::{Source, XvaReader};

fuzz_target!(|data: &[u8]| {
    let mut parts = data.splitn(2, |byte| *byte == 0);
    let mut archive = tar::Builder::new(Vec::new());
    add(&mut archive, "ova.xml", parts.next().unwrap_or_default());
    for line in String::from_utf8_lossy(parts.next().unwrap_or_default()).lines().take(32) {
        let mut words = line.splitn(3, ' ');
        let (name, length) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
        let mut content = words.next().unwrap_or_default().as_bytes().to_vec();
        content.resize(length.parse::<u16>().unwrap_or(0).into(), 0);
        add(&mut archive, name, &content);
    }
    let archive = archive.into_inner().unwrap();
    let Ok(reader) = XvaReader::open(archive.as_slice()) else { return };
    plan::check_levels(|options, level| reader.plan_at(options, level));

    let planned = reader.plan_at(&plan::options(), proto::Level::TWO);
    let images = planned.map(|plan| plan.images).unwrap_or_default();
    let mut ends = BTreeMap::new();
    let _ = reader.extract(|device, offset, data| {
        let end = offset + data.len() as u64;
        assert!(ends.insert(device, end).is_none_or(|last| last <= offset), "written twice");
        for image in images.iter().filter(|image| image.source == Source::Device(device)) {
            assert!(image.capacity_bytes.is_none_or(|size| end <= size), "beyond its disk");
        }
        Ok(())
    });
});

/// The name goes into the header as it is: the builder would refuse some.
fn add(archive: &mut tar::Builder<Vec<u8>>, name: &str, content: &[u8]) {
    let mut header = tar::Header::new_old();
    header.as_old_mut().name.iter_mut().zip(name.bytes()).for_each(|(to, from)| *to = from);
    header.set_size(content.len() as u64);
    header.set_cksum();
    archive.append(&header, content).unwrap();
}
