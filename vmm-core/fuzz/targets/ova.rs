//! An OVA. The checksums of its tar headers are corrected, so that changes reach what lies behind them.

#![no_main]

mod plan;

use std::io;

use libfuzzer_sys::fuzz_target;
use vm_import::{Member, OvaReader};

fuzz_target!(|data: &[u8]| {
    let mut bytes = data.to_vec();
    for header in bytes.chunks_exact_mut(512).filter(|block| block[257..].starts_with(b"ustar")) {
        header[148..156].fill(b' ');
        let sum: u32 = header.iter().copied().map(u32::from).sum();
        header[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
    }
    let mut reader = OvaReader::new(bytes.as_slice());
    while let Ok(Some(member)) = reader.next_member() {
        match member {
            Member::Descriptor(text) => {
                plan::check_levels(|options, level| vm_import::plan_at(&text, options, level));
            }
            Member::File { name, size_bytes } => {
                assert!(!name.contains('/') && name != "..");
                let Ok(read) = io::copy(&mut reader, &mut io::sink()) else { return };
                assert_eq!(read, size_bytes);
            }
        }
    }
});
