//! A vzdump archive. Its checksums are corrected, so that changes reach what lies behind them.

#![no_main]

mod plan;

use libfuzzer_sys::fuzz_target;
use vm_import::VmaReader;

fuzz_target!(|data: &[u8]| {
    let mut bytes = data.to_vec();
    let Some(size) = bytes.get(56..60) else { return };
    let size = u32::from_be_bytes(size.try_into().unwrap()) as usize;
    if (48..=bytes.len()).contains(&size) {
        let (header, extents) = bytes.split_at_mut(size);
        seal(header, 32);
        let headers = extents.chunks_exact_mut(512).filter(|block| block.starts_with(b"VMAE"));
        headers.for_each(|header| seal(header, 24));
    }
    let Ok(reader) = VmaReader::open(bytes.as_slice()) else { return };
    plan::check_levels(|options, level| reader.plan_at(options, level));
    let _ = reader.extract(|device, offset, data| {
        let size = &bytes[4096 + usize::from(device) * 32 + 8..][..8];
        assert!(offset + data.len() as u64 <= u64::from_be_bytes(size.try_into().unwrap()));
        Ok(())
    });
});

fn seal(header: &mut [u8], at: usize) {
    header[at..at + 16].fill(0);
    let sum = md5::compute(&*header).0;
    header[at..at + 16].copy_from_slice(&sum);
}
